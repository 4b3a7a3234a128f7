//! `provider login` and connectors against scripted services.

mod another_issuer;
mod browser;
mod connections;
mod connector;
mod declared;
mod default_credentials;
mod hosted;
mod lost_grants;
mod mcp;
mod service;
mod services;

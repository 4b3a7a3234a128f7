//! HTTP requests to issuers: where they may go, and how long they may take.

pub(crate) mod address;
pub(crate) mod deadline;
pub(crate) mod endpoint;
pub(crate) mod endpoint_override;
pub(crate) mod endpoint_pattern;
pub(crate) mod form;
pub(crate) mod kubernetes;
pub(crate) mod resolver;
pub(crate) mod transport;
pub(crate) mod web;

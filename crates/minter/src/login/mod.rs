//! Logins of users, which create the grant for `oauth2-refresh-token`: the authorization code flow
//! and the device flow. Nothing here uses a terminal, a browser or a listening socket.
//!
//! The operator's program receives the authorization code, but only the cluster has the client
//! secret. So the code takes the place of the refresh token in the request to the cluster, which
//! exchanges it before it stores anything: a login that fails leaves the old grant as it is. The
//! code of a login that the cluster hosts is stored, and exchanged by a mint.

pub(crate) mod account;
pub(crate) mod browser;
mod challenge;
pub(crate) mod code;
mod connection;
pub(crate) mod device;
pub(crate) mod discovery;
pub(crate) mod error;
pub(crate) mod metadata;
pub(crate) mod redirect_uri;
pub(crate) mod registration;
pub(crate) mod request;
pub(crate) mod reregistration;
mod retry;

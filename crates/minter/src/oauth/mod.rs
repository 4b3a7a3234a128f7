//! OAuth 2.0: clients, requests and responses, and revocations.

pub(crate) mod assertion;
pub(crate) mod client;
pub(crate) mod dialect;
pub(crate) mod entra;
pub(crate) mod exchange;
pub(crate) mod jwt;
pub(crate) mod lifetime;
pub(crate) mod response;
pub(crate) mod revocation;
pub(crate) mod skew;
pub(crate) mod sole_token;

//! The cluster's audit trail, its OpenID issuer and its keys.

pub(crate) mod audit;
pub(crate) mod audit_owners;
pub(crate) mod audit_subject;
pub(crate) mod identity;
pub(crate) mod keys;

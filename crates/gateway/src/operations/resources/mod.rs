//! Makes objects match their declarations, for `evermint apply`.

pub(crate) mod changes;
mod listing;
pub(crate) mod login;
mod profile;
pub(crate) mod provider;
mod staging;

pub(crate) use listing::Stored;

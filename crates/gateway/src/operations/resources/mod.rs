//! Makes objects match their declarations, for `evermint apply`.

mod comparison;
mod listing;
mod profile;
pub(crate) mod sets;
mod staging;

pub(crate) use listing::Stored;
pub(super) use staging::StateCopy;

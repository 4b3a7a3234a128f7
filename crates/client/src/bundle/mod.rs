//! The newest bundle, as readers see it.

pub(crate) mod cache;
pub(crate) mod content;
pub(crate) mod login_required;
pub(crate) mod server_clock;
pub(crate) mod snapshot;

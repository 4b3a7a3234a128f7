//! The *bundle*: the current tokens and model routes of one sandbox. `cache` keeps the newest one,
//! and `snapshot` is how programs read it.

pub(crate) mod cache;
pub(crate) mod content;
pub(crate) mod login_required;
pub(crate) mod server_clock;
pub(crate) mod snapshot;

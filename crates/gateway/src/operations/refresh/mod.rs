//! Shows, tries, rotates and ends refreshes.

pub(crate) mod dry_run;
pub(crate) mod namesakes;
pub(crate) mod refreshes;

//! Configures, tries and ends refreshes.

pub(crate) mod dry_run;
pub(crate) mod grants;
pub(crate) mod login;
pub(crate) mod refresh_config;
pub(crate) mod refreshes;

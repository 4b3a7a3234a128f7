//! Reads of live tokens, one by one or as a sandbox's bundle, and their side effects: audit
//! records, mints on demand, and reports of refused tokens.

pub(crate) mod assertions;
mod awaited_mints;
pub(crate) mod bundles;
pub(crate) mod client_reads;
mod key_reports;
pub(crate) mod live_tokens;
pub(crate) mod operator_reads;
pub(crate) mod readable;
mod refusals;
mod replacement;
pub(crate) mod subscriptions;
pub(crate) mod wakeups;

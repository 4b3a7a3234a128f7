//! Caches the account that each installation of a GitHub App belongs to.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use evermint_runtime::lock;

/// The owner of each provider's installation, if GitHub has named one, and when to ask again.
#[derive(Default)]
pub(crate) struct Owners(Mutex<BTreeMap<String, (Option<String>, Instant)>>);

impl Owners {
    pub(super) fn current(&self) -> MutexGuard<'_, BTreeMap<String, (Option<String>, Instant)>> {
        let mut owners = lock(&self.0);
        owners.retain(|_, (_, until)| *until > Instant::now());
        owners
    }
}

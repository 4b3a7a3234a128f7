//! A bounded in-memory map whose entries expire. It holds the console's sessions, pending logins
//! and results of forms.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use uuid::Uuid;

/// Maximum number of entries. When it is reached, the owner with the most entries loses its oldest
/// one, so that one owner cannot displace the entries of others.
const ENTRIES_MAX: usize = 1_000;

/// An id that cannot be guessed.
pub(crate) fn new_id() -> String {
    Uuid::new_v4().simple().to_string()
}

/// Entries by id, each for a limited time.
pub(crate) struct Expiring<T> {
    lifetime: Duration,
    entries: Mutex<Entries<T>>,
}

type Entries<T> = HashMap<String, Entry<T>>;

struct Entry<T> {
    began: Instant,
    /// A user or a network.
    owner: String,
    value: T,
}

impl<T> Expiring<T> {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            entries: Mutex::default(),
        }
    }

    pub(crate) fn insert(&self, id: String, owner: String, value: T) {
        insert(&mut self.current(), id, owner, value);
    }

    /// Inserts a value under a new id, and returns the id.
    pub(crate) fn add(&self, owner: String, value: T) -> String {
        let id = new_id();
        self.insert(id.clone(), owner, value);
        id
    }

    pub(crate) fn remove(&self, id: &str) -> Option<T> {
        self.current().remove(id).map(|entry| entry.value)
    }

    /// Removes an entry if it belongs to `owner`.
    pub(crate) fn take(&self, id: &str, owner: &str) -> Option<T> {
        let mut entries = self.current();
        entries.get(id).filter(|entry| entry.owner == owner)?;
        entries.remove(id).map(|entry| entry.value)
    }

    fn current(&self) -> MutexGuard<'_, Entries<T>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, entry| entry.began.elapsed() < self.lifetime);
        entries
    }
}

impl<T: Clone> Expiring<T> {
    pub(crate) fn get(&self, id: &str) -> Option<T> {
        self.current().get(id).map(|entry| entry.value.clone())
    }

    pub(crate) fn get_or_insert(&self, id: String, owner: String, value: T) -> T {
        let mut entries = self.current();
        if let Some(entry) = entries.get(&id) {
            return entry.value.clone();
        }
        insert(&mut entries, id, owner, value.clone());
        value
    }
}

fn insert<T>(entries: &mut Entries<T>, id: String, owner: String, value: T) {
    if entries.len() >= ENTRIES_MAX {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for entry in entries.values() {
            *counts.entry(&entry.owner).or_default() += 1;
        }
        let rank = |entry: &Entry<T>| (usize::MAX - counts[entry.owner.as_str()], entry.began);
        let first = entries.iter().min_by_key(|(_, entry)| rank(entry));
        if let Some(first) = first.map(|(id, _)| id.clone()) {
            entries.remove(&first);
        }
    }
    let began = Instant::now();
    entries.insert(
        id,
        Entry {
            began,
            owner,
            value,
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_entries_of_one_owner_do_not_displace_those_of_another() {
        let all = Expiring::new(Duration::from_secs(3_600));
        let own = all.add("alice".to_owned(), 0);
        let others = (1..=ENTRIES_MAX + 1).map(|n| all.add("mallory".to_owned(), n));
        let others: Vec<String> = others.collect();
        assert_eq!(all.current().len(), ENTRIES_MAX);
        assert_eq!(all.get(&others[0]), None);
        assert_eq!(all.take(&own, "mallory"), None);
        assert_eq!(all.take(&own, "alice"), Some(0));
    }
}

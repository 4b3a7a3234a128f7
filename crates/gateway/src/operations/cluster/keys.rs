//! Works out the status of the cluster's keys. Data keys encrypt the secrets, and key-encryption keys
//! (KEKs) encrypt the data keys.
//!
//! Each replica is started with a list of KEKs, and wants the first one to be used. Once all
//! replicas want the same one, the leader *wraps* (encrypts) the data keys with it.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::{Position, ReplicaId};
use evermint_core::state::State;
use evermint_proto::v1;

use crate::ports::MemberStatus;

/// The members, as the leader knows them.
pub(crate) type MemberStatuses = BTreeMap<ReplicaId, MemberStatus>;

/// The status of each key-encryption key that is in use or that a replica has.
pub(crate) fn keks(state: &State, peers: &MemberStatuses) -> Vec<v1::KeyEncryptionKey> {
    let in_use = || state.data_keys.values().map(|key| &key.kek);
    let members = state.replicas.keys().filter_map(|id| peers.get(id));
    let held_keks = members.flat_map(|peer| &peer.keks);
    let names: BTreeSet<&String> = in_use().chain(held_keks).collect();
    let status = |name: &String| {
        let (held_by, _) = partition(state, peers, |peer| peer.keks.contains(name));
        let (wanted_by, not_wanted_by) =
            partition(state, peers, |peer| peer.keks.first() == Some(name));

        // A replica wants this KEK, but some data key is still wrapped with another one.
        let is_next = !wanted_by.is_empty() && in_use().any(|kek| kek != name);
        let ids = |replicas: Vec<ReplicaId>| replicas.into_iter().map(|id| id.0).collect();
        let data_keys = in_use().filter(|kek| *kek == name).count();
        v1::KeyEncryptionKey {
            name: name.clone(),
            data_keys: u32::try_from(data_keys).unwrap_or(u32::MAX),
            replicas: ids(held_by),
            wanted_by: ids(wanted_by),
            needed_for: needed_for(state, peers, name),
            waits_for: if !is_next {
                String::new()
            } else if not_wanted_by.is_empty() {
                "the leader, which is about to change them".to_owned()
            } else {
                format!("{}, to be started with it", list(&not_wanted_by))
            },
        }
    };
    names.into_iter().map(status).collect()
}

/// Describes what the change to another certificate authority waits for: the replicas that have not
/// applied its newest step, or else the leader. `None` if there is no such change.
pub(crate) fn ca_change_waits_for(state: &State, peers: &MemberStatuses) -> Option<String> {
    let change = state.cluster_ca.as_ref()?.change.as_ref()?;
    let (_, behind) = partition(state, peers, |peer| peer.applied >= Some(change.position));
    Some(if behind.is_empty() {
        "the leader, which is about to do the next step".to_owned()
    } else {
        list(&behind)
    })
}

/// Why the cluster still needs this key.
fn needed_for(state: &State, peers: &MemberStatuses, name: &str) -> Vec<String> {
    let wrapped = state.data_keys.iter().filter(|(_, key)| key.kek == name);
    let ids: Vec<_> = wrapped.map(|(id, _)| id.0.to_string()).collect();
    if !ids.is_empty() {
        return vec![format!("it wraps data key {}", ids.join(", "))];
    }

    let rewrapped = state.meta.rewrapped;
    if rewrapped == Position(0) {
        return Vec::new();
    }

    // Until a replica has purged its log, its disk can contain older wrappings.
    let (_, not_purged) = partition(state, peers, |peer| peer.purged >= Some(rewrapped));
    let reason = |id| {
        format!("replica {id} may still have data keys on its disk that are encrypted with it")
    };
    not_purged.iter().map(reason).collect()
}

/// The replicas whose status is known and matches, and all others.
fn partition(
    state: &State,
    peers: &MemberStatuses,
    matches: impl Fn(&MemberStatus) -> bool,
) -> (Vec<ReplicaId>, Vec<ReplicaId>) {
    let replicas = state.replicas.keys().copied();
    replicas.partition(|id| peers.get(id).is_some_and(&matches))
}

fn list(replicas: &[ReplicaId]) -> String {
    let names: Vec<_> = replicas.iter().map(|id| format!("replica {id}")).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evermint_core::secret::{DataKeyId, WrappedKey};
    use evermint_core::state::Replica;
    use evermint_core::time::CalendarMs;

    use super::*;

    fn check(wrapped: &str, rewrapped: u64, peers: &[(&[&str], u64)], told: &[(&str, &str)]) {
        let mut state = State::default();
        state.meta.rewrapped = Position(rewrapped);
        let key = WrappedKey {
            kek: wrapped.to_owned(),
            nonce: [0; 12],
            ciphertext: Vec::new(),
        };
        state.data_keys.insert(DataKeyId(1), Arc::new(key));
        let mut known = BTreeMap::new();
        for (n, (keks, purged)) in (1..).zip(peers) {
            let id = ReplicaId(n);
            let replica = Replica {
                id,
                installation: evermint_core::id::InstallationId(n.into()),
                peer_address: String::new(),
                api_address: String::new(),
                joined_at: CalendarMs(0),
            };
            state.replicas.insert(id, Arc::new(replica));
            if !keks.is_empty() {
                let peer = MemberStatus {
                    keks: keks.iter().map(|kek| (*kek).to_owned()).collect(),
                    purged: Some(Position(*purged)),
                    ..MemberStatus::default()
                };
                known.insert(id, peer);
            }
        }
        let keks = keks(&state, &known);
        let shown: Vec<_> = keks
            .iter()
            .map(|kek| {
                let why = match kek.waits_for.as_str() {
                    "" => kek.needed_for.join("; "),
                    reason => format!("waits for {reason}"),
                };
                (kek.name.as_str(), why)
            })
            .collect();
        let told: Vec<_> = told
            .iter()
            .map(|(n, why)| (*n, (*why).to_owned()))
            .collect();
        assert_eq!(shown, told);
    }

    #[test]
    fn a_kek_is_needed_until_nothing_on_any_disk_is_wrapped_by_it() {
        let wraps = "it wraps data key 1";
        let disk = "replica 2 may still have data keys on its disk that are encrypted with it";
        let next: (&[&str], u64) = (&["new", "old"], 0);
        // No rotation.
        check("old", 0, &[(&["old"], 0)], &[("old", wraps)]);
        // One replica was started with the new key; then another one; a third has not reported yet.
        let second = "waits for replica 2, to be started with it";
        check(
            "old",
            0,
            &[next, (&["old"], 0)],
            &[("new", second), ("old", wraps)],
        );
        check(
            "old",
            0,
            &[next, (&[], 0)],
            &[("new", second), ("old", wraps)],
        );
        let leader = "waits for the leader, which is about to change them";
        check("old", 0, &[next, next], &[("new", leader), ("old", wraps)]);
        // All data keys use the new key; the logs are being purged.
        let cut: (&[&str], u64) = (&["new", "old"], 7);
        check("new", 7, &[cut, next], &[("new", wraps), ("old", disk)]);
        check("new", 7, &[cut, cut], &[("new", wraps), ("old", "")]);
    }
}

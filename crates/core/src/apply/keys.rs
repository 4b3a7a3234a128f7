//! Data keys: adds new ones, wraps all of them with another KEK, and replaces sealed values.
//!
//! The leader prepares these commands outside of the log, based on a state that may be outdated. So each command
//! contains the values that it replaces, and skips those that have changed. Repeated, delayed or concurrent commands
//! are harmless.

use std::sync::Arc;

use super::Tx;
use crate::admission::CaStep;
use crate::command::{AddDataKey, Done, Outcome, Refusal, Reseal, RewrapDataKeys};
use crate::keys::{self, DATA_KEYS_MAX, Place, RESEAL_MAX, Resealed, Rewrapped};
use crate::record::Key;
use crate::revocation::{Revocation, RevocationId, Stage, Work};
use crate::secret::{DataKeyId, Sealed, WrappedKey};

impl Tx<'_> {
    /// The key must be the next one and have the same KEK as the newest key. So every replica that can
    /// open existing values can also open new ones.
    pub(super) fn add_data_key(&mut self, command: &AddDataKey) -> Outcome {
        let AddDataKey { id, ref wrapped } = *command;
        let (newest, under) = keys::newest(self.state).ok_or(Refusal::KeysChanged)?;
        if newest.0.checked_add(1) != Some(id.0) || wrapped.kek != under.kek {
            return Err(Refusal::KeysChanged);
        }
        if self.state.data_keys.len() >= DATA_KEYS_MAX {
            return Err(Refusal::TooMany {
                what: "data keys".to_owned(),
                max: DATA_KEYS_MAX,
            });
        }
        self.put_data_key(id, wrapped.clone());
        self.audit_change("add-data-key", format_args!("data key {}", id.0));
        Ok(Done::Ok)
    }

    /// Replaces all wrappings or none. The logs must then be purged, because they contain the old ones.
    pub(super) fn rewrap_data_keys(&mut self, command: &RewrapDataKeys) -> Outcome {
        let RewrapDataKeys { joined, ref keys } = *command;
        let stands = |rewrapped: &Rewrapped| {
            let is = self.state.data_keys.get(&rewrapped.key);
            is.is_some_and(|is| is.nonce == rewrapped.from)
        };
        if joined != self.state.meta.next_replica || !keys.iter().all(stands) {
            return Err(Refusal::KeysChanged);
        }
        for rewrapped in keys {
            self.put_data_key(rewrapped.key, rewrapped.to.clone());
        }
        let kek = keys.last().map_or("", |rewrapped| &rewrapped.to.kek);
        self.audit_change("rewrap-data-keys", format_args!("KEK {kek}"));
        self.note_destruction();
        self.state.meta.rewrapped = self.stamp.position;
        Ok(Done::Ok)
    }

    /// Replaces each value separately and skips those that have changed.
    pub(super) fn reseal(&mut self, command: &Reseal) -> Outcome {
        let items = &command.items;
        if items.len() > RESEAL_MAX {
            return Err(Refusal::TooMany {
                what: "secrets".to_owned(),
                max: RESEAL_MAX,
            });
        }
        let done = items.iter().filter(|item| self.reseal_one(item)).count();
        Ok(Done::Resealed(u32::try_from(done).unwrap_or(u32::MAX)))
    }

    fn reseal_one(&mut self, item: &Resealed) -> bool {
        let is_newer = item.to.key > item.from.key;
        if !is_newer || !self.state.data_keys.contains_key(&item.to.key) {
            return false;
        }
        let replace = |sealed: Option<&mut Sealed>| {
            let sealed = sealed.filter(|sealed| sealed.id() == item.from);
            sealed.map(|sealed| *sealed = item.to.clone()).is_some()
        };
        match &item.place {
            Place::Value { credential, output } => {
                let Ok(mut credential) = self.credential(credential) else {
                    return false;
                };
                let value = credential.value.as_mut();
                let done = replace(value.and_then(|v| v.outputs.get_mut(output)));
                if done {
                    self.put_credential(credential);
                }
                done
            }
            Place::Material { credential, name } => {
                let Ok(mut credential) = self.credential(credential) else {
                    return false;
                };
                let refresh = credential.refresh.as_mut();
                let done = replace(refresh.and_then(|r| r.material.get_mut(name)));
                if done {
                    self.put_credential(credential);
                }
                done
            }
            Place::SigningKey(id) => {
                let Some(key) = self.state.signing_keys.get(id) else {
                    return false;
                };
                let mut key = key.as_ref().clone();
                let done = replace(Some(&mut key.private));
                if done {
                    self.touched.insert(Key::SigningKey(*id));
                    self.state.signing_keys.insert(*id, Arc::new(key));
                }
                done
            }
            Place::ClusterCa => {
                let Some(authority) = self.state.authority.as_ref() else {
                    return false;
                };
                let mut authority = authority.as_ref().clone();
                let done = replace(Some(&mut authority.key));
                if done {
                    self.touched.insert(Key::ClusterCa);
                    self.state.authority = Some(Arc::new(authority));
                }
                done
            }
            Place::NextClusterCa => {
                let Some(mut authority) = self.state.authority.as_deref().cloned() else {
                    return false;
                };
                let done = match authority.change.as_mut().map(|change| &mut change.step) {
                    Some(CaStep::Next { key, .. }) => replace(Some(key)),
                    Some(CaStep::Former { .. }) | None => false,
                };
                if done {
                    self.touched.insert(Key::ClusterCa);
                    self.state.authority = Some(Arc::new(authority));
                }
                done
            }
            Place::RevokedMaterial { revocation, name } => {
                self.reseal_work(revocation, |work| replace(work.material.get_mut(name)))
            }
            Place::RevokedToken { revocation, index } => {
                self.reseal_work(revocation, |work| replace(work.tokens.get_mut(*index)))
            }
        }
    }

    fn reseal_work(&mut self, id: &RevocationId, replace: impl FnOnce(&mut Work) -> bool) -> bool {
        let Ok((revocation, mut work)) = self.open_revocation(id) else {
            return false;
        };
        let done = replace(&mut work);
        if done {
            let stage = Stage::Open(work);
            self.put_revocation(Revocation {
                stage,
                ..revocation
            });
        }
        done
    }

    fn put_data_key(&mut self, id: DataKeyId, wrapped: WrappedKey) {
        self.touched.insert(Key::DataKey(id));
        self.state.data_keys.insert(id, Arc::new(wrapped));
    }
}

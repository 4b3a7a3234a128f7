//! Applies the steps of a [key rotation](crate::keys).
//!
//! Secrets are sealed with a *data key*. The data keys are stored *wrapped*: encrypted with the
//! KEK. A rotation adds a data key and seals every secret again, or wraps all data keys with
//! another KEK.
//!
//! The leader prepares these commands outside of the log, based on a state that may be outdated. So
//! each command contains the values that it replaces, and skips those that have changed. Repeated,
//! delayed or concurrent commands are harmless.

use std::sync::Arc;

use crate::apply::Tx;
use crate::apply::provider::check_count;
use crate::cluster_ca::CaStep;
use crate::command::{AddDataKey, Done, Outcome, Refusal, Reseal, RewrapDataKeys};
use crate::keys::{self, DATA_KEYS_MAX, Place, RESEAL_MAX, Resealed, Rewrapped};
use crate::record::Key;
use crate::secret::{DataKeyId, Sealed, WrappedKey};

impl Tx<'_> {
    /// Adds the data key for new secrets. It must have the next id and the same KEK as the newest
    /// key, so that every replica that can decrypt existing secrets can also decrypt new ones.
    pub(crate) fn add_data_key(&mut self, command: &AddDataKey) -> Outcome {
        let AddDataKey { id, ref wrapped } = *command;
        let (newest, newest_wrapped) = keys::newest(self.state).ok_or(Refusal::KeysChanged)?;
        if newest.0.checked_add(1) != Some(id.0) || wrapped.kek != newest_wrapped.kek {
            return Err(Refusal::KeysChanged);
        }
        check_count("data keys", self.state.data_keys.len() + 1, DATA_KEYS_MAX)?;

        self.put_data_key(id, wrapped.clone());
        self.audit_change("add-data-key", format_args!("data key {}", id.0));
        Ok(Done::Ok)
    }

    /// Replaces all wrappings or none. The logs must then be purged, because they contain the old
    /// ones.
    pub(crate) fn rewrap_data_keys(&mut self, command: &RewrapDataKeys) -> Outcome {
        let RewrapDataKeys { joined, ref keys } = *command;
        let is_unchanged = |rewrapped: &Rewrapped| {
            let stored = self.state.data_keys.get(&rewrapped.key);
            stored.is_some_and(|stored| stored.nonce == rewrapped.from)
        };

        // A replica that joined after the leader prepared the command may not have the new KEK.
        if joined != self.state.meta.next_replica || !keys.iter().all(is_unchanged) {
            return Err(Refusal::KeysChanged);
        }

        for rewrapped in keys {
            self.put_data_key(rewrapped.key, rewrapped.to.clone());
        }

        let kek = keys.last().map_or("", |rewrapped| &rewrapped.to.kek);
        self.audit_change("rewrap-data-keys", format_args!("KEK {kek}"));
        self.require_log_purge();
        self.state.meta.rewrapped = self.stamp.position;
        Ok(Done::Ok)
    }

    /// Replaces secrets with the same secrets under a newer data key, and skips those that have
    /// changed since.
    pub(crate) fn reseal(&mut self, command: &Reseal) -> Outcome {
        let items = &command.items;
        check_count("secrets", items.len(), RESEAL_MAX)?;
        let done = items.iter().filter_map(|i| self.reseal_one(i)).count();
        Ok(Done::Resealed(u32::try_from(done).unwrap_or(u32::MAX)))
    }

    /// Replaces one sealed value. Returns `None` if its place no longer holds the value that the
    /// command names.
    fn reseal_one(&mut self, item: &Resealed) -> Option<()> {
        let is_newer = item.to.key > item.from.key;
        if !is_newer || !self.state.data_keys.contains_key(&item.to.key) {
            return None;
        }

        let replace = |old: &mut Sealed| (old.id() == item.from).then(|| *old = item.to.clone());
        match &item.place {
            Place::Value { credential, output } => {
                let mut credential = self.credential(credential).ok()?;
                replace(credential.value.as_mut()?.outputs.get_mut(output)?)?;
                self.put_credential(credential);
            }
            Place::Material { credential, name } => {
                let mut credential = self.credential(credential).ok()?;
                replace(credential.refresh.as_mut()?.material.get_mut(name)?)?;
                self.put_credential(credential);
            }
            Place::TrialMaterial { credential, name } => {
                let mut credential = self.credential(credential).ok()?;
                let trial = credential.refresh.as_mut()?.trial_mut()?;
                replace(trial.refresh.material.get_mut(name)?)?;
                self.put_credential(credential);
            }
            Place::UndoMaterial { credential, name } => {
                let mut credential = self.credential(credential).ok()?;
                let changes = credential.refresh.as_mut()?.changes.as_mut()?;
                replace(changes.legacy_undo.as_mut()?.material.get_mut(name)?)?;
                self.put_credential(credential);
            }
            Place::PendingMaterial { credential, name } => {
                let mut credential = self.credential(credential).ok()?;
                let queue = &mut credential.refresh.as_mut()?.pending_mut()?.queue;
                queue
                    .iter_mut()
                    .filter_map(|amendment| amendment.material.get_mut(name))
                    .find_map(replace)?;
                self.put_credential(credential);
            }
            Place::Waiting { credential, .. } => {
                let mut credential = self.credential(credential).ok()?;
                let waiting = credential.changes_mut()?.waiting.as_mut()?;
                waiting.sealed_mut().into_iter().find_map(replace)?;
                self.put_credential(credential);
            }
            Place::IssuerKey(id) => {
                let mut issuer = self.state.issuer.as_deref()?.clone();
                replace(&mut issuer.keys.iter_mut().find(|key| key.id == *id)?.private)?;
                self.put_issuer(issuer);
            }
            Place::SigningKey(id) => {
                let mut key = self.state.signing_keys.get(id)?.as_ref().clone();
                replace(&mut key.private)?;
                self.touched.insert(Key::SigningKey(*id));
                self.state.signing_keys.insert(*id, Arc::new(key));
            }
            Place::WebhookKey(id) | Place::FormerWebhookKey(id) => {
                let mut webhook = self.webhook(*id).ok()?;
                replace(match item.place {
                    Place::WebhookKey(_) => &mut webhook.key,
                    _ => &mut webhook.former_key.as_mut()?.0,
                })?;
                self.put_webhook(webhook);
            }
            Place::ClusterCa | Place::NextClusterCa => {
                let mut cluster_ca = self.state.cluster_ca.as_deref()?.clone();
                match (&item.place, cluster_ca.change.as_mut().map(|c| &mut c.step)) {
                    (Place::ClusterCa, _) => replace(&mut cluster_ca.key)?,
                    (_, Some(CaStep::Next { key, .. })) => replace(key)?,
                    (_, Some(CaStep::Former { .. }) | None) => return None,
                }
                self.touched.insert(Key::ClusterCa);
                self.state.cluster_ca = Some(Arc::new(cluster_ca));
            }
            Place::RevokedMaterial { revocation, name } => {
                let (revocation, mut work) = self.load_open_revocation(revocation).ok()?;
                replace(work.material.get_mut(name)?)?;
                self.put_open_revocation(revocation, work);
            }
            Place::RevokedPendingMaterial { revocation, name } => {
                let (revocation, mut work) = self.load_open_revocation(revocation).ok()?;
                replace(work.pending_material.get_mut(name)?)?;
                self.put_open_revocation(revocation, work);
            }
            Place::RevokedToken { revocation, index } => {
                let (revocation, mut work) = self.load_open_revocation(revocation).ok()?;
                replace(work.tokens.get_mut(*index)?)?;
                self.put_open_revocation(revocation, work);
            }
        }
        Some(())
    }

    pub(crate) fn put_data_key(&mut self, id: DataKeyId, wrapped: WrappedKey) {
        self.touched.insert(Key::DataKey(id));
        self.state.data_keys.insert(id, Arc::new(wrapped));
    }
}

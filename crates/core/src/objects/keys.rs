//! The keys that encrypt secrets, and the list of all sealed values in the state.
//!
//! Evermint uses envelope encryption. A *data key* seals each secret, and is itself stored
//! *wrapped* by a key-encryption key (KEK) that is kept outside the cluster. A rotation adds a data
//! key and then seals every secret again, so it needs [`sealed`] to find all of them.
//!
//! Data keys are never deleted, because journals and backups may contain values that one of them
//! sealed. A wrapped key has about eighty bytes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::change::{RefreshChanges, Trial};
use crate::cluster_ca::{CaStep, ClusterCa};
use crate::credential::{Credential, Refresh, Value};
use crate::id::{CredentialId, CredentialKey, SigningKeyId, WebhookId};
use crate::revocation::{Ended, Revocation, RevocationId, Stage, Work};
use crate::secret::{DataKeyId, SealId, Sealed, WrappedKey};
use crate::signing::SigningKey;
use crate::state::State;
use crate::stored_changes::Undo;
use crate::webhook::Webhook;

/// Maximum number of data keys: one per month for eighty years.
pub const DATA_KEYS_MAX: usize = 1000;

/// Maximum number of secrets in one [`Reseal`](crate::command::Command::Reseal).
pub const RESEAL_MAX: usize = 256;

/// Where a sealed value is stored. The encryption binds a value to its purpose, so a copy in
/// another record cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    /// One output of a credential.
    Value {
        /// The record that stores the output.
        credential: CredentialId,
        /// The name of the output.
        output: CredentialKey,
    },
    /// One item of a refresh's secret material.
    Material {
        /// The record that stores the material.
        credential: CredentialId,
        /// The material's name.
        name: String,
    },
    /// The private part of a signing key.
    SigningKey(SigningKeyId),
    /// The key of a webhook.
    WebhookKey(WebhookId),
    /// The previous key of a webhook, which also signs during a grace period.
    FormerWebhookKey(WebhookId),
    /// The private key of the cluster CA.
    #[serde(rename = "Authority")]
    ClusterCa,
    /// One item of material that a revocation needs.
    RevokedMaterial {
        /// The record that stores the material.
        revocation: RevocationId,
        /// The material's name.
        name: String,
    },
    /// A token that will be revoked.
    RevokedToken {
        /// The record that stores the token.
        revocation: RevocationId,
        /// The index of the token; the oldest is first.
        index: usize,
    },
    /// The private key of the CA that replaces the cluster CA.
    #[serde(rename = "NextAuthority")]
    NextClusterCa,
    /// One item of the material of a [trial](crate::change::Trial).
    TrialMaterial {
        /// The record that stores the material.
        credential: CredentialId,
        /// The material's name.
        name: String,
    },
    /// One secret of a pending [amendment](crate::amendment).
    PendingMaterial {
        /// The credential that stores the amendment.
        credential: CredentialId,
        /// The name of the secret.
        name: String,
    },
    /// One secret of the amendment that was pending when a revocation began.
    RevokedPendingMaterial {
        /// The record that stores the secret.
        revocation: RevocationId,
        /// The name of the secret.
        name: String,
    },
    /// One item of the previous material, which is [restored](Undo) if the issuer refuses a change.
    /// Only clusters below feature level 5 store it.
    UndoMaterial {
        /// The record that stores the material.
        credential: CredentialId,
        /// The material's name.
        name: String,
    },
    /// A secret of an edit that [waits](crate::command::Waiting) for a mint.
    Waiting {
        /// The record that stores the edit.
        credential: CredentialId,
        /// The place for which it is sealed.
        place: Box<Place>,
    },
    /// The private part of a key of the cluster's OpenID issuer.
    IssuerKey(SigningKeyId),
}

/// A secret that was sealed again with a newer data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// The place of the secret.
    pub place: Place,
    /// The replaced value. If the place contains another one by now, nothing changes.
    pub from: SealId,
    /// The same secret with the newer data key.
    pub to: Sealed,
}

/// A data key that was wrapped with another KEK.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewrapped {
    /// The id of the data key.
    pub key: DataKeyId,
    /// The nonce of the replaced wrapping.
    pub from: [u8; 12],
    /// The same data key with the new wrapping.
    pub to: WrappedKey,
}

/// The newest data key, which seals new values.
pub fn newest(state: &State) -> Option<(DataKeyId, &WrappedKey)> {
    let (id, wrapped) = state.data_keys.get_max()?;
    Some((*id, wrapped))
}

/// Returns all sealed values of the state.
pub fn sealed(state: &State) -> impl Iterator<Item = (Place, &Sealed)> {
    let in_credentials = state.credentials.values();
    in_credentials
        .flat_map(|credential| sealed_in_credential(credential))
        .chain(sealed_outside_credentials(state))
}

/// Returns the sealed values in other records than credentials.
///
/// `State` and the larger types below it, such as `Credential` and `Refresh`, are destructured by
/// name, so a new field in them does not compile before somebody has decided here whether it
/// contains a sealed value. Other types, such as an amendment or a key of the issuer, are only read
/// by field: a new sealed field in those has to be added here without the compiler's help.
pub fn sealed_outside_credentials(state: &State) -> impl Iterator<Item = (Place, &Sealed)> {
    let State {
        credentials: _,
        signing_keys,
        issuer,
        webhooks,
        cluster_ca,
        revocations,
        meta: _,
        data_keys: _,
        replicas: _,
        shards: _,
        providers: _,
        routes: _,
        workspaces: _,
        sandboxes: _,
        audit: _,
        answers: _,
        profiles: _,
        join_tokens: _,
        clients: _,
        people: _,
        // Its answers expire, and only their callers have the keys that open them.
        idempotency: _,
        // They expire, and only their browsers have the keys that open them.
        logins: _,
        connections: _,
        provider_names: _,
        named_provider_ids: _,
        plain_providers_by_age: _,
        connector_ids: _,
        index: _,
        sandbox_index: _,
        sandboxes_by_user: _,
        sandbox_names: _,
        answer_order: _,
        tickets: _,
        spent: _,
        security_records: _,
        routine_records: _,
        alarm_records: _,
    } = state;

    let issuer_keys = issuer.iter().flat_map(|issuer| &issuer.keys);
    let signing = signing_keys.values().map(|key| sealed_in_signing_key(key));
    let cluster_ca = cluster_ca.iter().flat_map(|a| sealed_in_cluster_ca(a));
    let revocations = revocations.values().flat_map(|r| sealed_in_revocation(r));
    signing
        .chain(issuer_keys.map(|key| (Place::IssuerKey(key.id), &key.private)))
        .chain(webhooks.all.values().flat_map(|w| sealed_in_webhook(w)))
        .chain(cluster_ca)
        .chain(revocations)
}

/// Returns the sealed values of one credential.
pub fn sealed_in_credential(credential: &Credential) -> impl Iterator<Item = (Place, &Sealed)> {
    let Credential {
        id,
        value,
        refresh,
        workspace: _,
        shard: _,
        generation: _,
        attempt: _,
        phase: _,
        settled: _,
        failover: _,
        touched: _,
    } = credential;

    let outputs = value.iter().flat_map(|value| {
        let Value {
            outputs,
            issued_at: _,
            expires_at: _,
            expires_by_date: _,
            refusal: _,
            generation: _,
            position: _,
        } = &**value;
        outputs
    });

    let material = refresh.iter().flat_map(Refresh::sealed);
    let outputs = outputs.map(|(output, sealed)| {
        let (credential, output) = (id.clone(), output.clone());
        (Place::Value { credential, output }, sealed)
    });
    let material = material.map(|(name, sealed)| {
        let (credential, name) = (id.clone(), name.clone());
        (Place::Material { credential, name }, sealed)
    });

    let changes = refresh.iter().flat_map(|refresh| &refresh.changes);
    let changes = changes.flat_map(move |changes| sealed_in_changes(id, changes));
    outputs.chain(material).chain(changes)
}

fn sealed_in_changes<'a>(
    id: &'a CredentialId,
    changes: &'a RefreshChanges,
) -> impl Iterator<Item = (Place, &'a Sealed)> {
    let RefreshChanges {
        test,
        legacy_undo,
        waiting,
        position: _,
        results: _,
    } = changes;

    let amendments = test.pending().into_iter().flat_map(|p| &p.queue);
    let of_amendments = amendments.flat_map(|amendment| &amendment.material);

    let of_trial = test.trial().into_iter().flat_map(|trial| {
        // The refresh of a trial has no changes of its own.
        let Trial {
            refresh,
            token: _,
            doubt: _,
        } = trial;
        &refresh.material
    });

    let of_undo = legacy_undo.iter().flat_map(|undo| {
        let Undo {
            material,
            asked: _,
            attempt: _,
            config: _,
            due: _,
            health: _,
        } = undo.as_ref();
        material
    });

    let of_amendments = of_amendments.map(move |(name, sealed)| {
        let (credential, name) = (id.clone(), name.clone());
        (Place::PendingMaterial { credential, name }, sealed)
    });
    let of_trial = of_trial.map(move |(name, sealed)| {
        let (credential, name) = (id.clone(), name.clone());
        (Place::TrialMaterial { credential, name }, sealed)
    });
    let of_undo = of_undo.map(move |(name, sealed)| {
        let (credential, name) = (id.clone(), name.clone());
        (Place::UndoMaterial { credential, name }, sealed)
    });

    let waiting = waiting.iter().flat_map(move |waiting| waiting.sealed(id));
    of_trial
        .chain(of_amendments)
        .chain(of_undo)
        .chain(waiting.map(move |(place, sealed)| {
            let (credential, place) = (id.clone(), Box::new(place));
            (Place::Waiting { credential, place }, sealed)
        }))
}

fn sealed_in_webhook(webhook: &Webhook) -> impl Iterator<Item = (Place, &Sealed)> {
    let Webhook {
        id,
        key,
        former_key,
        workspace: _,
        name: _,
        url: _,
        types: _,
        created_at: _,
        announced_at: _,
        deliveries: _,
        custody: _,
        set: _,
    } = webhook;

    let former = former_key.iter();
    let former = former.map(|(key, _)| (Place::FormerWebhookKey(*id), key));
    std::iter::once((Place::WebhookKey(*id), key)).chain(former)
}

fn sealed_in_signing_key(key: &SigningKey) -> (Place, &Sealed) {
    let SigningKey {
        id,
        public: _,
        private,
        added: _,
        since: _,
        replaced_at: _,
    } = key;
    (Place::SigningKey(*id), private)
}

fn sealed_in_cluster_ca(cluster_ca: &ClusterCa) -> impl Iterator<Item = (Place, &Sealed)> {
    let ClusterCa {
        key,
        change,
        certificate: _,
        since: _,
    } = cluster_ca;

    let next = match change.as_ref().map(|change| &change.step) {
        Some(CaStep::Next {
            key,
            certificate: _,
        }) => Some((Place::NextClusterCa, key)),
        Some(CaStep::Former { certificate: _ }) | None => None,
    };
    [(Place::ClusterCa, key)].into_iter().chain(next)
}

fn sealed_in_revocation(revocation: &Revocation) -> impl Iterator<Item = (Place, &Sealed)> {
    let Revocation {
        id,
        stage,
        workspace: _,
        provider: _,
        shard: _,
        target: _,
        asked_at: _,
        user: _,
        resumed: _,
        has_lost_mint: _,
    } = revocation;

    let work = match stage {
        Stage::Open(work) => Some(work),
        Stage::Ended(Ended {
            at: _,
            position: _,
            tries: _,
            end: _,
        }) => None,
    };
    work.into_iter().flat_map(move |work| {
        let Work {
            material,
            pending_material,
            tokens,
            config: _,
            awaits: _,
            needless_from: _,
            due_at: _,
            until: _,
            tries: _,
            claim: _,
            cause: _,
            lacks_token: _,
            retries_for_days: _,
            is_held: _,
            connector: _,
            token_ends_at: _,
            account: _,
            token: _,
            is_deferred: _,
        } = work.as_ref();

        let material = material.iter().map(|(name, sealed)| {
            let (revocation, name) = (id.clone(), name.clone());
            (Place::RevokedMaterial { revocation, name }, sealed)
        });
        let tokens = tokens.iter().enumerate().map(|(index, sealed)| {
            let revocation = id.clone();
            (Place::RevokedToken { revocation, index }, sealed)
        });
        let pending = pending_material.iter().map(|(name, sealed)| {
            let (revocation, name) = (id.clone(), name.clone());
            (Place::RevokedPendingMaterial { revocation, name }, sealed)
        });
        material.chain(tokens).chain(pending)
    })
}

/// The number of sealed values for each data key.
pub fn sealed_under(state: &State) -> BTreeMap<DataKeyId, usize> {
    let mut counts: BTreeMap<_, _> = state.data_keys.keys().map(|id| (*id, 0)).collect();
    counts.extend(state.connection_secrets_by_key());

    let others = state
        .credentials_of_named_providers()
        .flat_map(|credential| sealed_in_credential(credential))
        .chain(sealed_outside_credentials(state));
    for (_, sealed) in others {
        *counts.entry(sealed.key).or_default() += 1;
    }
    counts
}

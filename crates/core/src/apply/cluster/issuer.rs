//! Applies changes to the [cluster's OpenID issuer](crate::cluster_issuer): its settings, and the
//! rotation of its keys.
//!
//! A new key is published before it signs, so that relying parties can fetch it first. If operators
//! export the keys by hand, the new key waits until an operator activates it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::apply::Tx;
use crate::apply::provider::check_count;
use crate::cluster_issuer::{ChangeIssuer, ClusterIssuer, IssuerKey, KEYS_MAX};
use crate::command::{Done, Outcome, Refusal};
use crate::record::Key;
use crate::version::Feature;

/// Maximum number of workspaces that may use the issuer.
const WORKSPACES_MAX: usize = 1024;

impl Tx<'_> {
    pub(crate) fn change_issuer(&mut self, command: &ChangeIssuer) -> Outcome {
        let now = self.stamp.at;
        let signing_from = |key: &IssuerKey, signs_from| IssuerKey {
            signs_from,
            ..key.clone()
        };

        // Only a `Set` with a URL and a first key can create the issuer.
        let mut issuer = match (self.state.issuer.as_deref(), command) {
            (Some(issuer), _) => issuer.clone(),
            (
                None,
                ChangeIssuer::Set {
                    url: Some(url),
                    first_key: Some(key),
                    ..
                },
            ) => ClusterIssuer {
                url: url.clone(),
                workspaces: BTreeSet::new(),
                is_exported: false,
                unexported: None,
                keys: vec![signing_from(key, Some(now))],
            },
            (None, _) => return Err(Refusal::BadSetting("issuer is missing".to_owned())),
        };

        // Drop the keys that are no longer published.
        issuer.keys = issuer.published(now).to_vec();

        // The next key is published, but does not sign yet. It is always the last one.
        let next_key_id = issuer.next(now).map(|key| key.id);
        let next_key = issuer.keys.last_mut().filter(|_| next_key_id.is_some());

        let (name, object) = match command {
            ChangeIssuer::Set {
                url,
                allow,
                remove,
                is_exported,
                ..
            } => {
                issuer.url = url.clone().unwrap_or(issuer.url);
                issuer.workspaces = &(&issuer.workspaces | allow) - remove;
                check_count("workspaces", issuer.workspaces.len(), WORKSPACES_MAX)?;

                issuer.is_exported = is_exported.unwrap_or(issuer.is_exported);

                // Giving this option confirms that the keys have been exported, or need not be.
                if is_exported.is_some() {
                    issuer.unexported = None;
                }

                // Relying parties do not fetch exported keys, so the next key waits for an
                // operator.
                if let Some(key) = next_key.filter(|_| issuer.is_exported) {
                    key.signs_from = None;
                }

                let (url, exported) = (&issuer.url, issuer.is_exported);
                (
                    "set-cluster-identity",
                    format!(
                        "issuer {url}, exported: {exported}, allows {allow:?}, removes {remove:?}"
                    ),
                )
            }

            // A rotation is already under way.
            ChangeIssuer::Publish { .. } if next_key_id.is_some() => return Ok(Done::Ok),
            ChangeIssuer::Publish { key, grace_ms } => {
                check_count("published keys", issuer.keys.len() + 1, KEYS_MAX)?;
                let from = (!issuer.is_exported).then(|| now + Duration::from_millis(*grace_ms));
                issuer.keys.push(signing_from(key, from));
                if issuer.is_exported && self.state.has(Feature::KeyExports) {
                    issuer.unexported = Some(key.id);
                }
                ("publish-identity-key", format!("key {}", key.id))
            }
            ChangeIssuer::Activate(id) => {
                let key = next_key.filter(|key| key.id == *id);
                key.ok_or(Refusal::SigningKeyReplaced)?.signs_from = Some(now);
                ("activate-identity-key", format!("key {id}"))
            }
            ChangeIssuer::Revoke(key) => {
                issuer.keys = vec![signing_from(key, Some(now))];
                ("revoke-identity-keys", format!("all before key {}", key.id))
            }
        };

        self.put_issuer(issuer);
        self.audit_change(name, object);
        Ok(Done::Ok)
    }

    pub(super) fn put_issuer(&mut self, issuer: ClusterIssuer) {
        self.touched.insert(Key::Issuer);
        self.state.issuer = Some(Arc::new(issuer));
    }
}

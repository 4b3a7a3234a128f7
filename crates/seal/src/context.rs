//! Binds a sealed value to its place in the state, by using that place as the cipher's associated
//! data.

use derive_more::Display;
use evermint_core::id::{
    CredentialId, CredentialKey, InstallationId, SigningKeyId, TicketId, WebhookId,
};
use evermint_core::keys::Place;

/// The place for which a value is sealed. It cannot be opened for another place, so an attacker who
/// can write to the store cannot move a secret to another object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Context<'a> {
    /// One output of a credential.
    #[display("output {output} of credential {credential}")]
    Value {
        /// The record that stores the output.
        credential: &'a CredentialId,
        /// The output's name.
        output: &'a CredentialKey,
    },
    /// One item of a credential's secret material.
    #[display("material {name:?} of credential {credential}")]
    Material {
        /// The record that stores the material.
        credential: &'a CredentialId,
        /// The material's name.
        name: &'a str,
    },
    /// The result of a mint in the journal of its replica.
    #[display("the journalled result of ticket {ticket}")]
    Journal {
        /// The mint's ticket.
        ticket: TicketId,
    },
    /// The private key that signs sandbox tokens or the cluster's assertions.
    #[display("signing key {id}")]
    SigningKey {
        /// The key's id.
        id: SigningKeyId,
    },
    /// The key that signs the events of a webhook.
    #[display("the key of webhook {id}")]
    Webhook {
        /// The webhook's id.
        id: WebhookId,
    },
    /// The private key of the cluster CA.
    #[display("the key of the certificate authority")]
    ClusterCa,
    /// The private key of a replica that has not joined a cluster yet, on its disk.
    #[display("the key of joining replica {installation}")]
    JoinIdentity {
        /// The id of the replica's installation.
        installation: InstallationId,
    },
    /// A part of a backup file.
    #[display("part {part} of the backup")]
    Backup {
        /// Its number, from 0.
        part: u64,
    },
}

impl<'a> Context<'a> {
    /// One output of a credential. Static values and minted tokens use the credential's own key as
    /// the output name.
    pub fn value(credential: &'a CredentialId, output: &'a CredentialKey) -> Self {
        Self::Value { credential, output }
    }

    /// One item of a credential's secret material.
    pub fn material(credential: &'a CredentialId, name: &'a str) -> Self {
        Self::Material { credential, name }
    }

    /// The result of a mint in its replica's journal.
    pub fn journal(ticket: TicketId) -> Self {
        Self::Journal { ticket }
    }

    /// A private key of sandbox tokens.
    pub fn signing_key(id: SigningKeyId) -> Self {
        Self::SigningKey { id }
    }

    /// The associated data of the encryption. Stored values depend on it: to change it, add a new
    /// version prefix and keep the old one for reading. Each part is preceded by its length, so two
    /// places never have the same bytes.
    pub(crate) fn associated_data(&self) -> Vec<u8> {
        match self {
            Self::Value { credential, output } => encode(&[
                b"value",
                &credential.provider.0.to_be_bytes(),
                credential.key.as_str().as_bytes(),
                output.as_str().as_bytes(),
            ]),
            // A derived credential uses the material of its parent.
            Self::Material { credential, name } => encode(&[
                b"material",
                &credential.provider.0.to_be_bytes(),
                credential.key.base_str().as_bytes(),
                name.as_bytes(),
            ]),
            Self::Journal { ticket } => encode(&[b"journal", &ticket.0.to_be_bytes()]),
            Self::SigningKey { id } => encode(&[b"signing-key", &id.0.to_be_bytes()]),
            Self::Webhook { id } => encode(&[b"webhook", &id.0.to_be_bytes()]),
            Self::ClusterCa => encode(&[b"authority"]),
            Self::JoinIdentity { installation } => {
                encode(&[b"newcomer", &installation.0.to_be_bytes()])
            }
            Self::Backup { part } => encode(&[b"backup", &part.to_be_bytes()]),
        }
    }
}

impl<'a> From<&'a Place> for Context<'a> {
    fn from(place: &'a Place) -> Self {
        match place {
            Place::Value { credential, output } => Self::value(credential, output),
            Place::Material { credential, name }
            | Place::TrialMaterial { credential, name }
            | Place::UndoMaterial { credential, name }
            | Place::PendingMaterial { credential, name } => Self::material(credential, name),
            Place::Waiting { place, .. } => Self::from(&**place),
            Place::SigningKey(id) | Place::IssuerKey(id) => Self::signing_key(*id),
            Place::WebhookKey(id) | Place::FormerWebhookKey(id) => Self::Webhook { id: *id },
            Place::ClusterCa | Place::NextClusterCa => Self::ClusterCa,
            // A revocation takes over the values of its credential without sealing them again, so
            // they keep their original context.
            Place::RevokedMaterial { revocation, name }
            | Place::RevokedPendingMaterial { revocation, name } => {
                Self::material(&revocation.credential, name)
            }
            Place::RevokedToken { revocation, .. } => {
                let credential = &revocation.credential;
                Self::value(credential, &credential.key)
            }
        }
    }
}

/// The version prefix, then each part after its length.
fn encode(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    bytes.extend_from_slice(b"evermint/seal/1");
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u64).to_be_bytes());
        bytes.extend_from_slice(part);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ProviderId;

    use super::*;

    fn credential(provider: u128, key: &str) -> CredentialId {
        CredentialId {
            provider: ProviderId(provider),
            key: CredentialKey::new(key).unwrap(),
        }
    }

    #[test]
    fn different_places_have_different_associated_data() {
        let (a, ab, other) = (credential(1, "A"), credential(1, "AB"), credential(2, "A"));
        let (b, c, bc) = ("B", "C", "BC");
        let keys = [b, c, bc].map(|k| CredentialKey::new(k).unwrap());
        let mut all = vec![
            Context::journal(TicketId(1)),
            Context::journal(TicketId(2)),
            Context::signing_key(SigningKeyId(1)),
            Context::Webhook { id: WebhookId(1) },
            Context::ClusterCa,
            Context::JoinIdentity {
                installation: InstallationId(1),
            },
            Context::material(&a, ""),
            Context::material(&a, "\0"),
            Context::Backup { part: 1 },
            Context::Backup { part: 2 },
        ];
        for credential in [&a, &ab, &other] {
            for key in &keys {
                all.push(Context::value(credential, key));
                all.push(Context::material(credential, key.as_str()));
            }
        }
        let bytes: std::collections::BTreeSet<_> =
            all.iter().map(Context::associated_data).collect();
        assert_eq!(bytes.len(), all.len());
    }

    #[test]
    fn associated_data_is_what_stored_values_were_sealed_with() {
        let id = credential(7, "K");
        let key = CredentialKey::new("OUT").unwrap();
        let mut expected = b"evermint/seal/1".to_vec();
        for part in [&b"value"[..], &7u128.to_be_bytes(), b"K", b"OUT"] {
            expected.extend_from_slice(&(part.len() as u64).to_be_bytes());
            expected.extend_from_slice(part);
        }
        assert_eq!(Context::value(&id, &key).associated_data(), expected);
    }
}

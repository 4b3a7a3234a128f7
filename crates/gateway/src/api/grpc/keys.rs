//! The gRPC service `evermint.v1.Keys`: status and rotation of the data keys, the signing keys, the
//! cluster's OpenID identity and its certificate authority.

use std::sync::Arc;

use evermint_core::audit::AuditDigest;
use evermint_core::cluster_ca::sha256;
use evermint_core::command::{AddDataKey, Command};
use evermint_core::keys;
use evermint_core::signing::{self, OVERLAP, SigningKey};
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_seal::rotation;

use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::cluster::keys::{MemberStatuses, ca_change_waits_for, keks};

impl Operations {
    pub(crate) async fn get_key_status(
        &self,
        call: &Call,
        request: v1::GetKeyStatusRequest,
    ) -> Result<v1::GetKeyStatusResponse, Error> {
        call.require(Role::Reader, RoleTarget::Everywhere)?;
        let state = self.replica.read(request.consistent).await?;
        let peers = self.ports.control.status().peers;
        Ok(encode_status(&state, &peers))
    }

    /// Creates a data key. All secrets are encrypted with it in the background.
    pub(crate) async fn rotate_data_key(
        &self,
        call: &Call,
        _: v1::RotateDataKeyRequest,
    ) -> Result<v1::RotateDataKeyResponse, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.catch_up().await?;
        let next = rotation::next_data_key(self.keyring(), &self.state());
        let (id, wrapped) = next.map_err(|error| {
            tracing::error!(%error, "cannot create a data key");
            error::internal("this replica cannot create a data key; see its log")
        })?;
        let command = Command::AddDataKey(AddDataKey { id, wrapped });
        let written = self.propose(&permit, command).await?;
        Ok(v1::RotateDataKeyResponse {
            data_key: id.0,
            position: written.position.0,
        })
    }

    /// Replaces the key that signs sandbox tokens. Tokens of the old key stay valid until they
    /// expire; with `revoke`, they are invalid at once.
    pub(crate) async fn rotate_signing_key(
        &self,
        call: &Call,
        request: v1::RotateSigningKeyRequest,
    ) -> Result<v1::RotateSigningKeyResponse, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.catch_up().await?;
        let replaces = signing::newest(&self.state()).map(|key| key.id);
        let (id, command) = self.new_signing_key(replaces, request.revoke)?;
        let written = self.propose(&permit, command).await?;
        Ok(v1::RotateSigningKeyResponse {
            signing_key: id.to_string(),
            position: written.position.0,
        })
    }

    /// Starts to replace the certificate authority of the replicas.
    pub(crate) async fn replace_authority(
        &self,
        call: &Call,
        _: v1::ReplaceAuthorityRequest,
    ) -> Result<v1::ReplaceAuthorityResponse, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.admit_writer().await?;
        let control = &self.ports.control;
        control.replace_authority(Some(permit.origin())).await?;
        Ok(v1::ReplaceAuthorityResponse {})
    }
}

fn encode_status(state: &State, peers: &MemberStatuses) -> v1::GetKeyStatusResponse {
    let secrets = keys::sealed_under(state);
    let newest = keys::newest(state).map(|(id, _)| id);
    let older = secrets.iter().filter(|(id, _)| Some(**id) < newest);

    v1::GetKeyStatusResponse {
        secrets_to_reseal: older.map(|(_, count)| *count as u64).sum(),
        data_keys: state
            .data_keys
            .iter()
            .map(|(id, wrapped)| v1::DataKey {
                id: id.0,
                kek: wrapped.kek.clone(),
                secrets: secrets.get(id).copied().unwrap_or_default() as u64,
            })
            .collect(),
        position: state.meta.position.0,
        keks: keks(state, peers),
        signing_keys: signing_keys(state),
        authority: state.cluster_ca.as_ref().map(|authority| v1::Authority {
            fingerprint: AuditDigest(sha256(&authority.certificate)).to_string(),
            since_ms: state.date(authority.since).0,
            waits_for: ca_change_waits_for(state, peers).unwrap_or_default(),
        }),
    }
}

/// The keys whose tokens are accepted, oldest first.
fn signing_keys(state: &State) -> Vec<v1::SigningKey> {
    let mut keys: Vec<_> = state.signing_keys.values().collect();
    keys.retain(|key| key.is_valid(state.meta.clock));
    keys.sort_by_key(|key| key.added);
    let encode = |key: &Arc<SigningKey>| v1::SigningKey {
        id: key.id.to_string(),
        since_ms: state.date(key.since).0,
        ends_at_ms: key.replaced_at.map(|at| state.date(at + OVERLAP).0),
    };
    keys.into_iter().map(encode).collect()
}

//! The gRPC service `evermint.v1.Keys`: status and rotation of the data keys, the signing keys, the
//! cluster's OpenID identity and its certificate authority.

use std::sync::Arc;

use evermint_core::audit::AuditDigest;
use evermint_core::cluster_ca::sha256;
use evermint_core::id::ReplicaId;
use evermint_core::keys;
use evermint_core::signing::{OVERLAP, SigningKey};
use evermint_core::state::State;
use evermint_proto::v1;
use evermint_proto::v1::keys_server::Keys;
use tonic::{Request, Response, Status};

use super::{Services, identity, split_request};
use crate::auth::roles::{Role, RoleTarget};
use crate::operations::cluster::keys::{KekStatus, KeyStatus};
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl Keys for Services {
    async fn get_key_status(
        &self,
        request: Request<v1::GetKeyStatusRequest>,
    ) -> Result<Response<v1::GetKeyStatusResponse>, Status> {
        let (call, request) = split_request(request)?;
        let status = self
            .operations
            .key_status(&call, request.consistent)
            .await?;
        Ok(Response::new(encode_status(status)))
    }

    async fn rotate_data_key(
        &self,
        request: Request<v1::RotateDataKeyRequest>,
    ) -> Result<Response<v1::RotateDataKeyResponse>, Status> {
        let (call, _) = split_request(request)?;
        let written = self.operations.rotate_data_key(&call).await?;
        Ok(Response::new(v1::RotateDataKeyResponse {
            data_key: written.result.0,
            position: written.position.0,
        }))
    }

    async fn rotate_signing_key(
        &self,
        request: Request<v1::RotateSigningKeyRequest>,
    ) -> Result<Response<v1::RotateSigningKeyResponse>, Status> {
        let (call, request) = split_request(request)?;
        let written = self
            .operations
            .rotate_signing_key(&call, request.revoke)
            .await?;
        Ok(Response::new(v1::RotateSigningKeyResponse {
            signing_key: written.result.to_string(),
            position: written.position.0,
        }))
    }

    async fn get_cluster_identity(
        &self,
        request: Request<v1::GetClusterIdentityRequest>,
    ) -> Result<Response<v1::GetClusterIdentityResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let workspace = fields.finish(|| workspace)?;
        call.require(Role::Reader, &workspace)?;

        // A caller who may not read all workspaces learns only about this one.
        let only_workspace = call
            .require(Role::Reader, RoleTarget::Everywhere)
            .is_err()
            .then_some(&workspace);
        let state = self.operations.replica.read(request.consistent).await?;
        Ok(Response::new(v1::GetClusterIdentityResponse {
            identity: identity::encode(&state, self.operations.replica.now(), only_workspace),
        }))
    }

    async fn set_cluster_identity(
        &self,
        request: Request<v1::SetClusterIdentityRequest>,
    ) -> Result<Response<v1::SetClusterIdentityResponse>, Status> {
        let (call, request) = split_request(request)?;
        let written = self
            .operations
            .set_issuer(&call, identity::settings(request)?)
            .await?;
        Ok(Response::new(v1::SetClusterIdentityResponse {
            identity: identity::encode(&written.state, self.operations.replica.now(), None),
            position: written.position.0,
        }))
    }

    async fn rotate_identity_key(
        &self,
        request: Request<v1::RotateIdentityKeyRequest>,
    ) -> Result<Response<v1::RotateIdentityKeyResponse>, Status> {
        let (call, request) = split_request(request)?;
        let written = self
            .operations
            .rotate_issuer_key(&call, identity::rotation(request)?)
            .await?;
        Ok(Response::new(v1::RotateIdentityKeyResponse {
            identity: identity::encode(&written.state, self.operations.replica.now(), None),
            position: written.position.0,
        }))
    }

    async fn replace_authority(
        &self,
        request: Request<v1::ReplaceAuthorityRequest>,
    ) -> Result<Response<v1::ReplaceAuthorityResponse>, Status> {
        let (call, _) = split_request(request)?;
        self.operations.replace_authority(&call).await?;
        Ok(Response::new(v1::ReplaceAuthorityResponse {}))
    }
}

fn encode_status(status: KeyStatus) -> v1::GetKeyStatusResponse {
    let state = &status.state;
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
        keks: status.keks.into_iter().map(encode_kek).collect(),
        signing_keys: signing_keys(state),
        authority: state.cluster_ca.as_ref().map(|authority| v1::Authority {
            fingerprint: AuditDigest(sha256(&authority.certificate)).to_string(),
            since_ms: state.date(authority.since).0,
            waits_for: status.ca_change_waits_for.unwrap_or_default(),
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

fn encode_kek(kek: KekStatus) -> v1::KeyEncryptionKey {
    let ids = |replicas: Vec<ReplicaId>| replicas.into_iter().map(|id| id.0).collect();
    v1::KeyEncryptionKey {
        name: kek.name,
        data_keys: u32::try_from(kek.data_keys).unwrap_or(u32::MAX),
        replicas: ids(kek.held_by),
        wanted_by: ids(kek.wanted_by),
        needed_for: kek.needed_for,
        waits_for: kek.waits_for.unwrap_or_default(),
    }
}

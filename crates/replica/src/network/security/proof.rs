//! Proof that a replica has the cluster's key-encryption key (KEK), in every TLS mode: a
//! certificate alone is not enough.
//!
//! A call between members has a [`Proof`](wire::Proof) in its metadata, so that a server refuses
//! others before it reads their messages. A new replica proves the same in its request to join,
//! with a challenge.

use std::sync::Arc;

use bytes::Bytes;
use evermint_core::id::ReplicaId;
use evermint_proto::replica::v1 as wire;
use evermint_seal::Keyring;
use prost::Message as _;
use tonic::metadata::{Binary, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};
use uuid::Uuid;

use crate::storage::identity::Member;

/// The metadata key of the proof.
const PROOF: &str = "evermint-proof-bin";

/// Adds the proof to every call of one member to another.
#[derive(Clone)]
pub(crate) struct ProofSigner(MetadataValue<Binary>);

impl ProofSigner {
    pub(crate) fn new(keyring: &Keyring, me: Member, to: ReplicaId) -> Self {
        let mut proof = wire::Proof {
            cluster: me.cluster.0.to_be_bytes().to_vec().into(),
            from: me.replica.0,
            to: to.0,
            macs: Vec::new(),
        };
        proof.macs = prove(keyring, &proof_text(&proof));
        let mut value = MetadataValue::from_bytes(&proof.encode_to_vec());
        value.set_sensitive(true);
        Self(value)
    }
}

impl Interceptor for ProofSigner {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert_bin(PROOF, self.0.clone());
        Ok(request)
    }
}

/// Refuses calls without a proof that the sender has the KEK. Adds valid proofs to the extensions
/// of the request.
#[derive(Clone)]
pub(crate) struct ProofVerifier(pub(crate) Arc<Keyring>);

impl Interceptor for ProofVerifier {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let value = request.metadata().get_bin(PROOF);
        let value = value.ok_or_else(|| Status::unauthenticated("the call has no proof"))?;
        let bytes = value.to_bytes().ok();
        let proof = bytes.and_then(|bytes| wire::Proof::decode(bytes).ok());
        let unreadable = || Status::invalid_argument("the proof cannot be read");
        let proof = proof.ok_or_else(unreadable)?;
        check(&self.0, &proof_text(&proof), &proof.macs)?;
        request.extensions_mut().insert(proof);
        Ok(request)
    }
}

/// Adds the proof to the join request of a new replica, for the replica that sent `challenge`.
pub(crate) fn sign_join(keyring: &Keyring, challenge: &[u8], join: &mut wire::JoinRequest) {
    join.challenge = challenge.to_vec().into();
    join.macs = prove(keyring, &join_text(join));
}

/// Checks that a new replica has the KEK, and uses the current `challenge`.
///
/// # Errors
/// `UNAVAILABLE` if the request has the challenge of an earlier session of this replica;
/// `UNAUTHENTICATED` without a valid proof.
pub(crate) fn check_join(
    keyring: &Keyring,
    challenge: &[u8],
    join: &wire::JoinRequest,
) -> Result<(), Status> {
    if join.challenge != challenge {
        let problem = "the challenge is of another session of this replica: ask for a new one";
        return Err(Status::unavailable(problem));
    }
    check(keyring, &join_text(join), &join.macs)
}

/// A `Hello` that asks for the standing of the peer's cluster.
pub(crate) fn ask_standing(keyring: &Keyring) -> wire::HelloRequest {
    let challenge = Bytes::copy_from_slice(Uuid::new_v4().as_bytes());
    wire::HelloRequest {
        macs: prove(keyring, &text("hello", [&challenge])),
        challenge,
    }
}

/// Adds `standing` to the response, if the caller has the KEK.
pub(crate) fn tell_standing(
    keyring: &Keyring,
    request: &wire::HelloRequest,
    standing: &wire::Standing,
    response: &mut wire::HelloResponse,
) {
    if keyring.is_proven(&text("hello", [&request.challenge]), &request.macs) {
        response.standing = standing.encode_to_vec().into();
        response.macs = prove(keyring, &standing_text(request, response));
    }
}

/// Removes the standing from a response that does not prove it.
pub(crate) fn verify_standing(
    keyring: &Keyring,
    request: &wire::HelloRequest,
    response: &mut wire::HelloResponse,
) {
    if !keyring.is_proven(&standing_text(request, response), &response.macs) {
        response.standing.clear();
    }
}

fn standing_text(request: &wire::HelloRequest, response: &wire::HelloResponse) -> Vec<u8> {
    text("standing", [&request.challenge, &response.standing])
}

fn prove(keyring: &Keyring, text: &[u8]) -> Vec<Bytes> {
    let proofs = keyring.prove(text);
    proofs.into_iter().map(Into::into).collect()
}

fn check(keyring: &Keyring, text: &[u8], proofs: &[Bytes]) -> Result<(), Status> {
    if keyring.is_proven(text, proofs) {
        return Ok(());
    }
    Err(Status::unauthenticated(
        "the sender does not prove that it holds the cluster's key-encryption key",
    ))
}

fn proof_text(proof: &wire::Proof) -> Vec<u8> {
    let (from, to) = (proof.from.to_be_bytes(), proof.to.to_be_bytes());
    text("member", [&proof.cluster[..], &from, &to])
}

fn join_text(join: &wire::JoinRequest) -> Vec<u8> {
    text(
        "join",
        [
            &join.challenge[..],
            &join.installation,
            join.peer_address.as_bytes(),
            join.api_address.as_bytes(),
            &join.certificate_request,
        ],
    )
}

/// Encodes the purpose and the parts, each after its length.
fn text<const N: usize>(purpose: &str, parts: [&[u8]; N]) -> Vec<u8> {
    let mut text = format!("evermint/{purpose}/1").into_bytes();
    for part in parts {
        text.extend((part.len() as u64).to_be_bytes());
        text.extend(part);
    }
    text
}

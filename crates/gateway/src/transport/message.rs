//! Inspects the message of a gRPC request before its service decodes it.

use std::sync::Arc;

use axum::body::Bytes;
use evermint_core::id::{SandboxId, Workspace};
use evermint_core::state::State;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::error::{self, Error};

/// Length of the prefix of a message: a flag and the length
/// ([gRPC over HTTP/2](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md#requests)).
pub(crate) const PREFIX_LENGTH: usize = 5;

/// Maximum number of strings and nested messages in one request. An empty one has 2 bytes on the
/// wire, but takes a hundred times as much memory once it is decoded and its problem is described.
pub(crate) const ENTRIES_MAX: usize = 16_384;

/// No request has lists or maps at a deeper level.
const DEPTH_MAX: usize = 3;

type Transcode = dyn Fn(&[u8]) -> Result<Bytes, Error> + Send + Sync;

/// The extension of a request whose body is not gRPC yet. The middleware converts the body when it
/// has read it, so that the same limits apply.
#[derive(Clone)]
pub(crate) struct Transcoder(pub(crate) Arc<Transcode>);

/// Converts the body of a request to gRPC, if it has a transcoder.
pub(super) fn as_grpc(body: Bytes, transcoder: Option<&Transcoder>) -> Result<Bytes, Error> {
    match transcoder {
        Some(Transcoder(transcode)) => transcode(&body),
        None => Ok(body),
    }
}

/// A message with its prefix.
pub(crate) fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    let parts: [&[u8]; 3] = [&[0], &length.to_be_bytes(), message];
    parts.concat().into()
}

/// Refuses a request with more entries than any valid one has, without allocating.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub(super) fn check_entries(body: &[u8]) -> Result<(), Error> {
    let mut entries = 0;
    if body.len() > 2 * ENTRIES_MAX {
        count_entries(&body[PREFIX_LENGTH..], DEPTH_MAX, &mut entries);
    }
    if entries > ENTRIES_MAX {
        let problem = format!("has more than {ENTRIES_MAX} entries in its lists and maps");
        return Err(error::invalid_field("request", &problem));
    }
    Ok(())
}

/// Counts the length-delimited fields, up to the first malformed one. The wire format does not tell
/// a text from a message; read as a message, a text has few such fields.
fn count_entries(mut message: &[u8], depth: usize, entries: &mut usize) -> Option<()> {
    while *entries <= ENTRIES_MAX && !message.is_empty() {
        let (_, kind) = decode_key(&mut message).ok()?;
        let length = match kind {
            WireType::Varint => decode_varint(&mut message).ok().map(|_| 0)?,
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut message).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        let (value, rest) = message.split_at_checked(length)?;
        if kind == WireType::LengthDelimited {
            *entries += 1;
            if depth > 0 {
                count_entries(value, depth - 1, entries);
            }
        }
        message = rest;
    }
    Some(())
}

/// The fields that all requests of `evermint.v1.Bundles` begin with.
#[derive(prost::Message)]
struct AboutSandbox {
    #[prost(string, tag = "1")]
    sandbox: String,
    #[prost(string, tag = "2")]
    workspace: String,
}

/// The workspace that a request of `evermint.v1.Bundles` names, also by the id of a sandbox.
pub(super) fn workspace_of_sandbox(body: &[u8], state: &State) -> Option<Workspace> {
    let request = AboutSandbox::decode(body.get(PREFIX_LENGTH..)?).ok()?;
    let id = request.sandbox.parse::<SandboxId>().ok();
    if let Some(sandbox) = id.and_then(|id| state.sandboxes.get(&id)) {
        return Some(sandbox.workspace.clone());
    }
    let default = Workspace::default_workspace();
    let workspace = request
        .workspace
        .parse()
        .unwrap_or_else(|_| default.clone());
    // A sandbox that asks for its own bundle without a name may send the default without meaning
    // it.
    (!request.sandbox.is_empty() || workspace != default).then_some(workspace)
}

//! Unwraps the messages of an
//! [AWS event stream](https://smithy.io/2.0/aws/amazon-eventstream.html), in which Bedrock streams
//! its responses.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

pub(super) const CONTENT_TYPE: &[u8] = b"application/vnd.amazon.eventstream";

/// A message begins with its own length, the length of its headers, and a checksum of both.
const PRELUDE_BYTES: usize = 12;
/// A message ends with a checksum.
const CHECKSUM_BYTES: usize = 4;
/// Longest message in bytes. The format allows no longer one.
const MESSAGE_MAX: usize = 25 << 20;

#[derive(Default)]
pub(super) struct EventStream {
    /// The beginning of the next message.
    unfinished: Vec<u8>,
}

/// `InvokeModelWithResponseStream` wraps the model's own JSON in base64.
#[derive(Deserialize)]
struct WrappedChunk {
    bytes: String,
}

impl EventStream {
    /// Passes the JSON of each message that `data` completes to `on_json`. Fails if the lengths of
    /// a message are impossible.
    pub(super) fn feed(&mut self, data: &[u8], mut on_json: impl FnMut(&[u8])) -> io::Result<()> {
        self.unfinished.extend_from_slice(data);

        let mut rest = self.unfinished.as_slice();
        while let Some(payload) = next_payload(&mut rest)? {
            let wrapped = serde_json::from_slice::<WrappedChunk>(payload).ok();
            let unwrapped = wrapped.and_then(|chunk| STANDARD.decode(chunk.bytes).ok());
            on_json(unwrapped.as_deref().unwrap_or(payload));
        }

        let consumed = self.unfinished.len() - rest.len();
        self.unfinished.drain(..consumed);
        Ok(())
    }
}

/// Removes the first message from `stream`, and returns its payload. `None` if the message is
/// incomplete.
fn next_payload<'s>(stream: &mut &'s [u8]) -> io::Result<Option<&'s [u8]>> {
    let ([message_length, headers_length, ..], _) = stream.as_chunks::<4>() else {
        return Ok(None);
    };
    let message_length = u32::from_be_bytes(*message_length) as usize;
    let start = PRELUDE_BYTES.saturating_add(u32::from_be_bytes(*headers_length) as usize);
    let end = message_length.saturating_sub(CHECKSUM_BYTES);
    if start > end || message_length > MESSAGE_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let message = stream.split_off(..message_length);
    Ok(message.map(|message| &message[start..end]))
}

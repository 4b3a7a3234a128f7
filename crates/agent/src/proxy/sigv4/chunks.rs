//! Signs the chunks of a streamed upload to S3 again.
//!
//! Each chunk has a signature that depends on the one before, starting with that of the request's
//! head ([chunks](https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-streaming.html),
//! [trailers](https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-streaming-trailers.html)). The
//! program signed without the real keys, so the agent has to replace all of them. A new signature
//! is as long as the old one, so the length of the body stays.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use aws_lc_rs::digest::{SHA256, digest};
use aws_sigv4::sign::v4::{calculate_signature, generate_signing_key};
use bytes::{Bytes, BytesMut};
use evermint_core::secret::Secret;
use http_body::{Body as HttpBody, Frame, SizeHint};
use memchr::memmem;

use super::{ALGORITHM, Signature, TIME_FORMAT};
use crate::upstream::body;
use crate::upstream::body::{Body, BoxError, PolledFrame};

/// Maximum size of a chunk in bytes. Its signature is in front of it, so it is buffered.
const CHUNK_MAX: usize = 16 << 20;
/// Maximum size in bytes of the line before a chunk, and of the trailer.
const LINES_MAX: usize = 8 << 10;
/// Number of hex digits of a signature.
const SIGNATURE_LEN: usize = 64;
const TRAILER_SIGNATURE: &[u8] = b"x-amz-trailer-signature:";

#[derive(Debug, thiserror::Error)]
#[error("the body is not in the aws-chunked encoding, with signed chunks of at most 16 MiB")]
struct NotChunked;

/// Makes the chain of signatures.
pub(super) struct ChunkSigner {
    key: Secret,
    /// The two lines with the time and the credential scope, which are part of every string to
    /// sign.
    context: String,
    previous: String,
}

impl ChunkSigner {
    /// `seed` is the signature of the request's head.
    pub(super) fn new(signature: &Signature, secret_key: &str, seed: String) -> Self {
        let Signature {
            region, service, ..
        } = signature;
        let key = generate_signing_key(secret_key, signature.system_time(), region, service);

        let time = signature.time;
        let day = time.strftime("%Y%m%d");
        let time = time.strftime(TIME_FORMAT);
        Self {
            key: Secret::new(key.as_ref()),
            context: format!("{time}\n{day}/{region}/{service}/aws4_request"),
            previous: seed,
        }
    }

    /// Signs the next chunk or the trailer. `kind` completes the algorithm's name, and the hashes
    /// of `parts` end the string to sign.
    fn next(&mut self, kind: &str, parts: &[&[u8]]) -> &[u8] {
        let mut text = format!("{ALGORITHM}-{kind}\n{}\n{}", self.context, self.previous);
        for part in parts {
            text.push('\n');
            text.push_str(&hex::encode(digest(&SHA256, part)));
        }
        self.previous = calculate_signature(self.key.expose(), text.as_bytes());
        self.previous.as_bytes()
    }
}

/// A body whose chunks get new signatures.
pub(super) struct SignedChunks {
    body: Body,
    signer: ChunkSigner,
    buffer: BytesMut,
    /// Whether the empty chunk has passed, after which only the trailer follows.
    is_at_trailer: bool,
    ended: bool,
}

impl SignedChunks {
    pub(super) fn new(body: Body, signer: ChunkSigner) -> Self {
        Self {
            body,
            signer,
            buffer: BytesMut::new(),
            is_at_trailer: false,
            ended: false,
        }
    }

    /// The next chunk with its new signature; `None` until the buffer has all of it.
    fn chunk(&mut self) -> Result<Option<Bytes>, NotChunked> {
        let line_end = if self.is_at_trailer {
            None
        } else {
            memmem::find(&self.buffer, b"\r\n")
        };
        let Some(end) = line_end else {
            if self.buffer.len() > LINES_MAX {
                return Err(NotChunked);
            }
            return Ok(None);
        };

        let line = std::str::from_utf8(&self.buffer[..end]).ok();
        let size = line
            .and_then(|line| line.split_once(";chunk-signature="))
            .filter(|(_, signature)| signature.len() == SIGNATURE_LEN)
            .and_then(|(size, _)| usize::from_str_radix(size, 16).ok());
        let size = size.filter(|size| *size <= CHUNK_MAX).ok_or(NotChunked)?;

        let data = end + 2..end + 2 + size;
        let length = if size == 0 { data.end } else { data.end + 2 };
        if self.buffer.len() < length {
            return Ok(None);
        }

        self.is_at_trailer = size == 0;
        let mut chunk = self.buffer.split_to(length);
        let signature = self.signer.next("PAYLOAD", &[b"", &chunk[data]]);
        chunk[end - SIGNATURE_LEN..end].copy_from_slice(signature);
        Ok(Some(chunk.freeze()))
    }

    /// The rest of the body after the last chunk, with a new signature if it has one.
    fn trailer(&mut self) -> Result<Bytes, NotChunked> {
        if !self.is_at_trailer {
            return Err(NotChunked);
        }

        let mut rest = self.buffer.split();
        if let Some(at) = memmem::find(&rest, TRAILER_SIGNATURE) {
            let lines = rest[..at].split(|b| *b == b'\n').map(<[u8]>::trim_ascii);
            let lines = lines.filter(|line| !line.is_empty());
            let fields: Vec<u8> = lines.flat_map(|line| [line, b"\n"].concat()).collect();
            let begin = at + TRAILER_SIGNATURE.len();
            let place = rest
                .get_mut(begin..begin + SIGNATURE_LEN)
                .ok_or(NotChunked)?;
            place.copy_from_slice(self.signer.next("TRAILER", &[&fields]));
        }
        Ok(rest.freeze())
    }
}

impl HttpBody for SignedChunks {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PolledFrame {
        let this = self.get_mut();
        while !this.ended {
            if let Some(chunk) = this.chunk()? {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }

            let frame = ready!(Pin::new(&mut this.body).poll_frame(cx)).transpose()?;
            if let Some(Ok(data)) = frame.map(Frame::into_data) {
                this.buffer.extend_from_slice(&data);
            } else {
                this.ended = true;
                return Poll::Ready(Some(Ok(Frame::data(this.trailer()?))));
            }
        }
        Poll::Ready(None)
    }

    fn size_hint(&self) -> SizeHint {
        body::longer(&self.body.size_hint(), self.buffer.len())
    }
}

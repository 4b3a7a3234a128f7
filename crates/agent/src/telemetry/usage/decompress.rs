//! Undoes the `Content-Encoding` of a copy of a model's response, so that the agent can read the
//! usage in it. The program gets the original bytes.

use std::io::{self, Write};

use brotli_decompressor::DecompressorWriter;
use flate2::write::{MultiGzDecoder, ZlibDecoder};
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use ruzstd::decoding::StreamingDecoder;

/// Most bytes that are decompressed, which bounds the processor time that a small response can
/// cost.
const DECOMPRESSED_MAX: usize = 256 << 20;
/// Longest zstd response in bytes. Its decoder can only pull its input, so the response is kept
/// until its end.
const ZSTD_INPUT_MAX: usize = 4 << 20;
/// Largest window of zstd in bytes.
const ZSTD_WINDOW_MAX: u64 = 16 << 20;
const BROTLI_BUFFER_BYTES: usize = 4096;

/// Writes the decompressed bytes to `W`.
pub(super) struct Decompressor<W: Write> {
    decoder: Decoder<W>,
    /// Whether the encoding is unknown, the data is damaged, or a limit was reached.
    has_failed: bool,
}

enum Decoder<W: Write> {
    Identity(W),
    Gzip(Box<MultiGzDecoder<Limited<W>>>),
    Deflate(Box<ZlibDecoder<Limited<W>>>),
    Brotli(Box<DecompressorWriter<Limited<W>>>),
    Zstd { input: Vec<u8>, output: Limited<W> },
}

impl<W: Write + Default> Decompressor<W> {
    pub(super) fn for_response(headers: &HeaderMap, output: W) -> Self {
        let encoding = headers.get(CONTENT_ENCODING);
        let encoding = encoding.map(|value| value.as_bytes().to_ascii_lowercase());
        let limited = |output| Limited {
            output,
            bytes_left: DECOMPRESSED_MAX,
        };

        let mut has_failed = false;
        let decoder = match encoding.as_deref() {
            None | Some(b"identity") => Decoder::Identity(output),
            Some(b"gzip" | b"x-gzip") => {
                Decoder::Gzip(Box::new(MultiGzDecoder::new(limited(output))))
            }
            Some(b"deflate") => Decoder::Deflate(Box::new(ZlibDecoder::new(limited(output)))),
            Some(b"br") => Decoder::Brotli(Box::new(DecompressorWriter::new(
                limited(output),
                BROTLI_BUFFER_BYTES,
            ))),
            Some(b"zstd") => Decoder::Zstd {
                input: Vec::new(),
                output: limited(output),
            },
            Some(_) => {
                has_failed = true;
                Decoder::Identity(output)
            }
        };
        Self {
            decoder,
            has_failed,
        }
    }

    pub(super) fn feed(&mut self, data: &[u8]) {
        if self.has_failed {
            return;
        }

        let written = match &mut self.decoder {
            Decoder::Identity(output) => output.write_all(data),
            Decoder::Gzip(decoder) => decoder.write_all(data),
            Decoder::Deflate(decoder) => decoder.write_all(data),
            Decoder::Brotli(decoder) => decoder.write_all(data),
            Decoder::Zstd { input, .. } if input.len() + data.len() > ZSTD_INPUT_MAX => {
                Err(io::ErrorKind::FileTooLarge.into())
            }
            Decoder::Zstd { input, .. } => input.write_all(data),
        };
        self.has_failed = written.is_err();
    }

    /// Returns the output, and whether it got everything that was fed. What it got before an error
    /// is valid.
    pub(super) fn finish(self) -> (W, bool) {
        let take = |limited: &mut Limited<W>| std::mem::take(&mut limited.output);
        let (flushed, output) = match self.decoder {
            Decoder::Identity(output) => (Ok(()), output),
            Decoder::Gzip(mut decoder) => (decoder.flush(), take(decoder.get_mut())),
            Decoder::Deflate(mut decoder) => (decoder.flush(), take(decoder.get_mut())),
            Decoder::Brotli(mut decoder) => (decoder.close(), take(decoder.get_mut())),
            Decoder::Zstd { input, mut output } => {
                (decode_zstd(&input, &mut output), output.output)
            }
        };
        (output, flushed.is_ok() && !self.has_failed)
    }
}

/// A stream may consist of many frames, such as one per event.
fn decode_zstd(mut input: &[u8], output: &mut impl Write) -> io::Result<()> {
    while !input.is_empty() {
        let frame = StreamingDecoder::new_with_max_window_size(&mut input, ZSTD_WINDOW_MAX);
        io::copy(&mut frame.map_err(io::Error::other)?, output)?;
    }
    Ok(())
}

/// Fails after a number of bytes.
struct Limited<W> {
    output: W,
    bytes_left: usize,
}

impl<W: Write> Write for Limited<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let left = self.bytes_left.checked_sub(data.len());
        self.bytes_left = left.ok_or(io::ErrorKind::FileTooLarge)?;
        self.output.write_all(data)?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

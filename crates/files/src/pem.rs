//! PEM ([RFC 7468](https://www.rfc-editor.org/rfc/rfc7468)), also as it comes out of variables,
//! JSON and YAML: indented, quoted, in one line, or with `\n` for each line break.

use base64::Engine as _;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// Characters of base64 in a line.
const LINE: usize = 64;

/// A key, a certificate or another structure.
pub(crate) struct Block {
    pub(crate) label: String,
    /// `None` if the base64 is damaged or has no end.
    pub(crate) der: Option<Zeroizing<Vec<u8>>>,
}

/// The blocks of a text, except those that are commented out.
pub(crate) fn blocks(text: &str) -> Vec<Block> {
    let text = Zeroizing::new(text.replace("\\r", "\n"));
    let text = Zeroizing::new(text.replace("\\n", "\n"));
    let mut parts = text.split(BEGIN);
    let mut before = parts.next().unwrap_or_default();
    let mut blocks = Vec::new();
    for part in parts {
        let is_block = can_begin_block(std::mem::replace(&mut before, part));
        let Some((label, rest)) = part.split_once(DASHES).filter(|_| is_block) else {
            continue;
        };
        let body = rest.split_once(END).map(|(body, _)| body);
        // OpenSSL's traditional format: `Proc-Type: 4,ENCRYPTED`.
        let is_encrypted = body.is_some_and(|body| body.contains("4,ENCRYPTED"));
        let label = match label {
            _ if is_encrypted => "ENCRYPTED PRIVATE KEY",
            "X509 CERTIFICATE" => "CERTIFICATE",
            "NEW CERTIFICATE REQUEST" => "CERTIFICATE REQUEST",
            label => label,
        };
        blocks.push(Block {
            label: label.to_owned(),
            der: body.and_then(decode_base64),
        });
    }
    blocks
}

/// Whether a block can follow this text: at the start of a line, as a value, or right after another
/// block.
fn can_begin_block(before: &str) -> bool {
    let line = crate::trim(before.rsplit(['\n', '\r']).next().unwrap_or_default());
    let is_comment = line.starts_with(['#', ';']) || line.starts_with("//");
    !is_comment && (line.is_empty() || line.ends_with(['"', '\'', '=', ':', '-']))
}

/// Decodes base64 or base64url, with or without padding and line breaks.
pub fn decode_base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    const ANY_PADDING: GeneralPurpose = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        GeneralPurposeConfig::new()
            .with_decode_padding_mode(DecodePaddingMode::Indifferent)
            .with_decode_allow_trailing_bits(true),
    );
    let mut digits = Zeroizing::new(String::with_capacity(text.len()));
    digits.extend(text.chars().filter_map(|c| match c {
        '-' => Some('+'),
        '_' => Some('/'),
        '\\' => None,
        c => (!c.is_whitespace()).then_some(c),
    }));
    ANY_PADDING.decode(&*digits).ok().map(Zeroizing::new)
}

/// Writes a block in the strict form.
pub(crate) fn encode(label: &str, der: &[u8]) -> Zeroizing<String> {
    let digits = Zeroizing::new(STANDARD.encode(der));
    let mut text = Zeroizing::new(String::with_capacity(digits.len() * 2 + 4 * LINE));
    text.extend([BEGIN, label, DASHES, "\n"]);
    for start in (0..digits.len()).step_by(LINE) {
        text.extend([&digits[start..digits.len().min(start + LINE)], "\n"]);
    }
    text.extend([END, label, DASHES, "\n"]);
    text
}

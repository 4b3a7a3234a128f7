//! Finds the keys and certificates in the bytes of a file, so that users need not know its format:
//! DER, PEM, JSON Web Keys, or any of these in base64. For containers with a password (PKCS #12,
//! Java keystores), the error has the command that converts them.

use serde_json::Value;
use zeroize::Zeroizing;

use crate::pem::{self, Block};
use crate::{Problem, decode_key_text, der, jwk, trim};

/// The first bytes of a Java keystore.
const JKS: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];

/// The content of a file.
pub(crate) enum Content {
    /// From PEM, DER or bare base64. Empty if the file has nothing that is known.
    Blocks(Vec<Block>),
    /// From a JSON Web Key or a set of them.
    Jwks(Vec<Value>),
}

/// Tries each format in turn: binary, text, and then both again after decoding base64.
pub(crate) fn content(bytes: &[u8]) -> Result<Content, Problem> {
    if let Some(block) = binary(bytes)? {
        return Ok(Content::Blocks(vec![block]));
    }
    // The text around PEM may have any encoding.
    let text = decode_key_text(bytes);
    let text = text.unwrap_or_else(|_| Zeroizing::new(String::from_utf8_lossy(bytes).into_owned()));
    if let Some(content) = of_text(&text)? {
        return Ok(content);
    }
    // Keycloak shows keys in bare base64; Kubernetes and CI systems store whole files so.
    let decoded = pem::decode_base64(trim(&text).trim_matches(['"', '\''])).unwrap_or_default();
    if der::label(&decoded) == Some("PKCS12") {
        return Err(pkcs12("base64 -d < FILE | openssl pkcs12"));
    }
    if let Some(block) = binary(&decoded)? {
        return Ok(Content::Blocks(vec![block]));
    }
    let inner = of_text(&decode_key_text(&decoded).unwrap_or_default())?;
    Ok(inner.unwrap_or(Content::Blocks(Vec::new())))
}

fn of_text(text: &str) -> Result<Option<Content>, Problem> {
    let blocks = pem::blocks(text);
    if blocks.is_empty() {
        Ok(jwk::all(trim(text))?.map(Content::Jwks))
    } else {
        Ok(Some(Content::Blocks(blocks)))
    }
}

/// Reads the bytes as DER; `None` if they are no known structure. Fails for a container with a
/// password.
fn binary(bytes: &[u8]) -> Result<Option<Block>, Problem> {
    if bytes.starts_with(JKS) {
        return Err(Problem::new(
            "is a Java keystore; convert it with `keytool -importkeystore -srckeystore FILE -destkeystore converted.p12 \
             -deststoretype PKCS12 && openssl pkcs12 -in converted.p12 -nodes -out converted.pem`",
        ));
    }
    match der::label(bytes) {
        Some("PKCS12") => Err(pkcs12("openssl pkcs12 -in FILE")),
        label => Ok(label.map(|label| Block {
            label: label.to_owned(),
            der: Some(Zeroizing::new(der::exact(bytes).to_vec())),
        })),
    }
}

/// The problem with a PKCS #12 file. `command` is the start of the command that converts it.
fn pkcs12(command: &str) -> Problem {
    Problem::new(format!(
        "is in PKCS #12 (.p12, .pfx); convert it with `{command} -nodes -out converted.pem` \
         (add -legacy if OpenSSL calls its cipher unsupported)"
    ))
}

/// Converts a key or a certificate in DER to PEM, for places that take only text. `None` for other
/// bytes.
///
/// # Errors
/// If the bytes are a container with a password.
pub fn binary_as_pem(bytes: &[u8]) -> Result<Option<Zeroizing<String>>, Problem> {
    let block = binary(bytes)?;
    Ok(block.and_then(|block| Some(pem::encode(&block.label, &block.der?))))
}

/// The problem with a file that has nothing of what is `wanted`, which names what it has instead.
pub(crate) fn missing(wanted: &str, blocks: &[Block]) -> Problem {
    let found = blocks.iter().find_map(|block| match block.label.as_str() {
        "CERTIFICATE" | "PKCS7" => Some("a certificate"),
        "CERTIFICATE REQUEST" => Some("a certificate request, which a CA has yet to sign"),
        "TRUSTED CERTIFICATE" => Some(
            "a certificate with OpenSSL's trust settings; remove them with \
                 `openssl x509 -in FILE -out converted.pem`",
        ),
        label if label.ends_with("PUBLIC KEY") => Some("a public key"),
        label if label.ends_with("PRIVATE KEY") => Some("a private key"),
        _ => None,
    });
    let instead = found.map(|found| format!(", but {found}"));
    Problem::new(format!(
        "contains no {wanted}{}",
        instead.unwrap_or_default()
    ))
}

/// The problem with a block whose base64 cannot be decoded.
pub(crate) fn damaged(what: &str) -> Problem {
    Problem::new(format!(
        "contains a damaged {what}: its PEM block is cut off or is not base64; copy the file again"
    ))
}

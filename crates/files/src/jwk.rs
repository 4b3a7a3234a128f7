//! JSON Web Keys ([RFC 7517](https://www.rfc-editor.org/rfc/rfc7517)), with the fields of
//! [RFC 7518 §6](https://www.rfc-editor.org/rfc/rfc7518#section-6) and
//! [RFC 8037](https://www.rfc-editor.org/rfc/rfc8037).

use aws_lc_rs::rsa::PublicKeyComponents;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::{KeyKind, Problem, pem};

/// The signing keys of a JWK, a JWK set or a list of JWKs; `None` if the text is none of them.
pub(crate) fn all(text: &str) -> Result<Option<Vec<Value>>, Problem> {
    if !text.contains("\"kty\"") {
        return Ok(None);
    }
    // The parser's own error could quote the key.
    let mut json: Value = serde_json::from_str(text).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        Problem::new(format!(
            "is a JWK that is not valid JSON (line {line}, column {column})"
        ))
    })?;
    let mut keys = match json.get_mut("keys").map(Value::take).unwrap_or(json) {
        Value::Array(keys) => keys,
        key => vec![key],
    };
    keys.retain(|key| key["kty"].is_string() && key["use"] != "enc");
    Ok(Some(keys))
}

pub(crate) fn kind(key: &Value) -> Result<KeyKind, Problem> {
    Ok(match (key["kty"].as_str(), key["crv"].as_str()) {
        (Some("RSA"), _) => KeyKind::Rsa,
        (Some("EC"), Some("P-256")) => KeyKind::P256,
        (Some("EC"), Some("P-384")) => KeyKind::P384,
        (Some("EC"), Some("P-521")) => KeyKind::P521,
        (Some("OKP"), Some("Ed25519")) => KeyKind::Ed25519,
        _ => {
            let problem =
                "is a JWK of an unsupported type; supported are RSA, P-256, P-384 and Ed25519";
            return Err(Problem::new(problem));
        }
    })
}

pub(crate) fn field(key: &Value, name: &str) -> Result<Zeroizing<Vec<u8>>, Problem> {
    let bytes = key[name].as_str().and_then(pem::decode_base64);
    bytes.ok_or_else(|| {
        Problem::new(format!(
            "is a JWK whose field \"{name}\" is missing or is not base64url"
        ))
    })
}

/// A number without the zero in front that Java's `BigInteger` adds.
fn number(key: &Value, name: &str) -> Result<Vec<u8>, Problem> {
    let bytes = field(key, name)?;
    Ok(bytes.iter().copied().skip_while(|b| *b == 0).collect())
}

pub(crate) fn rsa_public(key: &Value) -> Result<PublicKeyComponents<Vec<u8>>, Problem> {
    Ok(PublicKeyComponents {
        n: number(key, "n")?,
        e: number(key, "e")?,
    })
}

/// The public point in uncompressed form (SEC 1 §2.3.3), with coordinates of `length` bytes.
pub(crate) fn point(key: &Value, length: usize) -> Result<Vec<u8>, Problem> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = number(key, name)?;
        point.resize(point.len() + length.saturating_sub(coordinate.len()), 0);
        point.extend(coordinate);
    }
    Ok(point)
}

/// The problem with a key that the crypto library refuses. Ignores the library's error, so that it
/// fits `map_err`.
pub(crate) fn inconsistent<E>(_: E) -> Problem {
    Problem::new("is a JWK whose numbers do not form a key, or an RSA key of less than 2048 bits")
}

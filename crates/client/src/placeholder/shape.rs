//! Gives a placeholder the shape of its token, for SDKs that inspect a token before they send it.
//!
//! Such a placeholder has a *lead* in front of it: the header and payload of a dummy JWT, or a
//! vendor's prefix.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// Header and payload of an unsigned JWT that does not expire before the year 2100:
/// `{"alg":"none","typ":"JWT"}` and `{"sub":"placeholder","iat":0,"exp":4102444800}`.
const JWT: &str = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJzdWIiOiJwbGFjZWhvbGRlciIsImlhdCI6MCwiZXhwIjo0MTAyNDQ0ODAwfQ.";

/// Prefixes by which SDKs tell kinds of tokens apart: Slack's, Hugging Face's, and OAuth tokens of
/// Anthropic. They are not secret.
const PREFIXES: [&str; 7] = [
    "hf_",
    "xoxe.xoxb-",
    "xoxe.xoxp-",
    "xoxb-",
    "xoxp-",
    "xapp-",
    "sk-ant-oat01-",
];

/// The lead of a placeholder that a cloud's SDK has received as its default credentials.
pub(super) const DEFAULT: &str = "default-";

/// Variables whose SDKs expect a JWT, also while the cluster has no value yet.
const JWT_VARIABLES: [&str; 1] = ["WATSONX_TOKEN"];

/// The text before `rest` in a placeholder for the variable `key`; `None` if no SDK tests the shape
/// of its value.
pub(super) fn lead(key: &str, value: &[u8], rest: &str) -> Option<String> {
    if JWT_VARIABLES.contains(&key) || is_jwt(value) {
        // `rest` is the signature, which libraries decode. Unless its length is a multiple of four,
        // it may end with stray bits, which strict decoders refuse (RFC 4648 §3.5).
        let padding = "x".repeat(rest.len().next_multiple_of(4) - rest.len());
        return Some(format!("{JWT}{padding}"));
    }
    let mut prefixes = PREFIXES.into_iter();
    let prefix = prefixes.find(|prefix| value.starts_with(prefix.as_bytes()));
    prefix.map(str::to_owned)
}

/// Adds the claim `tid` of Microsoft Entra to the placeholder of a JWT. `None` for another
/// placeholder, and for a text that is no tenant's id.
pub fn with_tenant(placeholder: &str, tenant: &str) -> Option<String> {
    let rest = placeholder.strip_prefix(JWT)?;
    let (header, _) = JWT.split_once('.')?;
    let claims = format!(r#"{{"sub":"placeholder","iat":0,"exp":4102444800,"tid":"{tenant}"}}"#);
    let is_id = tenant
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b == b'-');
    is_id.then(|| format!("{header}.{}.{rest}", URL_SAFE_NO_PAD.encode(claims)))
}

/// The length of the [`lead`] with which `text` ends.
pub(super) fn lead_at_end(text: &[u8]) -> Option<usize> {
    let padding = text
        .iter()
        .rev()
        .take(3)
        .take_while(|b| **b == b'x')
        .count();
    let (header, _) = JWT.split_once('.')?;
    let mut parts = text[..text.len() - padding].rsplitn(3, |byte| *byte == b'.');
    if let (Some(b""), Some(payload), Some(before)) = (parts.next(), parts.next(), parts.next())
        && before.ends_with(header.as_bytes())
        && URL_SAFE_NO_PAD.decode(payload).is_ok()
    {
        return Some(header.len() + payload.len() + "..".len() + padding);
    }
    let mut prefixes = PREFIXES.into_iter().chain([DEFAULT]);
    let prefix = prefixes.find(|prefix| text.ends_with(prefix.as_bytes()));
    prefix.map(str::len)
}

fn is_jwt(value: &[u8]) -> bool {
    let parts: Vec<_> = value.split(|byte| *byte == b'.').collect();
    let header = URL_SAFE_NO_PAD.decode(parts[0]);
    parts.len() == 3 && header.is_ok_and(|json| json.starts_with(b"{") && json.ends_with(b"}"))
}

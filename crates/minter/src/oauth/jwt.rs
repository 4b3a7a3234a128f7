//! Reads the claims of a JWT that an issuer has returned.

use jsonwebtoken::dangerous::insecure_decode_claims;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

/// The claims, without a check of the signature. `None` for a token that is no JWT.
pub(crate) fn claims<T: DeserializeOwned>(token: &str) -> Option<T> {
    // Some issuers pad the payload, which RFC 7515 forbids.
    let unpadded = Zeroizing::new(token.replace('=', ""));
    insecure_decode_claims(&*unpadded).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_payload_is_read_with_or_without_padding() {
        for token in ["e30.eyJhIjoxfQ.sig", "e30=.eyJhIjoxfQ==.sig"] {
            assert_eq!(claims::<Value>(token), Some(json!({"a": 1})));
        }
    }
}

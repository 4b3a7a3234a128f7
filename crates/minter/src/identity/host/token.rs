//! What a metadata service returns.

use evermint_core::mint::Minted;
use serde_json::Value;

/// A token of the host.
#[derive(Clone, Debug)]
pub(crate) struct HostToken {
    pub(crate) minted: Minted,
    /// Whose token it is; empty if the host does not say.
    pub(crate) principal: String,
    /// The host's region at AWS.
    pub(crate) region: Option<String>,
}

impl HostToken {
    /// A JWT whose `claim` names its principal.
    pub(super) fn from_jwt(minted: Minted, claim: &str) -> Self {
        let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(minted.token.expose())
            .unwrap_or_default();
        Self {
            minted,
            principal: claims[claim].as_str().unwrap_or_default().to_owned(),
            region: None,
        }
    }
}

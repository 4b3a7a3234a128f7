//! How an issuer revokes tokens, where it differs from
//! [RFC 7009](https://www.rfc-editor.org/rfc/rfc7009) or says more.

use serde::{Deserialize, Serialize};
use strum::Display;

use crate::credential::RefreshConfig;

/// The rules of a revocation endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RevocationRules {
    /// The form of a request; `None` for that of RFC 7009.
    pub format: Option<RequestFormat>,
    /// The token with which a grant is revoked; `None` for each of its tokens.
    pub token: Option<TokenKind>,
    /// How much one revocation invalidates; `None` if that is not known.
    pub reach: Option<Reach>,
}

/// The forms of revocation requests that differ from RFC 7009.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
#[strum(serialize_all = "kebab-case")]
pub enum RequestFormat {
    /// `{"token": …}`, with the client's authentication.
    Json,
    /// A `POST` with the token in the header `Authorization`.
    Bearer,
    /// A `DELETE` with the token in the header `Authorization`.
    BearerDelete,
    /// `DELETE URL/CLIENT_ID/grant`.
    Github,
    /// JSON with token and client in camel case.
    Miro,
    /// As `Json`, with the version of the API.
    Notion,
    /// JSON, with `Authorization: Client SECRET`.
    Square,
}

impl RequestFormat {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Json,
        Self::Bearer,
        Self::BearerDelete,
        Self::Github,
        Self::Miro,
        Self::Notion,
        Self::Square,
    ];
}

/// The tokens of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
#[strum(serialize_all = "kebab-case")]
pub enum TokenKind {
    /// The refresh token.
    Refresh,
    /// A live access token, which is minted first if there is none.
    Access,
}

/// How much one revocation invalidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Reach {
    /// Only the tokens of one login.
    Login,
    /// All that the account has granted to the app.
    Account,
}

impl RefreshConfig {
    /// Copies the revocation endpoint of `other` with its rules. If that endpoint is among the
    /// `fixed_urls` there, it is here too.
    pub fn revoke_as(&mut self, other: &Self) {
        self.revoke_url.clone_from(&other.revoke_url);
        self.revocation = other.revocation;
        self.fixed_urls
            .extend(other.fixed_urls.get(&other.revoke_url).cloned());
    }

    /// Whether both have the same client at the same token endpoint.
    pub fn has_client_of(&self, other: &Self) -> bool {
        self.token_url == other.token_url
            && self.material.get("client_id") == other.material.get("client_id")
    }

    /// Whether the issuer counts the clients of both as one app. Google does so for all clients of
    /// a project.
    pub fn has_app_of(&self, other: &Self) -> bool {
        fn project(config: &RefreshConfig) -> Option<&str> {
            let name = config
                .material
                .get("client_id")?
                .strip_suffix(".apps.googleusercontent.com")?;
            name.split('-').next()
        }
        self.has_client_of(other) || project(self).is_some_and(|own| project(other) == Some(own))
    }
}

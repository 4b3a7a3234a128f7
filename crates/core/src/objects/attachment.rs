//! The terms on which a sandbox or an OAuth client uses a provider.
//!
//! An [`Attachment`] can rename the provider's variables, restrict the requests that get its
//! tokens, and narrow a credential. The narrowed token is stored as a [derived
//! credential](crate::derived).
//!
//! The credential that is narrowed is the *parent*. A narrowing consists of *keys* with values, as
//! in `repositories=api`; these keys are unrelated to the key of a credential.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::access::AccessRules;
use crate::encoding;
use crate::id::CredentialKey;
use crate::strategy::Strategy;

/// Maximum number of different narrowings of one credential.
pub const NARROWINGS_MAX: usize = 2_000;

/// Maximum number of unused narrowed tokens of one credential that are kept for later tasks.
pub const UNUSED_MAX: usize = 256;

/// The cause that is reported if an issuer [shrinks](GrantEffect::Shrinks) grants.
pub const SHRINKS: &str =
    "this issuer narrows the refresh token too, so the whole grant would lose scopes";

/// The remedy for [`SHRINKS`].
pub const SHRINKS_REMEDY: &str = "use `--narrow by=token-exchange` if the issuer supports it, or `--access`, or a provider with a login of its own";

/// The narrowing key for the requested scopes, which are separated by spaces.
pub const SCOPE: &str = "scope";
/// The narrowing key for Google's Credential Access Boundary.
pub const ACCESS_BOUNDARY: &str = "access_boundary";
/// The narrowing key for the name of an AWS session. Evermint sets it to the name of the sandbox or
/// client.
pub const SESSION_NAME: &str = "role_session_name";

/// The terms on which a sandbox uses one provider. The default gives it all credentials under their
/// own names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attachment {
    /// The only credential that the sandbox gets, in place of all credentials of the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub narrowed: Option<Narrowed>,
    /// The renamed variables: from the name in the provider to the name in the sandbox.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub variables: BTreeMap<CredentialKey, CredentialKey>,
    /// The requests to which agents add the provider's tokens.
    #[serde(default, skip_serializing_if = "encoding::is_default")]
    pub rules: AccessRules,
}

impl Attachment {
    /// The name under which the sandbox gets the provider's variable `name`. A derived credential
    /// is served under the name of its parent.
    pub fn variable(&self, name: &CredentialKey) -> CredentialKey {
        let name = name.base();
        self.variables.get(&name).cloned().unwrap_or(name)
    }
}

/// A reference from a sandbox or a client to a derived credential.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Narrowed {
    /// In a command, the key of the parent. In the state, the key of the derived credential.
    pub key: CredentialKey,
    /// The restrictions that the issuer is asked for.
    pub narrowing: Narrowing,
}

/// A request for a token with fewer permissions. Its form is canonical, so that equivalent requests
/// compare equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Narrowing {
    /// The parent's strategy, for which the profile allows it.
    pub strategy: Strategy,
    /// How the token is requested.
    pub by: NarrowBy,
    /// The restrictions by their [keys](narrowing_keys).
    pub values: BTreeMap<String, String>,
}

/// How a narrower token is requested.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display,
)]
pub enum NarrowBy {
    /// With the parent's material, as the parent's own token is.
    #[default]
    #[display("grant")]
    Grant,
    /// In exchange for the parent's current token
    /// ([RFC 8693](https://www.rfc-editor.org/rfc/rfc8693)).
    #[display("token-exchange")]
    TokenExchange,
}

impl std::str::FromStr for NarrowBy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "grant" => Ok(Self::Grant),
            "token-exchange" => Ok(Self::TokenExchange),
            _ => Err("must be grant or token-exchange"),
        }
    }
}

/// What a profile allows to be narrowed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NarrowSpec {
    /// Some of the strategy's [`narrowing_keys`]; empty if nothing can be narrowed.
    pub keys: Vec<String>,
    /// The methods that the issuer supports, the default first. If empty, it supports only
    /// [`NarrowBy::Grant`].
    pub by: Vec<NarrowBy>,
    /// What a narrowed refresh does to the refresh token; `None` if that is not known.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub grant: Option<GrantEffect>,
}

/// What a refresh with fewer scopes does to the grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum GrantEffect {
    /// The refresh token keeps its scopes
    /// ([RFC 6749 §6](https://www.rfc-editor.org/rfc/rfc6749#section-6)).
    Stays,
    /// The next refresh token has only the scopes of the request.
    Shrinks,
}

/// What narrowed mints have done to one grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NarrowedGrant {
    /// A mint has left out these scopes, and replaced the refresh token. The next mint with all
    /// scopes shows whether they are lost.
    Unchecked(Vec<String>),
    /// The grant has kept its scopes.
    Intact,
    /// The issuer is known to shrink grants, and this grant has lost the listed scopes. The list is
    /// empty if the grant comes from a later login at the same issuer.
    Shrunk(Vec<String>),
}

/// The request parameters with which a strategy can restrict a token.
pub fn narrowing_keys(strategy: Strategy) -> &'static [&'static str] {
    match strategy {
        Strategy::GitHubAppInstallation => &["repositories", "repository_ids", "permissions"],
        Strategy::AwsStsAssumeRole | Strategy::AwsStsWebIdentity => &["policy", "policy_arns"],
        Strategy::GoogleServiceAccountJwt
        | Strategy::GoogleAuthorizedUser
        | Strategy::GoogleExternalAccount => &[SCOPE, ACCESS_BOUNDARY],
        Strategy::OAuth2RefreshToken
        | Strategy::OAuth2ClientCredentials
        | Strategy::OAuth2TokenExchange
        | Strategy::OAuth2JwtBearer => &[SCOPE, "resource", "audience"],
        _ => &[],
    }
}

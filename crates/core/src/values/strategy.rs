//! The minting strategies: the protocols by which Evermint gets a token from an issuer.
//!
//! This module has only their names and the properties that the state machine needs. The `minter`
//! crate implements them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Defines a strategy in each line: variant, name and description. The name is part of the stored
/// format.
macro_rules! strategies {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal, $about:literal;)+) => {
        /// The supported minting strategies.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Strategy {
            $($(#[doc = $doc])+ #[serde(rename = $name)] $variant,)+
        }

        impl Strategy {
            /// All strategies.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            fn row(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => ($name, $about),)+
                }
            }
        }
    };
}

strategies! {
    /// [RFC 6749 §6](https://www.rfc-editor.org/rfc/rfc6749#section-6).
    OAuth2RefreshToken = "oauth2-refresh-token",
        "a refresh token (RFC 6749 section 6)";
    /// [RFC 6749 §4.4](https://www.rfc-editor.org/rfc/rfc6749#section-4.4).
    OAuth2ClientCredentials = "oauth2-client-credentials",
        "an OAuth client without a user (RFC 6749 section 4.4), including Microsoft Entra";
    /// An assertion signed by a Google service account
    /// ([RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1)).
    GoogleServiceAccountJwt = "google-service-account-jwt",
        "a Google service account with its key file";
    /// The refresh token of `gcloud auth application-default login`. Google does not rotate it.
    GoogleAuthorizedUser = "google-authorized-user",
        "a user's Google account with the credentials of gcloud";
    /// Google's workload identity federation, based on
    /// [RFC 8693](https://www.rfc-editor.org/rfc/rfc8693).
    GoogleExternalAccount = "google-external-account",
        "Google's workload identity federation, with or without a service account";
    /// [RFC 8693](https://www.rfc-editor.org/rfc/rfc8693).
    OAuth2TokenExchange = "oauth2-token-exchange",
        "exchanges another token for one of this issuer (RFC 8693)";
    /// [RFC 7523 §2.1](https://www.rfc-editor.org/rfc/rfc7523#section-2.1).
    OAuth2JwtBearer = "oauth2-jwt-bearer",
        "a JWT assertion, signed by the replica or from a file (RFC 7523)";
    /// [IBM Cloud IAM](https://cloud.ibm.com/apidocs/iam-identity-token-api): watsonx and others.
    IbmIamApikey = "ibm-iam-apikey",
        "an IBM Cloud API key (watsonx and others)";
    /// [AssumeRole](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html).
    AwsStsAssumeRole = "aws-sts-assume-role",
        "an AWS role, assumed with an access key";
    /// [AssumeRoleWithWebIdentity](https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html).
    AwsStsWebIdentity = "aws-sts-web-identity",
        "an AWS role, assumed with a token of an identity provider";
    /// [Installation access tokens](https://docs.github.com/rest/apps/apps#create-an-installation-access-token-for-an-app).
    GitHubAppInstallation = "github-app-installation",
        "an installation of a GitHub App, optionally with restricted repositories and permissions";
    /// A command in the replicas' configuration.
    Exec = "exec",
        "a command in the replicas' configuration that prints a token";
    /// Another system mints the values and pushes them.
    External = "external",
        "another system mints the values and pushes them";
}

impl Strategy {
    /// The name in commands and profiles.
    pub fn as_str(self) -> &'static str {
        self.row().0
    }

    /// Whether a mint may use up its material. Then a lost response can invalidate the grant.
    pub fn consumes_material(self) -> bool {
        self == Self::OAuth2RefreshToken
    }

    /// Whether all tokens come from one long-lived grant. An issuer that revokes one of them may
    /// revoke the grant, too ([RFC 7009 §2.1](https://www.rfc-editor.org/rfc/rfc7009#section-2.1)).
    pub fn has_long_lived_grant(self) -> bool {
        matches!(self, Self::OAuth2RefreshToken | Self::GoogleAuthorizedUser)
    }

    /// Whether another system pushes the values.
    pub fn is_pushed(self) -> bool {
        self == Self::External
    }

    /// A description in one line.
    pub fn about(self) -> &'static str {
        self.row().1
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The name is not a strategy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown strategy {0:?}; known are {known}", known = Strategy::ALL.map(Strategy::as_str).join(", "))]
pub struct UnknownStrategy(pub String);

impl FromStr for Strategy {
    type Err = UnknownStrategy;
    fn from_str(text: &str) -> Result<Self, UnknownStrategy> {
        Self::ALL
            .into_iter()
            .find(|s| s.as_str() == text)
            .ok_or_else(|| UnknownStrategy(text.to_owned()))
    }
}

/// Whether an issuer accepts a refresh token that was already used. Determines how a mint with
/// unknown outcome is retried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplayPolicy {
    /// The old token stays valid (Google, Microsoft): retry immediately.
    Safe,
    /// The old token stays valid for this number of milliseconds after its use (Okta, Cognito,
    /// Auth0 with leeway).
    Grace(u64),
    /// Single use: a second use may revoke the whole grant
    /// ([RFC 9700 §4.14.2](https://www.rfc-editor.org/rfc/rfc9700#section-4.14.2)).
    #[default]
    Strict,
}

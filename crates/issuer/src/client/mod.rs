//! The OAuth clients that are registered at the test issuer. Their settings (authentication,
//! rotation, lifetimes, response format) let a test imitate the behavior of different real issuers.
//!
//! A *family* is one refresh token with all the tokens that descend from it.

pub(crate) mod assertion;
pub(crate) mod client_assertion;
pub(crate) mod service_account;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::secret::Secret;

/// A registered client. Fields with `None` follow the issuer's [`Policy`].
///
/// In JSON (`POST /admin/client`) the names are `client_id` and `client_secret`; times are seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Client {
    /// The `client_id`; for a service account its e-mail address.
    #[serde(rename = "client_id")]
    pub id: String,
    /// The client secret; without one, the client is public and may only refresh.
    #[serde(rename = "client_secret", default)]
    pub secret: Option<Secret>,
    /// The public key (PEM) for the client's assertions (`private_key_jwt`); it excludes all other
    /// authentication.
    #[serde(default)]
    pub public_key: Option<String>,
    /// How the secret has to be sent. Ignored for a public client.
    #[serde(default)]
    pub authentication: Authentication,
    /// The scopes that the client may ask for; `None` allows any.
    #[serde(default)]
    pub scopes: Option<Vec<String>>,
    /// Lifetime of access tokens.
    #[serde(default, with = "seconds")]
    pub access_ttl: Option<Duration>,
    /// Lifetime of each refresh token from its issue; absent means unlimited.
    #[serde(default, with = "seconds")]
    pub refresh_ttl: Option<Duration>,
    /// Rule for used refresh tokens.
    #[serde(default)]
    pub rotation: Option<Rotation>,
    /// How long the most recently used refresh token may be used again. RFC 9700 §4.14 leaves this
    /// open; Okta, Auth0 and Cognito offer it. Zero means strict single use.
    #[serde(default, with = "seconds")]
    pub grace: Option<Duration>,
    /// Format of `expires_in`.
    #[serde(default)]
    pub expires_in: Option<ExpiresIn>,
}

impl Client {
    /// Creates a public client that follows the issuer's policy.
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            secret: None,
            public_key: None,
            authentication: Authentication::default(),
            scopes: None,
            access_ttl: None,
            refresh_ttl: None,
            rotation: None,
            grace: None,
            expires_in: None,
        }
    }

    /// Makes the client confidential.
    pub fn secret(mut self, secret: impl Into<Secret>) -> Self {
        self.secret = Some(secret.into());
        self
    }

    /// Makes the client authenticate with assertions for this public key (PEM).
    pub fn public_key(mut self, pem: impl Into<String>) -> Self {
        self.public_key = Some(pem.into());
        self
    }

    /// Whether the client has to authenticate.
    pub(crate) fn is_confidential(&self) -> bool {
        self.secret.is_some() || self.public_key.is_some()
    }

    /// Requires one way of sending the secret.
    pub fn authentication(mut self, authentication: Authentication) -> Self {
        self.authentication = authentication;
        self
    }

    /// Limits the scopes that the client may ask for.
    pub fn scopes(mut self, scopes: &[&str]) -> Self {
        self.scopes = Some(scopes.iter().map(|&scope| scope.to_owned()).collect());
        self
    }

    /// Sets the lifetime of access tokens.
    pub fn access_ttl(mut self, ttl: Duration) -> Self {
        self.access_ttl = Some(ttl);
        self
    }

    /// Sets the lifetime of each refresh token.
    pub fn refresh_ttl(mut self, ttl: Duration) -> Self {
        self.refresh_ttl = Some(ttl);
        self
    }

    /// Sets the rule for used refresh tokens.
    pub fn rotation(mut self, rotation: Rotation) -> Self {
        self.rotation = Some(rotation);
        self
    }

    /// Sets how long the most recently used refresh token may be used again.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Sets the format of `expires_in`.
    pub fn expires_in(mut self, shape: ExpiresIn) -> Self {
        self.expires_in = Some(shape);
        self
    }

    /// Combines the client's settings with the defaults of the issuer.
    pub(crate) fn policy(&self, issuer: &Policy) -> Policy {
        Policy {
            access_ttl: self.access_ttl.unwrap_or(issuer.access_ttl),
            refresh_ttl: self.refresh_ttl.or(issuer.refresh_ttl),
            rotation: self.rotation.unwrap_or(issuer.rotation),
            grace: self.grace.unwrap_or(issuer.grace),
            expires_in: self.expires_in.unwrap_or(issuer.expires_in),
        }
    }
}

/// Token settings for clients without their own.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Lifetime of access tokens.
    pub access_ttl: Duration,
    /// Lifetime of each refresh token; `None` means unlimited.
    pub refresh_ttl: Option<Duration>,
    /// Rule for used refresh tokens.
    pub rotation: Rotation,
    /// How long the most recently used refresh token may be used again; zero is strict.
    pub grace: Duration,
    /// Format of `expires_in`.
    pub expires_in: ExpiresIn,
}

impl Default for Policy {
    /// Strict: access tokens of one minute, single use, no grace.
    fn default() -> Self {
        Self {
            access_ttl: Duration::from_secs(60),
            refresh_ttl: None,
            rotation: Rotation::SingleUse,
            grace: Duration::ZERO,
            expires_in: ExpiresIn::Number,
        }
    }
}

/// How a confidential client sends its secret (RFC 6749 §2.3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Authentication {
    /// `client_secret_basic` or `client_secret_post`, but never both in one request.
    #[default]
    Either,
    /// Only the `Authorization: Basic` header.
    #[serde(rename = "client_secret_basic")]
    Basic,
    /// Only `client_secret` in the form.
    #[serde(rename = "client_secret_post")]
    Post,
}

/// Rule for used refresh tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rotation {
    /// Each token works once; a second use revokes the whole family (RFC 9700 §4.14.2).
    SingleUse,
    /// Each token works once; a second use is refused, and the family stays valid.
    SingleUseNoDetection,
    /// Each use returns a new token, and old ones still work (Microsoft).
    Replayable,
    /// No rotation: the response has no refresh token (Google; RFC 6749 §6).
    Off,
}

/// Format of `expires_in`. RFC 6749 §5.1 only recommends it, and issuers differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpiresIn {
    /// `3600`
    Number,
    /// `"3600"`
    Text,
    /// The JSON value `null`.
    Null,
    /// The member is missing.
    Absent,
}

/// Durations as JSON numbers of seconds, fractions allowed.
mod seconds {
    use std::time::Duration;

    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.map(|duration| duration.as_secs_f64()).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Duration>, D::Error> {
        Option::<f64>::deserialize(from)?
            .map(|seconds| Duration::try_from_secs_f64(seconds).map_err(D::Error::custom))
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_options_of_a_client_follow_the_issuer() {
        let issuer = Policy {
            grace: Duration::from_secs(9),
            ..Policy::default()
        };
        let policy = Client::new("a")
            .access_ttl(Duration::from_secs(2))
            .policy(&issuer);
        assert_eq!(policy.access_ttl, Duration::from_secs(2));
        assert_eq!(policy.grace, Duration::from_secs(9));
    }

    #[test]
    fn a_client_is_read_from_json_and_unknown_names_are_refused() {
        let json = r#"{"client_id":"a","authentication":"client_secret_post","grace":1.5,"rotation":"replayable"}"#;
        let client: Client = serde_json::from_str(json).unwrap();
        assert_eq!(client.grace, Some(Duration::from_millis(1500)));
        assert_eq!(client.authentication, Authentication::Post);
        assert!(serde_json::from_str::<Client>(r#"{"client_id":"a","gracé":1}"#).is_err());
    }
}

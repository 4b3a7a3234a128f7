//! The cluster as an OpenID provider: signs a new JWT for each request to an issuer that trusts the
//! cluster's keys.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::cluster_issuer::ASSERTION_LIFETIME;
use evermint_core::identity::{AUDIENCE, IDENTITY, default_audience};
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::origin::Origin;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde_json::{Map, json};

use crate::context::Attempt;
use crate::failure::{self, unsent};
use crate::material::bad_material;
use crate::oauth::assertion::AssertionClaims;

impl Attempt<'_> {
    /// Signs a JWT (an *assertion*) that identifies this refresh to the issuer at `url`. The
    /// default audience follows from `target`, which is Google's pool provider or else the token
    /// endpoint.
    pub(crate) fn cluster_assertion(&self, url: &str, target: &str) -> Result<Secret, Failure> {
        let default = default_audience(self.config.strategy, target);
        self.cluster_assertion_for(url, self.material.get(AUDIENCE).unwrap_or(default))
    }

    /// Like [`Self::cluster_assertion`], with this audience.
    pub(crate) fn cluster_assertion_for(
        &self,
        url: &str,
        audience: &str,
    ) -> Result<Secret, Failure> {
        // The request is only described and not sent, so it needs no real signature.
        if self.context.transport.explanation.is_some() {
            return Ok(Secret::from("ASSERTION"));
        }

        let (Some(subject), Some(keys)) = (&self.config.subject, self.context.cluster_keys.get())
        else {
            return Err(bad_material(IDENTITY, "works only on a replica"));
        };
        let workspace = &subject.workspace;
        let key = keys.current(workspace).map_err(|error| {
            let cause = format!("workspace {workspace} cannot use the cluster's identity");
            unsent(cause, &error.to_string())
        })?;

        let sub = subject.to_string();
        let now = self.context.skews.now(url);
        let claims = AssertionClaims {
            iss: &key.issuer,
            sub: Some(&sub),
            aud: audience,
            more: Map::from_iter([("workspace".to_owned(), workspace.as_str().into())]),
            ..AssertionClaims::dated(now, lifetime(self.config.strategy, url))
        };

        let header = json!({"alg": "RS256", "typ": "JWT", "kid": key.id});
        let message = [header, json!(claims)]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let remedy = "`evermint cluster identity rotate --revoke` replaces it";
        let damaged = || unsent("the cluster's key does not sign", remedy);
        let signature = sign(&key.private, &message).ok_or_else(damaged)?;

        // `refuse_echoed_assertion` later looks for the signature in the response.
        let assertion = Secret::from(format!("{message}.{signature}"));
        self.signatures().push(Secret::from(signature));
        Ok(assertion)
    }

    fn signatures(&self) -> MutexGuard<'_, Vec<Secret>> {
        self.signatures
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Refuses an answer that repeats the assertion, which would then reach sandboxes.
    pub(crate) fn refuse_echoed_assertion(&self, minted: Minted) -> Result<Minted, Failure> {
        let signatures = self.signatures();
        let has_signature = |value: &str| {
            let mut texts = signatures.iter().filter_map(Secret::expose_str);
            texts.any(|signature| value.contains(signature))
        };

        let values = minted.extra_outputs.values().chain([&minted.token]);
        if values.filter_map(Secret::expose_str).any(has_signature) {
            let cause = "the issuer returned the cluster's assertion in place of a token";
            let remedy = "check the token endpoint and token_field";
            return Err(failure::new(FailureClass::ConfigRefused, cause, remedy));
        }
        Ok(minted)
    }
}

/// The validity of an assertion.
///
/// Google, OpenAI and Anthropic derive a token's expiry from the assertion's. A short assertion
/// would leave only minutes between a token's refresh and its expiry, which is too little to ride
/// out an outage.
fn lifetime(strategy: Strategy, url: &str) -> Duration {
    let host = Origin::service_host(url);
    match (strategy, host.as_deref()) {
        (Strategy::GoogleExternalAccount, _) | (_, Some("auth.openai.com")) => {
            Duration::from_secs(3_600)
        }
        // Its tokens last up to twice as long as the assertion.
        (_, Some("api.anthropic.com")) => Duration::from_secs(1_800),
        _ => ASSERTION_LIFETIME,
    }
}

fn sign(key: &Secret, message: &str) -> Option<String> {
    let pair = RsaKeyPair::from_pkcs8(key.expose()).ok()?;
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        message.as_bytes(),
        &mut signature,
    )
    .ok()?;
    Some(URL_SAFE_NO_PAD.encode(signature))
}

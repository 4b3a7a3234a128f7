//! Sandbox tokens: JWTs signed with Ed25519
//! ([RFC 8037 §3.1](https://www.rfc-editor.org/rfc/rfc8037#section-3.1)) by a replicated key, so
//! that every replica accepts the tokens of every other one.
//!
//! A token names its sandbox and the sandbox's token epoch. It is refused once the sandbox is
//! deleted or its tokens are revoked, which increments the epoch. Its times are dates, by the
//! corrected cluster clock.

use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use evermint_core::audit::AuditDigest;
use evermint_core::id::{ClientId, Position, SandboxId, SandboxTokenId, SigningKeyId};
use evermint_core::provider::Sandbox;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_proto::reason::Reason;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::auth::certificate::{self, Thumbprint};
use crate::auth::client_session::{ClientSession, Proof};
pub(crate) use crate::auth::token_error::TokenError;
use crate::error::{self, Error};

/// Default lifetime of a token.
pub(crate) const LIFETIME: Duration = Duration::from_secs(3_600);
/// Maximum lifetime of a token.
pub(crate) const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3_600);
/// How long a sandbox can renew the token that an operator issued. Then it needs another one.
pub(crate) const RENEWABLE: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Maximum length of a token, in bytes. Longer ones are not parsed.
const LENGTH_MAX: usize = 4_096;
/// Issuer and audience of every sandbox token.
pub(super) const ISSUER_AND_AUDIENCE: &str = "evermint";

/// The claims, as [RFC 7519 §4.1](https://www.rfc-editor.org/rfc/rfc7519#section-4.1) defines them;
/// times in seconds.
#[derive(Debug, Serialize, Deserialize)]
struct JwtClaims {
    #[serde(skip_deserializing)]
    iss: String,
    #[serde(skip_deserializing)]
    aud: String,
    /// The sandbox's id.
    sub: String,
    iat: u64,
    exp: u64,
    /// When an operator issued the first token of this chain of renewals.
    auth_time: u64,
    /// The log position at which that was recorded.
    #[serde(default)]
    position: u64,
    /// The sandbox's token epoch.
    epoch: u64,
    /// The token's own id.
    jti: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cnf: Option<Confirmation>,
}

/// A proof that the holder has to give besides the token.
#[derive(Debug, Serialize, Deserialize)]
struct Confirmation {
    #[serde(rename = "x5t#S256")]
    certificate: String,
}

/// The common part of a token and its renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RenewalChain {
    /// When an operator issued the first token.
    pub(crate) issued: CalendarMs,
    /// The command that has recorded who got it; 0 in a token of 0.1.11.
    pub(crate) recorded: Position,
    /// The client certificate that each connection with the token has to present.
    pub(crate) certificate: Option<Thumbprint>,
}

#[derive(Debug)]
pub(crate) struct SignedToken {
    pub(crate) id: SandboxTokenId,
    pub(crate) text: String,
    pub(crate) expires_at: CalendarMs,
    /// When the last renewal of this token would expire.
    pub(crate) renewable_until: CalendarMs,
}

/// The verified claims of a sandbox token, or of the identity token with which a sandbox logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SandboxClaims {
    /// The subject of the token.
    pub sandbox: SandboxId,
    epoch: u64,
    signed_at: CalendarMs,
    expires_at: CalendarMs,
    /// `None` for an identity token, which only its platform renews, and for a secret.
    pub(crate) signed: Option<Signed>,
    /// The salt of a secret.
    salt: Option<AuditDigest>,
    /// The login of the agent that has shown the sandbox's secret.
    pub(super) agent: Option<(ClientId, Proof)>,
}

/// The part of the claims that only tokens of this cluster have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Signed {
    /// The token's own id.
    pub(crate) token: SandboxTokenId,
    pub(crate) chain: RenewalChain,
    key: SigningKeyId,
}

impl SandboxClaims {
    /// The claims of an identity token that `sandbox` accepts, at the date `now`.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the sandbox's tokens were revoked, and this one is not known to be
    /// newer.
    pub(crate) fn from_identity(
        sandbox: &Sandbox,
        now: CalendarMs,
        issued_at: Option<CalendarMs>,
        expires_at: CalendarMs,
    ) -> Result<Self, Error> {
        if sandbox
            .revoked_at
            .is_some_and(|revoked| issued_at.is_none_or(|at| at <= revoked))
        {
            return Err(error::new(
                Reason::TokenRevoked,
                "the token was revoked; the sandbox needs an identity token whose iat is after \
                 the revocation",
            ));
        }

        Ok(Self {
            sandbox: sandbox.id,
            epoch: sandbox.token_epoch,
            signed_at: now,
            expires_at,
            signed: None,
            salt: None,
            agent: None,
        })
    }

    /// The claims of a sandbox's secret, which does not expire.
    pub(super) fn from_secret(
        sandbox: SandboxId,
        epoch: u64,
        salt: AuditDigest,
        agent: Option<&ClientSession>,
    ) -> Self {
        Self {
            sandbox,
            epoch,
            signed_at: CalendarMs(0),
            expires_at: CalendarMs(u64::MAX),
            signed: None,
            salt: Some(salt),
            agent: agent.map(|agent| (agent.id, agent.proof)),
        }
    }

    /// Shortens the expiry to that of the certificate to which the token is bound.
    pub(super) fn limited_by_certificate(mut self, certificate: Option<&[u8]>) -> Self {
        let is_bound = self.signed.is_some_and(|s| s.chain.certificate.is_some());
        if is_bound && let Some((_, end)) = certificate.and_then(certificate::read) {
            self.expires_at = self.expires_at.min(end);
        }
        self
    }

    /// Whether the token may be used on a connection that presented `certificate`.
    pub(super) fn allows_certificate(&self, certificate: Option<&[u8]>) -> bool {
        let bound = self.signed.and_then(|signed| signed.chain.certificate);
        bound.is_none_or(|bound| {
            certificate.is_some_and(|der| Thumbprint::from_certificate(der) == bound)
        })
    }

    /// Checks that the token has not expired and was not revoked. `now` is the cluster clock.
    pub(crate) fn check(&self, state: &State, now: UnixMs) -> Result<(), TokenError> {
        // An agent replaces an expired token, so the expiry must not hide a revocation.
        let sandbox = state
            .sandboxes
            .get(&self.sandbox)
            .filter(|s| !s.is_expired(now) && !state.is_orphaned(s));
        match sandbox.map(|s| s.token_epoch) {
            Some(epoch) if epoch == self.epoch => {}
            Some(epoch) if epoch > self.epoch => return Err(TokenError::Revoked),
            Some(_) | None => return Err(TokenError::Unknown),
        }
        if let Some(cause) = sandbox.and_then(|sandbox| state.suspension_of(sandbox)) {
            return Err(TokenError::Suspended("sandbox", cause));
        }
        if self.remaining(state, now).is_zero() {
            return Err(TokenError::Expired);
        }
        if self.salt.is_some_and(|salt| salt != state.meta.secret_salt) {
            return Err(TokenError::Revoked);
        }
        if let Some(signed) = &self.signed {
            let key = state.signing_keys.get(&signed.key);
            // A restored cluster does not know who got a token after its backup.
            let mut skipped = state.meta.skipped.iter();
            let is_forgotten = skipped.any(|range| range.contains(&signed.chain.recorded));
            if is_forgotten || key.is_none_or(|key| !key.is_valid(now)) {
                return Err(TokenError::Revoked);
            }
        }
        Ok(())
    }

    /// The remaining lifetime when the cluster clock shows `now`.
    pub(crate) fn remaining(&self, state: &State, now: UnixMs) -> Duration {
        let date = state.date(now);
        // A token from the future was signed while the clock was ahead, and expires by that clock.
        let now = if self.signed_at > date {
            now.to_date(Duration::ZERO)
        } else {
            date
        };
        self.expires_at.since(now)
    }
}

/// Generates a key pair: the public key, and the private key in PKCS #8.
pub(crate) fn generate() -> Option<(Vec<u8>, Secret)> {
    let pair = Ed25519KeyPair::generate().ok()?;
    let private = pair.to_pkcs8v1().ok()?;
    let public = pair.public_key().as_ref().to_vec();
    Some((public, Secret::new(private.as_ref())))
}

/// Signs a token for `sandbox`. `private` is the decrypted private key of `key`. No token outlives
/// [`RENEWABLE`] after the first one of its chain.
pub(crate) fn sign(
    key: SigningKeyId,
    private: &Secret,
    sandbox: &Sandbox,
    now: CalendarMs,
    lifetime: Duration,
    chain: RenewalChain,
) -> Option<SignedToken> {
    let issued = now.0 / 1_000;
    let first = chain.issued.0 / 1_000;
    let ends = issued + lifetime.min(LIFETIME_MAX).as_secs();
    let ends = ends.min(first + RENEWABLE.as_secs());
    let id = SandboxTokenId(Uuid::new_v4().as_u128());
    let claims = JwtClaims {
        iss: ISSUER_AND_AUDIENCE.to_owned(),
        aud: ISSUER_AND_AUDIENCE.to_owned(),
        sub: sandbox.id.to_string(),
        iat: issued,
        exp: ends,
        auth_time: first,
        position: chain.recorded.0,
        epoch: sandbox.token_epoch,
        jti: id.to_string(),
        cnf: chain.certificate.map(|certificate| Confirmation {
            certificate: certificate.text(),
        }),
    };
    let header = Header {
        kid: Some(key.to_string()),
        ..Header::new(Algorithm::EdDSA)
    };
    let signer = EncodingKey::from_ed_der(private.expose());
    let text = jsonwebtoken::encode(&header, &claims, &signer).ok()?;

    Some(SignedToken {
        id,
        text,
        expires_at: CalendarMs(ends * 1_000),
        renewable_until: CalendarMs(first * 1_000) + RENEWABLE,
    })
}

/// Whether `token` has the three parts of a JWT.
pub(crate) fn is_jwt(token: &[u8]) -> bool {
    token.iter().filter(|byte| **byte == b'.').count() == 2
}

/// Whether `token` names a signing key that this replica does not know.
pub(crate) fn has_unknown_key(state: &State, token: &[u8]) -> bool {
    signing_key_id(token).is_some_and(|key| !state.signing_keys.contains_key(&key))
}

fn signing_key_id(token: &[u8]) -> Option<SigningKeyId> {
    if token.len() > LENGTH_MAX {
        return None;
    }
    jsonwebtoken::decode_header(token).ok()?.kid?.parse().ok()
}

/// Verifies signature and form of `token`. Expiry and revocation are for [`SandboxClaims::check`].
pub(crate) fn verify(state: &State, token: &[u8]) -> Option<SandboxClaims> {
    let id = signing_key_id(token)?;
    let key = state.signing_keys.get(&id)?;
    let key = DecodingKey::from_ed_der(&key.public);

    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.set_issuer(&[ISSUER_AND_AUDIENCE]);
    validation.set_audience(&[ISSUER_AND_AUDIENCE]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    // `SandboxClaims::check` compares it with the cluster clock.
    validation.validate_exp = false;
    let claims = jsonwebtoken::decode::<JwtClaims>(token, &key, &validation);
    let claims = claims.ok()?.claims;
    let certificate = match claims.cnf {
        Some(bound) => Some(Thumbprint::parse(&bound.certificate)?),
        None => None,
    };
    Some(SandboxClaims {
        sandbox: claims.sub.parse().ok()?,
        epoch: claims.epoch,
        signed_at: CalendarMs(claims.iat.saturating_mul(1_000)),
        expires_at: CalendarMs(claims.exp.saturating_mul(1_000)),
        salt: None,
        agent: None,
        signed: Some(Signed {
            token: claims.jti.parse().ok()?,
            chain: RenewalChain {
                issued: CalendarMs(claims.auth_time.saturating_mul(1_000)),
                recorded: Position(claims.position),
                certificate,
            },
            key: id,
        }),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use evermint_core::id::{Name, Position, Workspace};
    use evermint_core::secret::{DataKeyId, Sealed};
    use evermint_core::signing::SigningKey;

    use super::*;

    const NOW: UnixMs = UnixMs(1_700_000_000_500);
    const DATE: CalendarMs = CalendarMs(NOW.0);
    const KEY: SigningKeyId = SigningKeyId(7);
    const CHAIN: RenewalChain = RenewalChain {
        issued: DATE,
        recorded: Position(1),
        certificate: None,
    };

    fn sandbox(id: u128) -> Sandbox {
        Sandbox {
            allowed_hosts: Default::default(),
            backend: None,
            ttl_from: UnixMs(0),
            is_suspended: false,
            id: SandboxId(id),
            workspace: Workspace::default_workspace(),
            name: Name::new(format!("s{id}")).unwrap(),
            providers: vec![],
            token_epoch: 4,
            version: 1,
            created_at: DATE,
            touched: Position(1),
            renewals: vec![],
            identity: None,
            revoked_at: None,
            attachments: Default::default(),
            accounts: Default::default(),
            expires_at: None,
            set: String::new(),
            user: None,
            creator: String::new(),
            custody: Default::default(),
        }
    }

    /// A state with one sandbox and one key, and the key's private half.
    fn world() -> (State, Secret) {
        let (public, private) = generate().unwrap();
        let key = SigningKey {
            id: KEY,
            public,
            private: Sealed {
                key: DataKeyId(1),
                nonce: [0; 12],
                ciphertext: vec![],
            },
            added: Position(1),
            since: NOW,
            replaced_at: None,
        };
        let mut state = State::default();
        state.signing_keys.insert(KEY, Arc::new(key));
        state.sandboxes.insert(SandboxId(1), Arc::new(sandbox(1)));
        (state, private)
    }

    fn token(private: &Secret, sandbox: &Sandbox) -> String {
        let token = sign(KEY, private, sandbox, DATE, LIFETIME, CHAIN).unwrap();
        assert_eq!(token.expires_at, CalendarMs(1_700_003_600_000));
        token.text
    }

    fn check(state: &State, now: UnixMs, token: &str, expected: Result<(), TokenError>) {
        let claims = verify(state, token.as_bytes()).expect("signed here");
        assert_eq!(claims.sandbox, SandboxId(1));
        assert_eq!(claims.check(state, now), expected);
    }

    #[test]
    fn a_token_is_good_until_its_end_while_its_sandbox_is_there_and_it_is_not_revoked() {
        let (mut state, private) = world();
        let text = token(&private, &sandbox(1));
        let last = UnixMs(1_700_003_599_999);
        check(&state, NOW, &text, Ok(()));
        check(&state, last, &text, Ok(()));
        let over = last + Duration::from_millis(1);
        check(&state, over, &text, Err(TokenError::Expired));

        let mut revoked = sandbox(1);
        revoked.token_epoch += 1;
        state.sandboxes.insert(SandboxId(1), Arc::new(revoked));
        check(&state, NOW, &text, Err(TokenError::Revoked));
        // A replica that is behind does not know the newest epoch, or the sandbox, yet.
        let mut older = sandbox(1);
        older.token_epoch -= 1;
        state.sandboxes.insert(SandboxId(1), Arc::new(older));
        check(&state, NOW, &text, Err(TokenError::Unknown));
        state.sandboxes.remove(&SandboxId(1));
        check(&state, NOW, &text, Err(TokenError::Unknown));
    }

    #[test]
    fn a_restore_ends_the_tokens_whose_record_its_backup_lacks() {
        let (mut state, private) = world();
        state.meta.skipped.push(Position(10)..Position(20));
        for (position, is_valid) in [(0, true), (9, true), (10, false), (19, false), (20, true)] {
            let recorded = Position(position);
            let chain = RenewalChain { recorded, ..CHAIN };
            let token = sign(KEY, &private, &sandbox(1), DATE, LIFETIME, chain).unwrap();
            let expected = is_valid.ok_or(TokenError::Revoked);
            check(&state, NOW, &token.text, expected);
        }
    }

    #[test]
    fn tokens_expire_by_date_once_a_clock_that_was_ahead_is_corrected() {
        const HOUR: Duration = Duration::from_secs(3_600);
        let (mut state, private) = world();
        let sandbox = sandbox(1);
        let before = token(&private, &sandbox);
        let ahead = HOUR * 5;
        check(&state, NOW + ahead, &before, Err(TokenError::Expired));
        let meanwhile = sign(KEY, &private, &sandbox, DATE + ahead, LIFETIME, CHAIN).unwrap();

        state.meta.clock_ahead_ms = evermint_core::time::millis(ahead);
        let minute = Duration::from_secs(60);
        for (what, text, lifetime) in [
            ("signed before", &before, HOUR),
            ("signed while the clock was ahead", &meanwhile.text, HOUR),
        ] {
            let at = |passed: Duration| NOW + ahead + passed;
            let claims = verify(&state, text.as_bytes()).unwrap();
            let last = lifetime.saturating_sub(minute);
            assert_eq!(claims.check(&state, at(last)), Ok(()), "{what}");
            let ended = claims.check(&state, at(lifetime));
            assert_eq!(ended, Err(TokenError::Expired), "{what}");
        }
    }

    #[test]
    fn the_tokens_of_a_replaced_key_end_with_their_longest_lifetime() {
        let (mut state, private) = world();
        let text = token(&private, &sandbox(1));
        // Somebody who copied the key signs one that lasts for ever.
        let forged = forged_token(&private);
        let mut key = state.signing_keys[&KEY].as_ref().clone();
        key.replaced_at = Some(NOW);
        state.signing_keys.insert(KEY, Arc::new(key));
        check(&state, NOW, &text, Ok(()));
        check(&state, NOW, &forged, Ok(()));
        let ended = NOW + LIFETIME_MAX;
        check(&state, ended, &forged, Err(TokenError::Revoked));
        // A key that was revoked is gone at once, also for connections that are open.
        let claims = verify(&state, text.as_bytes()).unwrap();
        state.signing_keys.remove(&KEY);
        assert_eq!(claims.check(&state, NOW), Err(TokenError::Revoked));
    }

    fn forged_token(private: &Secret) -> String {
        let claims = JwtClaims {
            iss: ISSUER_AND_AUDIENCE.to_owned(),
            aud: ISSUER_AND_AUDIENCE.to_owned(),
            sub: SandboxId(1).to_string(),
            iat: 1,
            exp: 9_999_999_999,
            auth_time: 1,
            position: 1,
            epoch: 4,
            jti: SandboxTokenId(1).to_string(),
            cnf: None,
        };
        let header = Header {
            kid: Some(KEY.to_string()),
            ..Header::new(Algorithm::EdDSA)
        };
        let key = EncodingKey::from_ed_der(private.expose());
        jsonwebtoken::encode(&header, &claims, &key).unwrap()
    }

    #[test]
    fn a_token_that_this_cluster_did_not_sign_is_refused() {
        let (state, private) = world();
        let (_, foreign) = generate().unwrap();
        let good = token(&private, &sandbox(1));
        let parts: Vec<&str> = good.split('.').collect();
        let part = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let claims = |aud: &str, id: &str| {
            format!(
                r#"{{"iss":"evermint","aud":"{aud}","sub":"{id}","iat":1,"auth_time":1,"exp":9999999999,"epoch":4,"jti":"{KEY}"}}"#
            )
        };
        let signed = |alg: Algorithm, claims: &str| {
            let header = Header {
                kid: Some(KEY.to_string()),
                ..Header::new(alg)
            };
            let claims: serde_json::Value = serde_json::from_str(claims).unwrap();
            let key = match alg {
                Algorithm::HS256 => {
                    EncodingKey::from_secret(&state.signing_keys[&KEY].public).unwrap()
                }
                _ => EncodingKey::from_ed_der(private.expose()),
            };
            jsonwebtoken::encode(&header, &claims, &key).unwrap()
        };
        let me = SandboxId(1).to_string();
        let by_hand = signed(Algorithm::EdDSA, &claims(ISSUER_AND_AUDIENCE, &me));
        check(&state, NOW, &by_hand, Ok(()));
        for (what, bad) in [
            ("nothing", String::new()),
            ("no JWT", "hunter2".to_owned()),
            ("another key", token(&foreign, &sandbox(1))),
            (
                "no signature",
                format!("{}.{}.", part(r#"{"alg":"none"}"#), parts[1]),
            ),
            (
                "alg none with our kid",
                format!(
                    "{}.{}.{}",
                    part(&format!(r#"{{"alg":"none","kid":"{KEY}"}}"#)),
                    parts[1],
                    parts[2]
                ),
            ),
            (
                "the public key as an HMAC secret",
                signed(Algorithm::HS256, &claims(ISSUER_AND_AUDIENCE, &me)),
            ),
            (
                "another audience",
                signed(Algorithm::EdDSA, &claims("something", &me)),
            ),
            (
                "no epoch",
                signed(
                    Algorithm::EdDSA,
                    &claims(ISSUER_AND_AUDIENCE, &me).replace(",\"epoch\":4", ""),
                ),
            ),
            (
                "no sandbox's id",
                signed(Algorithm::EdDSA, &claims(ISSUER_AND_AUDIENCE, "root")),
            ),
            (
                "other claims under the signature",
                format!(
                    "{}.{}.{}",
                    parts[0],
                    part(&claims(ISSUER_AND_AUDIENCE, &me)),
                    parts[2]
                ),
            ),
            ("too long", format!("{good}{}", "A".repeat(LENGTH_MAX))),
        ] {
            assert_eq!(verify(&state, bad.as_bytes()), None, "{what}");
        }
    }
}

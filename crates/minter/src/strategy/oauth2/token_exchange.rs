//! `oauth2-token-exchange`: exchanges a foreign token for one of this issuer
//! ([RFC 8693](https://www.rfc-editor.org/rfc/rfc8693)).

use async_trait::async_trait;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::strategy::Strategy;

use crate::context::{Attempt, Setup};
use crate::identity;
use crate::material::{
    FieldError, MaterialError, MaterialField, MaterialFormat, StrategySchema, ensure_kind,
};
use crate::oauth::dialect::DIALECT;
use crate::oauth::exchange::{Proof, TOKEN_EXCHANGE, exchange};
use crate::oauth::{client, entra};
use crate::strategy::interface::CredentialRefresher;

/// Mints tokens by exchanging a foreign token.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2TokenExchange;

/// The material names for one of the two tokens in an exchange: the token, its file and its type.
/// The *subject* is the party that the new token stands for, and the optional *actor* acts on its
/// behalf.
struct Party {
    token: &'static str,
    file: &'static str,
    kind: &'static str,
}

const SUBJECT: Party = Party {
    token: "subject_token",
    file: "subject_token_file",
    kind: "subject_token_type",
};

const ACTOR: Party = Party {
    token: "actor_token",
    file: "actor_token_file",
    kind: "actor_token_type",
};

const REQUESTED: &str = "requested_token_type";

/// The default type of the exchanged token.
const JWT: &str = "urn:ietf:params:oauth:token-type:jwt";

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::OAuth2TokenExchange,
    refused: FailureClass::GrantRefused,
    remedy: "the exchanged token has expired or is not accepted by the issuer: configure a new one, and check its type, issuer and audience",
    is_revocable: true,
    parts: &[
        &[
            MaterialField::secret(SUBJECT.token, "the token to exchange").or(SUBJECT.file),
            MaterialField::public(
                SUBJECT.file,
                "a file on the replicas with the token to exchange",
            )
            .format(MaterialFormat::Path)
            .or(SUBJECT.token),
            MaterialField::public(
                SUBJECT.kind,
                "the URI of its type; default: urn:ietf:params:oauth:token-type:jwt",
            )
            .checked(uri),
            MaterialField::secret(
                ACTOR.token,
                "the token of the actor, if somebody acts for the subject",
            ),
            MaterialField::public(
                ACTOR.file,
                "a file on the replicas with the token of the actor",
            )
            .format(MaterialFormat::Path),
            MaterialField::public(
                ACTOR.kind,
                "the URI of its type; default: urn:ietf:params:oauth:token-type:jwt",
            )
            .checked(uri),
            MaterialField::public(REQUESTED, "the URI of the requested token type").checked(uri),
        ],
        identity::CLUSTER,
        &[client::CLIENT_ID],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
        DIALECT,
    ],
};

/// Checks a token type URI ([RFC 8693 §3](https://www.rfc-editor.org/rfc/rfc8693#section-3)).
pub(crate) fn uri(text: &str) -> Result<(), MaterialError> {
    let expected = "a URI; the types of RFC 8693 begin with urn:ietf:params:oauth:token-type:";
    ensure_kind(text.contains(':'), expected)
}

#[async_trait]
impl CredentialRefresher for OAuth2TokenExchange {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let mut errors = Vec::new();

        for Party { token, file, kind } in [SUBJECT, ACTOR] {
            let is_subject = token == SUBJECT.token;
            match (material.has(token), material.has(file)) {
                (true, true) => {
                    let problem = format!("cannot be combined with {file}: give one of them");
                    errors.push(FieldError::new(token, problem));
                }
                (false, false) if is_subject && setup.uses(Identity::Cluster) => {}
                (false, false) if is_subject => {
                    let problem = format!("is missing; give it, or {file}");
                    errors.push(FieldError::new(token, problem));
                }
                (false, false) if material.has(kind) => {
                    errors.push(FieldError::new(kind, format!("needs {token} or {file}")));
                }
                _ => {}
            }
            errors.extend(setup.check_path(file));
        }

        errors.extend(client::check(setup));
        errors.extend(client::check_id(material));
        errors.extend(entra::check(setup));
        errors
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let material = &attempt.material;
        let mut request = client::request(attempt, TOKEN_EXCHANGE).await?;

        for Party { token, file, kind } in [SUBJECT, ACTOR] {
            let is_actor = token == ACTOR.token;
            if is_actor && !material.has(token) && !material.has(file) {
                continue;
            }

            if let (None, Some(path)) = (material.secret(token), material.get(file)) {
                request.add_secret(token, attempt.read_token_file(file, path).await?.expose());
                request.proof = Proof::FromFile;
            } else if !material.has(token) && attempt.uses(Identity::Cluster) {
                let assertion = attempt.cluster_assertion(&request.url, &request.url)?;
                request.add_secret(token, assertion.expose());
                request.proof = Proof::Timestamped;
            } else {
                request.add_secret(token, material.require_secret(token)?.expose());
            }
            request.form.add(kind, material.get(kind).unwrap_or(JWT));
        }

        request.form.add_some(REQUESTED, material.get(REQUESTED));

        // `access_token` contains tokens of every type (RFC 8693 §2.2.1).
        Ok(exchange(attempt, request).await?.minted)
    }
}

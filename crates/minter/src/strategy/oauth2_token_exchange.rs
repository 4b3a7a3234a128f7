//! `oauth2-token-exchange`: exchanges a foreign token for one of this issuer
//! ([RFC 8693](https://www.rfc-editor.org/rfc/rfc8693)).

use std::sync::Arc;

use async_trait::async_trait;
use evermint_core::mint::{Failure, FailureClass, MintDeadline, Minted};
use evermint_core::strategy::Strategy;

use super::{CredentialRefresher, Grant, client, entra};
use crate::context::Setup;
use crate::exchange::{Proof, TOKEN_EXCHANGE, exchange};
use crate::material::{FieldError, MaterialField, MaterialFormat, MaterialSchema};

/// Mints tokens by exchanging a foreign token.
#[derive(Clone, Copy, Debug)]
pub struct OAuth2TokenExchange;

/// The material names of a token, its file and its type.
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

const SCHEMA: MaterialSchema = MaterialSchema {
    strategy: Strategy::OAuth2TokenExchange,
    parts: &[
        &[
            MaterialField::secret(SUBJECT.token, MaterialFormat::Line, "the token to exchange")
                .or(SUBJECT.file),
            MaterialField::public(
                SUBJECT.file,
                MaterialFormat::Path,
                "a file on the replicas with the token to exchange",
            )
            .or(SUBJECT.token),
            MaterialField::public(
                SUBJECT.kind,
                MaterialFormat::Line,
                "the URI of its type; default: urn:ietf:params:oauth:token-type:jwt",
            )
            .checked(uri),
            MaterialField::secret(
                ACTOR.token,
                MaterialFormat::Line,
                "the token of the actor, if somebody acts for the subject",
            ),
            MaterialField::public(
                ACTOR.file,
                MaterialFormat::Path,
                "a file on the replicas with the token of the actor",
            ),
            MaterialField::public(
                ACTOR.kind,
                MaterialFormat::Line,
                "the URI of its type; default: urn:ietf:params:oauth:token-type:jwt",
            )
            .checked(uri),
            MaterialField::public(
                REQUESTED,
                MaterialFormat::Line,
                "the URI of the requested token type",
            )
            .checked(uri),
        ],
        &[client::CLIENT_ID],
        client::AUTHENTICATION,
        entra::FIELDS,
        client::TARGET,
    ],
};

/// Checks a token type URI ([RFC 8693 §3](https://www.rfc-editor.org/rfc/rfc8693#section-3)).
pub(crate) fn uri(text: &str) -> Result<(), String> {
    match text.contains(':') {
        true => Ok(()),
        false => Err(format!(
            "is not a URI; the types of RFC 8693 begin with {}",
            JWT.trim_end_matches("jwt")
        )),
    }
}

#[async_trait]
impl CredentialRefresher for OAuth2TokenExchange {
    fn schema(&self) -> &'static MaterialSchema {
        &SCHEMA
    }

    fn grant(&self) -> Grant {
        Grant {
            refused: FailureClass::GrantRefused,
            remedy: "the exchanged token has expired or is not accepted by the issuer: configure a new one, and check its type, issuer and audience",
        }
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        entra::endpoints(setup)
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let mut errors = Vec::new();
        for Party { token, file, kind } in [SUBJECT, ACTOR] {
            let is_subject = token == SUBJECT.token;
            match (material.has(token), material.has(file)) {
                (true, true) => {
                    let problem = format!("excludes {file}: give one of them");
                    errors.push(FieldError::new(token, problem));
                }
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

    async fn refresh(
        &self,
        setup: &Setup<'_>,
        deadline: &Arc<dyn MintDeadline>,
    ) -> Result<Minted, Failure> {
        let material = &setup.material;
        let mut request = client::request(setup, deadline, TOKEN_EXCHANGE).await?;
        for Party { token, file, kind } in [SUBJECT, ACTOR] {
            let is_actor = token == ACTOR.token;
            if is_actor && !material.has(token) && !material.has(file) {
                continue;
            }
            let presented = setup.presented(&**deadline, token, file).await?;
            request.redactor.add(presented.token.expose());
            request.form.add(token, presented.token.expose());
            request.form.add(kind, material.get(kind).unwrap_or(JWT));
            if presented.proof == Proof::FromFile {
                request.proof = Proof::FromFile;
            }
        }
        request.form.add_some(REQUESTED, material.get(REQUESTED));
        // `access_token` contains tokens of every type (RFC 8693 §2.2.1).
        Ok(exchange(setup, deadline, request).await?.minted)
    }
}

//! Decodes token requests: client credentials
//! ([RFC 6749 §4.4](https://www.rfc-editor.org/rfc/rfc6749#section-4.4)) and token exchange
//! ([RFC 8693 §2.1](https://www.rfc-editor.org/rfc/rfc8693#section-2.1)).

use std::borrow::Cow;

use axum::http::{HeaderMap, header};
use evermint_core::connector::UserId;
use evermint_core::secret::Secret;
use evermint_proto::reason::Reason;
use url::form_urlencoded;

use crate::auth::authenticate::Credentials;
use crate::auth::client::ClientLogin;
use crate::error::{self, Error, invalid_field};
use crate::operations::reads::readable::TokenName;
use crate::validate::RequestValidator;

pub(super) const CLIENT_CREDENTIALS: &str = "client_credentials";
pub(super) const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
pub(super) const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";

/// Maximum number of parameters in a request. It exceeds the number of defined ones.
const PARAMETERS_MAX: usize = 32;

/// The type of a request's body.
const FORM_CONTENT_TYPE: &str = "application/x-www-form-urlencoded";

/// The type of a signed token as client authentication.
const JWT_BEARER: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// The type of a JWT-SVID as client authentication (draft-ietf-oauth-spiffe-client-auth).
const JWT_SPIFFE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-spiffe";

/// The accepted types of subject tokens. All of them are signed tokens of an OpenID provider.
const SUBJECT_TOKENS: [&str; 3] = [
    "urn:ietf:params:oauth:token-type:jwt",
    "urn:ietf:params:oauth:token-type:id_token",
    ACCESS_TOKEN,
];

/// The parameters that can name the credential, with the error code for a name that is refused
/// ([RFC 8707 §2](https://www.rfc-editor.org/rfc/rfc8707#section-2)).
pub(super) const NAMES: [(&str, &str); 3] = [
    ("resource", "invalid_target"),
    ("audience", "invalid_target"),
    ("scope", "invalid_scope"),
];

/// The path of a token, which a resource may contain to be an absolute URI.
const TOKEN_URL: &str = "/v1/token/";

/// The parameters of a request. Those without a value count as absent
/// ([RFC 6749 §3.2](https://www.rfc-editor.org/rfc/rfc6749#section-3.2)).
#[derive(Default)]
pub(super) struct Form(Vec<(String, Secret)>);

impl Form {
    /// Decodes the body of a request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is no form, or has a parameter twice.
    pub(super) fn new(headers: &HeaderMap, body: &[u8]) -> Result<Self, Error> {
        let mut fields = RequestValidator::default();
        let kind = headers.get(header::CONTENT_TYPE);
        if !kind.is_some_and(|kind| kind.as_bytes().starts_with(FORM_CONTENT_TYPE.as_bytes())) {
            fields.problem("body", format!("must be a form ({FORM_CONTENT_TYPE})"));
        }
        let mut form = Self::default();
        for (name, value) in parameters(body).filter(|(_, value)| !value.is_empty()) {
            if form.0.len() == PARAMETERS_MAX {
                fields.problem("body", format!("has more than {PARAMETERS_MAX} parameters"));
                break;
            }
            if form.get(&name).is_some() {
                fields.problem(shortened(&name), "is there twice");
            }
            form.0
                .push((name.into_owned(), Secret::from(value.into_owned())));
        }
        fields.finish(|| Some(form))
    }

    /// Takes a missing `client_id` or `user` from the query of the token URL: some programs send no
    /// id with an identity token, and many cannot add a parameter to the form.
    pub(super) fn complete(&mut self, query: &str) {
        for wanted in ["client_id", "user"] {
            let found = parameters(query.as_bytes()).find(|(name, _)| name == wanted);
            let found = found.map(|(name, text)| (name.into_owned(), text.into_owned().into()));
            // Of two parameters with one name, the first counts.
            self.0.extend(found);
        }
    }

    fn get(&self, name: &str) -> Option<&Secret> {
        let mut parameters = self.0.iter();
        parameters.find_map(|(key, value)| (key == name).then_some(value))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.expose_str()
    }

    /// Whether the request is a token exchange.
    pub(super) fn is_exchange(&self) -> bool {
        self.text("grant_type") == Some(TOKEN_EXCHANGE)
    }

    /// The parameter that names the credential, with its value and error code.
    fn name(&self) -> Option<(&'static str, &str, &'static str)> {
        let mut names = NAMES.into_iter();
        names.find_map(|(field, code)| Some((field, self.text(field)?.trim(), code)))
    }

    /// The error code for a credential that the client may not read.
    pub(super) fn name_refused(&self) -> &'static str {
        self.name().map_or("invalid_scope", |(_, _, code)| code)
    }
}

/// Splits a form. Most parameters have no escapes, and need no decoding.
fn parameters(body: &[u8]) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    body.split(|byte| *byte == b'&').filter_map(|pair| {
        let plain = str::from_utf8(pair)
            .ok()
            .filter(|pair| !pair.contains('%') && !pair.contains('+'));
        match plain.and_then(|pair| pair.split_once('=')) {
            Some((name, value)) => Some((name.into(), value.into())),
            None => form_urlencoded::parse(pair).next(),
        }
    })
}

/// Truncates a parameter's name for an error message.
fn shortened(name: &str) -> String {
    name.chars().take(64).collect()
}

/// A decoded request.
pub(super) struct TokenRequest {
    pub(super) login: ClientLogin,
    pub(super) name: TokenName,
    /// The credential in `scope`. It counts if `resource` or `audience` name an API, and not a
    /// credential of the client.
    pub(super) by_scope: Option<TokenName>,
}

impl TokenRequest {
    /// Decodes the parameters.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `UNAUTHENTICATED` if the client presents nothing.
    pub(super) fn new(form: &Form, connection: &Credentials) -> Result<Self, Error> {
        let login = match form.text("grant_type") {
            Some(CLIENT_CREDENTIALS) => client_login(form, connection)?,
            Some(TOKEN_EXCHANGE) => subject(form)?,
            Some(_) => {
                return Err(error::new(
                    Reason::UnsupportedGrantType,
                    "grant_type must be client_credentials or \
                     urn:ietf:params:oauth:grant-type:token-exchange",
                ));
            }
            None => return Err(invalid_field("grant_type", "is missing")),
        };
        let user = form.text("user").filter(|user| !user.is_empty());
        let user = user.map(str::parse::<UserId>).transpose();
        let user = user.map_err(|problem| invalid_field("user", problem))?;
        let for_user = |name| TokenName {
            user: user.clone(),
            ..name
        };
        let Some((field, text, _)) = form.name() else {
            return Ok(Self {
                login,
                name: for_user(TokenName::default()),
                by_scope: None,
            });
        };

        let scope = form.text("scope").filter(|_| field != "scope");
        let by_scope = scope.and_then(|scope| name("scope", scope.trim()).ok());
        Ok(Self {
            login,
            name: for_user(name(field, text).or_else(|error| by_scope.clone().ok_or(error))?),
            by_scope: by_scope.map(for_user),
        })
    }
}

/// How the client authenticates: by one method only
/// ([RFC 6749 §2.3](https://www.rfc-editor.org/rfc/rfc6749#section-2.3)).
fn client_login(form: &Form, connection: &Credentials) -> Result<ClientLogin, Error> {
    let basic = connection.basic()?;
    let id = form.text("client_id").map(str::to_owned);
    let secret = form.get("client_secret").cloned();
    let assertion = form.get("client_assertion").cloned();

    match (basic, secret, assertion) {
        (Some((id, secret)), None, None) => Ok(ClientLogin::Secret { id, secret }),
        (None, Some(secret), None) => match id {
            Some(id) => Ok(ClientLogin::Secret { id, secret }),
            None => Err(invalid_field("client_id", "is missing")),
        },
        (None, None, Some(token)) => match form.text("client_assertion_type") {
            Some(JWT_BEARER) => Ok(ClientLogin::Assertion { id, token }),
            Some(JWT_SPIFFE) => Ok(ClientLogin::Identity {
                // The draft lets a workload repeat its SPIFFE ID here.
                id: id.filter(|id| !id.starts_with("spiffe://")),
                token,
            }),
            Some(_) | None => Err(invalid_field(
                "client_assertion_type",
                "must be urn:ietf:params:oauth:client-assertion-type:jwt-bearer or …:jwt-spiffe",
            )),
        },
        (None, None, None) => match id {
            Some(id) => Ok(ClientLogin::Certificate { id }),
            None => Err(error::unauthenticated(
                "the client did not authenticate; send client_id and client_secret",
            )),
        },
        _ => Err(invalid_field(
            "client",
            "uses more than one authentication method",
        )),
    }
}

/// The identity token of a workload in a token exchange.
fn subject(form: &Form) -> Result<ClientLogin, Error> {
    let kind = form.text("subject_token_type");
    if !kind.is_some_and(|kind| SUBJECT_TOKENS.contains(&kind)) {
        return Err(invalid_field(
            "subject_token_type",
            "must be urn:ietf:params:oauth:token-type:jwt",
        ));
    }

    let wanted = form.text("requested_token_type");
    if wanted.is_some_and(|kind| kind != ACCESS_TOKEN) {
        return Err(invalid_field(
            "requested_token_type",
            "must be urn:ietf:params:oauth:token-type:access_token",
        ));
    }

    let token = form.get("subject_token").cloned();
    Ok(ClientLogin::Identity {
        id: form.text("client_id").map(str::to_owned),
        token: token.ok_or_else(|| invalid_field("subject_token", "is missing"))?,
    })
}

/// The credential that the request names by `resource`, `audience` or `scope`.
fn name(field: &'static str, text: &str) -> Result<TokenName, Error> {
    let text = text.split_once(TOKEN_URL).map_or(text, |(_, name)| name);
    let (provider, key) = text.split_once('/').unwrap_or((text, ""));
    let mut fields = RequestValidator::default();
    let provider = fields.parse(field, provider);
    let key = fields.optional(field, key);

    fields.finish(|| {
        Some(TokenName {
            workspace: None,
            provider: Some(provider?),
            key: key?,
            user: None,
        })
    })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn parameters_are_decoded_with_and_without_escapes() {
        let body = b"a=1&&b&c=&=d&e=f=g&h+i=j%20k&l=%&m=\xff&\xc3\xbc=n";
        assert!(parameters(body).eq(form_urlencoded::parse(body)));
    }

    #[test]
    fn a_form_with_too_many_parameters_is_refused() {
        let form = HeaderValue::from_static(FORM_CONTENT_TYPE);
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, form)]);
        let body = |parameters: usize| {
            let parameters = (0..parameters).map(|number| format!("p{number}=1&"));
            parameters.collect::<String>()
        };
        assert!(Form::new(&headers, body(PARAMETERS_MAX).as_bytes()).is_ok());
        assert!(Form::new(&headers, body(PARAMETERS_MAX + 1).as_bytes()).is_err());
    }
}

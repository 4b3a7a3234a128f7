//! The steps that a browser takes: it opens the link, and returns from the issuer.
//!
//! A browser proves with a cookie that it has opened the link. If an answer is lost, the same
//! browser gets it again; any other one is refused.
//!
//! Each step is authorized by a `StepToken`: first the link, then the OAuth `state`. The token
//! gives the key that decrypts the login's content (`Pending`), and that key gives the token for
//! the next step. The last token is the *confirmation*, which the browser takes to the app or the
//! operator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::command::{AdvanceLogin, Command};
use evermint_core::connector::login::{Login, LoginStage};
use evermint_core::id::Name;
use evermint_core::login_material::LoginMaterial;
use evermint_core::profile::connection::RefusedValue;
use evermint_core::profile::login::{ExpectedIssuer, ValueSource, setting};
use evermint_proto::reason::Reason;
use evermint_seal::LoginKey;
use url::Url;
use url::form_urlencoded::Serializer;
use zeroize::Zeroizing;

use super::address::is_loopback;
use super::steps::{Pending, StartPage, StepToken, Target, invalid};
use super::{CALLBACK, PAGES};
use crate::error::{self, Error};
use crate::operations::Operations;

/// Maximum length of an authorization code, in bytes. With the other parameters, it has to fit into
/// one item of material.
const CODE_MAX: usize = 6_000;

/// The parameters of the issuer's redirect.
pub(crate) type Redirect = BTreeMap<String, String>;

/// What a link leads to.
pub(crate) enum Opening {
    /// The issuer's page. The link now belongs to this browser.
    Issuer(Url),
    /// A page that says what is asked for. The link is not used up.
    Start(Invitation),
}

/// The content of the start page. The link previews of chat programs get that page too, so it does
/// not name the user.
pub(crate) struct Invitation {
    pub(crate) target: Name,
    /// The name of the service, or else the host of its login page.
    pub(crate) service: String,
    pub(crate) scopes: Vec<String>,
    pub(crate) time_left: Duration,
}

/// Where a login ends.
pub(crate) enum Ending {
    /// At the return address, with the confirmation or the error.
    Return(Url),
    /// At a page that shows the confirmation for this connector or provider.
    Show(Name, String),
    /// At a page that shows this error code of the issuer.
    Denied(String),
}

impl Operations {
    /// The redirect URI to register at issuers, if the replica knows it.
    pub(crate) fn redirect_uri(&self) -> Option<String> {
        self.page_url(CALLBACK).ok()
    }

    /// The URL of a page for browsers.
    pub(crate) fn page_url(&self, page: &str) -> Result<String, Error> {
        let loopback_address = || {
            let state = self.state();
            let address = &state.replicas.get(&self.replica.id())?.api_address;
            is_loopback(&Url::parse(address).ok()?).then(|| address.clone())
        };
        let public = self
            .login
            .public_url
            .clone()
            .or_else(loopback_address)
            .ok_or_else(|| {
                let message = "the replica has no address for logins; set login.public_url to the \
                           https URL at which browsers reach its API";
                error::new(Reason::NoPublicUrl, message)
            })?;
        Ok([public.trim_end_matches('/'), PAGES, page].concat())
    }

    /// The name of the service at which a user logs in. A page that does not come from the profile
    /// can belong to anybody, so it is named by its host.
    fn service_name(&self, login: &Login, page: &Url) -> String {
        let state = self.state();
        let from_profile = || {
            let target = state.provider_named(&login.workspace, &login.target)?;
            let found = self.profile_of(target)?;
            let profile = found.profile();
            let spec = profile.spec_of(state.sole_credential(target)?)?;

            let is_its_page = !spec.authorization_endpoint.is_empty()
                && !target.config.contains_key(setting::PAGE);
            (is_its_page && target.is_connector()).then(|| profile.display_name.clone())
        };
        let name = from_profile().filter(|name| !name.is_empty());
        name.unwrap_or_else(|| page.host_str().unwrap_or_default().to_owned())
    }

    /// Opens a link in the browser whose cookie is `browser`, and returns the issuer's page.
    ///
    /// The request gets the start page instead if the link's own [`StartPage`] is at least
    /// `stops_at`. With `None`, it never does.
    pub(crate) async fn open_link(
        &self,
        link: &StepToken,
        browser: &[u8],
        stops_at: Option<StartPage>,
    ) -> Result<Opening, Error> {
        let login = self.find_login(link).await?;
        let key = self.login_key(link, LoginStage::Created, browser)?;
        let state = next_token(link, &key);
        let next_key = self.login_key(&state, LoginStage::Opened, browser)?;
        let pending = match Pending::open(&login, &key) {
            Some(pending) if stops_at.is_some_and(|least| least <= pending.choices.start) => {
                return Ok(Opening::Start(Invitation {
                    target: login.target.clone(),
                    service: self.service_name(&login, &parse(&pending.page)?),
                    scopes: pending.scopes.clone(),
                    time_left: login.id.link_ends_at.since(self.replica.now()),
                }));
            }
            Some(pending) => {
                self.advance(&login, Some(pending.seal(&next_key)?)).await?;
                pending
            }
            // The link is already opened. Only the same browser has the key to repeat the step.
            None => Pending::open(&login, &next_key).ok_or_else(invalid)?,
        };

        let mut page = parse(&pending.page)?;
        page.query_pairs_mut().append_pair("state", &state.text());
        if pending.uses_pkce {
            let challenge = digest(&SHA256, verifier(&next_key).as_bytes());
            page.query_pairs_mut()
                .append_pair("code_challenge", &URL_SAFE_NO_PAD.encode(challenge))
                .append_pair("code_challenge_method", "S256");
        }
        Ok(Opening::Issuer(page))
    }

    /// Takes the issuer's redirect from the browser with this cookie.
    pub(crate) async fn receive_code(
        &self,
        state: &StepToken,
        browser: &[u8],
        redirect: &Redirect,
    ) -> Result<Ending, Error> {
        let login = self.find_login(state).await?;
        let key = self.login_key(state, LoginStage::Opened, browser)?;
        let confirmation = next_token(state, &key);
        let next_key = self.login_key(&confirmation, LoginStage::Returned, &[])?;
        let confirmed = LoginResult::Confirmation(confirmation.text());
        let Some(mut pending) = Pending::open(&login, &key) else {
            // The step is already done, so this is a repeated request.
            let pending = Pending::open(&login, &next_key).ok_or_else(invalid)?;
            return ending(&login, &pending, confirmed);
        };

        // Check the issuer before anything else, so that not even an error from another issuer is
        // shown.
        let issuer = ExpectedIssuer {
            id: pending.issuer.clone(),
            sends_iss: pending.requires_iss,
            endpoints: [pending.page.clone(), pending.client.0.clone()],
        };
        if let Err(problem) = issuer.check(redirect.get("iss").map(String::as_str)) {
            return self.discard(&login, problem).await;
        }
        if let Some(code) = redirect.get("error") {
            self.advance(&login, None).await?;
            return ending(&login, &pending, LoginResult::IssuerError(error_code(code)));
        }
        if let Err(problem) = take_code(&mut pending, redirect, &verifier(&key)) {
            return self.discard(&login, &problem.to_string()).await;
        }

        self.advance(&login, Some(pending.seal(&next_key)?)).await?;
        ending(&login, &pending, confirmed)
    }

    /// The login of a token, as the leader has it. The token is not checked yet.
    async fn find_login(&self, token: &StepToken) -> Result<Arc<Login>, Error> {
        let state = self.replica.read(true).await?;
        let login = state.logins.get(&token.id);
        let login =
            login.filter(|login| !self.state().has_login_expired(login, self.replica.now()));
        login.cloned().ok_or_else(invalid)
    }

    /// Takes the next step, or with `None` ends the login. The secret of the step authorizes this.
    async fn advance(&self, login: &Login, sealed: Option<Vec<u8>>) -> Result<(), Error> {
        let command = Command::AdvanceLogin(AdvanceLogin::new(login.id, login.stage, sealed));
        let answer = self.ports.proposer.propose(command).await?;
        answer.outcome.map(drop).map_err(|_| invalid())
    }

    /// Removes a login that cannot continue, and fails with `problem`.
    async fn discard(&self, login: &Login, problem: &str) -> Result<Ending, Error> {
        self.advance(login, None).await?;
        let message = format!("the login was discarded: {problem}");
        Err(error::new(Reason::LoginFailed, message))
    }
}

fn next_token(token: &StepToken, key: &LoginKey) -> StepToken {
    StepToken {
        id: token.id,
        secret: Zeroizing::new(*key.next_secret()),
    }
}

/// The PKCE verifier of an opened login. The issuer gets it, so it must not reveal the
/// confirmation.
fn verifier(opened: &LoginKey) -> Zeroizing<String> {
    let input = Zeroizing::new([&b"verifier"[..], &opened.next_secret()[..]].concat());
    Zeroizing::new(URL_SAFE_NO_PAD.encode(digest(&SHA256, &input)))
}

/// Why the issuer's redirect cannot complete a login.
#[derive(Debug, thiserror::Error)]
enum UnusableRedirect {
    #[error("the redirect has no usable code")]
    NoCode,
    #[error(transparent)]
    InvalidValue(#[from] RefusedValue),
}

/// Stores the parameters of the token request, and the values of the connection that the redirect
/// has.
fn take_code(
    pending: &mut Pending,
    redirect: &Redirect,
    verifier: &str,
) -> Result<(), UnusableRedirect> {
    let code = redirect.get("code");
    let code = code.filter(|code| (1..=CODE_MAX).contains(&code.len()));
    let mut form = Serializer::new(String::new());
    form.append_pair("code", code.ok_or(UnusableRedirect::NoCode)?)
        .append_pair("redirect_uri", &pending.redirect_uri);
    if pending.uses_pkce {
        form.append_pair("code_verifier", verifier);
    }
    let code = LoginMaterial::Code(form.finish().into()).encode();
    code.expose_str()
        .unwrap_or_default()
        .clone_into(&mut pending.code);

    let values = &mut pending.deferred.values;
    for wanted in values
        .wanted
        .extract_if(.., |w| w.value.source == ValueSource::Redirect)
    {
        let found = redirect.get(&wanted.value.field).filter(|v| !v.is_empty());
        let value = wanted.setting(&Vec::from_iter(found.cloned()))?;
        values.known.extend(value.map(|value| (wanted.name, value)));
    }
    Ok(())
}

/// The issuer's error code if it is safe to show, and otherwise a general one.
fn error_code(code: &str) -> String {
    let is_plain = code.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if is_plain && (1..=64).contains(&code.len()) {
        code.to_owned()
    } else {
        "login_failed".to_owned()
    }
}

/// What the browser takes away from a login.
enum LoginResult {
    /// The token with which the app or the operator confirms the login.
    Confirmation(String),
    /// The error code of the issuer.
    IssuerError(String),
}

/// Decides where the browser goes with `result`: to the login's return address, or else to a page
/// that shows it.
fn ending(login: &Login, pending: &Pending, result: LoginResult) -> Result<Ending, Error> {
    let Some(address) = &pending.return_to else {
        return Ok(match result {
            LoginResult::Confirmation(confirmation) => {
                Ending::Show(login.target.clone(), confirmation)
            }
            LoginResult::IssuerError(code) => Ending::Denied(code),
        });
    };

    let kind = match pending.target {
        Target::Connection { .. } => "connector",
        Target::Provider { .. } => "provider",
    };
    let (name, value) = match &result {
        LoginResult::Confirmation(confirmation) => ("confirmation", confirmation),
        LoginResult::IssuerError(code) => ("error", code),
    };

    // Keep the query of the return address, except for the parameters that are set here.
    let given = parse(address)?;
    let mut url = parse(address)?;
    let reserved = [kind, "confirmation", "error"];
    url.query_pairs_mut()
        .clear()
        .extend_pairs(
            given
                .query_pairs()
                .filter(|(name, _)| !reserved.contains(&&**name)),
        )
        .append_pair(kind, login.target.as_str())
        .append_pair(name, value);
    Ok(Ending::Return(url))
}

fn parse(url: &str) -> Result<Url, Error> {
    Url::parse(url).map_err(|_| error::internal("a stored login has an invalid URL"))
}

//! The pages that sign a user in and out, either with a pasted token or through the OpenID
//! provider.
//!
//! Both ways end in `enter`, which checks the credentials with an API call and then starts a
//! session.

use std::net::SocketAddr;
use std::time::Duration;

use askama::Template;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Router};
use evermint_gateway::{LocalClient, LocalLogin};
use evermint_proto::v1;
use serde::Deserialize;

use crate::html::{Frame, html, link};
use crate::site::openid::{LOGIN_TIME, RETURN, START};
use crate::site::{Console, Site};
use crate::visit::{Refusal, call};

/// Maximum size of the form with a token, in bytes.
const FORM_MAX: usize = 24 * 1024;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/login", get(ask).post(log_in))
        .route(START, get(start))
        .route(RETURN, get(finish))
        .route("/logout", post(log_out))
        .layer(DefaultBodyLimit::max(FORM_MAX))
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage {
    frame: Frame,
    problem: Option<String>,
    /// The OpenID provider: its name, and the link to its login page.
    provider: Option<(String, String)>,
    /// The page after the login.
    to: String,
}

/// The page to show after a login.
#[derive(Deserialize)]
struct AfterLogin {
    #[serde(default)]
    to: String,
}

#[derive(Deserialize)]
struct TokenForm {
    token: String,
    #[serde(default)]
    to: String,
}

/// The page for logins, with the problem of the last one.
fn page(console: &Console, to: String, problem: Option<&str>) -> Response {
    let provider = console.replica().ok().and_then(|r| r.openid.as_ref());
    let page = html(&LoginPage {
        frame: Frame::bare("Sign in"),
        problem: problem.map(str::to_owned),
        provider: provider.map(|provider| (provider.name(), link(START, &[("to", &to)]))),
        to,
    });
    match problem {
        Some(_) => (StatusCode::UNAUTHORIZED, page).into_response(),
        None => page,
    }
}

/// Begins a session if the API accepts the login, and shows the page `to`.
async fn enter(
    console: &Console,
    address: SocketAddr,
    headers: &HeaderMap,
    login: LocalLogin,
    to: String,
) -> Result<Response, Refusal> {
    let api = &console.replica()?.api;
    let client = LocalClient {
        address,
        login: Some(login.clone()),
    };
    let status = v1::GetClusterStatusRequest::default();
    if let Err(refused) = call(api.connect(client.clone())?, status).await {
        return Ok(page(console, to, Some(refused.message())));
    }

    let user = api.identify(&client).await?.to_string();
    let cookie = console.sessions.begin(headers, user, login);
    let page = console.scheme.here(headers, &to)?;
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(page.as_str())).into_response())
}

async fn ask(State(console): State<Site>, Query(AfterLogin { to }): Query<AfterLogin>) -> Response {
    page(&console, to, None)
}

async fn log_in(
    State(console): State<Site>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Form(TokenForm { token, to }): Form<TokenForm>,
) -> Result<Response, Refusal> {
    let bearer = format!("Bearer {}", token.trim());
    let Ok(mut authorization) = HeaderValue::from_bytes(bearer.as_bytes()) else {
        let problem = "this is not a token: it has control characters";
        return Ok(page(&console, to, Some(problem)));
    };
    authorization.set_sensitive(true);
    let login = LocalLogin::Header(authorization);
    enter(&console, address, &headers, login, to).await
}

async fn log_out(State(console): State<Site>, headers: HeaderMap) -> Response {
    console.sessions.end(&headers);
    Redirect::to("/login").into_response()
}

/// The name of the cookie that ties a login at the OpenID provider to the browser that started it.
fn cookie_name(state: &str) -> String {
    format!("evermint-login-{state}")
}

/// Sends the browser to the login page of the OpenID provider.
async fn start(
    State(console): State<Site>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Query(AfterLogin { to }): Query<AfterLogin>,
) -> Result<Response, Refusal> {
    let Some(provider) = &console.replica()?.openid else {
        return Ok(Redirect::to("/login").into_response());
    };
    let scheme = console.scheme;
    let begun = provider.begin(scheme.here(&headers, RETURN)?, to.clone());
    let (url, begun) = match begun.await {
        Ok(begun) => begun,
        Err(problem) => {
            tracing::warn!(problem, "cannot start a sign-in at the OpenID provider");
            return Ok(page(&console, to, Some(&problem)));
        }
    };

    let state = begun.login.state().to_owned();
    let cookie = scheme.set_cookie(&cookie_name(&state), "1", Some(LOGIN_TIME));
    let network = evermint_tls::network(address.ip()).to_string();
    console.logins.insert(state, network, begun);
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response())
}

/// Receives the browser from the OpenID provider.
async fn finish(
    State(console): State<Site>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Refusal> {
    let (replica, scheme) = (console.replica()?, console.scheme);
    let redirected = scheme.here(&headers, &uri.to_string())?;
    let state = redirected.query_pairs().find(|(name, _)| name == "state");
    let state = state.map(|(_, state)| state.into_owned());
    let state = state.unwrap_or_default();
    let cookie_name = cookie_name(&state);

    // Only the browser with the cookie can finish the login, and removing it makes it single-use.
    let begun = scheme.cookie(&headers, &cookie_name);
    let begun = begun.and_then(|_| console.logins.remove(&state));
    let (Some(provider), Some(begun)) = (&replica.openid, begun) else {
        let problem = "this sign-in has expired, or was started in another browser; sign in again";
        return Ok(page(&console, String::new(), Some(problem)));
    };

    let login = provider.finish(&replica.minter, &replica.api, &begun, &redirected);
    let mut response = match login.await {
        Ok(login) => enter(&console, address, &headers, login, begun.to).await?,
        Err(problem) => {
            tracing::warn!(problem, "a sign-in at the OpenID provider failed");
            page(&console, begun.to, Some(&problem))
        }
    };

    let ended = scheme.set_cookie(&cookie_name, "", Some(Duration::ZERO));
    if let Ok(ended) = HeaderValue::try_from(ended) {
        response.headers_mut().append(header::SET_COOKIE, ended);
    }
    Ok(response)
}

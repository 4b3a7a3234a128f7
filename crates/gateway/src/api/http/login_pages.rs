//! The requests of [hosted logins](crate::operations::login): `/connect/LINK` and
//! `/connect/callback`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::IntoResponse;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::connector::login::{LOGIN_TIME, LoginId};
use evermint_proto::reason::Reason;
use tokio::time::Instant;
use tonic::Code;
use url::form_urlencoded;
use zeroize::Zeroizing;

use super::login_view::View;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::login::app::App;
use crate::operations::login::browser::{Ending, Opening, Redirect};
use crate::operations::login::steps::{StartPage, StepToken, random};
use crate::operations::login::{CALLBACK, PAGES};
use crate::transport::http::HttpServer;

/// How long a page waits for a leader before it asks the browser to try again.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// Delay between its attempts.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// Longest lifetime of a link.
pub(crate) const LINK_TTL_MAX: Duration = Duration::from_secs(3_600);

/// Parts of the `user-agent` of programs that fetch links for a preview or an index.
const PREVIEWERS: [&str; 7] = [
    "bot",
    "preview",
    "crawl",
    "spider",
    "externalhit",
    "embed",
    "whatsapp",
];

/// Beginnings of the `user-agent` of HTTP libraries, with which scripts go through a login.
const LIBRARIES: [&str; 11] = [
    "curl/",
    "wget/",
    "python",
    "node",
    "undici",
    "axios/",
    "go-http-client/",
    "okhttp/",
    "java",
    "reqwest",
    "ruby",
];

/// Answers a request for a path below [`PAGES`].
pub(crate) async fn answer(server: Arc<HttpServer>, request: Request) -> Response {
    let exchange = server.begin("GET /connect", &request);
    let (head, _) = request.into_parts();
    let mut visit = Visit {
        operations: &server.operations,
        head: &head,
        view: View::default(),
        set_cookie: None,
    };
    let page = head.uri.path().strip_prefix(PAGES).unwrap_or_default();
    let result = match (&head.method, page) {
        (&Method::HEAD, _) => Ok(visit.view.notice(StatusCode::OK, "Log in")),
        // A browser discards this answer, and asks again when the user follows the link.
        _ if head.headers.contains_key("sec-purpose") => Ok(visit
            .view
            .notice(StatusCode::SERVICE_UNAVAILABLE, "Open the link again")),
        (&Method::GET, CALLBACK) => callback(&mut visit).await,
        (&Method::GET | &Method::POST, link) if link != CALLBACK => open(&mut visit, link).await,
        _ => {
            let refused = visit.view.notice(
                StatusCode::METHOD_NOT_ALLOWED,
                "Open this page in a browser",
            );
            let allowed = if page == CALLBACK {
                "GET, HEAD"
            } else {
                "GET, HEAD, POST"
            };
            Ok(([(header::ALLOW, allowed)], refused).into_response())
        }
    };

    let mut response = exchange.end(result, |error| {
        if is_temporary(error) {
            visit.view.busy()
        } else {
            visit.view.failed(error)
        }
    });
    if let Some(cookie) = visit
        .set_cookie
        .and_then(|text| HeaderValue::try_from(text).ok())
    {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

/// One request, with the app and the cookie that its response gets even after an error.
struct Visit<'a> {
    operations: &'a Operations,
    head: &'a Parts,
    view: View,
    set_cookie: Option<String>,
}

/// The least [`StartPage`] setting for which this request gets the start page instead of the
/// redirect, or `None` if it never does. Opening a link consumes it, which the preview of a chat
/// program must not do.
fn stops_at(head: &Parts) -> Option<StartPage> {
    let text = |name| {
        head.headers
            .get(name)
            .map_or_default(|value| String::from_utf8_lossy(value.as_bytes()).to_lowercase())
    };
    let agent = text("user-agent");
    let is_script = agent.is_empty() || LIBRARIES.iter().any(|name| agent.starts_with(name));
    let is_navigation =
        text("sec-fetch-mode") == "navigate" && matches!(&*text("sec-fetch-dest"), "" | "document");

    if head.method == Method::POST {
        None
    } else if PREVIEWERS.iter().any(|word| agent.contains(word)) || !(is_script || is_navigation) {
        Some(StartPage::ForPreviews)
    } else if text("sec-fetch-site") == "none" {
        Some(StartPage::UnlessRedirected)
    } else {
        Some(StartPage::Always)
    }
}

/// Handles the opening of a link: redirects to the issuer, or shows the start page.
async fn open(visit: &mut Visit<'_>, link: &str) -> Result<Response, Error> {
    let operations = visit.operations;
    let head = visit.head;
    let link = StepToken::parse(link)?;
    let cookie = Cookie::for_login(operations, link.id);
    let browser = match cookie.read(head) {
        Some(known) => known,
        None => random()?,
    };
    let opened = with_leader(|| operations.open_link(&link, &*browser, stops_at(head))).await;
    visit.view.app = App::for_login(&operations.replica.latest(), link.id);

    // The link may have been opened although the answer of the leader is lost. The start page sets
    // the cookie too, so that its button can be pressed twice.
    if opened.as_ref().err().is_none_or(is_temporary) {
        visit.set_cookie = Some(cookie.header(&*browser, LINK_TTL_MAX + LOGIN_TIME));
    }

    Ok(match opened? {
        Opening::Issuer(url) => visit.view.redirect(&url),
        Opening::Start(invitation) => visit.view.start(&invitation),
    })
}

/// Handles the issuer's redirect back to the cluster.
async fn callback(visit: &mut Visit<'_>) -> Result<Response, Error> {
    let operations = visit.operations;
    let head = visit.head;
    let mut parameters = Redirect::new();
    let query = head.uri.query().unwrap_or_default();
    for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
        // RFC 6749 §3.1. With two values, the check and the use could see different ones.
        if parameters.insert(name, value).is_some() {
            let message = "the redirect has a parameter twice";
            return Err(error::new(Reason::LoginFailed, message));
        }
    }

    let state = StepToken::parse(parameters.get("state").map_or("", String::as_str))?;
    visit.view.app = App::for_login(&operations.replica.latest(), state.id);
    let cookie = Cookie::for_login(operations, state.id);
    let browser = cookie.read(head).ok_or_else(|| {
        let message = "this authorization has expired, was already completed, or did not begin \
                       in this browser; allow cookies for this site, and ask for a new link";
        error::new(Reason::LinkInvalid, message)
    })?;
    let ending = match with_leader(|| operations.receive_code(&state, &*browser, &parameters)).await
    {
        // A reload: the first request has removed the login.
        Err(error) if error.reason == Reason::LinkInvalid && parameters.contains_key("error") => {
            return Ok(visit.view.denied(None));
        }
        ending => ending?,
    };

    // The cookie is kept, so that a reload shows the same page.
    visit.set_cookie = Some(cookie.header(&*browser, LOGIN_TIME));
    Ok(match ending {
        Ending::Return(url) => visit.view.redirect(&url),
        Ending::Show(name, text) => {
            let time_left = (state.id.link_ends_at + LOGIN_TIME).since(operations.replica.now());
            visit.view.confirmation(&name, &text, time_left)
        }
        Ending::Denied(code) => visit.view.denied(Some(&code)),
    })
}

/// Repeats a step while the cluster elects a leader. The user would otherwise have to log in again.
async fn with_leader<T, F>(step: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let until = Instant::now() + LEADER_WAIT;
    loop {
        match step().await {
            Err(error) if is_temporary(&error) && Instant::now() < until => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

fn is_temporary(error: &Error) -> bool {
    matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// The cookie that binds one login to its browser.
struct Cookie {
    name: String,
    is_secure: bool,
}

impl Cookie {
    fn for_login(operations: &Operations, login: LoginId) -> Self {
        let is_secure = operations
            .redirect_uri()
            .is_none_or(|uri| !uri.starts_with("http:"));
        // Other hosts of the domain cannot set a cookie with this prefix.
        let prefix = if is_secure { "__Host-" } else { "" };
        let name = format!("{prefix}evermint-login-{:x}", login.random);
        Self { name, is_secure }
    }

    fn read(&self, head: &Parts) -> Option<Zeroizing<[u8; 32]>> {
        let headers = head.headers.get_all(header::COOKIE).iter();
        let mut pairs = headers.flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
        let value = pairs.find_map(|pair| {
            let rest = pair.trim_ascii().strip_prefix(self.name.as_bytes())?;
            rest.strip_prefix(b"=")
        })?;
        let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(value).ok()?);
        bytes.as_slice().try_into().ok().map(Zeroizing::new)
    }

    /// With `Lax`, the browser sends it when the issuer redirects it back.
    fn header(&self, browser: &[u8], lifetime: Duration) -> String {
        let value = URL_SAFE_NO_PAD.encode(browser);
        let name = &self.name;
        let secs = lifetime.as_secs();
        let secure = if self.is_secure { "; Secure" } else { "" };
        format!("{name}={value}; Max-Age={secs}; Path=/; HttpOnly; SameSite=Lax{secure}")
    }
}

//! The pages of [hosted logins](crate::operations::login): `GET /connect/LINK` and `GET /connect/callback`. They need no
//! script and no other file, and show nothing that a caller or an issuer has chosen, except for a checked error code.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::connector::login::{LOGIN_TIME, LoginId};
use evermint_core::secret::Secret;
use tokio::time::Instant;
use tonic::Code;
use url::{Url, form_urlencoded};
use zeroize::Zeroizing;

use super::response;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::login::browser::{Ending, Redirect};
use crate::operations::login::steps::{StepToken, random};
use crate::operations::login::{CALLBACK, PAGES};
use crate::reason::Reason;
use crate::transport::http::HttpServer;

/// How long a page waits for a leader before it asks the browser to try again.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// Delay between its attempts.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// Longest lifetime of a link.
pub(crate) const LINK_TTL_MAX: Duration = Duration::from_secs(3_600);

const STYLE: &str = ":root{color-scheme:light dark}body{font:1rem/1.5 system-ui,sans-serif;max-width:34rem;margin:12vh auto;padding:0 1rem}\
h1{font-size:1.4rem}code{display:block;padding:.75rem;border:1px solid #8888;border-radius:.4rem;overflow-wrap:anywhere;user-select:all}";

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// Answers a request for a path below [`PAGES`].
pub(crate) async fn answer(server: Arc<HttpServer>, request: Request) -> Response {
    let exchange = server.begin("GET /connect", &request);
    let (head, _) = request.into_parts();
    let mut cookie = None;
    let result = match head.uri.path().strip_prefix(PAGES).unwrap_or_default() {
        _ if head.method == Method::HEAD => Ok(page(StatusCode::OK, "Log in", "")),
        _ if head.method != Method::GET => {
            let mut refused = page(
                StatusCode::METHOD_NOT_ALLOWED,
                "Open this page in a browser",
                "",
            );
            refused
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            Ok(refused)
        }
        // A browser discards this answer, and asks again when the user follows the link.
        _ if head.headers.contains_key("sec-purpose") => Ok(page(
            StatusCode::SERVICE_UNAVAILABLE,
            "Open the link again",
            "",
        )),
        CALLBACK => callback(&server.operations, &head, &mut cookie).await,
        link => open(&server.operations, link, &head, &mut cookie).await,
    };
    let mut response = exchange.end(result, refuse);
    if let Some(cookie) = cookie.and_then(|text: String| HeaderValue::try_from(text).ok()) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

async fn open(
    operations: &Operations,
    link: &str,
    head: &Parts,
    set_cookie: &mut Option<String>,
) -> Result<Response, Error> {
    let link = StepToken::parse(link)?;
    let cookie = Cookie::of(operations, link.id);
    let browser = match cookie.read(head) {
        Some(known) => known,
        None => random()?,
    };
    let opened = with_leader(|| operations.open_link(&link, &*browser)).await;
    // The link may have been opened although the answer of the leader is lost.
    if opened.as_ref().err().is_none_or(is_passing) {
        let value = URL_SAFE_NO_PAD.encode(*browser);
        *set_cookie = Some(cookie.header(&value, LINK_TTL_MAX + LOGIN_TIME));
    }
    Ok(redirect(&opened?))
}

async fn callback(
    operations: &Operations,
    head: &Parts,
    set_cookie: &mut Option<String>,
) -> Result<Response, Error> {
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
    let cookie = Cookie::of(operations, state.id);
    let browser = cookie.read(head).ok_or_else(|| {
        let message = "this login has ended, or did not begin in this browser; allow cookies for this site, and ask for a new link";
        error::new(Reason::LinkInvalid, message)
    })?;
    let ending = with_leader(|| operations.receive_code(&state, &*browser, &parameters)).await?;
    *set_cookie = Some(cookie.header("", Duration::ZERO));
    Ok(match ending {
        Ending::Return(url) => redirect(&url),
        Ending::Show(name, confirmation) => {
            let body = format!(
                "<p>To connect your account to <b>{}</b>, enter this confirmation where you asked for the link.</p>\
                 <code id=\"confirmation\">{confirmation}</code>\
                 <p>If somebody else sent you the link, close this page. Whoever gets the confirmation from you can use your account.</p>",
                escaped(name.as_str())
            );
            page(StatusCode::OK, "One more step", &body)
        }
        Ending::Denied(code) => {
            let body = format!("<p>The service answered <b>{}</b>.</p>", escaped(&code));
            page(StatusCode::FORBIDDEN, "Nothing was connected", &body)
        }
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
            Err(error) if is_passing(&error) && Instant::now() < until => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

fn is_passing(error: &Error) -> bool {
    matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// The cookie that binds one login to its browser.
struct Cookie {
    name: String,
    is_secure: bool,
}

impl Cookie {
    fn of(operations: &Operations, login: LoginId) -> Self {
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
    fn header(&self, value: &str, lifetime: Duration) -> String {
        let (name, secs) = (&self.name, lifetime.as_secs());
        let secure = if self.is_secure { "; Secure" } else { "" };
        format!("{name}={value}; Max-Age={secs}; Path=/; HttpOnly; SameSite=Lax{secure}")
    }
}

fn refuse(error: &Error) -> Response {
    if is_passing(error) {
        let body = "<p>The server is busy. This page reloads by itself.</p>";
        let mut response = page(StatusCode::SERVICE_UNAVAILABLE, "One moment", body);
        for name in [header::REFRESH, header::RETRY_AFTER] {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static("2"));
        }
        return response;
    }
    let status = match error.code() {
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    };
    let mut sentence = escaped(&error.message);
    if let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    page(
        status,
        "Nothing was connected",
        &format!("<p>{sentence}.</p>"),
    )
}

fn redirect(to: &Url) -> Response {
    let mut response = page(StatusCode::SEE_OTHER, "Log in", "");
    if let Ok(location) = HeaderValue::from_str(to.as_str()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// `title` and `body` are HTML.
fn page(status: StatusCode, title: &'static str, body: &str) -> Response {
    let html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style><main><h1>{title}</h1>{body}</main></html>"
    );
    let kind = HeaderValue::from_static("text/html; charset=utf-8");
    let mut response = response::secret(status, kind, Secret::from(html));
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        // The address of each page contains a secret.
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (HeaderName::from_static("x-robots-tag"), "noindex"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

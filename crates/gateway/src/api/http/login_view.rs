//! The pages of hosted logins, for the customers of an app. They need no script and no other file.

use std::time::Duration;

use askama::Template;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use axum::response::Response;
use evermint_core::id::Name;
use evermint_core::secret::Secret;
use evermint_proto::reason::Reason;
use tonic::Code;
use url::Url;

use super::response;
use crate::error::Error;
use crate::operations::login::app::App;
use crate::operations::login::browser::Invitation;

const STYLE: &str = include_str!("login_view.css");

/// The content security policy. It has no `form-action`, which browsers would apply to each
/// redirect of the issuer.
const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'";

#[derive(Template)]
#[template(path = "login.html")]
struct Page<'a> {
    app: Option<&'a App>,
    title: &'a str,
    content: Content<'a>,
}

impl Page<'_> {
    fn connect_url(&self) -> Option<&Url> {
        self.app?.connect_url.as_ref()
    }
}

enum Content<'a> {
    Start {
        name: &'a str,
        service: &'a str,
        scopes: Vec<Scope<'a>>,
        time_left: String,
    },
    Confirmation {
        name: &'a str,
        code: &'a str,
        time_left: String,
    },
    Failure {
        summary: &'a str,
        detail: Option<String>,
    },
    Busy,
    TitleOnly,
}

struct Scope<'a> {
    id: &'a str,
    meaning: Option<&'a str>,
}

/// Writes the pages of one login.
#[derive(Default)]
pub(super) struct View {
    pub(super) app: Option<App>,
}

impl View {
    pub(super) fn start(&self, invitation: &Invitation) -> Response {
        let content = Content::Start {
            name: self.name_or(&invitation.target),
            service: &invitation.service,
            scopes: invitation
                .scopes
                .iter()
                .map(|id| Scope {
                    id,
                    meaning: meaning_of(id),
                })
                .collect(),
            time_left: minutes(invitation.time_left),
        };
        self.page(StatusCode::OK, "Connect your account", content)
    }

    pub(super) fn confirmation(&self, target: &Name, text: &str, time_left: Duration) -> Response {
        let content = Content::Confirmation {
            name: self.name_or(target),
            code: text,
            time_left: minutes(time_left),
        };
        self.page(StatusCode::OK, "One more step", content)
    }

    /// `code` is the issuer's error.
    pub(super) fn denied(&self, code: Option<&str>) -> Response {
        let content = Content::Failure {
            summary: "The request for access was cancelled or declined.",
            detail: code.map(|code| format!("The service responded with {code}")),
        };
        self.page(StatusCode::FORBIDDEN, "Nothing was connected", content)
    }

    pub(super) fn failed(&self, error: &Error) -> Response {
        let status = match error.code() {
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };

        // The browser's back button also leads to a used link.
        let (title, summary) = match error.reason {
            Reason::LinkInvalid => (
                "This link no longer works",
                "If you have already connected your account, it stays connected. Otherwise, start again.",
            ),
            _ => (
                "Nothing was connected",
                "Something went wrong while connecting your account.",
            ),
        };

        let mut detail = error.message.to_string();
        if let Some(first) = detail.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        let detail = Some(detail);
        self.page(status, title, Content::Failure { summary, detail })
    }

    pub(super) fn busy(&self) -> Response {
        let page = self.page(StatusCode::SERVICE_UNAVAILABLE, "One moment", Content::Busy);
        ([(header::REFRESH, "2"), (header::RETRY_AFTER, "2")], page).into_response()
    }

    pub(super) fn redirect(&self, to: &Url) -> Response {
        let mut response = self.notice(StatusCode::SEE_OTHER, "Log in");
        if let Ok(location) = HeaderValue::from_str(to.as_str()) {
            response.headers_mut().insert(header::LOCATION, location);
        }
        response
    }

    pub(super) fn notice(&self, status: StatusCode, title: &'static str) -> Response {
        self.page(status, title, Content::TitleOnly)
    }

    fn name_or<'a>(&'a self, target: &'a Name) -> &'a str {
        self.app.as_ref().map_or(target.as_str(), |app| &app.name)
    }

    fn page(&self, status: StatusCode, title: &'static str, content: Content<'_>) -> Response {
        let page = Page {
            app: self.app.as_ref(),
            title,
            content,
        };
        let html = page.render().expect("the template only formats strings");

        let kind = HeaderValue::from_static("text/html; charset=utf-8");
        let headers = [
            (header::CONTENT_SECURITY_POLICY, POLICY),
            // The address of each page contains a secret.
            (header::REFERRER_POLICY, "no-referrer"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (HeaderName::from_static("x-robots-tag"), "noindex"),
        ];
        (headers, response::secret(status, kind, Secret::from(html))).into_response()
    }
}

/// Describes a scope for users. For a scope that is a URL, that is its last segment.
fn meaning_of(scope: &str) -> Option<&str> {
    match scope {
        "openid" => Some("Know who you are"),
        "email" => Some("See your email address"),
        "profile" => Some("See your basic profile"),
        "offline_access" | "offline.access" | "refresh_token" => {
            Some("Keep this access while you are away")
        }
        _ => scope
            .trim_end_matches('/')
            .rsplit('/')
            .next()
            .filter(|_| scope.contains("://")),
    }
}

fn minutes(time: Duration) -> String {
    match (time.as_secs() + 30) / 60 {
        0 => "less than a minute".to_owned(),
        1 => "a minute".to_owned(),
        minutes => format!("{minutes} minutes"),
    }
}

//! Shows a form, and runs its action only once, however often the browser sends it.
//!
//! A route for a form is built with `action` from two functions: one describes the `Form`, and the
//! other sends its submitted values, a `Typed`, to the API.
//!
//! A form that fails is shown again with its values, but without its secrets. One that succeeds
//! redirects to a page, so that a reload repeats nothing. While the user signs in again, or logs in
//! at an issuer, the values are kept as a *draft*. A form about an existing object carries a
//! *basis*, digests of what the user saw, and is refused if the object has changed since.

mod page;
mod typed;

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{MethodRouter, get};
use evermint_report::page::{Cell, Tone};
use futures::FutureExt as _;
use futures::future::BoxFuture;
pub(crate) use page::Form;
use page::digest;
use tonic::Status;
pub(crate) use typed::{Rejected, Typed, duration_text, pairs_text};

use crate::html::sheet::Sheet;
use crate::html::{Frame, html, link, onward};
use crate::site::Site;
use crate::site::expiring::new_id;
use crate::site::memory::{DRAFT_KEPT, Outcome};
pub(crate) use crate::site::memory::{Draft, NewSecret};
use crate::visit::{Refusal, Visit, http_status};

/// The path of the page with a new secret.
pub(crate) const SECRET: &str = "/secret";

/// Maximum size of a form, in bytes.
const BODY_MAX: usize = 256 * 1024;
/// The same for a browser whose session is unknown, as after a restart. Anybody can pose as one.
const SIGNED_OUT_BODY_MAX: usize = 16 * 1024;
/// Time in which a form has to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a form.
pub(crate) enum Done {
    /// Shows this page of the console with this note.
    Page(String, String),
    /// Shows a secret once.
    Secret(NewSecret),
    /// Sends the browser to this URL of another site.
    Leave(String),
}

impl Done {
    /// Shows the page of the form's object with a note.
    pub(crate) fn back(visit: &Visit, note: impl Into<String>) -> Self {
        Self::Page(visit.object_page(), note.into())
    }
}

/// Adds the warnings of an answer to the note about it.
pub(crate) fn with_warnings(visit: &Visit, note: &str, warnings: &[String]) -> String {
    let target = visit.target();
    let add = |note, warning: &String| format!("{note} Warning: {}.", target.complete(warning));
    warnings.iter().fold(note.to_owned(), add)
}

type Show = dyn Fn(Visit) -> BoxFuture<'static, Result<Form, Status>> + Send + Sync;
type Run = dyn Fn(Visit, Typed) -> BoxFuture<'static, Result<Done, Rejected>> + Send + Sync;

struct Action {
    form: Box<Show>,
    run: Box<Run>,
}

/// The handlers of a form: `form` describes it, and `run` gets its values.
pub(crate) fn action<F, R>(
    form: impl Fn(Visit) -> F + Send + Sync + 'static,
    run: impl Fn(Visit, Typed) -> R + Send + Sync + 'static,
) -> MethodRouter<Site>
where
    F: Future<Output = Result<Form, Status>> + Send + 'static,
    R: Future<Output = Result<Done, Rejected>> + Send + 'static,
{
    handlers(Arc::new(Action {
        form: Box::new(move |visit| form(visit).boxed()),
        run: Box::new(move |visit, typed| run(visit, typed).boxed()),
    }))
}

fn handlers(action: Arc<Action>) -> MethodRouter<Site> {
    let shown = Arc::clone(&action);
    get(move |visit, headers| show(shown, visit, headers))
        .post(move |State(site), request, body| submit(action, site, request, body))
}

async fn show(action: Arc<Action>, visit: Visit, headers: HeaderMap) -> Result<Response, Refusal> {
    let mut form = (action.form)(visit.clone()).await?.with_basis();
    if !form.is_allowed {
        let workspace = &visit.workspace;
        let problem = format!("your roles do not allow this in workspace {workspace}");
        return Err(Status::permission_denied(problem).into());
    }

    let (site, id) = (&visit.site, visit.param("draft"));
    if site.scheme.cookie(&headers, &draft_cookie(id)).is_some()
        && let Some(draft) = site.forms.drafts.remove(id)
    {
        let typed = Typed::parse(draft.values.as_bytes());
        form.fill(&typed);
        form.basis = typed.text("basis");
        form.problem = draft.problem;
    }
    Ok(html(&form))
}

/// The name of the cookie that ties a draft to its browser. Without it, a link could present
/// somebody else's values as the user's own.
fn draft_cookie(id: &str) -> String {
    format!("evermint-draft-{id}")
}

/// Stores a draft, and sends the browser to the page that `next` returns for the URL of its form.
pub(crate) fn resume(
    site: &Site,
    owner: String,
    draft: Draft,
    next: impl FnOnce(String) -> String,
) -> Response {
    let page = draft.page.clone();
    let id = site.forms.drafts.add(owner, draft);
    let cookie = site
        .scheme
        .set_cookie(&draft_cookie(&id), "1", Some(DRAFT_KEPT));
    let next = next(link(&page, &[("draft", &id)]));
    ([(header::SET_COOKIE, cookie)], onward(&next)).into_response()
}

async fn read(body: Body, max: usize) -> Result<Bytes, Status> {
    let body = tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, max)).await;
    let problem = || {
        Status::invalid_argument(format!(
            "the form is larger than {} KiB, or did not arrive in time",
            max / 1024
        ))
    };
    body.ok().and_then(Result::ok).ok_or_else(problem)
}

async fn submit(
    action: Arc<Action>,
    site: Site,
    request: Parts,
    body: Body,
) -> Result<Response, Refusal> {
    let visit = match Visit::new(&request, &site).await {
        Err(Refusal::Login(login, page))
            if let Some(session) = site.sessions.id(&request.headers) =>
        {
            // Unknown sessions share one owner, so that their drafts displace no others.
            let (owner, max) = match site.sessions.login(&request.headers) {
                Some(_) => (session, BODY_MAX),
                None => (String::new(), SIGNED_OUT_BODY_MAX),
            };
            let Ok(body) = read(body, max).await else {
                return Err(Refusal::Login(login, page));
            };
            let draft = Draft {
                page,
                values: Typed::parse(&body).without_secrets(),
                problem: "your session had expired, so nothing was changed; send the form again"
                    .into(),
            };
            return Ok(resume(&site, owner, draft, |form| {
                link(login, &[("to", &form)])
            }));
        }
        visit => visit?,
    };

    let body = read(body, BODY_MAX).await?;
    let typed = Typed::parse(&body);

    // The hidden field `form` identifies one rendering of the form. Without it, the request is
    // never treated as a repetition.
    let body = if typed.is_on("form") {
        body
    } else {
        new_id().into()
    };
    let work = {
        let visit = visit.clone();
        async move { run(&action, visit, &typed).await }
    };
    once(visit, &body, work.boxed()).await
}

/// Runs `work` to completion, unless it has already succeeded for the same user, URL and body. Then
/// the earlier result is returned. The error of `work` is the page to show.
pub(crate) async fn once(
    visit: Visit,
    body: &[u8],
    work: BoxFuture<'static, Result<Done, Response>>,
) -> Result<Response, Refusal> {
    let (user, target) = (visit.caller.to_string(), visit.with(&[]));
    let key = digest(&[user.as_bytes(), target.as_bytes(), body]);
    let outcomes = &visit.site.forms.outcomes;
    let outcome = outcomes.get_or_insert(key, user, Arc::default());

    // After a double click, the browser cancels the first request and waits for the second. A
    // separate task lets the work finish anyway, and the lock makes the second request wait for its
    // result.
    let task = tokio::spawn(async move {
        let mut outcome = outcome.lock().await;
        let next = match outcome.clone() {
            Some(known) => known,
            None => match work.await {
                Ok(done) => outcome.insert(remember(&visit, done)).clone(),
                Err(page) => return page,
            },
        };
        match next {
            Outcome::Leave(url) => onward(&url),
            Outcome::Page(page) => Redirect::to(&page).into_response(),
        }
    });
    let failed = |_| Status::internal("the form failed; see the log of the replica");
    Ok(task.await.map_err(failed)?)
}

async fn describe(action: &Action, visit: &Visit) -> Result<Form, Response> {
    match (action.form)(visit.clone()).await {
        Ok(form) => Ok(form.with_basis()),
        Err(status) => Err(Refusal::from(status).into_response()),
    }
}

/// Runs a form. The error is the page to show instead, usually the form with its problem.
async fn run(action: &Action, mut visit: Visit, typed: &Typed) -> Result<Done, Response> {
    let mut form = describe(action, &visit).await?;
    if form.has_workspace && typed.is_on("workspace") {
        match typed.get("workspace").parse() {
            Ok(workspace) => visit = visit.in_workspace(workspace),
            Err(error) => {
                let rejected = Rejected::field("workspace", format!("is not valid: {error}"));
                return Err(rejection(form, &visit, typed, rejected));
            }
        }
        form = describe(action, &visit).await?;
    }

    // This button only loads the choices of the typed workspace, such as its providers.
    if typed.is_on("switch") {
        form.fill(typed);
        return Err(html(&form));
    }

    let values = typed.restricted_to(&form.fields);
    let mut required = form.fields.iter().filter(|field| field.is_required);
    let result = if typed.get("basis") != form.basis {
        let problem = "somebody has changed or replaced this since the form was shown, so nothing \
                       was changed; check the form, and send it again";
        Err(Status::aborted(problem).into())
    } else if let Some(field) = required.find(|field| !values.is_on(&field.name)) {
        Err(Rejected::field(&field.name, "must not be empty"))
    } else {
        // The API checks the role, and records its refusal.
        (action.run)(visit.clone(), values).await
    };

    result.map_err(|rejected| rejection(form, &visit, typed, rejected))
}

/// The form with the typed values and their problems.
fn rejection(mut form: Form, visit: &Visit, typed: &Typed, mut rejected: Rejected) -> Response {
    for error in &mut rejected.fields {
        error.problem = visit.target().complete(&error.problem);
    }

    let code = http_status(rejected.code);
    form.fill(typed);
    form.reject(rejected);
    (code, html(&form)).into_response()
}

/// Stores the note or the secret for the next page, and returns where the browser goes.
fn remember(visit: &Visit, done: Done) -> Outcome {
    let (memory, user) = (&visit.site.forms, visit.caller.to_string());
    match done {
        Done::Page(page, note) => {
            Outcome::Page(link(&page, &[("done", &memory.notes.add(user, note))]))
        }
        Done::Secret(secret) => {
            Outcome::Page(link(SECRET, &[("id", &memory.secrets.add(user, secret))]))
        }
        Done::Leave(url) => Outcome::Leave(url),
    }
}

#[derive(Template)]
#[template(path = "secret.html")]
struct SecretPage {
    frame: Frame,
    new: NewSecret,
}

/// Shows a new secret to the user who has asked for it, once.
pub(crate) async fn show_secret(visit: Visit) -> Response {
    let user = visit.caller.to_string();
    if let Some(new) = visit.site.forms.secrets.take(visit.param("id"), &user) {
        let frame = visit.frame(new.title.clone());
        return html(&SecretPage { frame, new });
    }
    let mut page = Sheet::new(visit.frame("The secret cannot be shown again"));
    let text = "A new secret is shown only once. If you have not saved it, create another one.";
    page.notices.push(Cell::new(text, Tone::Warn));
    (StatusCode::GONE, html(&page)).into_response()
}

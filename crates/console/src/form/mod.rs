//! Shows a form, and runs its action only once, however often the browser sends it.
//!
//! A route for a form is built with `action` from two functions: one describes the `Form`, and the
//! other sends its submitted values, a `Typed`, to the API.
//!
//! A form that fails is shown again with its values, but without its secrets. One that succeeds
//! redirects to a page, so that a reload repeats nothing. If the session has expired, the values
//! are kept as a *draft* while the user signs in again. A form about an existing object carries a
//! *basis*, a digest of what the user saw, and is refused if the object has changed since.

mod page;
mod typed;

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::extract::{Request, State};
use axum::http::StatusCode;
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
pub(crate) use crate::site::memory::NewSecret;
use crate::site::memory::Outcome;
use crate::visit::{Refusal, Visit, http_status};

/// The path of the page with a new secret.
pub(crate) const SECRET: &str = "/secret";

/// Maximum size of a form, in bytes.
const BODY_MAX: usize = 256 * 1024;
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
    get(move |visit: Visit| show(shown, visit))
        .post(move |State(site): State<Site>, request: Request| submit(action, site, request))
}

async fn show(action: Arc<Action>, visit: Visit) -> Result<Response, Refusal> {
    let mut form = (action.form)(visit.clone()).await?.with_basis();
    if !form.is_allowed {
        let workspace = &visit.workspace;
        let problem = format!("your roles do not allow this in workspace {workspace}");
        return Err(Status::permission_denied(problem).into());
    }
    if let Some(draft) = visit.site.forms.drafts.remove(visit.param("draft")) {
        form.fill(&draft);
        form.basis = draft.get("basis").cloned().unwrap_or_default();
        form.problem =
            "your session had expired, so nothing was changed; send the form again".into();
    }
    Ok(html(&form))
}

async fn submit(action: Arc<Action>, site: Site, request: Request) -> Result<Response, Refusal> {
    let (request, body) = request.into_parts();
    let visit = match Visit::new(&request, &site).await {
        // The body is read only if the browser has a session, even one whose token has expired.
        // Anonymous requests cannot make the replica store anything.
        Err(Refusal::Login(login)) if site.sessions.login(&request.headers).is_some() => Err(login),
        visit => Ok(visit?),
    };

    let body = tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, BODY_MAX)).await;
    let Ok(Ok(body)) = body else {
        let problem = "the form is larger than 256 KiB, or did not arrive in time";
        return Err(Status::invalid_argument(problem).into());
    };
    let typed = Typed::parse(&body);

    let visit = match visit {
        Ok(visit) => visit,
        Err((login, form)) => {
            let session = site.sessions.id(&request.headers).unwrap_or_default();
            let draft = site.forms.drafts.add(session, typed.without_secrets());
            let form = link(&form, &[("draft", &draft)]);
            return Ok(onward(&link(login, &[("to", &form)])));
        }
    };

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
        form.fill(&typed.without_secrets());
        return Err(html(&form));
    }

    let values = typed.restricted_to(&form.fields);
    let mut required = form.fields.iter().filter(|field| field.is_required);
    let result = if let Some(field) = required.find(|field| !values.is_on(&field.name)) {
        Err(Rejected::field(&field.name, "must not be empty"))
    } else if typed.get("basis") != form.basis {
        let problem = "somebody has changed or replaced this since the form was shown, so nothing was changed; \
                       send the form again to apply it anyway";
        Err(Status::aborted(problem).into())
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
    form.fill(&typed.without_secrets());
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

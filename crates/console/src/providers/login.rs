//! The login of a provider, on the pages that the cluster hosts.
//!
//! The browser returns to the console, which confirms the login as the user who is signed in. The
//! API accepts that only from the operator who began it.

use axum::response::{IntoResponse as _, Response};
use evermint_core::suggest;
use evermint_proto::v1;
use evermint_report::words::name as name_of;
use futures::FutureExt as _;
use tonic::{Code, Status};

use super::show;
use crate::form::{self, Done, Draft, Form, Rejected, Typed};
use crate::html::field::Field;
use crate::objects::profiles::{self, LOGIN_PAGE};
use crate::visit::{Refusal, Visit};

/// The path to which the browser returns.
pub(super) const RETURN: &str = "/provider/connected";
/// Maximum length of an issuer's error code.
const ERROR_MAX: usize = 64;

/// Sends the browser to the login. The form's values are kept in case that fails.
async fn begin(
    visit: &Visit,
    typed: &Typed,
    mut request: v1::CreateProviderLinkRequest,
) -> Result<Done, Rejected> {
    let draft = Draft {
        page: visit.with(&[]),
        values: typed.without_secrets(),
        problem: String::new(),
    };
    let draft = visit.site.forms.drafts.add(visit.caller.to_string(), draft);

    request.workspace = visit.workspace.to_string();
    request.return_to = visit.origin.clone() + &visit.link(RETURN, &[("draft", &draft)]);
    Ok(Done::Leave(visit.call(request).await?.url))
}

/// Begins the login of a new provider. It checks the name first, because the same request for an
/// existing provider would replace its grant.
pub(super) async fn first(
    visit: &Visit,
    typed: &Typed,
    request: v1::CreateProviderLinkRequest,
) -> Result<Done, Rejected> {
    let known = v1::GetProviderRequest {
        workspace: visit.workspace.to_string(),
        name: request.provider.clone(),
        consistent: true,
    };
    match visit.call(known).await {
        Ok(_) => Err(Rejected::field("name", "is taken; choose another one")),
        Err(status) if status.code() == Code::NotFound => begin(visit, typed, request).await,
        Err(status) => Err(status.into()),
    }
}

/// The form for a new login. Its button on other pages submits it directly, so users normally see
/// it only if that has failed.
pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let provider = show::get(&visit).await?;
    let redirect_uri = profiles::redirect_uri(&visit).await?;
    let title = format!("Log in again for {}", provider.name);
    let mut form = Form::new::<v1::CreateProviderLinkRequest>(&visit, title, "Log in");
    form = form.about(match redirect_uri.as_str() {
        "" => format!(
            "Set `login.public_url` on the replicas, or run {}.",
            visit
                .target()
                .aim(suggest!("provider login {}", provider.name))
        ),
        uri => format!(
            "The OAuth app needs the redirect URI `{uri}`. The current grant is kept until \
             the new one has produced a token."
        ),
    });

    let found = profiles::find(&visit, &provider.r#type)?;
    let specs = found.profile().credentials.iter().flat_map(|c| &c.refresh);
    let mut specs = specs.filter(|spec| profiles::has_login(spec));
    if specs.any(|spec| spec.authorization_endpoint.is_empty())
        && !provider.config.contains_key(LOGIN_PAGE)
    {
        let page = Field::text(format!("config.{LOGIN_PAGE}"), "Authorization endpoint");
        let hint = "The page where a user logs in. The provider remembers it.";
        form = form.field(page.required(true).hint(hint));
    }
    Ok(form)
}

pub(super) async fn again(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let refresh = v1::ConfigureRefreshRequest {
        credential_key: visit.param("key").to_owned(),
        ..Default::default()
    };
    let request = v1::CreateProviderLinkRequest {
        provider: visit.param("provider").to_owned(),
        config: typed.given("config"),
        refresh: Some(refresh).filter(|refresh| !refresh.credential_key.is_empty()),
        ..Default::default()
    };
    begin(&visit, &typed, request).await
}

/// Receives the browser after the login.
pub(super) async fn finish(visit: Visit) -> Result<Response, Refusal> {
    let returned = visit.clone();
    let work = async move {
        confirm(&returned)
            .await
            .map_err(|status| retry(&returned, status))
    };
    form::once(visit, &[], work.boxed()).await
}

/// Shows the form that began a failed login, with its values and the problem.
fn retry(visit: &Visit, status: Status) -> Response {
    let (site, user) = (&visit.site, visit.caller.to_string());
    let Some(mut draft) = site.forms.drafts.take(visit.param("draft"), &user) else {
        return Refusal::from(status).into_response();
    };
    draft.problem = status.message().to_owned();
    form::resume(site, user, draft, |form| form)
}

async fn confirm(visit: &Visit) -> Result<Done, Status> {
    let (name, confirmation) = (visit.param("provider"), visit.param("confirmation"));
    if confirmation.is_empty() {
        // Anybody can craft this URL, so the page shows only a short error code from it, and never
        // free text.
        let is_code = |c: char| c.is_ascii_lowercase() || c == '_' || c == '-';
        let error = Some(visit.param("error"));
        let error = error.filter(|e| (1..=ERROR_MAX).contains(&e.len()) && e.chars().all(is_code));
        return Err(Status::failed_precondition(format!(
            "the login did not succeed ({}), so nothing was changed; begin it again",
            error.unwrap_or("no reason")
        )));
    }

    let request = v1::ConfirmProviderLinkRequest {
        workspace: visit.workspace.to_string(),
        provider: name.to_owned(),
        confirmation: confirmation.to_owned(),
    };
    let confirmed = visit.call(request).await?;
    let verdict = confirmed.status.unwrap_or_default().verdict();
    let note = match verdict {
        _ if confirmed.pending => {
            "The issuer has not responded yet. This page updates automatically.".to_owned()
        }
        v1::Verdict::Fresh => format!("Logged in. Provider {name} has a fresh token."),
        other => format!("Logged in. The state of {name} is {}.", name_of(other)),
    };
    Ok(Done::back(visit, note))
}

//! The forms that create and delete a sandbox, and issue and revoke its tokens.

use evermint_core::secret::Secret;
use evermint_core::suggest;
use evermint_proto::v1;
use evermint_report::page::absolute;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, NewSecret, Rejected, Typed};
use crate::html::field::Field;
use crate::objects::{identity, names_field, new_name, provider_names};
use crate::visit::Visit;

pub(super) async fn ask_create(visit: Visit) -> Result<Form, Status> {
    let providers = provider_names(&visit, |provider| provider.user().is_none());
    let mut form = Form::new::<v1::CreateSandboxRequest>(&visit, "New sandbox", "Create sandbox")
        .back("/sandboxes")
        .anywhere(&visit);
    form.fields.extend([
        new_name(),
        names_field("providers", "Providers and connectors", providers),
        Field::text("user", "User")
            .hint("Needed for connectors: the sandbox gets the tokens of this user."),
        Field::text("ttl_ms", "Time to live")
            .hint("Such as 2h. Without it, the sandbox stays until it is deleted."),
        Field::text("allowed_hosts", "Allowed hosts").hint(
            "Such as pypi.org *.example.com, or none. Leave empty to allow all public hosts.",
        ),
    ]);
    form.fields.extend(identity::fields());
    Ok(form)
}

pub(super) async fn create(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = typed.get("name");
    let request = v1::CreateSandboxRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        providers: typed.words("providers"),
        identity: identity::read(&typed)?,
        ttl_ms: typed.millis("ttl_ms")?,
        user: typed.text("user"),
        allowed_hosts: typed.words("allowed_hosts"),
    };
    visit.call(request).await?;
    let note = format!("Created sandbox {name}.");
    Ok(Done::Page(visit.page_of("sandbox", name), note))
}

pub(super) async fn ask_token(visit: Visit) -> Result<Form, Status> {
    let sandbox = show::get(&visit).await?;
    let title = format!("New token for sandbox {}", sandbox.name);
    let form = Form::new::<v1::IssueSandboxTokenRequest>(&visit, title, "Create token")
        .for_object(&sandbox.id);
    let lifetime = Field::text("lifetime_secs", "Lifetime").placeholder("1h");
    let about = "The agent authenticates with this token, and renews it. Other tokens stay valid.";
    Ok(form.about(about).field(lifetime.hint("At most 24h.")))
}

pub(super) async fn token(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("sandbox");
    let request = v1::IssueSandboxTokenRequest {
        workspace: visit.workspace.to_string(),
        sandbox: name.to_owned(),
        lifetime_secs: typed.millis("lifetime_secs")?.unwrap_or(0).div_ceil(1_000),
        ..Default::default()
    };
    let issued = visit.call(request).await?;
    let serve = suggest!("agent serve --sandbox {} --sandbox-token-file FILE", name);
    Ok(Done::Secret(NewSecret {
        title: format!("Token of sandbox {name}"),
        advice: format!("Save it in a file for {}.", visit.target().aim(serve)),
        fields: vec![("expires", absolute(issued.expires_at_ms))],
        label: "Token",
        secret: Secret::from(issued.token),
        next: visit.page_of("sandbox", name),
    }))
}

pub(super) async fn ask_revoke(visit: Visit) -> Result<Form, Status> {
    let sandbox = show::get(&visit).await?;
    let title = format!("Revoke all tokens of sandbox {}?", sandbox.name);
    let form = Form::new::<v1::RevokeSandboxTokensRequest>(&visit, title, "Revoke tokens")
        .for_object(&sandbox.id);
    let about = "Its running agents lose access until you give them a new sandbox token.";
    Ok(form.about(about).destructive())
}

pub(super) async fn revoke(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let name = visit.param("sandbox");
    let request = v1::RevokeSandboxTokensRequest {
        workspace: visit.workspace.to_string(),
        sandbox: name.to_owned(),
    };
    visit.call(request).await?;
    let note = format!("Revoked all tokens of sandbox {name}.");
    Ok(Done::Page(visit.page_of("sandbox", name), note))
}

pub(super) async fn ask_delete(visit: Visit) -> Result<Form, Status> {
    let sandbox = show::get(&visit).await?;
    let title = format!("Delete sandbox {}?", sandbox.name);
    let form = Form::new::<v1::DeleteSandboxRequest>(&visit, title, "Delete sandbox")
        .for_object(&sandbox.id);
    let about = "Its agents lose access, and its narrowed tokens are no longer served. Its providers are not deleted.";
    Ok(form.about(about).destructive())
}

pub(super) async fn delete(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let name = visit.param("sandbox");
    let request = v1::DeleteSandboxRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
    };
    visit.call(request).await?;
    let note = format!("Deleted sandbox {name}.");
    Ok(Done::Page("/sandboxes".to_owned(), note))
}

//! The forms that attach a provider to a sandbox, change the attachment's restrictions (its
//! *terms*), and detach it.

use evermint_proto::v1;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed, pairs_text, with_warnings};
use crate::html::field::Field;
use crate::objects::{name_field, provider_names};
use crate::visit::Visit;

/// How long a form waits for the issuer to accept a narrowing.
const MINT_WAIT_MS: u64 = 10_000;

const ACCESS: [(&str, &str); 5] = [
    ("", "All methods, or only the allowed requests below"),
    ("read-only", "read-only"),
    ("read-code", "read-code"),
    ("read-write", "read-write"),
    ("full", "full"),
];

/// The form that attaches a provider. With the URL parameter `provider`, it changes the terms of
/// that attached provider instead.
pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let provider = visit.param("provider");
    let sandbox = show::get(&visit).await?;
    let (title, submit) = match provider {
        "" => (format!("Attach to sandbox {}", sandbox.name), "Attach"),
        _ => (format!("{provider} in sandbox {}", sandbox.name), "Save"),
    };
    let mut form =
        Form::new::<v1::SetAttachmentRequest>(&visit, title, submit).for_object(&sandbox.id);
    if provider.is_empty() {
        let mut names = provider_names(&visit, |provider| provider.user().is_none());
        names.retain(|name| !sandbox.providers.contains(name));
        form = form.field(name_field("provider", "Provider or connector", names).required(true));
    } else if !sandbox.providers.iter().any(|name| name == provider) {
        return Err(Status::not_found("this provider is not attached"));
    }

    let mut terms = sandbox.attachments.into_iter();
    let terms = terms.find(|a| a.provider == provider).unwrap_or_default();
    form.fields.extend([
        Field::lines("attachment.narrow", "Narrow the token")
            .value(pairs_text(&terms.narrow))
            .hint("One KEY=VALUE per line, such as repositories=api. The issuer enforces it."),
        Field::choice("attachment.access", "Access", &ACCESS)
            .value(terms.access)
            .hint("The agent enforces it."),
        Field::lines("attachment.rules", "Allowed requests")
            .value(terms.rules.join("\n"))
            .hint("One per line, such as POST /v1/search/**, or TOOL read_* for MCP tools."),
        Field::lines("attachment.deny_rules", "Denied requests")
            .value(terms.deny_rules.join("\n"))
            .rare(terms.deny_rules.is_empty()),
        Field::lines("attachment.variables", "Renamed variables")
            .value(pairs_text(&terms.variables))
            .hint("One OLD=NEW per line, such as GITHUB_TOKEN=WORK_TOKEN.")
            .rare(terms.variables.is_empty()),
    ]);
    Ok(form)
}

pub(super) async fn attach(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let sandbox = show::get(&visit).await?;
    let provider = match visit.param("provider") {
        // For a provider that is already attached, the request would replace terms that the user
        // has not seen.
        "" if sandbox.providers.contains(&typed.text("provider")) => {
            return Err(Rejected::field("provider", "is attached already"));
        }
        "" => typed.get("provider"),
        provider => provider,
    };

    let attachment = v1::Attachment {
        provider: provider.to_owned(),
        narrow: typed.pairs("attachment.narrow")?,
        variables: typed.pairs("attachment.variables")?,
        access: typed.text("attachment.access"),
        rules: typed.lines("attachment.rules"),
        deny_rules: typed.lines("attachment.deny_rules"),
        derived: None,
    };
    let request = v1::SetAttachmentRequest {
        workspace: visit.workspace.to_string(),
        sandbox: sandbox.name.clone(),
        attachment: Some(attachment),
        expected_version: Some(sandbox.version),
        wait_ms: MINT_WAIT_MS,
    };

    let set = visit.call(request).await?;
    let note = if set.attached {
        format!("Attached {provider}.")
    } else {
        format!("Saved the attachment of {provider}.")
    };
    let note = with_warnings(&visit, &note, &set.warnings);
    Ok(Done::back(&visit, note))
}

pub(super) async fn ask_detach(visit: Visit) -> Result<Form, Status> {
    let (sandbox, provider) = (show::get(&visit).await?, visit.param("provider"));
    let title = format!("Detach {provider} from sandbox {}?", sandbox.name);
    let form =
        Form::new::<v1::DetachProviderRequest>(&visit, title, "Detach").for_object(&sandbox.id);
    let about = "The sandbox immediately loses access to this provider. The attachment's rules and narrowing are deleted.";
    Ok(form.about(about).destructive())
}

pub(super) async fn detach(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let (sandbox, provider) = (visit.param("sandbox"), visit.param("provider"));
    let request = v1::DetachProviderRequest {
        workspace: visit.workspace.to_string(),
        sandbox: sandbox.to_owned(),
        provider: provider.to_owned(),
        expected_version: None,
    };
    visit.call(request).await?;
    Ok(Done::back(&visit, format!("Detached {provider}.")))
}

//! `evermint sandbox attach`: gives a sandbox the tokens of a provider.
//!
//! The *terms* of an attachment are its optional restrictions: a narrowed token, access rules, and
//! renamed variables.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::sandbox::terms::{AttachmentArgs, merged};

/// How long the gateway waits for the first mint of a narrowed token.
const MINT_WAIT: Duration = Duration::from_secs(25);

pub(crate) const EXAMPLES: &str = r#"Examples:
  evermint sandbox attach task-17 my-github --narrow repositories=api --narrow 'permissions={"contents":"write"}'
  evermint sandbox attach task-17 my-aws --narrow policy=@read-one-bucket.json
  evermint sandbox attach task-17 my-crm --access read-only --allow 'POST /v1/search' --deny '* /v1/admin/**'
  evermint sandbox attach task-17 other-github --variable GITHUB_TOKEN=OTHER_GITHUB_TOKEN

If the provider is attached already, an option replaces only what the same option has set. --access also
replaces --allow."#;

#[derive(Args, Debug)]
pub struct AttachArgs {
    /// The sandbox's name.
    sandbox: String,
    /// The provider's name.
    provider: String,
    /// Make the change only if the sandbox is still at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Remove the rules that this command does not repeat. --access full does so too.
    #[arg(long)]
    replace_rules: bool,
    #[command(flatten)]
    terms: AttachmentArgs,
}

pub(crate) async fn attach(args: AttachArgs, client: &ClientContext) -> Result<()> {
    let (sandbox, provider) = (args.sandbox, args.provider);
    let done = |is_changed: bool| {
        let already = if is_changed { "" } else { " already" };
        format!("provider {provider} is{already} attached to sandbox {sandbox}")
    };

    let terms = args
        .terms
        .messages(std::slice::from_ref(&provider))?
        .remove(0);
    let without_terms = v1::Attachment {
        provider: provider.clone(),
        ..v1::Attachment::default()
    };
    if terms != without_terms || args.replace_rules {
        let request = v1::GetSandboxRequest {
            workspace: client.workspace.clone(),
            name: sandbox.clone(),
            consistent: true,
        };
        let current = client.gateways.read(request).await?.sandbox;
        let v1::Sandbox {
            attachments,
            version,
            ..
        } = current.unwrap_or_default();

        let given = (terms.rules.len(), terms.deny_rules.len());
        let (terms, version) = match attachments.into_iter().find(|a| a.provider == provider) {
            Some(stored) => (
                merged(stored, terms, args.replace_rules)?,
                args.if_version.or(Some(version)),
            ),
            None => (terms, args.if_version),
        };
        let keeps_rules = given != (terms.rules.len(), terms.deny_rules.len());
        let answer = set(client, &sandbox, terms, version).await?;
        if keeps_rules {
            note("earlier rules were kept; --replace-rules removes them");
        }
        return client.out.report(&done(answer.changed), &answer);
    }

    let request = v1::AttachProviderRequest {
        workspace: client.workspace.clone(),
        sandbox: sandbox.clone(),
        provider: provider.clone(),
        expected_version: args.if_version,
    };
    let answer = client.gateways.write(request).await?;
    client.out.report(&done(answer.attached), &answer)
}

/// Attaches a provider on these terms, and waits for its narrowed token. The cluster rolls back a
/// narrowing that the issuer refuses.
pub(crate) async fn set(
    client: &ClientContext,
    sandbox: &str,
    terms: v1::Attachment,
    expected_version: Option<u64>,
) -> Result<v1::SetAttachmentResponse> {
    let provider = terms.provider.clone();
    let request = v1::SetAttachmentRequest {
        workspace: client.workspace.clone(),
        sandbox: sandbox.to_owned(),
        attachment: Some(terms),
        expected_version,
        wait_ms: evermint_core::time::millis(MINT_WAIT),
    };
    let answer = client.gateways.write(request).await?;

    // Only a narrowed attachment has a token of its own, whose first mint may be unfinished or may
    // have failed.
    let mut attachments = answer
        .sandbox
        .iter()
        .flat_map(|sandbox| &sandbox.attachments);
    let Some(status) = attachments
        .find(|a| a.provider == provider)
        .and_then(|a| a.derived.clone())
    else {
        return Ok(answer);
    };
    let has_token = status.generation > 0 && status.verdict() != v1::Verdict::Expired;
    if has_token {
        return Ok(answer);
    }

    let cause = match status.cause.as_str() {
        "" => "its mint has not finished yet",
        cause => cause,
    };
    Err(advised(
        format!("provider {provider} is attached, but the sandbox has no token for it: {cause}"),
        format!("{} shows when it has one", hint!("sandbox get {}", sandbox)),
    ))
}

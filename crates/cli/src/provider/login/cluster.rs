//! The two calls to the cluster in `provider login`. A dry run validates the settings before the
//! user is asked to log in, and a second call stores the resulting grant.

use std::process::ExitCode;

use anyhow::Result;
use evermint_core::field::FieldError;
use evermint_process::exit::usage;
use evermint_proto::v1;

use super::args::Flow;
use super::draft::Draft;
use crate::common::context::ClientContext;
use crate::provider::minted::show_minted;
use crate::refresh::mint_outcome::WAIT;

fn request(name: &str, draft: &Draft, flow: Flow, client: &ClientContext) -> v1::LogInRequest {
    v1::LogInRequest {
        workspace: client.workspace.clone(),
        provider: name.to_owned(),
        login: Some(draft.request(name, client)),
        device: flow == Flow::Device,
        dry_run: false,
    }
}

/// Lets the cluster validate the login, without changing anything.
pub(super) async fn plan(
    name: &str,
    draft: &Draft,
    flow: Flow,
    client: &ClientContext,
) -> Result<v1::LogInResponse> {
    let request = v1::LogInRequest {
        dry_run: true,
        ..request(name, draft, flow, client)
    };
    client
        .gateways
        .checked(request)
        .await?
        .map_err(|errors| missing_options_error(draft, &errors))
}

/// Creates or changes the provider, and waits for its first token.
pub(super) async fn store(
    name: &str,
    draft: &Draft,
    flow: Flow,
    client: &ClientContext,
) -> Result<ExitCode> {
    let v1::LogInResponse {
        provider,
        position,
        refreshes,
        ..
    } = client
        .gateways
        .write(request(name, draft, flow, client))
        .await?;

    let done = if draft.known.is_some() {
        "updated"
    } else {
        "created"
    };
    show_minted(
        done,
        v1::GetProviderResponse { provider, position },
        &[],
        refreshes,
        Some(WAIT),
        client,
    )
    .await
}

/// Converts the cluster's field errors to a usage error that lists the options to add.
fn missing_options_error(draft: &Draft, errors: &[FieldError]) -> anyhow::Error {
    let mut problems = Vec::new();
    let mut options = Vec::new();
    for FieldError { field, problem, .. } in errors {
        // For an entry of a map, use the key, which the field's path has in quotes.
        let field = field.split('"').nth(1).unwrap_or(field);
        problems.push(format!("{field} {problem}"));

        if let Some(material) = draft
            .spec
            .material
            .iter()
            .find(|m| m.name == field && draft.given(field).is_none())
        {
            let name = material.aliases.first().unwrap_or(&material.name);
            options.push(if material.secret {
                format!("--credential {name}=@FILE")
            } else {
                format!("--config {name}=VALUE")
            });
        } else if field == "token_url" && draft.token_url.is_none() {
            options.push("--token-url URL".to_owned());
        }
    }

    let advice = if options.is_empty() { "" } else { ": give " };
    usage(problems.join("; ") + advice + &options.join(" "))
}

//! The calls that `provider create`, `update` and `login` share.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, Result};
use evermint_core::id::ProfileId;
use evermint_core::profile::Profile;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use tonic::Code;

use crate::common::context::ClientContext;
use crate::common::hints::{hint, note_destinations, warn, with_command_last};
use crate::common::prompt::ProgressLine;
use crate::common::value::unique;
use crate::provider::minted::{omit_announced_routes, show_minted};
use crate::refresh::mint_outcome::{KNOWN_TOKEN, WAIT, warn_if_failing};

/// Returns the static credentials from the command line, and new expiries of credentials whose
/// values stay.
pub(crate) fn statics(
    values: BTreeMap<String, String>,
    ends: Vec<(String, u64)>,
) -> Result<(
    BTreeMap<String, v1::StaticCredential>,
    BTreeMap<String, u64>,
)> {
    let mut ends = unique(ends)?;
    let mut statics = BTreeMap::new();
    for (key, value) in values {
        let credential = v1::StaticCredential {
            value,
            expires_at_ms: ends.remove(&key),
        };
        statics.insert(key, credential);
    }
    Ok((statics, ends))
}

/// Returns the cluster's profile for that type, imported or built in.
pub(crate) async fn profile(kind: &str, client: &ClientContext) -> Result<Profile> {
    find_profile(kind, client).await?.ok_or_else(|| {
        let list = hint!("provider profile list");
        usage(format!("no profile is called {kind:?}; {list} shows all"))
    })
}

/// Like [`profile`], for a type that may have none.
pub(crate) async fn find_profile(kind: &str, client: &ClientContext) -> Result<Option<Profile>> {
    let Ok(id) = ProfileId::new(kind.to_ascii_lowercase()) else {
        return Ok(None);
    };
    let request = v1::GetProfileRequest {
        workspace: client.workspace.clone(),
        id: id.to_string(),
    };
    let Some(found) = client.gateways.read_unless(Code::NotFound, request).await? else {
        return Ok(None);
    };

    let parsed = evermint_profiles::read::parse(&found.profile.unwrap_or_default().yaml);
    let profile = parsed.into_iter().find_map(|(profile, _)| profile);
    let unreadable = || format!("this program cannot read the profile {kind} of the cluster");
    profile.with_context(unreadable).map(Some)
}

/// Registers a provider, waits for its first tokens, and shows it with them.
pub(super) async fn register(
    request: v1::CreateProviderRequest,
    wait: Option<Time>,
    client: &ClientContext,
) -> Result<ExitCode> {
    let name = request.name.clone();
    let writing = client.gateways.write(request);
    let answer = ProgressLine::during(&format!("registering {name}"), writing).await?;

    warn(&answer.warnings);
    let written = v1::GetProviderResponse {
        provider: answer.provider,
        position: answer.position,
    };
    let mut credentials = written.provider.iter().flat_map(|p| &p.credentials);
    let has_destination = credentials.any(|c| !c.destinations.is_empty());
    let code = show_minted("created", written, &[], answer.refreshes, wait, client).await?;

    if code == ExitCode::SUCCESS && has_destination {
        let run = hint!("agent run --provider {} -- COMMAND", name);
        client.out.suggest_next(&with_command_last(&run))?;
    }
    Ok(code)
}

/// Changes a provider, waits for tokens from new material, and shows it with them.
pub(crate) async fn change(
    request: v1::UpdateProviderRequest,
    client: &ClientContext,
) -> Result<ExitCode> {
    let has_edits = !(request.config.is_empty()
        && request.delete_config.is_empty()
        && request.delete_credentials.is_empty()
        && request.labels.is_empty()
        && request.delete_labels.is_empty());
    let answer = client.gateways.write(request).await?;

    // A new refresh token alone is also pending for a moment, until its test has finished.
    let is_tested = answer.refreshes.iter().any(|status| status.change_pending);
    if answer.pending && has_edits && !is_tested {
        note("the other changes are pending until the new source has supplied its first value");
    }

    let name = answer
        .provider
        .as_ref()
        .map(|provider| provider.name.clone())
        .unwrap_or_default();
    note_destinations(&answer.destinations);
    warn(&answer.warnings);
    if answer.known_refresh_token {
        note(KNOWN_TOKEN);
    }
    let mut written = v1::GetProviderResponse {
        provider: answer.provider,
        position: answer.position,
    };
    let warnings = &answer.warnings;
    if answer.unchanged_material {
        omit_announced_routes(&mut written, warnings);
        client.out.report(
            &format!("provider {name} updated; its material is unchanged"),
            &written,
        )?;
        answer.refreshes.iter().for_each(warn_if_failing);
        return Ok(ExitCode::SUCCESS);
    }
    show_minted(
        "updated",
        written,
        warnings,
        answer.refreshes,
        Some(WAIT),
        client,
    )
    .await
}

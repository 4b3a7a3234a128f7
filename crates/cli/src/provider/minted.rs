//! Shows a provider after its first mints.

use std::process::ExitCode;

use anyhow::Result;
use evermint_core::change::ChangeState;
use evermint_core::login_material::{ASK_FOR_REFRESH_TOKEN, ends_with_token};
use evermint_core::strategy::Strategy;
use evermint_core::time::CalendarMs;
use evermint_process::duration::Time;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::explain;
use evermint_report::words::text_or;

use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::queries;
use crate::refresh::mint_outcome::{MintOutcome, wait_for_mint};

/// The cause of a failed mint if the issuer has nothing at the token endpoint.
const NOT_FOUND: &str = "HTTP 404 without an error code";

/// Waits for the first tokens of the credentials that are being minted, and shows the provider with
/// them. `warnings` are those that the caller has printed.
pub async fn show_minted(
    done: &str,
    mut written: v1::GetProviderResponse,
    warnings: &[String],
    minting: Vec<v1::RefreshStatus>,
    wait: Option<Time>,
    client: &ClientContext,
) -> Result<ExitCode> {
    let provider = written.provider.get_or_insert_default();
    let name = provider.name.clone();

    let mut unminted = Vec::new();
    let mut has_short_login = false;
    for status in minting {
        let Some(wait) = wait else { break };
        let (outcome, newest) = wait_for_mint(client, &status, written.position, wait).await?;
        if outcome == MintOutcome::Minted {
            has_short_login |= login_ends_with_token(&newest);
        } else {
            unminted.push((outcome, newest));
        }

        // A consistent read includes the new token, whichever gateway responds.
        *provider = queries::provider(&name, true, client).await?;
    }

    let has = |wanted| unminted.iter().any(|(outcome, _)| *outcome == wanted);
    let done = if has(MintOutcome::Rejected) {
        format!("provider {name} keeps its previous, working material")
    } else if has(MintOutcome::Pending) {
        format!("provider {name} is unchanged so far: the change is pending")
    } else {
        format!("provider {name} {done}")
    };
    omit_announced_routes(&mut written, warnings);
    client.out.report(&done, &written)?;
    if has_short_login {
        note(&format!(
            "warning: the login ends with this token; {ASK_FOR_REFRESH_TOKEN}"
        ));
    }

    let mut code = ExitCode::SUCCESS;
    for (outcome, status) in unminted {
        // New material that is stored, and that the issuer could not be asked about, has not been
        // refused.
        code = match outcome {
            MintOutcome::Failed if is_outage(&status) && status.issued_at_ms.is_some() => {
                MintOutcome::Due.code()
            }
            outcome => outcome.code(),
        };
        warn_of_missing_token(&name, outcome, &status, wait.unwrap_or_default());
    }
    Ok(code)
}

fn login_ends_with_token(status: &v1::RefreshStatus) -> bool {
    let ends = status.login_expires_at_ms.zip(status.expires_at_ms);
    ends.is_some_and(|(login, token)| ends_with_token(CalendarMs(login), CalendarMs(token)))
}

/// Whether the last mint has failed without a judgment of the secrets.
fn is_outage(status: &v1::RefreshStatus) -> bool {
    matches!(
        status.verdict(),
        v1::Verdict::Retrying | v1::Verdict::Throttled
    )
}

/// Explains why a credential of provider `name` got no new token, and what to do about it.
fn warn_of_missing_token(name: &str, outcome: MintOutcome, status: &v1::RefreshStatus, wait: Time) {
    let what = format!("{name}/{}", status.credential_key);
    let summary = outcome.told(&what, wait);
    let cause = match (outcome, &status.rejected_change) {
        (MintOutcome::Rejected, Some(change)) => &change.cause,
        _ => &status.cause,
    };
    note(&format!("warning: {summary}: {cause}"));

    if outcome == MintOutcome::Pending {
        note(&format!("try: {}", ChangeState::Pending.remedy()));
        return;
    }

    let remedy = explain::remedy(status, &hints::target());
    let remedy = text_or(&remedy, "remove that cause");
    let is_keyless = status
        .public_material
        .contains_key(evermint_core::identity::IDENTITY);
    if is_keyless {
        note(&format!("try: {remedy}; the mint is retried"));
    } else if matches!(status.strategy.parse(), Ok(Strategy::Exec)) {
        // A command has no secret that an update could replace.
        note(&format!(
            "try: {remedy}; then run {}",
            hint!("provider rotate {} --wait", name)
        ));
    } else if status.cause == NOT_FOUND {
        // No secret was judged. A new endpoint gets none of the stored ones.
        note(&format!(
            "try: check the token endpoint {}; to change it, repeat the settings and secrets in {}",
            status.token_url,
            hint!(
                "provider refresh configure {} --credential-key {} --token-url URL",
                name,
                status.credential_key
            )
        ));
    } else if status.remedy.is_empty() {
        // The issuer has not refused anything, so the secret may well be right.
        let rotate = hint!("provider rotate {} --wait", name);
        note(&format!(
            "try: the mint is retried; {rotate} retries it now"
        ));
    } else if is_outage(status) {
        note(&format!("try: {remedy}; the mint is retried"));
    } else {
        note(&format!(
            "try: {remedy}; {} replaces a secret",
            hint!("provider update {} --credential NAME=@FILE", name)
        ));
    }
}

/// Keeps the short text of a provider from repeating that a route has stopped, after one of the
/// `warnings` has said so.
pub(super) fn omit_announced_routes(written: &mut v1::GetProviderResponse, warnings: &[String]) {
    if let Some(provider) = &mut written.provider
        && hints::is_short()
    {
        provider.stopped_routes.retain(|route| {
            let announcement = format!("route {} stops working", route.name);
            !warnings.iter().any(|text| text.starts_with(&announcement))
        });
    }
}

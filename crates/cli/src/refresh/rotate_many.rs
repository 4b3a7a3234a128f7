//! `evermint provider rotate --all`, `--problems` and `--restored`: requests a mint for many
//! credentials, and optionally waits for all outcomes.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{ArgGroup, Args};
use evermint_core::strategy::Strategy;
use evermint_core::time::millis;
use evermint_process::duration::Time;
use evermint_process::exit::{NO_OUTCOME, in_one_line};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone, wall_ms};
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use super::mint_outcome::{MintOutcome, is_early};
use super::refresh_status::{self, RefreshQuery};
use crate::common::ListArgs;
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::out::Render;
use crate::common::prompt::{ProgressLine, confirm};

/// Number of requests that are sent together.
const BATCH_SIZE: usize = 50;
/// Shortest time of a batch, which keeps the command at half of a caller's default rate limit.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Interval between checks of the outcomes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of credentials without a new token that the text names.
const NAMED_MAX: usize = 20;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("selection").args(["all", "problems", "restored"])))]
pub struct SelectionArgs {
    /// Rotate all credentials of the workspace.
    #[arg(long)]
    all: bool,
    /// Rotate the credentials that `refresh status --problems` shows.
    #[arg(long)]
    problems: bool,
    /// Rotate the credentials that `cluster recover` or `cluster restore` stopped. Their single-use
    /// refresh tokens are sent, so be sure that nothing has used them since.
    #[arg(long)]
    restored: bool,
    /// Select from all workspaces.
    #[arg(long, short = 'A')]
    all_workspaces: bool,
    /// Do not ask before --all or --problems sends the refresh tokens of restored credentials.
    #[arg(long, short = 'y')]
    yes: bool,
}

/// The result of the command.
#[derive(Debug, Serialize)]
struct Rotations {
    rotations: Vec<Rotation>,
}

#[derive(Debug, Serialize)]
struct Rotation {
    workspace: String,
    provider: String,
    credential_key: String,
    outcome: MintOutcome,
    /// Why there is no new token; empty if it is not known.
    cause: String,
    /// The status after the request.
    #[serde(skip)]
    requested: v1::RefreshStatus,
    /// The cause of a mint in doubt, while the command waits for its retry.
    #[serde(skip)]
    open_doubt: Option<String>,
}

impl Rotation {
    /// Takes the outcome from the newest status, unless it is worth waiting until `end_ms`. A deleted
    /// refresh has no status.
    fn update(&mut self, status: Option<&v1::RefreshStatus>, end_ms: u64) {
        let Some(status) = status else {
            self.outcome = MintOutcome::Voided;
            return;
        };

        self.open_doubt = status.doubt.is_some().then(|| status.cause.clone());
        if let Some(end) = MintOutcome::from_status(status, self.requested.authorization_epoch)
            && !is_early(end, status, &self.requested, end_ms)
        {
            self.outcome = end;
            if end != MintOutcome::Minted {
                self.cause.clone_from(&status.cause);
            }
        }
    }

    fn stop_waiting(&mut self) {
        if self.outcome == MintOutcome::Due
            && let Some(cause) = self.open_doubt.take()
        {
            self.outcome = MintOutcome::InDoubt;
            self.cause = cause;
        }
    }
}

/// Makes the selected credentials due. `wait` is the longest time without a new outcome.
pub async fn run(
    args: &SelectionArgs,
    wait: Option<Time>,
    client: &ClientContext,
) -> Result<ExitCode> {
    let workspaces = ListArgs {
        all_workspaces: args.all_workspaces,
    };
    let selected = select_credentials(args, &workspaces, client).await?;
    let mut rotations = request(&selected, client).await?;
    if let Some(wait) = wait {
        wait_for_outcomes(&mut rotations, &workspaces, wait, client).await?;
    }

    let any = |outcome| rotations.iter().any(|r| r.outcome == outcome);
    let code = if any(MintOutcome::Failed) || any(MintOutcome::Voided) {
        ExitCode::FAILURE
    } else if any(MintOutcome::InDoubt) || (wait.is_some() && any(MintOutcome::Due)) {
        ExitCode::from(NO_OUTCOME)
    } else {
        ExitCode::SUCCESS
    };
    client.out.show(&Rotations { rotations })?;
    Ok(code)
}

async fn select_credentials(
    args: &SelectionArgs,
    workspaces: &ListArgs,
    client: &ClientContext,
) -> Result<Vec<v1::RefreshStatus>> {
    let query = RefreshQuery {
        problems: !args.all,
        consistent: true,
        ..RefreshQuery::default()
    };
    let listed = refresh_status::list(workspaces, query, client).await?;
    let mut selected = listed.refreshes;
    selected.retain(|refresh| {
        let is_pushed = refresh.strategy.parse().is_ok_and(Strategy::is_pushed);
        !is_pushed && (refresh.stopped_by_restore || !args.restored)
    });
    let restored = selected.iter().filter(|r| r.stopped_by_restore).count();
    if restored > 0 && !args.restored && !args.yes {
        note(&format!(
            "{restored} of the selected credentials were restored from a saved state. If their single-use refresh \
             tokens were used since, sending them again can revoke the grants."
        ));
        confirm("Send them?")?;
    }
    Ok(selected)
}

async fn request(selected: &[v1::RefreshStatus], client: &ClientContext) -> Result<Vec<Rotation>> {
    let mut rotations = Vec::new();
    let mut line = ProgressLine::default();
    for batch in selected.chunks(BATCH_SIZE) {
        let next = Instant::now() + BATCH_TIME;
        line.bar("requested", rotations.len(), selected.len());
        let request = |refresh: &v1::RefreshStatus| v1::RotateCredentialRequest {
            workspace: refresh.workspace.clone(),
            provider: refresh.provider.clone(),
            credential_key: refresh.credential_key.clone(),
            ..Default::default()
        };
        let requests: Vec<_> = batch.iter().map(request).collect();

        let answers = client.gateways.write_each(&requests).await?;
        for ((request, refresh), answer) in requests.into_iter().zip(batch).zip(answers) {
            let (outcome, cause, requested) = match answer {
                Ok(answer) => (MintOutcome::Due, String::new(), answer.status),
                Err(error) => (MintOutcome::Failed, in_one_line(&error), None),
            };
            rotations.push(Rotation {
                workspace: request.workspace,
                provider: request.provider,
                credential_key: request.credential_key,
                outcome,
                cause,
                requested: requested.unwrap_or_else(|| refresh.clone()),
                open_doubt: None,
            });
        }
        sleep_until(next).await;
    }
    Ok(rotations)
}

/// Waits for the outcomes. Issuers' rate limits can make a large selection take long, so each
/// outcome extends the wait.
async fn wait_for_outcomes(
    rotations: &mut [Rotation],
    workspaces: &ListArgs,
    wait: Time,
    client: &ClientContext,
) -> Result<()> {
    let total = rotations.len();
    let mut line = ProgressLine::default();
    let mut deadline = Instant::now() + wait.get();
    loop {
        let listed = refresh_status::list(workspaces, RefreshQuery::default(), client).await?;
        let listed = listed.refreshes.iter();
        let statuses: BTreeMap<_, _> = listed
            .map(|s| ((&s.workspace, &s.provider, &s.credential_key), s))
            .collect();

        let left = deadline.saturating_duration_since(Instant::now());
        let end_ms = wall_ms().saturating_add(millis(left));
        let mut unfinished = 0;
        for rotation in rotations.iter_mut() {
            if rotation.outcome != MintOutcome::Due {
                continue;
            }
            let name = (
                &rotation.workspace,
                &rotation.provider,
                &rotation.credential_key,
            );
            let status = statuses.get(&name).copied();
            rotation.update(status, end_ms);
            if rotation.outcome == MintOutcome::Due {
                unfinished += 1;
            } else {
                deadline = Instant::now() + wait.get();
            }
        }
        if unfinished == 0 || Instant::now() >= deadline {
            rotations.iter_mut().for_each(Rotation::stop_waiting);
            return Ok(());
        }
        line.bar("done", total - unfinished, total);
        sleep(POLL_INTERVAL).await;
    }
}

impl Render for Rotations {
    fn render(&self, page: &mut Page) {
        if self.rotations.is_empty() {
            return page.line(Cell::new("no credential is selected", Tone::Dim));
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for rotation in &self.rotations {
            *counts.entry(rotation.outcome.into()).or_default() += 1;
        }
        let counts: Vec<_> = counts.iter().map(|(o, n)| format!("{n} {o}")).collect();
        page.line(counts.join(", "));

        let own = hints::target().workspace;
        let (status, problems) = if self
            .rotations
            .iter()
            .all(|r| own.as_ref() == Some(&r.workspace))
        {
            (
                hint!("provider refresh status"),
                hint!("provider refresh status --problems"),
            )
        } else {
            (
                hint!("provider refresh status --all-workspaces"),
                hint!("provider refresh status --problems --all-workspaces"),
            )
        };
        if self.rotations.iter().any(|r| r.outcome == MintOutcome::Due) {
            page.line(format!(
                "due credentials are refreshed in the background; {status} shows the results"
            ));
        }

        let is_bad = |r: &&Rotation| !matches!(r.outcome, MintOutcome::Minted | MintOutcome::Due);
        let mut bad = self.rotations.iter().filter(is_bad);
        for r in bad.by_ref().take(NAMED_MAX) {
            let outcome: &str = r.outcome.into();
            let name = format!("{}/{}/{}", r.workspace, r.provider, r.credential_key);
            let text = format!("{name}: {outcome}: {}", r.cause);
            page.line(Cell::new(text, Tone::Warn));
        }
        if bad.next().is_some() {
            page.line(format!("{problems} shows the others"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY_MS: u64 = 5_000;

    fn rotation_in_doubt() -> (Rotation, v1::RefreshStatus) {
        let status = v1::RefreshStatus {
            doubt: Some(v1::Doubt {
                until_ms: RETRY_MS,
                ..Default::default()
            }),
            cause: "its owner is away".to_owned(),
            ..Default::default()
        };
        let rotation = Rotation {
            workspace: String::new(),
            provider: String::new(),
            credential_key: String::new(),
            outcome: MintOutcome::Due,
            cause: String::new(),
            requested: status.clone(),
            open_doubt: None,
        };
        (rotation, status)
    }

    #[test]
    fn a_retry_that_begins_within_the_wait_decides_the_outcome() {
        let (mut rotation, in_doubt) = rotation_in_doubt();
        rotation.update(Some(&in_doubt), RETRY_MS + 1);
        assert_eq!(rotation.outcome, MintOutcome::Due);

        let minted = v1::RefreshStatus {
            generation: 1,
            ..Default::default()
        };
        rotation.update(Some(&minted), RETRY_MS + 1);
        rotation.stop_waiting();
        assert_eq!(rotation.outcome, MintOutcome::Minted);
        assert_eq!(rotation.cause, "");
    }

    #[test]
    fn a_doubt_that_outlasts_the_wait_is_reported_with_its_cause() {
        for end_ms in [RETRY_MS - 1, RETRY_MS + 1] {
            let (mut rotation, in_doubt) = rotation_in_doubt();
            rotation.update(Some(&in_doubt), end_ms);
            rotation.stop_waiting();
            assert_eq!(rotation.outcome, MintOutcome::InDoubt);
            assert_eq!(rotation.cause, in_doubt.cause);
        }
    }
}

//! The final check of `evermint dev --for`: compares what the cluster committed with what the
//! issuer saw and how the model calls ended.
//!
//! A mint can be in doubt, for example because its replica was killed.

use evermint_core::credential::{Credential, Phase};
use evermint_core::id::{CredentialId, CredentialKey, Name, Workspace};
use evermint_core::state::State;
use evermint_issuer::History;
use evermint_report::page::{Cell, Page, Tone};

use crate::model_calls::Counts;
use crate::setup::{ACCOUNTS, DemoAccount};

/// Refreshes of each credential that have to follow the first kill.
const REFRESHES: u64 = 2;

/// The generation of each account's credential at one moment.
pub(super) type Generations = [u64; ACCOUNTS.len()];

pub(super) fn generations(state: Option<&State>) -> Generations {
    ACCOUNTS.map(|account| find(state, &account).map_or(0, |c| c.generation.0))
}

/// The results that are checked at the end.
#[derive(Clone, Debug)]
pub(super) struct Results {
    rows: Vec<CredentialResult>,
    calls: Counts,
    /// How often a leader was killed.
    kills: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CredentialResult {
    name: String,
    /// Mints that the cluster committed.
    generations: u64,
    /// Those of them that came after the first kill.
    after_kill: u64,
    /// Tokens that the issuer gave out.
    issued: u64,
    /// Pairs of token requests that overlapped.
    overlaps: usize,
    /// Refresh tokens that were used again where the issuer forbids that.
    reused: usize,
    /// Whether no mint is running or in doubt.
    idle: bool,
    /// The credential's health as the command line shows it; `fresh` is the good one.
    status: &'static str,
}

impl Results {
    pub(super) fn new(
        state: Option<&State>,
        history: &History,
        calls: Counts,
        at_kill: Option<&Generations>,
        kills: u64,
    ) -> Self {
        let overlaps = history.overlaps();
        let rows = ACCOUNTS.iter().enumerate().map(|(i, account)| {
            let (client, credential) = (account.provider, find(state, account));
            let generations = credential.map_or(0, |c| c.generation.0);
            let refresh = credential.and_then(|c| c.refresh.as_ref());
            CredentialResult {
                name: format!("{client}/{}", account.key),
                generations,
                after_kill: at_kill.map_or(0, |at| generations.saturating_sub(at[i])),
                issued: history.of(client).filter(|r| r.status == Some(200)).count() as u64,
                overlaps: overlaps.iter().filter(|o| o.of == client).count(),
                reused: history.of(client).filter(|r| r.reuse).count(),
                idle: credential.is_some_and(|c| c.phase == Phase::Idle),
                status: refresh.map_or("missing", |r| r.health().verdict.as_str()),
            }
        });
        let rows = rows.collect();
        Self { rows, calls, kills }
    }

    /// Whether no mint is running or in doubt, so that cluster and issuer can be compared.
    pub(super) fn are_settled(&self) -> bool {
        self.rows.iter().all(|row| row.idle)
    }

    /// The problems, one line each.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.kills == 0 {
            problems.push("no leader was killed".to_owned());
        }
        if self.calls.failed > 0 || self.calls.succeeded == 0 {
            problems.push(format!(
                "{} model calls succeeded and {} failed; the last failure: {}",
                self.calls.succeeded, self.calls.failed, self.calls.failure
            ));
        }
        for row in &self.rows {
            let mut problem = |text: String| problems.push(format!("{}: {text}", row.name));
            if row.after_kill < REFRESHES {
                problem(format!(
                    "{} refreshes after the kill, expected at least {REFRESHES}",
                    row.after_kill
                ));
            }
            if row.overlaps > 0 {
                problem(format!("{} token requests overlapped", row.overlaps));
            }
            if row.reused > 0 {
                problem(format!("{} refresh tokens were used again", row.reused));
            }
            if !row.idle || row.status != "fresh" {
                problem(format!("its status is {}", row.status));
            }
            // A replica that is killed after the issuer's answer may lose a token.
            if !(row.generations..=row.generations + self.kills).contains(&row.issued) {
                problem(format!(
                    "the cluster has {} generations, but the issuer gave out {} tokens",
                    row.generations, row.issued
                ));
            }
        }
        problems
    }

    pub(super) fn render(&self, page: &mut Page) {
        page.table(&self.rows, "", |row, _| {
            vec![
                ("CREDENTIAL", row.name.as_str().into()),
                ("GENERATIONS", row.generations.into()),
                ("AFTER KILL", row.after_kill.into()),
                ("ISSUED", row.issued.into()),
                ("OVERLAPS", row.overlaps.to_string().into()),
                ("REUSED", row.reused.to_string().into()),
            ]
        });
        let problems = self.problems();
        for problem in &problems {
            page.line(Cell::new(problem.as_str(), Tone::Bad));
        }
        if problems.is_empty() {
            let passed = format!(
                "passed: {} model calls succeeded and none failed, and tokens were refreshed after \
                 the leader was killed",
                self.calls.succeeded
            );
            page.line(Cell::new(passed, Tone::Good));
        }
    }
}

fn find<'a>(state: Option<&'a State>, account: &DemoAccount) -> Option<&'a Credential> {
    let (state, name) = (state?, Name::new(account.provider).ok()?);
    let provider = state.provider_named(&Workspace::default_workspace(), &name)?;
    let id = CredentialId {
        provider: provider.id,
        key: CredentialKey::new(account.key).ok()?,
    };
    state.credentials.get(&id).map(AsRef::as_ref)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Results {
        let row = CredentialResult {
            name: "model-api/MODEL_TOKEN".into(),
            generations: 5,
            after_kill: 3,
            issued: 5,
            overlaps: 0,
            reused: 0,
            idle: true,
            status: "fresh",
        };
        Results {
            rows: vec![row],
            calls: Counts {
                succeeded: 100,
                ..Counts::default()
            },
            kills: 1,
        }
    }

    #[test]
    fn every_problem_is_named() {
        assert_eq!(good().problems(), Vec::<String>::new());
        for (change, named) in [
            (
                (|r| r.kills = 0) as fn(&mut Results),
                "no leader was killed",
            ),
            (
                |r| r.calls.failed = 1,
                "100 model calls succeeded and 1 failed",
            ),
            (|r| r.calls.succeeded = 0, "0 model calls succeeded"),
            (|r| r.rows[0].after_kill = 1, "1 refreshes after the kill"),
            (|r| r.rows[0].overlaps = 1, "1 token requests overlapped"),
            (|r| r.rows[0].reused = 1, "1 refresh tokens were used again"),
            (|r| r.rows[0].status = "in-doubt", "its status is in-doubt"),
            (|r| r.rows[0].issued = 4, "but the issuer gave out 4 tokens"),
            (|r| r.rows[0].issued = 7, "but the issuer gave out 7 tokens"),
        ] {
            let mut results = good();
            change(&mut results);
            let problems = results.problems().join("; ");
            assert!(problems.contains(named), "{named}: {problems}");
        }
    }

    #[test]
    fn a_killed_replica_may_lose_one_token() {
        let mut results = good();
        results.rows[0].issued = 6;
        assert_eq!(results.problems(), Vec::<String>::new());
    }
}

//! The record of the calls that programs make through agents.
//!
//! It is in memory, outside of the replicated state. A replica passes each report on to the others,
//! so that it survives the loss of a replica, and asks them when it lists calls, since it may have
//! missed reports.

pub(crate) mod history;
pub(crate) mod records;
mod store;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::{Name, ReplicaId, Workspace};
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use evermint_seal::report_key;
use history::CallHistory;
use prost::Message as _;
use records::lock;
use tokio::task::JoinHandle;

use crate::auth::caller::{Call, Caller};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::reads::bundles::SandboxName;

/// How far the clock of an agent may be ahead, in milliseconds.
const AHEAD_MAX_MS: u64 = 60_000;

/// How long a check-in waits for the other replicas to have its reports. One of them may be down.
const SHARING_TIMEOUT: Duration = Duration::from_millis(500);

/// A replica counts as cut off after this long without contact to a leader. An election takes much
/// less.
const STALENESS_MAX: Duration = Duration::from_secs(10);

/// The calls of a sandbox.
pub(crate) struct FoundCalls {
    pub(crate) history: CallHistory,
    pub(crate) is_deleted: bool,
    /// Earlier calls may be missing. `None` if the record covers the sandbox's lifetime.
    pub(crate) known_since: Option<CalendarMs>,
    /// Replicas that did not answer.
    pub(crate) silent: Vec<ReplicaId>,
}

impl Operations {
    /// Records the calls of an agent. `None` stands for the calling sandbox.
    pub(crate) async fn report_calls(
        &self,
        call: &Call,
        sandbox: Option<&SandboxName>,
        report: v1::CallReport,
    ) -> Result<(), Error> {
        let (sandbox, _) = self.readable_sandbox(call, sandbox).await?;
        self.record_calls(CallHistory::for_sandbox(&sandbox, vec![report]));
        Ok(())
    }

    /// Records the reports of a shared agent, each of which has a key that proves its sandbox.
    /// Tells the agent whether this replica is in contact with a leader, and so learns of new
    /// sandboxes.
    pub(crate) async fn check_in(
        &self,
        call: &Call,
        reports: Vec<v1::SandboxReport>,
    ) -> v1::CheckInResponse {
        let serves = |workspace: &str| match &call.caller {
            Caller::Client(agent) => agent.workspace.as_str() == workspace,
            Caller::Anyone => true,
            Caller::Operator(_) | Caller::Sandbox(_) => false,
        };

        let keyring = self.keyring();
        let mut refused = Vec::new();
        let mut sharing = Vec::new();
        for (index, given) in (0..).zip(reports) {
            match report_key::verify(keyring, &given.report_key) {
                Some(sandbox) if serves(sandbox.workspace) => {
                    sharing.extend(self.record_calls(CallHistory {
                        workspace: sandbox.workspace.to_owned(),
                        name: sandbox.name.to_owned(),
                        id: sandbox.id.to_owned(),
                        created_at: sandbox.created_at,
                        agents: Vec::from_iter(given.report),
                        backend: sandbox.backend.to_owned(),
                        known_since: 0,
                    }))
                }
                _ => refused.push(index),
            }
        }

        // The agent forgets these calls when it has the response, so they should survive a crash of
        // this replica by then.
        let _ = tokio::time::timeout(SHARING_TIMEOUT, futures::future::join_all(sharing)).await;

        let staleness = self.replica.check_staleness();
        v1::CheckInResponse {
            current: staleness.is_ok_and(|staleness| staleness < STALENESS_MAX),
            refused,
        }
    }

    /// Stores a report. Returns the task that passes it on to the other replicas, unless too many
    /// of them are running.
    fn record_calls(&self, mut history: CallHistory) -> Option<JoinHandle<()>> {
        let now = self.replica.view.wall();
        let latest = now.0 + AHEAD_MAX_MS;
        for reported in history
            .agents
            .iter_mut()
            .flat_map(|report| &mut report.calls)
        {
            reported.sandbox = String::new();
            reported.time_ms = reported.time_ms.min(latest);
        }

        let message = history.encode_to_vec();
        lock(&self.calls.store).add(history, now);

        let permit = Arc::clone(&self.calls.sharing).try_acquire_owned().ok()?;
        let control = Arc::clone(&self.ports.control);
        Some(tokio::spawn(async move {
            control.share(message).await;
            drop(permit);
        }))
    }

    /// Collects the calls of a sandbox from all replicas, also after it was deleted.
    pub(crate) async fn calls(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<FoundCalls, Error> {
        call.require_backend_or(Role::Reader, workspace)?;
        let wanted = CallHistory {
            workspace: workspace.to_string(),
            name: name.to_string(),
            ..CallHistory::default()
        };
        let answers = self.ports.control.share(wanted.encode_to_vec()).await;
        let mut parts = vec![lock(&self.calls.store).get(&wanted)];
        let mut silent = Vec::new();
        for (replica, answer) in answers {
            match answer.and_then(|answer| CallHistory::decode(&*answer).ok()) {
                Some(part) => parts.push(part),
                None => silent.push(replica),
            }
        }

        // Each replica gets all reports, so the one that remembers most counts.
        let dates = parts.iter().map(|part| part.known_since);
        let known_since = dates.filter(|date| *date > 0).min().unwrap_or_default();

        if self.state().sandbox_named(workspace, name).is_none() {
            // Another replica may have created it a moment ago.
            self.replica.try_catch_up().await;
        }
        let state = self.state();
        let sandbox = state.sandbox_named(workspace, name);

        // If the sandbox exists, only its own calls count. Otherwise, merging keeps those of the
        // last sandbox that had the name.
        let mut history = sandbox.map_or(wanted, |s| CallHistory::for_sandbox(s, Vec::new()));
        for part in parts {
            if sandbox.is_none() || part.id == history.id {
                history.merge(part);
            }
        }

        call.caller.check(&*self.replica.view)?;
        if history.id.is_empty() {
            // A sandbox of `agent run` is deleted with its program, and leaves only its calls.
            let seconds = i64::try_from(known_since / 1_000).unwrap_or_default();
            let since = jiff::Timestamp::from_second(seconds).unwrap_or_default();
            let text = format!(
                "sandbox {name} does not exist, and has no call on record since {since}; any \
                 earlier calls were dropped by a restart or to free memory"
            );
            return Err(error::new(Reason::NotFound, text));
        }
        if let Some(backend) = call.caller.backend()
            && history.backend != backend.id.to_string()
        {
            return Err(super::ownership::not_its_own());
        }

        Ok(FoundCalls {
            known_since: (known_since > history.created_at).then_some(CalendarMs(known_since)),
            history,
            is_deleted: sandbox.is_none(),
            silent,
        })
    }
}

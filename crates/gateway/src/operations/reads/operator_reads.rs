//! Records the secrets that operators read, without making the read wait for a leader.
//!
//! A record that cannot be written waits in memory. It is also retried after an unknown outcome,
//! because a duplicate does less harm than a missing record.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::audit::Origin;
use evermint_core::command::{Command, RecordLateRead};
use evermint_runtime::lock;

use crate::operations::Operations;

/// The time between two attempts, and the time for the last one at shutdown.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The most reads that wait. The trail keeps as many security records by default.
const WAITING_MAX: usize = 10_000;

/// The reads whose record has failed, oldest first.
#[derive(Default)]
pub(crate) struct UnrecordedReads(Mutex<VecDeque<Arc<OperatorRead>>>);

struct OperatorRead {
    by: Origin,
    /// The command of the first attempt.
    command: Command,
    /// The form for later attempts, which also records the time of the read. `None` if the provider
    /// or the sandbox was deleted during the read.
    late: Option<RecordLateRead>,
}

impl OperatorRead {
    /// Writes the read to the process's log, which is all that remains of it if the replica stops
    /// before it has a leader again.
    fn log(&self, problem: &str) {
        let object = self.late.as_ref().map(|late| late.object.as_str());
        tracing::warn!(
            who = self.by.who,
            from = self.by.from,
            object,
            problem,
            "cannot record that an operator read live tokens"
        );
    }
}

impl UnrecordedReads {
    fn add(&self, read: OperatorRead) {
        let mut waiting = lock(&self.0);
        if waiting.len() < WAITING_MAX {
            read.log("the record will be written later");
            waiting.push_back(Arc::new(read));
        } else {
            read.log("too many records are waiting");
        }
    }

    fn oldest(&self) -> Option<Arc<OperatorRead>> {
        lock(&self.0).front().cloned()
    }

    /// Removes `read` if it is still the oldest. The last attempt at a shutdown can overlap with a
    /// retry, which may have removed it already.
    fn remove(&self, read: &Arc<OperatorRead>) {
        lock(&self.0).pop_front_if(|oldest| Arc::ptr_eq(oldest, read));
    }
}

impl Operations {
    /// Proposes the `command` that records a read, and keeps the read for later if that fails.
    pub(crate) fn record_in_background(self: &Arc<Self>, by: Origin, command: Command) {
        let state = self.state();
        let late = RecordLateRead::in_place_of(&command, &state, state.date(self.replica.now()));
        let read = OperatorRead { by, command, late };

        // An attempt would wait for the next leader, and its record would lack the time of the
        // read.
        if self.replica.has_lost_leader() {
            return self.unrecorded_reads.add(read);
        }

        let operations = Arc::clone(self);
        tokio::spawn(async move {
            let proposer = &operations.ports.proposer;
            let answer = proposer
                .propose_for(Some(read.by.clone()), read.command.clone())
                .await;
            if !answer.is_ok_and(|answer| answer.outcome.is_ok()) {
                operations.unrecorded_reads.add(read);
            }
        });
    }

    /// Writes the waiting records whenever there is a leader. Never returns.
    pub(crate) async fn retry_operator_reads(&self) {
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.write_operator_reads().await;
        }
    }

    /// Makes a last attempt before the replica stops.
    pub(crate) async fn flush_operator_reads(&self) {
        // The reads that remain are already in the process's log.
        let _ = tokio::time::timeout(RETRY_INTERVAL, self.write_operator_reads()).await;
    }

    async fn write_operator_reads(&self) {
        while let Some(read) = self.unrecorded_reads.oldest() {
            let command = match &read.late {
                Some(late) => Command::RecordLateRead(Box::new(late.clone())),
                None => read.command.clone(),
            };

            // Unlike a caller's write, the record cannot go to another replica, so it is proposed
            // even if the leader seems lost.
            let proposer = &self.ports.proposer;
            let Ok(answer) = proposer.propose_for(Some(read.by.clone()), command).await else {
                return;
            };
            if let Err(refusal) = answer.outcome {
                read.log(&refusal.to_string());
            }
            self.unrecorded_reads.remove(&read);
        }
    }
}

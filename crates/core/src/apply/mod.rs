//! The one function that changes the replicated state.
//!
//! [`apply`] can refuse a command, but it cannot fail. It reads no clock: the time is the leader's
//! timestamp, clamped so that it never goes backwards. It returns the keys of the records that it
//! wrote or removed, which tell the store what to persist and the readers what to reload. A refused
//! command is rolled back, except for the changes that its handler asks to keep (see `rollback`).
//!
//! `Tx::execute` passes each command to its handler, and each family of commands has a module.
//! Start with `mint`, which implements the mint protocol.

mod audit;
mod client;
mod cluster;
mod connector;
mod custody;
mod earlier_holders;
mod failover;
mod idempotency;
mod involved;
mod managed;
mod mint;
mod person;
mod plan;
mod profile;
mod provider;
mod refresh;
mod rollback;
mod route;
mod sandbox;
mod suspension;
mod webhook;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

pub use cluster::restart::{
    Restart, Restarted, is_after_restart, is_restarted, restart, suspend_access,
};

use self::refresh::change::Testing;
use self::rollback::Savepoint;
use crate::audit::Origin;
use crate::command::{Answer, Command, Done, Kind, Outcome, Proposal, Refusal};
use crate::credential::{Credential, Refresh, Value};
use crate::id::{
    CredentialId, Position, ProviderId, ReplicaId, RequestId, SessionId, ShardEpoch, ShardId,
};
use crate::involved::Involved;
use crate::provider::{Provider, Sandbox};
use crate::record::Key;
use crate::schedule::{Schedule, Scheduler};
use crate::settings::Settings;
use crate::state::{ANSWERS_MAX, State};
use crate::time::{CalendarMs, Stamp, UnixMs};
use crate::version::Feature;

/// Applies one proposal, stamped `at` by the leader. Returns its answer and the keys of the
/// records that it wrote or removed, in order.
///
/// A command that panics is answered with [`Refusal::Internal`] and changes nothing: every replica
/// applies the same command to the same state, now and again after each restart.
pub fn apply(state: &mut State, proposal: &Proposal, at: UnixMs) -> (Answer, Vec<Key>) {
    let (mut answers, touched) = apply_all(state, std::slice::from_ref(proposal), at);
    (answers.pop().expect("each proposal has an answer"), touched)
}

/// Applies the proposals of one log entry, with the same result as [`apply`] for each of them.
pub fn apply_all(state: &mut State, proposals: &[Proposal], at: UnixMs) -> (Vec<Answer>, Vec<Key>) {
    apply_by(state, proposals, at, |tx, command| tx.execute(command))
}

/// Applies `proposals` with `execute`, and rolls back those that are refused.
///
/// Saving the state before every command would be slow, because the first change after a clone
/// copies parts of each map that it touches. Instead, a rollback restores the last saved state and
/// replays the commands accepted since.
fn apply_by(
    state: &mut State,
    proposals: &[Proposal],
    at: UnixMs,
    execute: impl Fn(&mut Tx<'_>, &Command) -> Outcome,
) -> (Vec<Answer>, Vec<Key>) {
    let mut saved = state.clone();
    let mut first_unsaved = 0;
    let mut answers = Vec::with_capacity(proposals.len());
    let mut touched = Vec::new();

    for (n, proposal) in proposals.iter().enumerate() {
        let (answer, keys) = try_apply(state, proposal, at, &execute).unwrap_or_else(|refusal| {
            state.clone_from(&saved);
            for accepted in &proposals[first_unsaved..n] {
                try_apply(state, accepted, at, &execute).expect("apply is deterministic");
            }
            let refused = Tx::begin(state, proposal, at).finish(proposal, Err(refusal));

            // Saving here ensures that no command is replayed more than once.
            saved = state.clone();
            first_unsaved = n + 1;
            refused
        });

        answers.push(answer);
        touched.extend(keys);
    }

    touched.sort_unstable();
    touched.dedup();
    (answers, touched)
}

/// Applies one proposal. After an error, the caller has to restore the state.
fn try_apply(
    state: &mut State,
    proposal: &Proposal,
    at: UnixMs,
    execute: impl Fn(&mut Tx<'_>, &Command) -> Outcome,
) -> Result<(Answer, BTreeSet<Key>), Refusal> {
    let mut tx = Tx::begin(state, proposal, at);

    // A retried proposal gets its original answer, and is not executed again.
    if let Some(answer) = tx.state.answers.get(&proposal.request) {
        return Ok((answer.as_ref().clone(), tx.touched));
    }
    if tx.may_have_forgotten(proposal) {
        return Ok(tx.finish(proposal, Err(Refusal::TooOld)));
    }

    let outcome = catch_unwind(AssertUnwindSafe(|| execute(&mut tx, &proposal.command)))
        .map_err(|_| Refusal::Internal)?;

    // A refused command keeps only what its handler has asked for. If that is nothing, the caller
    // restores the state.
    if let Err(refusal) = &outcome
        && !tx.must_keep_partial_changes(&proposal.command)
    {
        match tx.kept.take() {
            Some(kept) => tx.roll_back_to(*kept),
            None => return Err(refusal.clone()),
        }
    }
    Ok(tx.finish(proposal, outcome))
}

impl<'a> Tx<'a> {
    fn new(state: &'a mut State, stamp: Stamp, by: Option<&'a Origin>) -> Self {
        Self {
            state,
            stamp,
            by,
            involved: None,
            touched: BTreeSet::new(),
            kept: None,
        }
    }

    /// Advances the position and the clock of the state, which happens even for a refused command.
    fn begin(state: &'a mut State, proposal: &'a Proposal, at: UnixMs) -> Self {
        let stamp = Stamp {
            position: Position(state.meta.position.0 + 1),
            at: state.meta.clock.max(at),
        };
        state.meta.position = stamp.position;
        state.meta.clock = stamp.at;

        let mut tx = Self::new(state, stamp, proposal.by.as_ref());
        tx.touched.insert(Key::Meta);
        tx
    }

    /// Whether the answer to an earlier copy of this proposal may have been removed to make room
    /// for newer ones.
    fn may_have_forgotten(&self, proposal: &Proposal) -> bool {
        if self.state.answers.len() < ANSWERS_MAX || !self.state.has(Feature::ForgottenAnswers) {
            return false;
        }

        // A request id contains the position that its replica had applied when it made the id. An
        // earlier copy can only have been applied after that.
        let Some(made_after) = proposal.request.made_after() else {
            return false;
        };
        let Some((oldest_answer, _)) = self.state.answer_order.get_min() else {
            return false;
        };

        let earliest_position = made_after.0 + 1;
        earliest_position < oldest_answer.0 && !is_idempotent(&proposal.command)
    }

    /// Builds the answer, and stores it for a retry of the proposal unless the command is
    /// idempotent.
    fn finish(mut self, proposal: &Proposal, outcome: Outcome) -> (Answer, BTreeSet<Key>) {
        let answer = Answer {
            position: self.stamp.position,
            outcome,
        };
        // This comes after the command, so that a jump is on record before its time is counted.
        let meta = &mut self.state.meta;
        meta.clock_changes.forget_confirmed(self.stamp.at);

        if !is_idempotent(&proposal.command) {
            self.remember(proposal.request, &answer);
        }
        (answer, self.touched)
    }
}

/// Whether repeating the command is harmless, so that its answer need not be stored. For example,
/// the commands about a request to an issuer identify that request, and an assignment of shards
/// names the version that it is based on.
fn is_idempotent(command: &Command) -> bool {
    matches!(
        command,
        Command::GrantTicket(_)
            | Command::CommitMint(_)
            | Command::FailMint(_)
            | Command::PassCredential(_)
            | Command::ExpireTicket(_)
            | Command::AbandonTicket(_)
            | Command::MintEarly(_)
            | Command::MintOnDemand(_)
            | Command::DropExpiredTokens(_)
            | Command::RescheduleConnections(_)
            | Command::ExpireSandboxes(_)
            | Command::AssignShards(_)
            | Command::RegisterReplica(_)
            | Command::AdmitReplica(_)
            | Command::Reseal(_)
            | Command::SettleDeliveries(_)
            | Command::AnnounceEnds(_)
            | Command::SettleIdempotencyKey(_)
            | Command::RaiseFeatureLevel(_)
            | Command::CorrectClock(_)
            | Command::NoteClockJump(_)
    )
}

/// A transaction: the state while one command is applied. All handlers are methods of it.
struct Tx<'a> {
    /// Changed in place. `apply_by` restores it if a command has to be rolled back.
    state: &'a mut State,
    /// The log position and the cluster time of the command.
    stamp: Stamp,
    /// The caller that the audit trail names; `None` for the cluster's own commands.
    by: Option<&'a Origin>,
    /// The providers that the audit records of the running command name.
    involved: Option<Involved>,
    /// The keys of the records that were written or removed.
    touched: BTreeSet<Key>,
    /// The changes that remain if the command is refused; `None` if all are rolled back.
    kept: Option<Box<Savepoint>>,
}

impl Tx<'_> {
    /// Passes a command to its handler.
    fn execute(&mut self, command: &Command) -> Outcome {
        if self.state.meta.settings.is_none() && !matches!(command, Command::Bootstrap(_)) {
            return Err(Refusal::NotBootstrapped);
        }

        // Commands nest: a plan executes its steps, and a mint the edits that have waited for it.
        let outer = self.involved.take();
        if self.state.has(Feature::CompleteRecords) {
            self.involved = involved::in_command(self.state, command);
        }
        let outcome = self.dispatch(command);
        self.involved = outer;
        outcome
    }

    fn dispatch(&mut self, command: &Command) -> Outcome {
        match command {
            Command::Bootstrap(c) => self.bootstrap(c),
            Command::RegisterReplica(c) => self.register_replica(c),
            Command::ChangeSettings(c) => self.change_settings(c),
            Command::RemoveReplica(c) => self.remove_replica(c),
            Command::AssignShards(c) => self.assign_shards(c),
            Command::CreateProvider(c) => self.create_provider(c),
            Command::UpdateProvider(c) => self.update_provider(c),
            Command::DeleteProvider(c) => self.delete_provider(c),
            Command::ImportProfiles(c) => self.import_profiles(c),
            Command::UpdateProfile(c) => self.update_profile(c),
            Command::DeleteProfile(c) => self.delete_profile(c),
            Command::ConfigureRefresh(c) => self.configure_refresh(c),
            Command::ReplaceMaterial(c) => self.replace_material(c),
            Command::RotateCredential(c) => self.rotate_credential(c),
            Command::DeleteRefresh(c) => self.delete_refresh(c),
            Command::SetRoute(c) => self.set_route(c),
            Command::DeleteRoute(c) => self.delete_route(c),
            Command::CreateSandbox(c) => self.create_sandbox(c),
            Command::DeleteSandbox(c) => self.delete_sandbox(c),
            Command::AttachProvider(c) => self.attach_provider(c),
            Command::DetachProvider(c) => self.detach_provider(c),
            Command::SetAttachment(c) => self.set_attachment(c),
            Command::ExpireSandboxes(_) => self.expire_sandboxes(),
            Command::CreateConnector(c) => self.create_connector(c),
            Command::UpdateConnector(c) => self.update_connector(c),
            Command::AmendConnector(c) => self.amend_connector(c),
            Command::SetUserKey(c) => self.set_user_key(c),
            Command::DropFailedLogin(c) => changed(self.drop_failed_login(c.id)),
            Command::Connect(c) => self.connect(c),
            Command::ImportConnections(c) => self.import_connections(c),
            Command::DeleteConnection(c) => self.delete_connection(c),
            Command::MintOnDemand(c) => self.mint_on_demand(c),
            Command::DropExpiredTokens(c) => self.drop_expired_tokens(c),
            Command::RescheduleConnections(c) => self.continue_reschedule(c.connector),
            Command::CreateLogin(c) => self.create_login(c),
            Command::AdvanceLogin(c) => self.advance_login(c),
            Command::GrantTicket(c) => self.grant_ticket(c),
            Command::CommitMint(c) => self.commit_and_end_failover(c),
            Command::FailMint(c) => self.fail_and_consider_failover(c),
            Command::PassCredential(c) => self.pass_credential(c),
            Command::ExpireTicket(c) => self.expire_ticket(c),
            Command::AbandonTicket(c) => self.abandon_ticket(c),
            Command::ChangeIssuer(c) => self.change_issuer(c),
            Command::AddSigningKey(c) => self.add_signing_key(c),
            Command::RevokeSandboxTokens(c) => self.revoke_sandbox_tokens(c),
            Command::ReportKey(c) => self.report_key(c),
            Command::MintEarly(c) => self.mint_early(c),
            Command::AddClusterCa(c) => self.add_cluster_ca(c),
            Command::CreateJoinToken(c) => self.create_join_token(c),
            Command::AdmitReplica(c) => self.admit_replica(c),
            Command::RevokeProvider(c) => self.revoke_provider(c),
            Command::RevokeRefresh(c) => self.revoke_refresh(c),
            Command::RevokeValue(c) => self.revoke_value(c),
            Command::ClaimRevocation(c) => self.claim_revocation(c),
            Command::RenewRevocation(c) => self.renew_revocation(c),
            Command::SettleRevocation(c) => self.settle_revocation(c),
            Command::AddDataKey(c) => self.add_data_key(c),
            Command::RewrapDataKeys(c) => self.rewrap_data_keys(c),
            Command::Reseal(c) => self.reseal(c),
            Command::RecordDeniedCalls(c) => self.record_denied_calls(c),
            Command::RecordAccess(c) => self.record_access(c),
            Command::RecordLateRead(c) => self.record_late_read(c),
            Command::RaiseFeatureLevel(c) => self.raise_feature_level(c),
            Command::SetLabels(c) => self.set_labels(c),
            Command::UpdateClient(c) => self.update_client(c),
            Command::CreateForSet(c) => self.create_for_set(c),
            Command::CreateClient(c) => self.create_client(c),
            Command::RotateClientSecret(c) => self.rotate_client_secret(c),
            Command::DeleteClient(c) => self.delete_client(c),
            Command::RecordTokenRead(c) => self.record_token_read(c),
            Command::UseAssertion(c) => self.use_assertion(c),
            Command::RecordClientReads(c) => self.record_client_reads(c),
            Command::ClaimIdempotencyKey(c) => self.claim_idempotency_key(c),
            Command::SettleIdempotencyKey(c) => self.settle_idempotency_key(c),
            Command::CreateWebhook(c) => self.create_webhook(c),
            Command::UpdateWebhook(c) => self.update_webhook(c),
            Command::DeleteWebhook(c) => self.delete_webhook(c),
            Command::SettleDeliveries(c) => self.settle_deliveries(c),
            Command::AnnounceEnds(c) => self.announce_ends(c),
            Command::CorrectClock(c) => self.correct_clock(c),
            Command::NoteClockJump(c) => changed(self.note_clock_jump(c.measured)),
            Command::ChooseVoters(c) => self.choose_voters(c),
            Command::ReplaceClusterCa(c) => self.replace_cluster_ca(c),
            Command::AdvanceClusterCa(c) => self.advance_cluster_ca(c),
            Command::RecordRenewal(c) => self.record_renewal(c),
            Command::ReplaceGrant(c) => self.replace_grant(c, Testing::IfWorking),
            Command::AmendRefresh(c) => self.amend_refresh(c, Testing::IfWorking),
            Command::ApplyPlan(c) => self.apply_plan(c),
            Command::RenameProvider(c) => self.rename_provider(c),
            Command::SetServers(c) => self.set_servers(c),
            Command::AssignSet(c) => self.assign_set(c),
            Command::DrainReplica(c) => self.drain_replica(c),
            Command::AddPerson(c) => self.add_person(c),
            Command::UpdatePerson(c) => self.update_person(c),
            Command::RemovePerson(c) => self.remove_person(c),
            Command::ChangeCustody(c) => self.change_custody(c),
            Command::RecordBackup(_) => {
                self.audit_change(audit::DOWNLOAD_BACKUP, "cluster");
                Ok(Done::Ok)
            }
            #[cfg(feature = "next-version")]
            Command::SetNext(c) => {
                self.state.meta.next = Some(c.value);
                changed(true)
            }
        }
    }

    fn settings(&self) -> Settings {
        self.state.settings()
    }

    /// Decides the schedule of `refresh` after this command.
    fn scheduler<'s>(&'s self, refresh: &'s Refresh) -> Scheduler<'s> {
        Scheduler::new(self.state, refresh, self.stamp.at)
    }

    /// Stores `credential` with the schedule that `event` returns. Returns `None`, and stores nothing,
    /// if there is no refresh or `event` returns `None`.
    fn put_scheduled<S: Into<Option<Schedule>>>(
        &mut self,
        credential: &Credential,
        event: impl FnOnce(Scheduler<'_>) -> S,
    ) -> Option<()> {
        let schedule = event(self.scheduler(credential.refresh.as_ref()?)).into()?;
        let mut credential = credential.clone();
        credential.refresh.as_mut()?.set_schedule(schedule);
        self.put_credential(credential);
        Some(())
    }

    /// Whether `shard` is assigned to this replica and session, in this epoch.
    fn is_assigned(&self, shard: ShardId, to: (ReplicaId, SessionId, ShardEpoch)) -> bool {
        let assignment = self.state.shards.get(&shard);
        assignment.is_some_and(|a| (a.replica, a.session, a.epoch) == to)
    }

    /// The real time of this command, for records of what happened.
    fn date(&self) -> CalendarMs {
        self.state.date(self.stamp.at)
    }

    /// Sets the expiry of a value to a date that an operator gave.
    fn expire_by_date(&self, value: &mut Value, date: Option<CalendarMs>) {
        value.expires_at = date.map(|end| self.state.time_at(end));
        value.expires_by_date = true;
    }

    /// Stores a record and marks it as changed.
    fn put_provider(&mut self, provider: Provider) {
        self.pin_route_credentials(&provider);
        self.touched.insert(Key::Provider(provider.id));
        self.state.put_provider(provider.id, provider);
    }

    /// Stores a credential, and applies what follows from the change: updates the indexes, stores
    /// events for webhooks, updates the credentials that are derived from it, and prepares the
    /// revocation of a grant that was replaced.
    fn put_credential(&mut self, mut credential: Credential) {
        let id = credential.id.clone();

        // Remember an earlier problem until a mint succeeds, so that webhooks can report the
        // recovery.
        if self.state.has(Feature::ConnectionDetails)
            && let Some(previous) = self.state.credentials.get(&id)
        {
            credential.inherit_trouble(previous);
        }

        self.touched.insert(Key::Credential(id.clone()));
        let credential = Arc::new(credential);
        let previous = self
            .state
            .set_credential(&id, Some(Arc::clone(&credential)));

        self.retire_tokens(previous.as_deref(), Some(&credential));
        self.store_webhook_events(previous.as_deref(), Some(&credential));
        self.propagate_to_family(previous.as_deref(), &credential);
        self.track_replaced(previous.as_deref(), Some(&credential));
        self.keep_account(previous.as_deref(), Some(&credential));
    }

    /// Removes a credential, with similar follow-ups as `put_credential`. Unused credentials that
    /// are derived from it are removed too.
    fn remove_credential(&mut self, id: &CredentialId) {
        self.touched.insert(Key::Credential(id.clone()));
        let previous = self.state.set_credential(id, None);

        self.retire_tokens(previous.as_deref(), None);
        self.store_webhook_events(previous.as_deref(), None);
        self.track_replaced(previous.as_deref(), None);
        self.keep_account(previous.as_deref(), None);

        if !id.key.is_derived() {
            self.drop_unused(id, 0);
        }
    }

    /// Records that this command removes secrets, so the logs must be purged up to here.
    fn require_log_purge(&mut self) {
        self.state.meta.destroyed = self.stamp.position;
    }

    fn put_sandbox(&mut self, sandbox: Sandbox) {
        if sandbox.expires_at.is_none() && self.by.is_some() {
            self.note_operators_change();
        }
        self.touched.insert(Key::Sandbox(sandbox.id));
        self.state.put_sandbox(sandbox.id, sandbox);
    }

    fn provider(&self, id: ProviderId) -> Result<Provider, Refusal> {
        cloned(self.state.providers.get(&id), Kind::Provider)
    }

    fn credential(&self, id: &CredentialId) -> Result<Credential, Refusal> {
        cloned(self.state.credentials.get(id), Kind::Credential)
    }

    /// Stores the answer to a request, and drops the oldest answers beyond the limit.
    fn remember(&mut self, request: RequestId, answer: &Answer) {
        self.touched.insert(Key::Answer(request));
        self.state.answer_order.insert(answer.position, request);
        self.state.answers.insert(request, Arc::new(answer.clone()));

        while self.state.answers.len() > ANSWERS_MAX {
            let Some((position, oldest)) = self.state.answer_order.get_min().cloned() else {
                break;
            };
            self.state.answer_order.remove(&position);
            self.state.answers.remove(&oldest);
            self.touched.insert(Key::Answer(oldest));
        }
    }
}

/// A copy of a record that has to exist.
fn cloned<T: Clone>(record: Option<&Arc<T>>, kind: Kind) -> Result<T, Refusal> {
    record.map(|r| T::clone(r)).ok_or(Refusal::NotFound(kind))
}

/// Refuses a command if `expected` is given and outdated.
fn check_version(kind: Kind, current: u64, expected: Option<u64>) -> Result<(), Refusal> {
    match expected {
        Some(expected) if expected != current => Err(Refusal::VersionMismatch { kind, current }),
        _ => Ok(()),
    }
}

/// The refusal of a command that was prepared from an outdated state.
fn stale(credential: &Credential) -> Refusal {
    Refusal::Stale {
        generation: credential.generation,
        attempt: credential.attempt,
    }
}

/// The answer of a command that may have nothing to change.
fn changed(was_changed: bool) -> Outcome {
    Ok(Done::Changed(was_changed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::RemoveReplica;
    use crate::id::ReplicaId;

    fn proposal(request: u128) -> Proposal {
        Proposal {
            request: RequestId(request),
            by: None,
            command: Command::RemoveReplica(RemoveReplica::unconditional(ReplicaId(1))),
        }
    }

    #[test]
    fn a_command_that_panics_is_answered_alike_and_changes_nothing() {
        let broken = |tx: &mut Tx<'_>, _: &Command| -> Outcome {
            tx.require_log_purge();
            tx.audit_change("half", "done");
            panic!("a defect");
        };
        let mut state = State::default();
        let (answers, touched) = apply_by(&mut state, &[proposal(1)], UnixMs(7), broken);
        let answer = answers[0].clone();
        assert_eq!(answer.outcome, Err(Refusal::Internal));
        assert_eq!(touched, [Key::Meta, Key::Answer(RequestId(1))]);

        let mut expected = State::default();
        expected.meta.position = Position(1);
        expected.meta.clock = UnixMs(7);
        assert_eq!((state.meta.clone(), state.audit.len()), (expected.meta, 0));

        // The next command works, and so does asking for the outcome again.
        let (again, _) = apply(&mut state, &proposal(1), UnixMs(8));
        assert_eq!(again, answer);
        let (next, _) = apply(&mut state, &proposal(2), UnixMs(8));
        assert_eq!(next.position, Position(3));
    }

    /// Applies a command that is refused, and returns the number of audit records that remain.
    fn records_after_refusal(level: u32, handler: fn(&mut Tx<'_>)) -> usize {
        let mut state = State::default();
        state.meta.feature_level = level;
        let (answers, touched) = apply_by(&mut state, &[proposal(1)], UnixMs(7), |tx, _| {
            handler(tx);
            Err(Refusal::Stopped)
        });

        assert_eq!(answers[0].outcome, Err(Refusal::Stopped));
        let reported = touched.iter().filter(|key| matches!(key, Key::Audit(_)));
        assert_eq!(reported.count(), state.audit.len());
        state.audit.len()
    }

    #[test]
    fn a_refused_command_keeps_only_the_changes_that_it_asks_for() {
        let level = Feature::AtomicRefusals.level();
        let writes = |tx: &mut Tx<'_>| tx.audit_change("first", "record");
        let keeps_the_first = |tx: &mut Tx<'_>| {
            tx.audit_change("first", "record");
            tx.keep_changes();
            tx.audit_change("second", "record");
        };

        assert_eq!(records_after_refusal(level, writes), 0);
        assert_eq!(records_after_refusal(level, keeps_the_first), 1);

        // Release 0.1.7 keeps every record, and may be part of such a cluster.
        assert_eq!(records_after_refusal(level - 1, writes), 1);
        assert_eq!(records_after_refusal(level - 1, keeps_the_first), 2);
    }

    #[test]
    fn a_refused_deferred_change_is_rolled_back_alone() {
        let mut state = State::default();
        state.meta.feature_level = Feature::AtomicRefusals.level();
        apply_by(&mut state, &[proposal(1)], UnixMs(7), |tx, _| {
            tx.audit_change("outer", "record");
            let outcome = tx.run_deferred(None, |nested| {
                nested.audit_change("nested", "record");
                Err(Refusal::Stopped)
            });
            changed(outcome.is_ok())
        });

        assert_eq!(state.audit.len(), 1);
    }

    #[test]
    fn a_retry_is_never_applied_twice_however_many_writes_came_between() {
        let runs = std::cell::Cell::new(0);
        let count = |_: &mut Tx<'_>, _: &Command| -> Outcome {
            runs.set(runs.get() + 1);
            Ok(Done::Ok)
        };
        let mut full = State::default();
        full.meta.feature_level = crate::version::LEVEL_3;
        let write = proposal(RequestId::after(Position(0), u128::MAX).0);
        let others: Vec<_> = (1..ANSWERS_MAX as u128).map(proposal).collect();
        apply_by(&mut full, std::slice::from_ref(&write), UnixMs(7), count);
        apply_by(&mut full, &others, UnixMs(7), count);
        runs.set(0);
        let outcome = |state: &mut State, proposal: &Proposal| {
            let (answers, _) = apply_by(state, std::slice::from_ref(proposal), UnixMs(7), count);
            (answers[0].outcome.clone(), runs.take())
        };
        assert_eq!(outcome(&mut full, &write), (Ok(Done::Ok), 0), "remembered");
        assert_eq!(outcome(&mut full, &proposal(0)), (Ok(Done::Ok), 1));
        let mut mixed = full.clone();
        assert_eq!(outcome(&mut full, &write), (Err(Refusal::TooOld), 0));
        let new = proposal(RequestId::after(full.meta.position, 5).0);
        assert_eq!(outcome(&mut full, &new), (Ok(Done::Ok), 1));
        // Replicas of the last release apply it, so the others have to.
        mixed.meta.feature_level = crate::version::GROUPED_RECORDS;
        assert_eq!(outcome(&mut mixed, &write), (Ok(Done::Ok), 1));
    }

    #[test]
    fn a_command_that_panics_keeps_the_other_commands_of_its_entry() {
        let sometimes = |tx: &mut Tx<'_>, _: &Command| -> Outcome {
            tx.audit_change("half", "done");
            assert!(!tx.stamp.position.0.is_multiple_of(3), "a defect");
            Ok(Done::Ok)
        };
        let proposals: Vec<_> = (1..=7).map(proposal).collect();
        let mut state = State::default();
        apply_by(&mut state, &proposals, UnixMs(7), sometimes);
        let recorded: Vec<_> = state.audit.values().map(|r| r.position.0).collect();
        assert_eq!(recorded, [1, 2, 4, 5, 7]);
        assert_eq!(state.answers.len(), 7);
    }
}

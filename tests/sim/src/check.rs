//! Checks the guarantees from outside the protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::command::{
    AbandonTicket, Answer, Command, CommitMint, ExpireTicket, FailMint, GrantTicket,
};
use evermint_core::credential::{Credential, Doubt, Phase, TicketEnd, Verdict};
use evermint_core::derived;
use evermint_core::doubt::GraceWindow;
use evermint_core::id::CredentialId;
use evermint_core::invariant;
use evermint_core::state::State;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::UnixMs;
use evermint_core::version::{Feature, LEVEL_3};

use crate::config::Slot;
use crate::hardware::{EPOCH, Time};
use crate::issuer::{Fate, RefreshToken, Request};
use crate::mutant::Mutant;
use crate::slips::{MISTYPED, stored_token};
use crate::world::{EventKind, Global, Granted, World};

/// How long a replica has to run without a fault before its journal counts as reachable, in
/// milliseconds.
const WELL: u64 = 4_000;

/// Maximum number of mints before their due time in one run. An owner with a fast clock corrects it
/// with its first ticket, and again after each restart.
const EARLY_MAX: u32 = 50;

/// Maximum error of correct wall clocks, and of the cluster clock that follows them.
const CLOCK_ERROR: Duration = Duration::from_millis(250);

impl World {
    /// Checks every committed log entry.
    pub(crate) fn check_step(
        &mut self,
        before: &State,
        after: &State,
        command: &Command,
        answer: &Answer,
    ) {
        let mutated = self.mutant == Some(Mutant::ReassignWithoutWaiting);
        if let Err(violation) = invariant::check_step(before, after)
            && !mutated
        {
            self.broken(violation.promise, violation.what);
        }
        if let Err(violation) = invariant::check_refusal(before, after, command, &answer.outcome)
            && self.mutant.is_none()
        {
            self.broken(violation.promise, violation.what);
        }
        if after.meta.position.0.is_multiple_of(8)
            && let Err(violation) = invariant::check(after)
        {
            self.broken(violation.promise, violation.what);
        }
        self.check_early(before, after, command, answer);
        self.check_grants_kept(before, after, command);
        self.check_users(after, command, answer);
        self.check_revocations(before, after, command, answer);
        let (Command::GrantTicket(GrantTicket { credential, .. })
        | Command::CommitMint(CommitMint { credential, .. })
        | Command::FailMint(FailMint { credential, .. })
        | Command::ExpireTicket(ExpireTicket { credential, .. })
        | Command::AbandonTicket(AbandonTicket { credential, .. })) = command
        else {
            return;
        };
        let was = before.credentials.get(credential);
        let is = after.credentials.get(credential);
        let (Some(was), Some(is)) = (was, is) else {
            return;
        };
        if is.attempt > was.attempt {
            let subject = is.ticket().map(|ticket| ticket.subject(&is.id));
            let subject = subject.and_then(|id| before.credentials.get(&id));
            self.check_grant(was, is, subject.unwrap_or(was));
        }
        self.check_lent(was, is, after);
        if let Command::CommitMint(commit) = command {
            self.check_late_commit(was, is, commit.ticket);
        }
        if is.generation > was.generation {
            self.check_commit(was, is);
        }
        if was.settled != is.settled
            && let Some(settled) = &is.settled
            && settled.end == TicketEnd::Abandoned
            && self
                .issuer
                .requests
                .iter()
                .any(|r| r.ticket == settled.ticket)
        {
            let what = format!("ticket {} was abandoned, but used", settled.ticket);
            self.broken("G5", what);
        }
        match (command, &was.phase, answer.outcome.is_ok()) {
            (Command::ExpireTicket(_), Phase::Ticketed(_), true) => {
                self.coverage.note("tickets expired");
            }
            (Command::CommitMint(_), Phase::InDoubt(_), true) => {
                self.coverage.note("mints in doubt that were committed");
            }
            (Command::AbandonTicket(_), Phase::InDoubt(_), true) => {
                self.coverage.note("mints in doubt that were abandoned");
            }
            (Command::CommitMint(_), _, false) => {
                self.coverage.note("results refused");
            }
            (Command::GrantTicket(_), _, false) => {
                self.coverage.note("grants refused");
            }
            _ => {}
        }
    }

    /// Checks G1, and which tickets and mints in doubt a new ticket may supersede.
    fn check_grant(&mut self, was: &Credential, is: &Credential, subject: &Credential) {
        let Some(ticket) = is.ticket() else {
            return;
        };
        let granted = Granted {
            credential: is.id.clone(),
            at: self.now,
            stamp: ticket.granted_at,
        };
        if self.granted.insert(ticket.id, granted).is_some() {
            return self.broken("G1", format!("ticket {} was granted twice", ticket.id));
        }
        let due = subject.due().map_or(ticket.granted_at, |(due, _)| due);
        if due.since(ticket.granted_at).as_millis() > 1_000 {
            self.coverage.note("tickets before the credential was due");
            self.early += 1;
            if self.early > EARLY_MAX {
                return self.broken("G16", format!("a mint storm of {}", is.id));
            }
        }
        let Phase::InDoubt(doubt) = &was.phase else {
            return;
        };
        if is.is_on_trial() {
            return;
        }
        self.coverage.note("tickets that retry a mint in doubt");
        self.note_retry(was, doubt);
        if doubt.waits() && !doubt.is_lost() {
            self.check_recovery_grace(ticket.id);
        }
        let wait = self.config.settings.doubt_wait_ms;
        let window = is.refresh.as_ref();
        let window = window.and_then(|r| GraceWindow::after_lost_mint(self.consensus.state(), r));
        let is_in_grace = window.is_some_and(|window| ticket.granted_at <= window.last_start);
        let is_early = u128::from(wait) > ticket.granted_at.since(doubt.since).as_millis();
        if is_in_grace {
            self.coverage.note("retries in a grace period");
        } else if is_early && doubt.is_lost() {
            self.coverage.note("retries that waited for no journal");
        }

        // The owner's clock can be ahead of the leader's stamp. If it shows that the window has
        // closed, the owner follows the rules for single-use tokens, which may allow the last retry
        // already (seed 4707).
        let owner_time = self
            .slot_of(ticket.owner)
            .map(|slot| self.cluster_time(slot));
        let is_closed_for_owner = window
            .zip(owner_time)
            .is_some_and(|(window, now)| now > window.last_start);
        let is_last_retry = is_closed_for_owner
            && is_new_token_needed(self.consensus.state(), was, doubt, ticket.granted_at);
        let relies_on_grace = is_in_grace && !is_last_retry;
        if is_early && (relies_on_grace || !doubt.is_lost()) {
            self.hasty.insert(ticket.id);
        }
        // G5: a new ticket may not supersede a response that is on the disk of a reachable replica,
        // while there is a majority.
        let lost = doubt.ticket.id;
        let slot = match self.issuer.fate(lost) {
            Some(Fate::Journalled(slot) | Fate::Delivered(slot)) => *slot,
            Some(Fate::Issued) | None => return self.issuer.give_up_on(lost),
            Some(Fate::Committed | Fate::Lost(_)) => return,
        };
        let replica = &self.replicas[slot];
        let cut = self.cuts.keys().any(|(a, b)| *a == slot || *b == slot);
        let well = replica.up && !replica.paused && !cut && self.partial.faults.is_empty();
        let majority = self.majority_well_since().unwrap_or(self.now);
        let since = replica
            .well_since
            .max(self.consensus.elected_at)
            .max(majority);
        let pushed = self.pushed_at.is_some_and(|at| self.now < at + WELL);
        let rotated_strictly = is
            .refresh
            .as_ref()
            .is_some_and(|r| r.config.replay == ReplayPolicy::Strict);
        if rotated_strictly && well && !pushed && self.now > since.saturating_add(WELL) {
            let what = format!("the answer of {lost} lay with replica {slot}, and was not taken");
            return self.broken("G5", what);
        }
        self.issuer
            .mark(lost, Fate::Lost("its replica came back too late"));
    }

    /// Returns since when a majority runs; `None` while fewer do.
    fn majority_well_since(&self) -> Option<Time> {
        let since = self.voters().map(|(size, slots)| {
            let replicas = slots.iter().map(|slot| &self.replicas[*slot]);
            let running = replicas.filter(|r| r.up && !r.paused);
            let mut since: Vec<Time> = running.map(|r| r.well_since).collect();
            since.sort_unstable();
            since.get(size / 2).copied()
        });
        since.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// G3: a committed value is the issuer's response for its ticket.
    fn check_commit(&mut self, was: &Credential, is: &Credential) {
        self.coverage.note("mints committed");
        let open = was.open_ticket();
        // The tickets of a trial do not end the doubt of the working grant.
        let was_changed = was.refresh.iter().any(|r| r.changes.is_some());
        let Some(ticket) = open.filter(|t| t.attempt == was.attempt || was_changed) else {
            return self.broken("G3", format!("{}: committed without a ticket", is.id));
        };
        if is.generation != was.generation.next() {
            return self.broken("G3", format!("{}: generation jumped", is.id));
        }
        let outputs = is.value.iter().flat_map(|v| &v.outputs);
        let (names, values): (BTreeSet<_>, Vec<_>) = outputs.unzip();
        let given = self.issuer.tokens.get(&ticket.id);
        let expected = given.map(|number| format!("at-{number}").into_bytes());
        let whole = names == is.names();
        if !whole
            || values
                .iter()
                .any(|v| Some(&v.ciphertext) != expected.as_ref())
        {
            let what = format!("{}: the value is not what {} was given", is.id, ticket.id);
            return self.broken("G3", what);
        }
        let ticket = ticket.id;
        self.issuer.mark(ticket, Fate::Committed);
    }

    /// Checks G2 when a request is sent.
    pub(crate) fn check_send(&mut self, request: &Request) {
        let ticket = request.ticket;
        if !self.granted.contains_key(&ticket) {
            return self.broken("G1", format!("a request without a ticket: {ticket}"));
        }
        let state = self.consensus.state();
        if let Some(credential) = state.credentials.get(&request.credential)
            && credential.ticket().is_none_or(|t| t.id != ticket)
        {
            return self.broken(
                "G2",
                format!("a request after the end of its ticket {ticket}"),
            );
        }
        if self.issuer.requests.iter().any(|r| r.ticket == ticket) {
            return self.broken("G2", format!("two requests under ticket {ticket}"));
        }
        let others = self.issuer.requests.iter();
        let overlap: Vec<Request> = others
            .filter(|r| r.open && r.credential == request.credential)
            .cloned()
            .collect();
        for other in overlap {
            // These overlaps cannot be prevented: a stopped process cannot close its connection at
            // the deadline, and an issuer may notice the closed connection later than the margin
            // allows.
            let replica = &self.replicas[other.slot];
            let mono = replica.paused_at.mono;
            let open_for = other.deadline.budget + other.deadline.late_wait;
            // A process that continues in this very millisecond has not run its timers yet.
            let is_stopped = replica.paused || replica.well_since == self.now;
            if is_stopped && mono.since(other.deadline.started.mono) < open_for {
                self.coverage
                    .note("requests held open by a stopped process");
            } else if self.is_overdue(&other) {
                self.coverage.note("requests that overtook a late response");
            } else {
                let what = format!("{} overlaps with {ticket}", other.ticket);
                return self.broken("G2", what);
            }
        }
    }

    /// Whether the connection of a request is open only for a late response. The issuer has had its
    /// time for the request, so G2 no longer counts it.
    fn is_overdue(&self, request: &Request) -> bool {
        let clocks = self.replicas[request.slot].hardware.read(self.now);
        let deadline = request.deadline;
        deadline.remaining_for_response(clocks).is_zero()
            && !deadline.remaining_for_late_response(clocks).is_zero()
    }

    /// G5: without any other fault, one lost response costs no grant if its replica sees the failure
    /// within half of the issuer's grace period, although no replay policy knows that period.
    fn check_prompt_retry(&mut self, token: RefreshToken) {
        let requests = self.issuer.requests.iter();
        let uses = Vec::from_iter(requests.filter(|request| request.token == Some(token)));
        let [lost, _retry] = uses[..] else {
            return;
        };
        let grace = self.config.unknown_grace;
        let seen_after = lost.failed_at.map(|at| at - lost.sent_at);
        let is_seen_soon = grace > 0 && seen_after.is_some_and(|ms| ms <= grace / 2);
        if !is_seen_soon || !self.config.schedule.is_empty() {
            return;
        }

        let ticket = lost.ticket;
        self.coverage.note("grants lost to one lost response");
        if self.consensus.state().has(Feature::PromptRetries) {
            self.broken(
                "G5",
                format!("the retry of {ticket} missed the grace period"),
            );
        }
    }

    /// Checks a spent token that the issuer received: only a retry after the full wait may present
    /// one.
    pub(crate) fn check_reuse(&mut self, request: usize) {
        let Request {
            ticket,
            token,
            slot,
            open,
            ..
        } = self.issuer.requests[request].clone();
        self.coverage.note("spent tokens presented");
        let Some(token) = token else {
            return;
        };
        self.check_prompt_retry(token);
        if !self.is_lost(token) {
            // The issuer handled the request too late: its client has closed the connection, or is
            // stopped, or waits for a late response and has not learned that the token is spent.
            let sent = &self.issuer.requests[request];
            let known = self.replicas[slot].state.credentials.get(&sent.credential);
            let is_unaware =
                self.is_overdue(sent) && known.and_then(|c| stored_token(c)) == Some(token);
            if !open || self.replicas[slot].paused || is_unaware {
                self.spoiled.insert(token.family);
                return self.coverage.note("requests that were handled too late");
            }
            let what = format!("{ticket} presented {token:?}, whose successor is known");
            self.broken("G5", what);
        } else if self.hasty.contains(&ticket) {
            let is_level_3 = self.consensus.state().meta.feature_level >= LEVEL_3;
            if is_level_3
                && self
                    .issuer
                    .was_sent_in_grace(&self.issuer.requests[request])
            {
                self.coverage
                    .note("retries that the issuer handled after its grace period");
            } else if self.time_lost_since(token, ticket) > 500 {
                self.coverage
                    .note("grace periods misjudged by wall clocks that were set back");
            } else {
                let what = format!("{ticket} presented {token:?} without having waited");
                self.broken("G5", what);
            }
        }
    }

    /// Returns how much time the cluster clock lost since a token was spent, in milliseconds. After
    /// a restart, the clock continues at its last value until it sees a correct wall clock.
    ///
    /// A later step of the wall clock can hide the loss, so the time of the `retry`'s ticket counts too.
    fn time_lost_since(&self, spent: RefreshToken, retry: evermint_core::id::TicketId) -> u64 {
        let rotation = self.issuer.rotations.get(&successor(spent));
        let Some(granted) = rotation.and_then(|r| self.granted.get(&r.ticket)) else {
            return 0;
        };
        let retried = &self.granted[&retry];
        let lost_by = |at: u64, clock: UnixMs| {
            let counted = u64::try_from(clock.since(granted.stamp).as_millis()).unwrap_or(u64::MAX);
            at.saturating_sub(granted.at).saturating_sub(counted)
        };
        lost_by(self.now, self.consensus.state().meta.clock).max(lost_by(retried.at, retried.stamp))
    }

    /// Whether the successor of a token is lost in a way that no protocol can prevent.
    fn is_lost(&self, token: RefreshToken) -> bool {
        let rotation = self.issuer.rotations.get(&successor(token));
        rotation.is_some_and(|r| matches!(r.fate, Fate::Lost(_)))
    }

    /// G7: a replica that serves bundles knows everything that was committed `max_staleness` ago.
    pub(crate) fn check_fresh(&mut self, slot: Slot) {
        // Clocks are at most 4 % slow.
        let bound = self.config.max_staleness * 26 / 25 + 10;
        let old = self.now.saturating_sub(bound);
        let known = self.replicas[slot].applied;
        if self
            .consensus
            .committed_at
            .get(known)
            .is_some_and(|at| *at < old)
        {
            self.broken(
                "G7",
                format!("replica {slot} serves what was changed long ago"),
            );
        }
    }

    /// G7: a replica that serves bundles does not use an old time, as long as most wall clocks are
    /// right.
    pub(crate) fn check_clock(&mut self, slot: Slot, staleness: Duration) {
        if self.most_walls_set {
            return;
        }
        let replica = &self.replicas[slot];
        let clock = replica.clock.read(replica.hardware.read(self.now).boot);
        let right = UnixMs(EPOCH + self.now);
        let late = right.since(clock);
        if late <= CLOCK_ERROR {
            self.replicas[slot].clock_right_at = self.now;
        }
        // This replica was isolated, leads again, and knows only wall clocks that disagree: it
        // stays as late as its slow clock made it. Clocks are at most 4 % slow.
        let replica = &self.replicas[slot];
        let drift = Duration::from_millis((self.now - replica.clock_right_at) / 25);
        let bound = staleness + staleness / 100 + CLOCK_ERROR + drift;
        if late > bound {
            return self.broken(
                "G7",
                format!("replica {slot} has a clock that is {late:?} late"),
            );
        }
        if clock.since(right) > CLOCK_ERROR {
            self.coverage
                .note("bundles read by a clock that was set ahead");
        }
    }

    /// Records whether a replica with a fast clock still measures lifetimes correctly and knows the
    /// date.
    pub(crate) fn note_lifetimes(&mut self, slot: Slot) {
        let replica = &self.replicas[slot];
        let clock = replica.clock.read(replica.hardware.read(self.now).boot);
        let right = UnixMs(EPOCH + self.now);
        if clock.since(right) <= CLOCK_ERROR {
            return;
        }
        if replica.state.date(clock).0.abs_diff(right.0) <= 2_000 {
            self.coverage.note("bundles read by a corrected clock");
        }
        let values = replica.state.credentials.values();
        let served = values.filter_map(|c| Some((&c.id, c.value.as_ref()?)));
        let overdue = served.filter(|(id, value)| {
            let mut granted = self.granted.values();
            let granted = granted.find(|g| g.credential == **id && g.stamp == value.issued_at);
            let lifetime = value.expires_at.map(|end| end.since(value.issued_at));
            let (Some(granted), Some(lifetime)) = (granted, lifetime) else {
                return false;
            };
            let age = Duration::from_millis(self.now - granted.at);
            !value.is_expired(clock) && age > lifetime + CLOCK_ERROR
        });
        if overdue.count() > 0 {
            self.coverage.note("values served after their expiry");
        }
    }

    /// Closes the requests that are past their deadline.
    pub(crate) fn check_deadlines(&mut self, slot: Slot) {
        let ids: Vec<CredentialId> = self.replicas[slot].shells.keys().cloned().collect();
        for id in ids {
            if let Some(number) = self.mint_number(slot, &id) {
                self.check_deadline(slot, &id, number);
            }
        }
    }

    /// Checks that everything has recovered after the faults have ended.
    pub(crate) fn finish(&mut self) {
        let Some(healed) = &self.healed else {
            return;
        };
        let s = &self.config.settings;
        let bound = 45_000
            + 2 * s.doubt_wait_ms
            + 4 * s.ticket_ttl_ms
            + 4 * s.backoff_cap_ms
            + self.config.lost_after
            + 60_000;

        // Only revocations and events get more time. The backoff of a revocation grows with its
        // attempts, not with time, so a short run can reach the longest one. An event can wait
        // about as long as the faults lasted.
        const LONGEST_REVOCATION_BACKOFF_MS: u64 = 512_000;
        let backoff = if self.consensus.state().has(Feature::RevocationRetries) {
            LONGEST_REVOCATION_BACKOFF_MS + self.config.duration
        } else {
            0
        };
        let unsettled = self.unsettled().or_else(|| self.unsettled_user());
        // While the run waits for a revocation, ordinary mints go on. A mint in flight does not
        // undo the recovery.
        let has_recovered = healed.has_recovered || unsettled.is_none();
        let bound = if has_recovered {
            bound + backoff
        } else {
            bound
        };
        let late = self.now > healed.at + bound;
        if let Some(healed) = &mut self.healed {
            healed.has_recovered = has_recovered;
        }

        let open = unsettled.or_else(|| self.undelivered());
        if let Some(open) = open {
            if late {
                return self.broken("liveness", open);
            }
            return self.after(1_000, EventKind::Global(Global::Finish));
        }
        let state = self.consensus.state().clone();
        let hash = state.hash();
        for slot in 0..self.replicas.len() {
            if self.replicas[slot].state.hash() != hash {
                return self.broken("G15", format!("replica {slot} ends differently"));
            }
        }
        if let Err(violation) = invariant::check(&state) {
            return self.broken(violation.promise, violation.what);
        }
        for credential in state
            .credentials
            .values()
            .filter(|c| !c.is_derived() && !c.is_template())
        {
            self.check_grant_at_rest(credential);
        }
        self.check_disconnected(&state);
        self.check_events(&state);
        self.done();
    }

    /// Describes a revocation or an event that still has to be sent.
    fn undelivered(&self) -> Option<String> {
        let state = self.consensus.state();
        let open = state.revocations.values().find(|r| r.is_running());
        let waiting = || {
            Some(format!(
                "an event waits: {:?}",
                state.webhooks.events.get_min()?
            ))
        };
        open.map(|open| format!("a revocation is open: {open:?}"))
            .or_else(waiting)
    }

    /// Describes a part that has not recovered yet.
    fn unsettled(&self) -> Option<String> {
        let healed = self.healed.as_ref()?;
        let len = self.consensus.log.len();
        if let Some(slot) = (0..self.replicas.len()).find(|s| self.replicas[*s].applied < len) {
            return Some(format!("replica {slot} has not caught up"));
        }
        if self.is_recovering() {
            return Some("a journal has not been recovered".to_owned());
        }
        if !self.scripts.is_empty() {
            return Some("an operator is not answered".to_owned());
        }
        if let Some(unsettled) = self.unsettled_members() {
            return Some(unsettled);
        }
        let state = self.consensus.state();
        let unsettled = |c: &&std::sync::Arc<Credential>| {
            let Some(refresh) = c
                .refresh
                .as_ref()
                .filter(|_| !c.is_template() && !c.is_unused())
            else {
                return false;
            };
            if c.phase != Phase::Idle || c.trial().is_some() {
                return true;
            }
            let before = healed.newest.get(&c.id).copied().unwrap_or_default();
            // A request that the issuer handled too late has ended the grant, and only the next
            // mint can show that.
            let material = refresh.material.get("refresh_token");
            let token = material.and_then(|m| RefreshToken::parse(&m.ciphertext));
            let rejected = token.filter(|token| !self.issuer.accepts(*token));
            let has_ended = rejected.is_some_and(|token| self.spoiled.contains(&token.family));
            // A reusable token is retried forever, so a dead grant never becomes final.
            let is_dead =
                refresh.health().is_final || (rejected.is_some() && refresh.is_grant_refused());
            let minted = c.generation.0 > 0 && c.touched > before && !has_ended;
            !is_dead && !minted && derived::blocking_parent(state, c).is_none()
        };
        let credential = state.credentials.values().find(unsettled)?;
        Some(format!("no mint since everything is well: {credential:?}"))
    }

    /// G5: at the end, the replicated refresh token is the issuer's newest, or the status names the
    /// lost mint.
    fn check_grant_at_rest(&mut self, credential: &Credential) {
        let Some(refresh) = &credential.refresh else {
            return;
        };
        let (verdict, is_final) = (refresh.health().verdict, refresh.health().is_final);
        if refresh.config.strategy != Strategy::OAuth2RefreshToken {
            if is_final {
                self.broken("liveness", format!("stopped without cause: {credential:?}"));
            }
            return;
        }
        let material = refresh.material.get("refresh_token");
        let Some(token) = material.and_then(|m| RefreshToken::parse(&m.ciphertext)) else {
            return self.broken("G5", "the refresh token is gone".to_owned());
        };
        if self.issuer.accepts(token) {
            if is_final {
                self.broken("liveness", format!("stopped without cause: {credential:?}"));
            }
            return;
        }
        if (self.spoiled.contains(&token.family) || token.family == MISTYPED)
            && (is_final || refresh.is_grant_refused())
        {
            return;
        }
        self.coverage
            .note("lost grants whose status names the lost mint");
        if self.has_returned_with(successor(token), refresh) {
            return self.broken(
                "G5",
                format!("the successor of {token:?} was in a journal, and is not used"),
            );
        }
        if !self.is_lost(token) && !self.late_responses.revoked.contains(&token) {
            return self.broken("G5", format!("{token:?} is not the newest: {credential:?}"));
        }
        let tickets = self.granted.iter();
        let mut tickets = tickets.filter(|(_, g)| g.credential == credential.id);
        let named = tickets.any(|(ticket, _)| {
            let lost = format!("an earlier mint was lost: mint {ticket}");
            refresh.health().cause.contains(&lost)
        });
        if verdict != Verdict::NeedsReauthorization || !named {
            self.broken(
                "G5",
                format!("a loss that status does not name: {credential:?}"),
            );
        }
    }
}

/// The token that replaces this one.
fn successor(token: RefreshToken) -> RefreshToken {
    RefreshToken {
        serial: token.serial + 1,
        ..token
    }
}

/// Whether the single-use rules in docs/internals/mint-protocol.md let a retry at `at` stop
/// waiting: its response is certainly lost, somebody has asked for a token, or an access token that
/// depends on the refresh is about to expire.
///
/// This restates the rule and does not call the product's, so that a fault there cannot hide
/// itself.
fn is_new_token_needed(state: &State, credential: &Credential, doubt: &Doubt, at: UnixMs) -> bool {
    let validity = |credential: &Credential| {
        let value = credential.value.as_ref()?;
        Some((value.issued_at, value.expires_at?))
    };
    let borrowed = derived::borrowers(state, &credential.id)
        .filter_map(|child| validity(child))
        .filter(|(_, expiry)| *expiry > doubt.since);
    let tokens: Vec<_> = validity(credential).into_iter().chain(borrowed).collect();

    let is_about_to_expire = |(issued, expiry): &(UnixMs, UnixMs)| {
        let lifetime = expiry.since(*issued);
        let margin = match (state.has(Feature::EarlyRetries), doubt.is_lost()) {
            (true, true) => (lifetime / 4).min(Duration::from_secs(300)),
            (true, false) => (lifetime / 8).min(Duration::from_secs(300)),
            (false, _) => (lifetime / 8).min(Duration::from_secs(60)),
        };
        expiry.since(at) <= margin
    };
    let margin = Duration::from_millis(state.settings().ticket_margin_ms);
    let is_prompt =
        state.has(Feature::PromptRetries) && doubt.is_lost() && at.since(doubt.since) >= margin;
    is_prompt || doubt.is_wanted || tokens.is_empty() || tokens.iter().any(is_about_to_expire)
}

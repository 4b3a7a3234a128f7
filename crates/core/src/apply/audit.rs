//! Appends records to the audit trail, and removes old ones.
//!
//! The trail consists of two hash chains, one for security events and one for routine events (see
//! `crate::audit`). Command handlers call the `audit_*` methods to record what they changed. For
//! each chain, the state keeps the *head*, its newest record, and the *anchor*, the number and
//! digest of the last removed record. The anchor lets an auditor verify the remaining chain.

use std::sync::Arc;
use std::time::Duration;

use super::Tx;
use super::provider::check_count;
use crate::audit::{
    AuditEvent, AuditRecord, Link, Origin, READS_MAX, REFUSED_MAX, RefusedCalls, RestorePoint,
    TEXT_MAX, Trail,
};
use crate::command::{
    Access, Done, Kind, Outcome, ReadSecret, RecordAccess, RecordClientReads, RecordDeniedCalls,
    RecordLateRead, Refusal,
};
use crate::id::Position;
use crate::id::ReplicaId;
use crate::involved::Involved;
use crate::provider::Sandbox;
use crate::record::Key;
use crate::time::CalendarMs;
use crate::version::Feature;

/// Maximum number of records that one command removes, to limit its duration.
const DROPS_MAX: usize = 64;

/// Commands that a platform sends for every task that it runs in a sandbox, up to many times a
/// second. They are recorded as routine events, so that they do not displace security records.
const OF_TASKS: [&str; 9] = [
    "create-sandbox",
    "attach-provider",
    "attach-narrowed-provider",
    "issue-sandbox-token",
    "issue-sandbox-secret",
    "mint-early",
    "detach-provider",
    "delete-sandbox",
    "expire-sandbox",
];

/// Other frequent commands that concern somebody's tokens.
const ALWAYS_ROUTINE: [&str; 5] = [
    "resume-sandbox",
    "connect",
    "create-link",
    "delete-connection",
    "renew-sandbox-token",
];

pub(super) const DOWNLOAD_BACKUP: &str = "download-backup";

impl Tx<'_> {
    /// Makes a backup due.
    pub(super) fn note_operators_change(&mut self) {
        if self.state.has(Feature::Custody) {
            self.state.meta.changed = self.stamp.position;
        }
    }

    /// Appends one record per group of denied calls. Skips groups with an overlong text.
    pub(super) fn record_denied_calls(&mut self, command: &RecordDeniedCalls) -> Outcome {
        check_count("kinds of refused calls", command.calls.len(), REFUSED_MAX)?;

        for (by, refused) in &command.calls {
            let texts = [&by.who, &by.from, &refused.method, &refused.reason];
            if texts.iter().all(|text| text.len() <= TEXT_MAX) {
                let refused = RefusedCalls {
                    since: self.state.date(refused.since),
                    method: refused.method.clone(),
                    reason: refused.reason.clone(),
                    count: refused.count,
                };
                let event = AuditEvent::Refused(refused);
                self.append(Trail::Security, Some(by.clone()), event, None);
            }
        }
        Ok(Done::Ok)
    }

    /// Appends one routine record per group of token reads. Skips groups with an overlong caller or
    /// address.
    pub(super) fn record_client_reads(&mut self, command: &RecordClientReads) -> Outcome {
        check_count("groups of reads", command.reads.len(), READS_MAX)?;

        for (by, reads) in &command.reads {
            if by.who.len().max(by.from.len()) <= TEXT_MAX {
                let event = change("read-token", reads);
                let involved = reads.provider_id.map(|id| Involved {
                    providers: vec![(id, reads.provider.clone())],
                    user: reads.user.clone(),
                    ..Involved::in_workspace(reads.workspace.clone())
                });
                self.append(Trail::Routine, Some(by.clone()), event, involved);
            }
        }
        Ok(Done::Ok)
    }

    /// Records that a caller received a sandbox's bundle, token or secret.
    pub(super) fn record_access(&mut self, command: &RecordAccess) -> Outcome {
        let RecordAccess { sandbox, access } = *command;
        let sandbox = self.state.sandboxes.get(&sandbox).cloned();
        let sandbox = sandbox.ok_or(Refusal::NotFound(Kind::Sandbox))?;

        if access != Access::BundleRead
            && let Some(person) = self.holder()?
        {
            let mut sandbox = Sandbox::clone(&sandbox);
            sandbox.custody.add(Some(person), None);
            self.put_sandbox(sandbox);
        }

        let name = match access {
            Access::BundleRead => "read-bundle",
            Access::TokenIssued => "issue-sandbox-token",
            Access::SecretIssued => "issue-sandbox-secret",
        };

        // A sandbox with a limited lifetime stands for one task. A platform may read the bundle of
        // every task, so that is routine.
        let is_task = sandbox.expires_at.is_some() && self.state.has(Feature::TaskRecords);
        let trail = if is_task {
            Trail::Routine
        } else {
            self.trail_of(name)
        };

        let event = change(name, format_args!("{}/{}", sandbox.workspace, sandbox.name));
        let involved = Involved::from_sandbox(self.state, &sandbox, &sandbox.providers);
        self.append(trail, self.by.cloned(), event, Some(involved));
        Ok(Done::Ok)
    }

    /// Records an earlier read of a secret, which could not be recorded at the time.
    pub(super) fn record_late_read(&mut self, command: &RecordLateRead) -> Outcome {
        let (name, trail) = match command.secret {
            ReadSecret::Token => ("read-token", Trail::Security),
            ReadSecret::IssuerResponse => ("read-issuer-response", Trail::Security),
            ReadSecret::Bundle => ("read-bundle", Trail::Security),
            ReadSecret::TaskBundle => ("read-bundle", Trail::Routine),
        };
        let event = change(name, &command.object);
        let involved = command.involved.clone();
        self.append(trail, self.by.cloned(), event, Some(involved));
        Ok(Done::Ok)
    }

    /// Writes the first record of a cluster that continues a saved state.
    ///
    /// Its number has to exceed those of the old cluster, and those of earlier restores of the same
    /// state. The state knows neither, so the number is the time in microseconds: no cluster writes
    /// records that fast, and the number stays exact as a double.
    pub(super) fn audit_restart(&mut self, replica: ReplicaId, now: CalendarMs) {
        let newest = self.newest_number();
        let microseconds = now.0.saturating_mul(1_000);
        let number = if microseconds > newest {
            microseconds
        } else {
            // The clock is wrong, or was at an earlier restore.
            newest + now.0 + 1
        };

        let point = RestorePoint {
            security: self.state.meta.audit_head.number,
            routine: self.state.meta.routine_head.number,
        };
        let event = change(
            RestorePoint::COMMAND,
            format_args!("replica {replica} {point}"),
        );
        self.append_as(number, Trail::Security, None, event, None);
    }

    pub(super) fn audit_routine(&mut self, event: AuditEvent) {
        self.append(Trail::Routine, self.by.cloned(), event, None);
    }

    /// Records that `command` changed `object`, with the providers of the running command.
    pub(super) fn audit_change(&mut self, command: &str, object: impl std::fmt::Display) {
        self.audit_involving(self.involved.clone(), command, object);
    }

    /// Like [`audit_change`](Self::audit_change), but the handler passes the providers and the user
    /// that the record concerns.
    pub(super) fn audit_involving(
        &mut self,
        involved: impl Into<Option<Involved>>,
        command: &str,
        object: impl std::fmt::Display,
    ) {
        let (trail, event) = (self.trail_of(command), change(command, object));
        self.append(trail, self.by.cloned(), event, involved.into());
    }

    /// Records an event that concerns all providers of a sandbox.
    pub(super) fn audit_sandbox(&mut self, command: &str, sandbox: &Sandbox) {
        if sandbox.expires_at.is_none() {
            self.note_operators_change();
        }
        let involved = Involved::from_sandbox(self.state, sandbox, &sandbox.providers);
        let object = format_args!("{}/{}", sandbox.workspace, sandbox.name);
        self.audit_involving(involved, command, object);
    }

    fn trail_of(&self, command: &str) -> Trail {
        let is_of_task = OF_TASKS.contains(&command) && self.state.has(Feature::TaskRecords);
        let is_user_key = command == "set-user-key" && self.state.has(Feature::RoutineUserKeys);
        if is_of_task || is_user_key || ALWAYS_ROUTINE.contains(&command) {
            Trail::Routine
        } else {
            Trail::Security
        }
    }

    pub(super) fn audit_routine_change(&mut self, command: &str, object: impl std::fmt::Display) {
        self.audit_routine(change(command, object));
    }

    /// Both chains share one sequence of numbers, so that they can be listed together in order.
    fn newest_number(&self) -> u64 {
        let meta = &self.state.meta;
        meta.audit_head.number.max(meta.routine_head.number)
    }

    fn append(
        &mut self,
        mut trail: Trail,
        by: Option<Origin>,
        event: AuditEvent,
        involved: Option<Involved>,
    ) {
        if event.is_alarm() && !self.has_room_for_alarm(by.as_ref()) {
            trail = Trail::Routine;
        }
        self.append_as(self.newest_number() + 1, trail, by, event, involved);
    }

    /// Whether the security chain takes another alarm of the caller `by`.
    ///
    /// A chain can lose only its oldest record, so a flood of alarms has to be kept out of it.
    /// Alarms therefore have a limit of their own, as large as that of the other records. Half of
    /// it is reserved for callers that have none yet, so that one stale agent cannot use it up.
    fn has_room_for_alarm(&self, by: Option<&Origin>) -> bool {
        let alarms = &self.state.alarm_records;
        let limit = self.settings().audit_retention as usize;
        if !self.state.has(Feature::BoundedAlarms) || alarms.len() < limit / 2 {
            return true;
        }

        let is_of_caller = |number: &u64| {
            let earlier = self.state.audit[number].by.as_ref();
            earlier.map(|by| (&by.who, &by.from)) == by.map(|by| (&by.who, &by.from))
        };
        let oldest = self.oldest_record(Trail::Security);
        let replaces_alarm = oldest.is_some_and(|record| record.event.is_alarm());
        (alarms.len() < limit || replaces_alarm) && !alarms.iter().rev().any(is_of_caller)
    }

    /// Adds a record to one chain, and removes records that are too old or too many from both.
    fn append_as(
        &mut self,
        number: u64,
        trail: Trail,
        by: Option<Origin>,
        event: AuditEvent,
        involved: Option<Involved>,
    ) {
        let is_change = matches!(&event, AuditEvent::Change { command, .. }
            if !command.starts_with("read-") && command != DOWNLOAD_BACKUP);
        if is_change && trail == Trail::Security {
            self.note_operators_change();
        }

        let involved = involved.filter(|_| self.state.has(Feature::InvolvedRecords));
        let head = self.state.meta.head(trail);
        let record = AuditRecord {
            number,
            position: self.stamp.position,
            at: self.date(),
            by: by.map(|by| Origin {
                login: Position(0),
                ..by
            }),
            event,
            previous: head.digest,
            trail,
            involved: involved.map(Box::new),
        };

        match trail {
            Trail::Security => self.state.meta.audit_head = record.link(),
            Trail::Routine => self.state.meta.routine_head = record.link(),
        }
        self.touched.insert(Key::Audit(record.number));
        self.state.put_audit(record);

        self.drop_old(Trail::Security);
        self.drop_old(Trail::Routine);
    }

    fn oldest_record(&self, trail: Trail) -> Option<&Arc<AuditRecord>> {
        self.state
            .audit
            .get(self.state.audit_numbers(trail).get_min()?)
    }

    /// Removes the oldest records of one chain while it has too many records, or while they exceed
    /// the maximum age.
    fn drop_old(&mut self, trail: Trail) {
        let settings = self.settings();

        // After a jump of the clock, records may be younger than their dates suggest.
        let uncertainty = self.state.meta.clock_changes.date_uncertainty();
        let max_age = Duration::from_millis(settings.audit_max_age_ms) + uncertainty;

        for _ in 0..DROPS_MAX {
            let Some(oldest) = self.oldest_record(trail).cloned() else {
                return;
            };
            let is_old = oldest.at + max_age < self.date();
            if !is_old && !self.is_surplus(&oldest) {
                return;
            }

            self.state.remove_audit(&oldest);

            // The next record contains the digest, so it need not be calculated again.
            let next = self.oldest_record(trail);
            let anchor = next.map_or_else(
                || oldest.link(),
                |next| Link {
                    number: oldest.number,
                    digest: next.previous,
                },
            );
            match trail {
                Trail::Security => self.state.meta.audit_anchor = anchor,
                Trail::Routine => self.state.meta.routine_anchor = anchor,
            }
            self.touched.insert(Key::Audit(oldest.number));
        }
    }

    /// Whether the `oldest` record of a chain has to make room for newer ones.
    fn is_surplus(&self, oldest: &AuditRecord) -> bool {
        let settings = self.settings();
        let count = self.state.audit_numbers(oldest.trail).len();
        let limit = settings.audit_retention as usize;
        match oldest.trail {
            Trail::Routine => count > settings.audit_routine_retention as usize,
            Trail::Security if self.state.has(Feature::BoundedAlarms) => {
                let alarms = self.state.alarm_records.len();
                count - alarms > limit || (alarms > limit && oldest.event.is_alarm())
            }
            Trail::Security => count > limit,
        }
    }
}

fn change(command: &str, object: impl std::fmt::Display) -> AuditEvent {
    AuditEvent::Change {
        command: command.to_owned(),
        object: object.to_string(),
    }
}

//! Adds audit records and removes old ones. The number and digest of the last removed record are kept, so the
//! remaining chain can be verified.

use std::sync::Arc;
use std::time::Duration;

use super::Tx;
use super::provider::check_count;
use crate::audit::{
    AuditEvent, AuditRecord, Link, Origin, READS_MAX, REFUSED_MAX, RefusedCalls, TEXT_MAX, Trail,
};
use crate::command::{
    Access, Done, Kind, Outcome, RecordAccess, RecordClientReads, RecordDeniedCalls, Refusal,
};
use crate::record::Key;
use crate::version::Feature;

/// Maximum number of records that one command removes, to limit its duration.
const DROPS_MAX: usize = 64;

/// Changes that a platform makes for each task, many times a second. They must not push out security records.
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

impl Tx<'_> {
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
                self.append(Trail::Security, Some(by.clone()), event);
            }
        }
        Ok(Done::Ok)
    }

    pub(super) fn record_client_reads(&mut self, command: &RecordClientReads) -> Outcome {
        check_count("groups of reads", command.reads.len(), READS_MAX)?;
        for (by, reads) in &command.reads {
            if by.who.len().max(by.from.len()) <= TEXT_MAX {
                let event = change("read-token", reads);
                self.append(Trail::Routine, Some(by.clone()), event);
            }
        }
        Ok(Done::Ok)
    }

    pub(super) fn record_access(&mut self, command: &RecordAccess) -> Outcome {
        let RecordAccess { sandbox, access } = *command;
        let sandbox = self.state.sandboxes.get(&sandbox).cloned();
        let sandbox = sandbox.ok_or(Refusal::NotFound(Kind::Sandbox))?;
        let name = match access {
            Access::BundleRead => "read-bundle",
            Access::TokenIssued => "issue-sandbox-token",
            Access::SecretIssued => "issue-sandbox-secret",
        };
        let object = format!("{}/{}", sandbox.workspace, sandbox.name);
        // A platform may read the bundle of each task.
        if sandbox.expires_at.is_some() && self.state.has(Feature::TaskRecords) {
            self.audit_routine_change(name, object);
        } else {
            self.audit_change(name, object);
        }
        Ok(Done::Ok)
    }

    pub(super) fn audit_routine(&mut self, event: AuditEvent) {
        self.append(Trail::Routine, self.by.cloned(), event);
    }

    pub(super) fn audit_change(&mut self, command: &str, object: impl std::fmt::Display) {
        if OF_TASKS.contains(&command) && self.state.has(Feature::TaskRecords) {
            return self.audit_routine_change(command, object);
        }
        let event = change(command, object);
        self.append(Trail::Security, self.by.cloned(), event);
    }

    pub(super) fn audit_routine_change(&mut self, command: &str, object: impl std::fmt::Display) {
        self.audit_routine(change(command, object));
    }

    fn append(&mut self, trail: Trail, by: Option<Origin>, event: AuditEvent) {
        let meta = &self.state.meta;
        let newest = meta.audit_head.number.max(meta.routine_head.number);
        let head = meta.head(trail);
        let record = AuditRecord {
            number: newest + 1,
            position: self.stamp.position,
            at: self.date(),
            by,
            event,
            previous: head.digest,
            trail,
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

    /// Removes records of a part that exceed its configured number or the age.
    fn drop_old(&mut self, trail: Trail) {
        let settings = self.settings();
        let kept = match trail {
            Trail::Security => settings.audit_retention,
            Trail::Routine => settings.audit_routine_retention,
        };
        // After a jump of the clock, records may be younger than their dates suggest.
        let uncertainty = self.state.meta.clock_changes.date_uncertainty();
        let age = Duration::from_millis(settings.audit_max_age_ms) + uncertainty;
        for _ in 0..DROPS_MAX {
            let count = self.state.audit_numbers(trail).len();
            let Some(oldest) = self.oldest_record(trail).cloned() else {
                return;
            };
            let is_old = oldest.at + age < self.date();
            if count <= kept as usize && !is_old {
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
}

fn change(command: &str, object: impl std::fmt::Display) -> AuditEvent {
    AuditEvent::Change {
        command: command.to_owned(),
        object: object.to_string(),
    }
}

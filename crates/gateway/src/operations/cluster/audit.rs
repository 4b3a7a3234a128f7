//! Reads the audit trail, and records the events that are no change of the state: reads of secrets
//! and denied calls.

use std::sync::Arc;

use evermint_core::audit::{AuditRecord, EventKind, Origin, RefusedCalls, Trail};
use evermint_core::command::{Command, RecordDeniedCalls};
use evermint_core::connector::UserId;
use evermint_core::id::{CredentialKey, Name, Position, Workspace};
use evermint_core::person::CALLER_PREFIX;
use evermint_core::port::ProposeError;
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use super::audit_owners::AuditOwners;
use super::audit_subject::AuditSubject;
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::page::PageRequest;

/// A filter for records.
pub(crate) struct AuditFilter {
    pub(crate) workspace: Workspace,
    /// A provider or connector, by name or id. It may be deleted.
    pub(crate) provider: Option<Name>,
    pub(crate) key: Option<CredentialKey>,
    pub(crate) user: Option<UserId>,
    /// Whether only the records of `workspace` match. A `user` implies it.
    pub(crate) only_workspace: bool,
    pub(crate) only_security: bool,
    pub(crate) kind: Option<EventKind>,
    /// A prefix of the caller's identity, or of the person's name.
    pub(crate) who: String,
    /// Only records after this position.
    pub(crate) since: Position,
}

impl AuditFilter {
    /// A person matches only by the whole name, so that `person:al` does not show what Alice did.
    fn matches_caller(&self, who: &str, name: &str) -> bool {
        match self.who.strip_prefix(CALLER_PREFIX) {
            Some("") | None => who.starts_with(&self.who) || name.starts_with(&self.who),
            Some(_) => who == self.who,
        }
    }

    /// Whether a record has the wanted workspace, user and provider.
    fn matches_owner(
        &self,
        record: &AuditRecord,
        provider: Option<&AuditSubject>,
        owners: &AuditOwners<'_>,
    ) -> bool {
        let needs_workspace = self.only_workspace || self.user.is_some();
        if !needs_workspace && provider.is_none() {
            return true;
        }

        let owner = owners.find(record);

        // The `owner` is the workspace, the providers and the user that the record concerns.
        let has_workspace_and_user = owner.as_ref().is_some_and(|owner| {
            owner.workspace == self.workspace && (self.user.is_none() || owner.user == self.user)
        });
        (has_workspace_and_user || !needs_workspace)
            && provider
                .is_none_or(|p| p.matches(&record.event, owner.as_deref(), self.key.as_ref()))
    }
}

/// A part of the audit trail, oldest record first.
pub(crate) struct AuditPage {
    pub(crate) records: Vec<Arc<AuditRecord>>,
    /// Whether more records match.
    pub(crate) has_more: bool,
    pub(crate) state: Arc<State>,
}

impl Operations {
    /// Reads the records after the number `page.after`; with `newest`, the last ones.
    pub(crate) fn audit(
        &self,
        call: &Call,
        filter: &AuditFilter,
        page: PageRequest<u64>,
        newest: bool,
    ) -> Result<AuditPage, Error> {
        call.require(Role::Reader, RoleTarget::Everywhere)?;
        let state = self.state();
        let find = |name| AuditSubject::find(&state, &filter.workspace, name, filter.kind);
        let subject = filter.provider.as_ref().map(find).transpose()?;
        let owners = AuditOwners::new(&state);
        let matches = |record: &&Arc<AuditRecord>| {
            let (who, name) = record
                .by
                .as_ref()
                .map_or(("", ""), |by| (&by.who, &by.name));
            let event = &record.event;
            filter.kind.is_none_or(|kind| kind == event.into())
                && (!filter.only_security || record.trail == Trail::Security)
                && filter.matches_caller(who, name)
                && record.position > filter.since
                && filter.matches_owner(record, subject.as_ref(), &owners)
        };

        let first = page.after.map_or(0, |number| number.saturating_add(1));
        let all = state.audit.range(first..).map(|(_, record)| record);
        let (mut records, has_more) = if newest {
            page.take(all.rev().filter(matches).cloned())
        } else {
            page.take(all.filter(matches).cloned())
        };
        if newest {
            records.reverse();
        }

        Ok(AuditPage {
            records,
            has_more,
            state,
        })
    }

    /// Catches up with the leader if this replica does not have the record `number` yet.
    ///
    /// An export continues after the last record that it has read, perhaps at another replica. If
    /// that record is still missing afterwards, the cluster has been restored since.
    pub(crate) async fn reach_audit_record(&self, number: u64) {
        // Security events and routine ones form two chains, with one sequence of numbers.
        let meta = &self.state().meta;
        let newest = meta.audit_head.number.max(meta.routine_head.number);
        if number > newest {
            // The trail stays readable without a leader.
            let _ = self.replica.catch_up_if_possible().await;
        }
    }

    /// Records that an operator received a secret.
    ///
    /// If the audit export is required, this waits until the record is exported. Otherwise it
    /// records in the background, so that operators can read tokens while the cluster has no
    /// leader.
    pub(crate) async fn record_access(
        self: &Arc<Self>,
        permit: &Permit,
        command: Command,
    ) -> Result<(), Error> {
        if self.ports.audit_export.is_some() {
            let written = self.propose(permit, command).await?;
            return self.audit_exported(written.position).await;
        }

        self.record_in_background(permit.origin(), command);
        Ok(())
    }

    /// Waits until all audit records up to `position` are exported, if the audit export is
    /// required.
    pub(crate) async fn audit_exported(&self, position: Position) -> Result<(), Error> {
        let Some(export) = &self.ports.audit_export else {
            return Ok(());
        };
        let written = export.written(position).await;
        written.map_err(|problem| error::no_audit_record(&problem))
    }

    /// Records denied calls that the middleware has collected.
    ///
    /// # Errors
    /// [`ProposeError`]; the calls are to be recorded later.
    pub(crate) async fn record_denied_calls(
        &self,
        calls: Vec<(Origin, RefusedCalls<UnixMs>)>,
    ) -> Result<(), ProposeError> {
        let command = Command::RecordDeniedCalls(RecordDeniedCalls { calls });
        self.ports.proposer.propose(command).await.map(drop)
    }
}

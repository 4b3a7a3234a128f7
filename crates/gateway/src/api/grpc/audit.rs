//! The gRPC service `evermint.v1.Audit`, which lists the records of the audit trail.

use std::sync::Arc;

use evermint_core::audit::{AuditRecord, EventKind, Trail};
use evermint_core::connector::UserId;
use evermint_core::id::{CredentialKey, Name, Position, Workspace};
use evermint_core::person::CALLER_PREFIX;
use evermint_proto::v1;

use super::encode;
use crate::auth::caller::Call;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::Error;
use crate::operations::Operations;
use crate::operations::cluster::audit_owners::AuditOwners;
use crate::operations::cluster::audit_subject::AuditSubject;
use crate::operations::page::PageRequest;
use crate::validate::RequestValidator;

/// A filter for records.
struct AuditFilter {
    workspace: Workspace,
    /// A provider or connector, by name or id. It may be deleted.
    provider: Option<Name>,
    key: Option<CredentialKey>,
    user: Option<UserId>,
    /// Whether only the records of `workspace` match. A `user` implies it.
    only_workspace: bool,
    only_security: bool,
    kind: Option<EventKind>,
    /// A prefix of the caller's identity, or of the person's name.
    who: String,
    /// Only records after this position.
    since: Position,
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

impl Operations {
    pub(crate) async fn list_audit(
        &self,
        call: &Call,
        request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.optional("provider", &request.provider);
        let key = fields.optional("credential_key", &request.credential_key);
        if request.provider.is_empty() && !request.credential_key.is_empty() {
            fields.problem("provider", "must be given with credential_key");
        }
        let user = fields.optional("user", &request.user);
        let kind = request.kind.parse().ok();
        if kind.is_none() && !request.kind.is_empty() {
            fields.problem("kind", "must be mint, change, revocation or refused");
        }
        let filter = fields.finish(|| {
            Some(AuditFilter {
                workspace: workspace?,
                provider: provider?,
                key: key?,
                user: user?,
                only_workspace: request.only_workspace,
                only_security: request.only_security,
                kind,
                who: request.who,
                since: Position(request.since_position),
            })
        })?;

        // An export continues after the last record that it has read, perhaps at another replica. If
        // that record is still missing after catching up, the cluster has been restored since.
        let newest = {
            let meta = &self.state().meta;
            meta.audit_head.number.max(meta.routine_head.number)
        };
        if request.since_number > newest {
            // The trail stays readable without a leader.
            let _ = self.replica.catch_up_if_possible().await;
        }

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

        let page = PageRequest::<()>::new(None, request.limit);
        let first = request.since_number.saturating_add(1);
        let all = state.audit.range(first..).map(|(_, record)| record);
        let (mut records, has_more) = if request.newest {
            page.take(all.rev().filter(matches).cloned())
        } else {
            page.take(all.filter(matches).cloned())
        };
        if request.newest {
            records.reverse();
        }

        Ok(v1::ListAuditResponse {
            records: records.iter().map(|r| encode::audit(&state, r)).collect(),
            position: state.meta.position.0,
            more: has_more,
            head: Some(encode::link(state.meta.audit_head)),
            anchor: Some(encode::link(state.meta.audit_anchor)),
            routine_head: Some(encode::link(state.meta.routine_head)),
            routine_anchor: Some(encode::link(state.meta.routine_anchor)),
        })
    }
}

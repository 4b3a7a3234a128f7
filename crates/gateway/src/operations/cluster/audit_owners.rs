//! Finds the *owner* of an audit record: the workspace, the provider and the user that it concerns.
//!
//! Some records store their owner. For the others, it is derived from the *object*, the text that
//! names what was changed, or from the id of a provider. That id is looked up in the state, or, if
//! the provider was deleted, in the record of its deletion.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use evermint_core::audit::{AuditEvent, AuditRecord};
use evermint_core::id::ProviderId;
use evermint_core::involved::Involved;
use evermint_core::state::State;

/// Looks up the owners of records in one state.
pub(crate) struct AuditOwners<'a> {
    state: &'a State,
    /// The deleted providers by id. Finding them scans the trail, so it is done only if needed.
    deleted: OnceCell<BTreeMap<ProviderId, &'a Involved>>,
}

impl<'a> AuditOwners<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        Self {
            state,
            deleted: OnceCell::new(),
        }
    }

    /// `None` for a record about the cluster, or about a provider of which no trace is left.
    pub(crate) fn find<'r>(&'r self, record: &'r AuditRecord) -> Option<Cow<'r, Involved>> {
        if let Some(involved) = record.involved.as_deref() {
            return Some(Cow::Borrowed(involved));
        }

        let id = match &record.event {
            AuditEvent::Mint { credential, .. } | AuditEvent::Revocation { credential, .. } => {
                credential.provider
            }
            AuditEvent::Change { object, .. } => match credential_in(object) {
                Some((id, _)) => id,
                None => return named_in(object).map(Cow::Owned),
            },
            AuditEvent::Refused(_) => return None,
        };
        if let Some(provider) = self.state.providers.get(&id) {
            return Some(Cow::Owned(Involved::from_provider(provider)));
        }

        let records = self.state.audit.values();
        let deleted = self
            .deleted
            .get_or_init(|| records.filter_map(|record| deleted_by(record)).collect());
        deleted.get(&id).map(|involved| Cow::Borrowed(*involved))
    }
}

/// The provider, connector or connection whose deletion a record reports.
fn deleted_by(record: &AuditRecord) -> Option<(ProviderId, &Involved)> {
    let involved = record.involved.as_deref()?;
    let AuditEvent::Change { command, object } = &record.event else {
        return None;
    };

    let id = match command.as_str() {
        "delete-provider" | "delete-connector" => involved.providers.first()?.0,
        // The object is `WORKSPACE/CONNECTOR ID user=USER`.
        "delete-connection" => object.split(' ').nth(1)?.parse().ok()?,
        _ => return None,
    };
    Some((id, involved))
}

/// The workspace and the user in an object such as `WORKSPACE/NAME user=USER`.
fn named_in(object: &str) -> Option<Involved> {
    let (head, user) = object.split_once(" user=").unwrap_or((object, ""));
    let (workspace, _) = head.split(' ').find_map(|word| word.split_once('/'))?;
    Some(Involved {
        user: user.parse().ok(),
        ..Involved::in_workspace(workspace.parse().ok()?)
    })
}

/// The provider and the key in an object that begins with `ID:KEY`.
pub(super) fn credential_in(object: &str) -> Option<(ProviderId, &str)> {
    let (id, key) = object.split(' ').next()?.split_once(':')?;
    Some((id.parse().ok()?, key))
}

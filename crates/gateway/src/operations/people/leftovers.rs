//! Finds what keeps working after a person was removed.
//!
//! Sandboxes, clients and webhooks do not record their creator, so they are found in the audit
//! trail, which has only the newer records.

use std::collections::BTreeMap;

use evermint_core::audit::{AuditEvent, Trail};
use evermint_core::id::Name;
use evermint_core::person::CALLER_PREFIX;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;

/// An object through which a removed person may still have access.
pub(crate) struct Leftover<'a> {
    pub(crate) kind: &'static str,
    /// Empty for a person.
    pub(crate) workspace: &'a str,
    pub(crate) name: &'a str,
    /// False if they have only changed it, or received a token or secret for it.
    pub(crate) is_created: bool,
}

/// What a command does to its object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Creates,
    GivesAccess,
    RevokesAccess,
    Deletes,
}

/// The leftovers of the person `name`: people first, and then the others by kind and name.
pub(crate) fn find<'a>(state: &'a State, name: &Name) -> Vec<Leftover<'a>> {
    let who = format!("{CALLER_PREFIX}{name}");
    let people = state
        .people
        .values()
        .filter(|person| person.added_by == who || person.token_issued_by == who)
        .map(|person| Leftover {
            kind: "person",
            workspace: "",
            name: person.name.as_str(),
            is_created: person.added_by == who,
        });

    // Names are used again, so the records are followed in order, including those of others.
    let mut objects = BTreeMap::<_, Leftover<'a>>::new();
    for record in state.audit.values() {
        let AuditEvent::Change { command, object } = &record.event else {
            continue;
        };
        let path = object.split(' ').next().unwrap_or_default();
        let (Some((kind, effect)), Some((workspace, name))) =
            (classify(command), path.split_once('/'))
        else {
            continue;
        };

        let key = (kind, workspace, name);
        if effect == Effect::Deletes {
            objects.remove(&key);
        } else if effect == Effect::RevokesAccess {
            // Its creator may have tied a sandbox to an identity, which can log in again.
            if objects.get(&key).is_some_and(|object| !object.is_created) {
                objects.remove(&key);
            }
        } else if record.by.as_ref().is_some_and(|by| by.who == who) {
            objects.entry(key).or_insert(Leftover {
                kind,
                workspace,
                name,
                is_created: effect == Effect::Creates,
            });
        }
    }
    people.chain(objects.into_values()).collect()
}

/// The date from which the audit trail is complete; `None` if it has never dropped a record.
pub(crate) fn complete_since(state: &State) -> Option<CalendarMs> {
    [Trail::Security, Trail::Routine]
        .into_iter()
        .filter(|trail| state.meta.anchor(*trail).number > 0)
        .filter_map(|trail| {
            // A part without records has lost them to the age limit, which both parts share.
            let oldest = state.audit_numbers(trail).get_min();
            let oldest = oldest.or_else(|| state.audit.keys().next())?;
            Some(state.audit.get(oldest)?.at)
        })
        .max()
}

/// The kind of object that the `command` of an audit record is about, and what it does to that.
fn classify(command: &str) -> Option<(&'static str, Effect)> {
    Some(match command {
        "create-client" => ("client", Effect::Creates),
        "update-client" | "rotate-client-secret" => ("client", Effect::GivesAccess),
        "delete-client" => ("client", Effect::Deletes),
        "create-sandbox" => ("sandbox", Effect::Creates),
        "issue-sandbox-token" | "issue-sandbox-secret" => ("sandbox", Effect::GivesAccess),
        "revoke-sandbox-tokens" => ("sandbox", Effect::RevokesAccess),
        "delete-sandbox" | "expire-sandbox" => ("sandbox", Effect::Deletes),
        "create-webhook" => ("webhook", Effect::Creates),
        "update-webhook" => ("webhook", Effect::GivesAccess),
        "delete-webhook" => ("webhook", Effect::Deletes),
        _ => return None,
    })
}

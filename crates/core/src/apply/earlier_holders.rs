//! Gives holders to the objects from before [`Feature::Custody`](crate::version::Feature), as far
//! as the audit trail still names them.

use std::collections::{BTreeMap, BTreeSet};

use super::Tx;
use crate::audit::AuditEvent;
use crate::custody::Held;
use crate::id::Name;
use crate::person::{self, Person};
use crate::state::State;

impl Tx<'_> {
    /// Runs once, when the cluster reaches the level.
    pub(super) fn record_earlier_holders(&mut self) {
        for stored in self.state.people.clone().values() {
            let mut person = Person::clone(stored);
            let issuer = person::named_by(&person.token_issued_by);
            person
                .custody
                .add(issuer.filter(|name| *name != person.name), None);
            person.custody.is_restored = std::mem::take(&mut person.is_suspended);
            self.put_person(person);
        }

        // The trail does not say which secret of a client somebody has received.
        let state = self.state.clone();
        let holders = audited_holders(&state);
        let clients = state.clients.values().map(|client| {
            let secret = client.config.login.newest_secret();
            (
                "client",
                &client.workspace,
                &client.name,
                Held::Client(client.id),
                secret,
            )
        });
        let sandboxes = (state.sandboxes.values())
            .map(|s| ("sandbox", &s.workspace, &s.name, Held::Sandbox(s.id), None));
        let webhooks = (state.webhooks.all.values())
            .map(|w| ("webhook", &w.workspace, &w.name, Held::Webhook(w.id), None));

        for (kind, workspace, name, object, secret) in clients.chain(sandboxes).chain(webhooks) {
            let path = format!("{workspace}/{name}");
            for person in holders.get(&(kind, &path)).into_iter().flatten() {
                self.edit_custody(&object, None, |c| c.add(Some(person.clone()), secret));
            }
        }
    }
}

/// The people who have created an object or received a secret of it, by its kind and path.
fn audited_holders(state: &State) -> BTreeMap<(&str, &str), BTreeSet<Name>> {
    let mut holders = BTreeMap::<_, BTreeSet<_>>::new();
    for record in state.audit.values() {
        let AuditEvent::Change { command, object } = &record.event else {
            continue;
        };
        let kind = match command.as_str() {
            "create-client" | "rotate-client-secret" => "client",
            "create-sandbox" | "issue-sandbox-token" | "issue-sandbox-secret" => "sandbox",
            "create-webhook" | "update-webhook" => "webhook",
            _ => continue,
        };

        // Names are used again.
        let people = holders.entry((kind, object.as_str())).or_default();
        if command.starts_with("create-") {
            people.clear();
        }
        people.extend(record.by.as_ref().and_then(|by| person::named_by(&by.who)));
    }
    holders
}

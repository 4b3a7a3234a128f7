//! Records who holds an object's secrets, and suspends and resumes objects.

use super::{Tx, changed};
use crate::client::OAuthClient;
use crate::command::{ChangeCustody, CustodyChange, Outcome, Refusal};
use crate::custody::{Custody, Held};
use crate::id::Name;
use crate::person::{self, Person};
use crate::provider::Sandbox;
use crate::version::Feature;
use crate::webhook::Webhook;

impl Tx<'_> {
    /// The person who receives the secret of this command; `None` for any other caller.
    ///
    /// The gateway has authorized the call, but perhaps in a state from before the person's removal,
    /// or before their token was replaced. Without this check, they could get lasting access.
    pub(super) fn holder(&self) -> Result<Option<Name>, Refusal> {
        let Some(by) = self.by.filter(|_| self.state.has(Feature::Custody)) else {
            return Ok(None);
        };
        let Some(name) = person::named_by(&by.who) else {
            return Ok(None);
        };

        match self.state.people.get(&name) {
            Some(person) if person.changed_at == by.login && person.suspension().is_none() => {
                Ok(Some(name))
            }
            Some(_) | None => Err(Refusal::NoLongerAdmin),
        }
    }

    pub(super) fn change_custody(&mut self, command: &ChangeCustody) -> Outcome {
        let change = &command.change;
        let verb = match change {
            CustodyChange::Suspend(_) => "suspend",
            CustodyChange::HandOver(_) => "hand-over",
            // The other two also follow an admin's removal of themselves.
            CustodyChange::Resume => self.holder().map(|_| "resume")?,
        };

        let mut has_changed = false;
        for object in &command.objects {
            let edited = self.edit_custody(object, Some(verb), |custody| match change {
                CustodyChange::Suspend(person) => {
                    for holder in custody.holders.iter_mut().filter(|h| h.person == *person) {
                        holder.is_suspended = true;
                    }
                }
                CustodyChange::HandOver(person) => custody.holders.retain(|h| h.person != *person),
                CustodyChange::Resume => {
                    custody.holders.retain(|holder| !holder.is_suspended);
                    custody.is_restored = false;
                }
            });
            has_changed |= edited.is_some();
        }
        changed(has_changed)
    }

    /// Suspends every person, client, sandbox and webhook, and returns their number.
    pub(super) fn suspend_all(&mut self) -> usize {
        let state = &self.state;
        let all: Vec<Held> = (state.people.keys().cloned().map(Held::Person))
            .chain(state.clients.keys().copied().map(Held::Client))
            .chain(state.sandboxes.keys().copied().map(Held::Sandbox))
            .chain(state.webhooks.all.keys().copied().map(Held::Webhook))
            .collect();

        for object in &all {
            self.edit_custody(object, None, |custody| custody.is_restored = true);
        }
        all.len()
    }

    /// Returns `None` if the object does not exist or stays the same. With a `verb`, a change is
    /// audited.
    pub(super) fn edit_custody(
        &mut self,
        object: &Held,
        verb: Option<&str>,
        edit: impl FnOnce(&mut Custody),
    ) -> Option<()> {
        let change = |custody: &mut Custody| {
            let before = custody.clone();
            edit(custody);
            (*custody != before).then_some(())
        };

        let (kind, name) = match object {
            Held::Person(name) => {
                let mut person = Person::clone(self.state.people.get(name)?);
                change(&mut person.custody)?;
                self.put_person(person);
                ("person", name.to_string())
            }
            Held::Client(id) => {
                let mut client = OAuthClient::clone(self.state.clients.get(id)?);
                change(&mut client.custody)?;
                let name = format!("{}/{}", client.workspace, client.name);
                self.put_client(client);
                ("client", name)
            }
            Held::Sandbox(id) => {
                let mut sandbox = Sandbox::clone(self.state.sandboxes.get(id)?);
                change(&mut sandbox.custody)?;
                let name = format!("{}/{}", sandbox.workspace, sandbox.name);
                self.put_sandbox(sandbox);
                ("sandbox", name)
            }
            Held::Webhook(id) => {
                let mut webhook = Webhook::clone(self.state.webhooks.all.get(id)?);
                change(&mut webhook.custody)?;
                let name = format!("{}/{}", webhook.workspace, webhook.name);
                self.put_webhook(webhook);
                ("webhook", name)
            }
        };

        if let Some(verb) = verb {
            self.audit_change(&format!("{verb}-{kind}"), name);
        }
        Some(())
    }
}

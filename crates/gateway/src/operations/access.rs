//! Finds the people, clients, sandboxes and webhooks whose access needs an admin's attention, and
//! suspends, hands over and resumes them.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::client::{ClientAuthMethod, OAuthClient};
use evermint_core::command::{ChangeCustody, Command, CustodyChange};
use evermint_core::custody::{Custody, Held, Holder, Suspension};
use evermint_core::id::{Name, Position, Workspace};
use evermint_core::person::{CALLER_PREFIX, ENDS_SOON};
use evermint_core::provider::Sandbox;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_proto::reason::Reason;

use super::Operations;
use super::sandboxes::ownership::is_runners_own;
use crate::auth::caller::Permit;
use crate::auth::roles::{Role, RoleTarget, Roles};
use crate::auth::sandbox_token::{LIFETIME_MAX, RENEWABLE};
use crate::error::{self, Error};

/// The most objects in one command, which keeps it short to apply.
const BATCH: usize = 500;

/// The most objects that an error names.
const NAMED_MAX: usize = 20;

/// The name that stands for every object in [`Decision::keep`].
const ALL: &str = "all";

/// A client with a shorter lifetime is meant to expire.
const SHORT_LIFETIME: Duration = ENDS_SOON.saturating_mul(2);

/// A person, client, sandbox or webhook.
pub(crate) struct Entry {
    held: Held,
    pub(crate) kind: &'static str,
    pub(crate) workspace: Option<Workspace>,
    pub(crate) name: Name,
    pub(crate) suspension: Option<Suspension>,
    /// The holders who were removed or lack the role for it, or because of whom it is suspended.
    pub(crate) former_holders: BTreeSet<Name>,
    /// When its login ends, if that is soon.
    pub(crate) ends_at: Option<CalendarMs>,
}

/// Why an [`Entry`] needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum AccessState {
    /// A restore has suspended it, and it has no former holder.
    Restored,
    Suspended,
    /// It works, although it has a former holder.
    Undecided,
    /// It works, and an admin has just decided that it may.
    Kept,
    Ending,
}

impl Entry {
    /// Its name in requests and lists.
    pub(crate) fn object(&self) -> String {
        match &self.workspace {
            Some(workspace) => format!("{}/{workspace}/{}", self.kind, self.name),
            None => format!("{}/{}", self.kind, self.name),
        }
    }

    /// `None` if it needs no attention.
    pub(crate) fn state(&self) -> Option<AccessState> {
        match (self.suspension, self.former_holders.is_empty()) {
            (Some(_), true) => Some(AccessState::Restored),
            (Some(_), false) => Some(AccessState::Suspended),
            (None, false) => Some(AccessState::Undecided),
            (None, true) => self.ends_at.map(|_| AccessState::Ending),
        }
    }
}

/// What an admin wants for the objects whose secrets a person holds without the right to them.
pub(crate) struct Decision {
    pub(crate) suspend: bool,
    /// The objects that keep working. If there are any, the others are suspended.
    pub(crate) keep: BTreeSet<String>,
}

impl Decision {
    pub(crate) fn is_given(&self) -> bool {
        self.suspend || !self.keep.is_empty()
    }
}

impl Operations {
    /// Refuses a misspelled name before anything changes, because its object would be suspended.
    pub(crate) async fn check_decision(&self, decision: &Decision) -> Result<(), Error> {
        if decision.keep.is_empty() {
            return Ok(());
        }
        self.replica.catch_up().await?;
        let named = decision.keep.iter().filter(|name| *name != ALL);
        check_names("keep", named, &self.entries())
    }

    /// Carries out the `decision` about the objects of which `person` is a former holder. Returns
    /// them, and the position of the last change. `done` is what has happened to the person.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if one of them still works, and there is no decision.
    pub(crate) async fn settle_leftovers(
        &self,
        permit: &Permit,
        person: &Name,
        decision: &Decision,
        done: &str,
    ) -> Result<(Vec<(Entry, AccessState)>, Position), Error> {
        let mut leftovers = self.entries();
        leftovers.retain(|entry| entry.former_holders.contains(person));

        let working = Vec::from_iter(leftovers.iter().filter(|entry| entry.suspension.is_none()));
        if !decision.is_given() && !working.is_empty() {
            return Err(undecided(person, done, &working));
        }

        let is_kept =
            |entry: &Entry| decision.keep.contains(ALL) || decision.keep.contains(&entry.object());
        let (kept, others): (Vec<_>, Vec<_>) = leftovers.iter().partition(|entry| is_kept(entry));
        let suspension = CustodyChange::Suspend(person.clone());
        let suspended_at = self.change_custody(permit, &others, suspension).await?;
        let handover = CustodyChange::HandOver(person.clone());
        let kept_at = self.change_custody(permit, &kept, handover).await?;

        let decided = leftovers.into_iter().map(|entry| {
            let state = if is_kept(&entry) {
                AccessState::Kept
            } else {
                AccessState::Suspended
            };
            (entry, state)
        });
        Ok((decided.collect(), suspended_at.max(kept_at)))
    }

    /// Returns the position of the last command, or 0 without any.
    pub(crate) async fn change_custody(
        &self,
        permit: &Permit,
        entries: &[&Entry],
        change: CustodyChange,
    ) -> Result<Position, Error> {
        let mut position = Position(0);
        for batch in entries.chunks(BATCH) {
            let command = Command::ChangeCustody(ChangeCustody {
                objects: batch.iter().map(|entry| entry.held.clone()).collect(),
                change: change.clone(),
            });
            position = self.propose(permit, command).await?.position;
        }
        Ok(position)
    }

    /// Every object, people first.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let (state, now, wall) = (self.state(), self.replica.now(), self.replica.view.wall());
        let entry = |held: Held, workspace: Option<&Workspace>, name: &Name, custody: &Custody| {
            let is_former = |holder: &&Holder| {
                holder.is_suspended || has_left(&state, &held, workspace, holder, now)
            };
            let former_holders = custody.holders.iter().filter(is_former);
            Entry {
                former_holders: former_holders.map(|holder| holder.person.clone()).collect(),
                kind: match held {
                    Held::Person(_) => "person",
                    Held::Client(_) => "client",
                    Held::Sandbox(_) => "sandbox",
                    Held::Webhook(_) => "webhook",
                },
                held,
                workspace: workspace.cloned(),
                name: name.clone(),
                suspension: custody.suspension(),
                ends_at: None,
            }
        };
        let if_soon =
            |end: Option<CalendarMs>| end.filter(|end| wall < *end && *end <= wall + ENDS_SOON);

        let people = state.people.values().map(|p| Entry {
            suspension: p.suspension(),
            ends_at: if_soon(Some(p.expires_at)),
            ..entry(Held::Person(p.name.clone()), None, &p.name, &p.custody)
        });
        let clients = state.clients.values().map(|c| Entry {
            ends_at: if_soon(unplanned_end(c).map(|end| state.date(end))),
            ..entry(Held::Client(c.id), Some(&c.workspace), &c.name, &c.custody)
        });
        let sandboxes = state
            .sandboxes
            .values()
            .filter(|s| !s.is_expired(now))
            .map(|s| Entry {
                ends_at: if_soon(end_of_renewals(s, now)),
                ..entry(Held::Sandbox(s.id), Some(&s.workspace), &s.name, &s.custody)
            });
        let webhooks = (state.webhooks.all.values())
            .map(|w| entry(Held::Webhook(w.id), Some(&w.workspace), &w.name, &w.custody));
        people
            .chain(clients)
            .chain(sandboxes)
            .chain(webhooks)
            .collect()
    }
}

/// Whether `holder` has a valid secret of `held`, but could no longer get one.
fn has_left(
    state: &State,
    held: &Held,
    workspace: Option<&Workspace>,
    holder: &Holder,
    now: UnixMs,
) -> bool {
    let mut role = Role::Editor;
    match held {
        Held::Person(_) => role = Role::Admin,
        Held::Sandbox(id) => {
            let who = format!("{CALLER_PREFIX}{}", holder.person);
            if is_runners_own(&state.sandboxes[id], &who) {
                role = Role::Runner;
            }
        }
        Held::Client(id) => {
            if let ClientAuthMethod::Secrets(secrets) = &state.clients[id].config.login
                && !secrets
                    .iter()
                    .any(|s| Some(s.digest) == holder.secret && s.is_valid(now))
            {
                return false;
            }
        }
        Held::Webhook(_) => {}
    }

    let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
    let person = state.people.get(&holder.person);
    !person.is_some_and(|person| Roles::from_person(person).hold(role, &target))
}

fn unplanned_end(client: &OAuthClient) -> Option<UnixMs> {
    let end = client.config.expires_at?;
    (end > client.created_at + SHORT_LIFETIME).then_some(end)
}

/// When the first of the sandbox's tokens that are in use can no longer be renewed.
fn end_of_renewals(sandbox: &Sandbox, now: UnixMs) -> Option<CalendarMs> {
    let in_use = sandbox
        .renewals
        .iter()
        .filter(|end| now.since(end.renewed_at) < LIFETIME_MAX);
    in_use.map(|end| end.issued + RENEWABLE).min()
}

pub(crate) fn check_names<'a>(
    field: &str,
    named: impl IntoIterator<Item = &'a String>,
    entries: &[Entry],
) -> Result<(), Error> {
    let known = BTreeSet::from_iter(entries.iter().map(Entry::object));
    match named.into_iter().position(|name| !known.contains(name)) {
        // The text is not repeated, because it could be a secret.
        Some(index) => Err(error::invalid_field(
            &format!("{field}[{index}]"),
            "names no object; write person/NAME, or KIND/WORKSPACE/NAME with the kind client, sandbox or webhook",
        )),
        None => Ok(()),
    }
}

fn undecided(person: &Name, done: &str, working: &[&Entry]) -> Error {
    let mut names = Vec::from_iter(working.iter().take(NAMED_MAX).map(|entry| entry.object()));
    if working.len() > NAMED_MAX {
        let more = working.len() - NAMED_MAX;
        names.push(format!(
            "{more} more, which {} shows",
            suggest!("access list")
        ));
    }
    let message = format!(
        "{person} {done}, but has secrets that still work: {}. Repeat the command with --suspend to \
         stop them all, or with --keep OBJECT for each that has to go on",
        names.join(", ")
    );
    error::new(Reason::FailedPrecondition, message)
}

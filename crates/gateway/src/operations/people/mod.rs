//! Adds, lists, changes and removes people. Only admins may do any of this.

pub(crate) mod access;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::audit::AuditEvent;
use evermint_core::command::{AddPerson, Command, Kind, RemovePerson, UpdatePerson};
use evermint_core::id::{Name, Position, ReplicaId};
use evermint_core::person::{Person, TOKEN_PREFIX};
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::version::Feature;
use evermint_proto::reason::Reason;
use tokio::time::Instant;

use self::access::{AccessState, Decision, Entry};
use super::clients::generate_secret;
use super::{Operations, RETRY_EVERY, Written};
use crate::auth::caller::{Call, Caller, Permit};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};

/// How long a token is valid if the admin does not say.
const DEFAULT_TTL: Duration = Duration::from_secs(90 * 86_400);

/// Changes of a person, as in [`UpdatePerson`].
pub(crate) struct PersonChanges {
    pub(crate) roles: Option<BTreeSet<String>>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) rotate_token: bool,
    pub(crate) resume: bool,
    pub(crate) decision: Decision,
}

/// The objects whose secrets a person holds without the right to them, and what became of each.
pub(crate) type Leftovers = Vec<(Entry, AccessState)>;

impl Operations {
    /// Adds a person, and returns their token.
    pub(crate) async fn add_person(
        &self,
        call: &Call,
        name: &Name,
        roles: BTreeSet<String>,
        ttl: Option<Duration>,
    ) -> Result<Written<Secret>, Error> {
        let permit = self.permit_change_of_people(call)?;
        if call.caller == Caller::Anyone {
            return Err(error::new(
                Reason::FailedPrecondition,
                "this replica has no authentication, so every caller is an admin and a personal \
                 token would restrict nothing; set admin_token_file on each replica first",
            ));
        }

        self.check_roles_are_known(&roles)?;

        let (token, stored) = generate_secret(TOKEN_PREFIX)?;
        let command = Command::AddPerson(AddPerson {
            name: name.clone(),
            roles,
            token: stored.digest,
            expires_at: self.replica.view.wall() + ttl.unwrap_or(DEFAULT_TTL),
        });
        match self.propose(&permit, command).await {
            // The response to an earlier attempt may have been lost, and the token with it.
            Err(refused) if refused.reason == Reason::AlreadyExists => Err(error::new(
                Reason::AlreadyExists,
                format!(
                    "person {name} already exists; {} gives them a new token",
                    suggest!("person update {} --out FILE", name)
                ),
            )),
            written => Ok(written?.map(|_, _| token)),
        }
    }

    pub(crate) fn people(&self, call: &Call) -> Result<Vec<Arc<Person>>, Error> {
        call.require(Role::Admin, RoleTarget::Everywhere)?;
        Ok(self.state().people.values().cloned().collect())
    }

    /// Changes a person, and returns their token if it is new.
    pub(crate) async fn update_person(
        &self,
        call: &Call,
        name: &Name,
        changes: PersonChanges,
    ) -> Result<Written<(Option<Secret>, Leftovers)>, Error> {
        let permit = self.permit_change_of_people(call)?;
        let decision = &changes.decision;
        self.check_roles_are_known(changes.roles.iter().flatten())?;
        self.check_decision(decision).await?;

        let settles = changes.roles.is_some() || decision.is_given();
        let new = changes.rotate_token.then(|| generate_secret(TOKEN_PREFIX));
        let (token, stored) = new.transpose()?.unzip();
        let mut update = UpdatePerson {
            name: name.clone(),
            roles: changes.roles,
            token: stored.map(|stored| stored.digest),
            expires_at: changes.ttl.map(|ttl| self.replica.view.wall() + ttl),
            resume: changes.resume,
        };
        if !settles {
            let written = self.propose(&permit, Command::UpdatePerson(update)).await?;
            return Ok(written.map(|_, _| (token, Vec::new())));
        }

        // A new token comes last, because an open decision fails the call, which would lose it.
        let replacement = update.token.take().map(|digest| UpdatePerson {
            name: name.clone(),
            roles: None,
            token: Some(digest),
            expires_at: None,
            resume: false,
        });
        let mut written = self.propose(&permit, Command::UpdatePerson(update)).await?;
        let settled = self.settle_leftovers(&permit, name, decision, "has the new roles");
        let (leftovers, settled_at) = settled.await?;
        if let Some(replacement) = replacement {
            written = self
                .propose(&permit, Command::UpdatePerson(replacement))
                .await?;
        }
        written.position = written.position.max(settled_at);
        Ok(written.map(|_, _| (token, leftovers)))
    }

    /// Removes a person, and returns whether they still existed.
    ///
    /// # Errors
    /// `NOT_FOUND` unless the name was removed before, so that a misspelled name is no success.
    pub(crate) async fn remove_person(
        &self,
        call: &Call,
        name: &Name,
        decision: &Decision,
    ) -> Result<Written<(bool, Leftovers)>, Error> {
        let permit = self.permit_change_of_people(call)?;
        self.check_decision(decision).await?;
        let command = Command::RemovePerson(RemovePerson { name: name.clone() });
        let mut written = self.propose(&permit, command).await?;

        let (leftovers, settled_at) = self
            .settle_leftovers(&permit, name, decision, "is removed")
            .await?;
        if !written.result && leftovers.is_empty() {
            written.position = last_removal(&written.state, name)
                .ok_or_else(|| error::not_found(Kind::Person, name))?;
        }
        written.position = written.position.max(settled_at);
        Ok(written.map(|existed, _| (existed, leftovers)))
    }

    /// A replica of an earlier release would ignore the role `runner`.
    fn check_roles_are_known<'a>(
        &self,
        roles: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), Error> {
        if roles.into_iter().any(|role| role.starts_with("runner@")) {
            self.require_feature(Feature::Custody)?;
        }
        Ok(())
    }

    /// Waits until the other replicas report that they have applied `position`, and returns those
    /// that do not.
    pub(crate) async fn replicas_behind(&self, position: Position) -> Vec<ReplicaId> {
        // A replica gets the usual time to catch up, and its report gets as much to arrive here.
        let deadline = Instant::now() + 2 * self.replica.limits.catch_up;
        loop {
            let peers = self.ports.control.status().peers;
            let mut behind = Vec::from_iter(self.state().replicas.keys().copied());
            behind.retain(|id| {
                let applied = peers.get(id).and_then(|peer| peer.applied);
                *id != self.replica.id() && applied < Some(position)
            });

            if behind.is_empty() || Instant::now() >= deadline {
                return behind;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    fn permit_change_of_people(&self, call: &Call) -> Result<Permit, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        Ok(permit)
    }
}

/// The position of the newest removal of `name` that the audit trail has.
fn last_removal(state: &State, name: &Name) -> Option<Position> {
    let record = state.audit.values().rev().find(|record| {
        matches!(&record.event, AuditEvent::Change { command, object }
            if command == "remove-person" && object == name.as_str())
    });
    Some(record?.position)
}

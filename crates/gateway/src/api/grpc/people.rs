//! The gRPC service `evermint.v1.People`, which manages the operators with personal tokens. Only
//! admins may call it.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::audit::AuditEvent;
use evermint_core::command::{AddPerson, Command, CustodyChange, Kind, RemovePerson, UpdatePerson};
use evermint_core::id::{Name, Position};
use evermint_core::person::{Person, TOKEN_PREFIX};
use evermint_core::state::State;
use evermint_core::suggest;
use evermint_core::version::Feature;
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use tokio::time::Instant;

use super::{duration, page, secret_text};
use crate::auth::caller::{Call, Caller};
use crate::auth::roles::{Role, RoleGrant, RoleTarget};
use crate::error::{self, Error};
use crate::operations::access::{AccessState, Decision, Entry, check_names};
use crate::operations::clients::generate_secret;
use crate::operations::{Operations, RETRY_EVERY};
use crate::validate::RequestValidator;

/// Maximum length of a name, in bytes. The audit trail would cut off a much longer one.
const NAME_MAX: usize = 64;
/// Maximum number of roles of one person.
const ROLES_MAX: usize = 32;
/// Maximum time for which a token is valid: 366 days.
const TTL_MAX_MS: u64 = 366 * 86_400_000;
/// Maximum number of leftovers in a response.
const LEFTOVERS_MAX: usize = 1_000;

/// How long a token is valid if the admin does not say.
const DEFAULT_TTL: Duration = Duration::from_secs(90 * 86_400);

impl Operations {
    pub(crate) async fn add_person(
        &self,
        call: &Call,
        request: v1::AddPersonRequest,
    ) -> Result<v1::AddPersonResponse, Error> {
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        let roles = roles(&mut fields, &request.roles);
        if request.roles.is_empty() {
            fields.problem("roles", "must not be empty");
        }
        check_ttl(&mut fields, request.ttl_ms);
        let name = fields.finish(|| name)?;

        let ttl = duration(request.ttl_ms);

        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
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
        let written = match self.propose(&permit, command).await {
            // The response to an earlier attempt may have been lost, and the token with it.
            Err(refused) if refused.reason == Reason::AlreadyExists => {
                return Err(error::new(
                    Reason::AlreadyExists,
                    format!(
                        "person {name} already exists; {} gives them a new token",
                        suggest!("person update {} --out FILE", &name)
                    ),
                ));
            }
            written => written?,
        };
        let person = written.state.people.get(&name);
        Ok(v1::AddPersonResponse {
            person: person.map(|p| self.encode_person(p)),
            token: secret_text(Some(&token)),
            position: written.position.0,
        })
    }

    pub(crate) async fn list_people(
        &self,
        call: &Call,
        request: v1::ListPeopleRequest,
    ) -> Result<v1::ListPeopleResponse, Error> {
        call.require(Role::Admin, RoleTarget::Everywhere)?;
        let state = self.state();
        let all = state
            .people
            .values()
            .map(|p| (p.name.to_string(), self.encode_person(p)));
        let (people, next_page_token) = page::by_key(all, &request.page_token, request.page_size)?;
        Ok(v1::ListPeopleResponse {
            people,
            next_page_token,
        })
    }

    pub(crate) async fn update_person(
        &self,
        call: &Call,
        request: v1::UpdatePersonRequest,
    ) -> Result<v1::UpdatePersonResponse, Error> {
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        check_ttl(&mut fields, request.ttl_ms);

        let roles = Some(roles(&mut fields, &request.roles)).filter(|roles| !roles.is_empty());
        let name = fields.finish(|| name)?;
        let decision = &Decision {
            suspend: request.suspend,
            keep: request.keep.into_iter().collect(),
        };

        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;

        self.check_roles_are_known(roles.iter().flatten())?;
        self.check_decision(decision).await?;

        let settles = roles.is_some() || decision.is_given();
        let new = request.rotate_token.then(|| generate_secret(TOKEN_PREFIX));
        let (token, stored) = new.transpose()?.unzip();
        let mut update = UpdatePerson {
            name: name.clone(),
            roles,
            token: stored.map(|stored| stored.digest),
            expires_at: duration(request.ttl_ms).map(|ttl| self.replica.view.wall() + ttl),
            resume: request.resume,
        };

        // A new token comes last, because an open decision fails the call, which would lose it.
        let digest = if settles { update.token.take() } else { None };
        let replacement = digest.map(|digest| UpdatePerson {
            name: name.clone(),
            roles: None,
            token: Some(digest),
            expires_at: None,
            resume: false,
        });
        let mut written = self.propose(&permit, Command::UpdatePerson(update)).await?;
        let (leftovers, settled_at) = if settles {
            self.settle_leftovers(&permit, &name, decision, "has the new roles")
                .await?
        } else {
            (Vec::new(), Position(0))
        };
        if let Some(replacement) = replacement {
            written = self
                .propose(&permit, Command::UpdatePerson(replacement))
                .await?;
        }
        written.position = written.position.max(settled_at);
        let person = written.state.people.get(&name);
        Ok(v1::UpdatePersonResponse {
            person: person.map(|p| self.encode_person(p)),
            token: secret_text(token.as_ref()),
            leftovers: encode_leftovers(&leftovers),
            omitted: leftovers.len().saturating_sub(LEFTOVERS_MAX) as u64,
            position: written.position.0,
            pending_replicas: self.replicas_behind(written.position).await,
        })
    }

    /// Fails with `NOT_FOUND` unless the name was removed before, so that a misspelled name is no
    /// success.
    pub(crate) async fn remove_person(
        &self,
        call: &Call,
        request: v1::RemovePersonRequest,
    ) -> Result<v1::RemovePersonResponse, Error> {
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        let name = fields.finish(|| name)?;

        let decision = Decision {
            suspend: request.suspend,
            keep: request.keep.into_iter().collect(),
        };

        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.check_decision(&decision).await?;
        let command = Command::RemovePerson(RemovePerson { name: name.clone() });
        let mut written = self.propose(&permit, command).await?;

        let (leftovers, settled_at) = self
            .settle_leftovers(&permit, &name, &decision, "is removed")
            .await?;
        if !written.result && leftovers.is_empty() {
            written.position = last_removal(&written.state, &name)
                .ok_or_else(|| error::not_found(Kind::Person, &name))?;
        }
        written.position = written.position.max(settled_at);
        Ok(v1::RemovePersonResponse {
            removed: written.result,
            leftovers: encode_leftovers(&leftovers),
            omitted: leftovers.len().saturating_sub(LEFTOVERS_MAX) as u64,
            position: written.position.0,
            pending_replicas: self.replicas_behind(written.position).await,
        })
    }

    pub(crate) async fn list_access(
        &self,
        call: &Call,
        request: v1::ListAccessRequest,
    ) -> Result<v1::ListAccessResponse, Error> {
        call.require(Role::Admin, RoleTarget::Everywhere)?;
        let all = self.entries().into_iter().filter_map(|entry| {
            let state = entry.state()?;
            Some((entry.object(), encode_entry(&(entry, state))))
        });
        let (entries, next_page_token) = page::by_key(all, &request.page_token, request.page_size)?;
        Ok(v1::ListAccessResponse {
            entries,
            next_page_token,
        })
    }

    /// Resumes the named objects, or with `all` those that only a restore has suspended.
    pub(crate) async fn resume_access(
        &self,
        call: &Call,
        request: v1::ResumeAccessRequest,
    ) -> Result<v1::ResumeAccessResponse, Error> {
        if request.all != request.objects.is_empty() {
            return Err(error::invalid_field(
                "objects",
                "is needed, unless `all` is set; give only one of them",
            ));
        }

        let named = BTreeSet::from_iter(request.objects);
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.require_feature(Feature::Custody)?;
        self.replica.catch_up().await?;
        let entries = self.entries();
        check_names("objects", &named, &entries)?;

        let suspended = entries.iter().filter(|entry| entry.suspension.is_some());
        let (resumed, others): (Vec<_>, Vec<_>) = suspended.partition(|entry| {
            named.contains(&entry.object())
                || (named.is_empty() && entry.state() == Some(AccessState::Restored))
        });
        self.change_custody(&permit, &resumed, CustodyChange::Resume)
            .await?;
        Ok(v1::ResumeAccessResponse {
            resumed: resumed.len() as u64,
            still_suspended: others.len() as u64,
            position: self.state().meta.position.0,
        })
    }

    fn encode_person(&self, person: &Person) -> v1::Person {
        let state = if person.suspension().is_some() {
            "suspended"
        } else if person.expires_at <= self.replica.view.wall() {
            "expired"
        } else {
            "active"
        };

        v1::Person {
            name: person.name.to_string(),
            roles: person.roles.iter().cloned().collect(),
            expires_at_ms: person.expires_at.0,
            state: state.to_owned(),
            added_by: person.added_by.clone(),
            token_issued_by: person.token_issued_by.clone(),
        }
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
    async fn replicas_behind(&self, position: Position) -> Vec<u64> {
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
                return behind.into_iter().map(|replica| replica.0).collect();
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

fn encode_leftovers(leftovers: &[(Entry, AccessState)]) -> Vec<v1::AccessEntry> {
    leftovers
        .iter()
        .take(LEFTOVERS_MAX)
        .map(encode_entry)
        .collect()
}

fn encode_entry((entry, state): &(Entry, AccessState)) -> v1::AccessEntry {
    v1::AccessEntry {
        kind: entry.kind.to_owned(),
        workspace: entry.workspace.iter().map(ToString::to_string).collect(),
        name: entry.name.to_string(),
        object: entry.object(),
        state: state.to_string(),
        former_holders: super::encode::texts(&entry.former_holders),
        ends_at_ms: entry.ends_at.map(|end| end.0),
    }
}

/// A token is longer than [`NAME_MAX`], so one that is given as a name is never stored or repeated.
fn name(fields: &mut RequestValidator, text: &str) -> Option<Name> {
    if text.len() > NAME_MAX {
        fields.too_long("name".to_owned(), text.len(), NAME_MAX);
        return None;
    }
    fields.parse("name", text)
}

fn roles(fields: &mut RequestValidator, texts: &[String]) -> BTreeSet<String> {
    let grants = fields.list::<RoleGrant>("roles", texts, ROLES_MAX);
    grants.iter().map(ToString::to_string).collect()
}

fn check_ttl(fields: &mut RequestValidator, ttl_ms: u64) {
    if ttl_ms > TTL_MAX_MS {
        fields.problem("ttl_ms", "must be at most 366 days");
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

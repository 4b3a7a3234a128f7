//! The gRPC service `evermint.v1.People`, which manages the operators with personal tokens.

use std::collections::BTreeSet;

use evermint_core::id::{Name, Position};
use evermint_core::person::Person;
use evermint_proto::v1;
use evermint_proto::v1::people_server::People;
use tonic::{Request, Response, Status};

use super::{Services, duration, page, secret_text, split_request};
use crate::auth::roles::RoleGrant;
use crate::error;
use crate::operations::people::PersonChanges;
use crate::operations::people::access::{AccessState, Decision, Entry};
use crate::validate::RequestValidator;

/// Maximum length of a name, in bytes. The audit trail would cut off a much longer one.
const NAME_MAX: usize = 64;
/// Maximum number of roles of one person.
const ROLES_MAX: usize = 32;
/// Maximum time for which a token is valid: 366 days.
const TTL_MAX_MS: u64 = 366 * 86_400_000;
/// Maximum number of leftovers in a response.
const LEFTOVERS_MAX: usize = 1_000;

#[tonic::async_trait]
impl People for Services {
    async fn add_person(
        &self,
        request: Request<v1::AddPersonRequest>,
    ) -> Result<Response<v1::AddPersonResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        let roles = roles(&mut fields, &request.roles);
        if request.roles.is_empty() {
            fields.problem("roles", "must not be empty");
        }
        check_ttl(&mut fields, request.ttl_ms);
        let name = fields.finish(|| name)?;

        let ttl = duration(request.ttl_ms);
        let written = self.operations.add_person(&call, &name, roles, ttl).await?;
        let person = written.state.people.get(&name);
        Ok(Response::new(v1::AddPersonResponse {
            person: person.map(|person| self.encode_person(person)),
            token: secret_text(Some(&written.result)),
            position: written.position.0,
        }))
    }

    async fn list_people(
        &self,
        request: Request<v1::ListPeopleRequest>,
    ) -> Result<Response<v1::ListPeopleResponse>, Status> {
        let (call, request) = split_request(request)?;
        let all = self.operations.people(&call)?.into_iter();
        let all = all.map(|person| (person.name.to_string(), self.encode_person(&person)));
        let (people, next_page_token) = page::by_key(all, &request.page_token, request.page_size)?;
        Ok(Response::new(v1::ListPeopleResponse {
            people,
            next_page_token,
        }))
    }

    async fn update_person(
        &self,
        request: Request<v1::UpdatePersonRequest>,
    ) -> Result<Response<v1::UpdatePersonResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        check_ttl(&mut fields, request.ttl_ms);
        let changes = PersonChanges {
            roles: Some(roles(&mut fields, &request.roles)).filter(|roles| !roles.is_empty()),
            ttl: duration(request.ttl_ms),
            rotate_token: request.rotate_token,
            resume: request.resume,
            decision: Decision {
                suspend: request.suspend,
                keep: request.keep.into_iter().collect(),
            },
        };
        let name = fields.finish(|| name)?;

        let written = self.operations.update_person(&call, &name, changes).await?;
        let person = written.state.people.get(&name);
        let (token, leftovers) = &written.result;
        Ok(Response::new(v1::UpdatePersonResponse {
            person: person.map(|person| self.encode_person(person)),
            token: secret_text(token.as_ref()),
            leftovers: leftovers
                .iter()
                .take(LEFTOVERS_MAX)
                .map(encode_entry)
                .collect(),
            omitted: leftovers.len().saturating_sub(LEFTOVERS_MAX) as u64,
            position: written.position.0,
            pending_replicas: self.pending_replicas(written.position).await,
        }))
    }

    async fn remove_person(
        &self,
        request: Request<v1::RemovePersonRequest>,
    ) -> Result<Response<v1::RemovePersonResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let name = name(&mut fields, &request.name);
        let name = fields.finish(|| name)?;

        let decision = Decision {
            suspend: request.suspend,
            keep: request.keep.into_iter().collect(),
        };
        let written = self
            .operations
            .remove_person(&call, &name, &decision)
            .await?;
        let (removed, leftovers) = &written.result;
        Ok(Response::new(v1::RemovePersonResponse {
            removed: *removed,
            position: written.position.0,
            pending_replicas: self.pending_replicas(written.position).await,
            leftovers: leftovers
                .iter()
                .take(LEFTOVERS_MAX)
                .map(encode_entry)
                .collect(),
            omitted: leftovers.len().saturating_sub(LEFTOVERS_MAX) as u64,
        }))
    }

    async fn list_access(
        &self,
        request: Request<v1::ListAccessRequest>,
    ) -> Result<Response<v1::ListAccessResponse>, Status> {
        let (call, request) = split_request(request)?;
        let all = self.operations.access(&call)?.into_iter();
        let all = all.map(|found| (found.0.object(), encode_entry(&found)));
        let (entries, next_page_token) = page::by_key(all, &request.page_token, request.page_size)?;
        Ok(Response::new(v1::ListAccessResponse {
            entries,
            next_page_token,
        }))
    }

    async fn resume_access(
        &self,
        request: Request<v1::ResumeAccessRequest>,
    ) -> Result<Response<v1::ResumeAccessResponse>, Status> {
        let (call, request) = split_request(request)?;
        if request.all != request.objects.is_empty() {
            return Err(error::invalid_field(
                "objects",
                "is needed, unless `all` is set; give only one of them",
            )
            .into());
        }

        let named = request.objects.into_iter().collect();
        let (resumed, still_suspended) = self.operations.resume_access(&call, &named).await?;
        Ok(Response::new(v1::ResumeAccessResponse {
            resumed: resumed as u64,
            still_suspended: still_suspended as u64,
            position: self.operations.replica.latest().meta.position.0,
        }))
    }
}

fn encode_entry((entry, state): &(Entry, AccessState)) -> v1::AccessEntry {
    v1::AccessEntry {
        kind: entry.kind.to_owned(),
        workspace: entry.workspace.iter().map(ToString::to_string).collect(),
        name: entry.name.to_string(),
        object: entry.object(),
        state: state.to_string(),
        former_holders: entry
            .former_holders
            .iter()
            .map(ToString::to_string)
            .collect(),
        ends_at_ms: entry.ends_at.map(|end| end.0),
    }
}

impl Services {
    async fn pending_replicas(&self, position: Position) -> Vec<u64> {
        let behind = self.operations.replicas_behind(position).await;
        behind.into_iter().map(|replica| replica.0).collect()
    }

    fn encode_person(&self, person: &Person) -> v1::Person {
        let state = if person.suspension().is_some() {
            "suspended"
        } else if person.expires_at <= self.operations.replica.view.wall() {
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

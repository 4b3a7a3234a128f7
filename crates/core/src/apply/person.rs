//! Adds, changes and removes [people](crate::person).

use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed, cloned};
use crate::command::{AddPerson, Done, Kind, Outcome, Refusal, RemovePerson, UpdatePerson};
use crate::custody::Custody;
use crate::id::{Name, Position};
use crate::person::{CALLER_PREFIX, PEOPLE_MAX, Person};
use crate::record::Key;
use crate::version::Feature;

impl Tx<'_> {
    pub(super) fn add_person(&mut self, command: &AddPerson) -> Outcome {
        let admin = self.calling_admin()?;
        if self.state.people.contains_key(&command.name) {
            return Err(Refusal::AlreadyExists(Kind::Person));
        }
        check_count("people", self.state.people.len() + 1, PEOPLE_MAX)?;

        let mut person = Person {
            name: command.name.clone(),
            roles: command.roles.clone(),
            token: command.token,
            expires_at: command.expires_at,
            added_by: admin.clone(),
            token_issued_by: admin,
            is_suspended: false,
            custody: Custody::default(),
            changed_at: Position(0),
        };
        person.custody.add(self.holder()?, None);
        self.end_calls_of(&mut person);
        self.audit_change("add-person", describe(&person));
        self.put_person(person);
        Ok(Done::Ok)
    }

    pub(super) fn update_person(&mut self, command: &UpdatePerson) -> Outcome {
        let admin = self.calling_admin()?;
        let mut person = cloned(self.state.people.get(&command.name), Kind::Person)?;
        if let Some(roles) = command.roles.as_ref().filter(|new| **new != person.roles) {
            person.roles.clone_from(roles);
            self.end_calls_of(&mut person);
        }
        if let Some(expires_at) = command.expires_at {
            person.expires_at = expires_at;
        }

        let mut object = describe(&person);
        if let Some(token) = command.token {
            person.token = token;
            person.token_issued_by = admin;
            let holder = self.holder()?.filter(|holder| *holder != person.name);
            person.custody.holders.clear();
            person.custody.add(holder, None);
            self.end_calls_of(&mut person);
            object.push_str(" new-token");
        }
        if command.resume && (person.is_suspended || person.custody.is_restored) {
            (person.is_suspended, person.custody.is_restored) = (false, false);
            object.push_str(" resumed");
        }

        self.audit_change("update-person", object);
        self.put_person(person);
        Ok(Done::Ok)
    }

    pub(super) fn remove_person(&mut self, RemovePerson { name }: &RemovePerson) -> Outcome {
        self.calling_admin()?;
        if self.state.people.remove(name).is_none() {
            return changed(false);
        }

        self.touched.insert(Key::Person(name.clone()));
        self.audit_change("remove-person", name);
        changed(true)
    }

    /// Makes [`holder`](Self::holder) refuse the commands that were authorized before this one.
    fn end_calls_of(&self, person: &mut Person) {
        if self.state.has(Feature::Custody) {
            person.changed_at = self.stamp.position;
        }
    }

    /// The caller, as the audit trail names them.
    ///
    /// Logs from before [`Feature::Custody`] have only the check of the role.
    fn calling_admin(&self) -> Result<String, Refusal> {
        self.holder()?;
        let who = self.by.map_or("", |by| by.who.as_str());
        if let Some(name) = who.strip_prefix(CALLER_PREFIX) {
            let name = Name::new(name).ok();
            let caller = name.and_then(|name| self.state.people.get(&name));
            if !caller.is_some_and(|caller| caller.roles.contains("admin")) {
                return Err(Refusal::NoLongerAdmin);
            }
        }
        Ok(who.to_owned())
    }

    pub(super) fn put_person(&mut self, person: Person) {
        let name = person.name.clone();
        self.touched.insert(Key::Person(name.clone()));
        self.state.people.insert(name, Arc::new(person));
    }
}

/// The `object` of an audit record.
fn describe(person: &Person) -> String {
    let roles = Vec::from_iter(person.roles.iter().map(String::as_str)).join(",");
    let expires_at_ms = person.expires_at.0;
    format!(
        "{} roles={roles} expires_at_ms={expires_at_ms}",
        person.name
    )
}

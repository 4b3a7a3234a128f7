//! Adds, changes, removes and suspends [people](crate::person).

use std::sync::Arc;

use super::provider::check_count;
use super::{Tx, changed, cloned};
use crate::command::{AddPerson, Done, Kind, Outcome, Refusal, RemovePerson, UpdatePerson};
use crate::id::Name;
use crate::person::{CALLER_PREFIX, PEOPLE_MAX, Person};
use crate::record::Key;

impl Tx<'_> {
    pub(super) fn add_person(&mut self, command: &AddPerson) -> Outcome {
        let admin = self.calling_admin()?;
        if self.state.people.contains_key(&command.name) {
            return Err(Refusal::AlreadyExists(Kind::Person));
        }
        check_count("people", self.state.people.len() + 1, PEOPLE_MAX)?;

        let person = Person {
            name: command.name.clone(),
            roles: command.roles.clone(),
            token: command.token,
            expires_at: command.expires_at,
            added_by: admin.clone(),
            token_issued_by: admin,
            is_suspended: false,
        };
        self.audit_change("add-person", describe(&person));
        self.put_person(person);
        Ok(Done::Ok)
    }

    pub(super) fn update_person(&mut self, command: &UpdatePerson) -> Outcome {
        let admin = self.calling_admin()?;
        let mut person = cloned(self.state.people.get(&command.name), Kind::Person)?;
        if let Some(roles) = &command.roles {
            person.roles.clone_from(roles);
        }
        if let Some(expires_at) = command.expires_at {
            person.expires_at = expires_at;
        }

        let mut object = describe(&person);
        if let Some(token) = command.token {
            person.token = token;
            person.token_issued_by = admin;
            object.push_str(" new-token");
        }
        if command.resume && person.is_suspended {
            person.is_suspended = false;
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

    /// Suspends everybody, and returns their number.
    pub(super) fn suspend_people(&mut self) -> usize {
        for person in self.state.people.clone().values() {
            self.put_person(Person {
                is_suspended: true,
                ..Person::clone(person)
            });
        }
        self.state.people.len()
    }

    /// The caller, as the audit trail names them.
    ///
    /// The gateway has checked the role, but perhaps in a state from before the caller's own
    /// removal. Without a second check, a removed admin could add themselves again.
    fn calling_admin(&self) -> Result<String, Refusal> {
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

    fn put_person(&mut self, person: Person) {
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

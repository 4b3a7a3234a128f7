//! The output of `evermint person`. It never contains a token.

use std::path::PathBuf;

use evermint_core::person::CALLER_PREFIX;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone};
use serde::Serialize;

use super::access;
use crate::common::hints::hint;
use crate::common::out::Render;

/// The result of `person add` and `update`.
#[derive(Serialize)]
pub(super) struct PersonView {
    pub(super) person: v1::Person,
    /// Set if the token is new.
    #[serde(flatten)]
    pub(super) invitation: Option<Invitation>,
    pub(super) position: u64,
    pub(super) pending_replicas: Vec<u64>,
    pub(super) leftovers: Vec<v1::AccessEntry>,
    pub(super) omitted: u64,
}

/// What the admin passes on to a colleague.
#[derive(Serialize)]
pub(super) struct Invitation {
    pub(super) token_file: PathBuf,
    pub(super) tls_ca: Option<PathBuf>,
    /// Works in a directory that has both files.
    pub(super) command: String,
    /// The command that a colleague with another current context needs too.
    #[serde(skip)]
    pub(super) switch: String,
}

/// The result of `person remove`.
#[derive(Serialize)]
pub(super) struct RemovalView {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) response: v1::RemovePersonResponse,
}

impl Render for PersonView {
    fn render(&self, page: &mut Page) {
        let person = &self.person;
        page.fields(&[
            ("roles", person.roles.join(", ").into()),
            ("expires", page.end(Some(person.expires_at_ms))),
        ]);
        explain_state(person, page);
        warn_of_pending(&self.pending_replicas, page);
        list_leftovers(&self.leftovers, self.omitted, page);

        if let Some(invitation) = &self.invitation {
            let mut files = invitation.token_file.display().to_string();
            if let Some(ca) = &invitation.tls_ca {
                files += &format!(" and {}", ca.display());
            }
            page.line(format!(
                "send {files} to {} over a private channel; in the directory where they keep what \
                 you sent, they run this line, and then {} if they have another context:",
                person.name, invitation.switch
            ));
            page.line(format!("  {}", invitation.command));
        }
    }
}

impl Render for v1::ListPeopleResponse {
    fn render(&self, page: &mut Page) {
        let empty = &format!(
            "no people; add one with {}",
            hint!("person add NAME --role runner@WORKSPACE --out FILE")
        );
        page.table(&self.people, empty, |person, page| {
            vec![
                ("NAME", person.name.as_str().into()),
                ("ROLES", person.roles.join(", ").into()),
                ("STATE", person.state.as_str().into()),
                ("EXPIRES", page.end(Some(person.expires_at_ms))),
                ("ADDED BY", person.added_by.as_str().into()),
            ]
        });
        for person in &self.people {
            explain_state(person, page);
        }
    }
}

impl Render for RemovalView {
    fn render(&self, page: &mut Page) {
        let Self { name, response } = self;
        page.line(if response.removed {
            format!("person {name} removed")
        } else {
            format!("person {name} was already removed")
        });
        warn_of_pending(&response.pending_replicas, page);
        list_leftovers(&response.leftovers, response.omitted, page);
        page.line(format!(
            "if {name} was a runner, editor or admin, replace the API keys that they could read; {} \
             shows what they did",
            hint!("audit --who {}", format!("{CALLER_PREFIX}{name}"))
        ));
    }
}

fn list_leftovers(leftovers: &[v1::AccessEntry], omitted: u64, page: &mut Page) {
    for entry in leftovers {
        page.line(format!(
            "{} is {}: {}",
            entry.object,
            entry.state,
            access::remedy(entry)
        ));
    }
    if omitted > 0 {
        page.line(format!("and {omitted} more"));
    }
}

/// Says why a person's token does not work, and what makes it work again.
fn explain_state(person: &v1::Person, page: &mut Page) {
    let name = &person.name;
    let text = match person.state.as_str() {
        "suspended" => format!("{name} is suspended; {} shows why", hint!("access list")),
        "expired" => format!(
            "the token of {name} has expired; {} extends it",
            hint!("person update {} --ttl 90d", name)
        ),
        _ => return,
    };
    page.line(Cell::new(text, Tone::Warn));
}

fn warn_of_pending(replicas: &[u64], page: &mut Page) {
    if replicas.is_empty() {
        return;
    }

    let names = Vec::from_iter(replicas.iter().map(|id| format!("replica {id}")));
    let text = format!(
        "not applied yet by {}: a replica that is cut off serves the person's clients and sandboxes \
         for up to its max_staleness (5m by default); {} shows its state",
        names.join(", "),
        hint!("cluster status")
    );
    page.line(Cell::new(text, Tone::Warn));
}

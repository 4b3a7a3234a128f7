//! The output of `evermint person`. It never contains a token.

use std::path::PathBuf;

use evermint_core::person::CALLER_PREFIX;
use evermint_core::suggest;
use evermint_core::suggestion::Suggestion;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone, absolute};
use serde::Serialize;

use crate::common::hints::{self, hint};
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
            hint!("person add NAME --role editor@WORKSPACE --out FILE")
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

        if response.leftovers.is_empty() {
            page.line(format!(
                "the audit trail shows nothing that {name} has left running"
            ));
        } else {
            page.line("these keep working; end those that you do not need:");
        }
        for leftover in &response.leftovers {
            let v1::Leftover {
                kind, workspace, ..
            } = leftover;
            let separator = if workspace.is_empty() { "" } else { "/" };
            let (relation, remedy) = describe(leftover);
            page.line(format!(
                "  {kind} {workspace}{separator}{} ({relation} {name}): {remedy}",
                leftover.name
            ));
        }
        if response.omitted > 0 {
            page.line(format!("  and {} more", response.omitted));
        }

        if let Some(since_ms) = response.since_ms {
            let text = format!(
                "the audit trail is complete only since {}, so older sandboxes, clients and \
                 webhooks may be missing",
                absolute(since_ms)
            );
            page.line(Cell::new(text, Tone::Warn));
        }
        page.line(format!(
            "if {name} was an editor or admin, replace the API keys that they could read; {} shows \
             what they did",
            hint!("audit --who {}", format!("{CALLER_PREFIX}{name}"))
        ));
    }
}

/// What the removed person had to do with an object, and the command that ends their access to it.
fn describe(leftover: &v1::Leftover) -> (&'static str, Suggestion) {
    let target = hints::target().in_workspace(&leftover.workspace);
    let name = &leftover.name;
    let (relation, command) = match (leftover.kind.as_str(), leftover.created) {
        ("person", true) => return ("added by", hint!("person remove {}", name)),
        ("person", false) => {
            return ("token made by", hint!("person update {} --out FILE", name));
        }
        ("sandbox", true) => ("created by", suggest!("sandbox delete {}", name)),
        ("sandbox", false) => ("token given to", suggest!("sandbox revoke {}", name)),
        ("client", true) => ("created by", suggest!("client delete {}", name)),
        ("client", false) => ("changed by", suggest!("client delete {}", name)),
        (_, true) => ("created by", suggest!("webhook delete {}", name)),
        (_, false) => ("changed by", suggest!("webhook delete {}", name)),
    };
    (relation, target.aim(command))
}

/// Says why a person's token does not work, and what makes it work again.
fn explain_state(person: &v1::Person, page: &mut Page) {
    let name = &person.name;
    let text = match person.state.as_str() {
        "suspended" => format!(
            "{name} is suspended since a restore; if they still should have these roles, run {}",
            hint!("person update {} --resume", name)
        ),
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
        "not applied yet by {}: a replica that is cut off allows the previous access for up to its \
         max_staleness (5m by default); {} shows its state",
        names.join(", "),
        hint!("cluster status")
    );
    page.line(Cell::new(text, Tone::Warn));
}

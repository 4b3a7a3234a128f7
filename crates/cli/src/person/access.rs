//! `evermint access`: lists the logins that are suspended or end soon, and resumes suspended ones.

use anyhow::Result;
use clap::Subcommand;
use evermint_core::suggest;
use evermint_proto::v1;
use evermint_report::page::Page;
use evermint_report::words::counted;
use tonic::Code;

use crate::common::all_pages;
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::out::Render;
use crate::doctor::view::CheckResults;

pub const EXAMPLES: &str = "\
A restore suspends every person, client, sandbox and webhook. Removing a person suspends those whose
secrets they hold. Only admins can list and resume them.

Examples:
  evermint access list
  evermint access resume --all
  evermint access resume client/team/ci person/alice";

/// The most objects that `doctor` names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// List what is suspended, what a former colleague can still use, and what ends within a week.
    #[command(visible_alias = "ls")]
    List,
    /// Let the secrets of suspended objects work again.
    Resume {
        /// An object as `access list` shows it. A former holder's copy of its secret works again too.
        #[arg(value_name = "OBJECT", required_unless_present = "all")]
        objects: Vec<String>,
        /// Resume everything that a restore has suspended, unless it has a former holder.
        #[arg(long, conflicts_with = "objects")]
        all: bool,
    },
}

impl AccessCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        match self {
            Self::List => {
                let entries = all_pages(client, page_after, |p| (p.entries, p.next_page_token));
                client.out.show(&v1::ListAccessResponse {
                    entries: entries.await?,
                    next_page_token: String::new(),
                })
            }
            Self::Resume { objects, all } => {
                let request = v1::ResumeAccessRequest { objects, all };
                client
                    .out
                    .show(&client.gateways.write_again(request).await?)
            }
        }
    }
}

fn page_after(page_token: String) -> v1::ListAccessRequest {
    v1::ListAccessRequest {
        page_size: 1_000,
        page_token,
    }
}

/// Adds the findings of `doctor`, which only an admin gets.
pub async fn check(client: &ClientContext, findings: &mut CheckResults) {
    let listed = client
        .gateways
        .read_unless(Code::PermissionDenied, page_after(String::new()));
    let Ok(Some(listed)) = listed.await else {
        return;
    };

    for entry in listed.entries.iter().take(NAMED_MAX) {
        let finding = match entry.state.as_str() {
            "ending" => "has a login that ends within a week".to_owned(),
            "undecided" => format!(
                "can still be used by {}",
                entry.former_holders.join(" and ")
            ),
            _ => "is suspended".to_owned(),
        };
        findings.warning(
            "access",
            format!("{} {finding}", entry.object),
            &remedy(entry),
        );
    }
    if listed.entries.len() > NAMED_MAX {
        let remedy = format!("{} shows all", hint!("access list"));
        findings.warning("access", "further logins need attention", &remedy);
    }
}

/// What an admin does next about an object.
pub(super) fn remedy(entry: &v1::AccessEntry) -> String {
    let name = &entry.name;
    let replace = match entry.kind.as_str() {
        "person" => suggest!("person update {} --out FILE", name),
        "client" => suggest!("client rotate {} --grace 0", name),
        "sandbox" => suggest!("sandbox revoke {}", name),
        _ => suggest!(
            "webhook update {} --url URL --rotate-secret --grace 0s",
            name
        ),
    };
    let extend = match entry.kind.as_str() {
        "person" => suggest!("person update {} --ttl 90d", name),
        "client" => suggest!("client update {} --ttl 90d", name),
        _ => suggest!("sandbox token {} --out FILE", name),
    };
    let target = hints::target().in_workspace(&entry.workspace);

    match entry.state.as_str() {
        "ending" => format!("renew it with {}", target.aim(extend)),
        "restored" => format!(
            "if it is still wanted, run {}",
            hint!("access resume {}", entry.object)
        ),
        _ => format!(
            "delete it, or replace its secret with {}",
            target.aim(replace)
        ),
    }
}

impl Render for v1::ListAccessResponse {
    fn render(&self, page: &mut Page) {
        let empty = "nothing is suspended, and no login ends within a week";
        page.table(&self.entries, empty, |entry, page| {
            vec![
                ("OBJECT", entry.object.as_str().into()),
                ("STATE", entry.state.as_str().into()),
                ("FORMER HOLDERS", entry.former_holders.join(", ").into()),
                ("ENDS", page.end(entry.ends_at_ms)),
            ]
        });

        let (restored, others): (Vec<_>, Vec<_>) =
            self.entries.iter().partition(|e| e.state == "restored");
        for entry in others {
            page.line(format!("{}: {}", entry.object, remedy(entry)));
        }
        if !restored.is_empty() {
            page.line(format!(
                "first delete what the old cluster no longer had; then {} resumes the restored objects",
                hint!("access resume --all")
            ));
        }
    }
}

impl Render for v1::ResumeAccessResponse {
    fn render(&self, page: &mut Page) {
        let count = |n: u64| counted(n.try_into().unwrap_or(usize::MAX), "object", "objects");
        page.line(format!("{} resumed", count(self.resumed)));
        if self.still_suspended > 0 {
            let list = hint!("access list");
            page.line(format!(
                "{} still suspended; {list} shows why",
                count(self.still_suspended)
            ));
        }
    }
}

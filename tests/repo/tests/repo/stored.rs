//! Asks for the feature level of each new field or variant that a replica may store.
//!
//! An older replica drops a field that it does not know, and cannot decode an unknown variant.
//! Neither shows in a test whose replicas all run the same build.

use std::collections::BTreeSet;

use crate::sources;

/// The crates whose types go into the log, the state and the journal.
const CRATES: [&str; 5] = ["actors", "core", "protocol", "replica", "seal"];

const LIST: &str = include_str!("../../stored-fields.txt");
const FEATURES: &str = include_str!("../../../../crates/core/src/stored/version.rs");

#[test]
fn each_stored_field_is_listed_with_its_feature() {
    let mut declared = BTreeSet::new();
    for (path, text) in sources::all() {
        let path = path.to_string_lossy();
        if CRATES
            .iter()
            .any(|name| path.contains(&format!("crates/{name}/src/")))
        {
            declared.extend(decoded_members(&text));
        }
    }

    let listed = listed_members();
    let new: Vec<_> = declared.difference(&listed).collect();
    assert!(
        new.is_empty(),
        "older replicas do not know {new:?}. Add a `Feature` at the newest level, require it \
         in command/features.rs or wherever the value is set, and add a section for it to \
         tests/repo/stored-fields.txt"
    );
    let gone: Vec<_> = listed.difference(&declared).collect();
    assert!(
        gone.is_empty(),
        "stored data may contain {gone:?}. If it still opens, update tests/repo/stored-fields.txt"
    );
}

#[test]
fn fields_and_variants_are_found_only_in_types_that_are_decoded() {
    let source = "\
#[derive(
    Clone, Deserialize,
)]
pub(crate) enum Phase<T> {
    /// Comment: text.
    Idle,
    #[serde(
        default,
    )]
    Busy { since: u64, by: id::Replica },
    Done {
        result: T,
    },
}
#[derive(Deserialize)]
struct Id(u64);
struct Local {
    pub cache: u64,
}
#[derive(Deserialize)]
struct Ticket {
    pub(crate) id: Id,
}";
    assert_eq!(
        decoded_members(source).join(" "),
        "Phase.Idle Phase.Busy Phase.Busy.since Phase.Busy.by Phase.Done Phase.Done.result Ticket.id"
    );
}

fn listed_members() -> BTreeSet<String> {
    let mut members = BTreeSet::new();
    for line in LIST.lines().filter(|line| !line.starts_with('#')) {
        if let Some(section) = line.strip_prefix('[') {
            let name = section.trim_end_matches(']');
            let is_feature = FEATURES.contains(&format!("\n    {name},\n"));
            assert!(
                is_feature || ["0.1.11", "not replicated"].contains(&name),
                "there is no feature {name}"
            );
        } else if let Some((owner, names)) = line.split_once(": ") {
            members.extend(names.split(' ').map(|name| format!("{owner}.{name}")));
        }
    }
    members
}

/// The fields and variants of the top-level types that derive `Deserialize`, as `Type.name`. This
/// relies on the layout that rustfmt gives them.
fn decoded_members(source: &str) -> Vec<String> {
    let mut members = Vec::new();
    for item in format!("\n{source}").split("\n#[derive(").skip(1) {
        let (derives, rest) = item.split_once(")]").unwrap();
        let mut lines = rest
            .lines()
            .skip_while(|line| !line.starts_with(char::is_alphabetic));
        let Some(head) = lines.next().filter(|head| head.ends_with('{')) else {
            continue;
        };
        if !derives.contains("Deserialize") {
            continue;
        }

        let mut words = head
            .split(' ')
            .skip_while(|word| !["struct", "enum"].contains(word));
        let owner = identifier(words.nth(1).unwrap());
        let mut prefix = owner.to_owned();
        for line in lines.take_while(|line| *line != "}") {
            if line.trim_start().starts_with(['/', '#']) {
                continue;
            }

            let member = line.strip_prefix("    ").unwrap_or_default();
            if member.starts_with(char::is_uppercase) {
                prefix = format!("{owner}.{}", identifier(member));
                members.push(prefix.clone());
            }
            let fields = line.split(' ').filter_map(|word| word.strip_suffix(':'));
            members.extend(fields.map(|field| format!("{prefix}.{field}")));
        }
    }
    members
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric()).next().unwrap()
}

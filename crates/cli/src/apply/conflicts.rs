//! Problems that no single object shows. The cluster sees only one batch at a time, and no file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use evermint_proto::v1;
use evermint_proto::v1::resource_result::Action;

use super::files::{Files, Kind, ObjectName};

/// What a run would do with each object.
pub(super) type Results<'f> = BTreeMap<&'f ObjectName, v1::ResourceResult>;

/// How many more objects each workspace may hold, by workspace and kind.
pub(super) type Room = BTreeMap<String, BTreeMap<String, u32>>;

/// Single-use refresh tokens that a run would give to a second credential, as an anchor or a copied block does.
pub(super) fn shared_grants(files: &Files, plan: &Results<'_>) -> Vec<String> {
    let (mut holders, mut problems) = (BTreeMap::new(), Vec::new());
    for (name, result) in plan {
        let is_stored = result.action() == Action::Unchanged;
        for hash in &result.grant_hashes {
            if let Some((other, was_stored)) = holders.insert(hash, (name, is_stored))
                && !(is_stored && was_stored)
            {
                problems.push(format!(
                    "{}: {name}: its refresh token is also that of {other}, and a second use may \
                     revoke the grant; authorize once for each, or set replay_policy: reusable if \
                     the issuer does not rotate it",
                    files.objects[*name].place("")
                ));
            }
        }
    }
    problems
}

/// Names that two declarations claim: providers and connectors share them, and a renamed provider gives its name up.
pub(super) fn shared_names(files: &Files, plan: &Results<'_>) -> Vec<String> {
    let (mut problems, mut former_names) = (Vec::new(), BTreeSet::new());
    for (name, declared) in &files.objects {
        let claimed = if name.kind == Kind::Connector {
            Some(name.name.as_str())
        } else {
            declared.renamed_from()
        };
        let Some(other) = claimed.map(|claimed| name.sibling(Kind::Provider, claimed)) else {
            continue;
        };
        if plan
            .get(name)
            .is_some_and(|result| result.action() != Action::Unchanged)
            && (files.objects.contains_key(&other) || !former_names.insert(other.clone()))
        {
            problems.push(format!(
                "{}: {name}: another declaration has the name {} too",
                declared.place(""),
                other.name
            ));
        }
    }
    let users = files
        .objects
        .iter()
        .filter(|(name, _)| name.kind > Kind::Connector && !former_names.is_empty());
    for (name, declared) in users {
        for used in name.sources(&declared.resource()) {
            if former_names.contains(&used)
                && !files
                    .objects
                    .contains_key(&used.sibling(Kind::Connector, &used.name))
            {
                problems.push(format!(
                    "{}: {name}: {used} is renamed; use its new name",
                    declared.place("")
                ));
            }
        }
    }
    problems
}

/// Empty lists that would lift a stored restriction, as a template with a missing value writes them.
pub(super) fn lifted_by_blanks(files: &Files, plan: &Results<'_>) -> Vec<String> {
    let changes = plan
        .iter()
        .flat_map(|(name, result)| result.changes.iter().map(move |change| (*name, change)));
    let lifted = changes
        .filter(|(_, change)| change.widens)
        .filter_map(|(name, change)| {
            let (declared, field) = (&files.objects[name], change.field.rsplit('.').next()?);
            let key = if name.kind == Kind::Sandbox {
                field.trim_end_matches("_rules")
            } else {
                field
            };
            (key != "rules" && declared.has_empty_list(key)).then(|| {
                format!(
                    "{}: {name}: {key} is empty, which would lift a restriction; fill it in, or \
                     leave it out",
                    declared.place(key)
                )
            })
        });
    lifted.collect()
}

/// The first new object of each kind for which its workspace has no room.
pub(super) fn beyond_quotas(files: &Files, plan: &Results<'_>, room: &Room) -> Vec<String> {
    let new: Vec<_> = created(plan).collect();
    let kinds = new.chunk_by(|a, b| (&a.workspace, a.kind) == (&b.workspace, b.kind));
    let problems = kinds.filter_map(|names| {
        let free = *room
            .get(&names[0].workspace)?
            .get(&names[0].kind.to_string())?;
        let name = *names.get(free as usize)?;
        Some(format!(
            "{}: {name}: the files add {} of this kind, and the workspace has room for {free}; \
             use another workspace, or have the limit raised",
            files.objects[name].place(""),
            names.len()
        ))
    });
    problems.collect()
}

/// Files that cannot take the secret of a new client, which is generated only once.
pub(super) fn secret_files(files: &Files, plan: &Results<'_>) -> Vec<String> {
    let mut users: BTreeMap<PathBuf, Vec<&ObjectName>> = BTreeMap::new();
    for (name, declared) in &files.objects {
        if let Some(path) = &declared.secret_file {
            users.entry(absolute(path)).or_default().push(name);
        }
    }
    let problems = created(plan).filter_map(|name| {
        let declared = &files.objects[name];
        let path = absolute(declared.secret_file.as_ref()?);
        let problem = match users[&path].iter().find(|other| **other != name) {
            Some(other) => format!("is also that of {other}"),
            None => format!("cannot be written: {}", prepare(&path).err()?),
        };
        Some(format!(
            "{}: {name}: secret_file {problem}",
            declared.place("secret_file")
        ))
    });
    problems.collect()
}

fn created<'f>(plan: &Results<'f>) -> impl Iterator<Item = &'f ObjectName> {
    let new = plan.iter().filter(|(_, r)| r.action() == Action::Create);
    new.map(|(name, _)| *name)
}

fn absolute(path: &Path) -> PathBuf {
    let dir = path.parent().and_then(|dir| dir.canonicalize().ok());
    dir.zip(path.file_name())
        .map_or_else(|| path.to_owned(), |(dir, name)| dir.join(name))
}

/// Creates the directory of a file, and checks that it takes new files.
fn prepare(path: &Path) -> std::io::Result<()> {
    let dir = path.parent().filter(|_| !path.is_dir());
    let dir = dir.ok_or(std::io::ErrorKind::IsADirectory)?;
    std::fs::create_dir_all(dir)?;
    tempfile::tempfile_in(dir).map(drop)
}

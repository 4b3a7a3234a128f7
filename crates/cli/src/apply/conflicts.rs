//! Checks that span several declared objects.
//!
//! The cluster cannot make them, because it sees only one batch of objects at a time and does not
//! know the files. Each check returns one message per problem, beginning with the file and line of
//! the object.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use evermint_process::exit::in_one_line;
use evermint_proto::v1;
use evermint_proto::v1::resource_result::Action;

use super::files::{Files, Kind, ObjectName};
use crate::common::output_file::{Content, Inputs, OutputFile, comparable_path, directory};

/// What a run would do with each object.
pub(super) type Results<'f> = BTreeMap<&'f ObjectName, v1::ResourceResult>;

/// How many more objects each workspace may hold, by workspace and kind.
pub(super) type Room = BTreeMap<String, BTreeMap<String, u32>>;

/// Finds single-use refresh tokens that would be given to a second credential, for example through
/// a YAML anchor or a copied block. A pair that the cluster already stores unchanged is not
/// reported.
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

/// Finds names that two declarations claim, and references to the old name of a renamed provider.
///
/// Providers and connectors share one namespace, and `renamed_from` claims the old name.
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

    // Kinds are ordered by dependency, so only those after `Connector` can refer to a provider.
    let dependents = files
        .objects
        .iter()
        .filter(|(name, _)| name.kind > Kind::Connector && !former_names.is_empty());
    for (name, declared) in dependents {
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

/// Finds empty lists that would lift a stored restriction. A template with a missing value produces
/// such lists.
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

/// Finds the first new object of each kind that would exceed the quota of its workspace.
pub(super) fn beyond_quotas(files: &Files, plan: &Results<'_>, room: &Room) -> Vec<String> {
    let new: Vec<_> = new_objects(plan).collect();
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

/// Returns the `secret_file` of each new object, or the problems of those that must not or cannot be
/// written. This has to be known in advance, because the cluster returns a generated secret only
/// once.
pub(super) fn secret_files<'f>(
    files: &Files,
    plan: &Results<'f>,
    inputs: &Inputs,
) -> Result<BTreeMap<&'f ObjectName, OutputFile>, Vec<String>> {
    let mut dependents: BTreeMap<PathBuf, Vec<&ObjectName>> = BTreeMap::new();
    for (name, declared) in &files.objects {
        if let Some(path) = &declared.secret_file {
            dependents
                .entry(comparable_path(path))
                .or_default()
                .push(name);
        }
    }

    let mut outputs = BTreeMap::new();
    let mut problems = Vec::new();
    for name in new_objects(plan) {
        let declared = &files.objects[name];
        let Some(path) = &declared.secret_file else {
            continue;
        };

        let mut users = dependents.get(&comparable_path(path)).into_iter().flatten();
        let output = match users.find(|other| **other != name) {
            Some(other) => Err(format!("is also that of {other}")),
            None => prepare_file(path, inputs)
                .map_err(|error| format!("cannot be written: {}", in_one_line(&error))),
        };
        match output {
            Ok(output) => {
                outputs.insert(name, output);
            }
            Err(problem) => problems.push(format!(
                "{}: {name}: secret_file {problem}",
                declared.place("secret_file")
            )),
        }
    }
    if problems.is_empty() {
        Ok(outputs)
    } else {
        Err(problems)
    }
}

fn new_objects<'f>(plan: &Results<'f>) -> impl Iterator<Item = &'f ObjectName> {
    let new = plan.iter().filter(|(_, r)| r.action() == Action::Create);
    new.map(|(name, _)| *name)
}

fn prepare_file(path: &Path, inputs: &Inputs) -> anyhow::Result<OutputFile> {
    let dir = directory(path);
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    OutputFile::new(path, Content::Secret, inputs)
}

//! `--prune`: deletes the objects of a set that its files do not declare any more, within the
//! workspaces of the run.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};

use evermint_proto::v1;
use tonic::Code;

use super::export;
use super::files::{Files, Kind, ObjectName, refusal};
use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::prompt::ProgressLine;

/// The number of deletions that are in flight at the same time.
const CONCURRENT_DELETIONS: usize = 64;

/// The objects to delete, each with whether it has a grant.
pub(super) type Obsolete = BTreeMap<ObjectName, bool>;

/// The objects that the cluster has.
type Stored = BTreeMap<ObjectName, v1::ExportedResource>;

/// What `--prune` does with the objects of a set that no file declares.
#[derive(Default)]
pub(super) struct Pruning {
    pub(super) obsolete: Obsolete,
    /// The obsolete routes whose provider stays, each with the name of that provider.
    pub(super) routes: Vec<(ObjectName, String)>,
    /// Warnings about the objects that are outside the workspaces of this run.
    pub(super) left_alone: Vec<String>,
}

/// Finds the objects to delete. Fails if one of them is still needed.
pub(super) async fn plan(files: &Files, set: &str, client: &ClientContext) -> Result<Pruning> {
    if files.workspaces.is_empty() {
        let problem =
            "the input declares nothing; to prune all objects of the set, write `providers: []`";
        return Err(refusal(&[problem.to_owned()]));
    }

    // Workspaces in which the set has objects, but which the files of this run do not list, are
    // never pruned.
    let stored = read_stored_objects(files, client).await?;
    let other_workspaces: BTreeSet<&str> = stored
        .values()
        .filter(|stored| stored.set == set && !files.workspaces.contains(&stored.workspace))
        .map(|stored| stored.workspace.as_str())
        .filter(|workspace| !workspace.is_empty())
        .collect();

    // A renamed object is still stored under its old name, which must not be deleted.
    let new = files
        .objects
        .iter()
        .filter(|(name, _)| !stored.contains_key(*name));
    let renamed: BTreeSet<_> = new
        .filter_map(|(name, declared)| Some(name.sibling(name.kind, declared.renamed_from()?)))
        .collect();
    let is_obsolete = |name: &ObjectName, stored: &v1::ExportedResource| {
        // The files for another workspace may declare a profile of the platform.
        let is_covered = files.workspaces.contains(&name.workspace)
            || (name.kind == Kind::PlatformProfile && other_workspaces.is_empty());
        is_covered
            && !renamed.contains(name)
            && stored.set == set
            && !files.objects.contains_key(name)
    };
    let obsolete = stored
        .iter()
        .filter(|(name, stored)| is_obsolete(name, stored));
    let obsolete: Obsolete = obsolete
        .map(|(name, stored)| (name.clone(), stored.has_grant))
        .collect();

    let problems = reasons_to_refuse(files, &stored, &obsolete);
    if !problems.is_empty() {
        return Err(refusal(&problems));
    }

    Ok(Pruning {
        left_alone: left_alone_warnings(files, set, &stored, &obsolete, &renamed),
        routes: routes_of_kept_providers(&stored, &obsolete),
        obsolete,
    })
}

fn routes_of_kept_providers(stored: &Stored, obsolete: &Obsolete) -> Vec<(ObjectName, String)> {
    let routes = obsolete.keys().filter_map(|name| {
        let resource = stored[name].resource.as_ref()?;
        let provider = resource.route.as_ref()?.provider.clone();
        let sources = name.sources(resource);
        let stays = !sources.iter().any(|source| obsolete.contains_key(source));
        stays.then(|| (name.clone(), provider))
    });
    routes.collect()
}

/// Why the obsolete objects must not be deleted; empty if they may.
fn reasons_to_refuse(files: &Files, stored: &Stored, obsolete: &Obsolete) -> Vec<String> {
    let others = stored
        .iter()
        .filter(|(name, _)| !files.objects.contains_key(*name) && !obsolete.contains_key(*name));
    let others = others.filter_map(|(name, stored)| Some((name, stored.resource.clone()?)));
    let declared = files
        .objects
        .iter()
        .map(|(name, declared)| (name, declared.resource()));

    // An empty file is more likely a failed template than a request to delete its objects.
    let blank = files.blank.iter().filter(|_| !obsolete.is_empty());
    let mut problems: Vec<_> = blank
        .map(|file| {
            format!(
                "{} is empty, and --prune would delete objects; fill it in, or remove it",
                file.display()
            )
        })
        .collect();

    let connected = obsolete
        .iter()
        .filter(|(name, has_grant)| name.kind == Kind::Connector && **has_grant);
    problems.extend(connected.map(|(name, _)| {
        format!(
            "{name} has users, which --prune never deletes; use {}",
            hint!(
                "connector delete {} --delete-connections --workspace {}",
                name.name,
                name.workspace
            )
        )
    }));

    // No object that stays, declared or not, may use an obsolete one.
    for (dependent, resource) in declared.chain(others) {
        let types = resource
            .provider
            .iter()
            .map(|p| &p.r#type)
            .chain(resource.connector.iter().map(|c| &c.r#type));
        let profiles = types.flat_map(|kind| {
            let platform_profile = ObjectName {
                workspace: String::new(),
                ..dependent.sibling(Kind::PlatformProfile, kind)
            };
            [dependent.sibling(Kind::Profile, kind), platform_profile]
        });
        for needed in dependent
            .sources(&resource)
            .into_iter()
            .chain(profiles)
            .filter(|name| obsolete.contains_key(name))
        {
            let place = files
                .objects
                .get(dependent)
                .map(|declared| declared.place("") + ": ");
            problems.push(format!(
                "{}{dependent} uses {needed}, which --prune would delete",
                place.unwrap_or_default()
            ));
        }
    }

    problems
}

/// One warning per workspace with objects of the set that this run neither declares nor deletes.
fn left_alone_warnings(
    files: &Files,
    set: &str,
    stored: &Stored,
    obsolete: &Obsolete,
    renamed: &BTreeSet<ObjectName>,
) -> Vec<String> {
    let mut kept: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, object) in stored {
        let is_handled = files.objects.contains_key(name)
            || obsolete.contains_key(name)
            || renamed.contains(name);
        if object.set == set && !is_handled {
            kept.entry(&name.workspace)
                .or_default()
                .push(name.to_string());
        }
    }
    let left_alone = kept.iter().map(|(workspace, names)| {
        let names = names.join(", ");
        let place = if workspace.is_empty() {
            "platform"
        } else {
            workspace
        };
        format!(
            "the set also has objects that this run does not prune: {place} ({names}); \
             to delete them, declare their workspace with `providers: []`"
        )
    });

    left_alone.collect()
}

/// Reads the objects of all workspaces if the caller may, because any workspace can use a profile
/// of the platform. Otherwise it reads only the workspaces that the files list.
async fn read_stored_objects(files: &Files, client: &ClientContext) -> Result<Stored> {
    let all = v1::ExportResourcesRequest {
        all_workspaces: true,
        page_size: 1,
        ..Default::default()
    };
    let mut stored = Vec::new();
    if client
        .gateways
        .read_unless(Code::PermissionDenied, all)
        .await?
        .is_some()
    {
        stored = export::list(None, client).await?;
    } else {
        for workspace in &files.workspaces {
            let workspace = if workspace.is_empty() {
                &client.workspace
            } else {
                workspace
            };
            stored.extend(export::list(Some(workspace), client).await?);
        }
    }
    let named = stored.into_iter().filter_map(|stored| {
        let name = ObjectName {
            workspace: stored.workspace.clone(),
            kind: stored.kind.parse().ok()?,
            name: stored.name.clone(),
        };
        Some((name, stored))
    });
    Ok(named.collect())
}

/// Deletes the objects, each before those that it uses. Calls `done` for every object that was
/// deleted.
pub(super) async fn execute<'o>(
    obsolete: &'o Obsolete,
    client: &ClientContext,
    mut done: impl FnMut(&'o ObjectName),
) -> Result<()> {
    let mut names: Vec<_> = obsolete.keys().collect();
    names.sort_by_key(|name| std::cmp::Reverse(name.kind));
    let (mut line, mut count) = (ProgressLine::default(), 0);
    for batch in names
        .chunk_by(|a, b| a.kind == b.kind)
        .flat_map(|kind| kind.chunks(CONCURRENT_DELETIONS))
    {
        line.bar("deleting", count, names.len());
        let results =
            futures::future::join_all(batch.iter().map(|name| delete(name, client))).await;

        // Report all deletions of the batch that succeeded before returning the first error.
        for (name, _) in batch
            .iter()
            .zip(&results)
            .filter(|(_, result)| result.is_ok())
        {
            done(name);
        }
        for (name, result) in batch.iter().zip(results) {
            result.with_context(|| format!("cannot delete {name}"))?;
        }
        count += batch.len();
    }
    Ok(())
}

async fn delete(object: &ObjectName, client: &ClientContext) -> Result<()> {
    let (workspace, name, gateways) = (
        object.workspace.clone(),
        object.name.clone(),
        &client.gateways,
    );
    match object.kind {
        Kind::PlatformProfile | Kind::Profile => {
            let platform = object.kind == Kind::PlatformProfile;
            gateways
                .write_again(v1::DeleteProfileRequest {
                    workspace,
                    platform,
                    id: name,
                })
                .await?;
        }
        Kind::Provider => {
            gateways
                .write_again(v1::DeleteProviderRequest {
                    workspace,
                    name,
                    revoke: false,
                })
                .await?;
        }
        Kind::Connector => {
            gateways
                .write_again(v1::DeleteConnectorRequest {
                    workspace,
                    name,
                    ..Default::default()
                })
                .await?;
        }
        Kind::Webhook => {
            gateways
                .write_again(v1::DeleteWebhookRequest { workspace, name })
                .await?;
        }
        Kind::Route => {
            gateways
                .write_again(v1::DeleteRouteRequest { workspace, name })
                .await?;
        }
        Kind::Sandbox => {
            gateways
                .write_again(v1::DeleteSandboxRequest { workspace, name })
                .await?;
        }
        Kind::Client => {
            gateways
                .write_again(v1::DeleteClientRequest { workspace, name })
                .await?;
        }
    }
    Ok(())
}

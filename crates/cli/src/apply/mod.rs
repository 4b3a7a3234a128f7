//! `evermint apply`, `diff` and `export`: manage the objects of a cluster as YAML files.
//!
//! A run of `apply` has four steps. It reads the files (`files`), lets the cluster check every
//! object in a dry run (`send`), applies the changes, and with `--prune` deletes what the files no
//! longer declare (`prune`). `diff` stops after the dry run. Both report the effects of the whole
//! run on keys and routes (`comparison`).
//!
//! The cluster records the *set* of each applied object: a name for the files that manage it.
//! `--prune` deletes only objects of the same set.

mod comparison;
mod conflicts;
pub mod export;
mod files;
mod format;
mod local_logins;
mod prune;
mod request;
mod schema;
mod schema_types;
mod secrets;
mod send;
mod view;
mod wait;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use evermint_core::secret::Secret;
use evermint_process::duration::Time;
use evermint_process::exit::NO_OUTCOME;
use evermint_process::exit::{success_if, usage};
use evermint_process::stdio::{self, note};
use evermint_proto::v1;
use evermint_proto::v1::resource_result::Action;

use self::files::{Files, Kind, ObjectName};
use self::prune::Obsolete;
use self::prune::Pruning;
use self::send::{Sender, is_change};
use self::view::{Changed, Effect, Report};
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::output_file::OutputFile;
use crate::common::prompt::confirm;
use crate::provider::consent::{ConsentArgs, is_without_grant};

pub const EXAMPLES: &str = "\
Everything is checked before anything is changed. A second run changes nothing, and never touches a grant.

Examples:
  evermint diff -f evermint.yaml
  evermint apply -f evermint.yaml
  evermint apply -f platform/ --prune --wait
  evermint apply --schema > evermint.schema.json

`diff` exits with 1 if there is a difference, and with 2 if it cannot tell.";

/// Longest name of a set in bytes.
const SET_MAX: usize = 256;

#[derive(Args, Debug)]
pub struct DiffArgs {
    /// A YAML file, a directory of them, or - for standard input (repeatable).
    #[arg(long, short = 'f', required = true, value_name = "FILE|DIR")]
    file: Vec<PathBuf>,
    /// Also delete objects that belong to this set but are no longer in its files. The set needs a
    /// name. Only affects workspaces that the files list.
    #[arg(long)]
    prune: bool,
    /// Name of the set of objects that these files manage, for --prune. Default: their `set` field,
    /// or else their absolute paths.
    #[arg(long, value_name = "NAME")]
    set: Option<String>,
    /// Move declared objects that belong to another set, or to none, into this one.
    #[arg(long)]
    adopt: bool,
}

#[derive(Args, Debug)]
pub struct ApplyArgs {
    #[command(flatten)]
    files: Option<DiffArgs>,
    /// Do not ask before a grant is deleted.
    #[arg(long, short = 'y')]
    yes: bool,
    /// Check new providers with their issuers, and wait up to TIME until each declared credential
    /// has a token (default 60s). The exit code is 1 if a mint fails, and 3 if there is no outcome
    /// in time.
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "60s")]
    wait: Option<Time>,
    /// Print the JSON Schema of the files, for editors.
    #[arg(long, conflicts_with = "file")]
    schema: bool,
}

impl DiffArgs {
    /// Reads the files, and finds their set and the objects to delete.
    async fn prepare(&self, client: &ClientContext) -> Result<(Files, String, Pruning)> {
        let files = Files::read(&self.file, &client.workspace)?;
        let named = self
            .set
            .clone()
            .or_else(|| files.set.clone())
            .filter(|set| !set.is_empty());

        // The pipelines of two teams can check out their files at the same path.
        let pruning = match (self.prune, &named) {
            (false, _) => Pruning::default(),
            (true, Some(set)) => prune::plan(&files, set, client).await?,
            (true, None) => {
                return Err(usage(
                    "--prune needs a named set: add --set NAME, or the field `set` in a file. If \
                     the files were applied without a name, also add --adopt once",
                ));
            }
        };
        let set = named.unwrap_or_else(|| default_set_name(&self.file));
        Ok((files, set, pruning))
    }

    /// Shows what `apply` would change.
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        // Exit code 1 means that there is a difference, so all errors become usage errors, which
        // exit with 2.
        let report = self
            .compare(client)
            .await
            .map_err(|error| usage(evermint_process::exit::in_one_line(&error)))?;
        client.out.show(&report)?;
        Ok(success_if(report.changes.is_empty()))
    }

    async fn compare(&self, client: &ClientContext) -> Result<Report> {
        let (files, set, pruning) = self.prepare(client).await?;
        let sender = Sender {
            files: &files,
            set: &set,
            adopt: self.adopt,
            check: false,
            client,
        };
        let mut plan = sender.plan().await?;
        let destinations = comparison::compare(&sender, &mut plan, &pruning).await?;

        let mut changes: Vec<_> = plan
            .iter()
            .filter_map(|(name, result)| describe_change(name, result.action(), result))
            .collect();
        let warnings = print_warnings(&files, &plan, pruning.left_alone);
        let unchanged = plan.len() - changes.len();
        let obsolete = pruning.obsolete;
        changes.extend(
            obsolete
                .keys()
                .map(|name| describe_deletion(name, &obsolete)),
        );
        if let Some(destinations) = destinations {
            destinations.show_in(&mut changes);
        }

        Ok(Report {
            set,
            applied: false,
            warnings,
            changes,
            unchanged,
        })
    }
}

impl ApplyArgs {
    /// Makes the cluster match the files.
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        let args = match self.files {
            Some(args) if !self.schema => args,
            _ => {
                stdio::write(&format!("{:#}\n", *schema::SCHEMA))?;
                return Ok(ExitCode::SUCCESS);
            }
        };

        let (files, set, pruning) = args.prepare(client).await?;
        let sender = Sender {
            files: &files,
            set: &set,
            adopt: args.adopt,
            check: self.wait.is_some(),
            client,
        };
        let mut plan = sender.plan().await?;
        let destinations = comparison::compare(&sender, &mut plan, &pruning).await?;

        let inputs = client.inputs.clone().with(&files.inputs);
        let outputs = conflicts::secret_files(&files, &plan, &inputs)
            .map_err(|problems| files::refusal(&problems))?;
        let warnings = print_warnings(&files, &plan, pruning.left_alone);
        let obsolete = pruning.obsolete;
        confirm_lost_grants(&plan, &obsolete, ConsentArgs { yes: self.yes }, client)?;

        // An error is returned only after the report, so that the operator sees what was changed
        // before it.
        let mut changes = Vec::new();
        let mut has_failed = false;
        let mut result = sender
            .execute(&plan, |name, result| {
                has_failed |= !result.problems.is_empty() && !result.pending;
                changes.extend(describe_applied(
                    name,
                    &plan[name],
                    result,
                    outputs.get(name),
                ));
            })
            .await;
        if result.is_ok() {
            result = prune::execute(&obsolete, client, |name| {
                changes.push(describe_deletion(name, &obsolete))
            })
            .await;
        }

        // A run that has stopped halfway has had only the effects of its single steps.
        if result.is_ok()
            && let Some(destinations) = destinations
        {
            destinations.show_in(&mut changes);
        }

        let unchanged = plan.values().filter(|result| !is_change(result)).count();
        let is_pending = |kind| changes.iter().any(|c| c.pending && c.object.kind == kind);
        let has_pending_provider = is_pending(Kind::Provider) && !has_failed;
        let awaits_connector = self.wait.is_some() && is_pending(Kind::Connector);
        let has_mints = changes
            .iter()
            .any(|c| c.object.kind == Kind::Provider && c.action != Effect::Delete);
        client.out.show(&Report {
            set: set.clone(),
            applied: true,
            warnings,
            changes,
            unchanged,
        })?;

        if has_pending_provider {
            note(
                "apply stopped: a change is pending; run it again when the new material has minted",
            );
            return Ok(ExitCode::from(NO_OUTCOME));
        }
        result.context("apply stopped")?;
        if awaits_connector {
            return Ok(ExitCode::from(NO_OUTCOME));
        }

        if let Some(bound) = self.wait {
            return wait::for_mints(&files, bound, client).await;
        }
        if has_mints {
            let command = match Vec::from_iter(&files.workspaces).as_slice() {
                [workspace] if !workspace.is_empty() => hint!(
                    "provider refresh status --problems --workspace {}",
                    workspace
                ),
                _ => hint!("provider refresh status --problems --all-workspaces"),
            };
            note(&format!(
                "tokens are minted in the background: to see failures, use --wait or {}",
                command
            ));
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Asks before a run deletes a grant, by pruning it or by switching to a strategy that has none.
fn confirm_lost_grants(
    plan: &conflicts::Results<'_>,
    obsolete: &Obsolete,
    consent: ConsentArgs,
    client: &ClientContext,
) -> Result<()> {
    let grants: Vec<_> = obsolete
        .iter()
        .filter(|(_, has_grant)| **has_grant)
        .map(|(name, _)| name.to_string())
        .collect();
    if !grants.is_empty() && !consent.yes {
        note(&format!(
            "--prune deletes the grant of {}",
            grants.join(", ")
        ));
        confirm("Only a new login brings a grant back. Continue?")?;
    }

    for (name, result) in plan {
        let mut strategies = result
            .changes
            .iter()
            .filter(|c| c.field.starts_with("refresh.") && c.field.ends_with(".strategy"));
        if strategies.any(|change| is_without_grant(&change.to) && !is_without_grant(&change.from))
        {
            consent.ask(&format!("the grant of {name}"), client)?;
        }
    }
    Ok(())
}

/// Describes what the cluster did with an object, and saves its secret if it got a new one.
fn describe_applied(
    name: &ObjectName,
    planned: &v1::ResourceResult,
    result: v1::ResourceResult,
    secret_file: Option<&OutputFile>,
) -> Option<Changed> {
    // If a response was lost, the retry finds the change already made, so only the plan describes
    // it.
    let reports_plan = result.action() == Action::Unchanged || result.pending;
    let reported = if reports_plan { planned } else { &result };
    let action = reported.action();

    let mut changed = describe_change(name, action, reported)?;
    changed.pending = result.pending;
    if name.kind.has_secret() && action == Action::Create {
        keep_secret(&mut changed, result, secret_file);
    }
    Some(changed)
}

/// Shows the warnings of a plan, and returns them.
fn print_warnings(
    files: &Files,
    plan: &conflicts::Results<'_>,
    left_alone: Vec<String>,
) -> Vec<String> {
    let all = plan.iter().flat_map(|(name, result)| {
        result
            .warnings
            .iter()
            .map(move |warning| {
                hints::target()
                    .in_workspace(&name.workspace)
                    .complete(warning)
            })
            .map(move |warning| format!("{}: {name}: {warning}", files.objects[*name].place("")))
    });
    all.chain(left_alone)
        .inspect(|warning| note(&format!("warning: {warning}")))
        .collect()
}

/// The report entry for an object that is created or updated; `None` for any other action.
fn describe_change(
    name: &ObjectName,
    action: Action,
    result: &v1::ResourceResult,
) -> Option<Changed> {
    let action = match action {
        Action::Create => Effect::Create,
        Action::Update => Effect::Update,
        _ => return None,
    };
    Some(Changed {
        fields: result.changes.clone(),
        destinations: result.destinations.clone(),
        ..Changed::new(name, action)
    })
}

fn describe_deletion(name: &ObjectName, obsolete: &Obsolete) -> Changed {
    Changed {
        has_grant: obsolete[name],
        ..Changed::new(name, Effect::Delete)
    }
}

/// Writes the secret of a new client or webhook to its file. If there is none, or that fails, the
/// report shows the secret.
fn keep_secret(changed: &mut Changed, result: v1::ResourceResult, file: Option<&OutputFile>) {
    let ObjectName { kind, name, .. } = &changed.object;
    if result.action() != Action::Create {
        return note(&format!(
            "warning: the response for {kind} {name} was lost; if it has a secret, rotate \
             the secret to get a new one"
        ));
    }

    changed.client_id = result.client_id;
    changed.client_secret = result.client_secret;
    let Some(file) = file else { return };
    match file.write(Secret::from(changed.client_secret.clone()).expose()) {
        Ok(()) => {
            changed.client_secret = String::new();
            changed.client_secret_file = Some(file.path().to_owned());
        }
        Err(error) => note(&format!("warning: {error:#}")),
    }
}

/// The name of a set that the operator has not named: the absolute paths of its files, or their
/// digest if that is too long. Empty if a path is not a file or a directory.
fn default_set_name(paths: &[PathBuf]) -> String {
    let absolute = |path: &PathBuf| {
        // Links are not followed: /dev/stdin is another file in each run, and a link to a release
        // stays the same.
        let is_stable = (path.is_file() || path.is_dir())
            && path != Path::new("-")
            && !path.starts_with("/dev");
        if !is_stable {
            return None;
        }

        let dir = std::path::absolute(path).ok()?;
        Some(dir.components().collect::<PathBuf>().display().to_string())
    };

    let mut paths: Vec<_> = paths
        .iter()
        .map(absolute)
        .collect::<Option<_>>()
        .unwrap_or_default();
    paths.sort();
    let set = paths.join(",");
    if set.len() <= SET_MAX {
        set
    } else {
        hex::encode(evermint_core::cluster_ca::sha256(set.as_bytes()))
    }
}

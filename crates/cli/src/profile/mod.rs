//! `evermint provider profile`: manages profiles.

pub mod view;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use evermint_process::exit::{success_if, usage};
use evermint_proto::v1;
use serde_json::json;

use crate::common::context::ClientContext;
use crate::common::delete_all;
use crate::common::hints::note_destinations;
use crate::profile::view::contains;

const EXAMPLES: &str = "\
Examples:
  evermint provider profile export openai > mine.yaml
  evermint provider profile lint mine.yaml
  evermint provider profile import mine.yaml
  cat *.yaml | evermint provider profile import --platform";

#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// List the profiles that the workspace can use, or search them.
    #[command(visible_alias = "ls")]
    List {
        /// Only profiles with this text in their names, description, category, variables or
        /// strategies.
        word: Option<String>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Show a profile.
    #[command(visible_alias = "get")]
    Show {
        /// Its id or an alias.
        id: String,
    },
    /// Write profiles as YAML.
    Export {
        /// Their ids or aliases.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Import profiles from YAML. If one is invalid, none is imported.
    #[command(after_help = EXAMPLES)]
    Import(TextArgs),
    /// Validate profiles in YAML without importing them.
    Lint(TextArgs),
    /// Replace an imported profile.
    Update(ProfileUpdateArgs),
    /// Delete imported profiles.
    #[command(visible_alias = "rm")]
    Delete {
        /// Ids of the profiles to delete.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub struct ScopeArgs {
    /// Use the platform profiles, which all workspaces share.
    #[arg(long)]
    platform: bool,
}

#[derive(Args, Debug)]
pub struct TextArgs {
    /// Files with one or several documents; a directory for its *.yaml and *.yml files; - for
    /// standard input, which is the default.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// More files (repeatable).
    #[arg(long = "file", short = 'f', value_name = "FILE")]
    more: Vec<PathBuf>,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Args, Debug)]
pub struct ProfileUpdateArgs {
    /// A file with one document, whose id selects the profile; - for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Make the change only if the profile is still at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    scope: ScopeArgs,
}

impl ProfileCommand {
    /// Returns the exit code, which is 1 if a profile has an error.
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        match self {
            Self::List { word, scope } => list(&word.unwrap_or_default(), scope, client).await?,
            Self::Show { id } => client.out.show(&one(id, client).await?)?,
            Self::Export { ids } => export(ids, client).await?,
            Self::Import(args) => return import(args, client).await,
            Self::Lint(args) => return lint(args, client).await,
            Self::Update(args) => return update(args, client).await,
            Self::Delete { ids, scope } => delete(ids, scope, client).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn list(word: &str, scope: ScopeArgs, client: &ClientContext) -> Result<()> {
    let request = v1::ListProfilesRequest {
        workspace: client.workspace.clone(),
        platform: scope.platform,
        ..Default::default()
    };
    let mut profiles = client.gateways.read(request).await?.profiles;
    profiles.retain(|profile| contains(profile, word));
    client.out.show(&v1::ListProfilesResponse {
        profiles,
        ..Default::default()
    })
}

/// Returns the profile for an id or alias. If several have that name, this is the one that shadows
/// the others.
async fn one(id: String, client: &ClientContext) -> Result<v1::GetProfileResponse> {
    let request = v1::GetProfileRequest {
        workspace: client.workspace.clone(),
        id,
    };
    client.gateways.read(request).await
}

async fn export(ids: Vec<String>, client: &ClientContext) -> Result<()> {
    let mut documents = Vec::new();
    for id in ids {
        let found = one(id, client).await?.profile;
        documents.push(found.unwrap_or_default().yaml);
    }
    let yaml = documents.join("---\n");
    let result = json!({ "yaml": yaml });
    client.out.show_as(&result, |page| {
        yaml.lines().for_each(|line| page.line(line))
    })
}

async fn import(args: TextArgs, client: &ClientContext) -> Result<ExitCode> {
    let request = v1::ImportProfilesRequest {
        workspace: client.workspace.clone(),
        platform: args.scope.platform,
        texts: read_profile_files(args)?,
    };
    let answer = client.gateways.write(request).await?;
    client.out.show(&answer)?;
    note_destinations(&answer.destinations);
    view::note_hidden_errors(&answer.findings);
    Ok(success_if(answer.imported))
}

async fn lint(args: TextArgs, client: &ClientContext) -> Result<ExitCode> {
    let request = v1::LintProfilesRequest {
        workspace: client.workspace.clone(),
        platform: args.scope.platform,
        texts: read_profile_files(args)?,
    };
    let answer = client.gateways.read(request).await?;
    client.out.show(&answer)?;
    Ok(success_if(answer.valid))
}

async fn update(args: ProfileUpdateArgs, client: &ClientContext) -> Result<ExitCode> {
    let request = v1::UpdateProfileRequest {
        workspace: client.workspace.clone(),
        platform: args.scope.platform,
        text: Some(read_profile_file(&args.file)?),
        expected_version: args.if_version,
    };
    let answer = client.gateways.write(request).await?;
    client.out.show(&answer)?;
    note_destinations(&answer.destinations);
    view::note_hidden_errors(&answer.findings);
    Ok(success_if(answer.updated))
}

async fn delete(ids: Vec<String>, scope: ScopeArgs, client: &ClientContext) -> Result<()> {
    let request = |id| v1::DeleteProfileRequest {
        workspace: client.workspace.clone(),
        platform: scope.platform,
        id,
    };
    delete_all(client, "profile", ids, request, |answer| {
        (answer.deleted, answer.position)
    })
    .await
}

/// Reads the files from the arguments.
fn read_profile_files(args: TextArgs) -> Result<Vec<v1::ProfileText>> {
    let mut named: Vec<PathBuf> = args.files.into_iter().chain(args.more).collect();
    if named.is_empty() {
        if std::io::stdin().is_terminal() {
            return Err(usage("name a file, or - for standard input"));
        }
        named.push(PathBuf::from("-"));
    }
    let mut files = Vec::new();
    for path in named {
        if path.is_dir() {
            files.extend(yaml_files_in(&path)?);
        } else {
            files.push(path);
        }
    }
    files.iter().map(|path| read_profile_file(path)).collect()
}

/// The YAML files of a directory, in order.
fn yaml_files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let reading = || format!("reading {}", directory.display());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(reading)? {
        let path = entry.with_context(reading)?.path();
        if path.extension().is_some_and(|e| e == "yaml" || e == "yml") {
            files.push(path);
        }
    }
    if files.is_empty() {
        let nothing = format!("{} holds no *.yaml or *.yml", directory.display());
        return Err(usage(nothing));
    }
    files.sort();
    Ok(files)
}

/// Reads one file, or standard input for `-`.
fn read_profile_file(path: &Path) -> Result<v1::ProfileText> {
    if path == Path::new("-") {
        let bytes = evermint_files::read_from(std::io::stdin(), evermint_files::TEXT_MAX);
        let yaml = bytes.and_then(|bytes| Ok(evermint_files::decode(&bytes)?));
        let yaml = yaml.context("reading standard input")?.to_string();
        let source = "(standard input)".to_owned();
        return Ok(v1::ProfileText { source, yaml });
    }
    let source = path.display().to_string();
    let yaml = evermint_files::read_text(path, evermint_files::TEXT_MAX);
    let yaml = yaml
        .with_context(|| format!("reading {source}"))?
        .to_string();
    Ok(v1::ProfileText { source, yaml })
}

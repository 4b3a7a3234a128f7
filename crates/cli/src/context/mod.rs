//! `evermint context` and `evermint whoami`.
//!
//! A context stores a cluster's gateways, its CA, the paths of the operator's credentials, and a
//! workspace. `choice` decides how a context combines with flags and variables.

mod choice;
mod given;
mod membership;
pub mod personal;
pub mod prepared;
pub mod replica_list;
mod store;
mod target;
mod view;

use std::path::PathBuf;

use anyhow::Result;
use evermint_core::id::{Name, Workspace};
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
pub use given::GivenOptions;
use replica_list::ListWarning;
use store::{Contexts, StoredContext};

use crate::common::gateways::{ClientArgs, Gateways};

#[derive(clap::Subcommand, Debug)]
pub enum ContextCommand {
    /// Store --gateway, --tls-ca, the paths of your credentials and --workspace under a name.
    /// Options that are not given stay as they are. The first context becomes the current one.
    Set {
        /// Name of the context.
        name: Name,
    },
    /// Choose the context for commands without --context and --gateway.
    Use {
        /// Name of the context.
        name: String,
    },
    /// List the contexts.
    #[command(visible_alias = "ls")]
    List,
    /// Delete a context. The files that it refers to are kept.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the context.
        name: String,
    },
}

impl ContextCommand {
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<()> {
        let is_set = matches!(self, Self::Set { .. });
        let contexts = match self {
            Self::List => Contexts::load(),
            Self::Set { name } => set(name.to_string(), client.clone(), given.clone()).await,
            Self::Use { name } => Contexts::change(|all| {
                all.named(&name)?;
                all.current = Some(name);
                Ok(())
            }),
            Self::Delete { name } => Contexts::change(|all| {
                all.named(&name)?;
                all.contexts.remove(&name);
                all.current.take_if(|current| *current == name);
                Ok(())
            }),
        };
        let mut contexts = contexts?;

        if contexts.current.is_some() && !is_set && given::exported_gateways().is_some() {
            note(
                "warning: EVERMINT_GATEWAY is set, so commands ignore the current context; unset it, or pass --context",
            );
        }
        contexts
            .contexts
            .values_mut()
            .for_each(view::hide_passwords);
        client.output.show(&contexts)
    }
}

/// The directory that holds the contexts.
pub(crate) fn directory() -> Option<PathBuf> {
    Some(store::path()?.parent()?.to_owned())
}

/// The admin token files and client keys of all contexts.
pub(crate) fn login_files() -> Vec<PathBuf> {
    let all = Contexts::load().unwrap_or_default().contexts.into_values();
    all.flat_map(|c| [c.admin_token_file, c.client_key])
        .flatten()
        .collect()
}

async fn set(name: String, mut client: ClientArgs, mut given: GivenOptions) -> Result<Contexts> {
    // Editing one option must not point the context at the cluster in the environment.
    let options = [
        "gateway",
        "workspace",
        "tls_ca",
        "admin_token_file",
        "client_cert",
    ];
    let is_edit = options.iter().any(|option| given.is_flag(option));
    if is_edit && let Some(stored) = Contexts::load()?.contexts.get(&name) {
        client.ignore_competing_variables(stored, &mut given)?;
        client.check_move(&name, stored, &given).await?;
    }
    client.prefer_gateway_flag(&mut given).await?;

    let contexts = Contexts::change(|all| {
        if all.contexts.is_empty() {
            all.current = Some(name.clone());
        }
        if let Some(stored) = all.contexts.remove(&name) {
            client.complete(stored, &given);
        }

        // Checks the URLs and reads the files, without a call.
        Gateways::new(&client)?;
        client.authority()?;
        let workspace = client.workspace.parse::<Workspace>();
        workspace.map_err(|problem| usage(format!("--workspace {problem}")))?;

        all.contexts
            .insert(name.clone(), to_stored_context(&client)?);
        Ok(())
    })?;

    // A context can be set up before its cluster is running, so these calls may fail.
    let gateways = Gateways::new(&client)?;
    let (_, warning) = tokio::join!(
        membership::remember(&client),
        Box::pin(replica_list::check(&gateways, Some(&name)))
    );
    if let Some(ListWarning { finding, remedy }) = warning {
        note(&format!("warning: {finding}; {remedy}"));
    }
    Ok(contexts)
}

/// The options, with paths that are valid in any directory.
fn to_stored_context(client: &ClientArgs) -> Result<StoredContext> {
    let absolute = |path: &Option<PathBuf>| path.as_ref().map(std::path::absolute).transpose();
    Ok(StoredContext {
        gateway: client.gateway.clone(),
        workspace: Some(client.workspace.clone()),
        tls_ca: absolute(&client.tls_ca)?,
        admin_token_file: absolute(&client.admin_token_file)?,
        client_cert: absolute(&client.client_cert)?,
        client_key: absolute(&client.client_key)?,
    })
}

/// Shows the settings and the caller's identity. If the cluster refuses the credentials or cannot
/// be reached, it shows the settings anyway, and then fails.
pub async fn whoami(client: &ClientArgs) -> Result<()> {
    let gateways = Gateways::new(client)?;
    let caller = gateways.read(v1::GetCallerRequest {}).await;
    let mut settings = to_stored_context(client)?;
    view::hide_passwords(&mut settings);
    client.output.show(&view::Identity {
        context: client.context.clone(),
        settings,
        caller: caller.as_ref().ok().cloned(),
    })?;
    caller.map(drop)
}

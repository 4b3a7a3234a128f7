//! `evermint provider`: manages providers.

pub(crate) mod calls;
mod cloud_login;
pub mod consent;
mod create;
pub mod discover;
pub mod erasure;
mod existing;
mod key_command;
pub mod login;
pub mod minted;
mod missing_key;
pub(crate) mod own_server;
mod restrictions;
pub(crate) mod saved_command;
mod update;
pub mod view;

use std::process::ExitCode;

use evermint_core::profile::binding::Binding;

use anyhow::Result;
use clap::Subcommand;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::deletion::delete_each;
use crate::common::value::unique;
use crate::common::{GetArgs, ListArgs, labels, queries};
pub use crate::provider::create::ProviderCreateArgs;
pub use crate::provider::update::ProviderUpdateArgs;
use crate::refresh::revocation::CleanupArgs;
use crate::refresh::{dry_run, refresh_status};
use crate::{profile, refresh};

pub const EXAMPLES: &str = "\
Examples:
  Vertex AI, by the key file of a service account:
    evermint provider create my-vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json
    evermint inference set --provider my-vertex --model claude-sonnet-5-5
  An API key:
    evermint provider create openai --type openai --credential OPENAI_API_KEY=@key.txt
  The status of its refresh:
    evermint provider refresh-status my-vertex
  A new token now:
    evermint provider rotate my-vertex --wait
  A new key file:
    evermint provider update my-vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@new.json";

#[derive(Debug, Subcommand)]
pub enum ProviderCommand {
    /// Register a provider.
    #[command(visible_alias = "add", after_help = create::EXAMPLES)]
    Create(Box<ProviderCreateArgs>),
    /// Log in at the issuer and store the grant in the cluster. Run it again if the grant expires
    /// or is revoked.
    #[command(after_help = login::EXAMPLES)]
    Login(Box<login::LoginArgs>),
    /// Show a provider and its credentials.
    Get(GetArgs),
    /// List providers.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        list: ListArgs,
        /// Only providers with this label (repeatable).
        #[arg(long, short = 'l', value_parser = labels::label, value_name = "NAME=VALUE")]
        label: Vec<(String, String)>,
    },
    /// Change a provider's settings, labels or secrets, including the key that it mints with.
    Update(Box<ProviderUpdateArgs>),
    /// Give a provider another name. It keeps its grant, its sandboxes, its routes and its clients.
    Rename {
        /// Its name within the workspace.
        name: String,
        /// The name by which programs read its tokens from now on.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        new_name: String,
    },
    /// Delete providers with their credentials.
    #[command(visible_alias = "rm")]
    Delete {
        /// Names within the workspace.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        cleanup: CleanupArgs,
    },
    /// Configure how credentials are minted, and show their status.
    #[command(subcommand)]
    Refresh(refresh::RefreshCommand),
    /// Show known types of providers, and add your own.
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// The same as `provider refresh configure`.
    #[command(hide = true, after_help = refresh::CONFIGURE_EXAMPLES)]
    RefreshConfig(Box<refresh::ConfigureArgs>),
    /// The same as `provider refresh status`.
    #[command(hide = true)]
    RefreshStatus(refresh_status::RefreshStatusArgs),
    /// Mint a new token now, for one credential or a selection.
    Rotate(refresh::RefreshRotateArgs),
    /// Test a provider's credentials without using up single-use material.
    #[command(after_help = dry_run::EXAMPLES)]
    Test(dry_run::TestArgs),
}

impl ProviderCommand {
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        match self {
            Self::Create(args) => return create::create(*args, client).await,
            Self::Login(args) => return Box::pin(login::login(*args, client)).await,
            Self::Get(args) => {
                let found =
                    queries::provider_response(&args.name, args.read.consistent, client).await?;
                client.out.show(&found)?;
            }
            Self::List { list, label } => client.out.show(&v1::ListProvidersResponse {
                providers: queries::labelled(&list, &unique(label)?, client).await?,
                next_page_token: String::new(),
            })?,
            Self::Update(args) => return update::update(*args, client).await,
            Self::Rename { name, new_name } => return update::rename(name, new_name, client).await,
            Self::Delete { names, cleanup } => return delete(names, cleanup, client).await,
            Self::Refresh(command) => return command.run(client).await,
            Self::Profile(command) => return command.run(client).await,
            Self::RefreshConfig(args) => return refresh::configure(*args, client).await,
            Self::RefreshStatus(args) => refresh_status::status(args, client).await?,
            Self::Rotate(args) => return refresh::rotate(args, client).await,
            Self::Test(args) => return dry_run::test(args, client).await,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn delete(
    names: Vec<String>,
    cleanup: CleanupArgs,
    client: &ClientContext,
) -> Result<ExitCode> {
    cleanup
        .consent
        .for_deletion()
        .ask_for(&names, "", client)
        .await?;
    let delete = async |name| {
        let request = v1::DeleteProviderRequest {
            workspace: client.workspace.clone(),
            name,
            revoke: cleanup.revoke,
        };
        let answer = client.gateways.write(request).await?;
        Ok((answer.deleted, answer.position))
    };
    let attempted = delete_each("provider", names, delete);
    cleanup.finish(attempted.await, client).await
}

/// The endpoints to which programs themselves may send a credential, without a route.
pub(crate) fn direct_destinations(credential: &v1::Credential) -> impl Iterator<Item = Binding> {
    credential
        .destinations
        .iter()
        .filter(|address| !credential.route_only_destinations.contains(address))
        .filter_map(|address| parse_destination(address))
}

/// Reads `HOST:PORT` with an optional path. Unlike in a URL, both can have wildcards.
fn parse_destination(text: &str) -> Option<Binding> {
    let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    Some(Binding {
        path: path.to_owned(),
        ..Binding::below(&format!("https://{authority}"))?
    })
}

//! `evermint connector`: manages connectors.
//!
//! This file has the commands about the connector itself; the submodules have those about its
//! users.

mod connections;
pub(crate) mod explain;
pub mod import;
mod link;
pub mod view;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, Subcommand};
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use tonic::Code;

use crate::common::context::ClientContext;
use crate::common::deletion::delete_each;
use crate::common::hints::{self, hint};
use crate::common::prompt::ProgressLine;
use crate::common::value::{KeyValue, ValueReader, user_id};
use crate::common::{GetArgs, ListArgs, PAGE, all_pages, queries};
use crate::provider::calls::statics;
use crate::provider::consent::ConsentArgs;
use crate::provider::login::AppArgs;

/// How often `update` asks how far its change has come, and how long it waits without progress.
const RESCHEDULE_POLL_INTERVAL: Duration = Duration::from_millis(250);
const RESCHEDULE_STALL_MAX: Duration = Duration::from_secs(30);

pub const EXAMPLES: &str = "\
Examples:
  evermint connector create calendar --type google-workspace --config client_id=0oa1 \\
      --credential client_secret=@secret.txt --scope https://www.googleapis.com/auth/calendar \\
      --return-to https://app.example/done
  evermint connector create docs --type mcp --discover https://mcp.example/mcp
  evermint client create app --connector calendar
      The credentials that your app uses to create links and read its users' tokens.
  evermint connector link calendar --user u-1042 --return-to https://app.example/done
  evermint sandbox create task-18 --user u-1042 --provider calendar
  evermint connector connections calendar --problems
  evermint connector update calendar --credential client_secret=@new.txt
  evermint connector create own-openai --type openai
      Each user brings an API key, which your app's backend stores.";

#[derive(Debug, Subcommand)]
pub enum ConnectorCommand {
    /// Register an OAuth app for your users' accounts, or a service for their own API keys.
    #[command(visible_alias = "add")]
    Create(Box<CreateArgs>),
    /// Show a connector, or the connection of one user.
    Get {
        #[command(flatten)]
        connector: GetArgs,
        /// Show the connection of this user.
        #[arg(long, value_parser = user_id, value_name = "ID")]
        user: Option<String>,
    },
    /// List connectors.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Change the app's secret, scopes or addresses for all users. Other settings are kept.
    Update(Box<UpdateArgs>),
    /// Delete connectors.
    #[command(visible_alias = "rm")]
    Delete {
        /// Names within the workspace.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Also delete the connections of all users. Grants are revoked, but API keys stay valid.
        #[arg(long)]
        delete_connections: bool,
        /// Leave the users' grants valid at the issuer.
        #[arg(long, requires = "delete_connections")]
        no_revoke: bool,
        #[command(flatten)]
        consent: ConsentArgs,
    },
    /// Create a single-use login link for a user.
    Link(link::LinkArgs),
    /// Complete a user's login with the confirmation code from their browser.
    Confirm(link::ConfirmArgs),
    /// Store or replace a user's own API key.
    SetKey(connections::SetKeyArgs),
    /// List the users of a connector, with the state of their grants.
    #[command(visible_alias = "users")]
    Connections(connections::ListArgs),
    /// Mint a new token for a user, which also shows whether the grant still works.
    Rotate(connections::UserArgs),
    /// Delete a user's connection, and revoke it at the issuer.
    Disconnect(connections::DisconnectArgs),
    /// Import existing refresh tokens that were issued to the same OAuth app.
    #[command(after_help = import::EXAMPLES)]
    Import(import::ImportArgs),
}

#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Name within the workspace. It must differ from the names of all providers.
    name: String,
    #[command(flatten)]
    app: AppArgs,
    #[command(flatten)]
    settings: SettingArgs,
}

/// The options that `create` and `update` share.
#[derive(Args, Debug)]
struct SettingArgs {
    /// An address of your app to which a login may return (repeatable).
    #[arg(long, value_name = "URL")]
    return_to: Vec<String>,
    /// The page of your app where a user connects. It is included in the error when a user has not
    /// connected yet.
    #[arg(long, value_name = "URL")]
    connect_url: Option<String>,
    /// The name of your app on the pages that its users see. Default: the host of its address.
    #[arg(long, value_name = "TEXT")]
    app_name: Option<String>,
    /// Refresh an unused connection after this time, so that the issuer does not expire its grant.
    /// 0 uses the profile's default.
    #[arg(long, value_name = "TIME")]
    keep_alive: Option<Time>,
}

#[derive(Args, Debug)]
pub struct UpdateArgs {
    /// Name within the workspace.
    name: String,
    /// A setting to add or replace (repeatable), as for `provider create`.
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// A setting to delete (repeatable).
    #[arg(long = "remove-config", value_name = "KEY")]
    delete_config: Vec<String>,
    /// A secret to add or replace (repeatable), as for `provider create`. It is tested with one
    /// user's grant before it applies to everyone.
    #[arg(long, value_name = "KEY=SOURCE")]
    credential: Vec<KeyValue>,
    /// A secret to delete (repeatable).
    #[arg(long = "remove-credential", value_name = "KEY")]
    delete_credential: Vec<String>,
    /// A scope to request in future logins (repeatable), replacing the current list. Existing
    /// grants keep their scopes.
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    #[command(flatten)]
    settings: SettingArgs,
    /// An address to which logins may no longer return (repeatable).
    #[arg(long, value_name = "URL")]
    remove_return_to: Vec<String>,
    /// Resume the connections that a restore stopped. If a refresh token was used after the backup,
    /// the issuer may revoke its grant.
    #[arg(long)]
    resume: bool,
    /// Store a secret without testing it, and accept a login page at another host.
    #[arg(long)]
    no_check: bool,
    /// Make the change only if the connector is still at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl ConnectorCommand {
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        match self {
            Self::Create(args) => Box::pin(create(*args, client)).await?,
            Self::Get { connector, user } => match user {
                None => {
                    let found =
                        queries::connector(&connector.name, connector.read.consistent, client);
                    client.out.show(&found.await?)?;
                }
                Some(user) => connections::get(connector, user, client).await?,
            },
            Self::List(args) => list(args, client).await?,
            Self::Update(args) => update(*args, client).await?,
            Self::Delete {
                names,
                delete_connections,
                no_revoke,
                consent,
            } => {
                if delete_connections {
                    consent.for_deletion().ask(
                        &format!("the grants of all users of {}", names.join(", ")),
                        client,
                    )?;
                }
                delete(names, delete_connections, no_revoke, client).await?;
            }
            Self::Link(args) => link::create(args, client).await?,
            Self::Confirm(args) => return link::confirm(args, client).await,
            Self::SetKey(args) => connections::set_key(args, client).await?,
            Self::Connections(args) => connections::list(args, client).await?,
            Self::Rotate(args) => return connections::rotate(args, client).await,
            Self::Disconnect(args) => return connections::disconnect(args, client).await,
            Self::Import(args) => import::import(args, client).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn create(args: CreateArgs, client: &ClientContext) -> Result<()> {
    let done = format!("connector {} created", args.name);
    let request = v1::CreateConnectorRequest {
        workspace: client.workspace.clone(),
        name: args.name,
        return_to: args.settings.return_to,
        connect_url: args.settings.connect_url.unwrap_or_default(),
        app_name: args.settings.app_name.unwrap_or_default(),
        keep_alive_ms: args.settings.keep_alive.map_or(0, Time::as_millis),
        ..args.app.request(client).await?
    };
    let is_registered_dynamically = request.config.get("client_registration");
    let is_registered_dynamically = is_registered_dynamically.is_some_and(|kind| kind == "dynamic");
    let answer = client.gateways.write(request).await?;
    client.out.report(&done, &answer)?;
    hints::warn(&answer.warnings);

    let connector = answer.connector.unwrap_or_default();
    for setting in connector
        .tenant_settings
        .iter()
        .filter(|setting| setting.required)
    {
        note(&format!(
            "it serves users of any tenant, so the first link of each user needs --config {}=VALUE",
            setting.name
        ));
    }

    match connector.redirect_uri.as_str() {
        _ if connector.user_keys => note(&format!(
            "each user needs an API key, which a backend stores; create one with {}",
            hint!("client create app --backend --connector {}", connector.name)
        )),
        "" => note(
            "warning: users cannot log in yet: set login.public_url on each replica to the HTTPS address at which browsers reach the cluster",
        ),
        _ if is_registered_dynamically => {}
        uri => note(&format!(
            "register this redirect URI for the client at the issuer: {uri}"
        )),
    }
    Ok(())
}

async fn list(args: ListArgs, client: &ClientContext) -> Result<()> {
    let request = |page_token| v1::ListConnectorsRequest {
        workspace: args.workspace(client),
        all_workspaces: args.all_workspaces,
        page_size: PAGE,
        page_token,
    };
    let connectors = all_pages(client, request, |page| {
        (page.connectors, page.next_page_token)
    });
    client.out.show(&v1::ListConnectorsResponse {
        connectors: connectors.await?,
        next_page_token: String::new(),
    })
}

async fn update(args: UpdateArgs, client: &ClientContext) -> Result<()> {
    let mut reader = ValueReader::default();
    let (credentials, _) = statics(reader.secret(&args.credential)?, Vec::new())?;
    let config = reader.plain(&args.config)?;
    reader.warn();
    let scopes = args.scope.iter().flat_map(|text| text.split_whitespace());
    let mut request = v1::UpdateConnectorRequest {
        config,
        delete_config: args.delete_config,
        credentials,
        delete_credentials: args.delete_credential,
        scopes: scopes.map(str::to_owned).collect(),
        add_return_to: args.settings.return_to,
        remove_return_to: args.remove_return_to,
        connect_url: args.settings.connect_url,
        app_name: args.settings.app_name,
        keep_alive_ms: args.settings.keep_alive.map(Time::as_millis),
        resume: args.resume,
        ..Default::default()
    };
    if request == v1::UpdateConnectorRequest::default() {
        return Err(usage(
            "nothing to change: give --credential, --scope, --return-to, …",
        ));
    }
    let name = args.name.clone();
    (request.workspace, request.name) = (client.workspace.clone(), args.name);
    (request.expected_version, request.skip_check) = (args.if_version, args.no_check);

    let has_secret = !request.credentials.is_empty();
    let changes_client = has_secret || !request.config.is_empty();
    let mut answer = client.gateways.write(request).await?;
    hints::warn(&answer.warnings);
    if let Some(connector) = &mut answer.connector {
        follow_reschedule(connector, client).await;
    }
    if has_secret
        && answer
            .connector
            .iter()
            .any(|connector| connector.connections == 0)
    {
        note("warning: the secret was not tested, because the connector has no users yet");
    }

    if changes_client
        && !answer.pending
        && !client.out.is_for_programs()
        && let Some(connector) = &mut answer.connector
    {
        replace_earlier_refusals(connector);
    }

    let done = if answer.pending {
        format!(
            "the change of connector {name} is pending: it could not be tested yet, and applies when a user's connection has minted with it"
        )
    } else {
        format!("connector {name} updated")
    };
    client.out.report(&done, &answer)
}

/// Replaces the problems that the issuer had with the previous client by a note. Their remedy is
/// the command that has just run, and they stay in the state until each connection has minted.
fn replace_earlier_refusals(connector: &mut v1::Connector) {
    let earlier = connector.problems.extract_if(.., |problem| {
        problem.verdict() == v1::Verdict::Misconfigured && !problem.stopped_by_restore
    });
    let users: u64 = earlier.map(|problem| problem.users).sum();
    if users > 0 {
        note(&format!(
            "the connections that failed before this change ({users}) are being retried; {} shows the result",
            hint!("explain {}", connector.name)
        ));
    }
}

/// Waits until a change has reached all connections of `connector`, and keeps that up to date. The
/// change is stored and the cluster finishes it by itself, so an error ends only the wait.
async fn follow_reschedule(connector: &mut v1::Connector, client: &ClientContext) {
    let mut line = ProgressLine::default();
    let mut progressed_at = Instant::now();
    while let Some(left) = connector.connections_to_reschedule {
        if progressed_at.elapsed() > RESCHEDULE_STALL_MAX {
            drop(line);
            return note(&format!(
                "warning: the change has yet to reach {left} connections; the cluster continues with them"
            ));
        }
        let total = connector.connections;
        line.bar(
            "connections",
            total.saturating_sub(left) as usize,
            total as usize,
        );
        tokio::time::sleep(RESCHEDULE_POLL_INTERVAL).await;

        // Another replica may respond, which must not report the state before the change.
        if let Ok(response) = queries::connector(&connector.name, true, client).await
            && let Some(current) = response.connector
        {
            if current.connections_to_reschedule != Some(left) {
                progressed_at = Instant::now();
            }
            *connector = current;
        }
    }
}

async fn delete(
    names: Vec<String>,
    delete_connections: bool,
    keep_grants: bool,
    client: &ClientContext,
) -> Result<()> {
    let delete_one = async |name: String| {
        if !delete_connections {
            refuse_if_connected(&name, client).await?;
        }
        let request = v1::DeleteConnectorRequest {
            keep_grants,
            workspace: client.workspace.clone(),
            name: name.clone(),
            delete_connections,
        };

        // The cluster deletes only some connections per call, so repeat it until none is left.
        let mut line = ProgressLine::default();
        loop {
            let answer = client.gateways.write(request.clone()).await?;
            match answer.remaining {
                0 => return Ok((answer.deleted, answer.position)),
                left => line.show(&format!("deleting {name}: {left} connections are left")),
            }
        }
    };
    let attempted = delete_each("connector", names, delete_one).await;
    attempted.show(client).map(drop)
}

/// Fails if the connector has users. The cluster would refuse too, but its error cannot mention
/// `--delete-connections`.
async fn refuse_if_connected(name: &str, client: &ClientContext) -> Result<()> {
    let request = v1::GetConnectorRequest {
        workspace: client.workspace.clone(),
        name: name.to_owned(),
        consistent: true,
    };
    let found = client.gateways.read_unless(Code::NotFound, request).await?;
    let connector = found.and_then(|found| found.connector).unwrap_or_default();
    if connector.connections == 0 {
        return Ok(());
    }

    let effect = if connector.user_keys {
        "the keys stay valid at their service"
    } else {
        "their grants are revoked at the issuer"
    };
    Err(advised(
        format!(
            "connector {name} has connections of its users: {}",
            connector.connections
        ),
        format!("add --delete-connections to delete them too; {effect}"),
    ))
}

//! `evermint sandbox`: manages sandboxes.

pub mod attach;
pub mod bundle;
pub mod calls;
pub mod environment;
pub(crate) mod terms;
pub mod token;
pub mod view;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, Subcommand};
use evermint_process::duration::Time;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_report::words::text_or;
use tonic::Code;

use crate::client::claim;
use crate::common::context::ClientContext;
use crate::common::gateways::explain;
use crate::common::hints::{hint, with_command_last};
use crate::common::value::{unique, user_id};
use crate::common::{DeleteArgs, GetArgs, ListArgs, PAGE, ReadArgs, all_pages, delete_all};
use crate::inference;
use crate::sandbox::bundle::Bundle;
use crate::sandbox::environment::EnvironmentView;

/// Delay between attempts to follow a bundle again.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// How long following a bundle is tried again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub enum SandboxCommand {
    /// Register a sandbox.
    #[command(visible_alias = "add")]
    Create(SandboxCreateArgs),
    /// Show a sandbox.
    Get(GetArgs),
    /// List sandboxes.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Delete sandboxes; they can no longer read bundles.
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
    /// Attach a provider to a sandbox, with a token of its own if you narrow it.
    #[command(after_help = attach::EXAMPLES)]
    Attach(attach::AttachArgs),
    /// Detach a provider from a sandbox.
    Detach(DetachArgs),
    /// Read a sandbox's bundle: its routes and credentials.
    Bundle(BundleArgs),
    /// Show a sandbox's environment: its variables, and the endpoints to which each may be sent.
    #[command(visible_alias = "env")]
    Environment(EnvironmentArgs),
    /// Follow a sandbox's bundle: show every new version, from any available gateway.
    Watch(WatchArgs),
    /// Show the newest calls that a sandbox made through agents, and its totals.
    Calls(calls::CallsArgs),
    /// Create a token that lets a sandbox read its own bundle, and nothing else.
    Token(token::IssueArgs),
    /// Revoke all existing tokens of a sandbox, including identity tokens from its platform.
    Revoke {
        /// The sandbox's name.
        sandbox: String,
    },
}

#[derive(Args, Debug)]
pub struct SandboxCreateArgs {
    /// Name within the workspace.
    name: String,
    /// A provider to attach, or with --user a connector (repeatable).
    #[arg(long, value_name = "NAME")]
    provider: Vec<String>,
    /// The user whose tokens the sandbox gets from connectors. It cannot be changed.
    #[arg(long, value_parser = user_id, value_name = "ID")]
    user: Option<String>,
    /// Delete the sandbox and its narrowed tokens after this time.
    #[arg(long, value_name = "TIME")]
    ttl: Option<Time>,
    /// Let the sandbox reach only these hosts through an agent, besides the APIs of its providers
    /// (repeatable). A * stands for one label and ** for several, and `none` allows no host. The
    /// list cannot be changed.
    #[arg(long, value_delimiter = ',', value_name = "HOST[:PORT]")]
    allow_host: Vec<String>,
    /// Let the sandbox authenticate with identity tokens from this OpenID issuer, such as a
    /// Kubernetes cluster.
    #[arg(long, requires = "audience", requires = "claim", value_name = "URL")]
    issuer: Option<String>,
    /// A claim that identity tokens must have (repeatable). A trailing * in the value matches any
    /// suffix.
    #[arg(long, requires = "issuer", value_parser = claim, value_name = "CLAIM=VALUE")]
    claim: Vec<(String, String)>,
    /// Accept identity tokens only in requests that name this workspace. Needed if another
    /// workspace accepts the same tokens.
    #[arg(long, requires = "issuer")]
    require_workspace: bool,
    /// Required audience of identity tokens.
    #[arg(long, requires = "issuer", value_name = "AUDIENCE")]
    audience: Option<String>,
}

#[derive(Args, Debug)]
pub struct DetachArgs {
    /// The sandbox's name.
    sandbox: String,
    /// The provider's name.
    provider: String,
    /// Make the change only if the sandbox is still at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

#[derive(Args, Debug)]
pub struct BundleArgs {
    /// The sandbox's name or id.
    sandbox: String,
    /// Show the tokens, not only their lengths.
    #[arg(long)]
    reveal: bool,
    /// Wait until the gateway has this generation, or the log position of a write.
    #[arg(long, value_name = "GENERATION")]
    min_generation: Option<u64>,
    /// Warn about tokens with less than this time left. Evermint may refresh them early if they are
    /// past half of their lifetime, but the command does not wait for that.
    #[arg(long, value_name = "TIME")]
    min_ttl: Option<Time>,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Args, Debug)]
pub struct EnvironmentArgs {
    /// The sandbox's name or id.
    sandbox: String,
    /// Show the secret values, not only their lengths.
    #[arg(long)]
    reveal: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Args, Debug)]
pub struct WatchArgs {
    /// The sandbox's name or id.
    sandbox: String,
    /// Show the tokens, not only their lengths.
    #[arg(long)]
    reveal: bool,
    /// Stop after this number of bundles.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

impl SandboxCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        match self {
            Self::Create(args) => create(args, client).await,
            Self::Get(args) => get(args, client).await,
            Self::List(args) => list(args, client).await,
            Self::Delete(args) => delete(args, client).await,
            Self::Attach(args) => Box::pin(attach::attach(args, client)).await,
            Self::Detach(args) => detach(args, client).await,
            Self::Bundle(args) => bundle(args, client).await,
            Self::Environment(args) => environment(args, client).await,
            Self::Watch(args) => watch(args, client).await,
            Self::Calls(args) => calls::list(args, client).await,
            Self::Token(args) => token::issue(args, client).await,
            Self::Revoke { sandbox } => token::revoke(sandbox, client).await,
        }
    }
}

async fn create(args: SandboxCreateArgs, client: &ClientContext) -> Result<()> {
    let done = format!("sandbox {} created", args.name);
    let claims = unique(args.claim)?;
    let request = v1::CreateSandboxRequest {
        workspace: client.workspace.clone(),
        name: args.name,
        providers: args.provider,
        identity: args.issuer.map(|issuer| v1::IdentityLogin {
            issuer,
            audience: args.audience.unwrap_or_default(),
            claims,
            require_workspace: args.require_workspace,
        }),
        ttl_ms: args.ttl.map(Time::as_millis),
        user: args.user.unwrap_or_default(),
        allowed_hosts: args.allow_host,
    };
    let next = if request.providers.is_empty() {
        hint!("sandbox attach {} PROVIDER", request.name).to_string()
    } else {
        with_command_last(&hint!("agent run --sandbox {} -- COMMAND", request.name))
    };

    client
        .out
        .report(&done, &client.gateways.write(request).await?)?;
    client.out.suggest_next(&next)
}

async fn get(args: GetArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetSandboxRequest {
        workspace: client.workspace.clone(),
        name: args.name,
        consistent: args.read.consistent,
    };
    client.out.show(&client.gateways.read(request).await?)
}

async fn list(args: ListArgs, client: &ClientContext) -> Result<()> {
    let request = |page_token| v1::ListSandboxesRequest {
        workspace: args.workspace(client),
        all_workspaces: args.all_workspaces,
        page_size: PAGE,
        page_token,
        user: None,
    };
    let sandboxes = all_pages(client, request, |page| {
        (page.sandboxes, page.next_page_token)
    });
    client.out.show(&v1::ListSandboxesResponse {
        sandboxes: sandboxes.await?,
        next_page_token: String::new(),
    })
}

async fn delete(args: DeleteArgs, client: &ClientContext) -> Result<()> {
    let request = |name| v1::DeleteSandboxRequest {
        workspace: client.workspace.clone(),
        name,
    };
    delete_all(client, "sandbox", args.names, request, |answer| {
        (answer.deleted, answer.position)
    })
    .await
}

async fn detach(args: DetachArgs, client: &ClientContext) -> Result<()> {
    let (sandbox, provider) = (args.sandbox.clone(), args.provider.clone());
    let request = v1::DetachProviderRequest {
        workspace: client.workspace.clone(),
        sandbox: args.sandbox,
        provider: args.provider,
        expected_version: args.if_version,
    };
    let answer = client.gateways.write(request).await?;
    let done = if answer.detached {
        format!("provider {provider} is detached from sandbox {sandbox}")
    } else {
        format!("provider {provider} was not attached to sandbox {sandbox}")
    };
    client.out.report(&done, &answer)
}

async fn bundle(args: BundleArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetBundleRequest {
        sandbox: args.sandbox,
        workspace: client.workspace.clone(),
        min_generation: args.min_generation.unwrap_or_default(),
        min_ttl_ms: args.min_ttl.map_or(0, Time::as_millis),
        consistent: args.read.consistent,
    };
    let answer = match client.gateways.read(request.clone()).await {
        Ok(answer) => answer,
        Err(error) => match register_first(&request.sandbox, client).await {
            Ok(true) => client.gateways.read(request).await?,
            Ok(false) | Err(_) => return Err(error),
        },
    };
    let reveal = args.reveal;
    let bundle = Bundle { answer, reveal };
    client.out.show(&bundle)?;
    for short in &bundle.answer.expiring {
        let ttl = args.min_ttl.unwrap_or_default();
        note(&format!(
            "warning: {}/{} expires in less than {ttl}",
            short.provider, short.key
        ));
    }
    Ok(())
}

/// Registers a sandbox if the workspace has none yet, with the providers of all routes, so that a
/// new user sees a bundle. Later, an unknown name is an error.
async fn register_first(name: &str, client: &ClientContext) -> Result<bool> {
    let request = v1::ListSandboxesRequest {
        workspace: client.workspace.clone(),
        page_size: 1,
        ..Default::default()
    };
    if !client.gateways.read(request).await?.sandboxes.is_empty() {
        return Ok(false);
    }
    let routes = inference::all(client).await?;
    let providers: BTreeSet<String> = routes.into_iter().map(|route| route.provider).collect();
    let providers: Vec<String> = providers.into_iter().collect();
    let request = v1::CreateSandboxRequest {
        workspace: client.workspace.clone(),
        name: name.to_owned(),
        providers: providers.clone(),
        ..Default::default()
    };
    client.gateways.write(request).await?;
    note(&format!(
        "registered {name}, the first sandbox of workspace {}, with the providers of its routes: {}",
        client.workspace,
        text_or(&providers.join(", "), "none")
    ));
    Ok(true)
}

async fn environment(args: EnvironmentArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetBundleRequest {
        sandbox: args.sandbox,
        workspace: client.workspace.clone(),
        consistent: args.read.consistent,
        ..v1::GetBundleRequest::default()
    };
    let answer = client.gateways.read(request).await?;
    let bundle = answer.bundle.unwrap_or_default();
    let shown = EnvironmentView::new(bundle, answer.server_time_ms, args.reveal);
    client.out.show(&shown)
}

/// Prints each new bundle of a sandbox. When a stream ends, it continues at the next replica, and
/// asks for at least the newest generation seen, so that it never goes back in time.
async fn watch(args: WatchArgs, client: &ClientContext) -> Result<()> {
    let mut request = v1::WatchBundleRequest {
        sandbox: args.sandbox,
        workspace: client.workspace.clone(),
        min_generation: 0,
        known_revision: String::new(),
    };
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut last_message_at: Option<Instant> = None;
    // The token that opened the stream has expired, and the file may contain the next one.
    let mut token_expired = false;
    loop {
        let opened = client
            .gateways
            .open(async |connection| {
                BundlesClient::new(connection)
                    .watch_bundle(request.clone())
                    .await
            })
            .await;
        let mut stream = match (opened, last_message_at) {
            (Ok(stream), _) => stream,
            // The cluster may be restarting.
            (Err(error), Some(at)) if !token_expired && at.elapsed() < RECONNECT_TIMEOUT => {
                note(&format!("{error:#}; trying again"));
                tokio::time::sleep(RECONNECT_DELAY).await;
                continue;
            }
            (Err(error), _) => return Err(error),
        };
        token_expired = false;
        let mut received = false;
        let url = client.gateways.first().to_owned();

        let ended = loop {
            let answer = match stream.message().await {
                Ok(Some(answer)) => answer,
                Ok(None) => break None,
                Err(status) => break Some(status),
            };
            last_message_at = Some(Instant::now());

            // The first message comes from the best gateway that could be found.
            if received && answer.no_leader && client.gateways.count() > 1 {
                break Some(tonic::Status::unavailable("the replica has no leader"));
            }
            received = true;
            request.min_generation = request.min_generation.max(answer.generation);
            let Some(bundle) = answer.bundle else {
                continue;
            };
            request.min_generation = request.min_generation.max(bundle.generation);
            request.known_revision.clone_from(&bundle.revision);
            let answer = v1::GetBundleResponse {
                bundle: Some(bundle),
                staleness_ms: answer.staleness_ms,
                no_leader: answer.no_leader,
                server_time_ms: answer.server_time_ms,
                expiring: Vec::new(),
            };
            let reveal = args.reveal;
            client.out.show_next(&Bundle { answer, reveal })?;
            left -= 1;
            if left == 0 {
                return Ok(());
            }
        };

        match ended.as_ref().map(|status| (status.code(), status)) {
            Some((Code::Unauthenticated, _)) if received => {
                token_expired = true;
                continue;
            }
            // The sandbox or its permission is gone.
            Some((Code::NotFound | Code::Unauthenticated | Code::PermissionDenied, status)) => {
                return Err(explain(&url, status));
            }
            // This gateway is gone, or cannot serve any more: continue with the next one.
            Some((_, status)) => note(&format!(
                "{url}: {}; trying another replica",
                status.message()
            )),
            None => note(&format!("{url} closed the stream; trying another replica")),
        }
        client.gateways.advance();
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

//! The command line of the `evermint` program: declares its commands, adjusts their help and
//! environment variables, parses the arguments, and passes each command to the code that implements
//! it.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use evermint_cli::cluster::health;
pub use evermint_cli::common::context::ClientContext;
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::common::{ListArgs, hints};
use evermint_cli::context::{self, ContextCommand, GivenOptions};
use evermint_cli::refresh::explain;
use evermint_cli::workspace::WorkspaceCommand;
use evermint_cli::{
    agent, apply, audit, client, connector, helpers, inference, integrate, keys, provider, sandbox,
};
use evermint_dev as dev;
use evermint_personal as personal;
use evermint_process::exit;
use evermint_server::{serve, settings};

use crate::host::connector::{self as host_connector, ConnectorCommand};
use crate::host::replica_options::showing;
use crate::host::{cluster, doctor, keygen, recovery, support_bundle};
use crate::{brief_help, command_groups, completions, guessed_commands, long_help, man};

const EXAMPLES: &str = "\
Examples:
  evermint up
  evermint provider create my-vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@$HOME/sa.json
  evermint inference set --provider my-vertex --model claude-sonnet-5-5
  evermint agent run --isolate --provider my-vertex -- python3 agent.py
  evermint dev
      A demonstration on this machine, without an account.

Exit codes: 0 done, 1 failed, 2 wrong usage, 3 no outcome yet (--wait).\nNO_COLOR switches colours off.";

/// Keeps short-lived provider credentials fresh: a cluster of replicas mints every token before
/// it expires, exactly one replica each, and any replica serves it.
#[derive(Debug, Parser)]
#[command(name = "evermint", version, propagate_version = true, after_help = EXAMPLES)]
pub struct Cli {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: TopCommand,
    #[arg(skip)]
    given: GivenOptions,
}

impl Cli {
    /// The cluster that this command line selects.
    pub(crate) async fn into_context(self) -> Result<ClientContext> {
        ClientContext::new(&Box::pin(self.client.in_context(&self.given)).await?)
    }
}

#[derive(Debug, Subcommand)]
enum TopCommand {
    /// Start your personal replica in the background, and create it if necessary.
    #[command(after_help = personal::HELP)]
    Up(Box<personal::UpArgs>),
    /// Stop your personal replica, and keep its data.
    Down,
    /// Run one replica.
    Serve(Box<serve::ServeArgs>),
    /// Run a demonstration: three replicas, a test issuer, and an agent that calls a model.
    Dev(dev::DevArgs),
    /// Save a cluster's address, CA, credentials and workspace under a name.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Show the context in use, who you are authenticated as, and your roles.
    Whoami,
    /// List workspaces.
    #[command(subcommand)]
    Workspace(WorkspaceCommand),
    /// Register providers, and configure how their credentials are refreshed.
    #[command(subcommand, after_help = provider::EXAMPLES)]
    Provider(Box<provider::ProviderCommand>),
    /// Let the users of your app connect their own accounts through a link.
    #[command(subcommand, after_help = connector::EXAMPLES)]
    Connector(Box<ConnectorCommand>),
    /// Choose the model and the credential for a sandbox's model calls.
    #[command(subcommand)]
    Inference(inference::InferenceCommand),
    /// Register sandboxes, attach providers, read their bundles.
    #[command(subcommand)]
    Sandbox(sandbox::SandboxCommand),
    /// Let programs read live tokens over HTTP and OAuth, without a sandbox.
    #[command(subcommand, after_help = client::EXAMPLES)]
    Client(client::ClientCommand),
    /// Make providers, connectors, routes, sandboxes, clients, webhooks and profiles match YAML
    /// files.
    #[command(after_help = apply::EXAMPLES)]
    Apply(apply::ApplyArgs),
    /// Show what `apply` would change.
    #[command(after_help = apply::EXAMPLES)]
    Diff(apply::DiffArgs),
    /// Write the objects of a workspace as YAML for `apply`, without secrets.
    #[command(after_help = apply::export::EXAMPLES)]
    Export(ListArgs),
    /// Run a proxy that adds live tokens to an AI agent's calls, without revealing them.
    #[command(subcommand)]
    Agent(Box<agent::AgentCommand>),
    /// Provide live tokens to git, docker, aws, kubectl, gcloud and other programs.
    #[command(subcommand, after_help = helpers::EXAMPLES)]
    Credential(Box<helpers::CredentialCommand>),
    /// Print the configuration with which another system gets its tokens from Evermint.
    Integrate(integrate::IntegrateArgs),
    /// Send signed events when a credential connects, fails, expires or is deleted.
    #[command(subcommand, after_help = evermint_cli::webhook::EXAMPLES)]
    Webhook(evermint_cli::webhook::WebhookCommand),
    /// Set up a cluster, show it, change its members and settings, back it up.
    #[command(subcommand)]
    Cluster(Box<cluster::ClusterCommand>),
    /// Give colleagues access with a personal token, and end it.
    #[command(subcommand, after_help = evermint_cli::person::EXAMPLES)]
    Person(evermint_cli::person::PersonCommand),
    /// List the logins that are suspended or end soon, and resume suspended ones.
    #[command(subcommand, after_help = evermint_cli::person::access::EXAMPLES)]
    Access(evermint_cli::person::access::AccessCommand),
    /// Show the keys that encrypt secrets, and rotate them.
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Explain the state of a credential or connector, and what happens next.
    Explain(explain::ExplainArgs),
    /// Check configuration, disk, certificates, clocks, replicas and issuers, with a remedy for
    /// each problem.
    #[command(after_help = doctor::EXAMPLES)]
    Doctor(Box<doctor::DoctorArgs>),
    /// Write an archive for a support request, without secrets.
    #[command(after_help = support_bundle::EXAMPLES)]
    SupportBundle(Box<support_bundle::SupportBundleArgs>),
    /// Read the audit trail: every mint, every change, refused calls.
    Audit(audit::AuditArgs),
    /// Check whether a gateway is healthy; for probes.
    Health(health::HealthArgs),
    /// Create a key-encryption key for a cluster.
    Keygen(keygen::KeygenArgs),
    /// Write a completion script for a shell.
    Completions(completions::CompletionsArgs),
    /// Write manual pages.
    Man(man::ManArgs),
}

/// Lets an environment variable supply the value of an option, such as `EVERMINT_TLS_CA` for
/// `--tls-ca`.
fn with_variable(arg: clap::Arg, prefix: &str) -> clap::Arg {
    let takes_value = arg.get_action().takes_values() && !arg.is_positional();

    // `--context` gets its variable in `parse`, which says why.
    if !takes_value || arg.get_env().is_some() || arg.get_id() == "context" {
        return arg;
    }
    let name = arg.get_id().as_str().to_ascii_uppercase();
    arg.env(format!("{prefix}{name}"))
}

/// `--user` of `credential install kubectl` names a user of the kubeconfig.
fn for_kubeconfig(command: clap::Command) -> clap::Command {
    command.mut_arg("for_user", |arg| arg.long("for-user").alias(None))
}

/// The whole command line.
pub fn command() -> clap::Command {
    declared_command().mut_subcommands(adjust_options)
}

/// The command line before [`adjust_options`].
fn declared_command() -> clap::Command {
    Cli::command().mut_args(|arg| with_variable(arg, "EVERMINT_"))
}

/// Adds to a top-level command what the derive macros cannot: environment variables for options,
/// the default of every setting in its help, and a short list of settings for the commands that
/// share the options of `serve`.
fn adjust_options(command: clap::Command) -> clap::Command {
    let agent_variables =
        |command: clap::Command| command.mut_args(|arg| with_variable(arg, "EVERMINT_AGENT_"));
    match command.get_name() {
        "agent" => command.mut_subcommands(agent_variables),
        "credential" => command.mut_subcommand("install", |install| {
            install.mut_subcommand("kubectl", for_kubeconfig)
        }),
        "serve" => command.mut_args(settings::describe),
        "up" => showing(command, &[]).mut_args(personal::adjust_help),
        "doctor" | "support-bundle" => showing(command, &[]),
        "cluster" => command.mut_subcommands(|command| match command.get_name() {
            "init" => showing(command, &recovery::INIT_SETTINGS),
            "restore" | "recover" => showing(command, &recovery::RESTORE_SETTINGS),
            _ => command,
        }),
        "connector" => command.mut_subcommands(|command| match command.get_name() {
            "export" => showing(command, &host_connector::EXPORT_SETTINGS),
            _ => command,
        }),
        _ => command,
    }
}

/// Parses a command line.
///
/// # Errors
/// The error of clap; also `--help` and `--version`. A value that may be a secret is not repeated.
pub fn parse<I, T>(args: I) -> Result<Cli, clap::Error>
where
    I: IntoIterator<Item = T>,
    T: Into<std::ffi::OsString> + Clone,
{
    let args: Vec<std::ffi::OsString> = args.into_iter().map(Into::into).collect();

    let matches = match match_single_command(&args) {
        Some(matches) => matches,
        // Only the command that runs needs its options adjusted.
        None => declared_command()
            .mut_subcommands(|command| command.defer(adjust_options))
            .try_get_matches_from(&args)
            .map_err(|error| guessed_commands::add_tip(error, &args, declared_command))
            .map_err(|error| hide(reformat_help(&args, error)))?,
    };
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.given = GivenOptions::from_matches(&matches);

    // An empty name usually comes from a script's unset variable. The cluster would take it for
    // `default`, so it must not override the workspace of a context.
    if cli.client.workspace.is_empty() {
        "default".clone_into(&mut cli.client.workspace);
        cli.given.forget("workspace");
    }

    // This command only prints its --client-id, and does not authenticate with it.
    if matches.subcommand_name() == Some("integrate") {
        cli.given.forget("client_id");
    }

    // This command's own --context names one of the kubeconfig.
    let path = std::iter::successors(matches.subcommand(), |(_, m)| m.subcommand());
    let names = path.map(|(name, _)| name);
    if names.eq(["credential", "install", "kubectl"]) {
        let mut before = args.iter().take_while(|arg| *arg != "kubectl");
        if before.any(|arg| arg.as_encoded_bytes().starts_with(b"--context")) {
            let message = "--context of this command names a context of the kubeconfig; choose Evermint's with EVERMINT_CONTEXT";
            return Err(command().error(ErrorKind::ArgumentConflict, message));
        }
        cli.client.context = None;
        cli.given.forget("context");
    }
    // The variable is read here, because clap would also apply it to the `--context` of
    // `credential install kubectl`.
    cli.client.context = cli
        .client
        .context
        .or_else(|| std::env::var("EVERMINT_CONTEXT").ok());
    Ok(cli)
}

/// Matches `args` against only the top-level command that they begin with, because declaring the
/// options of all commands takes longer than most commands run.
///
/// Returns `None` for rare commands, errors and help, which are left to the whole command line.
fn match_single_command(args: &[std::ffi::OsString]) -> Option<ArgMatches> {
    fn group<T: Subcommand>(command: clap::Command) -> clap::Command {
        T::augment_subcommands(command.subcommand_required(true))
    }

    let name = args.get(1)?.to_str()?;
    let declare: fn(clap::Command) -> clap::Command = match name {
        "agent" => group::<agent::AgentCommand>,
        "apply" => apply::ApplyArgs::augment_args,
        "audit" => audit::AuditArgs::augment_args,
        "client" => group::<client::ClientCommand>,
        "cluster" => group::<cluster::ClusterCommand>,
        "connector" => group::<ConnectorCommand>,
        "context" => group::<ContextCommand>,
        "credential" => group::<helpers::CredentialCommand>,
        "diff" => apply::DiffArgs::augment_args,
        "explain" => explain::ExplainArgs::augment_args,
        "export" => ListArgs::augment_args,
        "health" => health::HealthArgs::augment_args,
        "inference" => group::<inference::InferenceCommand>,
        "provider" => group::<provider::ProviderCommand>,
        "sandbox" => group::<sandbox::SandboxCommand>,
        _ => return None,
    };

    ClientArgs::augment_args(clap::Command::new("evermint"))
        .version(env!("CARGO_PKG_VERSION"))
        .propagate_version(true)
        .mut_args(|arg| with_variable(arg, "EVERMINT_"))
        .subcommand(adjust_options(declare(clap::Command::new(name.to_owned()))))
        .try_get_matches_from(args)
        .ok()
}

/// If `error` is a help text, parses `args` again with a command that has our layout of that text.
/// Other commands do not pay for preparing it. `-h` and a command without its arguments get the
/// short help.
fn reformat_help(args: &[std::ffi::OsString], error: clap::Error) -> clap::Error {
    let reformatted = match error.kind() {
        ErrorKind::DisplayHelp if !args.iter().any(|arg| arg == "-h") => {
            long_help::with_unwrapped_examples(command_groups::with_full_list(command()))
        }
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            command_groups::with_short_list(brief_help::shorten(command(), "evermint"))
        }
        _ => return error,
    };
    let help = reformatted.try_get_matches_from(args).err();
    help.unwrap_or(error)
}

/// Removes the value from an error about an option with `KEY=…`: it may be a misplaced secret.
fn hide(mut error: clap::Error) -> clap::Error {
    let takes_key = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(arg)) => arg.contains("KEY"),
        _ => false,
    };
    if takes_key && error.kind() == ErrorKind::ValueValidation {
        let hidden = ContextValue::String("…".to_owned());
        error.insert(ContextKind::InvalidValue, hidden);
    }
    error
}

/// The whole program.
pub fn main() -> ExitCode {
    let cli = parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    let code = run(cli).unwrap_or_else(|error| {
        exit::report("error", &error);
        exit::code(&error)
    });
    evermint_process::logs::flush();
    code
}

fn run(cli: Cli) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let done = runtime.block_on(Box::pin(dispatch(cli)));
    // A read of standard input may still be running.
    runtime.shutdown_background();
    done
}

/// Fills in the client options from the current context, and runs the command.
async fn dispatch(cli: Cli) -> Result<ExitCode> {
    let Cli {
        client,
        command,
        given,
    } = cli;
    let mut client = match command {
        // These call no cluster, and have to work with a broken file of contexts.
        TopCommand::Up(_)
        | TopCommand::Down
        | TopCommand::Serve(_)
        | TopCommand::Dev(_)
        | TopCommand::Context(_)
        | TopCommand::Keygen(_)
        | TopCommand::Completions(_)
        | TopCommand::Man(_) => client,
        // Its context need not exist yet.
        TopCommand::Cluster(ref command)
            if matches!(**command, cluster::ClusterCommand::Prepare(_)) =>
        {
            client
        }
        _ => {
            let client = Box::pin(client.in_context(&given)).await?;

            // These two may call the replica of their settings instead.
            if !matches!(
                command,
                TopCommand::Doctor(_) | TopCommand::SupportBundle(_)
            ) {
                hints::set_target(client.target(&given));
            }
            let token_file = client.admin_token_file.as_deref();
            evermint_cli::personal::reserve_port(&client.gateway, token_file);
            client
        }
    };

    hints::set_form(client.output);

    // The agent only deletes its own sandbox, and shares the terminal with a program.
    client.reports_cluster = !matches!(command, TopCommand::Agent(_));

    let context = || ClientContext::new(&client);
    match command {
        TopCommand::Up(args) => return Box::pin(args.run(&client, &given)).await,
        TopCommand::Down => personal::down(client.output).await?,
        TopCommand::Serve(args) => return Box::pin(serve::run(*args)).await,
        TopCommand::Dev(args) => return Box::pin(dev::run(args)).await,
        TopCommand::Provider(command) => return Box::pin(command.run(&context()?)).await,
        TopCommand::Connector(command) => return Box::pin(command.run(&client)).await,
        TopCommand::Context(command) => Box::pin(command.run(&client, &given)).await?,
        TopCommand::Whoami => context::whoami(&client).await?,
        TopCommand::Workspace(command) => command.run(&context()?).await?,
        TopCommand::Inference(command) => command.run(&context()?).await?,
        TopCommand::Sandbox(command) => command.run(&context()?).await?,
        TopCommand::Client(command) => command.run(&context()?).await?,
        TopCommand::Apply(args) => return Box::pin(args.run(&context()?)).await,
        TopCommand::Diff(args) => return Box::pin(args.run(&context()?)).await,
        TopCommand::Export(args) => apply::export::export(args, &context()?).await?,
        TopCommand::Agent(command) => return Box::pin(command.run(&client, &given)).await,
        TopCommand::Credential(command) => return Box::pin(command.run(&client)).await,
        TopCommand::Integrate(args) => args.run(&client).await?,
        TopCommand::Cluster(command) => Box::pin(command.run(&client, &given)).await?,
        TopCommand::Webhook(command) => command.run(&context()?).await?,
        TopCommand::Person(command) => return Box::pin(command.run(&client)).await,
        TopCommand::Access(command) => command.run(&context()?).await?,
        TopCommand::Keys(command) => command.run(&context()?).await?,
        TopCommand::Explain(args) => args.run(&context()?).await?,
        TopCommand::Doctor(args) => return Box::pin(args.run(&client, &given)).await,
        TopCommand::SupportBundle(args) => Box::pin(args.run(&client, &given)).await?,
        TopCommand::Audit(args) => args.run(&client).await?,
        TopCommand::Health(args) => args.run(&client).await?,
        TopCommand::Keygen(args) => args.run()?,
        TopCommand::Completions(args) => return Box::pin(args.run(self::command())).await,
        TopCommand::Man(args) => args.run(self::command())?,
    }
    Ok(ExitCode::SUCCESS)
}

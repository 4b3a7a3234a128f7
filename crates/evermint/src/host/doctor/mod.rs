//! `evermint doctor`: looks for problems and names a remedy for each. It checks the cluster and its
//! credentials through the API and, if it is given a replica's settings, that replica's host and
//! store.

mod host;
mod own_api;
mod store;

use std::process::ExitCode;

use anyhow::Result;
use evermint_cli::common::context::ClientContext;
use evermint_cli::common::gateways::ClientArgs;
use evermint_cli::common::{ListArgs, hints};
use evermint_cli::context::GivenOptions;
use evermint_cli::context::replica_list;
use evermint_cli::doctor::view::{CheckLevel, CheckResults};
use evermint_cli::doctor::{cluster, credentials, personal, workspaces};
use evermint_process::proxies;
use evermint_server::serve;
use evermint_server::settings::{KEK_VARIABLE, Settings};

pub const EXAMPLES: &str = "\
It checks the credentials of all workspaces if your role allows that; with --workspace, those of one. With the
settings of a replica (as for `evermint serve`), it also checks that replica's host, store and key. Without
them, it checks that `agent run --isolate` works on this machine.

Examples:
  evermint doctor
  evermint doctor --config /etc/evermint/evermint.toml

The exit code is 1 if there is a problem.";

#[derive(clap::Args, Debug)]
#[group(skip)]
pub struct DoctorArgs {
    /// Show only warnings and problems.
    #[arg(long)]
    problems: bool,
    /// At a terminal, also show the checks that pass.
    #[arg(short, long)]
    verbose: bool,
    /// Check the credentials of all workspaces, and fail if your role does not allow that.
    #[arg(long, short = 'A')]
    all_workspaces: bool,
    #[command(flatten)]
    serve: serve::ServeArgs,
}

impl DoctorArgs {
    /// Checks everything, and shows each finding with its remedy.
    pub async fn run(self, client: &ClientArgs, given: &GivenOptions) -> Result<ExitCode> {
        let settings = evermint_personal::effective_settings(self.serve);
        let client = &client_for(&settings, client, given)?;

        let mut workspaces = workspaces(client).await;
        workspaces.all_workspaces |= self.all_workspaces;
        let mut findings = examine(settings, &workspaces, client).await;
        if self.problems {
            findings.0.retain(|finding| finding.level != CheckLevel::Ok);
        }
        if self.verbose {
            client.out.show(&findings)?;
        } else {
            client.out.show_short(&findings)?;
        }
        Ok(ExitCode::from(u8::from(findings.has_problem())))
    }
}

/// The client for the cluster that the options name, or else for the replica with these `settings`.
pub(crate) fn client_for(
    settings: &Result<Settings>,
    client: &ClientArgs,
    given: &GivenOptions,
) -> Result<ClientContext> {
    let mut client = client.clone();
    if let Ok(settings) = settings
        && !is_default(settings)
    {
        own_api::complete(&mut client, given.has("gateway"), settings);
    }
    hints::set_target(client.target(given));
    ClientContext::new(&client)
}

/// Runs all checks: of this machine, of the cluster and, if that can be reached, of the
/// credentials. An error in `settings` becomes a finding.
pub(crate) async fn examine(
    settings: Result<Settings>,
    workspaces: &ListArgs,
    client: &ClientContext,
) -> CheckResults {
    let mut findings = CheckResults::default();

    // If the replica's settings are known, issuers are checked through its proxies and endpoint
    // overrides.
    let mut proxies = proxies::from_environment();
    let mut overrides = Vec::new();
    let mut peer_certificate = None;

    // A machine with the cluster's key is a server, which runs no isolated commands.
    if settings.as_ref().is_ok_and(|given| !has_key(given)) {
        check_isolation(&mut findings);
    }

    let checks_one_host = settings.as_ref().is_ok_and(|given| !is_default(given));
    match settings {
        Ok(settings) if is_default(&settings) => {
            findings.ok(
                "configuration",
                "no settings of a replica are given, so its host is not checked",
            );
        }
        Ok(settings) => {
            host::check(&settings, &mut findings).await;
            peer_certificate = host::peer_certificate_fault(&settings);
            store::check(&settings, client, &mut findings).await;
            overrides.clone_from(&settings.issuers_endpoint_overrides);
            match proxies::read(&settings.issuers_proxies, None) {
                Ok(of_replica) => proxies = of_replica,
                Err(error) => findings.error("configuration", &error, "correct issuers.proxies"),
            }
        }
        Err(error) => findings.error("configuration", &error, "correct the settings"),
    }
    if cluster::check(client, peer_certificate.as_deref(), &mut findings).await {
        if !checks_one_host {
            replica_list::examine(&client.gateways, &mut findings).await;
        }
        personal::check_version(client, &mut findings).await;
        credentials::check(workspaces, &proxies, &overrides, client, &mut findings).await;
        evermint_cli::person::access::check(client, &mut findings).await;
    }
    findings
}

/// Whether a source for the cluster's key-encryption key is configured.
fn has_key(settings: &Settings) -> bool {
    settings.kek_file.is_some()
        || !settings.kek_command.is_empty()
        || std::env::var_os(KEK_VARIABLE).is_some()
}

/// Checks that this machine can confine a command in namespaces. Only `agent run --isolate` needs
/// this, so a failure is a warning.
fn check_isolation(findings: &mut CheckResults) {
    match evermint_isolation::check_isolation() {
        Ok(()) => findings.ok("isolation", "`agent run --isolate` works on this machine"),
        Err(unavailable) => findings.warning(
            "isolation",
            format!(
                "`agent run --isolate` does not work on this machine: {}",
                unavailable.problem
            ),
            &unavailable.remedy,
        ),
    }
}

/// Whether no setting of a replica was given. The admin token does not count, because every client
/// has that option too.
fn is_default(settings: &Settings) -> bool {
    let client = Settings {
        admin_token_file: settings.admin_token_file.clone(),
        ..Settings::default()
    };
    *settings == client
}

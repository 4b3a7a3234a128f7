//! Decides which cluster a command calls, and with which credentials.
//!
//! A gateway, its CA and its credentials form one unit. They come from flags, from environment variables or from a
//! context, and flags take precedence. Credentials follow a gateway from another source only within their own cluster.

use std::collections::BTreeMap;

use anyhow::Result;
use clap::ArgMatches;
use clap::parser::ValueSource;
use evermint_process::exit::usage;
use evermint_process::stdio::note;

use super::membership::{self, Membership};
use super::store::{Contexts, StoredContext};
use crate::common::gateways::ClientArgs;

/// The options that authenticate an operator. A context can store these.
const OPERATOR_CREDENTIALS: [&str; 2] = ["admin_token_file", "client_cert"];

/// The options that authenticate a sandbox or a client.
const WORKLOAD_CREDENTIALS: [&str; 4] = [
    "client_id",
    "identity_token_file",
    "sandbox_token_file",
    "token_file",
];

/// The source of each option that has a value.
#[derive(Clone, Debug, Default)]
pub struct GivenOptions(BTreeMap<String, ValueSource>);

impl GivenOptions {
    pub fn of(matches: &ArgMatches) -> Self {
        let levels = std::iter::successors(Some(matches), |m| Some(m.subcommand()?.1));
        let given = levels.flat_map(|level| {
            level
                .ids()
                .filter_map(|id| Some((id.to_string(), level.value_source(id.as_str())?)))
        });
        Self(given.collect())
    }

    /// Treats an option as if it had not been given.
    pub fn forget(&mut self, option: &str) {
        self.0.remove(option);
    }

    pub fn is_flag(&self, option: &str) -> bool {
        self.0.get(option) == Some(&ValueSource::CommandLine)
    }

    fn is_variable(&self, option: &str) -> bool {
        self.0.get(option) == Some(&ValueSource::EnvVariable)
    }

    fn has(&self, option: &str) -> bool {
        self.is_flag(option) || self.is_variable(option)
    }

    fn credentials(&self) -> impl Iterator<Item = &'static str> {
        let all = OPERATOR_CREDENTIALS.into_iter().chain(WORKLOAD_CREDENTIALS);
        all.filter(|option| self.has(option))
    }
}

impl ClientArgs {
    /// Completes the options from the named or the current context, and drops credentials of other clusters.
    pub async fn in_context(mut self, given: &GivenOptions) -> Result<Self> {
        let given = &mut given.clone();
        let context = self.chosen_context(given)?;

        if let Some((_, stored)) = &context
            && given.is_flag("context")
        {
            self.prefer_context(stored, given)?;
        }
        self.prefer_gateway_flag(given).await?;

        if let Some((name, stored)) = context
            && self.fits_context(&name, &stored, given).await?
        {
            if given.is_variable("admin_token_file")
                && !given.has("gateway")
                && stored.has_credentials()
                && stored.admin_token_file != self.admin_token_file
            {
                note(&format!(
                    "warning: EVERMINT_ADMIN_TOKEN_FILE replaces the credentials of context {name}"
                ));
            }
            self.complete(stored, given);
            self.context = Some(name);
        }
        Ok(self)
    }

    /// The named context. The current one applies only to commands that name no gateway.
    fn chosen_context(&mut self, given: &GivenOptions) -> Result<Option<(String, StoredContext)>> {
        let named = self.context.take();
        if named
            .as_ref()
            .map_or(given.has("gateway"), String::is_empty)
        {
            return Ok(None);
        }

        let contexts = Contexts::load()?;
        let Some(name) = named.or_else(|| contexts.current.clone()) else {
            return Ok(None);
        };
        let stored = contexts.named(&name)?.clone();
        Ok(Some((name, stored)))
    }

    /// Ignores the environment variables that compete with a context that the command line names.
    pub(super) fn prefer_context(
        &mut self,
        stored: &StoredContext,
        given: &mut GivenOptions,
    ) -> Result<()> {
        match exported_gateways() {
            Some(exported)
                if exported
                    .iter()
                    .all(|url| membership::lists(&stored.gateway, url)) => {}
            Some(_) => {
                refuse_workload_variables(given)?;
                self.ignore_variables(&["gateway", "workspace", "tls_ca"], given);
                self.ignore_variables(&OPERATOR_CREDENTIALS, given);
            }
            // These variables name no cluster, so they may supply what the context lacks.
            None => {
                if stored.has_credentials() {
                    self.ignore_variables(&OPERATOR_CREDENTIALS, given);
                }
                if stored.tls_ca.is_some() {
                    self.ignore_variables(&["tls_ca"], given);
                }
            }
        }
        Ok(())
    }

    /// Ignores exported credentials if `--gateway` leads out of the cluster that they were exported for.
    pub(super) async fn prefer_gateway_flag(&mut self, given: &mut GivenOptions) -> Result<()> {
        let Some(gateway) = exported_gateways() else {
            return Ok(());
        };
        if !given.is_flag("gateway") || !given.credentials().any(|option| given.is_variable(option))
        {
            return Ok(());
        }

        let exported_ca = std::env::var_os("EVERMINT_TLS_CA").map(Into::into);
        let mut home = Self {
            gateway,
            tls_ca: exported_ca.or_else(|| self.tls_ca.clone()),
            ..self.clone()
        };
        if given.is_flag("admin_token_file") {
            home.admin_token_file = None;
        }

        match membership::check(&home, self).await {
            Membership::Same(gateways) => self.gateway = gateways,
            // Scripts turn to another replica precisely when the exported one is down.
            Membership::Unknown => {}
            Membership::Foreign => {
                refuse_workload_variables(given)?;
                self.ignore_variables(&OPERATOR_CREDENTIALS, given);
                note(
                    "warning: --gateway is not a known replica of the cluster at EVERMINT_GATEWAY, so the credentials in the environment are not used",
                );
            }
        }
        Ok(())
    }

    /// Whether the context applies to the gateways that the command is going to call.
    async fn fits_context(
        &mut self,
        name: &str,
        stored: &StoredContext,
        given: &GivenOptions,
    ) -> Result<bool> {
        let lends_credentials = stored.has_credentials() && given.credentials().next().is_none();
        if !given.has("gateway") || (given.is_flag("gateway") && !lends_credentials) {
            return Ok(true);
        }

        let (home, target) = self.both_sides(stored, given);

        // If the cluster cannot be asked, a certificate from the context's own CA has to do.
        let is_pinned = stored.tls_ca.is_some()
            && target.tls_ca == stored.tls_ca
            && self.gateway.iter().all(|url| url.starts_with("https://"));
        match membership::check(&home, &target).await {
            Membership::Same(gateways) => {
                self.gateway = gateways;
                return Ok(true);
            }
            Membership::Unknown if is_pinned => return Ok(true),
            Membership::Unknown | Membership::Foreign => {}
        }

        let gateways = self.gateway.join(",");
        let problem = format!("{gateways} is not a known replica of the cluster of context {name}");
        if given.is_flag("gateway") && !given.is_flag("context") {
            note(&format!(
                "warning: {problem}, so EVERMINT_CONTEXT is ignored"
            ));
            return Ok(false);
        }
        Err(usage(format!(
            "{problem}; name either the context (--context, EVERMINT_CONTEXT) or the gateway (--gateway, EVERMINT_GATEWAY), or store the address with `evermint context set {name} --gateway URL,…`"
        )))
    }

    /// Refuses to point a context at another cluster while it keeps the credentials of the old one.
    pub(super) async fn check_move(
        &self,
        name: &str,
        stored: &StoredContext,
        given: &GivenOptions,
    ) -> Result<()> {
        let has_new_credentials = given.credentials().any(|option| given.is_flag(option));
        let keeps_a_gateway = self
            .gateway
            .iter()
            .any(|url| membership::lists(&stored.gateway, url));
        if !given.is_flag("gateway")
            || !stored.has_credentials()
            || has_new_credentials
            || keeps_a_gateway
        {
            return Ok(());
        }

        let (home, target) = self.both_sides(stored, given);
        match membership::check(&home, &target).await {
            Membership::Same(_) => Ok(()),
            Membership::Unknown | Membership::Foreign => Err(usage(format!(
                "the new gateway is not a known replica of the cluster of context {name}; \
             give the credentials for it too, with --admin-token-file or --client-cert"
            ))),
        }
    }

    /// The options of a context alone, and those of this command as the context completes them.
    fn both_sides(&self, stored: &StoredContext, given: &GivenOptions) -> (Self, Self) {
        let mut home = Self {
            deadline: self.deadline,
            ..Self::default()
        };
        home.complete(stored.clone(), &GivenOptions::default());

        let mut target = self.clone();
        target.complete(stored.clone(), given);
        (home, target)
    }

    fn ignore_variables(&mut self, options: &[&str], given: &mut GivenOptions) {
        for option in options {
            if !given.is_variable(option) {
                continue;
            }

            given.forget(option);
            match *option {
                "tls_ca" => self.tls_ca = None,
                "admin_token_file" => self.admin_token_file = None,
                "client_cert" => (self.client_cert, self.client_key) = (None, None),
                // `complete` replaces the gateway and the workspace.
                _ => {}
            }
        }
    }

    /// Takes the options that were not given from a context.
    pub(super) fn complete(&mut self, stored: StoredContext, given: &GivenOptions) {
        if !given.has("gateway") {
            self.gateway = stored.gateway;
        }
        if !given.has("workspace") {
            self.workspace = stored.workspace.unwrap_or_else(|| "default".to_owned());
        }
        self.tls_ca = self.tls_ca.take().or(stored.tls_ca);

        if given.credentials().next().is_none() {
            self.admin_token_file = stored.admin_token_file;
            self.client_cert = stored.client_cert;
            self.client_key = stored.client_key;
        }
    }
}

/// The gateways in the environment, even if a flag overrides them.
pub(super) fn exported_gateways() -> Option<Vec<String>> {
    let list = std::env::var("EVERMINT_GATEWAY").ok()?;
    (!list.is_empty()).then(|| list.split(',').map(str::to_owned).collect())
}

/// Ignoring the credentials of a sandbox or a client could run the command with an operator's permissions instead.
fn refuse_workload_variables(given: &GivenOptions) -> Result<()> {
    match WORKLOAD_CREDENTIALS
        .iter()
        .find(|option| given.is_variable(option))
    {
        Some(option) => Err(usage(format!(
            "the environment sets --{} for the cluster at EVERMINT_GATEWAY, but the command names another cluster; pass the option as a flag, or unset the variables",
            option.replace('_', "-")
        ))),
        None => Ok(()),
    }
}

//! Decides which cluster a command calls, in which workspace, and with which credentials.
//!
//! Each option comes from its flag, or else from its environment variable, or else from the
//! context. The exceptions are listed under "Contexts" in `docs/reference/settings.md`, and each
//! has one function here:
//!
//! | The command has | Function |
//! | --- | --- |
//! | a gateway, but names no context | `chosen_context` |
//! | `--context`, and variables that compete with it | `prefer_named_context` |
//! | `--gateway`, and credentials that were exported for another gateway | `prefer_gateway_flag` |
//! | a gateway, and a named context | `fits_context` |
//!
//! Where an exception sets a workspace or an identity aside that the user may have meant, it
//! records a [`Conflict`]. The command can then read, but not change anything.

use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_core::suggest;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;

use super::given::{GivenOptions, OPERATOR_CREDENTIALS, WORKLOAD_CREDENTIALS, exported_gateways};
use super::membership::{self, Membership};
use super::store::{Contexts, StoredContext};
use crate::common::gateways::{ClientArgs, Conflict};

impl ClientArgs {
    /// Completes the options from the named or the current context, and drops credentials of other
    /// clusters.
    pub async fn in_context(mut self, given: &GivenOptions) -> Result<Self> {
        let given = &mut given.clone();
        let context = self.chosen_context(given)?;

        if let Some((name, stored)) = &context
            && given.is_flag("context")
        {
            self.prefer_named_context(name, stored, given).await?;
        }
        self.prefer_gateway_flag(given).await?;

        if let Some((name, stored)) = context
            && self.fits_context(&name, &stored, given).await?
        {
            if given.is_variable("admin_token_file")
                && !given.has("gateway")
                && stored.has_credentials()
                && !self.has_credentials_of(&stored)
            {
                note(&format!(
                    "warning: EVERMINT_ADMIN_TOKEN_FILE replaces the credentials of context {name}"
                ));
            }
            self.complete(stored, given);
            self.context = Some(name);
        }

        for conflict in &self.conflicts {
            note(&format!(
                "warning: {}; the first is used for reads",
                conflict.values
            ));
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

    /// Lets `--context` replace the variables that compete with it, and reports those that had
    /// another value.
    async fn prefer_named_context(
        &mut self,
        name: &str,
        stored: &StoredContext,
        given: &mut GivenOptions,
    ) -> Result<()> {
        let (exported, before) = (self.clone(), given.clone());
        self.ignore_competing_variables(stored, given)?;

        let is_ignored = |option| before.has(option) && !given.has(option);
        if is_ignored("workspace") && exported.workspace != stored.workspace() {
            self.conflicts.push(Conflict {
                values: format!(
                    "context {name} has the workspace {}, but EVERMINT_WORKSPACE is {}",
                    stored.workspace(),
                    exported.workspace
                ),
                flag: "--workspace",
            });
        }

        let is_replaced = OPERATOR_CREDENTIALS.into_iter().any(is_ignored)
            && given.credentials().next().is_none();
        if !is_replaced || exported.has_credentials_of(stored) {
            return Ok(());
        }

        let (variable, flag) = if exported.admin_token_file.is_some() {
            ("EVERMINT_ADMIN_TOKEN_FILE", "--admin-token-file")
        } else {
            ("EVERMINT_CLIENT_CERT", "--client-cert")
        };
        if exported.is_exported_for_other_cluster(stored).await {
            note(&format!(
                "warning: {variable} is not used, because EVERMINT_GATEWAY is not a known replica of the cluster of context {name}"
            ));
            return Ok(());
        }

        let [own, other] = [
            stored
                .admin_token_file
                .as_ref()
                .or(stored.client_cert.as_ref()),
            exported
                .admin_token_file
                .as_ref()
                .or(exported.client_cert.as_ref()),
        ]
        .map(|path| path.map_or_else(|| "nothing".to_owned(), |path| evermint_files::shown(path)));
        self.conflicts.push(Conflict {
            values: format!("context {name} authenticates with {own}, but {variable} is {other}"),
            flag,
        });
        Ok(())
    }

    /// Ignores the environment variables that compete with a context that the command line names.
    pub(super) fn ignore_competing_variables(
        &mut self,
        stored: &StoredContext,
        given: &mut GivenOptions,
    ) -> Result<()> {
        match exported_gateways() {
            // The variables were exported for this context's own addresses.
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

    /// Whether `EVERMINT_GATEWAY` shows that the exported credentials are not meant for the cluster
    /// of a context.
    async fn is_exported_for_other_cluster(&self, stored: &StoredContext) -> bool {
        let Some(gateway) = exported_gateways() else {
            return false;
        };

        let (home, exported) = self.both_sides(stored, &GivenOptions::default());
        let exported = Self {
            gateway,
            ..exported
        };
        matches!(
            membership::check(&home, &exported).await,
            Membership::Foreign
        )
    }

    /// Whether these options authenticate with the same file as a context. A token takes precedence
    /// over a certificate.
    fn has_credentials_of(&self, stored: &StoredContext) -> bool {
        let resolved = |token: &Option<PathBuf>, certificate: &Option<PathBuf>| {
            let path: &Path = token.as_ref().or(certificate.as_ref())?;
            Some(path.canonicalize().unwrap_or_else(|_| path.to_owned()))
        };
        resolved(&self.admin_token_file, &self.client_cert)
            == resolved(&stored.admin_token_file, &stored.client_cert)
    }

    /// Ignores exported credentials if `--gateway` leads out of the cluster that they were exported
    /// for.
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

        // Scripts turn to another replica precisely when the exported one is down. A certificate
        // from the exported CA has to do then.
        let is_pinned = std::env::var_os("EVERMINT_TLS_CA").is_some()
            && self.tls_ca == home.tls_ca
            && self.gateway.iter().all(|url| url.starts_with("https://"));
        match membership::check(&home, self).await {
            Membership::Same(gateways) => self.gateway = gateways,
            Membership::Unknown if is_pinned => note(
                "warning: the cluster at EVERMINT_GATEWAY cannot be asked whether --gateway is one of its replicas; the credentials in the environment are used if its certificate is from EVERMINT_TLS_CA",
            ),
            Membership::Unknown => {
                return Err(advised(
                    "the cluster at EVERMINT_GATEWAY cannot be asked whether --gateway is one of its replicas, so the credentials in the environment are not sent there",
                    "list all replicas in EVERMINT_GATEWAY, separated by commas",
                ));
            }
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
            Membership::Unknown if is_pinned => {
                note(&format!(
                    "warning: the cluster of context {name} cannot be asked whether the gateway is one of its replicas; the context is used if the gateway's certificate is from the context's CA"
                ));
                return Ok(true);
            }
            Membership::Unknown | Membership::Foreign => {}
        }

        let gateways = self.gateway.join(",");
        let problem = format!("{gateways} is not a known replica of the cluster of context {name}");
        if given.is_flag("gateway") && !given.is_flag("context") {
            note(&format!(
                "warning: {problem}, so EVERMINT_CONTEXT is ignored"
            ));
            if !given.has("workspace") && self.workspace != stored.workspace() {
                self.conflicts.push(Conflict {
                    values: format!(
                        "the workspace without a context is {}, but context {name} has {}",
                        self.workspace,
                        stored.workspace()
                    ),
                    flag: "--workspace",
                });
            }
            return Ok(false);
        }
        Err(usage(format!(
            "{problem}; name either the context (--context, EVERMINT_CONTEXT) or the gateway \
             (--gateway, EVERMINT_GATEWAY), or store the address with {}",
            suggest!("context set {} --gateway URL", name)
        )))
    }

    /// Refuses to point a context at another cluster, which would get the keys and the credentials
    /// that later commands mean for the old one.
    pub(super) async fn check_move(
        &self,
        name: &str,
        stored: &StoredContext,
        given: &GivenOptions,
    ) -> Result<()> {
        let keeps_a_gateway = self
            .gateway
            .iter()
            .any(|url| membership::lists(&stored.gateway, url));
        if !given.is_flag("gateway") || keeps_a_gateway {
            return Ok(());
        }

        let (home, target) = self.both_sides(stored, given);
        let is_same = match membership::check(&home, &target).await {
            Membership::Same(_) => true,
            Membership::Foreign => false,
            // The stored address has never worked, so it may be mistyped. Another CA still shows
            // another cluster, and the stored credentials go to no unknown address.
            Membership::Unknown => {
                let ca = |args: &Self| std::fs::read(args.tls_ca.as_ref()?).ok();
                let has_new_credentials = given.credentials().any(|option| given.is_flag(option));
                ca(&home).is_none_or(|old| Some(old) == ca(&target))
                    && (has_new_credentials || !stored.has_credentials())
            }
        };
        if is_same {
            return Ok(());
        }
        Err(usage(format!(
            "the new gateway is not a known replica of the cluster of context {name}; give the \
             context another name, or first run {}",
            suggest!("context delete {}", name)
        )))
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
        if !given.has("workspace") {
            stored.workspace().clone_into(&mut self.workspace);
        }
        if !given.has("gateway") {
            self.gateway = stored.gateway;
        }
        self.tls_ca = self.tls_ca.take().or(stored.tls_ca);

        if given.credentials().next().is_none() {
            self.admin_token_file = stored.admin_token_file;
            self.client_cert = stored.client_cert;
            self.client_key = stored.client_key;
        }
    }
}

/// Ignoring the credentials of a sandbox or a client could run the command with an operator's
/// permissions instead.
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

//! Computes the environment variables of a command that runs under this agent, and writes the files
//! that they point to.
//!
//! The command must use the agent without being configured for it, and must not get real tokens in
//! its environment. So its variables name the agent as its HTTP proxy, make it trust the agent's
//! CA, and hold placeholders.
//!
//! The crate `evermint-environment` computes most of them from a snapshot of the sandbox's
//! credentials. This file supplies the details of the running agent, and adds the variables for its
//! *metadata endpoints* that serve live tokens. These optional endpoints imitate the local services
//! from which the SDKs of Google, AWS and Azure fetch credentials in the cloud.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use evermint_client::Snapshot;
use evermint_environment::files::{BUNDLE, CERTIFICATES, PublicFiles};
use evermint_environment::{
    GOOGLE_METADATA, LocalAgent, Surroundings, git_hosts, own_secrets, process_variables,
    rival_variables, vertex, write_program_files,
};

use crate::access::overlap;
use crate::agent::Agent;
use crate::config::{Cloud, Config};
use crate::error::Error;
use crate::metadata::{aws, azure, azure_cli, provider, warn_of_further_live_tokens};
use crate::proxy::ca::Ca;

impl Agent {
    /// The variables to set for a command that inherits the rest of its environment from this
    /// process. Also writes the files that they point to, such as Java's trust store, into the
    /// agent's state directory.
    ///
    /// # Errors
    /// [`Error::State`] if a file that a variable names cannot be written.
    pub fn environment(&self) -> Result<BTreeMap<String, String>, Error> {
        let surroundings = Surroundings {
            is_isolated: false,
            allows_metadata: self.state.destinations.allows_metadata(),
        };
        self.variables_over(process_variables(), &self.state.ca.files, surroundings)
    }

    /// Like `environment`, for an isolated command, which cannot see the agent's state directory.
    /// It inherits only `inherited`, and all files that its variables point to are written to
    /// `files`.
    ///
    /// # Errors
    /// [`Error::State`] if one of these files cannot be written.
    pub fn environment_in(
        &self,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<BTreeMap<String, String>, Error> {
        // Copy both PEM files: the CAs that the agent adds, and those together with the system's
        // CAs.
        for name in [CERTIFICATES, BUNDLE] {
            files.write(name, &self.state.ca.files.read(name)?)?;
        }
        let surroundings = Surroundings {
            is_isolated: true,
            allows_metadata: self.state.destinations.allows_metadata(),
        };
        self.variables_over(inherited, files, surroundings)
    }

    /// The user's settings for attached clouds, such as a region, that an isolated command inherits.
    pub fn cloud_settings(&self) -> BTreeMap<String, String> {
        let mut variables = process_variables();
        let snapshot = self.state.client.snapshot();
        let names = vertex::inherited_settings(&snapshot, |name| variables.contains_key(name));
        variables.retain(|name, _| names.contains(&name.as_str()));
        variables
    }

    /// The git hosts, such as `github.com`, for which the sandbox has a credential.
    pub fn git_hosts(&self) -> Vec<String> {
        git_hosts(&self.state.client.snapshot())
    }

    /// The variables to remove from the environment that a command inherits. They may hold the
    /// user's own credentials, which tools would prefer to the sandbox's. For example, `gh` prefers
    /// `GH_TOKEN` to the placeholder in `GITHUB_TOKEN`.
    pub fn replaced_variables(&self) -> BTreeSet<String> {
        &self.served_by_metadata() | &rival_variables(&self.state.client.snapshot())
    }

    /// Computes the variables to set on top of `inherited`. `files` already has the CA
    /// certificates, and receives the other files.
    fn variables_over(
        &self,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
        surroundings: Surroundings,
    ) -> Result<BTreeMap<String, String>, Error> {
        let snapshot = self.state.client.snapshot();

        // With Google's metadata endpoint, its SDKs also need the provider's non-secret settings,
        // such as the project and the region.
        let google = self.server.local.serves(Cloud::Google);
        let google =
            google.and_then(|metadata| provider(&snapshot, metadata, &self.state.target).ok());
        let agent = LocalAgent {
            address: self.address(),
            metadata_address: self.local_address(),
            secret: self.secret.as_ref().and_then(|secret| secret.expose_str()),
            served_by_metadata: self.served_by_metadata(),
            google_settings: google.map(|provider| provider.plain),
            surroundings,
            target: &self.state.target,
        };

        let path = inherited.get("PATH").cloned();
        let passed = inherited.clone();
        let (mut variables, settings) = agent.environment(&snapshot, inherited, files)?;
        if settings.has_only_agents_azure_identity
            && let Some(path) = path
        {
            azure_cli::install(&snapshot, files, &path, &mut variables)?;
        }
        self.report_own_secrets(&snapshot, &passed, &variables);
        overlap::warn(&snapshot);
        if let Some(metadata) = self.server.local.serves(Cloud::Azure) {
            warn_of_further_live_tokens(&self.state, metadata);
        }
        if let Some(recorder) = &self.state.recorder {
            let providers = &settings.unoffered_azure_providers;
            recorder.findings.set_unoffered_providers(providers);
        }

        // An agent starts only one command.
        self.state.program.get_or_init(|| settings);
        self.metadata_environment(&mut variables, files)?;
        Ok(variables)
    }

    /// Warns of the providers' secrets among the variables that are `passed` to a command. One that
    /// it does not get may explain a failure.
    fn report_own_secrets(
        &self,
        snapshot: &Snapshot,
        passed: &BTreeMap<String, String>,
        set: &BTreeMap<String, String>,
    ) {
        let mut users = process_variables();
        users.extend(passed.clone());
        let removed = self.served_by_metadata();
        users.retain(|name, _| !removed.contains(name));

        for secret in own_secrets(snapshot, &users, set) {
            if passed.contains_key(&secret.variable) {
                tracing::warn!(
                    "the program inherits your {}, which holds a real secret for provider {}; {}",
                    secret.variable,
                    secret.provider,
                    secret.remedy()
                );
            } else if let Some(recorder) = &self.state.recorder {
                recorder.findings.withheld_secret.get_or_init(|| secret);
            }
        }
    }

    /// The names of the credential variables, such as `AWS_ACCESS_KEY_ID`, of each provider that a
    /// metadata endpoint serves. A command must not have them, not even as placeholders: an SDK
    /// would use their values and never ask the endpoint.
    fn served_by_metadata(&self) -> BTreeSet<String> {
        let snapshot = self.state.client.snapshot();
        let mut replaced = BTreeSet::new();
        for cloud in [Cloud::Google, Cloud::Aws, Cloud::Azure] {
            // Nothing is added if the endpoint is disabled, or if it has no provider that it may
            // serve.
            let metadata = self.server.local.serves(cloud);
            let given = metadata
                .and_then(|metadata| provider(&snapshot, metadata, &self.state.target).ok());
            let credentials = given.into_iter().flat_map(|provider| provider.credentials);
            let variables = credentials.flat_map(|credential| credential.variables());
            replaced.extend(variables.map(|variable| variable.key.clone()));
        }
        replaced
    }

    /// Adds the variables through which each cloud's SDKs find its metadata endpoint, if that is
    /// enabled.
    ///
    /// The endpoints of AWS and Azure require a random key, which the SDK sends back with each
    /// request. The key for AWS is written to `files`. Google's protocol has no key.
    fn metadata_environment(
        &self,
        variables: &mut BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<(), Error> {
        let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
        let address = self.local_address();
        let local = &self.server.local;
        if local.serves(Cloud::Google).is_some() {
            for name in GOOGLE_METADATA {
                set(name, address.to_string());
            }
        }
        if local.serves(Cloud::Aws).is_some() {
            let path = files.write_with_mode("aws-key", local.aws_key.as_bytes(), 0o600)?;
            set(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                format!("http://{address}{}", aws::PATH),
            );
            set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path);
        }
        if local.serves(Cloud::Azure).is_some() {
            set(
                "IDENTITY_ENDPOINT",
                format!("http://{address}{}", azure::PATH),
            );
            set("IDENTITY_HEADER", local.azure_key.clone());
        }
        Ok(())
    }
}

/// Prepares the files of an agent without starting it, for `evermint agent init`. Creates the
/// agent's CA unless it exists, and writes the files that programs need in order to trust it into
/// the subdirectory `public` of the state directory.
///
/// Returns the path of the CA's file, which contains its private key, and the path of `public`,
/// which contains no secret.
///
/// # Errors
/// [`Error::State`] or [`Error::Setting`].
pub fn prepare_state(config: &Config) -> Result<(PathBuf, PathBuf), Error> {
    let ca = Ca::open(
        &config.state_dir,
        config.ca_file.as_deref(),
        &config.upstream_authorities()?,
    )?;
    let public = write_program_files(&ca.files.dir.join("public"), ca.added.as_bytes())?;
    Ok((ca.key_file, public))
}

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

use evermint_environment::files::{BUNDLE, CERTIFICATES, PublicFiles};
use evermint_environment::{
    LocalAgent, concealed_variables, git_hosts, place, process_variables, rival_switches,
    rival_variables, write_program_files,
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
        // The settings from the user's AWS profile are no variables of this process.
        let mut inherited = process_variables();
        let mut variables = self.cloud_settings();
        variables.retain(|name, value| inherited.get(name) != Some(value));
        inherited.extend(variables.clone());

        variables.extend(self.variables_over(inherited, &self.state.ca.files, false)?);
        Ok(variables)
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
        self.variables_over(inherited, files, true)
    }

    /// The user's settings for attached clouds, such as a region, that an isolated command inherits.
    pub fn cloud_settings(&self) -> BTreeMap<String, String> {
        place::users_settings(&self.state.client.snapshot(), process_variables())
    }

    /// The text with each live secret replaced by its placeholder; `None` if it has none.
    pub fn conceal(&self, text: &str) -> Option<String> {
        self.state.client.snapshot().conceal(text)
    }

    /// The git hosts, such as `github.com`, for which the sandbox has a credential.
    pub fn git_hosts(&self) -> Vec<String> {
        git_hosts(&self.state.client.snapshot())
    }

    /// The variables to remove from the environment that a command inherits. They may hold the
    /// user's own credentials, which tools would prefer to the sandbox's. For example, `gh` prefers
    /// `GH_TOKEN` to the placeholder in `GITHUB_TOKEN`.
    pub fn replaced_variables(&self) -> BTreeSet<String> {
        let snapshot = self.state.client.snapshot();
        let mut replaced = &self.served_by_metadata() | &rival_variables(&snapshot);

        // An isolated command has a switch only if the user has named it.
        if !self.state.program.get().is_some_and(|p| p.is_isolated) {
            replaced.extend(rival_switches(&snapshot));
        }
        replaced
    }

    /// Computes the variables to set on top of `inherited`. `files` already has the CA
    /// certificates, and receives the other files.
    fn variables_over(
        &self,
        mut inherited: BTreeMap<String, String>,
        files: &PublicFiles,
        is_isolated: bool,
    ) -> Result<BTreeMap<String, String>, Error> {
        let snapshot = self.state.client.snapshot();
        let local = &self.server.local;
        let agent = LocalAgent {
            address: self.address(),
            metadata_address: self.local_address(),
            secret: self.secret.as_ref().and_then(|secret| secret.expose_str()),
            served_by_metadata: self.served_by_metadata(),
            serves_google: local.serves(Cloud::Google).is_some(),
            serves_aws: local.serves(Cloud::Aws).is_some(),
            is_isolated,
        };

        // An isolated command also gets those of the user's variables that are nothing but a secret.
        let mut variables = concealed_variables(&snapshot, &inherited);
        if is_isolated {
            let placeholders = snapshot.lasting_environment();
            let mut others = concealed_variables(&snapshot, &process_variables());
            others.retain(|_, value| placeholders.values().any(|own| own == value));
            others.append(&mut variables);
            variables = others;
        }
        let replaced = &agent.served_by_metadata | &rival_variables(&snapshot);
        variables.retain(|name, _| !replaced.contains(name) && !name.starts_with("EVERMINT_"));
        inherited.extend(variables.clone());

        let path = inherited.get("PATH").cloned();
        let (set, settings) = agent.environment(&snapshot, inherited, files)?;
        variables.extend(set);
        if let Some(metadata) = local.serves(Cloud::Azure) {
            warn_of_further_live_tokens(&self.state, metadata);
        } else if let Some(path) = path.filter(|_| is_isolated) {
            azure_cli::install(&snapshot, files, &path, &mut variables)?;
        }
        overlap::warn(&snapshot);

        // An agent starts only one command.
        self.state.program.get_or_init(|| settings);
        self.metadata_environment(&mut variables, files)?;
        Ok(variables)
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

    /// Adds the variables through which the SDKs of AWS and Azure find their endpoint for live
    /// tokens, if that is enabled.
    ///
    /// Both require a random key, which the SDK sends back with each request. The key for AWS is
    /// written to `files`.
    fn metadata_environment(
        &self,
        variables: &mut BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<(), Error> {
        let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
        let address = self.local_address();
        let local = &self.server.local;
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

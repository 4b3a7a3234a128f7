//! The variables and files of a program under this agent. The crate `evermint-environment` has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use evermint_environment::files::{BUNDLE, CERTIFICATES, PublicFiles};
use evermint_environment::{
    LocalAgent, git_hosts, process_variables, rival_variables, write_program_files,
};

use crate::agent::Agent;
use crate::config::{Cloud, Config};
use crate::error::Error;
use crate::metadata::{aws, azure, provider};
use crate::proxy::ca::Ca;

impl Agent {
    /// The variables to set for a command under the agent, which inherits the others from this process.
    ///
    /// # Errors
    /// [`Error::State`] if a file that a variable names cannot be written.
    pub fn environment(&self) -> Result<BTreeMap<String, String>, Error> {
        self.variables_over(process_variables(), &self.state.ca.files)
    }

    /// The variables to set on top of `inherited`, for a command that cannot see the agent's state directory. All files that
    /// they name are written to `files`.
    ///
    /// # Errors
    /// [`Error::State`] if one of these files cannot be written.
    pub fn environment_in(
        &self,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<BTreeMap<String, String>, Error> {
        for name in [CERTIFICATES, BUNDLE] {
            files.write(name, &self.state.ca.files.read(name)?)?;
        }
        self.variables_over(inherited, files)
    }

    /// The git hosting services for which the sandbox has a credential.
    pub fn git_hosts(&self) -> Vec<String> {
        git_hosts(&self.state.client.snapshot())
    }

    /// The variables that a command must not inherit, because they would win over a provider.
    pub fn replaced_variables(&self) -> BTreeSet<String> {
        &self.served_by_metadata() | &rival_variables(&self.state.client.snapshot())
    }

    fn variables_over(
        &self,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<BTreeMap<String, String>, Error> {
        let snapshot = self.state.client.snapshot();
        let google = self.server.local.serves(Cloud::Google);
        let google = google.and_then(|metadata| provider(&snapshot, metadata).ok());
        let agent = LocalAgent {
            address: self.address(),
            secret: self.secret.as_ref().and_then(|secret| secret.expose_str()),
            served_by_metadata: self.served_by_metadata(),
            google_settings: google.map(|provider| provider.plain),
        };

        let mut variables = agent.environment(&snapshot, inherited, files)?;
        self.metadata_environment(&mut variables, files)?;
        Ok(variables)
    }

    /// The variables of providers that have a metadata endpoint. A command must have none of them: an SDK would use
    /// their values as a credential and never ask the endpoint.
    fn served_by_metadata(&self) -> BTreeSet<String> {
        let snapshot = self.state.client.snapshot();
        let mut replaced = BTreeSet::new();
        for cloud in [Cloud::Google, Cloud::Aws, Cloud::Azure] {
            let metadata = self.server.local.serves(cloud);
            let given = metadata.and_then(|metadata| provider(&snapshot, metadata).ok());
            let credentials = given.into_iter().flat_map(|provider| provider.credentials);
            let variables = credentials.flat_map(|credential| credential.variables());
            replaced.extend(variables.map(|variable| variable.key.clone()));
        }
        replaced
    }

    /// The variables that lead SDKs to the enabled metadata endpoints.
    fn metadata_environment(
        &self,
        variables: &mut BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<(), Error> {
        let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
        let address = self.local_address();
        let local = &self.server.local;
        if local.serves(Cloud::Google).is_some() {
            for name in ["GCE_METADATA_HOST", "GCE_METADATA_IP", "GCE_METADATA_ROOT"] {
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

/// Creates the CA unless it exists, and writes the files for programs to the directory `public` of the state directory.
/// Returns the paths of both.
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

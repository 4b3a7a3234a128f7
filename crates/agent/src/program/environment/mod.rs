//! The environment variables of a command under the agent: proxy, CA certificates and placeholders,
//! but no secrets.
//!
//! `runtimes` leads HTTP clients to the proxy, `models` leads model SDKs to the routes, and `git` gives
//! placeholders to git.

mod address;
mod git;
mod java;
mod models;
pub(crate) mod remote;
mod rivals;
mod runtimes;
mod tls_proxy;
pub(super) mod variables;

use std::collections::{BTreeMap, BTreeSet};

use address::AgentAddress;
use evermint_client::Snapshot;
use evermint_core::variable::is_forbidden;
use variables::Variables;

use crate::agent::Agent;
use crate::config::Cloud;
use crate::error::Error;
use crate::metadata::{aws, azure, provider};
use crate::program::files::PublicFiles;

/// Prefix of the agent's own settings, such as the path of the sandbox's token.
pub(crate) const OWN_PREFIX: &str = "EVERMINT_";

impl Agent {
    /// The variables to set for a command under the agent, which inherits the others from this process.
    ///
    /// # Errors
    /// [`Error::State`] if a file that a variable names cannot be written.
    pub fn environment(&self) -> Result<BTreeMap<String, String>, Error> {
        self.environment_over(variables::of_process(), &self.state.ca.files)
    }

    /// The variables to set on top of `inherited`. `files` has the CA certificates, and gets the other files.
    pub(super) fn environment_over(
        &self,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<BTreeMap<String, String>, Error> {
        let snapshot = self.state.client.snapshot();
        let agent = AgentAddress {
            url: &format!("http://{}", self.address()),
            secret: self.secret.as_ref().and_then(|secret| secret.expose_str()),
        };
        let (mut placeholders, served) = (placeholders(&snapshot), self.served_by_metadata());
        placeholders.retain(|name, _| !served.contains(name));
        let mut variables = Variables::new(inherited, placeholders);
        rivals::set_aliases(&mut variables, &snapshot, Variables::has);
        git::configure(&mut variables, &snapshot, &agent.proxy());
        runtimes::use_proxy(&mut variables, &agent);
        runtimes::configure(&mut variables, files, self.address())?;
        let google = self.server.local.serves(Cloud::Google);
        let google = google.and_then(|metadata| provider(&snapshot, metadata).ok());
        models::configure(&mut variables, &snapshot, &agent, google.as_ref());
        self.metadata_environment(&mut variables, files)?;
        Ok(variables.into_set())
    }

    /// The git hosting services for which the sandbox has a credential.
    pub(super) fn git_hosts(&self) -> Vec<String> {
        let snapshot = self.state.client.snapshot();
        let mut variables = Variables::new(BTreeMap::new(), placeholders(&snapshot));
        git::hosts(&mut variables, &snapshot)
    }

    /// The variables that a command must not inherit, because they would win over a provider.
    pub fn replaced_variables(&self) -> BTreeSet<String> {
        &self.served_by_metadata() | &rivals::of(&self.state.client.snapshot())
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
        variables: &mut Variables,
        files: &PublicFiles,
    ) -> Result<(), Error> {
        let mut set = |name: &str, value: String| variables.set(name, value);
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

/// The sandbox's variables.
fn placeholders(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let mut variables = snapshot.lasting_environment();
    // The cluster refuses these names, too; the agent does not rely on it.
    variables.retain(|name, _| {
        let is_forbidden = is_forbidden(name);
        if is_forbidden {
            tracing::warn!(
                name,
                "ignoring a provider's variable, because it changes how programs run"
            );
        }
        !is_forbidden
    });
    variables
}

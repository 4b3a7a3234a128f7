//! Computes the environment of a program that the Evermint agent starts on its own machine.
//!
//! The program gets the agent as its proxy, and a placeholder for each of its sandbox's
//! credentials. A *metadata endpoint* is the alternative for cloud SDKs: they fetch real tokens
//! from it, as they would in the cloud.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use evermint_client::{PlainVariable, Snapshot};

use crate::address::AgentAddress;
use crate::files::{FileError, PublicFiles};
use crate::variables::{Variables, placeholders};
use crate::{git, models, rivals, runtimes, switches};

/// An agent as such a program sees it.
pub struct LocalAgent<'a> {
    /// The address for inference calls and proxy requests.
    pub address: SocketAddr,
    /// The secret that callers have to send, if the agent asks for one.
    pub secret: Option<&'a str>,
    /// The variables of providers that have a metadata endpoint. They get no placeholder.
    pub served_by_metadata: BTreeSet<String>,
    /// The settings of the provider behind Google's metadata endpoint, if that is enabled.
    pub google_settings: Option<Vec<&'a PlainVariable>>,
}

impl LocalAgent<'_> {
    /// The variables to set on top of `inherited`. `files` has the CA certificates, and gets the
    /// other files.
    ///
    /// # Errors
    /// If a file that a variable names cannot be written.
    pub fn environment(
        &self,
        snapshot: &Snapshot,
        inherited: BTreeMap<String, String>,
        files: &PublicFiles,
    ) -> Result<BTreeMap<String, String>, FileError> {
        let agent = AgentAddress {
            url: &format!("http://{}", self.address),
            secret: self.secret,
        };
        let mut placeholders = placeholders(snapshot);
        placeholders.retain(|name, _| !self.served_by_metadata.contains(name));

        let mut variables = Variables::new(inherited, placeholders);
        rivals::set_aliases(&mut variables, snapshot, Variables::has);
        git::configure(&mut variables, snapshot, &agent.proxy());
        runtimes::use_proxy(&mut variables, &agent);
        runtimes::configure(&mut variables, files, self.address)?;
        models::configure(
            &mut variables,
            snapshot,
            &agent,
            self.google_settings.as_deref(),
        );
        switches::warn(&variables, snapshot, self.google_settings.is_some());
        Ok(variables.into_set())
    }
}

/// The git hosting services for which the sandbox has a credential.
pub fn git_hosts(snapshot: &Snapshot) -> Vec<String> {
    let mut variables = Variables::new(BTreeMap::new(), placeholders(snapshot));
    git::hosts(&mut variables, snapshot)
}

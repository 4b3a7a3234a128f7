//! Computes the environment of a program that the Evermint agent starts on its own machine.
//!
//! The program gets the agent as its proxy, and a placeholder for each of its sandbox's
//! credentials. Cloud SDKs fetch theirs from a *metadata endpoint* of the agent, as they would in
//! the cloud. On request, that endpoint serves live tokens instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use evermint_client::Snapshot;

use crate::address::AgentAddress;
use crate::env_file::EnvFile;
use crate::files::{FileError, PublicFiles};
use crate::place::Choices;
use crate::routes::DUMMY_KEY;
use crate::tool_hosts::{self, NamedServer};
use crate::variables::{Variables, placeholders};
use crate::{
    aws, azure, default_credentials, gateway_urls, git, google, models, place, rivals, runtimes,
    vertex, watsonx,
};

/// An agent as such a program sees it.
pub struct LocalAgent<'a> {
    /// The address for inference calls and proxy requests.
    pub address: SocketAddr,
    /// The address of the metadata endpoints.
    pub metadata_address: SocketAddr,
    /// The secret that callers have to send, if the agent asks for one.
    pub secret: Option<&'a str>,
    /// The variables of providers whose live tokens are served. They get no placeholder.
    pub served_by_metadata: BTreeSet<String>,
    /// Whether Google's metadata endpoint serves live tokens.
    pub serves_google: bool,
    /// Whether the endpoint for AWS does.
    pub serves_aws: bool,
    /// Whether the program has its own home directory and network.
    pub is_isolated: bool,
}

/// What the agent has to know about its program's environment in order to serve it.
#[derive(Debug, Default)]
pub struct ProgramSettings {
    /// The projects and regions that the user has chosen.
    pub choices: Choices,
    /// Vendors' hosts without a credential to which the program may send the dummy key.
    pub routed_hosts: Vec<&'static str>,
    /// The servers that the agent, and not the user, has named in a tool's variable.
    pub named_servers: Vec<NamedServer>,
    /// Whether it has its own home directory and network.
    pub is_isolated: bool,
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
    ) -> Result<(BTreeMap<String, String>, ProgramSettings), FileError> {
        let agent = AgentAddress {
            url: &format!("http://{}", self.address),
            secret: self.secret,
        };
        let mut placeholders = placeholders(snapshot);
        placeholders.retain(|name, _| !self.served_by_metadata.contains(name));
        let env_file = EnvFile::read();
        let choices = Choices::new(snapshot, &inherited, &env_file);

        let mut variables = Variables::new(inherited, placeholders);
        rivals::set_aliases(&mut variables, snapshot, Variables::has);
        git::configure(&mut variables, snapshot, &agent.proxy());
        let named_servers = tool_hosts::configure(&mut variables, snapshot, Some(&env_file));
        runtimes::use_proxy(&mut variables, &agent);
        runtimes::configure(&mut variables, files, self.address)?;
        gateway_urls::configure(&mut variables, snapshot, &agent);
        place::configure(&mut variables, snapshot, &choices);
        models::configure(
            &mut variables,
            snapshot,
            &agent,
            &choices,
            self.serves_google,
        );
        self.configure_default_credentials(&mut variables, snapshot, files)?;

        // The program does not get these variables of the user, so they leave room for an offer.
        variables.disinherit(&rivals::rival_variables(snapshot));
        watsonx::offer_key(&mut variables, snapshot, &env_file);
        google::warn_of_open_region(&variables, snapshot, &choices);
        if !self.is_isolated {
            env_file.warn_of_hidden_names(&variables);
        }

        let settings = ProgramSettings {
            choices,
            routed_hosts: routed_hosts(&variables, snapshot),
            named_servers,
            is_isolated: self.is_isolated,
        };
        Ok((variables.into_set(), settings))
    }

    /// A provider that lacks its credential counts too, because its rules would not hold for the
    /// user's own login.
    fn configure_default_credentials(
        &self,
        variables: &mut Variables,
        snapshot: &Snapshot,
        files: &PublicFiles,
    ) -> Result<(), FileError> {
        let lacks = |name: &str| snapshot.rival_variables().iter().any(|rival| rival == name);
        let (address, is_isolated) = (self.metadata_address, self.is_isolated);

        if self.serves_google
            || vertex::credential(snapshot).is_some()
            || lacks(default_credentials::GOOGLE_FILE)
        {
            default_credentials::google(variables, files, address, is_isolated)?;
        }
        if azure::has_default_credentials(snapshot) || lacks("AZURE_CLIENT_SECRET") {
            default_credentials::azure(variables, address, is_isolated);
        }
        if !is_isolated && (self.serves_aws || lacks("AWS_ACCESS_KEY_ID")) {
            aws::use_empty_profile(variables, files)?;
        }
        Ok(())
    }
}

/// Some classes take the dummy key from the environment, but not the base URL.
fn routed_hosts(variables: &Variables, snapshot: &Snapshot) -> Vec<&'static str> {
    let mut hosts = Vec::new();
    if models::is_routed_at_openai(snapshot) {
        hosts.push("api.openai.com");
    }
    if variables.own("GEMINI_API_KEY") == Some(DUMMY_KEY) {
        hosts.push("generativelanguage.googleapis.com");
    }
    hosts
}

//! Computes the environment of a program that the Evermint agent starts on its own machine.
//!
//! The program gets the agent as its proxy, and a placeholder for each of its sandbox's
//! credentials. Cloud SDKs fetch theirs from a *metadata endpoint* of the agent, as they would in
//! the cloud. On request, that endpoint serves live tokens instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use evermint_client::{PlainVariable, Snapshot};
use evermint_core::suggestion::Target;

use crate::address::AgentAddress;
use crate::default_credentials::{self, Source, Surroundings};
use crate::env_file::EnvFile;
use crate::files::{FileError, PublicFiles};
use crate::routes::DUMMY_KEY;
use crate::switches::GoogleDefaults;
use crate::tool_hosts::{self, NamedServer};
use crate::variables::{Variables, placeholders};
use crate::{
    azure, gateway_urls, git, google, models, rivals, runtimes, shadowed, switches, vertex, watsonx,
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
    /// The settings of the provider whose live tokens Google's metadata endpoint serves.
    pub google_settings: Option<Vec<&'a PlainVariable>>,
    /// What else the program can reach.
    pub surroundings: Surroundings,
    /// The cluster for the commands that warnings suggest.
    pub target: &'a Target,
}

/// What the agent has to know about its program's environment in order to serve it.
#[derive(Debug, Default)]
pub struct ProgramSettings {
    /// The region of Vertex AI that the user has chosen for Google's SDKs.
    pub google_region: Option<String>,
    /// Vendors' hosts without a credential to which the program may send the dummy key.
    pub routed_hosts: Vec<&'static str>,
    /// The servers that the agent, and not the user, has named in a tool's variable.
    pub named_servers: Vec<NamedServer>,
    /// Whether the program has its own identity for Azure, which the agent must not replace.
    pub has_own_azure_identity: bool,
    /// Whether it is isolated and gets Azure's default credentials from the agent. It then has no
    /// login that these could displace.
    pub has_only_agents_azure_identity: bool,
    /// The providers whose tokens Azure's default credentials would yield if it were isolated.
    pub unoffered_azure_providers: Vec<String>,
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
            routes_dummy_keys: true,
        };
        let mut placeholders = placeholders(snapshot);
        placeholders.retain(|name, _| !self.served_by_metadata.contains(name));

        let mut variables = Variables::new(inherited, placeholders);
        rivals::set_aliases(&mut variables, snapshot, Variables::has);
        git::configure(&mut variables, snapshot, &agent.proxy());
        let env_file = EnvFile::read();
        let named_servers = tool_hosts::configure(&mut variables, snapshot, Some(&env_file));
        runtimes::use_proxy(&mut variables, &agent);
        runtimes::configure(&mut variables, files, self.address)?;
        gateway_urls::configure(&mut variables, snapshot, &agent);
        models::configure(
            &mut variables,
            snapshot,
            &agent,
            self.google_settings.as_deref(),
        );

        let [of_google, of_azure] = self.configure_default_credentials(&mut variables, snapshot);
        watsonx::offer_key(&mut variables, snapshot, &env_file);

        let google_defaults = match of_google {
            _ if self.google_settings.is_some() => GoogleDefaults::LiveToken,
            Some(Source::Agent | Source::AgentOrHost) => GoogleDefaults::Placeholder,
            Some(Source::Own(_) | Source::Nowhere) | None => GoogleDefaults::Own,
        };
        switches::warn(&variables, snapshot, google_defaults);
        switches::warn_of_aws_region(&variables, snapshot, self.target);
        shadowed::warn(snapshot, self.target);
        google::warn_of_open_region(&variables, snapshot);
        env_file.warn_of_hidden_names(&variables);

        let settings = ProgramSettings {
            google_region: variables.inherited(google::LOCATION).map(str::to_owned),
            routed_hosts: routed_hosts(&variables, snapshot),
            named_servers,
            has_own_azure_identity: matches!(of_azure, Some(Source::Own(_))),
            has_only_agents_azure_identity: self.surroundings.is_isolated
                && of_azure == Some(Source::Agent),
            unoffered_azure_providers: self.unoffered_azure_providers(snapshot),
            is_isolated: self.surroundings.is_isolated,
        };
        Ok((variables.into_set(), settings))
    }

    /// The providers for which `configure_default_credentials` sets nothing, only because the
    /// program is not isolated.
    fn unoffered_azure_providers(&self, snapshot: &Snapshot) -> Vec<String> {
        let has_live_token = azure::entra_tokens(snapshot)
            .any(|token| self.served_by_metadata.contains(token.key()));
        if self.surroundings.is_isolated
            || has_live_token
            || azure::entra_credential(snapshot).is_some()
        {
            return Vec::new();
        }

        azure::entra_tokens(snapshot)
            .map(|token| token.provider().to_owned())
            .collect()
    }

    /// Returns where the SDKs of Google and of Azure find their credentials. It is `None` for a cloud
    /// for which the program has no placeholder.
    fn configure_default_credentials(
        &self,
        variables: &mut Variables,
        snapshot: &Snapshot,
    ) -> [Option<Source>; 2] {
        let (address, surroundings) = (self.metadata_address, self.surroundings);

        // The SDKs do not get these variables of the user, so they are no source.
        variables.disinherit(&rivals::rival_variables(snapshot));

        let google = vertex::credential(snapshot)
            .filter(|_| self.google_settings.is_none())
            .map(|token| default_credentials::google(variables, token, address, surroundings));

        // `DefaultAzureCredential` stays with the first source that has worked, so a program could
        // lose a login that the agent does not detect. Only Azure OpenAI is worth that risk.
        let for_other_service = if surroundings.is_isolated {
            azure::entra_tokens(snapshot).next()
        } else {
            None
        };
        let azure = azure::entra_credential(snapshot)
            .or(for_other_service)
            .filter(|token| !self.served_by_metadata.contains(token.key()))
            .map(|token| default_credentials::azure(variables, token, address, surroundings));
        [google, azure]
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

/// The git hosting services for which the sandbox has a credential.
pub fn git_hosts(snapshot: &Snapshot) -> Vec<String> {
    let mut variables = Variables::new(BTreeMap::new(), placeholders(snapshot));
    git::hosts(&mut variables, snapshot)
}

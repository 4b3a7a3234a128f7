//! Tells a service's usual tool where its server is.
//!
//! Without a variable, glab and gh call the vendor's public service, where the token of a company's
//! own server does not work. With it, they also send any other token to that server, so the proxy
//! has to know each [`NamedServer`].

use std::collections::BTreeMap;

use evermint_client::Snapshot;

use crate::env_file::EnvFile;
use crate::variables::Variables;

/// A server to which a variable of the agent leads a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedServer {
    /// The variable, such as `GH_HOST`.
    pub variable: &'static str,
    /// The host, with its port unless that is 443.
    pub host: String,
    /// Parts of the `User-Agent` of the tools that read the variable, in lower case.
    pub clients: &'static [&'static str],
}

/// How a tool learns the server for a token.
struct Tool {
    /// The names of the token's credential.
    keys: &'static [&'static str],
    /// The variables from which the tool takes its server. The first one is set.
    variables: &'static [&'static str],
    /// What the first variable has in front of the host.
    scheme: &'static str,
    /// The domain that the tool calls by default, if there is one.
    vendor: Option<&'static str>,
    /// See [`NamedServer::clients`].
    clients: &'static [&'static str],
}

const TOOLS: [Tool; 4] = [
    Tool {
        keys: &["GITLAB_TOKEN", "GITLAB_ACCESS_TOKEN"],
        variables: &["GITLAB_HOST", "GITLAB_URI", "GL_HOST"],
        scheme: "",
        vendor: Some("gitlab.com"),
        clients: &["glab"],
    },
    Tool {
        keys: &["GITHUB_TOKEN", "GH_TOKEN"],
        variables: &["GH_HOST"],
        scheme: "",
        vendor: Some("github.com"),
        clients: &["github cli", "go-gh"],
    },
    Tool {
        keys: &["SENTRY_AUTH_TOKEN"],
        variables: &["SENTRY_URL"],
        scheme: "https://",
        vendor: Some("sentry.io"),
        clients: &["sentry-cli"],
    },
    Tool {
        keys: &["DATABRICKS_TOKEN"],
        variables: &["DATABRICKS_HOST", "DATABRICKS_CONFIG_PROFILE"],
        scheme: "https://",
        vendor: None,
        clients: &["databricks"],
    },
];

/// Sets each tool's variable, unless the user has chosen a server, or the sandbox also has a token
/// for the vendor's. `env_file` is the program's, if it runs on this machine.
///
/// Returns the servers that it has named.
pub(crate) fn configure(
    variables: &mut Variables,
    snapshot: &Snapshot,
    env_file: Option<&EnvFile>,
) -> Vec<NamedServer> {
    let mut named = Vec::new();
    for tool in &TOOLS {
        // A program that loads the file keeps the variables that are set already.
        let is_chosen = tool
            .variables
            .iter()
            .any(|name| variables.has(name) || env_file.is_some_and(|file| file.has(name)));
        // A second token has another name, and the program passes it to the tool itself.
        let has_vendors_token = tool
            .vendor
            .is_some_and(|vendor| snapshot.binds(vendor, 443));
        if is_chosen || has_vendors_token {
            continue;
        }

        let own = snapshot
            .credentials()
            .filter(|c| tool.keys.contains(&c.key()));
        let endpoints = own.flat_map(|credential| credential.endpoints());
        let hosts = endpoints.map(|endpoint| match endpoint.port {
            443 => endpoint.host.clone(),
            port => format!("{}:{port}", endpoint.host),
        });

        if let Some(host) = tool.server_among(&Vec::from_iter(hosts)) {
            variables.set(tool.variables[0], format!("{}{host}", tool.scheme));
            named.push(NamedServer {
                variable: tool.variables[0],
                host: host.clone(),
                clients: tool.clients,
            });
        }
    }
    named
}

/// The servers in the variables of a program that the agent has not started.
pub fn named_for_remote_program(snapshot: &Snapshot) -> Vec<NamedServer> {
    let plain = snapshot.plain().iter();
    let sandbox = plain.map(|plain| (plain.key.clone(), plain.value.clone()));
    let mut variables = Variables::new(BTreeMap::new(), sandbox.collect());
    configure(&mut variables, snapshot, None)
}

impl Tool {
    /// The host of which all other `hosts` are subdomains, unless that is the vendor's.
    fn server_among<'h>(&self, hosts: &'h [String]) -> Option<&'h String> {
        let is_within =
            |host: &str, domain: &str| format!(".{host}").ends_with(&format!(".{domain}"));
        let server = hosts.iter().min_by_key(|host| host.len())?;
        let is_only = hosts.iter().all(|host| is_within(host, server));
        let is_vendor = self.vendor.is_some_and(|vendor| is_within(server, vendor));
        (is_only && !is_vendor && !server.contains('*')).then_some(server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_sent_to_a_server_only_if_its_token_works_nowhere_else() {
        let gh = &TOOLS[1];
        for (hosts, server) in [
            (
                "git.corp.example raw.git.corp.example",
                Some("git.corp.example"),
            ),
            ("api.acme.ghe.com acme.ghe.com", Some("acme.ghe.com")),
            ("github.com api.github.com", None),
            ("git.corp.example api.github.com", None),
            ("", None),
        ] {
            let hosts = Vec::from_iter(hosts.split_whitespace().map(str::to_owned));
            assert_eq!(gh.server_among(&hosts).map(String::as_str), server);
        }
    }
}

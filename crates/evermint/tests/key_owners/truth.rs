//! What is true in the user's world: the servers, and which of them has issued each key.

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cloud {
    pub(crate) domain: &'static str,
    pub(crate) authority: &'static str,
}

pub(crate) const CLOUDS: [Cloud; 3] = [
    Cloud {
        domain: "azure.com",
        authority: "login.microsoftonline.com",
    },
    Cloud {
        domain: "azure.us",
        authority: "login.microsoftonline.us",
    },
    Cloud {
        domain: "azure.cn",
        authority: "login.chinacloudapi.cn",
    },
];

pub(crate) const GATEWAYS: [Server; 2] = [
    Server::Gateway("llm.acme.example"),
    Server::Gateway("models.partner.example"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    /// A vendor's API for all customers.
    Vendor(&'static str),
    Gateway(&'static str),
    /// An Azure resource.
    Resource(&'static str, Cloud),
}

impl Server {
    /// Its hosts, the usual one first.
    fn hosts(self) -> Vec<String> {
        match self {
            Self::Vendor(host) | Self::Gateway(host) => vec![host.to_owned()],
            Self::Resource(name, cloud) => ["openai", "cognitiveservices", "services.ai"]
                .map(|service| format!("{name}.{service}.{}", cloud.domain))
                .into(),
        }
    }

    pub(crate) fn host(self) -> String {
        self.hosts().remove(0)
    }

    pub(crate) fn url(self) -> String {
        let path = if matches!(self, Self::Resource(..)) {
            "/openai/v1"
        } else {
            "/v1"
        };
        format!("https://{}{path}", self.host())
    }
}

/// Each host to which a program tries to send its placeholders. Globex is another customer.
pub(crate) fn all_hosts() -> Vec<String> {
    let mut servers = vec![
        Server::Vendor("api.openai.com"),
        Server::Vendor("api.anthropic.com"),
    ];
    servers.extend(GATEWAYS);
    for cloud in CLOUDS {
        servers.extend(["acme", "acme-eu", "globex"].map(|name| Server::Resource(name, cloud)));
    }
    servers.into_iter().flat_map(Server::hosts).collect()
}

#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) server: Server,
    /// Whether it is a token of Entra, which works at every resource of its cloud.
    pub(crate) is_token: bool,
    /// Whether the user has said where it belongs, by a route or by the provider's address.
    pub(crate) is_introduced: bool,
    /// The provider's address that a file has removed. The key stays there.
    pub(crate) former_home: Option<Server>,
    /// The Azure resources of the routes when it was stored. It stays at those that it got then.
    pub(crate) first_resources: Vec<Server>,
}

impl Key {
    pub(crate) fn is_valid_at(&self, host: &str) -> bool {
        match self.server {
            Server::Resource(_, cloud) if self.is_token => host.ends_with(cloud.domain),
            server => server.hosts().iter().any(|own| own == host),
        }
    }
}

/// A route that has to work.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) server: Server,
    /// `None` until the product has chosen one.
    pub(crate) key: Option<String>,
    pub(crate) has_url: bool,
    /// Whether it has never had a URL or a named key.
    pub(crate) is_plain: bool,
}

/// The provider `llm` as the user means it.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    /// The servers at which the user has an account.
    pub(crate) servers: Vec<Server>,
    /// The server that the provider itself stands for. `None` if only routes name servers.
    pub(crate) home: Option<Server>,
    pub(crate) keys: BTreeMap<String, Key>,
    pub(crate) routes: BTreeMap<String, Route>,
}

impl Truth {
    /// Whether docs/reference/destinations.md says that a placeholder works at a foreign host.
    pub(crate) fn manual_allows(&self, name: &str, host: &str) -> bool {
        let key = &self.keys[name];
        let is_at_azure = CLOUDS.iter().any(|cloud| host.ends_with(cloud.domain));
        let has_route = self
            .routes
            .values()
            .any(|route| route.key.as_deref() == Some(name));

        // A token of Entra keeps all wildcards, unless a national cloud has issued it.
        if key.is_token {
            return is_at_azure && key.server.host().ends_with(".com");
        }

        // The name of a resource does not tell its cloud.
        if let Some(home @ Server::Resource(resource, _)) = self.home.or(key.former_home)
            && is_at_azure
            && host.starts_with(&format!("{resource}."))
            && !has_route
            && (key.server == home || !key.is_introduced)
        {
            return true;
        }

        // Without a resource in the settings or in a route, a new key gets all of Azure's endpoints.
        if is_at_azure && !key.is_introduced && self.home.is_none() && self.routes.is_empty() {
            return true;
        }

        // A key that was only stored belongs to its provider's server, or follows the other routes.
        let mut followed = self
            .home
            .into_iter()
            .chain(key.former_home)
            .chain(key.first_resources.iter().copied())
            .chain(self.routes.values().map(|route| route.server));
        !key.is_introduced && followed.any(|server| server.hosts().iter().any(|own| own == host))
    }
}

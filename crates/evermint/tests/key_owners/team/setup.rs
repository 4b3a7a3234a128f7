//! The content of the team's files.

use serde_json::{Value, json};

use super::{MAIN_ROUTE, SUBSCRIPTION_KEY, UNRELATED_KEY, UNRELATED_URL};
use crate::site::OWNERS;
use crate::watch::host_of;

pub(super) const VENDOR: &str = OWNERS[0];

/// The type of the provider.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    OpenAi,
    Anthropic,
    /// The file has a profile, whose host is the company's present gateway.
    Company,
}

impl Kind {
    pub(super) fn id(self) -> &'static str {
        match self {
            Self::OpenAi => "openai",
            Self::Anthropic => "anthropic",
            Self::Company => "company",
        }
    }

    pub(super) fn key(self) -> &'static str {
        match self {
            Self::OpenAi | Self::Company => "OPENAI_API_KEY",
            Self::Anthropic => "ANTHROPIC_API_KEY",
        }
    }

    /// The variable in which the vendor's SDK expects a base URL.
    pub(super) fn url_variable(self) -> &'static str {
        match self {
            Self::OpenAi | Self::Company => "OPENAI_BASE_URL",
            Self::Anthropic => "ANTHROPIC_BASE_URL",
        }
    }

    /// The servers for which the team can get a key.
    pub(super) fn owners(self) -> Vec<&'static str> {
        let skipped = usize::from(self == Self::Company);
        OWNERS[skipped..].to_vec()
    }

    pub(super) fn url_of(self, owner: &str) -> String {
        match owner {
            VENDOR => format!("https://api.{}.com/v1", self.id()),
            _ => format!("https://{}/v1", host_of(owner)),
        }
    }
}

/// Where a key comes from.
#[derive(Clone)]
pub(super) enum Source {
    Static(String),
    /// The name of a command, and what it prints.
    Command(String, String),
}

impl Source {
    pub(super) fn command_of(owner: &str) -> Self {
        Self::Command(format!("of-{owner}"), format!("key-of-{owner}-printed"))
    }

    pub(super) fn value(&self) -> &str {
        match self {
            Self::Static(value) | Self::Command(_, value) => value,
        }
    }
}

/// How a file names the server of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    /// By `base_url`. The file has no routes.
    OnlyBaseUrl,
    /// By `base_url`, for a route without a URL.
    BaseUrl,
    /// By the URL of its route.
    Route,
    BaseUrlAndRoute,
    ServerAndRoute,
    /// By the URL of its route, while `base_url` still names the vendor.
    RouteBesideVendor,
    /// Not at all: its route leads to the host of the profile.
    Profile,
}

/// A file with the provider `llm`.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) owner: &'static str,
    pub(super) source: Source,
    pub(super) naming: Naming,
    /// The value of the subscription key, which the main route sends in a header.
    pub(super) subscription: Option<String>,
    /// The server of a second route, at which the key is valid too.
    pub(super) second_route: Option<&'static str>,
    /// Whether routes name their credential.
    pub(super) names_key: bool,
}

impl Setup {
    pub(super) fn has_route_url(&self) -> bool {
        use Naming::{BaseUrlAndRoute, Route, RouteBesideVendor, ServerAndRoute};
        matches!(
            self.naming,
            Route | BaseUrlAndRoute | ServerAndRoute | RouteBesideVendor
        )
    }

    /// The name, the server and the declaration of each route.
    pub(super) fn routes(
        &self,
        kind: Kind,
        has_unrelated: bool,
    ) -> Vec<(&'static str, &'static str, Value)> {
        let route = |name: &str| {
            let mut route = json!({ "name": name, "provider": "llm", "model": "chat" });
            if self.names_key || has_unrelated {
                route["credential_key"] = kind.key().into();
            }
            route
        };

        let mut routes = Vec::new();
        if self.naming != Naming::OnlyBaseUrl {
            let mut main = route(MAIN_ROUTE);
            if self.has_route_url() {
                main["url"] = kind.url_of(self.owner).into();
            }
            if self.subscription.is_some() {
                main["headers"] = json!({ "x-subscription": format!("{{{SUBSCRIPTION_KEY}}}") });
            }
            routes.push((MAIN_ROUTE, self.owner, main));
        }
        if let Some(owner) = self.second_route {
            let mut second = route("fast");
            second["url"] = kind.url_of(owner).into();
            routes.push(("fast", owner, second));
        }
        routes
    }

    /// The file. It takes each static credential from the variable of that name.
    pub(super) fn document(&self, kind: Kind, has_unrelated: bool) -> Value {
        let key = kind.key();
        let url = kind.url_of(self.owner);
        let config = match self.naming {
            Naming::OnlyBaseUrl | Naming::BaseUrl | Naming::BaseUrlAndRoute => {
                json!({ "base_url": url })
            }
            Naming::ServerAndRoute => json!({ format!("server.{key}"): url }),
            Naming::RouteBesideVendor => json!({ "base_url": kind.url_of(VENDOR) }),
            Naming::Route | Naming::Profile => json!({}),
        };
        let mut provider = json!({ "name": "llm", "type": kind.id(), "config": config });

        match &self.source {
            Source::Static(_) => provider["credentials"][key] = json!({ "env": key }),
            Source::Command(name, _) => {
                let material = json!({ "command": name, "format": "plain" });
                provider["refresh"] =
                    json!({ "credential_key": key, "strategy": "exec", "material": material });
            }
        }
        if self.subscription.is_some() {
            provider["credentials"][SUBSCRIPTION_KEY] = json!({ "env": SUBSCRIPTION_KEY });
        }
        if has_unrelated {
            provider["credentials"][UNRELATED_KEY] = json!({ "env": UNRELATED_KEY });
            provider["config"][format!("server.{UNRELATED_KEY}")] = UNRELATED_URL.into();
        }

        let routes = self.routes(kind, has_unrelated).into_iter();
        let routes = Vec::from_iter(routes.map(|(_, _, route)| route));
        let mut document = json!({ "providers": [provider], "routes": routes });
        if kind == Kind::Company {
            document["profiles"] = json!([{
                "id": kind.id(),
                "credentials": [{ "name": "key", "env_vars": [key], "auth_style": "bearer" }],
                "endpoints": [{ "host": host_of(self.owner), "port": 443 }],
                "inference": [{ "base_url": url, "protocols": ["openai_chat_completions"] }],
            }]);
        }
        document
    }
}

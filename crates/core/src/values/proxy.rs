//! HTTP proxies for outgoing requests: the rules that select one for each host.

use std::net::IpAddr;
use std::str::FromStr;

use derive_more::Display;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

use crate::network::{IpNetwork, is_loopback};
use crate::secret::Secret;

/// Selects the proxies of the environment: `HTTPS_PROXY`, and `NO_PROXY` for exceptions.
const ENVIRONMENT: &str = "environment";
/// Selects a connection without a proxy.
const DIRECT: &str = "direct";

/// One rule: `http://proxy:3128` for all hosts, `example.com=http://proxy:3128` or
/// `example.com=direct` for a domain with its subdomains, an address or a network, or
/// `environment`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{text}")]
#[serde(try_from = "String", into = "String")]
pub struct ProxyRule {
    text: String,
    /// `None` for the rule `environment`, whose routes come from variables.
    route: Option<ProxyRoute>,
}

/// How some hosts are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProxyRoute {
    hosts: Hosts,
    /// `None` for a direct connection.
    proxy: Option<Proxy>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Hosts {
    All,
    /// A domain in lower case, with its subdomains.
    Domain(String),
    Address(IpAddr),
    Network(IpNetwork),
}

/// An HTTP proxy. `Debug` does not show its credentials.
#[derive(Clone, Debug)]
pub struct Proxy {
    /// Host and port.
    pub authority: String,
    /// User and password, separated by a colon.
    pub credentials: Option<Secret>,
}

impl PartialEq for Proxy {
    fn eq(&self, other: &Self) -> bool {
        let credentials = |proxy: &Self| proxy.credentials.as_ref().map(|c| c.expose().to_vec());
        self.authority == other.authority && credentials(self) == credentials(other)
    }
}

impl Eq for Proxy {}

impl Proxy {
    /// The URL without credentials.
    pub fn url(&self) -> String {
        format!("http://{}", self.authority)
    }
}

/// The text is not a rule. It may contain a password, so it is not repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The form is wrong.
    #[error(
        "a proxy rule must be http://HOST:PORT, DOMAIN=http://HOST:PORT, DOMAIN=direct or environment"
    )]
    Malformed,
    /// The URL contains a user.
    #[error("a proxy rule must not contain a user or password; use the file for proxy credentials")]
    Credentials,
    /// The environment names a proxy that is not an HTTP proxy.
    #[error("the rule `environment` needs an http:// URL in the variable HTTPS_PROXY")]
    UnusableVariable,
}

/// The rules in their order. The first one that fits the host is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proxies(Vec<ProxyRoute>);

impl Proxies {
    /// Combines the rules with the credentials and the environment. `credentials` apply to every
    /// proxy that a rule names. A proxy from the environment has its credentials in its URL.
    /// `variable` reads an environment variable.
    ///
    /// # Errors
    /// [`ProxyError::UnusableVariable`].
    pub fn new(
        rules: &[ProxyRule],
        credentials: Option<&Secret>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ProxyError> {
        let mut routes = Vec::new();
        for rule in rules {
            let Some(mut route) = rule.route.clone() else {
                routes.extend(routes_from_environment(&variable)?);
                continue;
            };
            if let Some(proxy) = &mut route.proxy {
                proxy.credentials = credentials.cloned();
            }
            routes.push(route);
        }
        Ok(Self(routes))
    }

    /// The proxy for `host`, a name or an address. `None` for a direct connection, which loopback
    /// always has.
    pub fn for_host(&self, host: &str) -> Option<&Proxy> {
        let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        if is_loopback(&host) {
            return None;
        }

        let fits = |route: &&ProxyRoute| match &route.hosts {
            Hosts::All => true,
            Hosts::Domain(domain) => host
                .strip_suffix(domain.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
            Hosts::Address(known) => address == Some(*known),
            Hosts::Network(network) => address.is_some_and(|ip| network.contains(ip)),
        };
        self.0.iter().find(fits)?.proxy.as_ref()
    }

    /// All proxies, each once.
    pub fn all(&self) -> Vec<&Proxy> {
        let mut all: Vec<&Proxy> = Vec::new();
        for proxy in self.0.iter().filter_map(|route| route.proxy.as_ref()) {
            if !all.contains(&proxy) {
                all.push(proxy);
            }
        }
        all
    }
}

/// The rules from `HTTPS_PROXY` or `ALL_PROXY`, preceded by the exceptions in `NO_PROXY`. If no
/// proxy is set, there are no rules and no error, so that the same configuration works on a laptop
/// outside the office.
fn routes_from_environment(
    variable: &impl Fn(&str) -> Option<String>,
) -> Result<Vec<ProxyRoute>, ProxyError> {
    let first = |names: [&str; 2]| {
        let mut values = names.into_iter().filter_map(variable);
        values.find(|value| !value.trim().is_empty())
    };
    let url = first(["HTTPS_PROXY", "https_proxy"]).or_else(|| first(["ALL_PROXY", "all_proxy"]));
    let Some(url) = url else {
        return Ok(Vec::new());
    };
    let proxy = parse_proxy(&url).ok_or(ProxyError::UnusableVariable)?;

    let exceptions = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let exceptions = exceptions.split(',').map(str::trim).filter_map(parse_hosts);
    let direct = exceptions.map(|hosts| ProxyRoute { hosts, proxy: None });
    let mut routes: Vec<ProxyRoute> = direct.collect();
    routes.push(ProxyRoute {
        hosts: Hosts::All,
        proxy: Some(proxy),
    });
    Ok(routes)
}

/// Parses `*`, an address, a network or a domain.
fn parse_hosts(text: &str) -> Option<Hosts> {
    if text == "*" {
        return Some(Hosts::All);
    }
    if let Ok(address) = text.trim_matches(['[', ']']).parse() {
        return Some(Hosts::Address(address));
    }
    if let Ok(network) = text.parse() {
        return Some(Hosts::Network(network));
    }
    let domain = text.trim_start_matches("*.").trim_matches('.');
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_domain = !domain.is_empty() && domain.chars().all(is_plain);
    is_domain.then(|| Hosts::Domain(domain.to_ascii_lowercase()))
}

/// Parses the URL of an HTTP proxy, which may contain credentials.
fn parse_proxy(url: &str) -> Option<Proxy> {
    let url = url.trim();
    let rest = match url.split_once("://") {
        Some(("http", rest)) => rest,
        Some(_) => return None,
        None => url,
    };
    let (user, authority) = match rest.trim_end_matches('/').rsplit_once('@') {
        Some((user, authority)) => (Some(user), authority),
        None => (None, rest.trim_end_matches('/')),
    };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()?),
        _ => (authority, 80),
    };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:[]".contains(c);
    (!host.is_empty() && host.chars().all(is_plain)).then(|| Proxy {
        authority: format!("{host}:{port}"),
        credentials: user.map(|user| Secret::new(percent_decode_str(user).collect::<Vec<_>>())),
    })
}

impl FromStr for ProxyRule {
    type Err = ProxyError;

    fn from_str(text: &str) -> Result<Self, ProxyError> {
        let text = text.trim();
        let (hosts, target) = match text.split_once('=') {
            Some((domain, target)) => (parse_hosts(domain).ok_or(ProxyError::Malformed)?, target),
            None => (Hosts::All, text),
        };
        let route = match target {
            ENVIRONMENT if hosts == Hosts::All => None,
            DIRECT => Some(ProxyRoute { hosts, proxy: None }),
            url => {
                // Unlike an environment variable, a rule has to name the scheme.
                let proxy = parse_proxy(url).filter(|_| url.contains("://"));
                let proxy = proxy.ok_or(ProxyError::Malformed)?;
                if proxy.credentials.is_some() {
                    return Err(ProxyError::Credentials);
                }
                Some(ProxyRoute {
                    hosts,
                    proxy: Some(proxy),
                })
            }
        };
        Ok(Self {
            text: text.to_owned(),
            route,
        })
    }
}

crate::string_conversions!(ProxyRule);

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(rules: &[&str], variables: &[(&str, &str)]) -> Result<Proxies, ProxyError> {
        let rules: Result<Vec<ProxyRule>, _> = rules.iter().map(|rule| rule.parse()).collect();
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Proxies::new(&rules?, Some(&Secret::from("me:hunter2")), variable)
    }

    fn way(proxies: &Proxies, host: &str) -> String {
        let proxy = proxies.for_host(host);
        proxy.map_or_else(|| DIRECT.to_owned(), |p| p.authority.clone())
    }

    #[test]
    fn the_first_rule_that_fits_a_host_selects_its_proxy() {
        let rules = [
            "corp.example=direct",
            "10.0.0.0/8=direct",
            "*.idp.example=http://other:8080",
            "http://proxy.corp.example:3128/",
        ];
        let proxies = proxies(&rules, &[]).unwrap();
        for (host, expected) in [
            ("corp.example", DIRECT),
            ("A.Corp.Example", DIRECT),
            ("notcorp.example", "proxy.corp.example:3128"),
            ("10.1.2.3", DIRECT),
            ("11.1.2.3", "proxy.corp.example:3128"),
            ("login.idp.example", "other:8080"),
            ("localhost", DIRECT),
            ("127.0.0.1", DIRECT),
            ("[::1]", DIRECT),
        ] {
            assert_eq!(way(&proxies, host), expected, "{host}");
        }
        assert_eq!(proxies.all().len(), 2);
        assert!(!format!("{proxies:?}").contains("hunter2"));
    }

    #[test]
    fn the_environment_counts_only_where_a_rule_names_it() {
        let variables = [
            ("https_proxy", "http://u%40x:p%3aw@proxy:3128"),
            (
                "NO_PROXY",
                "localhost, .corp.example,10.0.0.0/8, 192.168.1.1",
            ),
        ];
        assert_eq!(way(&proxies(&[], &variables).unwrap(), "a.example"), DIRECT);
        let proxies = proxies(&["environment"], &variables).unwrap();
        for (host, expected) in [
            ("a.example", "proxy:3128"),
            ("a.corp.example", DIRECT),
            ("10.9.9.9", DIRECT),
            ("192.168.1.1", DIRECT),
            ("192.168.1.2", "proxy:3128"),
        ] {
            assert_eq!(way(&proxies, host), expected, "{host}");
        }
        let credentials = proxies.for_host("a.example").unwrap().credentials.clone();
        assert_eq!(credentials.unwrap().expose(), b"u@x:p:w");
    }

    #[test]
    fn the_environment_may_name_no_proxy_but_not_an_unusable_one() {
        let at_home = proxies(&["environment"], &[]).unwrap();
        assert_eq!(at_home.for_host("a.example"), None);

        let socks = proxies(&["environment"], &[("HTTPS_PROXY", "socks5://proxy:1080")]);
        assert_eq!(socks.unwrap_err(), ProxyError::UnusableVariable);
    }

    #[test]
    fn a_rule_that_cannot_be_meant_is_refused_without_its_text() {
        for (rule, error) in [
            ("proxy:3128", ProxyError::Malformed),
            ("https://proxy:3128", ProxyError::Malformed),
            ("socks5://proxy:1080", ProxyError::Malformed),
            ("a b=direct", ProxyError::Malformed),
            ("a.example=environment", ProxyError::Malformed),
            ("http://me:hunter2@proxy:3128", ProxyError::Credentials),
        ] {
            assert_eq!(proxies(&[rule], &[]).unwrap_err(), error, "{rule}");
            assert!(!error.to_string().contains("hunter2"));
        }
    }
}

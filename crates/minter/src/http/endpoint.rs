//! Decides which URLs may be used as token endpoints.

use std::collections::BTreeSet;

use evermint_core::network::is_loopback;
use url::{Host, Url};

use crate::config::Config;
use crate::http::address::{AddressRules, RefusedKind};
use crate::http::endpoint_override::EndpointOverride;
use crate::http::endpoint_pattern::EndpointPattern;

/// Maximum length of a token endpoint in bytes.
pub(crate) const URL_MAX: usize = 2048;

/// The reason why a URL may not be used as a token endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("token endpoint {0}")]
pub struct EndpointRefused(pub EndpointProblem);

/// What is wrong with a URL. The text completes a sentence that begins with the URL's purpose, such
/// as "token endpoint". It quotes at most the host, because the rest of a URL can contain a
/// password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EndpointProblem {
    #[error("is longer than {URL_MAX} bytes")]
    TooLong,
    #[error("is not a URL: {0}")]
    InvalidUrl(url::ParseError),
    #[error("must not contain a user name or password")]
    HasCredentials,
    #[error("must not have a fragment")]
    HasFragment,
    #[error("has no host")]
    NoHost,
    #[error("must be https")]
    NotHttps,
    #[error("must be https; http is allowed only for loopback")]
    HttpOutsideLoopback,
    #[error("must be https; see issuers.allow_loopback for tests on this host")]
    HttpOnLoopback,
    #[error("has a {kind} address ({host}), which is not allowed; see {}", kind.setting())]
    RefusedAddress { kind: RefusedKind, host: String },
    #[error("has an override on this host, which needs issuers.allow_loopback")]
    OverrideNeedsLoopback,
    /// Neither a profile nor the settings allow this token endpoint.
    #[error(
        "at {host} is not among the allowed ones: list {host:?} in issuers.allow_endpoints of \
         the replicas (--issuers-allow-endpoints of `serve` and `up`; repeat the hosts that it has \
         now), or have an admin approve it for all replicas without a restart, in a profile: {}",
        evermint_core::suggest!("provider profile import --platform FILE")
    )]
    NotAllowed { host: String },
    /// The settings do not list this URL, and it is of a kind that no profile can allow.
    #[error(
        "is not allowed: list {host:?} in issuers.allow_endpoints of the replicas (their option --issuers-allow-endpoints)"
    )]
    NotListed { host: String },
}

/// A URL that passed the checks.
#[derive(Clone, Debug)]
pub(crate) struct CheckedEndpoint {
    pub(crate) url: Url,
    /// Host and port, for rate limits and error messages.
    pub(crate) authority: String,
}

/// The rules for token endpoints.
#[derive(Clone, Debug)]
pub(crate) struct EndpointRules {
    pub(crate) addresses: AddressRules,
    patterns: Vec<EndpointPattern>,
    endpoint_overrides: Vec<EndpointOverride>,
}

impl EndpointRules {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            addresses: AddressRules {
                loopback: config.allow_loopback,
                networks: config.allow_networks.clone(),
            },
            patterns: config.allow_endpoints.clone(),
            endpoint_overrides: config.endpoint_overrides.clone(),
        }
    }

    /// Whether `issuers.allow_endpoints` contains this endpoint.
    pub(crate) fn is_listed(&self, text: &str) -> bool {
        self.check(text)
            .is_ok_and(|endpoint| self.patterns.iter().any(|p| p.matches(&endpoint.url)))
    }

    /// Checks the endpoint of a refresh. It must be in `fixed`, the URLs that a trusted profile has
    /// set, or in `issuers.allow_endpoints`, or on loopback where that is allowed.
    pub(crate) fn admit(
        &self,
        text: &str,
        fixed: &BTreeSet<String>,
    ) -> Result<(), EndpointRefused> {
        let endpoint = self.check(text)?;
        let listed = || self.patterns.iter().any(|p| p.matches(&endpoint.url));
        // Unless loopback is allowed, `check` rejects its addresses, and the lookup its names.
        let is_loopback = || endpoint.url.host_str().is_some_and(is_loopback);
        if fixed.contains(text) || listed() || is_loopback() {
            return Ok(());
        }
        Err(EndpointRefused(EndpointProblem::NotAllowed {
            host: endpoint.authority,
        }))
    }

    /// The endpoint to connect to: the given one, or its override.
    pub(crate) fn resolve_override(&self, text: &str) -> Result<CheckedEndpoint, EndpointRefused> {
        let mut endpoint = self.check(text)?;
        if let Some(replacement) = self
            .endpoint_overrides
            .iter()
            .find_map(|candidate| candidate.replacement_for(&endpoint.url))
        {
            if !self.addresses.loopback {
                return Err(EndpointRefused(EndpointProblem::OverrideNeedsLoopback));
            }
            endpoint.url = replacement.clone();
        }
        Ok(endpoint)
    }

    /// Parses and checks a token endpoint. The addresses of host names are checked when they are
    /// resolved.
    pub(crate) fn check(&self, text: &str) -> Result<CheckedEndpoint, EndpointRefused> {
        let refuse = |problem| Err(EndpointRefused(problem));
        if text.len() > URL_MAX {
            return refuse(EndpointProblem::TooLong);
        }
        let url = match Url::parse(text) {
            Ok(url) => url,
            Err(error) => return refuse(EndpointProblem::InvalidUrl(error)),
        };
        // Errors before this check must not contain the URL: it may contain a password.
        if !url.username().is_empty() || url.password().is_some() {
            return refuse(EndpointProblem::HasCredentials);
        }
        if url.fragment().is_some() {
            return refuse(EndpointProblem::HasFragment);
        }
        let Some(host) = url.host() else {
            return refuse(EndpointProblem::NoHost);
        };

        let is_loopback = is_loopback(&host.to_string());
        match url.scheme() {
            "https" => {}
            "http" if self.addresses.loopback && is_loopback => {}
            "http" if self.addresses.loopback => {
                return refuse(EndpointProblem::HttpOutsideLoopback);
            }
            "http" if is_loopback => return refuse(EndpointProblem::HttpOnLoopback),
            _ => return refuse(EndpointProblem::NotHttps),
        }

        let ip = match host {
            Host::Domain(_) => None,
            Host::Ipv4(ip) => Some(ip.into()),
            Host::Ipv6(ip) => Some(ip.into()),
        };
        if let Some(Err(kind)) = ip.map(|ip| self.addresses.check(ip)) {
            return refuse(EndpointProblem::RefusedAddress {
                kind,
                host: host.to_string(),
            });
        }

        let authority = match url.port() {
            Some(port) => format!("{host}:{port}"),
            None => host.to_string(),
        };
        Ok(CheckedEndpoint { url, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(config: &Config, url: &str) -> Result<String, String> {
        EndpointRules::new(config)
            .check(url)
            .map(|e| e.authority)
            .map_err(|e| e.to_string())
    }

    #[test]
    fn a_public_https_endpoint_is_used() {
        for (url, authority) in [
            ("https://idp.example/token", "idp.example"),
            ("https://idp.example:8443/token?x=1", "idp.example:8443"),
            ("https://8.8.8.8/token", "8.8.8.8"),
            ("https://[2606:4700::1]/token", "[2606:4700::1]"),
        ] {
            assert_eq!(check(&Config::default(), url).as_deref(), Ok(authority));
        }
    }

    #[test]
    fn an_endpoint_that_points_inwards_or_hides_something_is_refused() {
        for (url, why) in [
            ("http://idp.example/token", "must be https"),
            ("http://127.0.0.1/token", "must be https"),
            ("ftp://idp.example/", "must be https"),
            ("file:///etc/passwd", "no host"),
            ("idp.example/token", "not a URL"),
            ("https://", "not a URL"),
            ("https://user@idp.example/", "user name"),
            ("https://user:hunter2@idp.example/", "user name"),
            ("https://idp.example/#x", "fragment"),
            ("https://127.0.0.1/", "loopback"),
            ("https://2130706433/", "loopback"),
            ("https://0x7f.1/", "loopback"),
            ("https://0177.0.0.1/", "loopback"),
            ("https://127.1/", "loopback"),
            ("https://[::1]/", "loopback"),
            ("https://[::ffff:127.0.0.1]/", "loopback"),
            ("https://[::ffff:a9fe:a9fe]/", "metadata"),
            ("https://169.254.169.254/latest/", "metadata"),
            ("https://0/", "unspecified"),
            ("https://10.0.0.1/", "private"),
            ("https://１０.0.0.1/", "private"),
            ("https://[fd00::1]/", "private"),
            ("https://[fd00:ec2::254]/", "metadata"),
        ] {
            let error = check(&Config::default(), url).expect_err(url);
            assert!(error.contains(why), "{url}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
        let long = format!("https://idp.example/{}", "a".repeat(URL_MAX));
        assert!(check(&Config::default(), &long).is_err());
    }

    #[test]
    fn http_is_for_loopback_only_and_only_if_allowed() {
        let config = Config::loopback();
        for url in [
            "http://127.0.0.1:9/token",
            "http://localhost:9/token",
            "http://[::1]:9/token",
            "https://127.0.0.1/token",
        ] {
            assert!(check(&config, url).is_ok(), "{url}");
        }
        for url in [
            "http://idp.example/",
            "http://10.0.0.1/",
            "http://localhost.evil.example/",
            "http://8.8.8.8/",
            "https://169.254.169.254/",
        ] {
            assert!(check(&config, url).is_err(), "{url}");
        }
    }

    #[test]
    fn an_override_is_asked_instead_where_loopback_is_allowed() {
        let way = |loopback| {
            let rules = EndpointRules::new(&Config {
                allow_loopback: loopback,
                endpoint_overrides: vec![
                    "https://idp.example/token=http://127.0.0.1:9/t"
                        .parse()
                        .unwrap(),
                ],
                ..Config::default()
            });
            let way = rules.resolve_override("https://idp.example/token");
            way.map(|e| (e.authority, e.url.to_string()))
                .map_err(|e| e.to_string())
        };
        let led = ("idp.example".to_owned(), "http://127.0.0.1:9/t".to_owned());
        assert_eq!(way(true), Ok(led));
        assert!(way(false).unwrap_err().contains("issuers.allow_loopback"));
    }

    #[test]
    fn only_allowed_endpoints_are_used() {
        for (pattern, url, fits) in [
            ("idp.example", "https://idp.example/x", true),
            ("idp.example", "https://idp.example:8443/x", true),
            ("IDP.example", "https://idp.EXAMPLE/x", true),
            ("idp.example", "https://idp.example.evil/x", false),
            ("idp.example", "https://a.idp.example/x", false),
            ("*.idp.example", "https://a.idp.example/x", true),
            ("*.idp.example", "https://idp.example/x", false),
            ("*.idp.example", "https://evilidp.example/x", false),
            ("idp.example:8443", "https://idp.example:8443/x", true),
            ("idp.example:8443", "https://idp.example/x", false),
            ("idp.example:443", "https://idp.example/x", true),
            ("https://idp.example/a", "https://idp.example/a", true),
            ("https://idp.example/a", "https://idp.example/a/b", true),
            ("https://idp.example/a", "https://idp.example/ab", false),
            (
                "https://idp.example/a/",
                "https://idp.example/a/../b",
                false,
            ),
            (
                "https://idp.example/a/",
                "https://idp.example/a/%2e%2e/b",
                false,
            ),
            ("https://idp.example", "https://idp.example/x", true),
            ("https://idp.example", "https://idp.example:8443/x", false),
        ] {
            let config = Config {
                allow_endpoints: vec![pattern.parse().unwrap()],
                ..Config::default()
            };
            let admitted = EndpointRules::new(&config).admit(url, &BTreeSet::new());
            assert_eq!(admitted.is_ok(), fits, "{pattern} {url}");
        }
    }

    #[test]
    fn an_endpoint_that_nobody_decided_on_is_not_admitted() {
        let fixed = BTreeSet::from(["https://fixed.example/token".to_owned()]);
        for (loopback, url, why) in [
            (false, "https://fixed.example/token", ""),
            (
                false,
                "https://fixed.example/token2",
                "not among the allowed",
            ),
            (
                false,
                "https://idp.example:8443/token",
                r#"list "idp.example:8443" in issuers.allow_endpoints"#,
            ),
            (false, "https://8.8.8.8/token", "not among the allowed"),
            (false, "https://127.0.0.1/token", "loopback"),
            (true, "http://127.0.0.1:9/token", ""),
            (true, "https://[::1]:9/token", ""),
            (
                true,
                "https://idp.example/token",
                "`evermint provider profile import --platform FILE`",
            ),
        ] {
            let config = Config {
                allow_loopback: loopback,
                ..Config::default()
            };
            let admitted = EndpointRules::new(&config).admit(url, &fixed);
            let said = admitted.map_or_else(|refused| refused.to_string(), |()| String::new());
            assert!(
                said.contains(why) && said.is_empty() == why.is_empty(),
                "{url}: {said}"
            );
        }
        // Fixed endpoints must pass the other rules, too.
        let inward = "https://10.0.0.1/token".to_owned();
        let rules = EndpointRules::new(&Config::default());
        assert!(
            rules
                .admit(&inward, &BTreeSet::from([inward.clone()]))
                .is_err()
        );
    }

    #[test]
    fn a_pattern_is_written_as_it_was_read() {
        for text in [
            "idp.example",
            "*.example",
            "a.example:443",
            "https://a.example/x/",
        ] {
            let pattern: EndpointPattern = text.parse().unwrap();
            assert_eq!(pattern.to_string(), text);
        }
        for bad in [
            "",
            "*",
            "*.",
            "a b",
            "a/b",
            "ftp://x/",
            "https://u:p@x/",
            "x:y",
            "*.*.x",
        ] {
            assert!(bad.parse::<EndpointPattern>().is_err(), "{bad}");
        }
    }
}

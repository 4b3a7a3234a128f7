//! Selects the redirect URI of a login on the user's computer
//! ([RFC 8252 §7.3](https://www.rfc-editor.org/rfc/rfc8252#section-7.3)).

use std::fmt;
use std::str::FromStr;

use evermint_core::network::is_loopback;
use evermint_core::profile::login::{LoginRules, RedirectKind};
use url::Url;

/// The port for services that compare the port with the registered one.
const FIXED_PORT: u16 = 8765;

/// A redirect URI. It keeps its text, because issuers compare it as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedirectUri {
    text: String,
    url: Url,
}

impl RedirectUri {
    /// The first loopback URI that a service accepts; `None` if it accepts none.
    pub fn usual(rules: &LoginRules) -> Option<Self> {
        let host = rules.redirect_kinds().iter().find_map(|kind| match kind {
            RedirectKind::LoopbackIp => Some("127.0.0.1"),
            RedirectKind::Localhost => Some("localhost"),
            RedirectKind::Https => None,
        })?;
        let text = if rules.has_exact_port {
            format!("http://{host}:{FIXED_PORT}/")
        } else {
            format!("http://{host}/")
        };
        text.parse().ok()
    }

    /// The parsed URI.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Whether a program on this computer can receive the redirect.
    pub fn is_local(&self) -> bool {
        self.url.scheme() == "http" && self.url.host_str().is_some_and(is_loopback)
    }

    /// The same URI with this port, if it has none.
    pub fn or_port(&self, port: u16) -> Self {
        let mut url = self.url.clone();
        if url.port().is_some() || url.set_port(Some(port)).is_err() {
            return self.clone();
        }
        let text = url.to_string();
        Self { text, url }
    }

    /// Why the service is expected to refuse this URI; `None` if it fits its rules.
    pub fn objection(&self, rules: &LoginRules) -> Option<String> {
        let kind = match (self.is_local(), self.url.host_str()) {
            (true, Some("localhost")) => RedirectKind::Localhost,
            (true, _) => RedirectKind::LoopbackIp,
            (false, _) => RedirectKind::Https,
        };
        let accepted = rules.redirect_kinds();
        if !accepted.contains(&kind) {
            let forms = accepted.iter().map(|kind| match kind {
                RedirectKind::LoopbackIp => "http://127.0.0.1",
                RedirectKind::Localhost => "http://localhost",
                RedirectKind::Https => "https://",
            });
            let forms = forms.collect::<Vec<_>>().join(" or ");
            return Some(format!("accepts only redirect URIs with {forms}"));
        }
        let lacks_port = self.is_local() && rules.has_exact_port && self.url.port().is_none();
        lacks_port.then(|| "accepts only the port that is registered".to_owned())
    }
}

impl FromStr for RedirectUri {
    type Err = url::ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self {
            url: text.parse()?,
            text: text.to_owned(),
        })
    }
}

impl fmt::Display for RedirectUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_uri_fits_the_service_and_a_given_one_keeps_its_text() {
        let mut rules = LoginRules::default();
        let usual = RedirectUri::usual(&rules).unwrap();
        assert_eq!(usual.or_port(9).to_string(), "http://127.0.0.1:9/");
        rules.has_exact_port = true;
        assert!(usual.objection(&rules).unwrap().contains("port"));
        rules.redirect_uris = vec![RedirectKind::Https, RedirectKind::Localhost];
        assert!(usual.objection(&rules).unwrap().contains("localhost"));
        let fixed = RedirectUri::usual(&rules).unwrap();
        assert_eq!(fixed.to_string(), "http://localhost:8765/");
        assert_eq!(fixed.objection(&rules), None);
        rules.redirect_uris.pop();
        assert_eq!(RedirectUri::usual(&rules), None);

        let given: RedirectUri = "http://localhost:3000".parse().unwrap();
        assert_eq!(given.or_port(9).to_string(), "http://localhost:3000");
    }
}

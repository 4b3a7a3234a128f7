//! Builds the choice of outgoing HTTP proxies from a list of rules in the settings.
//!
//! A rule assigns a proxy, or a direct connection, to some hosts. The special rule `environment`
//! stands for what `HTTPS_PROXY` and related variables say. Without that rule, these variables are
//! ignored.

use std::path::Path;

use anyhow::Result;
use evermint_core::proxy::{Proxies, ProxyRule};
use evermint_core::secret::Secret;

use crate::exit::usage;
use crate::input::read_file;

/// Resolves the rules. `credentials` is a file with `USER:PASSWORD` for the proxies that the rules
/// name themselves.
pub fn read(rules: &[ProxyRule], credentials: Option<&Path>) -> Result<Proxies> {
    Proxies::new(rules, login(credentials)?.as_ref(), variable).map_err(|e| usage(e.to_string()))
}

/// Like [`read`], but returns the proxies for `https://` URLs and those for `http://` URLs. The
/// environment needs a proxy for only one of them.
pub fn read_by_scheme(
    rules: &[ProxyRule],
    credentials: Option<&Path>,
) -> Result<(Proxies, Proxies)> {
    let login = login(credentials)?;

    // `Proxies::new` asks for the variables of HTTPS, so answer with those of HTTP. The lowercase
    // name has priority there.
    let for_plain = |name: &str| {
        variable(match name {
            "HTTPS_PROXY" => "http_proxy",
            "https_proxy" => "HTTP_PROXY",
            other => other,
        })
    };

    // A scheme for which the environment has no usable proxy falls back to the other rules.
    let mut explicit = rules.to_vec();
    explicit.retain(|rule| rule.to_string() != "environment");
    let explicit = |_| Proxies::new(&explicit, login.as_ref(), variable);
    let secure = Proxies::new(rules, login.as_ref(), variable);
    let plain = Proxies::new(rules, login.as_ref(), for_plain);
    match secure {
        Err(error) if plain.is_err() || is_set() => Err(usage(error.to_string())),
        secure => Ok((secure.or_else(explicit)?, plain.or_else(explicit)?)),
    }
}

/// Whether the environment names a proxy for HTTPS.
fn is_set() -> bool {
    ["HTTPS_PROXY", "https_proxy"]
        .iter()
        .any(|name| variable(name).is_some_and(|value| !value.is_empty()))
}

fn login(credentials: Option<&Path>) -> Result<Option<Secret>> {
    let read = |path: &Path| match evermint_files::trim(&read_file(path)?) {
        text if text.contains(':') => Ok(Secret::from(text)),
        _ => Err(usage(format!(
            "{} must contain USER:PASSWORD",
            path.display()
        ))),
    };
    credentials.map(read).transpose()
}

/// The proxies of the environment, if there are any. For commands that operators run.
pub fn from_environment() -> Proxies {
    let rule = Vec::<ProxyRule>::from_iter("environment".parse());
    Proxies::new(&rule, None, variable).unwrap_or_default()
}

/// The warning if the environment names a proxy although there are no rules, so that it is not used.
/// `setting` is the name of the setting that holds the rules.
pub fn unused(rules: &[ProxyRule], setting: &str) -> Option<String> {
    (is_set() && rules.is_empty()).then(|| {
        format!(
            "HTTPS_PROXY is set but not used; set {setting} to `environment` to use it, or to \
             `*=direct`"
        )
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

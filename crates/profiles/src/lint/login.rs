//! Checks the field `login` of a profile's refresh, which describes the browser login that yields
//! the first refresh token.
//!
//! A login can store *connection values*: facts that the issuer reports about the account, such as
//! its API host, which become settings of the provider. The checks keep an issuer from pointing
//! tokens at an arbitrary host this way, and keep secrets out of the settings.

use evermint_core::profile::login::{ConnectionValue, LoginRules, ValueSource};
use evermint_core::profile::{Format, RefreshSpec};
use evermint_core::strategy::Strategy;

use super::{Lint, Sources};

/// The parameters that every login sets itself.
const OWN: [&str; 7] = [
    "response_type",
    "client_id",
    "redirect_uri",
    "state",
    "scope",
    "code_challenge",
    "code_challenge_method",
];

impl Lint<'_> {
    /// Checks the login's extra parameters and its connection values. `sources` are the values that
    /// a `{NAME}` may stand for.
    pub(super) fn login(&mut self, path: &str, spec: &RefreshSpec, sources: &Sources<'_>) {
        let rules = &spec.login;
        if !rules.is_default() && spec.strategy != Strategy::OAuth2RefreshToken {
            let problem = format!("does not apply to {}, which needs no login", spec.strategy);
            self.error(path, problem);
        }
        for (name, value) in &rules.parameters {
            let problem = match LoginRules::placeholder(value) {
                _ if OWN.contains(&name.as_str()) => "is set by the login itself",
                Some(source) if sources.contains_key(source) => continue,
                None if !value.contains(['{', '}']) => continue,
                _ => "must be literal text, or one {NAME} of public material or a config key",
            };
            self.error(format!("{path}.parameters.{name}"), problem);
        }
        for (i, value) in rules.connection.iter().enumerate() {
            self.connection(&format!("{path}.connection[{i}]"), value, sources);
        }
    }

    /// Checks one connection value: the setting that receives it, the field that it is read from,
    /// the hosts that it may name, and the URL of its API call, if it needs one.
    fn connection(&mut self, path: &str, value: &ConnectionValue, sources: &Sources<'_>) {
        let profile = self.profile;
        match profile.config.iter().find(|key| key.name == value.setting) {
            None => self.error(format!("{path}.setting"), "must be a config key"),
            Some(key) if key.required && key.default.is_none() => {
                let problem = "must not be required, because the login sets it";
                self.error(format!("{path}.setting"), problem);
            }
            Some(key) => {
                if matches!(key.format, Format::Host | Format::Url) && value.hosts.is_empty() {
                    let problem = "is missing; without it, the issuer could select any host";
                    self.error(format!("{path}.hosts"), problem);
                }
            }
        }
        let name = value.field.rsplit('.').next().unwrap_or_default();
        if value.field.split('.').any(str::is_empty) {
            let problem = "must be the name of a field, or names separated by dots";
            self.error(format!("{path}.field"), problem);
        } else if ["code", "access_token", "refresh_token", "id_token"].contains(&name) {
            let problem = "is a secret, and settings are visible to every reader";
            self.error(format!("{path}.field"), problem);
        }
        if !value.hosts.iter().all(|pattern| is_bound(pattern)) {
            let problem = "must be host names; they may contain '*' within a label and begin with '**.', but not in their last two labels";
            self.error(format!("{path}.hosts"), problem);
        }
        if let ValueSource::Api(url) = &value.source {
            self.url(&format!("{path}.url"), url, sources);
        }
    }
}

/// Whether a host pattern stays within one domain, that is, has no wildcard in its last two labels.
fn is_bound(pattern: &str) -> bool {
    let pattern = pattern
        .strip_prefix("**.")
        .map_or(pattern, |rest| if rest.contains('.') { rest } else { "" });
    pattern.rsplit('.').enumerate().all(|(i, label)| {
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || (c == '*' && i >= 2);
        !label.is_empty() && !label.contains("**") && label.chars().all(plain)
    })
}

//! Settings that a login discovers, such as the id of a user's tenant or the URL of their instance.
//!
//! The issuer sends these values, and they can end up in URLs that receive tokens. So each one is
//! checked against the format and the hosts that the profile allows.
//!
//! A profile declares each one as a `ConnectionValue`. A `WantedValue` adds the format and the
//! current value of its setting, so that the mint that finishes a login can check it without the
//! profile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::binding::Binding;
use super::login::{ConnectionValue, ValueSource};
use super::{Format, Profile, limit, template};
use crate::wildcard;

impl Profile {
    /// Whether a provider's own settings or material can choose an arbitrary host for the API from
    /// which a login reads `setting`. That API receives the new access token.
    pub fn can_select_api_host(&self, setting: &str) -> bool {
        let mut specs = self.credentials.iter().flat_map(|c| &c.refresh);
        specs.any(|spec| {
            let format = |name: &str| {
                let material = spec.material.iter().find(|m| m.name == name);
                let key = self.config.iter().find(|key| key.name == name);
                material.map(|m| &m.format).or(key.map(|key| &key.format))
            };
            let mut values = spec.login.connection.iter();
            values.any(|value| match &value.source {
                ValueSource::Api(url) => {
                    value.setting == setting && template::can_select_host(url, format)
                }
                ValueSource::Redirect | ValueSource::Token => false,
            })
        })
    }

    /// Validates what the issuer sent for `wanted`, and returns the new value of its setting.
    ///
    /// `found` starts with the value at the profile's field. If that field is in a list, such as a
    /// user's accounts, the values of the other items follow. Returns `None` if the setting stays
    /// as it is: nothing was found, or `settings` already has one of the values.
    ///
    /// # Errors
    /// If the value is outside the profile's bounds. The text does not contain the value.
    pub fn connection_setting(
        &self,
        wanted: &ConnectionValue,
        found: &[String],
        settings: &BTreeMap<String, String>,
    ) -> Result<Option<String>, RefusedValue> {
        let wanted = self.wanted_value(wanted, settings);
        wanted.map_or(Ok(None), |wanted| wanted.setting(found))
    }

    /// A value with its bounds, for a provider with these settings. `None` if the profile has no
    /// setting for it.
    pub fn wanted_value(
        &self,
        value: &ConnectionValue,
        settings: &BTreeMap<String, String>,
    ) -> Option<WantedValue> {
        let key = self.config.iter().find(|key| key.name == value.setting)?;
        let stored = settings.keys().find(|name| key.is_called(name));
        Some(WantedValue {
            value: value.clone(),
            name: stored.unwrap_or(&key.name).clone(),
            format: key.format.clone(),
            current: key.value(settings).map(str::to_owned),
        })
    }
}

/// The issuer sent a value that is outside the profile's bounds. The text does not contain the
/// value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the issuer's {field} {problem}")]
pub struct RefusedValue {
    field: String,
    problem: ValueProblem,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum ValueProblem {
    #[error("is not a short line of text")]
    NotOneLine,
    #[error("is not at {}", .0.join(" or "))]
    OtherHost(Vec<String>),
    #[error(transparent)]
    Format(#[from] template::FormatError),
}

/// A value that a login looks for, with all that is needed to check it without the profile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedValue {
    /// Where it is found.
    pub value: ConnectionValue,
    /// The name under which the provider has the setting, which may be an alias.
    pub name: String,
    format: Format,
    /// The value of the setting before the login.
    current: Option<String>,
}

impl WantedValue {
    /// Validates the values that the issuer has sent, and returns the new value of the setting: the
    /// first of them. Returns `None` if the setting stays as it is, because nothing was found or
    /// the current value is among them.
    ///
    /// # Errors
    /// If the value is outside the profile's bounds. The text does not contain the value.
    pub fn setting(&self, found: &[String]) -> Result<Option<String>, RefusedValue> {
        let Some(first) = found.first() else {
            return Ok(None);
        };

        // If a user has several accounts, a new login keeps the one that is already selected.
        let mut accepted = found
            .iter()
            .flat_map(|v| self.value.accept(v, &self.format));
        if accepted.any(|value| Some(value) == self.current) {
            return Ok(None);
        }
        let accepted = self.value.accept(first, &self.format).map(Some);
        accepted.map_err(|problem| RefusedValue {
            field: self.value.field.clone(),
            problem,
        })
    }
}

impl ConnectionValue {
    /// Checks `value` against the allowed hosts and `format`, and returns it as it is stored. For a
    /// setting that is a host, a URL is reduced to its host.
    fn accept(&self, value: &str, format: &Format) -> Result<String, ValueProblem> {
        if value.len() > limit::TEXT || value.contains(char::is_control) {
            return Err(ValueProblem::NotOneLine);
        }

        let mut value = value.to_owned();
        if !self.hosts.is_empty() {
            let is_allowed = |host: &String| self.hosts.iter().any(|p| is_within(p, host));
            let host = host_of(&value).filter(is_allowed);
            let host = host.ok_or_else(|| ValueProblem::OtherHost(self.hosts.clone()))?;
            if matches!(format, Format::Host | Format::OneOf(_)) {
                value = host;
            }
        }

        format.check(&value)?;
        Ok(value)
    }
}

/// The host of a URL to which secrets may be sent, or the text itself if it is a host.
fn host_of(text: &str) -> Option<String> {
    let host = if text.contains("://") {
        Binding::of_url(text)?.host
    } else {
        text.to_ascii_lowercase()
    };
    template::is_host(&host).then_some(host)
}

/// Whether `host` matches `pattern`, label by label: `*` matches within a label, and `**.` at the
/// start matches one or more labels.
fn is_within(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let below = pattern.strip_prefix("**.");
    let mut labels = host.rsplit('.');
    let mut wanted = below.unwrap_or(&pattern).rsplit('.');

    // Compare from the right. Labels of the host must be left over exactly if there is a `**.`.
    wanted.all(|wanted| {
        labels
            .next()
            .is_some_and(|label| wildcard::any_text(wanted, label))
    }) && labels.next().is_some() == below.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_from_the_issuer_stays_within_the_bounds() {
        let wanted = ConnectionValue {
            setting: "HOST".to_owned(),
            source: ValueSource::Token,
            field: "instance_url".to_owned(),
            hosts: vec!["**.my.crm.example".to_owned(), "eu*.crm.example".to_owned()],
        };
        for (value, host) in [
            ("https://A.my.crm.example/x", Some("a.my.crm.example")),
            ("a.test.my.crm.example", Some("a.test.my.crm.example")),
            ("https://eu1.crm.example", Some("eu1.crm.example")),
            ("https://my.crm.example", None),
            ("https://a.eu1.crm.example", None),
            ("http://a.my.crm.example", None),
            ("https://a.my.crm.example.other.example", None),
            ("https://a.my.crm.example@other.example", None),
            ("https://other.example/a.my.crm.example", None),
            ("https://other.example#a.my.crm.example", None),
            ("other.example/a.my.crm.example", None),
            ("a.my.crm.example\n", None),
        ] {
            let accepted = wanted.accept(value, &Format::Host);
            assert_eq!(accepted.ok().as_deref(), host, "{value}");
        }
        let url = "https://a.my.crm.example/x";
        assert_eq!(wanted.accept(url, &Format::Url).unwrap(), url);
    }
}

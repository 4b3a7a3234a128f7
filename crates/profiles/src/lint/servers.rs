//! Checks the `servers` of a profile. A rule that can never match would leave a credential with all
//! of the profile's wildcards, so its mistakes are errors.

use evermint_core::profile::Format;
use evermint_core::profile::servers::{FACTS, ServerRule};
use evermint_core::profile::template::{Piece, pieces};

use super::{Lint, refresh_specs};

impl Lint<'_> {
    pub(super) fn servers(&mut self) {
        for (i, rule) in self.profile.servers.iter().enumerate() {
            let path = format!("servers[{i}]");
            self.server_conditions(&format!("{path}.when"), rule);

            if !rule.replaces.iter().all(|domain| is_domain(domain)) {
                self.error(
                    format!("{path}.replaces"),
                    "must list domains in lower case, without wildcards",
                );
            }
            if rule.replaces.is_empty() && !(rule.hosts.is_empty() && rule.route_domain.is_empty())
            {
                self.error(format!("{path}.replaces"), "is missing");
            }
            if !rule.route_domain.is_empty() && !is_domain(&rule.route_domain) {
                self.error(
                    format!("{path}.route_domain"),
                    "must be a domain in lower case",
                );
            }
            for host in rule.hosts.iter().filter(|host| !can_fill(rule, host)) {
                let problem = format!(
                    "contains {host:?}, which is not a host name with labels that `when` captures"
                );
                self.error(format!("{path}.hosts"), problem);
            }
        }
    }

    fn server_conditions(&mut self, field: &str, rule: &ServerRule) {
        for (name, patterns) in &rule.when {
            let mut material = refresh_specs(self.profile).flat_map(|(_, spec)| &spec.material);
            let is_known = FACTS.contains(&name.as_str())
                || self.config_sources().contains_key(name.as_str())
                || material.any(|item| item.name == *name && !item.secret);
            if !is_known {
                let facts = FACTS.join(", ");
                self.error(field, format!("contains {name:?}, which is not a config key, public material or one of {facts}"));
            }

            for pattern in patterns.iter().filter(|pattern| !is_pattern(pattern)) {
                let problem = format!(
                    "contains {pattern:?}; write a host in lower case without a scheme, with '**' \
                     at most once and '{{NAME}}' only at the end of a label"
                );
                self.error(field, problem);
            }
        }
    }
}

fn is_pattern(pattern: &str) -> bool {
    let host = pattern.split('/').next().unwrap_or_default();
    let is_label = |label: &str| match pieces(label).as_deref() {
        Ok([] | [Piece::Placeholder(..)]) => true,
        Ok([Piece::Text(text)] | [Piece::Text(text), Piece::Placeholder(..)]) => {
            !text.contains(char::is_uppercase)
        }
        _ => false,
    };
    !pattern.contains("://") && host.matches("**").count() < 2 && host.split('.').all(is_label)
}

/// Whether the template `host` gives a host name whenever the rule's conditions hold.
fn can_fill(rule: &ServerRule, host: &str) -> bool {
    let is_captured = |name: &str| {
        let capture = format!("{{{name}}}");
        rule.when
            .values()
            .any(|patterns| patterns.iter().all(|pattern| pattern.contains(&capture)))
    };
    let sample = pieces(host)
        .unwrap_or_default()
        .into_iter()
        .map(|piece| match piece {
            Piece::Text(text) => Some(text),
            Piece::Placeholder(name, _) => is_captured(name).then_some("x"),
        });
    sample
        .collect::<Option<String>>()
        .is_some_and(|sample| is_domain(&sample))
}

fn is_domain(text: &str) -> bool {
    Format::Host.check(text).is_ok() && !text.contains(char::is_uppercase)
}

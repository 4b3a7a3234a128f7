//! Decides whether a token may be sent with a request: by the rules of its attachment, those of its profile, and the
//! models of its routes.

mod glob;
pub(crate) mod models;
pub(crate) mod read_code;
mod request;

use evermint_client::placeholder::host_matches;
use evermint_client::{AccessPolicy, QueryPattern, RequestPattern, RuleSet};
use evermint_core::access::AccessLevel;
use http::{HeaderMap, Method, Uri};
use request::{Ambiguity, NormalPath, Reading};

use crate::model_api::json_object::JsonObject;

/// A request as the upstream would get it.
pub(crate) struct AccessRequest<'a> {
    pub(crate) method: &'a Method,
    /// An absolute URL.
    pub(crate) uri: &'a Uri,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) is_upgrade: bool,
    pub(crate) content: Content<'a>,
}

/// What is known of the body of a request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Content<'a> {
    /// `None` unless it is a JSON object that the agent has read.
    pub(crate) members: Option<&'a JsonObject>,
    /// Whether the agent has replaced the model by that of a route.
    pub(crate) is_routed: bool,
}

/// A request violates a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// Where the rule is from, and what it says. It contains nothing of the request.
    pub(crate) rule: String,
    /// The request is sent anyway.
    pub(crate) is_audit: bool,
}

/// Whether a policy refuses any request, so that its token must not reach the program.
pub(crate) fn is_enforced(policy: &AccessPolicy) -> bool {
    policy.attachment.is_some()
        || !policy.models.is_empty()
        || policy
            .endpoints
            .iter()
            .any(|set| !set.audit && restricts(set))
}

fn restricts(set: &RuleSet) -> bool {
    set.access != AccessLevel::Full.as_str() || !set.deny_rules.is_empty()
}

/// Returns the violated rule; an enforced one if there are several.
pub(crate) fn check(policy: &AccessPolicy, request: &AccessRequest<'_>) -> Option<Violation> {
    let endpoints: Vec<&RuleSet> = policy
        .endpoints
        .iter()
        .filter(|set| is_for(set, request.uri))
        .collect();
    let slash = endpoints.iter().any(|set| set.allow_encoded_slash);
    let meanings = Meanings {
        request,
        query: request.uri.query().unwrap_or_default(),
        other_methods: request::other_methods(
            request.headers,
            request.uri.query().unwrap_or_default(),
            request.is_upgrade,
        ),
        path: NormalPath::parse(request.uri.path(), slash),
    };
    let named = |source: &str, found: Violation| Violation {
        rule: format!("{source}: {}", found.rule),
        ..found
    };
    if let Some(found) = policy
        .attachment
        .as_ref()
        .and_then(|set| meanings.check(&[set]))
    {
        return Some(named("attachment", found));
    }
    if !policy.models.is_empty() && !meanings.has_model_of(&policy.models) {
        return Some(Violation {
            rule: format!("route: only calls of {}", policy.models.join(", ")),
            is_audit: false,
        });
    }
    meanings
        .check(&endpoints)
        .map(|found| named("profile", found))
}

fn is_for(set: &RuleSet, uri: &Uri) -> bool {
    let default_port = if uri.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    let host = uri
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .trim_end_matches('.');
    set.port == u32::from(uri.port_u16().unwrap_or(default_port))
        && (set.host.eq_ignore_ascii_case(host)
            || set.host.contains(['*', '?', '['])
                && host_matches(&set.host, &host.to_ascii_lowercase()))
}

/// All that a server may take a request to mean.
struct Meanings<'a> {
    request: &'a AccessRequest<'a>,
    query: &'a str,
    other_methods: Result<Vec<String>, Ambiguity>,
    path: Result<NormalPath<'a>, Ambiguity>,
}

/// One of these meanings.
#[derive(Clone, Copy)]
struct Meaning<'a> {
    request: &'a AccessRequest<'a>,
    method: &'a str,
    path: &'a str,
    reading: Reading,
    query: &'a str,
}

impl Meanings<'_> {
    /// Checks the sets for the host of the request.
    fn check(&self, sets: &[&RuleSet]) -> Option<Violation> {
        if !sets.iter().any(|set| restricts(set)) {
            return None;
        }
        let ambiguous = |why: &Ambiguity| Violation {
            rule: format!("ambiguous request: {why}"),
            is_audit: sets.iter().all(|set| set.audit || !restricts(set)),
        };
        let others = match &self.other_methods {
            Ok(others) => others,
            Err(why) => return Some(ambiguous(why)),
        };
        let paths = match &self.path {
            Ok(path) => [Reading::Exact, Reading::Lenient].map(|r| (r, path.get(r))),
            Err(why) if sets.iter().any(|set| depends_on_path(set)) => return Some(ambiguous(why)),
            Err(_) => [(Reading::Exact, "/"); 2],
        };
        let own = request::upper_case(self.request.method);
        let mut audited = None;
        for method in others.iter().map(String::as_str).chain([&*own]) {
            for (reading, path) in paths {
                let query = self.query;
                match (Meaning {
                    request: self.request,
                    method,
                    path,
                    reading,
                    query,
                })
                .check(sets)
                {
                    Some(found) if !found.is_audit => return Some(found),
                    found => audited = audited.or(found),
                }
            }
        }
        audited
    }

    fn has_model_of(&self, models: &[String]) -> bool {
        let request = self.request;
        let Ok(others) = &self.other_methods else {
            return false;
        };
        if request.content.is_routed {
            return !request.content.members.is_some_and(models::has_fallbacks);
        }
        let is_read = |method: &str| AccessLevel::ReadOnly.allows(method);
        if is_read(request.method.as_str()) && others.iter().all(|method| is_read(method)) {
            return true;
        }
        // The name of a model may contain a slash.
        let Ok(path) = NormalPath::parse(request.uri.path(), true) else {
            return false;
        };
        let path = path.get(Reading::Exact);
        if request.is_upgrade {
            return others.len() == 1
                && models::allows_upgrade(models, path, request::parameters(self.query));
        }
        *request.method == Method::POST
            && others.is_empty()
            && models::allows_call(models, path, request.content.members)
    }
}

fn is_any_path(pattern: &str) -> bool {
    matches!(pattern, "" | "*" | "**" | "/*" | "/**")
}

fn depends_on_path(set: &RuleSet) -> bool {
    let mut rules = set.rules.iter().chain(&set.deny_rules);
    !is_any_path(&set.path) || rules.any(|rule| !is_any_path(&rule.path))
}

impl Meaning<'_> {
    /// The sets with the most specific path decide: one of them has to allow the request, and none may deny it.
    fn check(self, sets: &[&RuleSet]) -> Option<Violation> {
        let matching = sets.iter().filter(|set| self.has_path(&set.path));
        let length = |set: &RuleSet| {
            if is_any_path(&set.path) {
                0
            } else {
                set.path.bytes().filter(|b| *b != b'*').count()
            }
        };
        let longest = matching.clone().map(|set| length(set)).max()?;
        // An endpoint without rules does not lift those of an equal one.
        let deciding = matching.filter(|set| length(set) == longest && restricts(set));
        let is_audit = deciding.clone().all(|set| set.audit);
        let mut deciding = deciding.filter(|set| set.audit == is_audit);
        let mut denials = deciding.clone().flat_map(|set| &set.deny_rules);
        let rule = match denials.find(|rule| self.is_denied_by(rule)) {
            Some(rule) => format!("deny {} {}", rule.method, rule.path),
            None if deciding.clone().any(|set| self.is_allowed_by(set)) => return None,
            None => allowed(deciding.next()?),
        };
        Some(Violation { rule, is_audit })
    }

    fn is_allowed_by(self, set: &RuleSet) -> bool {
        let has_only = |wanted: &QueryPattern| {
            let given = request::parameters(self.query).filter(|(name, _)| *name == wanted.name);
            let fits: Vec<bool> = given
                .map(|(_, value)| wanted.any.iter().any(|p| glob::matches(p, &value)))
                .collect();
            !fits.is_empty() && !fits.contains(&false)
        };
        // A preset that this version does not know allows nothing.
        set.access.parse().is_ok_and(|level| match level {
            AccessLevel::ReadCode => read_code::allows(self.request, self.method),
            level => level.allows(self.method),
        }) || (set.rules.iter()).any(|rule| self.is(rule) && rule.query.iter().all(has_only))
    }

    fn is_denied_by(self, rule: &RequestPattern) -> bool {
        let has_any = |wanted: &QueryPattern| {
            request::parameters(self.query).any(|(name, value)| {
                let is_like = |p: &String| {
                    glob::matches(p, &value)
                        || glob::matches(&p.to_lowercase(), &value.to_lowercase())
                };
                name.eq_ignore_ascii_case(&wanted.name) && wanted.any.iter().any(is_like)
            })
        };
        self.is(rule) && rule.query.iter().all(has_any)
    }

    fn is(self, rule: &RequestPattern) -> bool {
        let method = rule.method.as_str();
        (method == "*" || method == self.method || (method, self.method) == ("GET", "HEAD"))
            && self.has_path(&rule.path)
    }

    fn has_path(self, pattern: &str) -> bool {
        is_any_path(pattern) || glob::matches(&self.reading.normalize(pattern), self.path)
    }
}

/// Describes what a set allows.
fn allowed(set: &RuleSet) -> String {
    let preset = (!set.access.is_empty()).then(|| format!("access {}", set.access));
    let rules = set.rules.iter().map(|rule| {
        let query = rule
            .query
            .iter()
            .map(|q| format!(" {}={}", q.name, q.any.join("|")));
        format!(
            "allow {} {}{}",
            rule.method,
            rule.path,
            String::from_iter(query)
        )
    });
    preset
        .into_iter()
        .chain(rules)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests;

//! Decides whether the agent may add a token to a request. A token often allows more than a program
//! should do with it, so the agent enforces rules on HTTP methods and paths
//! (`docs/guides/rules.md`).
//!
//! A token's `AccessPolicy` has up to three parts, and a request has to pass all of them:
//! - The rules of the attachment.
//! - The models that are allowed, if a route limits the token to them.
//! - The rules that the profile has for each API endpoint.
//!
//! The rules of an attachment or an endpoint can also restrict MCP tools.
//!
//! Servers can interpret the same request differently, so the rules are checked against every
//! interpretation that `request` finds.

pub(crate) mod mcp;
pub(crate) mod models;
pub(crate) mod overlap;
mod policy;
pub(crate) mod read_code;
mod request;
mod violation;

use evermint_client::placeholder::host_matches;
use evermint_client::{AccessPolicy, Credential, QueryPattern, RequestPattern, RuleSet};
use evermint_core::access::AccessLevel;
use evermint_core::wildcard;
use http::{HeaderMap, Method, Uri};
use policy::RuleSets;
use request::{Ambiguity, NormalPath, Reading};
use violation::Source;
pub(crate) use violation::{Violation, ViolationKind};

use crate::model_api::json_object::JsonObject;
use crate::upstream::port_of;
use crate::vendor::host::escapes_slashes_in_names;

/// A request as the API would get it.
pub(crate) struct AccessRequest<'a> {
    pub(crate) method: &'a Method,
    /// An absolute URL.
    pub(crate) uri: &'a Uri,
    pub(crate) headers: &'a HeaderMap,
    /// Whether it opens a WebSocket, or switches to another protocol.
    pub(crate) is_upgrade: bool,
    pub(crate) content: Content<'a>,
}

/// What is known of the body of a request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Content<'a> {
    /// The body; `None` unless it is a JSON object that the agent has read.
    pub(crate) members: Option<&'a JsonObject>,
    /// Whether the agent has replaced the model by that of a route.
    pub(crate) is_routed: bool,
    /// The MCP messages in the body, or why they cannot be read; `None` if the agent has not looked.
    pub(crate) mcp: Option<&'a Result<mcp::Messages, &'static str>>,
}

/// Whether a policy can refuse a request. The program must then never see the token, or it could
/// call the API without the agent.
pub(crate) fn is_enforced(policy: &AccessPolicy) -> bool {
    let sets = RuleSets::from_policy(policy);
    sets.attachment.is_some()
        || !policy.models.is_empty()
        || sets
            .endpoints
            .iter()
            .any(|set| !set.audit && restricts(set))
}

/// Whether a policy has rules for the MCP messages in requests to `uri`.
pub(crate) fn checks_mcp(policy: &AccessPolicy, uri: &Uri) -> bool {
    let sets = RuleSets::from_policy(policy);
    let endpoints = sets.endpoints.iter().filter(|set| is_for(set, uri));
    sets.attachment
        .into_iter()
        .chain(endpoints)
        .any(|set| set.mcp.is_some())
}

/// Whether a rule set of the policy has the access level `read-code`.
fn is_read_code(policy: &AccessPolicy) -> bool {
    let sets = RuleSets::from_policy(policy);
    let mut all = sets.attachment.into_iter().chain(sets.endpoints);
    all.any(|set| set.access == AccessLevel::ReadCode.as_str())
}

/// Like [`check`], for a request without any credential. It may read whatever no rule denies, because
/// public data and signed download links are not the token's.
pub(crate) fn check_anonymous(
    policy: &AccessPolicy,
    request: &AccessRequest<'_>,
) -> Option<Violation> {
    let violation = check(policy, request)?;
    let query = request.uri.query().unwrap_or_default();
    let has_one_method = request::other_methods(request.headers, query, request.is_upgrade)
        .is_ok_and(|others| others.is_empty());
    let method = request.method.as_str();
    let is_read = AccessLevel::ReadOnly.allows(method) || read_code::allows(request, method);

    let is_public_read = violation.kind == ViolationKind::Unlisted && has_one_method && is_read;
    (!is_public_read).then_some(violation)
}

/// Whether the rules of a credential allow a request without headers and without a body.
pub(crate) fn allows_bare(credential: Credential<'_>, method: &Method, uri: &Uri) -> bool {
    let request = AccessRequest {
        method,
        uri,
        headers: &HeaderMap::new(),
        is_upgrade: false,
        content: Content::default(),
    };
    let violation = credential
        .access()
        .and_then(|policy| check(policy, &request));
    violation.is_none_or(|violation| violation.is_audit)
}

/// Whether a rule set allows less than everything.
fn restricts(set: &RuleSet) -> bool {
    set.access != AccessLevel::Full.as_str() || !set.deny_rules.is_empty() || set.mcp.is_some()
}

/// Returns the rule that a request violates, if any. An enforced rule takes precedence over one
/// that only audits.
pub(crate) fn check(policy: &AccessPolicy, request: &AccessRequest<'_>) -> Option<Violation> {
    let sets = RuleSets::from_policy(policy);
    let endpoints: Vec<&RuleSet> = sets
        .endpoints
        .iter()
        .filter(|set| is_for(set, request.uri))
        .collect();
    // A profile with its own rules for the host decides about escaped slashes itself.
    let slash = if endpoints.is_empty() {
        request.uri.host().is_some_and(escapes_slashes_in_names)
    } else {
        endpoints.iter().any(|set| set.allow_encoded_slash)
    };
    let query = request.uri.query().unwrap_or_default();
    let meanings = Meanings {
        request,
        query,
        other_methods: request::other_methods(request.headers, query, request.is_upgrade),
        path: NormalPath::parse(request.uri.path(), slash),
    };
    if let Some(set) = sets.attachment
        && let Some(mut found) = meanings.check(&[set])
    {
        if found.kind == ViolationKind::Unlisted && set.access == AccessLevel::ReadOnly.as_str() {
            found.with_read_code = read_code::prospect(request);
        }
        return Some(found.of(Source::Attachment));
    }
    if !policy.models.is_empty() && !meanings.has_model_of(&policy.models) {
        let rule = format!("only calls of {}", policy.models.join(", "));
        return Some(Violation::new(ViolationKind::Unlisted, rule, false).of(Source::Route));
    }
    meanings
        .check(&endpoints)
        .map(|found| found.of(Source::Profile))
}

/// Whether a profile's rule set applies to the host and the port of `uri`.
fn is_for(set: &RuleSet, uri: &Uri) -> bool {
    let host = uri
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .trim_end_matches('.');
    set.port == u32::from(port_of(uri))
        && (set.host.eq_ignore_ascii_case(host)
            || set.host.contains(['*', '?', '['])
                && host_matches(&set.host, &host.to_ascii_lowercase()))
}

/// All that a server may take a request to mean.
struct Meanings<'a> {
    request: &'a AccessRequest<'a>,
    query: &'a str,
    /// The methods that override headers and parameters name, besides the request's own.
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
    /// Checks each combination of a method and a reading of the path. An ambiguous request is a
    /// violation, unless only its path is ambiguous and no rule depends on the path.
    fn check(&self, sets: &[&RuleSet]) -> Option<Violation> {
        if !sets.iter().any(|set| restricts(set)) {
            return None;
        }
        let ambiguous = |why: &Ambiguity| {
            let is_audit = sets.iter().all(|set| set.audit || !restricts(set));
            Violation::new(
                ViolationKind::Other,
                format!("ambiguous request: {why}"),
                is_audit,
            )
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
                let meaning = Meaning {
                    request: self.request,
                    method,
                    path,
                    reading,
                    query: self.query,
                };
                match meaning.check(sets) {
                    Some(found) if !found.is_audit => return Some(found),
                    found => audited = audited.or(found),
                }
            }
        }
        audited
    }

    /// Whether a request is allowed for a token that is limited to `models`: it only reads, or it
    /// calls one of them.
    fn has_model_of(&self, models: &[String]) -> bool {
        let request = self.request;
        let Ok(others) = &self.other_methods else {
            return false;
        };

        // The agent has set the model itself, so only a list of fallback models could reach another
        // one.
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
            // `other_methods` adds one pseudo-method for the upgrade itself. Any further one is an
            // override.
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
    /// The sets with the most specific path decide: one of them has to allow the request, and none
    /// may deny it.
    fn check(self, sets: &[&RuleSet]) -> Option<Violation> {
        // An endpoint's path gets the token by another dialect of wildcards. A request that matches
        // only in that one must not escape the endpoint's rules.
        let is_unmatched =
            self.reading == Reading::Exact && !sets.iter().any(|set| self.has_path(&set.path));
        let matching = sets.iter().filter(|set| {
            if is_unmatched {
                wildcard::endpoint_path(&set.path, self.request.uri.path())
            } else {
                self.has_path(&set.path)
            }
        });
        let length = |set: &RuleSet| {
            if is_any_path(&set.path) {
                0
            } else {
                set.path.bytes().filter(|b| *b != b'*').count()
            }
        };
        let longest = matching.clone().map(|set| length(set)).max()?;
        // A set without restrictions does not lift those of an equally specific one. Enforced sets
        // take precedence over auditing ones.
        let deciding = matching.filter(|set| length(set) == longest && restricts(set));
        let is_audit = deciding.clone().all(|set| set.audit);
        let mut deciding = deciding.filter(|set| set.audit == is_audit);
        let violation = |kind, rule| Violation::new(kind, rule, is_audit);

        let mut denials = deciding.clone().flat_map(|set| &set.deny_rules);
        if let Some(rule) = denials.find(|rule| self.is_denied_by(rule)) {
            let pattern = format!("{} {}", rule.method, rule.path);
            let rule = format!("deny {pattern}");
            return Some(violation(ViolationKind::Denied(pattern), rule));
        }
        if !deciding.clone().any(|set| self.is_allowed_by(set)) {
            return Some(violation(
                ViolationKind::Unlisted,
                allowed(deciding.next()?),
            ));
        }
        let mut for_mcp = deciding.filter_map(|set| set.mcp.as_ref());
        let (kind, rule) = for_mcp.find_map(|rules| mcp::check(rules, self.request))?;
        Some(violation(kind, rule))
    }

    /// Whether the set's access level or one of its allow rules permits the request. A query
    /// parameter that a rule names must be present, and all of its values must match.
    fn is_allowed_by(self, set: &RuleSet) -> bool {
        let has_only = |wanted: &QueryPattern| {
            let given = request::parameters(self.query).filter(|(name, _)| *name == wanted.name);
            let fits: Vec<bool> = given
                .map(|(_, value)| wanted.any.iter().any(|p| wildcard::rule_text(p, &value)))
                .collect();
            !fits.is_empty() && !fits.contains(&false)
        };
        // An access level that this version does not know allows nothing.
        set.access.parse().is_ok_and(|level| match level {
            AccessLevel::ReadCode => read_code::allows(self.request, self.method),
            level => level.allows(self.method),
        }) || (set.rules.iter()).any(|rule| self.is(rule) && rule.query.iter().all(has_only))
    }

    /// Whether a deny rule applies. To fail closed, one matching value of a repeated query
    /// parameter is enough, and case is ignored.
    fn is_denied_by(self, rule: &RequestPattern) -> bool {
        let has_any = |wanted: &QueryPattern| {
            request::parameters(self.query).any(|(name, value)| {
                let is_like = |p: &String| {
                    wildcard::rule_text(p, &value)
                        || wildcard::rule_text(&p.to_lowercase(), &value.to_lowercase())
                };
                name.eq_ignore_ascii_case(&wanted.name) && wanted.any.iter().any(is_like)
            })
        };
        self.is(rule) && rule.query.iter().all(has_any)
    }

    /// Whether the method and the path match a rule. A rule for GET includes HEAD.
    fn is(self, rule: &RequestPattern) -> bool {
        let method = rule.method.as_str();
        (method == "*" || method == self.method || (method, self.method) == ("GET", "HEAD"))
            && self.has_path(&rule.path)
    }

    fn has_path(self, pattern: &str) -> bool {
        is_any_path(pattern) || wildcard::rule_path(&self.reading.normalize(pattern), self.path)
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

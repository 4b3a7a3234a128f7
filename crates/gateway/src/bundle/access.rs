//! Adds the access rules of profiles, attachments and routes to a bundle.
//!
//! The agent enforces these rules, and an older agent would ignore them. A token that rules apply
//! to is therefore moved to a field that such an agent does not know (`restricted_token` or
//! `confined_token`), and it sees the token as unavailable.
//!
//! Newer kinds of rules need no further field for the token. They are in the policy's `extended`
//! part, and the part that older agents read allows nothing.

use evermint_core::access::{AccessLevel, AccessRules, RequestPattern, SEGMENT, check};
use evermint_core::bundle::{AttachedInput, Inputs};
use evermint_core::id::{Name, ProviderId, SandboxId};
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::{Profile, template};
use evermint_core::provider::{Provider, Sandbox};
use evermint_core::state::State;
use evermint_profiles::access::{McpPattern, McpRules, endpoint_rules};
use evermint_proto::v1;

/// The cause that is shown to readers who get no token because they would ignore its rules.
pub(crate) const RESTRICTED: &str = "the provider has rules, or the sandbox has allowed hosts, so only an Evermint agent that \
     enforces them gets its token; agents of release 0.1.1 do not";

const LIMITS_HOSTS: &str = "the sandbox has a list of allowed hosts";

/// Whether only a reader that enforces rules may use the tokens of a provider. Rules of profiles do
/// not count: readers of release 0.1.1 use providers with such profiles.
pub(crate) fn is_restricted(state: &State, sandbox: SandboxId, provider: ProviderId) -> bool {
    let Some(sandbox) = state.sandboxes.get(&sandbox) else {
        return false;
    };
    let routes = state
        .routes
        .range((sandbox.workspace.clone(), Name::least())..);
    let mut routes = routes.take_while(|((workspace, _), _)| *workspace == sandbox.workspace);
    let attachment = sandbox.attachments.get(&provider);
    !sandbox.allowed_hosts.is_empty()
        || sandbox.backend.is_some()
        || attachment.is_some_and(|attachment| attachment.rules.restrict())
        || routes.any(|(_, route)| route.limit_models && route.provider == provider)
}

fn limits_models(inputs: &Inputs, attached: &AttachedInput) -> bool {
    let mut routes = inputs.routes.iter();
    routes.any(|input| input.route.limit_models && input.provider.id == attached.provider.id)
}

/// Adds the rules to the routes and credentials of `bundle`.
pub(super) fn add(bundle: &mut v1::Bundle, inputs: &Inputs, catalog: &Catalog) {
    for attached in &inputs.attached {
        let provider = &attached.provider;
        let name = provider.name.as_str();
        let profile = catalog.profile_for(&provider.kind, attached.profile.as_deref());
        let mut policy = v1::AccessPolicy {
            attachment: attachment_rules(&inputs.sandbox, &attached.attachment.rules, profile),
            endpoints: profile.map_or_else(Vec::new, |profile| endpoints(profile, provider)),
            ..v1::AccessPolicy::default()
        };
        if limits_models(inputs, attached) {
            let routes = bundle.routes.iter().filter(|route| route.provider == name);
            policy.models = routes.map(|route| route.model.clone()).collect();
        }
        if policy == v1::AccessPolicy::default() {
            continue;
        }
        let is_restricted = policy.attachment.is_some() || !policy.models.is_empty();
        let policy = guard_newer_checks(policy);
        for route in bundle.routes.iter_mut().filter(|r| r.provider == name) {
            route.access = Some(policy.clone());
            if is_restricted && route.token.is_some() {
                route.restricted_token = route.token.take();
                route.unavailable = Some(unavailable(RESTRICTED));
            }
        }
        for credential in bundle.credentials.iter_mut().filter(|c| c.provider == name) {
            credential.access = Some(policy.clone());
            if is_restricted && credential.token.is_some() {
                credential.restricted_token = credential.token.take();
                credential.unavailable = Some(unavailable(RESTRICTED));
            }
        }
    }
}

fn unavailable(cause: &str) -> v1::Unavailable {
    v1::Unavailable {
        verdict: v1::Verdict::Unspecified.into(),
        cause: cause.to_owned(),
    }
}

fn attachment_rules(
    sandbox: &Sandbox,
    rules: &AccessRules,
    profile: Option<&Profile>,
) -> Option<v1::RuleSet> {
    if rules.restrict_tools() && rules.access.is_none() && rules.allow.is_empty() {
        return Some(only_mcp(rules, profile));
    }
    if rules.restrict() {
        return Some(rule_set(rules));
    }

    // A backend must not get a token from its programs. Agents of every release hide a token that
    // has rules, and block its echoes, even if these rules allow everything.
    sandbox.backend.is_some().then(|| v1::RuleSet {
        access: AccessLevel::Full.as_str().to_owned(),
        ..v1::RuleSet::default()
    })
}

/// Rules for tools that allow no other requests. A token that also works at an ordinary API gets only
/// the usual path of an MCP server, because a program can give any request the form of MCP.
fn only_mcp(rules: &AccessRules, profile: Option<&Profile>) -> v1::RuleSet {
    let mut set = rule_set(rules);
    set.mcp.get_or_insert_default().only_mcp = true;

    let is_only_for_mcp = profile.is_some_and(|profile| {
        profile.id.as_str() == "mcp" || profile.endpoints.iter().all(|e| e.protocol == "mcp")
    });
    if !is_only_for_mcp {
        set.access.clear();
        set.rules.push(v1::RequestPattern {
            method: "*".to_owned(),
            path: "/mcp/**".to_owned(),
            query: Vec::new(),
        });
    }
    set
}

/// Makes a reader refuse every request if it lacks a check that the rules need.
fn guard_newer_checks(policy: v1::AccessPolicy) -> v1::AccessPolicy {
    let enforced = || {
        policy
            .attachment
            .iter()
            .chain(&policy.endpoints)
            .filter(|set| !set.audit)
    };
    let has_segments = |set: &v1::RuleSet| {
        let mut patterns = set.rules.iter().chain(&set.deny_rules);
        patterns.any(|pattern| pattern.path.contains(SEGMENT))
    };

    let mut required_checks = Vec::new();
    if enforced().any(|set| set.mcp.is_some()) {
        required_checks.push(check::MCP.to_owned());
    }
    if enforced().any(has_segments) {
        required_checks.push(check::SEGMENTS.to_owned());
    }
    if required_checks.is_empty() {
        return policy;
    }

    // An agent allows nothing for an access level that it does not know, and quotes that level.
    let nothing = v1::RuleSet {
        access: "needs Evermint agent 0.1.8 or later".to_owned(),
        ..v1::RuleSet::default()
    };
    v1::AccessPolicy {
        attachment: Some(nothing),
        endpoints: Vec::new(),
        models: policy.models,
        extended: Some(v1::ExtendedPolicy {
            required_checks,
            attachment: policy.attachment,
            endpoints: policy.endpoints,
        }),
    }
}

/// Withholds tokens from readers that would ignore the sandbox's allowed hosts, or the way to a
/// route's gateway.
pub(super) fn withhold_from_older_agents(bundle: &mut v1::Bundle, inputs: &Inputs) {
    let limits_hosts = !inputs.sandbox.allowed_hosts.is_empty();
    let withheld = |cause: &str| {
        let only = "only Evermint agent 0.1.4 or later gets this token";
        Some(unavailable(&format!("{only}, because {cause}")))
    };

    for route in &mut bundle.routes {
        let uses_gateway = route.plain_http.is_some()
            || route.base_url_is_exact
            || !route.query.is_empty()
            || !route.credential_headers.is_empty();
        if (limits_hosts || uses_gateway)
            && let Some(token) = route.token.take().or(route.restricted_token.take())
        {
            route.confined_token = Some(token);
            route.unavailable = withheld(if limits_hosts {
                LIMITS_HOSTS
            } else {
                "the route leads to a model gateway"
            });
        }
    }

    for credential in &mut bundle.credentials {
        if limits_hosts
            && let Some(token) = credential
                .token
                .take()
                .or(credential.restricted_token.take())
        {
            credential.confined_token = Some(token);
            credential.unavailable = withheld(LIMITS_HOSTS);
        }
    }
}

/// The rules of a profile's endpoints: one set per host and port, including those without rules.
/// Empty if no endpoint has any.
fn endpoints(profile: &Profile, provider: &Provider) -> Vec<v1::RuleSet> {
    let mut sets = Vec::new();
    if profile.endpoints.iter().all(|e| e.policy.is_empty()) {
        return sets;
    }

    let mut has_rules = false;
    for endpoint in &profile.endpoints {
        let setting = |name: &str| profile.config_value(&provider.config, name);
        let Ok(host) = template::fill(&endpoint.host, setting) else {
            continue;
        };
        let found = endpoint_rules(endpoint);
        has_rules |= found.restrict() || found.allow_encoded_slash;
        sets.extend(endpoint.ports.iter().map(|port| v1::RuleSet {
            host: host.trim_end_matches('.').to_ascii_lowercase(),
            port: (*port).into(),
            path: endpoint.path.clone(),
            audit: found.audit,
            allow_encoded_slash: found.allow_encoded_slash,
            mcp: found.mcp.as_ref().map(mcp_rules),
            ..rule_set(&found.rules)
        }));
    }

    if !has_rules {
        sets.clear();
    }
    sets
}

fn rule_set(rules: &AccessRules) -> v1::RuleSet {
    let access = rules.level().map(|level| level.as_str());
    v1::RuleSet {
        access: access.unwrap_or_default().to_owned(),
        rules: rules.allow.iter().map(pattern).collect(),
        deny_rules: rules.deny.iter().map(pattern).collect(),
        mcp: rules.restrict_tools().then(|| tool_rules(rules)),
        ..v1::RuleSet::default()
    }
}

/// An attachment restricts only tools. Its deny rules fail closed: their `*` also matches dots.
fn tool_rules(rules: &AccessRules) -> v1::McpRules {
    let pattern = |tool: String| v1::McpPattern {
        method: String::new(),
        tools: vec![tool],
    };
    let denied = rules
        .deny_tools
        .iter()
        .map(|tool| tool.to_string().replace('*', "**"));
    v1::McpRules {
        methods: "any".to_owned(),
        rules: rules
            .allow_tools
            .iter()
            .map(ToString::to_string)
            .map(pattern)
            .collect(),
        deny_rules: denied.map(pattern).collect(),
        versions: Vec::new(),
        lenient_tool_names: true,
        only_mcp: false,
    }
}

fn mcp_rules(rules: &McpRules) -> v1::McpRules {
    let pattern = |pattern: &McpPattern| v1::McpPattern {
        method: pattern.method.clone(),
        tools: pattern.tools.clone(),
    };
    v1::McpRules {
        methods: String::from(if rules.allows_core_methods {
            "core"
        } else {
            ""
        }),
        rules: rules.allow.iter().map(pattern).collect(),
        deny_rules: rules.deny.iter().map(pattern).collect(),
        versions: rules.versions.clone(),
        lenient_tool_names: rules.has_lenient_tool_names,
        only_mcp: false,
    }
}

fn pattern(pattern: &RequestPattern) -> v1::RequestPattern {
    let query = pattern.query.iter().map(|(name, any)| v1::QueryPattern {
        name: name.clone(),
        any: any.clone(),
    });
    v1::RequestPattern {
        method: pattern.method.clone(),
        path: pattern.path.clone(),
        query: query.collect(),
    }
}

//! Assembles a sandbox's bundle from its *head*, which has the sandbox's own fields, and from the
//! *parts* that its providers contribute.
//!
//! Replicas do that for a single reader, and a shared agent does it when a sandbox reads. Both have
//! to arrive at the same bytes, in every release, because placeholders contain handles and revisions.

use std::collections::BTreeMap;

use evermint_core::environment::handle;
use evermint_proto::v1;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

/// Most subscriptions in one request of a shared agent.
pub const SUBSCRIPTIONS_PER_REQUEST: usize = 1_000;

/// Longest secret in a subscription, in bytes. Real ones have less than half of that.
pub const SECRET_MAX: usize = 256;

const GITHUB_MCP_HOST: &str = "api.githubcopilot.com";

/// Returns the bundle. The parts are in the order in which their providers were attached.
pub fn assemble(head: v1::Bundle, parts: impl IntoIterator<Item = v1::BundlePart>) -> v1::Bundle {
    let mut hashed = v1::Bundle {
        sandbox: head.sandbox.clone(),
        sandbox_name: head.sandbox_name.clone(),
        expires_at_ms: head.expires_at_ms,
        allowed_hosts: head.allowed_hosts.clone(),
        ..v1::Bundle::default()
    };
    let mut bundle = head;
    let mut route_problems = BTreeMap::new();
    let mut handles = BTreeMap::new();
    for part in parts {
        append(&mut bundle, part.content.unwrap_or_default());
        append(&mut hashed, part.hashed.unwrap_or_default());
        route_problems.extend(part.route_problems);
        for (variable, input) in part.handle_inputs {
            handles.insert(variable, handle(&bundle.sandbox, &input));
        }
    }

    for bundle in [&mut bundle, &mut hashed] {
        bundle.routes.sort_by(|a, b| a.name.cmp(&b.name));
        bundle.problems.extend(route_problems.values().cloned());
        arrange_github_endpoints(&mut bundle.credentials);
        for variable in bundle.credentials.iter_mut().flat_map(|c| &mut c.variables) {
            if let Some(handle) = handles.get(&variable.key) {
                variable.identity = format!("refresh:{handle}");
                variable.handle.clone_from(handle);
            }
        }
    }

    bundle.revision = format!("{:016x}", xxh3_64(&hashed.encode_to_vec()));
    bundle.environment_revision = environment_revision(hashed);
    bundle
}

fn append(bundle: &mut v1::Bundle, part: v1::Bundle) {
    // A new field does not compile until it has its place here.
    let v1::Bundle {
        generation,
        routes,
        credentials,
        plain,
        problems,
        api_rules,
        logins,
        refused_keys,
        default_variables,
        settings,
        rival_variables,
        sandbox: _,
        sandbox_name: _,
        expires_at_ms: _,
        allowed_hosts: _,
        report_key: _,
        user: _,
        revision: _,
        environment_revision: _,
    } = part;

    bundle.generation = bundle.generation.max(generation);
    bundle.routes.extend(routes);
    bundle.credentials.extend(credentials);
    bundle.plain.extend(plain);
    bundle.problems.extend(problems);
    bundle.api_rules.extend(api_rules);
    bundle.logins.extend(logins);
    bundle.refused_keys.extend(refused_keys);
    bundle.default_variables.extend(default_variables);
    bundle.settings.extend(settings);
    bundle.rival_variables.extend(rival_variables);
}

/// A hash of the environment. Never 0, which means "none".
fn environment_revision(mut hashed: v1::Bundle) -> u64 {
    hashed.routes.clear();
    hashed.problems.clear();
    hashed.api_rules.clear();
    hashed.logins.clear();
    hashed.refused_keys.clear();
    xxh3_64(&hashed.encode_to_vec()).max(1)
}

/// Orders the endpoints of several GitHub tokens. The order is part of the revisions.
fn arrange_github_endpoints(credentials: &mut [v1::BundleCredential]) {
    let is_of_github = |credential: &&mut v1::BundleCredential| {
        credential
            .endpoints
            .iter()
            .any(|endpoint| endpoint.host.starts_with("codeload."))
    };
    let tokens = Vec::from_iter(credentials.iter_mut().filter(is_of_github));
    if tokens.len() < 2 {
        return;
    }

    for token in tokens {
        token.further_endpoints = token
            .endpoints
            .extract_if(.., |endpoint| endpoint.host == GITHUB_MCP_HOST)
            .collect();
        token.endpoints.sort_by_key(|endpoint| endpoint.host.len());
    }
}

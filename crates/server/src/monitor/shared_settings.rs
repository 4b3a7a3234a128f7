//! Checks that all replicas agree on the settings that decide who may do what.
//!
//! These settings stay on each host, because an admin token must not be able to change them. The
//! replicas exchange a digest of each one. A digest of a weak admin token could be guessed, so
//! digests never leave the peer port, and a finding has only the names of settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use evermint_core::cluster_ca::sha256;
use evermint_core::id::ReplicaId;
use evermint_core::port::StateView as _;
use evermint_gateway::AdminToken;
use evermint_proto::v1::ClusterCheck;
use evermint_replica::replica_list;
use evermint_runtime::{external_file, lock};
use serde::Serialize;

use super::comparison::{COMPARE_EVERY, Comparison, parse_answers};
use super::{Monitor, warning};
use crate::settings::Settings;

/// The message that asks another replica for its [`Digests`]. Earlier releases respond with no
/// bytes.
pub(crate) const QUESTION: &[u8] = b"\0settings";

/// The settings that are compared as they are written. Paths, proxies, listeners, backups and the
/// limits of connections may differ.
const COMPARED: [&str; 17] = [
    "api.client_roles",
    "audit.required",
    "issuers.allow_endpoints",
    "issuers.allow_loopback",
    "issuers.allow_networks",
    "issuers.host_identity",
    "limit.credentials",
    "limit.users",
    "login.public_url",
    "login.return_to",
    "oidc.audience",
    "oidc.client_id",
    "oidc.issuer",
    "oidc.roles",
    "oidc.roles_claim",
    "oidc.scopes_claim",
    "routes.allow_http_networks",
];

type Digest = [u8; 32];

/// The digest of each setting by its name. A setting whose file cannot be read is missing.
type Digests = BTreeMap<String, Digest>;

/// Compares the settings regularly, and stores the differences for `check`. Never returns.
pub(crate) async fn compare(monitor: Arc<Monitor>) {
    let (node, shared) = (&monitor.node, &monitor.shared_settings);
    loop {
        if node.state().replicas.len() > 1 {
            let own = digests(&monitor).await;
            shared.answer_with(&own);

            let mut all = parse_answers(node.share(QUESTION.to_vec()).await);
            all.insert(node.identity().0, own);
            *lock(&shared.finding) = differences(&all);
        } else {
            *lock(&shared.finding) = None;
        }
        tokio::time::sleep(COMPARE_EVERY).await;
    }
}

pub(super) fn check(shared: &Comparison) -> ClusterCheck {
    warning(
        "settings",
        lock(&shared.finding).clone(),
        "make these settings equal on all hosts, and restart the changed replicas one at a \
             time; a new admin token needs no restart",
    )
}

/// The token and the files can change while the replica runs.
async fn digests(monitor: &Monitor) -> Digests {
    let mut digests = written_digests(&monitor.settings);

    let token = monitor.admin_token.as_ref().map(AdminToken::digest);
    digests.insert("the admin token".to_owned(), digest(&token));

    if let Some(authorities) = authorities(monitor.settings.api_client_ca.as_deref()).await {
        digests.insert("api.client_ca".to_owned(), digest(&authorities));
    }

    let minter = Arc::clone(&monitor.minter);
    if let Ok(Some(commands)) =
        tokio::task::spawn_blocking(move || minter.command_workspaces()).await
    {
        digests.insert("exec.commands".to_owned(), digest(&commands));
    }
    digests
}

/// The digests of [`COMPARED`]. The order of a list does not count.
fn written_digests(settings: &Settings) -> Digests {
    let values = toml::Table::try_from(settings).unwrap_or_default();
    let digests = COMPARED.into_iter().map(|name| {
        let items = match values.get(&name.replace('.', "_")) {
            Some(toml::Value::Array(items)) => items.as_slice(),
            Some(value) => std::slice::from_ref(value),
            None => &[],
        };
        let sorted = BTreeSet::from_iter(items.iter().map(digest));
        (name.to_owned(), digest(&sorted))
    });
    digests.collect()
}

/// The certificates in a file, in DER; `None` if it cannot be read.
async fn authorities(path: Option<&Path>) -> Option<BTreeSet<Vec<u8>>> {
    let Some(path) = path else {
        return Some(BTreeSet::new());
    };
    let file = path.to_owned();
    let read = move || evermint_process::input::certificates(&file);
    let certificates = external_file::access(path, read).await.ok()?.ok()?;
    Some(certificates.iter().map(|der| der.to_vec()).collect())
}

/// Other releases compute the same, so the encoding must not change.
fn digest(value: &impl Serialize) -> Digest {
    sha256(&serde_json::to_vec(value).unwrap_or_default())
}

/// Names each setting that differs, with the groups of replicas that agree on it. All replicas
/// find the same text, so that `doctor` shows it once.
fn differences(all: &BTreeMap<ReplicaId, Digests>) -> Option<String> {
    let mut settings = BTreeMap::<&str, BTreeMap<&Digest, Vec<ReplicaId>>>::new();
    for (id, digests) in all {
        for (name, digest) in digests {
            let groups = settings.entry(name).or_default();
            groups.entry(digest).or_default().push(*id);
        }
    }

    let mut found = Vec::new();
    for (name, groups) in settings.into_iter().filter(|(_, groups)| groups.len() > 1) {
        // The order of the digests would reveal something about them.
        let groups = BTreeSet::from_iter(groups.into_values());
        let groups = Vec::from_iter(
            groups
                .iter()
                .map(|group| replica_list(group.iter().copied())),
        );
        found.push(format!("{name} differs between {}", groups.join(" and ")));
    }
    (!found.is_empty()).then(|| found.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::NAMES;

    fn digests_of(file: &str) -> Digests {
        written_digests(&Settings::from_toml(file).unwrap())
    }

    /// The finding for replicas with these files.
    fn finding(files: &[&str]) -> Option<String> {
        let all = (1..)
            .map(ReplicaId)
            .zip(files.iter().copied().map(digests_of));
        differences(&all.collect())
    }

    #[test]
    fn each_compared_name_is_a_setting() {
        for name in COMPARED {
            assert!(NAMES.contains(&name.replace('.', "_").as_str()), "{name}");
        }
    }

    #[test]
    fn a_finding_has_the_names_of_settings_and_replicas_and_no_values() {
        let other = "api.client_roles = ['cn:leaver=admin']\nlimit.users = 5";
        assert_eq!(
            finding(&["", "", other]).unwrap(),
            "api.client_roles differs between replicas 1, 2 and replica 3; \
             limit.users differs between replicas 1, 2 and replica 3"
        );
    }

    #[test]
    fn the_order_of_a_list_is_no_difference() {
        let files = [
            "issuers.allow_endpoints = ['a.example', 'b.example']",
            "issuers.allow_endpoints = ['b.example', 'a.example', 'b.example']",
        ];
        assert_eq!(finding(&files), None);
    }

    #[test]
    fn paths_proxies_listeners_backups_and_limits_of_connections_may_differ() {
        let other = "
            data_dir = '/other'
            admin_token_file = '/other/token'
            api.listen = '10.0.0.2:7443'
            api.trusted_proxies = ['10.0.0.0/8']
            oidc.client_secret_file = '/other/secret'
            issuers.proxies = ['http://proxy.example:3128']
            issuers.token_file_dirs = ['/other/tokens']
            backup.directory = '/other/backups'
            limit.connections = 100
        ";
        assert_eq!(finding(&["", other]), None);
    }

    #[test]
    fn a_replica_that_is_down_or_runs_an_earlier_release_is_skipped() {
        let answer = |file| Some(serde_json::to_vec(&digests_of(file)).unwrap());
        let answers = [
            answer(""),
            None,
            Some(Vec::new()),
            answer("audit.required = true"),
        ];
        let all = parse_answers((1..).map(ReplicaId).zip(answers).collect());

        assert_eq!(
            differences(&all).unwrap(),
            "audit.required differs between replica 1 and replica 4"
        );
    }

    #[test]
    fn a_setting_that_only_one_release_compares_is_no_difference() {
        let mut later = digests_of("");
        later.insert("api.new".to_owned(), [1; 32]);
        let all = BTreeMap::from([(ReplicaId(1), digests_of("")), (ReplicaId(2), later)]);

        assert_eq!(differences(&all), None);
    }

    #[test]
    fn the_settings_of_a_host_cannot_be_set_through_the_cluster() {
        let cluster = Settings::default().cluster;
        for name in ["exec", "token_file_dirs", "host_identity", "allow_networks"] {
            let change = BTreeMap::from([(name.to_owned(), 1)]);
            assert!(cluster.changed(&change).is_err(), "{name}");
        }
    }
}

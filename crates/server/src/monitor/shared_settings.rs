//! Checks that all replicas agree on the settings that decide who may do what.
//!
//! These settings stay on each host, because an admin token must not be able to change them. The
//! replicas exchange a digest of each one. A digest of a weak admin token could be guessed, so
//! digests never leave the peer port, and a finding has only the names of settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use evermint_core::cluster_ca::sha256;
use evermint_core::id::ReplicaId;
use evermint_core::port::{ShareAnswers, StateView as _};
use evermint_gateway::AdminToken;
use evermint_minter::HttpMinter;
use evermint_proto::v1::ClusterCheck;
use evermint_replica::Node;
use evermint_runtime::external_file;
use serde::Serialize;

use super::warning;
use crate::settings::Settings;

/// The message that asks another replica for its [`Digests`]. Earlier releases respond with no
/// bytes.
const QUESTION: &[u8] = b"\0settings";

const COMPARE_EVERY: Duration = Duration::from_secs(3);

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

/// Where this replica's settings come from. The token and the files can change while it runs.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) settings: Settings,
    pub(crate) admin_token: Option<AdminToken>,
    pub(crate) minter: Arc<HttpMinter>,
}

/// What this replica knows about the settings of all replicas.
#[derive(Default)]
pub(crate) struct SharedSettings(Mutex<Known>);

#[derive(Default)]
struct Known {
    own: Digests,
    finding: Option<String>,
}

impl SharedSettings {
    /// Compares the settings regularly, and stores the differences for `check`. Never returns.
    pub(crate) async fn run(self: Arc<Self>, node: Node, sources: Sources) {
        loop {
            if node.state().replicas.len() > 1 {
                let own = sources.digests().await;
                self.known().own.clone_from(&own);

                let mut all = parse_answers(node.share(QUESTION.to_vec()).await);
                all.insert(node.identity().0, own);
                self.known().finding = differences(&all);
            } else {
                self.known().finding = None;
            }
            tokio::time::sleep(COMPARE_EVERY).await;
        }
    }

    /// The answer to a message of another replica, if it asks about the settings.
    pub(crate) fn answer(&self, message: &[u8]) -> Option<Vec<u8>> {
        (message == QUESTION).then(|| serde_json::to_vec(&self.known().own).unwrap_or_default())
    }

    pub(super) fn check(&self) -> ClusterCheck {
        warning(
            "settings",
            self.known().finding.clone(),
            "make these settings equal on all hosts, and restart the changed replicas one at a \
             time; a new admin token needs no restart",
        )
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sources {
    async fn digests(&self) -> Digests {
        let mut digests = written_digests(&self.settings);

        let token = self.admin_token.as_ref().map(AdminToken::digest);
        digests.insert("the admin token".to_owned(), digest(&token));

        if let Some(authorities) = authorities(self.settings.api_client_ca.as_deref()).await {
            digests.insert("api.client_ca".to_owned(), digest(&authorities));
        }

        let minter = Arc::clone(&self.minter);
        if let Ok(Some(commands)) =
            tokio::task::spawn_blocking(move || minter.command_workspaces()).await
        {
            digests.insert("exec.commands".to_owned(), digest(&commands));
        }
        digests
    }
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

/// Skips the replicas that did not respond, or do not know the question.
fn parse_answers(answers: ShareAnswers) -> BTreeMap<ReplicaId, Digests> {
    answers
        .into_iter()
        .filter_map(|(id, answer)| Some((id, serde_json::from_slice(&answer?).ok()?)))
        .collect()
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
        let groups = Vec::from_iter(groups.iter().map(|group| replica_list(group)));
        found.push(format!("{name} differs between {}", groups.join(" and ")));
    }
    (!found.is_empty()).then(|| found.join("; "))
}

fn replica_list(replicas: &[ReplicaId]) -> String {
    let ids = Vec::from_iter(replicas.iter().map(ToString::to_string));
    match ids.as_slice() {
        [only] => format!("replica {only}"),
        _ => format!("replicas {}", ids.join(", ")),
    }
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

//! Follows the bundle of a sandbox as an agent does, and judges each version of it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evermint_proto::v1;
use evermint_proto::v1::audit_client::AuditClient;
use evermint_proto::v1::audit_record::Event;
use evermint_proto::v1::bundles_client::BundlesClient;
use tokio::task::JoinHandle;

use crate::site::{OWNERS, Shell};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The commands that always make a new version of the bundle.
const COMMITS: [&str; 3] = ["update-provider", "set-route", "delete-route"];

/// How much was judged.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) states: usize,
    /// Commits whose bundle the next one replaced before it was sent.
    pub(crate) missed_commits: usize,
    /// Pairs of a value and a host that gets it.
    pub(crate) pairs: usize,
}

/// A host that gets a value.
pub(crate) struct Pair {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) host: String,
    /// The name and the base URL of the route, if one sends it.
    pub(crate) route: Option<String>,
    pub(crate) url: Option<String>,
}

/// Where values are valid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validity {
    /// Only at the server that each one names.
    Own,
    /// The two gateways also accept each other's.
    BothGateways,
}

impl Validity {
    pub(crate) fn allows_owner(self, value: &str, owner: &str) -> bool {
        let owners = [owner_of_value(value), owner];
        let are_gateways = owners.iter().all(|owner| OWNERS[1..].contains(owner));
        owners[0] == owner || (self == Self::BothGateways && are_gateways)
    }
}

pub(crate) struct Watch {
    url: String,
    workspace: String,
    validity: Validity,
    bundles: Arc<Mutex<Vec<v1::Bundle>>>,
    judged: usize,
    task: JoinHandle<()>,
}

impl Watch {
    pub(crate) async fn start(shell: &Shell<'_>, validity: Validity) -> Self {
        let (url, workspace) = (shell.url(), shell.workspace().to_owned());
        let request = v1::WatchBundleRequest {
            sandbox: "box".to_owned(),
            workspace: workspace.clone(),
            ..Default::default()
        };
        let mut client = BundlesClient::connect(url.to_owned()).await.unwrap();
        let mut stream = client.watch_bundle(request).await.unwrap().into_inner();

        let bundles = Arc::<Mutex<Vec<_>>>::default();
        let seen = Arc::clone(&bundles);
        let task = tokio::spawn(async move {
            while let Ok(Some(message)) = stream.message().await {
                seen.lock().unwrap().extend(message.bundle);
            }
        });
        Self {
            url: url.to_owned(),
            workspace,
            validity,
            bundles,
            judged: 0,
            task,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.bundles.lock().unwrap().len()
    }

    /// Judges all versions up to the present one, and returns the pairs in that.
    pub(crate) async fn judge(&mut self, tally: &mut Tally) -> Result<Vec<Pair>, String> {
        let present = bundle(&self.url, &self.workspace).await;

        let started = Instant::now();
        let is_seen = |bundle: &v1::Bundle| {
            bundle.generation >= present.generation || bundle.revision == present.revision
        };
        while !self.bundles.lock().unwrap().last().is_some_and(is_seen) {
            assert!(started.elapsed() < TIMEOUT, "the watch is behind");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        let bundles = self.bundles.lock().unwrap();
        for bundle in &bundles[self.judged..] {
            tally.states += 1;
            for pair in pairs(bundle) {
                tally.pairs += 1;
                if !self
                    .validity
                    .allows_owner(&pair.value, owner_of_host(&pair.host))
                {
                    let way = if pair.url.is_some() {
                        "a route"
                    } else {
                        "a placeholder"
                    };
                    return Err(format!("{way} sends {} to {}", pair.value, pair.host));
                }
            }
        }
        self.judged = bundles.len();
        Ok(pairs(&present))
    }

    /// The routes in the last judged version that have an address, and all of their credentials.
    pub(crate) fn working_routes(&self) -> Vec<String> {
        let bundles = self.bundles.lock().unwrap();
        let bundle = &bundles[self.judged - 1];
        let has = |key: &String| bundle.credentials.iter().any(|known| known.key == *key);
        let working = bundle.routes.iter().filter(|route| {
            let mut headers = route.credential_headers.iter();
            !route.base_url.is_empty()
                && has(&route.credential_key)
                && headers.all(|header| has(&header.credential_key))
        });
        working.map(|route| route.name.clone()).collect()
    }

    /// Counts the commits in the audit trail whose bundle was not seen, although it differed.
    pub(crate) async fn count_missed(&self, tally: &mut Tally) {
        let seen = BTreeSet::from_iter(self.bundles.lock().unwrap().iter().map(|b| b.generation));
        let request = v1::ListAuditRequest {
            workspace: self.workspace.clone(),
            provider: "llm".to_owned(),
            since_position: seen.first().unwrap() + 1,
            limit: 1_000,
            ..Default::default()
        };
        let mut client = AuditClient::connect(self.url.clone()).await.unwrap();
        let records = client
            .list_audit(request)
            .await
            .unwrap()
            .into_inner()
            .records;

        let commits = records.iter().filter(|record| {
            matches!(&record.event, Some(Event::Change(change)) if COMMITS.contains(&change.command.as_str()))
        });
        let positions = BTreeSet::from_iter(commits.map(|record| record.position));
        tally.missed_commits += positions.difference(&seen).count();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The present bundle of the sandbox `box`.
pub(crate) async fn bundle(url: &str, workspace: &str) -> v1::Bundle {
    let request = v1::GetBundleRequest {
        sandbox: "box".to_owned(),
        workspace: workspace.to_owned(),
        ..Default::default()
    };
    let mut client = BundlesClient::connect(url.to_owned()).await.unwrap();
    let response = client.get_bundle(request).await.unwrap();
    response.into_inner().bundle.unwrap()
}

pub(crate) fn pairs(bundle: &v1::Bundle) -> Vec<Pair> {
    let values = |tokens: [&Option<v1::Token>; 3]| {
        let tokens = tokens.into_iter().flatten();
        Vec::from_iter(tokens.flat_map(|token| token.values.clone()))
    };

    let mut pairs = Vec::new();
    let mut all_values = Vec::new();
    for credential in &bundle.credentials {
        let tokens = [
            &credential.token,
            &credential.restricted_token,
            &credential.confined_token,
        ];
        for (key, value) in values(tokens) {
            let endpoints = credential
                .endpoints
                .iter()
                .chain(&credential.further_endpoints);
            pairs.extend(endpoints.map(|endpoint| Pair {
                key: key.clone(),
                value: value.clone(),
                host: endpoint.host.clone(),
                route: None,
                url: None,
            }));
            all_values.push((key, value));
        }
    }
    for route in &bundle.routes {
        let mut sent = values([&route.token, &route.restricted_token, &route.confined_token]);
        for header in &route.credential_headers {
            let own = all_values
                .iter()
                .filter(|(key, _)| *key == header.credential_key);
            sent.extend(own.cloned());
        }

        for (key, value) in sent {
            for url in [&route.base_url, &route.fallback_base_url] {
                pairs.extend(url.split('/').nth(2).map(|host| Pair {
                    key: key.clone(),
                    value: value.clone(),
                    host: host.to_owned(),
                    route: Some(route.name.clone()),
                    url: Some(url.clone()),
                }));
            }
        }
    }
    pairs
}

pub(crate) fn owner_of_value(value: &str) -> &str {
    value.split('-').nth(2).unwrap()
}

/// Each host outside of the company's domain is the vendor's, or the account's own there.
pub(crate) fn owner_of_host(host: &str) -> &str {
    match host.strip_suffix(".corp.example") {
        Some(labels) => labels.rsplit('.').next().unwrap(),
        None => OWNERS[0],
    }
}

pub(crate) fn host_of(owner: &str) -> String {
    format!("{owner}.corp.example")
}

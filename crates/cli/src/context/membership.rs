//! Finds out whether a gateway belongs to a cluster, without sending it a token.
//!
//! A replica's health check lists opaque ids of the members of its cluster. Two gateways belong
//! together if their lists overlap. This protects against mistakes; only TLS protects against a
//! server that lies.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use evermint_core::cluster_ca::sha256;
use evermint_proto::{metadata, v1};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::Response;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::store;
use crate::common::gateways::{ClientArgs, Gateways};

/// Longest wait for one gateway.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

type Members = BTreeSet<String>;

/// How some gateways relate to a cluster.
pub(super) enum Membership {
    /// These gateways are its replicas. Any others did not respond.
    Same(Vec<String>),
    /// A gateway belongs to another cluster, or none is known to belong to this one.
    Foreign,
    /// Nothing is known about the cluster's members.
    Unknown,
}

/// Checks whether the gateways of `target` belong to the cluster that `home` points to.
pub(super) async fn check(home: &ClientArgs, target: &ClientArgs) -> Membership {
    if target.gateway.iter().all(|url| lists(&home.gateway, url)) {
        return Membership::Same(target.gateway.clone());
    }

    let (mut members, reported) = tokio::join!(members_of(home), probe_all(target));
    if members.is_empty() {
        members = cached_members(home).unwrap_or_default();
    }

    // A replica that is down is recognized by its advertised address.
    let mut advertised = Vec::new();
    if members.is_empty() || reported.contains(&None) {
        advertised = advertised_addresses(home).await.unwrap_or_default();
    }

    let mut confirmed = Vec::new();
    for (url, reported) in target.gateway.iter().zip(reported) {
        let overlaps = reported
            .as_ref()
            .is_some_and(|ids| !ids.is_disjoint(&members));
        if overlaps || lists(&home.gateway, url) || lists(&advertised, url) {
            confirmed.push(url.clone());
        } else if members.is_empty() && advertised.is_empty() {
            return Membership::Unknown;
        } else if reported.is_some() {
            return Membership::Foreign;
        }
    }

    if confirmed.is_empty() {
        Membership::Foreign
    } else {
        Membership::Same(confirmed)
    }
}

/// Caches the members of a context's cluster, so that they are recognized while the context's own
/// gateways are down.
pub(super) async fn remember(home: &ClientArgs) -> Option<()> {
    let members = Vec::from_iter(members_of(home).await);
    if members.is_empty() {
        return None;
    }

    let path = cache_path(home)?;
    std::fs::create_dir_all(path.parent()?).ok()?;
    std::fs::write(path, members.join(",")).ok()
}

/// Whether `url` is among `gateways`.
pub(super) fn lists(gateways: &[String], url: &str) -> bool {
    gateways
        .iter()
        .any(|known| known.trim_end_matches('/') == url.trim_end_matches('/'))
}

fn cached_members(home: &ClientArgs) -> Option<Members> {
    parse_members(&std::fs::read_to_string(cache_path(home)?).ok()?)
}

/// The file with the cached members of a cluster. It is separate from the file of the contexts,
/// because earlier releases refuse unknown fields there.
fn cache_path(home: &ClientArgs) -> Option<PathBuf> {
    let name = hex::encode(sha256(home.gateway.join(",").as_bytes()));
    Some(store::path()?.with_file_name("members").join(name))
}

async fn members_of(cluster: &ClientArgs) -> Members {
    probe_all(cluster)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

async fn probe_all(args: &ClientArgs) -> Vec<Option<Members>> {
    join_all(args.gateway.iter().map(|url| probe(args, url))).await
}

/// Asks one gateway for the members of its cluster, without a token. `None` if it does not respond
/// or lists none.
async fn probe(args: &ClientArgs, url: &str) -> Option<Members> {
    let anonymous = ClientArgs {
        gateway: vec![url.to_owned()],
        admin_token_file: None,
        ..args.clone()
    };
    ask_members(&Gateways::new(&anonymous).ok()?).await
}

/// The members of the cluster, according to the health check of `gateways`.
pub(super) async fn ask_members(gateways: &Gateways) -> Option<Members> {
    let call = gateways.open(async |connection| {
        let response = HealthClient::new(connection)
            .check(HealthCheckRequest::default())
            .await?;
        Ok(Response::new(
            response.metadata().get(metadata::MEMBERS).cloned(),
        ))
    });
    let header = timeout(PROBE_TIMEOUT, call).await.ok()?.ok()??;
    parse_members(header.to_str().ok()?)
}

fn parse_members(list: &str) -> Option<Members> {
    (!list.is_empty()).then(|| list.split(',').map(str::to_owned).collect())
}

async fn advertised_addresses(home: &ClientArgs) -> Option<Vec<String>> {
    ask_addresses(&Gateways::new(home).ok()?).await
}

/// The API addresses of all replicas, according to the cluster's status.
pub(super) async fn ask_addresses(gateways: &Gateways) -> Option<Vec<String>> {
    let call = gateways.read(v1::GetClusterStatusRequest::default());
    let status = timeout(PROBE_TIMEOUT, call).await.ok()?.ok()?;
    Some(
        status
            .replicas
            .into_iter()
            .map(|replica| replica.api_address)
            .collect(),
    )
}

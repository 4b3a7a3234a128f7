//! Compares the gateways that a client was given with the replicas of their cluster.
//!
//! The addresses that replicas advertise are only printed. Calling them could send a token to
//! another machine: behind a tunnel or in another DNS domain, the same name can lead elsewhere.

use std::net::SocketAddr;

use evermint_core::network::is_loopback;
use evermint_core::origin::Origin;
use evermint_core::suggest;
use evermint_core::suggestion::{origin, quoted};
use evermint_net::dns;
use futures::future::join_all;

use super::membership::{self, PROBE_TIMEOUT};
use crate::common::gateways::Gateways;
use crate::common::hints;
use crate::doctor::view::CheckResults;

/// A fault in a list of gateways.
pub(crate) struct ListWarning {
    pub(crate) finding: String,
    pub(crate) remedy: String,
}

/// The check of `doctor`. It leaves out one replica that was chosen from those of a context.
pub async fn examine(gateways: &Gateways, findings: &mut CheckResults) {
    let overrides_context = gateways.context().is_some() && !hints::target().gateways.is_empty();
    if overrides_context && gateways.count() == 1 {
        return;
    }

    let context = if overrides_context {
        None
    } else {
        gateways.context()
    };
    if let Some(warning) = Box::pin(check(gateways, context)).await {
        findings.warning("gateways", warning.finding, &warning.remedy);
    }
}

/// Checks the list of `gateways`, which come from `context` if that is given. A cluster that does
/// not respond causes no warning.
pub(super) async fn check(gateways: &Gateways, context: Option<&str>) -> Option<ListWarning> {
    let each = Vec::from_iter(gateways.each().map(Gateways::without_token));
    let given = Vec::from_iter(each.iter().map(|gateway| gateway.first().to_owned()));
    if given.len() == 1 && is_local(&given[0]) {
        return None;
    }

    let members = join_all(each.iter().map(membership::ask_members)).await;
    let responses = Vec::from_iter(given.iter().zip(&members));
    let mut responding = responses
        .iter()
        .filter_map(|(url, ids)| Some((url, ids.as_ref()?)));
    let (first, first_ids) = responding.next()?;
    if let Some((other, _)) = responding.find(|(_, ids)| ids.is_disjoint(first_ids)) {
        return Some(ListWarning {
            finding: format!(
                "{first} and {other} belong to different clusters, and a command may reach either"
            ),
            remedy: "list the replicas of only one cluster; keep the data of both until you know which has your providers".to_owned(),
        });
    }

    if given.iter().any(|url| is_local(url)) {
        return None;
    }

    // A silent gateway may also be a load balancer, unless the other gateways are all replicas.
    let advertised = membership::ask_addresses(gateways).await?;
    let (gone, present): (Vec<_>, Vec<_>) = responses
        .iter()
        .partition(|(url, ids)| ids.is_none() && !contains(&advertised, url));
    let present = Vec::from_iter(present.iter().map(|(url, _)| (*url).clone()));
    let complete = completed(&present, &advertised)?;

    let mut findings = Vec::from_iter(gone.iter().map(|(url, _)| {
        format!("{url} does not respond, and no replica of the cluster has that address")
    }));
    findings.extend(missing_replicas(&present, &advertised).await);
    (!findings.is_empty()).then(|| ListWarning {
        finding: findings.join("; "),
        remedy: remedy(&complete, context),
    })
}

/// The warning for an agent that has the gateways `given`, in a cluster whose replicas have the
/// `advertised` addresses.
pub(crate) async fn check_agent(given: &[String], advertised: &[String]) -> Option<ListWarning> {
    Some(ListWarning {
        finding: missing_replicas(given, advertised).await?,
        remedy: remedy(&completed(given, advertised)?, None),
    })
}

/// The list for another machine: the `given` gateways, and the replicas that they lack.
pub(crate) async fn for_colleague(given: &[String], gateways: &Gateways) -> Vec<String> {
    let advertised = membership::ask_addresses(gateways).await;
    let complete = completed(given, &advertised.unwrap_or_default());
    Vec::from_iter(
        complete
            .as_deref()
            .unwrap_or(given)
            .iter()
            .map(|url| origin(url)),
    )
}

fn remedy(complete: &[String], context: Option<&str>) -> String {
    let list = Vec::from_iter(complete.iter().map(|url| origin(url))).join(",");
    match context {
        Some(name) => format!(
            "run {}",
            suggest!("context set {} --gateway {}", name, list)
        ),
        None => format!("list all replicas: --gateway {}", quoted(&list)),
    }
}

/// Says what depends on too few replicas, unless a name with several addresses may lead to the others.
async fn missing_replicas(given: &[String], advertised: &[String]) -> Option<String> {
    let complete = completed(given, advertised)?;
    if complete.len() == given.len() {
        return None;
    }

    for origin in given.iter().filter_map(|url| Origin::parse(url)) {
        let addresses = dns::lookup(origin.host(), 0, PROBE_TIMEOUT).await;
        if addresses.is_ok_and(|addresses| has_several_hosts(&addresses)) {
            return None;
        }
    }
    Some(match given {
        [only] => format!(
            "{only} is only one of {} replicas, so all calls fail while it is down",
            complete.len()
        ),
        _ => format!(
            "the gateways are only {} of {} replicas, so calls cannot fail over to the others",
            given.len(),
            complete.len()
        ),
    })
}

/// The `given` gateways, followed by the replicas that they lack. `None` if one of them is not a
/// replica's own address: it may be a load balancer. A loopback address may be a tunnel.
fn completed(given: &[String], advertised: &[String]) -> Option<Vec<String>> {
    let is_replica = |url: &String| contains(advertised, url) && !is_local(url);
    if given.is_empty() || !given.iter().all(is_replica) {
        return None;
    }

    let mut complete = given.to_vec();
    for url in advertised {
        if !is_local(url) && !contains(&complete, url) {
            complete.push(url.clone());
        }
    }
    Some(complete)
}

fn contains(urls: &[String], url: &str) -> bool {
    let origin = Origin::parse(url);
    urls.iter().any(|known| Origin::parse(known) == origin)
}

/// Whether `url` is useless on other machines.
pub(crate) fn is_local(url: &str) -> bool {
    Origin::parse(url).is_none_or(|origin| is_loopback(origin.host()))
}

/// One host often has both an IPv4 and an IPv6 address.
fn has_several_hosts(addresses: &[SocketAddr]) -> bool {
    addresses.iter().any(|one| {
        let is_another = |other: &SocketAddr| other != one && other.is_ipv4() == one.is_ipv4();
        addresses.iter().any(is_another)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "https://10.0.0.1:7443,https://10.0.0.2:7443,https://10.0.0.3:7443";

    async fn warning(given: &str, advertised: &str) -> Option<String> {
        let list = |text: &str| Vec::from_iter(text.split(',').map(str::to_owned));
        let warning = check_agent(&list(given), &list(advertised)).await?;
        Some(format!("{}; {}", warning.finding, warning.remedy))
    }

    #[tokio::test]
    async fn one_replica_of_three_gets_the_complete_list() {
        let expected = format!(
            "https://10.0.0.1:7443/ is only one of 3 replicas, so all calls fail while it is down; \
             list all replicas: --gateway {ALL}"
        );
        assert_eq!(warning("https://10.0.0.1:7443/", ALL).await, Some(expected));
    }

    #[tokio::test]
    async fn a_complete_list_a_balancer_and_a_tunnel_get_no_warning() {
        const ON_LOOPBACK: &str = "http://127.0.0.1:7443,http://127.0.0.1:7453";
        let while_one_is_replaced = format!("{ALL},https://10.0.0.1:7443");

        for (given, advertised) in [
            (ALL, ALL),
            (ALL, &while_one_is_replaced),
            ("https://10.0.0.1:7443", "https://10.0.0.1:7443"),
            ("https://10.0.0.9", ALL),
            ("https://10.0.0.9,https://10.0.0.1:7443", ALL),
            ("https://10.0.0.9", "https://10.0.0.9:443,https://10.0.0.9"),
            ("https://localhost:7443", ALL),
            ("http://127.0.0.1:7443", ON_LOOPBACK),
        ] {
            assert_eq!(warning(given, advertised).await, None, "{given}");
        }
    }

    #[test]
    fn a_host_with_ipv4_and_ipv6_is_one_host() {
        let check =
            |addresses: [&str; 2]| has_several_hosts(&addresses.map(|a| a.parse().unwrap()));

        assert!(!check(["10.0.0.1:0", "[fd00::1]:0"]));
        assert!(!check(["10.0.0.1:0", "10.0.0.1:0"]));
        assert!(check(["10.0.0.1:0", "10.0.0.2:0"]));
    }
}

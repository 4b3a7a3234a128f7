//! Looks up host names with the system's resolver, also while that is slow.
//!
//! If the first name server is down, glibc needs five seconds for every lookup, and that is longer
//! than many callers wait. So all callers of a name share one lookup, which continues when they give
//! up. Its result is kept for a minute, and renewed in the background whenever it is used.
//!
//! The result of a fast lookup is not kept, so a healthy resolver decides every connection. The
//! exception is a name that was passed to [`remember`].

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use evermint_runtime::incidents::Incident;
use evermint_runtime::{ThreadPool, lock};
use tokio::sync::watch;
use tokio::time::timeout;

/// The time limit of a caller without a deadline of its own. Each search domain can add five
/// seconds, and Kubernetes has three or more.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A lookup that takes this long is slow.
const SLOW_MIN: Duration = Duration::from_millis(500);

/// A lookup that takes this long is reported to operators.
const INCIDENT_MIN: Duration = Duration::from_secs(2);

/// How long the result of a slow lookup is used.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// How long a caller waits before it uses a kept result, in case the resolver has recovered.
const RECOVERY_WAIT: Duration = Duration::from_millis(50);

/// Maximum number of running lookups, and of kept results.
const NAMES_MAX: usize = 4_096;

static THREADS: LazyLock<ThreadPool> = LazyLock::new(|| ThreadPool::new("evermint-dns"));
static NAMES: LazyLock<Mutex<Names>> = LazyLock::new(Mutex::default);

/// A name has no known address.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the DNS lookup of {host} failed: {cause}")]
pub struct LookupError {
    host: String,
    cause: String,
}

impl From<LookupError> for io::Error {
    fn from(error: LookupError) -> Self {
        Self::other(error)
    }
}

/// The addresses of `host`, with `port`. The host can also be an IP address, with or without
/// brackets.
///
/// # Errors
/// If the resolver fails, or does not respond within `limit`.
pub async fn lookup(
    host: &str,
    port: u16,
    limit: Duration,
) -> Result<Vec<SocketAddr>, LookupError> {
    let host = host.trim_matches(['[', ']']);
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }

    let ask_system = |host: &str| Ok((host, 0).to_socket_addrs()?.collect());
    let found = shared_lookup(host, limit, ask_system).await;
    let mut addresses = found.map_err(|cause| LookupError {
        host: host.to_owned(),
        cause,
    })?;
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// Like [`lookup`], for `HOST:PORT`.
///
/// # Errors
/// As [`lookup`], and if there is no port.
pub async fn lookup_authority(authority: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "the address is not HOST:PORT");
    let (host, port) = authority.rsplit_once(':').ok_or_else(invalid)?;
    Ok(lookup(host, port.parse().map_err(|_| invalid())?, limit).await?)
}

/// Keeps the result of the last successful lookup of `host` from now on, without a time limit.
/// [`lookup`] returns it whenever the resolver fails or is slow.
///
/// The address may meanwhile belong to another machine, so this is only for servers that the
/// caller authenticates.
pub fn remember(host: &str) {
    let mut names = lock(&NAMES);
    if names.remembered.len() < NAMES_MAX {
        names.remembered.insert(host.to_owned());
    }
}

/// The error for a caller that has timed out, if it was still waiting for the addresses of `host`.
pub fn unanswered(host: &str) -> Option<LookupError> {
    let names = lock(&NAMES);
    let is_waiting = names.running.contains_key(host) && names.kept(host).is_none();
    is_waiting.then(|| LookupError {
        host: host.to_owned(),
        cause: "no name server has responded in time".to_owned(),
    })
}

#[derive(Default)]
struct Names {
    running: HashMap<String, Running>,
    /// The successful results of slow lookups, and of those for `remembered` names.
    kept: HashMap<String, Outcome>,
    /// The names that were passed to [`remember`].
    remembered: HashSet<String>,
}

#[derive(Clone)]
struct Running {
    began: Instant,
    outcome: watch::Receiver<Option<Outcome>>,
}

#[derive(Clone)]
struct Outcome {
    addresses: Result<Vec<SocketAddr>, String>,
    duration: Duration,
    ended: Instant,
}

async fn shared_lookup(
    host: &str,
    limit: Duration,
    resolve: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> Result<Vec<SocketAddr>, String> {
    let kept = lock(&NAMES).kept(host).cloned();
    let mut running = lock(&NAMES).join_or_start(host, resolve)?;
    let wait = match &kept {
        Some(_) => RECOVERY_WAIT
            .saturating_sub(running.began.elapsed())
            .min(limit),
        None => limit,
    };

    let outcome = match timeout(wait, running.outcome.wait_for(Option::is_some)).await {
        Ok(Ok(outcome)) => outcome.clone(),
        Ok(Err(_)) | Err(_) => kept,
    };

    // The host's name may belong to a workspace, so the incident leaves it out.
    let duration = outcome.as_ref().map_or(wait, |outcome| outcome.duration);
    if duration >= INCIDENT_MIN && limit >= INCIDENT_MIN {
        Incident::Dns.record(format!(
            "a DNS lookup took {} s or more",
            duration.as_secs()
        ));
    }
    let Some(outcome) = outcome else {
        return Err(format!("no name server responded within {limit:.0?}"));
    };

    // After a failed lookup, only a remembered name still has a result.
    outcome
        .addresses
        .or_else(|cause| match lock(&NAMES).kept(host) {
            Some(last) => last.addresses.clone(),
            None => Err(cause),
        })
}

impl Names {
    fn kept(&self, host: &str) -> Option<&Outcome> {
        self.kept
            .get(host)
            .filter(|kept| kept.is_recent() || self.remembered.contains(host))
    }

    fn join_or_start(
        &mut self,
        host: &str,
        resolve: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Result<Running, &'static str> {
        // A lookup that never returns must not block its name for good.
        if let Some(running) = self.running.get(host)
            && running.began.elapsed() < 2 * TIMEOUT
        {
            return Ok(running.clone());
        }
        if self.running.len() >= NAMES_MAX {
            return Err("too many lookups are waiting for a name server");
        }

        let (sender, outcome) = watch::channel(None);
        let began = Instant::now();
        let name = host.to_owned();
        THREADS.spawn(move || {
            let outcome = Outcome {
                addresses: resolve(&name).map_err(|error| error.to_string()),
                duration: began.elapsed(),
                ended: Instant::now(),
            };
            lock(&NAMES).finish(name, &outcome);
            sender.send_replace(Some(outcome));
        });

        let running = Running { began, outcome };
        self.running.insert(host.to_owned(), running.clone());
        Ok(running)
    }

    fn finish(&mut self, host: String, outcome: &Outcome) {
        self.running.remove(&host);
        if self.remembered.contains(&host) {
            if outcome.addresses.is_ok() {
                self.kept.insert(host, outcome.clone());
            }
            return;
        }

        self.kept.remove(&host);
        if outcome.addresses.is_err() || outcome.duration < SLOW_MIN {
            return;
        }

        self.kept
            .retain(|host, kept| kept.is_recent() || self.remembered.contains(host));
        if self.kept.len() < NAMES_MAX {
            self.kept.insert(host, outcome.clone());
        }
    }
}

impl Outcome {
    fn is_recent(&self) -> bool {
        self.ended.elapsed() < KEPT_FOR
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn addresses() -> Vec<SocketAddr> {
        vec!["192.0.2.1:0".parse().unwrap()]
    }

    #[tokio::test]
    async fn a_lookup_outlasts_its_caller_and_serves_the_next_ones() {
        let host = "slow.test";
        let (respond, response) = mpsc::channel();
        let impatient = shared_lookup(host, SLOW_MIN * 2, move |_| response.recv().unwrap()).await;
        assert!(impatient.unwrap_err().contains("no name server"));
        assert!(
            unanswered(host)
                .unwrap()
                .to_string()
                .contains("DNS lookup of slow.test")
        );

        let joining = shared_lookup(host, TIMEOUT, |_| Err(io::Error::other("a second lookup")));
        let (joined, ()) =
            futures::join!(joining, async { respond.send(Ok(addresses())).unwrap() });
        assert_eq!(joined, Ok(addresses()));

        let (_never, response) = mpsc::channel();
        let later = shared_lookup(host, TIMEOUT, move |_| {
            response.recv().map_err(io::Error::other)
        })
        .await;
        assert_eq!(later, Ok(addresses()));
        assert!(unanswered(host).is_none());
    }

    #[test]
    fn a_fast_or_a_failed_lookup_discards_the_kept_result() {
        let outcome = |addresses, seconds| Outcome {
            addresses,
            duration: Duration::from_secs(seconds),
            ended: Instant::now(),
        };

        for next in [
            outcome(Ok(addresses()), 0),
            outcome(Err("no such name".to_owned()), 5),
        ] {
            let mut names = Names::default();
            names.finish("host".to_owned(), &outcome(Ok(addresses()), 5));
            assert!(names.kept("host").is_some());

            names.finish("host".to_owned(), &next);
            assert!(names.kept("host").is_none());
        }
    }

    /// Looks `host` up, and waits until the lookup has ended.
    async fn complete_lookup(
        host: &str,
        result: io::Result<Vec<SocketAddr>>,
    ) -> Result<Vec<SocketAddr>, String> {
        let found = shared_lookup(host, TIMEOUT, |_| result).await;
        while lock(&NAMES).running.contains_key(host) {
            tokio::task::yield_now().await;
        }
        found
    }

    #[tokio::test]
    async fn a_remembered_name_keeps_its_newest_addresses_while_the_resolver_is_down() {
        let host = "peer.test";
        let moved = vec!["192.0.2.2:0".parse().unwrap()];
        remember(host);
        for found in [addresses(), moved.clone()] {
            complete_lookup(host, Ok(found)).await.unwrap();
        }

        let failure = Err(io::Error::other("the name servers are down"));
        assert_eq!(complete_lookup(host, failure).await, Ok(moved.clone()));

        let (_never, response) = mpsc::channel();
        let hangs = move |_: &str| response.recv().map_err(io::Error::other);
        assert_eq!(shared_lookup(host, TIMEOUT, hangs).await, Ok(moved));
    }

    #[tokio::test]
    async fn an_ip_address_needs_no_lookup() {
        for text in ["127.0.0.1:7443", "[::1]:7443"] {
            let found = lookup_authority(text, Duration::ZERO).await.unwrap();
            assert_eq!(found, [text.parse().unwrap()]);
        }
    }
}

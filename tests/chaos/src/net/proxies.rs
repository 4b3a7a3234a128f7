//! Loopback with a proxy in front of each peer port, for machines without namespaces. The kernel's
//! tables tell a proxy which process opened a connection, and so which two places it connects.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use evermint_harness::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{LinkFault, Rule};
use crate::error::Error;
use crate::history::Place;

/// How long a proxy searches for the owner of a connection.
const OWNER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of delayed chunks in one direction of a connection.
const CHUNKS_MAX: usize = 1_000;

/// The proxies of one run; closed when dropped.
#[derive(Debug)]
pub struct Proxies {
    ports: Vec<Ports>,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Clone, Copy, Debug)]
struct Ports {
    api: u16,
    listen: u16,
    proxy: u16,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Sends changes of the rules.
    rules: watch::Sender<Vec<Rule>>,
}

#[derive(Debug, Default)]
struct State {
    next: u64,
    hits: BTreeMap<u64, u64>,
    /// The process at each place.
    pids: BTreeMap<Place, u32>,
}

impl Proxies {
    /// Opens a proxy for each place.
    ///
    /// # Errors
    /// If no port is available.
    pub async fn up(places: usize) -> Result<Self, Error> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            rules: watch::channel(Vec::new()).0,
        });
        let mut tasks = JoinSet::new();
        let mut ports = Vec::new();
        for place in 0..places {
            let own = Ports {
                api: free_port(),
                listen: free_port(),
                proxy: free_port(),
            };
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, own.proxy)).await;
            let listener = listener.map_err(|e| format!("port {}: {e}", own.proxy))?;
            tasks.spawn(serve(listener, place, own.listen, Arc::clone(&shared)));
            ports.push(own);
        }
        Ok(Self {
            ports,
            shared,
            _tasks: tasks,
        })
    }

    /// Remembers the process that runs at a place.
    pub fn runs(&self, place: Place, pid: u32) {
        self.shared.state().pids.insert(place, pid);
    }

    pub(super) fn api(&self, place: Place) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[place].api).into()
    }

    pub(super) fn peer_listen(&self, place: Place) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[place].listen).into()
    }

    pub(super) fn peer(&self, place: Place) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[place].proxy).into()
    }

    pub(super) fn harm(&self, from: Place, to: Place, harm: LinkFault) -> Result<Rule, Error> {
        if let LinkFault::Lose(_) = harm {
            return Err("proxies cannot lose single packets".into());
        }
        let handle = {
            let mut state = self.shared.state();
            state.next += 1;
            state.next
        };
        let rule = Rule {
            from,
            to,
            harm,
            handle,
        };
        self.shared
            .rules
            .send_modify(|rules| rules.push(rule.clone()));
        Ok(rule)
    }

    pub(super) fn hits(&self, rule: &Rule) -> u64 {
        let state = self.shared.state();
        state.hits.get(&rule.handle).copied().unwrap_or(0)
    }

    pub(super) fn remove_rule(&self, rule: &Rule) {
        let same = |other: &Rule| other.handle == rule.handle;
        self.shared
            .rules
            .send_modify(|rules| rules.retain(|other| !same(other)));
    }
}

impl Shared {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the place whose process has the connection from `port` to `proxy`. Connections to
    /// different destinations can have the same local port.
    fn owner(&self, port: u16, proxy: u16) -> Option<Place> {
        let sockets = fs::read_to_string("/proc/net/tcp").ok()?;
        let ends = [port, proxy].map(|port| format!("0100007F:{port:04X}"));
        let inode = sockets.lines().find_map(|line| {
            let columns: Vec<&str> = line.split_ascii_whitespace().collect();
            (columns.get(1..3)? == ends).then(|| columns.get(9).copied())?
        })?;
        let link = format!("socket:[{inode}]");
        let holds = |pid: u32| {
            let fds = fs::read_dir(format!("/proc/{pid}/fd"))
                .into_iter()
                .flatten();
            fds.flatten()
                .any(|fd| fs::read_link(fd.path()).is_ok_and(|to| to.as_os_str() == link.as_str()))
        };
        let pids = self.state().pids.clone();
        pids.into_iter()
            .find(|(_, pid)| holds(*pid))
            .map(|(place, _)| place)
    }
}

/// Forwards the connections to place `to`. It first finds out which place has opened each one,
/// because the rules depend on both ends.
async fn serve(listener: TcpListener, to: Place, port: u16, shared: Arc<Shared>) {
    let mut open = JoinSet::new();
    while let Ok((stream, from)) = listener.accept().await {
        let shared = Arc::clone(&shared);
        open.spawn(async move {
            let proxy = stream.local_addr().map_or(0, |address| address.port());
            let (port_of, looked) = (from.port(), Arc::clone(&shared));
            let look = tokio::task::spawn_blocking(move || looked.owner(port_of, proxy));
            let Ok(Ok(Some(from))) = tokio::time::timeout(OWNER_LOOKUP_TIMEOUT, look).await else {
                return;
            };
            let Ok(upstream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else {
                return;
            };
            // Send small messages at once.
            let _ = (stream.set_nodelay(true), upstream.set_nodelay(true));
            let (near, far) = (stream.into_split(), upstream.into_split());
            let mut rules = shared.rules.subscribe();
            tokio::select! {
                biased;
                refusal = wait_for_rule(&mut rules, from, to, LinkFault::Refuse) => shared.hit(refusal),
                () = forward(near.0, far.1, from, to, &shared) => {}
                () = forward(far.0, near.1, to, from, &shared) => {}
            }
        });
        while open.try_join_next().is_some() {}
    }
}

/// Forwards bytes until either side closes the connection, as far as the rules allow.
async fn forward(
    source: OwnedReadHalf,
    mut sink: OwnedWriteHalf,
    from: Place,
    to: Place,
    shared: &Shared,
) {
    let (sender, mut on_the_way) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let write = async move {
        while let Some((due, bytes)) = on_the_way.recv().await {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            if sink.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read(source, sender, from, to, shared), write);
}

/// Reads chunks, and passes each on with the time of its arrival.
async fn read(
    mut source: OwnedReadHalf,
    sink: mpsc::Sender<(Instant, Vec<u8>)>,
    from: Place,
    to: Place,
    shared: &Shared,
) {
    let mut rules = shared.rules.subscribe();
    let mut bytes = vec![0; 16 << 10];
    loop {
        let read = tokio::select! {
            read = source.read(&mut bytes) => read,
            reset = wait_for_rule(&mut rules, from, to, LinkFault::Reset) => {
                shared.hit(reset);
                return;
            }
        };
        let Ok(n @ 1..) = read else { return };

        // TCP loses no bytes, so a rule that drops packets is emulated by holding the chunk until
        // the rule is lifted.
        let mut due = Instant::now();
        loop {
            let rule = {
                let rules = rules.borrow_and_update();
                rule_for_bytes(&rules, from, to)
            };
            let Some(rule) = rule else { break };
            shared.hit(rule.handle);
            match rule.harm {
                LinkFault::Reset => return,
                LinkFault::Delay(delay) => {
                    due += delay;
                    break;
                }
                LinkFault::Drop | LinkFault::Lose(_) | LinkFault::Refuse => {}
            }
            if rules.changed().await.is_err() {
                return;
            }
        }
        if sink.send((due, bytes[..n].to_vec())).await.is_err() {
            return;
        }
    }
}

fn rule_for_bytes(rules: &[Rule], from: Place, to: Place) -> Option<Rule> {
    let fits = |rule: &&Rule| (rule.from, rule.to) == (from, to) && rule.harm != LinkFault::Refuse;
    rules.iter().find(fits).cloned()
}

/// Waits until there is a rule with this harm from one place to another.
async fn wait_for_rule(
    rules: &mut watch::Receiver<Vec<Rule>>,
    from: Place,
    to: Place,
    harm: LinkFault,
) -> u64 {
    let handle = |rules: &[Rule]| {
        let mut rules = rules.iter();
        let rule = rules.find(|rule| (rule.from, rule.to, rule.harm) == (from, to, harm));
        rule.map(|rule| rule.handle)
    };
    if rules
        .wait_for(|rules| handle(rules).is_some())
        .await
        .is_err()
    {
        std::future::pending::<()>().await;
    }
    handle(&rules.borrow()).unwrap_or(0)
}

impl Shared {
    fn hit(&self, handle: u64) {
        *self.state().hits.entry(handle).or_default() += 1;
    }
}

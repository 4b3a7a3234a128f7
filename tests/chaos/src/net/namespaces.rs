//! Network namespaces on a bridge: one for the bridge, one for each place, one for the harness. The
//! host's own network is not changed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, test_kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::netem::QUEUE;
use super::{LinkFault, Rule};
use crate::error::Error;
use crate::history::Place;
use crate::tool::run;

/// Directory in which iproute2 keeps the names of namespaces.
const NAMESPACE_DIRECTORY: &str = "/run/netns";
/// Prefix of the names; the id of the process that created them follows.
const PREFIX: &str = "evermint-chaos-";
/// Private network of the run, which is not routed anywhere.
const SUBNET: [u8; 3] = [10, 77, 0];
/// The harness's address in this network.
const HARNESS_HOST: u8 = 254;
const API_PORT: u16 = 7443;
const PEER_PORT: u16 = 7444;

/// The namespaces of one run.
#[derive(Debug)]
pub struct Namespaces {
    prefix: String,
    places: usize,
}

impl Namespaces {
    /// Creates the namespaces, and moves the calling thread into the one of the harness. Threads
    /// and processes that it starts later are there too. Has to be called before any other thread
    /// starts.
    ///
    /// # Errors
    /// If a requirement is missing: root, iproute2, nftables, or kernel support.
    pub async fn up(places: usize) -> Result<Self, Error> {
        remove_leftovers().await;
        let net = Self {
            prefix: format!("{PREFIX}{}-", std::process::id()),
            places,
        };
        if let Err(why) = net.build().await {
            net.down().await;
            return Err(why);
        }
        Ok(net)
    }

    async fn build(&self) -> Result<(), Error> {
        let switch = self.name("switch");
        ip(["netns", "add", &switch]).await?;
        ip(["-n", &switch, "link", "add", "br0", "type", "bridge"]).await?;
        ip(["-n", &switch, "link", "set", "br0", "up"]).await?;
        for place in 0..self.places {
            self.create_namespace(&place.to_string(), &address(place))
                .await?;
            self.nft(place, &["add", "table", "inet", "chaos"]).await?;
            let chain = "{ type filter hook input priority -10; policy accept; }";
            self.nft(place, &["add", "chain", "inet", "chaos", "in", chain])
                .await?;
        }
        self.create_namespace(
            "harness",
            &Ipv4Addr::new(SUBNET[0], SUBNET[1], SUBNET[2], HARNESS_HOST),
        )
        .await
    }

    /// Creates a namespace with an address on the bridge.
    async fn create_namespace(&self, what: &str, address: &Ipv4Addr) -> Result<(), Error> {
        let (switch, name) = (self.name("switch"), self.name(what));
        let port = format!("v-{what}");
        ip(["netns", "add", &name]).await?;
        ip(["-n", &name, "link", "set", "lo", "up"]).await?;
        ip([
            "-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns",
            &name,
        ])
        .await?;
        ip(["-n", &switch, "link", "set", &port, "master", "br0", "up"]).await?;
        ip([
            "-n",
            &name,
            "addr",
            "add",
            &format!("{address}/24"),
            "dev",
            "eth0",
        ])
        .await?;
        ip(["-n", &name, "link", "set", "eth0", "up"]).await
    }

    /// Moves the calling thread into the harness's namespace: threads and processes that it starts
    /// later are there too.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn move_in(&self) -> Result<(), Error> {
        enter_thread(&self.path("harness"))
    }

    /// Runs `make` on a thread in the namespace of a place: sockets stay in the namespace that
    /// created them.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn at<T: Send>(&self, place: Place, make: impl FnOnce() -> T + Send) -> Result<T, Error> {
        let path = self.path(&place.to_string());
        std::thread::scope(|scope| {
            let made = scope.spawn(|| enter_thread(&path).map(|()| make()));
            made.join().expect("it does not panic")
        })
    }

    pub(super) fn enter(&self, place: Place) -> Vec<OsString> {
        let mut net = OsString::from("--net=");
        net.push(self.path(&place.to_string()));
        vec!["nsenter".into(), net, "--".into()]
    }

    pub(super) fn api(&self, place: Place) -> SocketAddr {
        (address(place), API_PORT).into()
    }

    pub(super) fn peer(&self, place: Place) -> SocketAddr {
        (address(place), PEER_PORT).into()
    }

    /// Adds an nftables rule at `to` for the packets that come from `from`. Its counter shows
    /// whether it took effect.
    pub(super) async fn harm(
        &self,
        from: Place,
        to: Place,
        harm: LinkFault,
    ) -> Result<Rule, Error> {
        let from_address = address(from).to_string();
        let percent;
        let port = PEER_PORT.to_string();
        let mut rule = vec!["ip", "saddr", &from_address];
        match harm {
            LinkFault::Drop => rule.extend(["counter", "drop"]),
            LinkFault::Refuse => rule.extend(["tcp", "dport", &port, "counter", "drop"]),
            LinkFault::Delay(_) => return Err("a rule cannot delay packets".into()),
            LinkFault::Reset => {
                rule.extend(["meta", "l4proto", "tcp", "counter", "reject"]);
                rule.extend(["with", "tcp", "reset"]);
            }
            LinkFault::Lose(loss_percent) => {
                percent = loss_percent.to_string();
                rule.extend(["numgen", "random", "mod", "100", "<", &percent]);
                rule.extend(["counter", "drop"]);
            }
        }

        let mut words = vec!["-a", "-e", "add", "rule", "inet", "chaos", "in"];
        words.extend(rule);
        let output = self.nft(to, &words).await?;
        let handle = output
            .rsplit_once("# handle ")
            .and_then(|(_, handle)| handle.split_whitespace().next()?.parse().ok())
            .ok_or(format!("nft gave no handle: {output}"))?;
        Ok(Rule {
            from,
            to,
            harm,
            handle,
        })
    }

    pub(super) async fn hits(&self, rule: &Rule) -> Result<u64, Error> {
        let output = self
            .nft(rule.to, &["-a", "list", "chain", "inet", "chaos", "in"])
            .await?;
        let handle = format!("# handle {}", rule.handle);
        let line = output
            .lines()
            .find(|line| line.trim_end().ends_with(&handle));
        let packets = line.and_then(|line| {
            let (_, after) = line.split_once("packets ")?;
            after.split_whitespace().next()?.parse().ok()
        });
        packets.ok_or_else(|| format!("nft knows no rule {}: {output}", rule.handle).into())
    }

    pub(super) async fn remove_rule(&self, rule: &Rule) -> Result<(), Error> {
        let handle = rule.handle.to_string();
        let words = ["delete", "rule", "inet", "chaos", "in", "handle", &handle];
        self.nft(rule.to, &words).await.map(drop)
    }

    /// Disconnects a place from the bridge, or connects it again.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn cable(&self, place: Place, plugged: bool) -> Result<(), Error> {
        let (switch, port) = (self.name("switch"), format!("v-{place}"));
        let state = if plugged { "up" } else { "down" };
        ip(["-n", &switch, "link", "set", &port, state]).await
    }

    /// Limits the rate at which a place sends, in kbit/s; `None` removes the limit.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn rate(&self, place: Place, kbit: Option<u32>) -> Result<(), Error> {
        let name = self.name(&place.to_string());
        let Some(kbit) = kbit else {
            let words = ["tc", "-n", &name, "qdisc", "del", "dev", "eth0", "root"];
            return run(&words).await.map(drop);
        };
        let rate = format!("{kbit}kbit");
        let words = [
            "tc", "-n", &name, "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", &rate,
            "burst", "16kb", "latency", "400ms",
        ];
        run(&words).await.map(drop)
    }

    /// Number of packets that the rate limit of a place delayed or dropped.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn limited(&self, place: Place) -> Result<u64, Error> {
        let name = self.name(&place.to_string());
        let output = run(&[
            "tc", "-n", &name, "-s", "qdisc", "show", "dev", "eth0", "root",
        ])
        .await?;
        let number = |before: &str| -> u64 {
            let after = output.split_once(before).map_or("", |(_, after)| after);
            let digits: String = after.chars().take_while(char::is_ascii_digit).collect();
            digits.parse().unwrap_or(0)
        };
        Ok(number("overlimits ") + number("dropped "))
    }

    /// Sends all packets that a place receives from others through the `netem` queue, or stops
    /// that.
    ///
    /// # Errors
    /// If a command fails.
    pub async fn queue(&self, place: Place, on: bool) -> Result<(), Error> {
        let name = self.name(&place.to_string());
        let action = if on { "-A" } else { "-D" };
        let queue = QUEUE.to_string();
        let words = [
            "ip",
            "netns",
            "exec",
            &name,
            "iptables",
            "-w",
            action,
            "INPUT",
            "-i",
            "eth0",
            "-j",
            "NFQUEUE",
            "--queue-num",
            &queue,
            "--queue-bypass",
        ];
        run(&words).await.map(drop)
    }

    async fn nft(&self, place: Place, words: &[&str]) -> Result<String, Error> {
        let name = self.name(&place.to_string());
        let line = ["ip", "netns", "exec", &name, "nft"];
        run(&[&line, words].concat()).await
    }

    /// Removes the namespaces, with their links and rules.
    pub(super) async fn down(&self) {
        remove(|name| name.starts_with(&self.prefix)).await;
    }

    fn name(&self, what: &str) -> String {
        format!("{}{what}", self.prefix)
    }

    fn path(&self, what: &str) -> PathBuf {
        Path::new(NAMESPACE_DIRECTORY).join(self.name(what))
    }
}

fn address(place: Place) -> Ipv4Addr {
    let host = u8::try_from(place + 1).expect("a few places");
    Ipv4Addr::new(SUBNET[0], SUBNET[1], SUBNET[2], host)
}

/// Moves the calling thread into the network namespace at `path`.
fn enter_thread(path: &Path) -> Result<(), Error> {
    let file = File::open(path).map_err(|e| Error::context(path.display(), e))?;
    move_into_link_name_space(
        std::os::fd::AsFd::as_fd(&file),
        Some(LinkNameSpaceType::Network),
    )
    .map_err(|e| Error::context(path.display(), e))
}

async fn ip<const N: usize>(words: [&str; N]) -> Result<(), Error> {
    run(&[&["ip"], &words[..]].concat()).await.map(drop)
}

/// Removes the namespaces of earlier runs that were killed.
async fn remove_leftovers() {
    remove(|name| {
        let pid = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next());
        let pid = pid.and_then(|pid| Pid::from_raw(pid.parse().ok()?));
        pid.is_some_and(|pid| test_kill_process(pid).is_err())
    })
    .await;
}

async fn remove(which: impl Fn(&str) -> bool) {
    let Ok(named) = fs::read_dir(NAMESPACE_DIRECTORY) else {
        return;
    };
    for name in named.flatten().map(|entry| entry.file_name()) {
        let Some(name) = name.to_str().filter(|name| which(name)) else {
            continue;
        };
        if let Err(why) = ip(["netns", "del", name]).await {
            evermint_harness::say(&format!("left behind: {why}"));
        }
    }
}

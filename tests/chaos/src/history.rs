//! The recorded history of a chaos run, in which real replicas serve a workload while faults are
//! injected. It has every observation of the workload, the issuers and the harness, in order. The
//! checks read nothing else, so a kept directory can be checked again.
//!
//! The file [`FILE`] in the run's directory has one JSON object per line. Times are those of the
//! harness: monotonic nanoseconds since the start of the run, and wall clock time. Replicas may
//! have other clocks. Tokens and secrets appear only as the first 12 hex digits of their SHA-256,
//! as in the issuers' records.
//!
//! Replicas are identified by their *place* (0, 1, 2 …): an address and a directory. After its disk
//! was wiped, the replica at a place has another Raft id; [`Event::ReplicaUp`] records it.
//!
//! The workload has operators, which change the configuration, and sandboxes, which read their
//! bundles. Meanwhile the cluster mints tokens at an OAuth issuer. Here, a *client* is an OAuth
//! client at an issuer, and a token *family* is the chain of refresh tokens of one grant.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// Name of the history file in the directory of a run.
pub const FILE: &str = "history.jsonl";

/// The client of an [`Event::ProgramCall`] that is a write by the command line.
pub const COMMAND: &str = "command";

/// The caller that requests a mint for a fault to hit.
pub const NEMESIS: &str = "nemesis";

/// Monotonic nanoseconds since the start of the run.
pub type Nanos = u64;
/// Number of a replica's place.
pub type Place = usize;
/// Number of an operator's call.
pub type CallId = u64;
/// Number of a fault.
pub type FaultId = u64;

/// One line of the history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// When the event was recorded.
    pub at: Nanos,
    /// The same time by the wall clock, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The recorded observation.
    #[serde(flatten)]
    pub event: Event,
}

/// An observed event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The first line: the settings of the run.
    Run(Run),
    /// A phase of the run begins.
    Phase {
        /// The phase that begins.
        phase: Phase,
    },

    /// An operator starts a call. One `Ok`, `Fail` or `Info` with the same `call` follows, unless
    /// the run was aborted.
    Invoke {
        /// Number of the call.
        call: CallId,
        /// Name of the operator; each has one open call at a time.
        caller: String,
        /// The requested operation.
        what: Call,
    },
    /// The call succeeded.
    Ok {
        /// Number of the call.
        call: CallId,
        /// The replica that answered.
        replica: Place,
        /// The result.
        answer: Answer,
    },
    /// The call was refused and certainly had no effect.
    Fail {
        /// Number of the call.
        call: CallId,
        /// The error.
        why: String,
    },
    /// The outcome is unknown: the call may have had its effect, or may have it later.
    Info {
        /// Number of the call.
        call: CallId,
        /// The error.
        why: String,
    },

    /// The content of a bundle, recorded once for each different content; reads refer to it.
    Content {
        /// Number of the content.
        content: u64,
        /// The credentials in the bundle.
        credentials: Vec<Served>,
    },
    /// A sandbox received a bundle, or a heartbeat on its stream.
    Read {
        /// Name of the sandbox.
        sandbox: String,
        /// The reader of this sandbox; each keeps its own last generation.
        reader: String,
        /// How the sandbox reads.
        way: ReadMode,
        /// Start of the request; the content was valid at some time since then. For messages on a
        /// stream, the time of the previous message.
        asked: Nanos,
        /// The replica that answered; absent for the client library, which does not tell.
        replica: Option<Place>,
        /// Generation of the bundle.
        generation: u64,
        /// Newest generation that this reader had received before.
        after: u64,
        /// Staleness that the replica reported.
        staleness_ms: Option<u64>,
        /// Number of the content; absent for a heartbeat.
        content: Option<u64>,
    },
    /// A read failed: no replica answered it in time.
    ReadFailed {
        /// Name of the sandbox.
        sandbox: String,
        /// The name of the reader that failed.
        reader: String,
        /// How the sandbox reads.
        way: ReadMode,
        /// Start of the request.
        asked: Nanos,
        /// The replicas that were asked, each with its error.
        said: Vec<(Place, String)>,
    },

    /// A user's program called its API, or the command line replaced that API's key. Calls of
    /// programs are recorded at the end of the run.
    ProgramCall {
        /// `agent`, `helper`, `python`, or [`COMMAND`].
        client: String,
        /// Where its token or key comes from.
        source: Source,
        /// Start of the call.
        asked: Nanos,
        /// End of the call.
        ended: Nanos,
        /// Why it failed; absent if it succeeded.
        problem: Option<String>,
    },
    /// The programs' API received a token for the first time.
    ProgramToken {
        /// The token, hashed.
        token: String,
    },
    /// The cluster reported a mint of a program's grant as in doubt. Repeated while that lasts.
    ProgramDoubt {
        /// The affected grant.
        source: Source,
    },
    /// A program's lost grant was replaced by a new one.
    ProgramLogin {
        /// The affected grant.
        source: Source,
    },

    /// An issuer created a grant for one credential.
    Granted {
        /// The creator of the grant.
        issuer: Issuer,
        /// The client; it has only this grant.
        client: String,
        /// The issuer's id of the token family.
        grant: String,
        /// Its first refresh token, hashed.
        refresh_token: String,
    },
    /// A token request as its issuer recorded it. Written when the request is over, and at the end
    /// of the run.
    Mint {
        /// The source of the record.
        issuer: Issuer,
        /// When the request's head arrived, by the harness's clock.
        arrived: Nanos,
        /// When the issuer processed it; a single-use token is spent then.
        served: Option<Nanos>,
        /// When the request ended; absent if it is still open.
        ended: Option<Nanos>,
        /// The issuer's record.
        record: Box<evermint_issuer::Record>,
    },
    /// The harness revoked a grant at the issuer, as a person who withdraws consent does.
    Revoked {
        /// The creator of the grant.
        issuer: Issuer,
        /// The client id of the grant.
        client: String,
    },

    /// The harness's webhook receiver accepted an event about a user's connection.
    Told {
        /// Name of the connector.
        connector: String,
        /// The event's type.
        kind: String,
        /// The event's timestamp; its first arrival if a wrong clock has dated it later.
        date_ms: u64,
    },

    /// A fault is about to be injected.
    FaultBegins {
        /// Number of the fault.
        fault: FaultId,
        /// Family of the fault, such as `process` or `network`.
        family: String,
        /// Name of the fault, such as `kill leader`.
        name: String,
        /// The affected replicas, as far as known; may be empty.
        replicas: Vec<Place>,
        /// Details for people.
        detail: String,
    },
    /// The harness saw that the fault took effect.
    FaultTookEffect {
        /// Number of the fault.
        fault: FaultId,
        /// The observed effect, for the report.
        evidence: String,
    },
    /// The fault did not take effect: the run has failed.
    FaultMissed {
        /// Number of the fault.
        fault: FaultId,
        /// The observed behaviour instead.
        why: String,
    },
    /// The fault is over and repaired; for a kill, the process was started again.
    FaultEnds {
        /// Number of the fault.
        fault: FaultId,
    },
    /// The availability schedule has ended.
    KindsCovered {
        /// The kinds of faults that it injected at least once.
        injected: usize,
        /// The kinds that a long enough run would inject.
        all: usize,
    },

    /// A replica's process was started.
    ReplicaStarts {
        /// Place of the replica.
        replica: Place,
        /// Process id.
        pid: u32,
    },
    /// A replica reported its identity for the first time, or a changed one.
    ReplicaUp {
        /// Place of the replica.
        replica: Place,
        /// Raft id.
        id: u64,
        /// Session id of the process.
        session: String,
    },
    /// A replica's process ended.
    ReplicaEnds {
        /// Place of the replica.
        replica: Place,
        /// Whether the harness caused it.
        expected: bool,
        /// Exit status or signal.
        how: String,
    },
    /// The leader changed, according to most replicas.
    Leads {
        /// The leader; absent if there is none.
        replica: Option<Place>,
        /// The Raft term after the change.
        term: u64,
    },
    /// How fast the cluster recovered after a replica with an open mint was killed.
    Failover(Failover),
    /// What the healthy replicas did while a partial failure lasted.
    Progress(Progress),

    /// Final state: the log position of one replica, and the hash of its state there.
    FinalState {
        /// Place of the replica.
        replica: Place,
        /// Log position up to which the replica has applied commands.
        position: u64,
        /// Hash over every record of the state, 16 hex digits.
        state_hash: String,
    },
    /// Final state: a provider as one replica returns it.
    FinalProvider {
        /// Place of the replica.
        replica: Place,
        /// Name of the provider.
        provider: String,
        /// Its settings and version; absent if the replica has no such provider.
        found: Option<Provider>,
    },
    /// Final state: the providers attached to a sandbox as one replica returns them, in order.
    FinalSandbox {
        /// Place of the replica.
        replica: Place,
        /// Name of the sandbox.
        sandbox: String,
        /// Names of the providers; absent if there is no such sandbox.
        providers: Option<Vec<String>>,
    },
    /// Final state: the status of a credential by the leader's state, while nothing is minted.
    FinalCredential {
        /// Name of the provider.
        provider: String,
        /// Key of the credential.
        key: String,
        /// Its client at the issuer.
        client: String,
        /// Number of committed values.
        generation: u64,
        /// Number of granted tickets.
        attempt: u64,
        /// Status in kebab case, such as `fresh` or `in-doubt`.
        verdict: String,
        /// Reason of the status.
        cause: String,
        /// Whether the result of an earlier mint is known to be lost.
        lost: bool,
    },
    /// Final state: the connection of a connector's user, after all events were delivered.
    FinalConnection {
        /// Name of the connector.
        connector: String,
        /// Status in kebab case; absent without a connection.
        verdict: Option<String>,
    },
    /// Final state: a token family by its issuer's records.
    FinalFamily {
        /// The source of the record.
        issuer: Issuer,
        /// The client id of the grant.
        client: String,
        /// The issuer's id of the family.
        grant: String,
        /// Number of mints of the family.
        generation: u64,
        /// How often a spent token was exchanged again for a new one.
        forks: u64,
        /// How often a spent token was presented where that is not allowed.
        reuse_detected: u64,
        /// Whether the tokens of the family still work.
        alive: bool,
    },
    /// Final state: one mint in the audit trail, by the leader's state.
    Audit(AuditedMint),
    /// Final state: the number of audit records, and whether they cover the whole run.
    AuditEnds {
        /// Number of records.
        records: u64,
        /// Whether no record was deleted for its age.
        complete: bool,
    },
    /// The harness found a planted secret, a panic or a similar problem in a file.
    Leak {
        /// Name of the file.
        file: String,
        /// Description of the finding, without the secret.
        what: String,
    },
}

/// The settings of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// Seed of every random choice.
    pub seed: u64,
    /// How long faults are injected, in seconds.
    pub seconds: u64,
    /// Number of replicas.
    pub replicas: usize,
    /// How faults are combined.
    pub schedule: Schedule,
    /// How the replicas are connected: `namespaces` or `proxies`.
    pub network: String,
    /// How long a mint ticket is valid.
    pub ticket_ttl_ms: u64,
    /// How long before the end of its ticket a mint stops.
    pub ticket_margin_ms: u64,
    /// Minimum wait after a mint in doubt.
    pub doubt_wait_ms: u64,
    /// How long a replica without contact to the leader serves bundles.
    pub max_staleness_ms: u64,
    /// Lifetime of access tokens.
    pub access_ttl_ms: u64,
    /// Command that repeats the run.
    pub command: String,
}

/// How the faults of a run are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Schedule {
    /// Faults may overlap, and may leave no majority.
    #[default]
    Safety,
    /// Faults always leave a healthy majority.
    Availability,
}

/// The kind of credential with which a program calls its API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A static key that the command line keeps replacing.
    Key,
    /// A token from client credentials.
    Token,
    /// A token from a single-use refresh token.
    Grant,
    /// The token of a user's connection.
    Connection,
    /// A narrowed token, which is minted with the refresh token of its parent.
    Narrowing,
}

impl Source {
    /// All sources.
    pub const ALL: [Self; 5] = [
        Self::Key,
        Self::Token,
        Self::Grant,
        Self::Connection,
        Self::Narrowing,
    ];
    /// The sources that have a single-use refresh token.
    pub const SINGLE_USE: [Self; 3] = [Self::Grant, Self::Connection, Self::Narrowing];

    /// The name of its workspace, and of its client at the strict issuer.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "with-key",
            Self::Token => "with-token",
            Self::Grant => "with-grant",
            Self::Connection => "with-connection",
            Self::Narrowing => "with-narrowing",
        }
    }

    /// The key of its minted credential, by which a failpoint recognizes its mints.
    pub fn key(self) -> String {
        self.name().to_uppercase().replace('-', "_")
    }
}

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The cluster starts and the objects of the run are registered.
    SetUp,
    /// Load and faults.
    Faults,
    /// Faults have ended and the load goes on: the cluster has to recover in time.
    Healed,
    /// The load has stopped, and the final state is recorded.
    Final,
}

/// Selects one of the two issuers of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Issuer {
    /// The built-in strict issuer, with scripted faults.
    Strict,
    /// oidc-provider, an independent implementation.
    Real,
}

/// How a sandbox reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// Repeated requests.
    Polling,
    /// A stream.
    Watching,
    /// The client library.
    Library,
}

/// A credential in a bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Served {
    /// Name of its provider.
    pub provider: String,
    /// Key of the credential.
    pub key: String,
    /// Generation of the value; 0 without one.
    pub generation: u64,
    /// The value, hashed; absent if there was none.
    pub token: Option<String>,
    /// Expiry by the cluster clock.
    pub expires_at_ms: Option<u64>,
    /// Why there is no value; empty if there is one.
    pub unavailable: String,
}

/// Operations that operators call. A deleted name is never used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Call {
    /// Writes a register: a setting of a provider that is used for this only.
    WriteRegister {
        /// Name of the register.
        register: String,
        /// The new value, unique in the run.
        value: u64,
    },
    /// Reads a register, linearizably.
    ReadRegister {
        /// Name of the register.
        register: String,
    },
    /// Registers a provider.
    CreateProvider {
        /// Its name.
        provider: String,
    },
    /// Sets the setting `n` of a provider to a number that grows with each call.
    UpdateProvider {
        /// Its name.
        provider: String,
        /// The number.
        n: u64,
    },
    /// Deletes a provider.
    DeleteProvider {
        /// Its name.
        provider: String,
    },
    /// Configures the refresh of a credential with a new grant, or replaces its configuration.
    ConfigureRefresh {
        /// Name of the provider.
        provider: String,
        /// Key of the credential.
        key: String,
        /// The client at the issuer.
        client: String,
    },
    /// Deletes the refresh configuration; the current value is served until it expires.
    DeleteRefresh {
        /// Name of the provider.
        provider: String,
        /// Key of the credential.
        key: String,
    },
    /// Makes a mint due at once.
    Rotate {
        /// Name of the provider.
        provider: String,
        /// Key of the credential.
        key: String,
    },
    /// Registers a sandbox.
    CreateSandbox {
        /// Its name.
        sandbox: String,
        /// Names of the attached providers.
        providers: Vec<String>,
    },
    /// Attaches a provider to a sandbox.
    Attach {
        /// Name of the sandbox.
        sandbox: String,
        /// Name of the provider.
        provider: String,
    },
    /// Detaches a provider from a sandbox.
    Detach {
        /// Name of the sandbox.
        sandbox: String,
        /// Name of the provider.
        provider: String,
    },
    /// Attaches a provider to a sandbox, narrowed to one scope.
    Narrow {
        /// Name of the sandbox.
        sandbox: String,
        /// Name of the provider.
        provider: String,
    },
    /// Makes a link for the connector's user, logs in, and confirms.
    Connect {
        /// Name of the connector, and of its client at the issuer.
        connector: String,
        /// Key of its credential.
        key: String,
    },
    /// Makes a mint of the user's connection due at once.
    RotateConnection {
        /// Name of the connector.
        connector: String,
    },
    /// Deletes the user's connection, which revokes its grant.
    Disconnect {
        /// Name of the connector.
        connector: String,
    },
    /// Removes a replica from the cluster.
    RemoveReplica {
        /// Its Raft id.
        id: u64,
    },
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Answer {
    /// The write took effect, now or at an earlier try.
    Written {
        /// Its log position.
        position: u64,
    },
    /// The value of a register; absent if it was never set.
    Value {
        /// The number.
        value: Option<u64>,
        /// Log position of the replica that answered.
        position: u64,
    },
}

/// The final state of a provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// Grows with each change.
    pub version: u64,
    /// The register's value, or the last number that was set.
    pub n: Option<u64>,
}

/// Recovery after a kill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    /// Number of the fault.
    pub fault: FaultId,
    /// Place of the killed replica.
    pub replica: Place,
    /// The client at the issuer whose mint was open.
    pub client: String,
    /// From the kill to the next acknowledged write, in milliseconds.
    pub write_ms: Option<u64>,
    /// From the kill to the next committed generation of that credential.
    pub mint_ms: Option<u64>,
    /// Reads that failed in the meantime.
    pub failed_reads: u64,
}

/// Observations during one partial failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The name of the fault.
    pub name: String,
    /// The longest time in which a healthy replica acknowledged no write, in milliseconds.
    pub slowest_write_ms: u64,
    /// The last time at which the impaired replica owned shards, in milliseconds from the start of
    /// the fault.
    pub owned_shards_ms: u64,
    /// The providers whose tokens had expired on a healthy replica.
    pub expired: BTreeSet<String>,
}

/// A mint in the audit trail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedMint {
    /// Its log position.
    pub position: u64,
    /// Date of the record.
    pub at_ms: u64,
    /// The cluster's correction of its clock at this record. A date plus the correction is a time
    /// of the cluster clock.
    #[serde(default)]
    pub clock_ahead_ms: u64,
    /// Name of the provider; empty if it was deleted since.
    pub provider: String,
    /// Differs between providers that had the same name.
    pub provider_id: String,
    /// Key of the credential.
    pub key: String,
    /// Id of the ticket.
    pub ticket: String,
    /// Raft id of the replica that minted.
    pub replica: u64,
    /// Date of the ticket's grant.
    pub granted_at_ms: u64,
    /// `committed`, `failed`, `in_doubt`, `abandoned` or `voided`.
    pub end: String,
    /// The committed generation; 0 if there is none.
    pub generation: u64,
    /// Number of earlier failed mints without a record.
    #[serde(default)]
    pub unrecorded: u32,
}

/// Writes the history of a run. All observers share it.
#[derive(Debug)]
pub struct Recorder {
    began: Instant,
    began_unix_ms: u64,
    next: AtomicU64,
    file: Mutex<BufWriter<File>>,
}

impl Recorder {
    /// Creates the history file in the directory of a run.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            began: Instant::now(),
            began_unix_ms: unix_ms(),
            next: AtomicU64::new(1),
            file: Mutex::new(BufWriter::new(File::create(dir.join(FILE))?)),
        })
    }

    /// Returns the current time of the run.
    pub fn now(&self) -> Nanos {
        self.nanos(Instant::now())
    }

    /// Converts an instant of this process; 0 if it was before the run.
    pub fn nanos(&self, at: Instant) -> Nanos {
        let since = at.saturating_duration_since(self.began);
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    }

    /// Converts a wall clock time that an issuer on this machine recorded; exact to about a
    /// millisecond. The machine's clock is not changed during a run.
    pub fn nanos_of_unix_ms(&self, unix_ms: f64) -> Nanos {
        #[allow(clippy::cast_precision_loss, reason = "milliseconds since 1970 fit")]
        let since_ms = unix_ms - self.began_unix_ms as f64;
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a run is short, and the difference is positive"
        )]
        let nanos = (since_ms * 1e6).max(0.0) as u64;
        nanos
    }

    /// Returns a number that is unique in this history, for calls, faults and values.
    pub fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Records an event with the current time.
    ///
    /// # Panics
    /// If the file cannot be written: a run without its history proves nothing.
    pub fn note(&self, event: Event) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        // Take the time under the lock, so that the lines are ordered by time.
        let line = Line {
            at: self.now(),
            unix_ms: unix_ms(),
            event,
        };
        serde_json::to_writer(&mut *file, &line).expect("the history can be written");
        file.write_all(b"\n").expect("the history can be written");
    }

    /// Writes all buffered events to the file.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn flush(&self) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.flush().expect("the history can be written");
    }
}

/// Reads the history in the directory of a run. An incomplete last line is ignored.
///
/// # Errors
/// If the file cannot be read, or another line is invalid.
pub fn read(dir: &Path) -> io::Result<Vec<Line>> {
    let mut lines = Vec::new();
    let mut reader = BufReader::new(File::open(dir.join(FILE))?);
    let mut text = String::new();
    while reader.read_line(&mut text)? > 0 {
        if text.ends_with('\n') {
            lines.push(serde_json::from_str(&text)?);
        }
        text.clear();
    }
    Ok(lines)
}

pub(crate) fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs::OpenOptions;

    use super::*;

    fn events() -> Vec<Event> {
        let served = Served {
            provider: "p".to_owned(),
            key: "K".to_owned(),
            generation: 2,
            token: Some("0a1b2c3d4e5f".to_owned()),
            expires_at_ms: Some(7),
            unavailable: String::new(),
        };
        vec![
            Event::Run(Run {
                seed: 7,
                ..Run::default()
            }),
            Event::Phase {
                phase: Phase::Faults,
            },
            Event::Invoke {
                call: 1,
                caller: "a".to_owned(),
                what: Call::WriteRegister {
                    register: "r".to_owned(),
                    value: 3,
                },
            },
            Event::Ok {
                call: 1,
                replica: 0,
                answer: Answer::Written { position: 9 },
            },
            Event::Content {
                content: 1,
                credentials: vec![served],
            },
            Event::Mint {
                issuer: Issuer::Real,
                arrived: 1,
                served: None,
                ended: Some(2),
                record: Box::default(),
            },
            Event::Failover(Failover {
                fault: 1,
                replica: 2,
                client: "c".to_owned(),
                write_ms: Some(3),
                mint_ms: None,
                failed_reads: 0,
            }),
        ]
    }

    #[test]
    fn a_history_reads_as_it_was_written_without_a_line_that_was_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::create(dir.path()).unwrap();
        events().into_iter().for_each(|event| recorder.note(event));
        recorder.flush();
        let mut file = OpenOptions::new()
            .append(true)
            .open(dir.path().join(FILE))
            .unwrap();
        file.write_all(br#"{"at":1,"unix"#).unwrap();

        let lines = read(dir.path()).unwrap();
        let seen: Vec<_> = lines.iter().map(|line| line.event.clone()).collect();
        assert_eq!(seen, events());
        assert!(lines.is_sorted_by_key(|line| line.at));
    }

    #[test]
    fn moments_of_the_wall_clock_and_of_this_process_are_on_one_line() {
        let dir = tempfile::tempdir().unwrap();
        let recorder = Recorder::create(dir.path()).unwrap();
        #[allow(clippy::cast_precision_loss, reason = "milliseconds since 1970 fit")]
        let by_wall = recorder.nanos_of_unix_ms(unix_ms() as f64 + 1000.0);
        let by_process = recorder.nanos(Instant::now()) + 1_000_000_000;
        assert!(by_wall.abs_diff(by_process) < 500_000_000);
    }
}

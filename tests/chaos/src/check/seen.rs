//! `Seen`: the history of a chaos run, indexed for the checks. It pairs each call with its outcome
//! and each fault with its end, and groups token requests and audit records by credential.
//!
//! Mints are taken from the cluster's audit trail. The issuers know a credential only by its OAuth
//! client, so several methods translate from a client to its credential.

use std::collections::BTreeMap;

use evermint_issuer::Record;

use crate::history::{
    Answer, AuditedMint, Call, CallId, Event, FaultId, Issuer, Line, Nanos, Phase, Place, Run,
    Served, Source,
};

/// The indexed history.
pub(super) struct Seen<'a> {
    pub(super) lines: &'a [Line],
    /// The lines in which a replica starts or ends.
    pub(super) processes: Vec<&'a Line>,
    pub(super) run: Run,
    pub(super) calls: Vec<OperatorCall<'a>>,
    pub(super) faults: Vec<Fault<'a>>,
    /// Token requests by issuer and client, ordered by arrival.
    pub(super) requests: BTreeMap<(Issuer, &'a str), Vec<Request<'a>>>,
    /// The token requests for the users' programs, which `requests` leaves out.
    pub(super) program_requests: BTreeMap<Source, Vec<Request<'a>>>,
    /// Audited mints by provider id and key, in log order.
    pub(super) trail: BTreeMap<(&'a str, &'a str), Vec<&'a AuditedMint>>,
    /// Whether the audit trail covers the whole run.
    pub(super) trail_is_complete: bool,
    /// The credentials in each bundle that a sandbox has read, by the number under which it was
    /// recorded.
    contents: BTreeMap<u64, &'a [Served]>,
    /// The generations of all tokens that sandboxes have read.
    generations: BTreeMap<&'a str, u64>,
}

/// A call of an operator.
pub(super) struct OperatorCall<'a> {
    pub(super) caller: &'a str,
    pub(super) what: &'a Call,
    pub(super) invoked: Nanos,
    pub(super) outcome: Outcome<'a>,
}

/// Outcome of a call.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// Acknowledged at this time.
    Ok(Nanos, &'a Answer),
    /// Refused, and certainly without effect.
    Fail,
    /// The call may have had its effect, or may have it later.
    Unknown,
}

impl OperatorCall<'_> {
    /// When the call was acknowledged.
    pub(super) fn acknowledged(&self) -> Option<Nanos> {
        match self.outcome {
            Outcome::Ok(at, _) => Some(at),
            Outcome::Fail | Outcome::Unknown => None,
        }
    }

    /// Whether the call may have had an effect.
    pub(super) fn may_count(&self) -> bool {
        !matches!(self.outcome, Outcome::Fail)
    }
}

/// An injected fault.
pub(super) struct Fault<'a> {
    pub(super) id: FaultId,
    pub(super) family: &'a str,
    pub(super) name: &'a str,
    pub(super) replicas: &'a [Place],
    pub(super) detail: &'a str,
    pub(super) begins: Nanos,
    /// Absent if the fault lasted until the end.
    pub(super) ends: Option<Nanos>,
}

impl Fault<'_> {
    /// Whether the fault overlaps this interval.
    pub(super) fn touches(&self, from: Nanos, to: Nanos) -> bool {
        self.begins <= to && self.ends.is_none_or(|end| end >= from)
    }
}

/// A token request.
pub(super) struct Request<'a> {
    pub(super) arrived: Nanos,
    /// When the issuer processed it; `None` if it never did.
    pub(super) served: Option<Nanos>,
    /// `None` if it was still open at the end of the run.
    pub(super) ended: Option<Nanos>,
    pub(super) record: &'a Record,
}

impl Request<'_> {
    /// Whether the issuer returned a token.
    pub(super) fn is_success(&self) -> bool {
        self.record.status == Some(200) && self.record.access.is_some()
    }

    /// Whether the issuer refused the request before it looked at the token.
    pub(super) fn was_refused_unread(&self) -> bool {
        self.served.is_none() && self.record.status.is_some()
    }
}

impl<'a> Seen<'a> {
    pub(super) fn index(lines: &'a [Line]) -> Self {
        let mut seen = Self {
            lines,
            processes: Vec::new(),
            run: Run::default(),
            calls: Vec::new(),
            faults: Vec::new(),
            requests: BTreeMap::new(),
            program_requests: BTreeMap::new(),
            trail: BTreeMap::new(),
            trail_is_complete: false,
            contents: BTreeMap::new(),
            generations: BTreeMap::new(),
        };
        let mut by_id: BTreeMap<CallId, usize> = BTreeMap::new();
        let mut by_fault: BTreeMap<FaultId, usize> = BTreeMap::new();
        // A request that was open when it was recorded is recorded again at the end.
        let mut requests: BTreeMap<(Issuer, u64), Request<'a>> = BTreeMap::new();
        for line in lines {
            match &line.event {
                Event::Run(run) => seen.run = run.clone(),
                Event::ReplicaStarts { .. } | Event::ReplicaEnds { .. } => {
                    seen.processes.push(line)
                }
                Event::Invoke { call, caller, what } => {
                    by_id.insert(*call, seen.calls.len());
                    seen.calls.push(OperatorCall {
                        caller,
                        what,
                        invoked: line.at,
                        outcome: Outcome::Unknown,
                    });
                }
                Event::Ok { call, answer, .. } => {
                    if let Some(n) = by_id.get(call) {
                        seen.calls[*n].outcome = Outcome::Ok(line.at, answer);
                    }
                }
                Event::Fail { call, .. } => {
                    if let Some(n) = by_id.get(call) {
                        seen.calls[*n].outcome = Outcome::Fail;
                    }
                }
                Event::Content {
                    content,
                    credentials,
                } => {
                    seen.contents.insert(*content, credentials);
                    let tokens = credentials.iter();
                    let tokens = tokens.filter_map(|s| Some((s.token.as_deref()?, s.generation)));
                    seen.generations.extend(tokens);
                }
                Event::FaultBegins {
                    fault,
                    family,
                    name,
                    replicas,
                    detail,
                } => {
                    by_fault.insert(*fault, seen.faults.len());
                    seen.faults.push(Fault {
                        id: *fault,
                        family,
                        name,
                        replicas,
                        detail,
                        begins: line.at,
                        ends: None,
                    });
                }
                Event::FaultEnds { fault } => {
                    if let Some(n) = by_fault.get(fault) {
                        seen.faults[*n].ends = Some(line.at);
                    }
                }
                Event::Mint {
                    issuer,
                    arrived,
                    served,
                    ended,
                    record,
                } => {
                    let request = Request {
                        arrived: *arrived,
                        served: *served,
                        ended: *ended,
                        record,
                    };
                    requests.insert((*issuer, record.seq), request);
                }
                Event::Audit(mint) => {
                    let credential = (mint.provider_id.as_str(), mint.key.as_str());
                    seen.trail.entry(credential).or_default().push(mint);
                }
                Event::AuditEnds { complete, .. } => seen.trail_is_complete = *complete,
                _ => {}
            }
        }
        for ((issuer, _), request) in requests {
            if let Some(client) = request.record.client.as_deref() {
                let of_client = seen.requests.entry((issuer, client)).or_default();
                of_client.push(request);
            }
        }
        for requests in seen.requests.values_mut() {
            requests.sort_by_key(|request| (request.arrived, request.record.seq));
        }
        for source in Source::ALL {
            let requests = seen.requests.remove(&(Issuer::Strict, source.name()));
            seen.program_requests
                .insert(source, requests.unwrap_or_default());
        }
        for mints in seen.trail.values_mut() {
            mints.sort_by_key(|mint| mint.position);
        }
        seen
    }

    /// Returns the content of a bundle.
    pub(super) fn content(&self, number: u64) -> &'a [Served] {
        self.contents.get(&number).copied().unwrap_or_default()
    }

    /// When a phase began.
    pub(super) fn phase(&self, wanted: Phase) -> Option<Nanos> {
        let begins = self
            .lines
            .iter()
            .find(|line| matches!(line.event, Event::Phase { phase } if phase == wanted));
        begins.map(|line| line.at)
    }

    /// The time of the last line.
    pub(super) fn end(&self) -> Nanos {
        self.lines.last().map_or(0, |line| line.at)
    }

    /// Returns the provider and the key of the first credential that was configured with this
    /// client.
    pub(super) fn credential_of(&self, client: &str) -> Option<(&'a str, &'a str)> {
        let mut found = self.calls.iter().filter_map(|made| match made.what {
            Call::ConfigureRefresh {
                provider,
                key,
                client: of,
            } if of == client => Some((provider.as_str(), key.as_str())),
            Call::Connect { connector, key } if connector == client => {
                Some((connector.as_str(), key.as_str()))
            }
            _ => None,
        });
        found.next()
    }

    /// Returns the audited mints that used a client: those of its credential, of the narrowed
    /// tokens derived from that, or of its users' connections. Audit records keep the keys of
    /// deleted providers, but not their names.
    pub(super) fn mints_of(&self, client: &str) -> Vec<&'a AuditedMint> {
        let Some((provider, key)) = self.credential_of(client) else {
            return Vec::new();
        };
        let is_shared = self.has_several_credentials(client);
        let mints = self.trail.values().flatten().copied();
        mints
            .filter(|mint| {
                if is_shared {
                    // The key of a derived credential is its parent's key, `~` and a number.
                    mint.key.split('~').next() == Some(key)
                } else {
                    mint.key == key && [provider, ""].contains(&mint.provider.as_str())
                }
            })
            .collect()
    }

    /// Returns a client's audited mints that ended in doubt.
    pub(super) fn doubts_of(&self, client: &str) -> Vec<&'a AuditedMint> {
        let mut mints = self.mints_of(client);
        mints.retain(|mint| mint.end == "in_doubt");
        mints
    }

    /// Whether narrowings or one connection after the other use a client. Each counts its own
    /// generations.
    pub(super) fn has_several_credentials(&self, client: &str) -> bool {
        self.calls.iter().any(|made| {
            matches!(made.what, Call::Narrow { provider: name, .. } | Call::Connect { connector: name, .. } if name == client)
        })
    }

    /// Returns the generation that was committed before a mint of the same credential; 0 for the
    /// first one.
    pub(super) fn generation_before(&self, mint: &AuditedMint) -> u64 {
        let credential = (mint.provider_id.as_str(), mint.key.as_str());
        let trail = self.trail.get(&credential).into_iter().flatten();
        let earlier = trail.take_while(|other| other.position < mint.position);
        let committed = earlier.filter(|other| other.end == "committed");
        committed.last().map_or(0, |other| other.generation)
    }

    /// Returns the generation of a request's token, if a sandbox has read it.
    pub(super) fn generation_of(&self, request: &Request<'_>) -> Option<u64> {
        let token = request.record.access.as_deref()?;
        self.generations.get(token).copied()
    }

    /// Whether a wall clock was wrong at some time in this interval.
    pub(super) fn has_clock_fault(&self, from: Nanos, to: Nanos) -> bool {
        let mut clocks = self.faults.iter().filter(|fault| fault.family == "clock");
        clocks.any(|fault| fault.touches(from, to))
    }

    /// Converts a time of this history to wall clock milliseconds.
    pub(super) fn date_ms(&self, at: Nanos) -> u64 {
        let first = self.lines.first();
        first.map_or(0, |line| line.unix_ms + at.saturating_sub(line.at) / ms(1))
    }
}

/// Converts milliseconds to nanoseconds.
pub(super) const fn ms(ms: u64) -> Nanos {
    ms * 1_000_000
}

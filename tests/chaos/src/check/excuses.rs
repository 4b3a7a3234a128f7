//! The limits in docs/guarantees.md under which a program's call may fail.
//!
//! An excuse depends on the faults and on the issuer's records, and not on whether the call failed.
//! The calls without one are therefore those whose failure would have been noticed.

use std::collections::BTreeMap;
use std::ops::Range;

use super::availability::up;
use super::seen::{Fault, Request, Seen, ms};
use crate::history::{COMMAND, Event, Nanos, Schedule, Source};
use crate::nemesis::programs::{MINT, RESPONSE_IN_MEMORY};

/// The time within which the other replicas take over. It also covers the backoff after an outage.
pub(super) const TAKEOVER: Nanos = ms(10_000);
/// The uncertainty of the time at which a fault takes effect.
const FAULT_DELAY: Nanos = ms(1_000);
/// A token that one program has used is available to all others after this time.
const DELIVERY: Nanos = ms(2_000);
/// The longest time for which a lost grant is excused. Its user replaces it much sooner, unless the
/// cluster fails to report the loss.
const LOGIN_MAX: Nanos = ms(90_000);

/// A call of a program or of the command line.
pub(super) struct Call<'a> {
    pub(super) client: &'a str,
    pub(super) source: Source,
    pub(super) asked: Nanos,
    pub(super) ended: Nanos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    NoMajority,
    InterruptedWrite,
    IssuerDown,
    BlockedOwner,
    InDoubt,
    LostResponse,
}

impl Excuse {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::NoMajority => "no majority had been healthy for 10 seconds",
            Self::InterruptedWrite => "a replica failed during the write",
            Self::IssuerDown => "the token ran out while the issuer was down",
            Self::BlockedOwner => "a single-use grant ran out at a blocked replica",
            Self::InDoubt => "the token ran out while a mint was in doubt",
            Self::LostResponse => "the response with a single-use token was lost",
        }
    }
}

pub(super) struct Excuses<'a> {
    seen: &'a Seen<'a>,
    /// When the API first received each token.
    first_uses: BTreeMap<&'a str, Nanos>,
    doubts: Vec<(Source, Nanos)>,
    /// The times from the excusable loss of a grant to its replacement.
    losses: Vec<(Source, Range<Nanos>)>,
}

impl<'a> Excuses<'a> {
    pub(super) fn index(seen: &'a Seen<'a>) -> Self {
        let mut first_uses = BTreeMap::new();
        let mut doubts = Vec::new();
        for line in seen.lines {
            match &line.event {
                Event::ProgramToken { token } => {
                    first_uses.insert(token.as_str(), line.at);
                }
                Event::ProgramDoubt { source } => doubts.push((*source, line.at)),
                _ => {}
            }
        }

        let mut losses = Vec::new();
        for source in Source::SINGLE_USE {
            let requests = seen.program_requests[&source].iter();
            let times = requests.filter_map(|request| time_without_grant(seen, source, request));
            losses.extend(times.map(|time| (source, time)));
        }
        Self {
            seen,
            first_uses,
            doubts,
            losses,
        }
    }

    pub(super) fn find(&self, call: &Call<'_>) -> Option<Excuse> {
        if self.seen.run.schedule == Schedule::Safety && !self.has_healthy_majority(call) {
            return Some(Excuse::NoMajority);
        }
        if call.client == COMMAND {
            return self
                .was_interrupted(call)
                .then_some(Excuse::InterruptedWrite);
        }

        let mut losses = self.losses.iter();
        if losses.any(|(source, time)| {
            *source == call.source && time.start <= call.ended && call.asked < time.end
        }) {
            return Some(Excuse::LostResponse);
        }
        if !self.may_have_expired(call) {
            return None;
        }

        let since = call.asked.saturating_sub(TAKEOVER);
        let recent = || {
            self.seen
                .faults
                .iter()
                .filter(|fault| fault.touches(since, call.ended))
        };
        if recent().any(|fault| is_outage(fault) && fault.replicas.is_empty()) {
            return Some(Excuse::IssuerDown);
        }
        if Source::SINGLE_USE.contains(&call.source) && recent().any(is_outage) {
            return Some(Excuse::BlockedOwner);
        }

        // The retry comes just before the expiry, so only a further fault can make it too late.
        let mut doubts = self.doubts.iter();
        let is_in_doubt = doubts.any(|(source, at)| {
            *source == call.source && (since..call.ended + TAKEOVER).contains(at)
        });
        (is_in_doubt && recent().any(impairs_replica)).then_some(Excuse::InDoubt)
    }

    /// While further replicas vote, a majority of those that the programs know is no quorum.
    fn has_healthy_majority(&self, call: &Call<'_>) -> bool {
        let mut faults = self.seen.faults.iter();
        let has_other_voters = faults
            .any(|fault| fault.family == "membership" && fault.touches(call.asked, call.ended));
        !has_other_voters
            && up(self.seen, call.asked, call.ended).len() * 2 > self.seen.run.replicas
    }

    /// Whether a replica failed while a write may have been on its way. No client can then know the
    /// outcome, and the command must not send the write again.
    fn was_interrupted(&self, call: &Call<'_>) -> bool {
        let in_flight = call.asked.saturating_sub(FAULT_DELAY)
            ..call.ended.min(call.asked + TAKEOVER / 2) + FAULT_DELAY;
        let mut faults = self.seen.faults.iter();
        faults.any(|fault| impairs_replica(fault) && in_flight.contains(&fault.begins))
            || has_exit(self.seen, &in_flight)
    }

    /// Whether the newest token that had reached the programs may have expired during the call.
    fn may_have_expired(&self, call: &Call<'_>) -> bool {
        let mut requests = self.seen.program_requests[&call.source].iter();
        let newest = requests.rfind(|request| {
            let first_use = request
                .record
                .access
                .as_deref()
                .and_then(|token| self.first_uses.get(token));
            first_use.is_some_and(|at| at + DELIVERY <= call.asked)
        });

        // The cluster counts a lifetime from the grant of the ticket.
        let lifetime = ms(self.seen.run.access_ttl_ms - self.seen.run.ticket_ttl_ms);
        newest.is_some_and(|request| request.arrived + lifetime <= call.ended)
    }
}

/// If `retry` was refused because a fault had taken the response to the same refresh token, returns
/// the time until the user's next login has taken effect.
fn time_without_grant(
    seen: &Seen<'_>,
    source: Source,
    retry: &Request<'_>,
) -> Option<Range<Nanos>> {
    if !retry.record.reuse {
        return None;
    }
    let mut requests = seen.program_requests[&source].iter();
    let first = requests
        .find(|first| first.is_success() && first.record.presented == retry.record.presented)?;
    if !may_lose_response(seen, source, first) {
        return None;
    }

    let mut later = seen.lines.iter().skip_while(|line| line.at < retry.arrived);
    let login = later.find(|line| line.event == Event::ProgramLogin { source });
    let end = login.map_or(Nanos::MAX, |line| line.at + TAKEOVER);
    Some(retry.arrived..end.min(retry.arrived + LOGIN_MAX))
}

/// Whether a fault can have kept the response from a disk, or its journal from the cluster.
fn may_lose_response(seen: &Seen<'_>, source: Source, request: &Request<'_>) -> bool {
    let in_flight = request.arrived.saturating_sub(FAULT_DELAY)
        ..request.ended.unwrap_or(request.arrived) + FAULT_DELAY;
    let faults = || {
        seen.faults
            .iter()
            .filter(|fault| fault.touches(in_flight.start, in_flight.end))
    };

    if let Some(aimed) =
        faults().find(|fault| fault.family == MINT && fault.detail == source.name())
    {
        return aimed.name == RESPONSE_IN_MEMORY;
    }
    has_exit(seen, &in_flight)
        || faults().any(|fault| {
            is_outage(fault)
                || matches!(fault.family, "network" | "partial" | "storage" | "power")
                || fault.name.contains("pause")
        })
}

fn has_exit(seen: &Seen<'_>, time: &Range<Nanos>) -> bool {
    let mut lines = seen.processes.iter();
    lines.any(|line| time.contains(&line.at) && matches!(line.event, Event::ReplicaEnds { .. }))
}

fn impairs_replica(fault: &Fault<'_>) -> bool {
    !matches!(fault.family, "issuer" | "clock" | "client")
}

/// Whether a fault of the issuer concerns all of its clients. The others name their client.
fn is_outage(fault: &Fault<'_>) -> bool {
    fault.family == "issuer" && !fault.detail.starts_with("strict-")
}

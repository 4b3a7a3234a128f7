//! Decides which request goes to an issuer next. It does no IO, and time is an argument.
//!
//! A request starts when all of its *gates* are open, and its issuer has a slot and rate for it. From
//! the widest to the narrowest, the gates are the guard of its grant, and the circuit breakers of its
//! issuer, its workspace and its OAuth app. The last one includes the app's pace and share.
//!
//! A waiting request is in its issuer's queue, or in a *line* of similar requests at a closed gate.
//! It therefore holds up nobody whom that gate does not concern. An event marks the lines that it
//! may have opened, and [`Admissions::next`] moves the head of each on. The next one follows when that
//! head moves again, so a decision never looks at all waiters.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::losses::{GrantSource, Losses};
use evermint_core::mint::Blocked;
use evermint_core::priority::Priority;
use evermint_core::time::UnixMs;
use tokio::time::Instant;

use crate::config::Config;
use crate::limits::grant_guard::GrantGuard;
use crate::limits::issuer::{Issuer, Limits};
use crate::limits::queue::{Place, most_urgent};
use crate::limits::request::{Class, Hold, Host, Outcome, Request};
use crate::limits::scoped_breakers::{Group, Scope, groups};

/// How often a line is checked if no event is certain to do that.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time for which a suspect credential leaves the probes of an outage to others.
const YIELD_MAX: Duration = Duration::from_secs(600);

/// The waiting and the running requests of all issuers. Call [`next`](Self::next) after each change.
#[derive(Debug)]
pub(crate) struct Admissions {
    limits: Limits,
    issuers: HashMap<Host, Issuer>,
    guards: BTreeMap<GrantSource, GrantGuard>,
    waiters: BTreeMap<Place, Box<Waiter>>,
    lines: BTreeMap<Gate, BTreeMap<Kind, BTreeSet<Place>>>,
    /// What has to be looked at now, and what later.
    due: BTreeSet<Check>,
    timers: BTreeSet<(Instant, Check)>,
    timer_of: BTreeMap<Check, Instant>,
    /// The cluster's time at some instant, from the newest reader and from the newest losses.
    readers_clock: Option<(UnixMs, Instant)>,
    losses_clock: (UnixMs, Instant),
    arrivals: u64,
}

#[derive(Debug)]
struct Waiter {
    host: Host,
    request: Request,
    joined_at: Instant,
    /// Where it waits; `None` in its issuer's queue.
    gate: Option<Gate>,
    /// The line whose next request follows when this one moves.
    head_of: Option<(Gate, Kind)>,
}

/// The gates of one request are ordered from the widest to the narrowest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Gate {
    Grants(GrantSource),
    Group(Host, Group),
}

/// What the requests of one line have in common, so that its gate treats them alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    is_suspect: bool,
    class: Class,
    priority: Priority,
    leaves_probes_to_others: bool,
    workspace: Option<Workspace>,
}

/// Lines come first, so that an issuer chooses among all requests that may start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    Line(Gate, Kind),
    Issuer(Host),
}

/// A running request. It has to be passed to [`Admissions::finish`].
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) request: Request,
    host: Host,
    began_at: Instant,
    /// The breakers for which it is the probe.
    probed: Vec<Scope>,
}

/// The result of [`Admissions::next`].
#[derive(Debug)]
pub(crate) enum Next {
    Start(Place, Started),
    /// Nothing starts before the next change, or before this time.
    Wait(Option<Instant>),
}

impl Kind {
    fn for_request(request: &Request) -> Self {
        Self {
            is_suspect: request.is_suspect(),
            class: request.class(),
            priority: request.priority,
            leaves_probes_to_others: request.leaves_probes_to_others(),
            workspace: request.workspace(),
        }
    }
}

fn gates(host: &Host, request: &Request) -> impl Iterator<Item = Gate> + use<> {
    let host = host.clone();
    let groups = groups(request).map(move |group| Gate::Group(host.clone(), group));
    let grants = request.risked_source().map(Gate::Grants);
    grants.into_iter().chain(groups)
}

fn read((time, at): (UnixMs, Instant), now: Instant) -> UnixMs {
    time + (now - at)
}

impl Admissions {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            limits: Limits::new(config, now),
            issuers: HashMap::new(),
            guards: BTreeMap::new(),
            waiters: BTreeMap::new(),
            lines: BTreeMap::new(),
            due: BTreeSet::new(),
            timers: BTreeSet::new(),
            timer_of: BTreeMap::new(),
            readers_clock: None,
            losses_clock: (UnixMs(0), now),
            arrivals: 0,
        }
    }

    pub(super) fn issuer(&mut self, host: &Host) -> &mut Issuer {
        let issuer = self.issuers.entry(host.clone());
        issuer.or_insert_with(|| Issuer::new(self.limits))
    }

    /// Drops the state of an issuer that has no waiting or running request.
    pub(crate) fn forget(&mut self, host: &Host) {
        self.issuers.remove(host);
    }

    /// Adds a waiting request.
    pub(crate) fn join(&mut self, host: &Host, request: Request, now: Instant) -> Place {
        self.arrivals += 1;
        let mut place = Place {
            priority: request.priority,
            needed_by: request.needed_by,
            arrival: self.arrivals,
        };
        if request.is_timed_retry() {
            place.needed_by = UnixMs(0);
        } else if request.priority == Priority::Awaited {
            self.readers_clock = Some((request.needed_by, now));
        }

        self.issuer(host);
        let waiter = Waiter {
            host: host.clone(),
            request,
            joined_at: now,
            gate: None,
            head_of: None,
        };
        self.put(place, Box::new(waiter), now);
        place
    }

    /// Removes a waiting request, unless it has started.
    pub(crate) fn leave(&mut self, place: Place) {
        self.take(place);
    }

    /// Starts the next request that may start.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        while self.timers.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, check)) = self.timers.pop_first()
        {
            self.timer_of.remove(&check);
            self.due.insert(check);
        }

        while let Some(check) = self.due.pop_first() {
            match check {
                Check::Line(gate, kind) => self.advance_line(gate, kind, now),
                Check::Issuer(host) => {
                    if let Some((place, started)) = self.advance_issuer(host, now) {
                        return Next::Start(place, started);
                    }
                }
            }
        }
        Next::Wait(self.timers.first().map(|(at, _)| *at))
    }

    /// Ends a running request. Returns the pause, if that opens a circuit breaker.
    pub(crate) fn finish(
        &mut self,
        started: &Started,
        outcome: Outcome,
        now: Instant,
    ) -> Option<Duration> {
        let Started { host, request, .. } = started;
        if let Some(source) = request.risked_source()
            && let Some(guard) = self.guards.get_mut(&source)
        {
            guard.finish(request, outcome, read(self.losses_clock, now));
            if !guard.is_in_use() {
                self.guards.remove(&source);
            }
        }

        let issuer = self.issuer(host);
        issuer.finish(request, started.began_at, outcome, now);
        let outcome = match outcome {
            Outcome::Throttled if issuer.is_near_limit(request, now) => Outcome::Abandoned,
            other => other,
        };
        let pause = issuer
            .breakers
            .finish(request, &started.probed, outcome, now);

        let apps = issuer.apps_with_new_room().cloned();
        let apps = Vec::from_iter(apps.map(|app| Gate::Group(host.clone(), Group::App(app))));
        self.check_lines(gates(host, request).chain(apps));
        self.due.insert(Check::Issuer(host.clone()));
        pause
    }

    /// Allows the next probe of a request's circuit breakers now.
    pub(crate) fn expedite(&mut self, host: &Host, request: &Request, now: Instant) {
        self.issuer(host).breakers.expedite(request, now);
        self.check_lines(gates(host, request));
    }

    /// Replaces the evidence of all guards.
    pub(crate) fn note_losses(
        &mut self,
        mut losses: BTreeMap<GrantSource, Losses>,
        cluster_time: UnixMs,
        now: Instant,
    ) {
        self.losses_clock = (cluster_time, now);
        for source in losses.keys() {
            self.guards.entry(*source).or_default();
        }

        let mut changed = Vec::new();
        self.guards.retain(|source, guard| {
            if guard.set_losses(losses.remove(source).unwrap_or_default()) {
                changed.push(Gate::Grants(*source));
            }
            guard.is_in_use()
        });
        self.check_lines(changed);
    }

    /// What would hold back a request that joined now, apart from those that are ahead of it.
    pub(crate) fn blocked(&self, host: &Host, request: &Request, now: Instant) -> Option<Hold> {
        let at_gate = gates(host, request).find_map(|gate| self.hold(&gate, request, now, now));
        at_gate.or_else(|| self.issuers.get(host)?.hold(request.class(), now))
    }

    /// Whether one gate is closed for a request.
    fn hold(
        &self,
        gate: &Gate,
        request: &Request,
        joined_at: Instant,
        now: Instant,
    ) -> Option<Hold> {
        let (issuer, group) = match gate {
            Gate::Grants(source) => {
                let (guard, time) = (self.guards.get(source)?, read(self.losses_clock, now));
                return guard.hold(request, self.limits.background_slots, time);
            }
            Gate::Group(host, group) => (self.issuers.get(host)?, group),
        };
        if let Some(hold) = issuer.breakers.hold(request, group, now) {
            return Some(hold);
        }

        let are_others_waiting = || {
            let first = self.lines.get(gate).and_then(|lines| lines.keys().next());
            first.is_some_and(|kind| !kind.is_suspect)
        };
        if request.leaves_probes_to_others()
            && now - joined_at < YIELD_MAX
            && issuer.breakers.has_other_probes(group, are_others_waiting)
        {
            return Hold::for_duration(Blocked::IssuerFails, CHECK_INTERVAL);
        }

        match group {
            Group::App(app) if !request.is_direct => issuer.hold_app(app, now),
            Group::App(_) | Group::Workspace(_) | Group::Issuer => None,
        }
    }

    fn closed_gate(&self, waiter: &Waiter, now: Instant) -> Option<Gate> {
        let (request, joined_at) = (&waiter.request, waiter.joined_at);
        gates(&waiter.host, request).find(|gate| self.hold(gate, request, joined_at, now).is_some())
    }

    /// Moves the head of a line on, if its gate is open.
    fn advance_line(&mut self, gate: Gate, kind: Kind, now: Instant) {
        let Some(line) = self.lines.get(&gate).and_then(|lines| lines.get(&kind)) else {
            return;
        };
        let is_from_behind = match &gate {
            Gate::Group(host, group) => self.issuers.get(host).is_some_and(|issuer| {
                let scope = (group.clone(), kind.is_suspect);
                issuer.breakers.probes_from_behind(&scope)
            }),
            Gate::Grants(_) => false,
        };
        let head = if is_from_behind {
            line.last().copied()
        } else {
            most_urgent(line, self.readers_clock.map(|clock| read(clock, now)))
        };
        let Some((place, waiter)) = head.and_then(|head| self.waiters.get_key_value(&head)) else {
            return;
        };

        let check = Check::Line(gate.clone(), kind.clone());
        if let Some(hold) = self.hold(&gate, &waiter.request, waiter.joined_at, now) {
            return self.check_at(check, hold.wait.map(|wait| now + wait));
        }

        // A narrower gate may not concern the rest of the line. Any other wait does, and moving
        // them all would make each decision cost as much as the line is long.
        let place = *place;
        let is_alone = self
            .closed_gate(waiter, now)
            .is_some_and(|next| next > gate);
        let Some(mut waiter) = self.take(place) else {
            return;
        };
        if is_alone {
            self.due.insert(check);
        } else {
            waiter.head_of = Some((gate, kind));
            self.check_at(check, Some(now + CHECK_INTERVAL));
        }
        self.put(place, waiter, now);
    }

    /// Starts the request whose turn it is, or moves it to a gate that has closed since it came.
    fn advance_issuer(&mut self, host: Host, now: Instant) -> Option<(Place, Started)> {
        let cluster_time = self.readers_clock.map(|clock| read(clock, now));
        let head = self.issuers.get_mut(&host)?.head(now, cluster_time);
        let check = Check::Issuer(host);
        let place = match head {
            Ok(place) => place,
            Err(at) => {
                self.check_at(check, at);
                return None;
            }
        };

        self.due.insert(check);
        let waiter = self.take(place)?;
        if self.closed_gate(&waiter, now).is_some() {
            self.put(place, waiter, now);
            return None;
        }

        let Waiter { host, request, .. } = *waiter;
        if let Some(source) = request.risked_source() {
            self.guards.entry(source).or_default().start(&request);
        }
        let issuer = self.issuer(&host);
        issuer.start(&request, now);
        let started = Started {
            probed: issuer.breakers.enter(&request, now),
            began_at: now,
            host,
            request,
        };
        Some((place, started))
    }

    /// Puts a request in the line of its first closed gate, or else in its issuer's queue.
    fn put(&mut self, place: Place, mut waiter: Box<Waiter>, now: Instant) {
        let request = &waiter.request;
        if let Some(gate) = self.closed_gate(&waiter, now) {
            let kind = Kind::for_request(request);
            let lines = self.lines.entry(gate.clone()).or_default();
            lines.entry(kind.clone()).or_default().insert(place);
            self.due.insert(Check::Line(gate.clone(), kind));
            waiter.gate = Some(gate);
        } else {
            let queue = self.issuer(&waiter.host).queue(request.class());
            queue.insert(request.workspace(), place);
            self.due.insert(Check::Issuer(waiter.host.clone()));
        }
        self.waiters.insert(place, waiter);
    }

    /// Takes a request out of its line or queue.
    fn take(&mut self, place: Place) -> Option<Box<Waiter>> {
        let mut waiter = self.waiters.remove(&place)?;
        if let Some((gate, kind)) = waiter.head_of.take() {
            self.due.insert(Check::Line(gate, kind));
        }

        let request = &waiter.request;
        let Some(gate) = waiter.gate.take() else {
            let queue = self.issuer(&waiter.host).queue(request.class());
            queue.remove(request.workspace(), place);
            return Some(waiter);
        };
        let kind = Kind::for_request(request);
        let lines = self.lines.get_mut(&gate)?;
        let line = lines.get_mut(&kind)?;
        line.remove(&place);
        if line.is_empty() {
            lines.remove(&kind);
        }
        if lines.is_empty() {
            self.lines.remove(&gate);
        }
        Some(waiter)
    }

    fn check_lines(&mut self, gates: impl IntoIterator<Item = Gate>) {
        for gate in gates {
            let kinds = self.lines.get(&gate).into_iter().flat_map(BTreeMap::keys);
            let checks = kinds.map(|kind| Check::Line(gate.clone(), kind.clone()));
            self.due.extend(checks);
        }
    }

    /// Replaces the timer of a check.
    fn check_at(&mut self, check: Check, at: Option<Instant>) {
        if let Some(former) = self.timer_of.remove(&check) {
            self.timers.remove(&(former, check.clone()));
        }
        if let Some(at) = at {
            self.timer_of.insert(check.clone(), at);
            self.timers.insert((at, check));
        }
    }
}

#[cfg(test)]
mod tests;

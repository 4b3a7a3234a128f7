//! Builds short histories by hand, so that the unit tests of each check can show that it accepts a
//! good history and finds a bad one.
//!
//! `history.rs` describes the events.

use evermint_issuer::{End, Record};

use super::seen::{Seen, ms};
use super::{Check, Violation};
use crate::history::{
    Answer, AuditedMint, Call, Event, Issuer, Line, Phase, Place, ReadMode, Run, Schedule, Served,
};

/// Wall clock time at which every test history begins, in milliseconds.
const START_MS: u64 = 1_000_000;

/// A history that is being built. Times are in milliseconds.
#[derive(Clone, Default)]
pub(super) struct HistoryBuilder {
    lines: Vec<Line>,
    /// This and the next four fields are the last numbers that were given out.
    calls: u64,
    contents: u64,
    faults: u64,
    requests: u64,
    positions: u64,
    clock_ahead_ms: u64,
}

impl HistoryBuilder {
    /// A run of three replicas with the usual settings.
    pub(super) fn begin() -> Self {
        Self::default().note(
            0,
            Event::Run(Run {
                replicas: 3,
                ticket_ttl_ms: 4_000,
                ticket_margin_ms: 1_000,
                doubt_wait_ms: 2_000,
                max_staleness_ms: 20_000,
                access_ttl_ms: 45_000,
                ..Run::default()
            }),
        )
    }

    pub(super) fn note(mut self, at_ms: u64, event: Event) -> Self {
        self.lines.push(Line {
            at: ms(at_ms),
            unix_ms: START_MS + at_ms,
            event,
        });
        self
    }

    pub(super) fn phase(self, at: u64, phase: Phase) -> Self {
        self.note(at, Event::Phase { phase })
    }

    /// Adds a call by an operator of its own. `end` gets the call's number, and returns the time
    /// and the event of its outcome, if it has one.
    fn call(self, from: u64, what: Call, end: impl FnOnce(u64) -> Option<(u64, Event)>) -> Self {
        let caller = format!("operator-{}", self.calls + 1);
        self.call_by(caller, from, what, end)
    }

    fn call_by(
        mut self,
        caller: String,
        from: u64,
        what: Call,
        end: impl FnOnce(u64) -> Option<(u64, Event)>,
    ) -> Self {
        self.calls += 1;
        let call = self.calls;
        let this = self.note(from, Event::Invoke { call, caller, what });
        match end(call) {
            Some((at, event)) => this.note(at, event),
            None => this,
        }
    }

    /// Adds an acknowledged write.
    pub(super) fn ok(self, (from, to): (u64, u64), what: Call) -> Self {
        let answer = Answer::Written { position: 1 };
        self.answered((from, to), what, answer)
    }

    /// Adds an acknowledged call of a given operator.
    pub(super) fn ok_by(self, caller: &str, (from, to): (u64, u64), what: Call) -> Self {
        self.call_by(caller.to_owned(), from, what, |call| {
            let (replica, answer) = (0, Answer::Written { position: 1 });
            let ok = Event::Ok {
                call,
                replica,
                answer,
            };
            Some((to, ok))
        })
    }

    pub(super) fn answered(self, (from, to): (u64, u64), what: Call, answer: Answer) -> Self {
        self.call(from, what, |call| {
            let replica = 0;
            Some((
                to,
                Event::Ok {
                    call,
                    replica,
                    answer,
                },
            ))
        })
    }

    pub(super) fn refused(self, (from, to): (u64, u64), what: Call) -> Self {
        self.call(from, what, |call| {
            let why = String::new();
            Some((to, Event::Fail { call, why }))
        })
    }

    /// Adds a call whose outcome is unknown.
    pub(super) fn unknown(self, from: u64, what: Call) -> Self {
        self.call(from, what, |call| {
            let why = String::new();
            Some((from + 1, Event::Info { call, why }))
        })
    }

    /// Adds a fault that takes effect immediately.
    pub(super) fn fault(
        mut self,
        (from, to): (u64, u64),
        family: &str,
        name: &str,
        replicas: &[Place],
    ) -> Self {
        self.faults += 1;
        let fault = self.faults;
        let begins = Event::FaultBegins {
            fault,
            family: family.to_owned(),
            name: name.to_owned(),
            replicas: replicas.to_vec(),
            detail: String::new(),
        };
        let evidence = String::new();
        self.note(from, begins)
            .note(from, Event::FaultTookEffect { fault, evidence })
            .note(to, Event::FaultEnds { fault })
    }

    /// Gives all faults so far this detail.
    pub(super) fn with_fault_detail(mut self, client: &str) -> Self {
        for line in &mut self.lines {
            if let Event::FaultBegins { detail, .. } = &mut line.event {
                client.clone_into(detail);
            }
        }
        self
    }

    pub(super) fn with_schedule(mut self, schedule: Schedule) -> Self {
        if let Event::Run(run) = &mut self.lines[0].event {
            run.schedule = schedule;
        }
        self
    }

    /// Turns all reads so far into messages on streams.
    pub(super) fn on_streams(mut self) -> Self {
        for line in &mut self.lines {
            if let Event::Read { way, .. } = &mut line.event {
                *way = ReadMode::Watching;
            }
        }
        self
    }

    /// Adds a successful token request of `client` that presents `presented` and receives `issued`.
    pub(super) fn mint(self, times: (u64, u64), client: &str, tokens: (&str, &str)) -> Self {
        let (presented, issued) = tokens;
        self.request(times, client, |record| {
            record.presented = Some(presented.to_owned());
            record.issued = Some(issued.to_owned());
            record.access = Some(format!("access-{issued}"));
            record.status = Some(200);
        })
    }

    /// Adds a token request of `client` at the strict issuer. `more` fills in the issuer's record.
    pub(super) fn request(
        mut self,
        (arrived, ended): (u64, u64),
        client: &str,
        more: impl FnOnce(&mut Record),
    ) -> Self {
        self.requests += 1;
        let mut record = Record {
            seq: self.requests,
            client: Some(client.to_owned()),
            end: Some(End::Answered),
            ..Record::default()
        };
        more(&mut record);
        let event = Event::Mint {
            issuer: Issuer::Strict,
            arrived: ms(arrived),
            served: (record.fault.is_none() && record.status.is_some()).then(|| ms(arrived)),
            ended: Some(ms(ended)),
            record: Box::new(record),
        };
        self.note(ended, event)
    }

    /// Records that `client` mints for `provider`.
    pub(super) fn configured(self, provider: &str, client: &str) -> Self {
        let what = Call::ConfigureRefresh {
            provider: provider.to_owned(),
            key: "K".to_owned(),
            client: client.to_owned(),
        };
        self.ok((1, 2), what)
    }

    /// Adds an audited mint: its ticket, when that was granted and settled, the result, and the
    /// generation.
    pub(super) fn audited(
        mut self,
        provider: &str,
        ticket: &str,
        (granted, at): (u64, u64),
        end: &str,
        generation: u64,
    ) -> Self {
        self.positions += 1;
        let audited = AuditedMint {
            position: self.positions,
            at_ms: START_MS + at,
            clock_ahead_ms: self.clock_ahead_ms,
            provider: provider.to_owned(),
            provider_id: format!("id-of-{provider}"),
            key: "K".to_owned(),
            ticket: ticket.to_owned(),
            replica: 1,
            granted_at_ms: START_MS + granted,
            end: end.to_owned(),
            generation,
            unrecorded: 0,
        };
        self.note(90_000, Event::Audit(audited))
    }

    /// Corrects the cluster clock for the following audited mints.
    pub(super) fn clock_ahead(mut self, ms: u64) -> Self {
        self.clock_ahead_ms = ms;
        self
    }

    /// Marks the audit trail as complete.
    pub(super) fn with_complete_audit_trail(self) -> Self {
        let event = Event::AuditEnds {
            records: self.positions,
            complete: true,
        };
        self.note(90_000, event)
    }

    /// Adds a read of `reader` at `replica`. `after` is the newest version of the sandbox's tokens
    /// that the reader had before, and `generation` is the one that it gets.
    pub(super) fn read(
        mut self,
        reader: &str,
        (asked, answered): (u64, u64),
        replica: Place,
        (after, generation): (u64, u64),
        staleness_ms: u64,
        credentials: Vec<Served>,
    ) -> Self {
        self.contents += 1;
        let content = self.contents;
        self.note(
            answered,
            Event::Content {
                content,
                credentials,
            },
        )
        .note(
            answered,
            Event::Read {
                sandbox: "s".to_owned(),
                reader: reader.to_owned(),
                way: ReadMode::Polling,
                asked: ms(asked),
                replica: Some(replica),
                generation,
                after,
                staleness_ms: Some(staleness_ms),
                content: Some(content),
            },
        )
    }

    /// Returns the violations that `check` finds.
    pub(super) fn found(&self, check: Check) -> Vec<Violation> {
        check(&Seen::index(&self.lines))
    }

    /// Asserts that `check` finds no violation.
    #[track_caller]
    pub(super) fn is_good(&self, check: Check) {
        assert_eq!(self.found(check), []);
    }

    /// Asserts that `check` finds exactly one violation, whose text contains `says`.
    #[track_caller]
    pub(super) fn is_bad(&self, check: Check, says: &str) {
        let found = self.found(check);
        assert!(
            found.len() == 1 && found[0].what.contains(says),
            "{says}: {found:?}"
        );
    }
}

/// Returns a credential with a value, as part of a bundle.
pub(super) fn served(provider: &str, generation: u64, token: &str) -> Served {
    Served {
        provider: provider.to_owned(),
        key: "K".to_owned(),
        generation,
        token: Some(token.to_owned()),
        expires_at_ms: None,
        unavailable: String::new(),
    }
}

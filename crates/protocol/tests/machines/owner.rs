//! Scripts of events for the mint cycle, with the expected actions.

use std::time::Duration;

use evermint_core::command::{
    Answer, Command, ConfigureRefresh, DeleteProvider, FailMint, ReplaceGrant,
};
use evermint_core::credential::{Phase, RefreshConfig, Verdict};
use evermint_core::id::TicketId;
use evermint_core::mint::FailureClass;
use evermint_core::port::ProposeError;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{Clocks, MonoMs, UnixMs};
use evermint_core::version::FEATURE_LEVEL;
use evermint_protocol::journal::{JournalEntry, Progress};
use evermint_protocol::owner::{
    Action, COMMIT_BACKOFF_MAX, Event, Facts, JournalFailed, MintTask, Now, Owner, RECOVERY_GRACE,
};

use crate::support::{ME, OTHER, World, failure, minted, sealed, token};

/// One state machine with a simulated environment.
struct Bench {
    world: World,
    /// The applied state of the owner's replica: the newest one unless it lags.
    lagging: Option<Facts>,
    owner: Owner,
    clocks: Clocks,
    contact_duration: Duration,
    is_admitted: bool,
    /// How far the owner's cluster clock is ahead of the leader's, which is `world.clock`.
    lead: Option<Duration>,
    tickets: u128,
    proposed: Vec<Command>,
    task: Option<MintTask>,
    wake: Option<MonoMs>,
}

impl Bench {
    fn new() -> Self {
        let mut world = World::new();
        world.assign(ME);
        Self::with_world(world, None)
    }

    fn with_world(world: World, journal: Option<JournalEntry>) -> Self {
        Self {
            world,
            lagging: None,
            owner: Owner::new(token(), ME, journal),
            clocks: Clocks {
                mono: MonoMs(5_000),
                boot: MonoMs(9_000),
                wall: UnixMs(1_000_000),
            },
            contact_duration: Duration::from_secs(3_600),
            is_admitted: true,
            lead: None,
            tickets: 100,
            proposed: Vec::new(),
            task: None,
            wake: None,
        }
    }

    fn facts(&self) -> Facts {
        let newest = Facts::from_state(&self.world.state, &token(), ME);
        self.lagging.clone().unwrap_or(newest)
    }

    fn wait(&mut self, ms: u64) {
        let d = Duration::from_millis(ms);
        self.clocks.mono = self.clocks.mono + d;
        self.clocks.boot = self.clocks.boot + d;
        self.clocks.wall = self.clocks.wall + d;
        self.world.clock = self.world.clock + d;
    }

    /// Advances the time to the timer, which must be set.
    #[track_caller]
    fn sleep(&mut self) -> Vec<&'static str> {
        let wake = self.wake.expect("a timer is set");
        self.wait(wake.0.saturating_sub(self.clocks.mono.0));
        self.step(Event::Woken)
    }

    /// Runs one step and returns the actions without the timer, as short texts.
    fn step(&mut self, event: Event) -> Vec<&'static str> {
        let now = Now {
            clocks: self.clocks,
            cluster: self.world.clock + self.lead.unwrap_or_default(),
            contact_duration: self.contact_duration,
        };
        let mut facts = self.facts();
        facts.is_admitted = self.is_admitted;
        facts.max_clock_lead = self.lead;
        let tickets = &mut self.tickets;
        let actions = self.owner.step(event, now, &facts, || {
            *tickets += 1;
            TicketId(*tickets)
        });
        let mut said = Vec::new();
        for action in actions {
            said.push(match action {
                Action::Propose(command) => {
                    let name = command.name();
                    self.proposed.push(command);
                    name
                }
                Action::Journal(entry) => match entry.progress {
                    Progress::Sending => "journal sending",
                    Progress::Response(_) => "journal response",
                },
                Action::Forget(_) => "forget",
                Action::Mint(task) => {
                    self.task = Some(task);
                    "mint"
                }
                Action::AbortMint => "abort",
                Action::WakeAt(at) => {
                    self.wake = Some(at);
                    continue;
                }
            });
        }
        said
    }

    /// Applies the newest proposal.
    fn apply(&mut self) -> Answer {
        let command = self
            .proposed
            .last()
            .expect("something was proposed")
            .clone();
        self.world.propose(command)
    }

    /// Applies the newest proposal and reports its result.
    fn answer(&mut self) -> Vec<&'static str> {
        let answer = self.apply();
        self.step(Event::Proposed(Ok(answer)))
    }

    fn unknown(&mut self) -> Vec<&'static str> {
        let lost = ProposeError::Unknown("the answer was lost".to_owned());
        self.step(Event::Proposed(Err(lost)))
    }

    fn unavailable(&mut self) -> Vec<&'static str> {
        let nobody = ProposeError::Unavailable("no leader".to_owned());
        self.step(Event::Proposed(Err(nobody)))
    }

    fn written(&mut self) -> Vec<&'static str> {
        self.step(Event::Journalled(Ok(())))
    }

    fn disk_full(&mut self) -> Vec<&'static str> {
        self.step(Event::Journalled(Err(JournalFailed)))
    }

    /// Runs until the request to the issuer.
    #[track_caller]
    fn minting() -> Self {
        let mut bench = Self::new();
        assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
        assert_eq!(bench.answer(), ["journal sending"]);
        assert_eq!(bench.written(), ["mint"]);
        bench
    }

    fn phase(&self) -> Phase {
        self.world.token().phase
    }
}

#[test]
fn a_due_credential_is_minted_in_order() {
    let mut bench = Bench::minting();
    assert_eq!(
        bench.step(Event::Minted(Ok(minted("a")))),
        ["journal response"]
    );
    assert_eq!(bench.written(), ["commit-mint"]);
    assert_eq!(bench.answer(), ["forget"]);
    assert_eq!(bench.world.token().generation.0, 1);
    // The mint is due again.
    assert_eq!(bench.sleep(), ["grant-ticket"]);
}

#[test]
fn a_ticket_whose_journal_entry_hangs_is_abandoned_without_a_doubt() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    assert_eq!(bench.answer(), ["journal sending"]);
    assert_eq!(bench.sleep(), ["abandon-ticket"]);
    assert_eq!(bench.answer(), [""; 0], "no ticket while the disk hangs");
    assert_eq!(bench.phase(), Phase::Idle);
    bench.wait(60_000);
    assert_eq!(bench.written(), ["forget", "grant-ticket"]);
    // The disk is known to be slow, and no other replica has taken the shard.
    assert_eq!(bench.answer(), ["journal sending"]);
    bench.wait(5_000);
    assert_eq!(bench.step(Event::Woken), [""; 0]);
    assert_eq!(bench.written(), ["mint"]);
}

#[test]
fn a_response_whose_journal_entry_hangs_is_committed() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    assert_eq!(bench.sleep(), ["commit-mint"]);
    assert_eq!(bench.answer(), [""; 0]);
    assert_eq!(bench.world.token().generation.0, 1);
    bench.world.assign(OTHER);
    assert!(!bench.owner.is_done(&bench.facts()));
    assert_eq!(bench.written(), ["forget"]);
    assert!(bench.owner.is_done(&bench.facts()));
}

#[test]
fn nothing_is_asked_for_before_it_is_due() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    bench.written();
    bench.answer();
    bench.wait(1_000_000);
    assert_eq!(bench.step(Event::Woken), [""; 0]);
    assert!(bench.wake.is_some_and(|at| at > bench.clocks.mono));
}

#[test]
fn a_ticket_is_asked_for_when_the_issuer_admits_a_request() {
    let mut bench = Bench::new();
    bench.is_admitted = false;
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    assert!(bench.owner.needs_admission());
    assert_eq!(bench.wake, None, "there is nothing to do until then");
    // A shard that is lost meanwhile.
    bench.world.assign(OTHER);
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    assert!(!bench.owner.needs_admission() && bench.owner.is_done(&bench.facts()));
    bench.world.assign(ME);
    assert_eq!(bench.step(Event::Changed), [""; 0]);

    // The wait takes none of the budget.
    bench.wait(3_600_000);
    bench.is_admitted = true;
    assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
    assert!(bench.owner.needs_admission());
    assert_eq!(bench.answer(), ["journal sending"]);
    assert!(bench.owner.needs_admission());
    assert_eq!(bench.written(), ["mint"]);
    assert!(!bench.owner.needs_admission(), "the mint has it");
}

#[test]
fn nothing_is_asked_for_a_shard_owned_elsewhere() {
    let mut world = World::new();
    world.assign(OTHER);
    let mut bench = Bench::with_world(world, None);
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    assert!(bench.owner.is_done(&bench.facts()));
    bench.world.assign(ME);
    assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
}

#[test]
fn the_budget_starts_before_the_ticket_is_asked_for() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    let answer = bench.apply();
    bench.wait(50_000);
    assert_eq!(
        bench.step(Event::Proposed(Ok(answer))),
        ["abandon-ticket"],
        "the ticket of 60 s is granted, but the 50 s of its budget are over"
    );
    bench.answer();
    assert_eq!(bench.phase(), Phase::Idle);
}

#[test]
fn nothing_is_sent_once_the_deadline_has_passed_on_any_clock() {
    type Shift = fn(&mut Clocks);
    let shifts: [(&str, Shift); 3] = [
        ("monotonic", |c| c.mono = c.mono + Duration::from_secs(50)),
        ("suspended", |c| c.boot = c.boot + Duration::from_secs(50)),
        ("stepped", |c| c.wall = c.wall + Duration::from_secs(50)),
    ];
    for (what, shift) in shifts {
        let mut bench = Bench::new();
        bench.step(Event::Changed);
        bench.answer();
        shift(&mut bench.clocks);
        assert_eq!(bench.written(), ["abandon-ticket"], "{what}");
    }
}

#[test]
fn nothing_is_sent_with_too_little_time_for_the_answer() {
    // With a strict issuer, a late response would lose the token, so the ticket is abandoned and a
    // new one requested.
    for (what, wait, then) in [
        ("half of the budget is left", 25_000, "mint"),
        ("less than half", 25_001, "abandon-ticket"),
    ] {
        let mut bench = Bench::new();
        bench.step(Event::Changed);
        bench.answer();
        bench.wait(wait);
        assert_eq!(bench.written(), [then], "{what}");
    }
}

#[test]
fn nothing_is_sent_unless_the_journal_says_so_first() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    assert_eq!(bench.answer(), ["journal sending"]);
    assert_eq!(bench.disk_full(), ["abandon-ticket"]);
    assert_eq!(bench.answer(), ["forget"]);
    // After a disk error, the retry waits for the backoff.
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    assert_eq!(bench.sleep(), ["grant-ticket"]);
}

#[test]
fn a_disk_that_stays_full_is_tried_ever_more_rarely() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    let mut backoffs = Vec::new();
    for _ in 0..10 {
        bench.answer();
        bench.disk_full();
        bench.answer();
        let before = bench.clocks.mono;
        assert_eq!(bench.sleep(), ["grant-ticket"]);
        backoffs.push(bench.clocks.mono.since(before).as_millis());
    }
    assert!((100..=200).contains(&backoffs[0]), "{backoffs:?}");
    assert!((15_000..=30_000).contains(&backoffs[9]), "{backoffs:?}");
}

#[test]
fn a_grant_without_a_known_outcome_is_asked_for_again() {
    for applied in [false, true] {
        let mut bench = Bench::new();
        bench.step(Event::Changed);
        let facts = bench.facts();
        if applied {
            bench.apply();
        }
        // The replica itself lags, so only a repeated proposal can tell.
        bench.lagging = Some(facts);
        assert_eq!(bench.unknown(), [""; 0]);
        assert_eq!(bench.sleep(), ["grant-ticket"]);
        assert_eq!(bench.proposed[0], bench.proposed[1], "the same ticket");
        bench.lagging = None;
        assert_eq!(bench.answer(), ["journal sending"], "applied: {applied}");
        assert_eq!(bench.world.token().attempt.0, 1);
    }
}

#[test]
fn a_grant_that_shows_up_in_the_state_is_used() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    bench.unknown();
    bench.apply();
    assert_eq!(bench.step(Event::Changed), ["journal sending"]);
}

#[test]
fn a_grant_that_shows_up_after_it_was_given_up_is_abandoned() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    let late = bench.proposed[0].clone();
    bench.unavailable();
    bench.world.done(late);
    assert_eq!(bench.step(Event::Changed), [""; 0], "not in the backoff");
    assert_eq!(bench.sleep(), ["abandon-ticket"]);
    assert_eq!(bench.answer(), ["grant-ticket"], "a ticket of its own");
    assert_eq!(bench.phase(), Phase::Idle);
}

#[test]
fn a_refused_grant_is_not_tried_again_at_once() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    bench.lagging = Some(bench.facts());
    bench.world.assign(OTHER);
    assert_eq!(bench.answer(), [""; 0]);
    assert_eq!(bench.sleep(), [""; 0], "the replica is behind the refusal");
    bench.lagging = None;
    assert_eq!(
        bench.sleep(),
        [""; 0],
        "now it knows that it lost the shard"
    );
    assert!(bench.owner.is_done(&bench.facts()));
}

#[test]
fn an_answer_is_committed_even_if_the_disk_fails_after_it() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    assert_eq!(bench.disk_full(), ["commit-mint"]);
    bench.answer();
    assert_eq!(bench.world.token().generation.0, 1);
}

#[test]
fn a_commit_is_proposed_until_it_lands_and_the_request_is_never_repeated() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    bench.written();
    for _ in 0..20 {
        assert_eq!(bench.unavailable(), [""; 0]);
        let before = bench.clocks.mono;
        assert_eq!(bench.sleep(), ["commit-mint"]);
        assert!(bench.clocks.mono.since(before) <= COMMIT_BACKOFF_MAX);
        assert_eq!(bench.unknown(), [""; 0]);
        assert_eq!(bench.sleep(), ["commit-mint"]);
    }
    assert_eq!(bench.answer(), ["forget"]);
    assert_eq!(bench.world.token().generation.0, 1);
}

#[test]
fn a_commit_whose_answer_was_lost_is_seen_in_the_state() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    bench.written();
    bench.apply();
    assert_eq!(bench.unknown(), [""; 0]);
    assert_eq!(bench.step(Event::Changed), ["forget"]);
}

#[test]
fn a_result_comes_in_time_while_its_ticket_is_in_doubt() {
    let mut bench = Bench::minting();
    bench.world.expire(101);
    assert!(matches!(bench.phase(), Phase::InDoubt(_)));
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    bench.step(Event::Minted(Ok(minted("a"))));
    bench.written();
    bench.answer();
    assert_eq!(bench.world.token().generation.0, 1);
    assert_eq!(bench.phase(), Phase::Idle);
}

#[test]
fn a_lost_answer_keeps_its_journal_entry_until_the_doubt_is_over() {
    let mut bench = Bench::minting();
    let unclear = failure(FailureClass::Unclear);
    assert_eq!(bench.step(Event::Minted(Err(unclear))), ["fail-mint"]);
    assert_eq!(
        bench.answer(),
        [""; 0],
        "a ticket in doubt is not forgotten"
    );
    assert!(matches!(bench.phase(), Phase::InDoubt(_)));
    // The doubt ends with the next ticket.
    assert_eq!(bench.sleep(), ["grant-ticket"]);
    assert_eq!(bench.answer(), ["journal sending"]);
}

#[test]
fn a_doubt_is_not_ended_at_the_moment_in_which_a_majority_is_back() {
    // The response may be in the journal of another replica.
    let mut world = World::new();
    world.assign(OTHER);
    world.grant(7);
    world.expire(7);
    world.assign(ME);
    let mut bench = Bench::with_world(world, None);
    bench.step(Event::Changed);
    assert!(matches!(bench.phase(), Phase::InDoubt(_)));
    bench.contact_duration = Duration::ZERO;
    assert_eq!(bench.sleep(), [""; 0], "out of touch when its time comes");
    bench.contact_duration = RECOVERY_GRACE - Duration::from_millis(70);
    assert_eq!(
        bench.sleep(),
        [""; 0],
        "others may yet hand in what they have"
    );
    bench.contact_duration = RECOVERY_GRACE;
    let since = bench.clocks.mono;
    assert_eq!(bench.sleep(), ["grant-ticket"]);
    assert_eq!(bench.clocks.mono.since(since), Duration::from_millis(70));
}

#[test]
fn a_response_that_is_in_no_journal_is_waited_for_only_below_level_3() {
    for (level, done) in [(FEATURE_LEVEL, vec!["grant-ticket"]), (2, vec![])] {
        let mut world = World::at_level(level);
        world.assign(OTHER);
        world.grant(7);
        world.done(Command::FailMint(FailMint {
            credential: token(),
            ticket: TicketId(7),
            failure: failure(FailureClass::Unclear),
        }));
        world.assign(ME);
        let mut bench = Bench::with_world(world, None);
        bench.contact_duration = Duration::ZERO;
        bench.wait(600_000);

        assert_eq!(bench.step(Event::Changed), done, "level {level}");
    }
}

#[test]
fn a_mint_that_is_not_in_doubt_does_not_wait() {
    let mut bench = Bench::new();
    bench.contact_duration = Duration::ZERO;
    assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
}

#[test]
fn a_failure_is_told_and_its_backoff_followed() {
    let mut bench = Bench::minting();
    let transient = failure(FailureClass::Transient);
    assert_eq!(bench.step(Event::Minted(Err(transient))), ["fail-mint"]);
    assert_eq!(bench.answer(), ["forget"]);
    assert_eq!(bench.sleep(), ["grant-ticket"]);
}

#[test]
fn a_final_failure_stops_the_machine() {
    let mut bench = Bench::minting();
    bench.wake = None;
    bench.step(Event::Minted(Err(failure(FailureClass::GrantRefused))));
    bench.answer();
    assert_eq!(
        bench.world.token().verdict(bench.world.clock),
        Verdict::NeedsReauthorization
    );
    assert_eq!(bench.wake, None);
}

#[test]
fn a_replica_that_loses_the_shard_finishes_what_is_in_flight() {
    let mut bench = Bench::minting();
    bench.world.assign(OTHER);
    assert_eq!(bench.step(Event::Changed), [""; 0]);
    assert!(!bench.owner.is_done(&bench.facts()));
    bench.step(Event::Minted(Ok(minted("a"))));
    bench.written();
    bench.answer();
    assert_eq!(bench.world.token().generation.0, 1);
    assert!(bench.owner.is_done(&bench.facts()));
    bench.wait(4_000_000);
    assert_eq!(bench.step(Event::Woken), [""; 0], "and starts nothing new");
}

#[test]
fn a_reconfiguration_cuts_the_mint_short_and_frees_the_ticket() {
    let mut bench = Bench::minting();
    bench.world.configure();
    assert_eq!(bench.step(Event::Changed), ["abort"]);
    assert_eq!(bench.step(Event::Changed), [""; 0], "once");
    let unclear = failure(FailureClass::Unclear);
    assert_eq!(bench.step(Event::Minted(Err(unclear))), ["fail-mint"]);
    bench.answer();
    assert_eq!(bench.phase(), Phase::Idle);
    // The ticket is void; the new configuration is minted after a short backoff.
    assert_eq!(bench.sleep(), ["grant-ticket"]);
}

#[test]
fn a_reconfiguration_before_the_request_sends_nothing() {
    let mut bench = Bench::new();
    bench.step(Event::Changed);
    bench.answer();
    bench.world.configure();
    assert_eq!(bench.written(), ["abandon-ticket"]);
}

#[test]
fn a_credential_that_is_deleted_meanwhile_ends_the_cycle() {
    let mut bench = Bench::minting();
    bench.world.done(Command::DeleteProvider(DeleteProvider {
        id: token().provider,
    }));
    assert_eq!(bench.step(Event::Changed), ["abort"]);
    assert_eq!(
        bench.step(Event::Minted(Ok(minted("a")))),
        ["journal response"]
    );
    assert_eq!(bench.written(), ["commit-mint"]);
    assert_eq!(bench.answer(), ["forget"]);
    assert!(bench.owner.is_done(&bench.facts()));
}

#[test]
fn a_new_machine_starts_from_what_the_journal_says() {
    let entry = |progress| JournalEntry {
        credential: token(),
        ticket: TicketId(7),
        granted: evermint_core::id::Position(1),
        progress,
    };
    for (what, journal, done) in [
        ("nothing was sent", None, vec!["abandon-ticket"]),
        (
            "the outcome is unknown",
            Some(entry(Progress::Sending)),
            vec![],
        ),
        (
            "the answer is here",
            Some(entry(Progress::Response(minted("a")))),
            vec!["commit-mint"],
        ),
    ] {
        for (level, doubt) in [
            (FEATURE_LEVEL, false),
            (FEATURE_LEVEL, true),
            (2, false),
            (2, true),
        ] {
            let mut world = World::at_level(level);
            world.assign(ME);
            world.grant(7);
            if doubt {
                world.expire(7);
            }
            let mut bench = Bench::with_world(world, journal.clone());

            // From level 3 on, the cluster is told not to wait for this journal.
            let reports_loss = done.is_empty() && doubt && level == FEATURE_LEVEL;
            let done = if reports_loss {
                vec!["fail-mint"]
            } else {
                done.clone()
            };
            assert_eq!(
                bench.step(Event::Changed),
                done,
                "{what}, doubt: {doubt}, level {level}"
            );
        }
    }
}

#[test]
fn an_owner_whose_clock_is_ahead_of_the_leader_mints_once() {
    let mut bench = Bench::new();
    // The clock is days ahead of the stamps, more than the whole lifetime.
    let lead = Duration::from_secs(2 * 86_400);
    let ahead = |bench: &mut Bench, event| {
        bench.world.clock = bench.world.clock + lead;
        let said = bench.step(event);
        bench.world.clock = bench.world.clock.minus(lead);
        said
    };
    ahead(&mut bench, Event::Changed);
    let answer = bench.apply();
    ahead(&mut bench, Event::Proposed(Ok(answer)));
    ahead(&mut bench, Event::Journalled(Ok(())));
    ahead(&mut bench, Event::Minted(Ok(minted("a"))));
    ahead(&mut bench, Event::Journalled(Ok(())));
    let answer = bench.apply();
    assert_eq!(
        ahead(&mut bench, Event::Proposed(Ok(answer))),
        ["forget"],
        "the value is not due yet"
    );
    let (due, _) = bench.world.token().due().expect("it is due some time");
    bench.wait(due.0 - bench.world.clock.0);
    assert_eq!(ahead(&mut bench, Event::Woken), ["grant-ticket"]);
}

#[test]
fn an_owner_mints_on_time_when_the_leader_catches_up_with_its_clock() {
    const LEAD: u64 = 2 * 86_400_000;

    // The leader makes up none, a little, half or all of the lead. It writes no entry, so no event
    // reaches the owner.
    for jump in [0, 60_000, LEAD / 2, LEAD] {
        let mut bench = Bench::new();
        bench.lead = Some(Duration::from_millis(LEAD));
        assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
        bench.answer();
        bench.written();
        bench.step(Event::Minted(Ok(minted("a"))));
        bench.written();
        assert_eq!(bench.answer(), ["forget"]);

        bench.world.clock = bench.world.clock + Duration::from_millis(jump);
        bench.lead = Some(Duration::from_millis(LEAD - jump));
        let (due, _) = bench.world.token().due().expect("a mint is scheduled");
        let earliest = due.max(bench.world.clock);
        let latest = earliest + Duration::from_secs(5);

        let actions = (0..10_000).map(|_| bench.sleep()).find(|a| !a.is_empty());
        assert_eq!(actions, Some(vec!["grant-ticket"]), "jump of {jump} ms");
        let at = bench.world.clock;
        assert!(earliest <= at && at <= latest, "jump of {jump} ms: {at:?}");
    }
}

#[test]
fn a_look_too_many_does_no_harm() {
    let mut bench = Bench::new();
    let calm = |bench: &mut Bench| {
        for event in [Event::Changed, Event::Woken] {
            assert_eq!(bench.step(event), [""; 0]);
        }
    };
    bench.step(Event::Changed);
    calm(&mut bench);
    bench.answer();
    calm(&mut bench);
    bench.written();
    calm(&mut bench);
    bench.step(Event::Minted(Ok(minted("a"))));
    calm(&mut bench);
    bench.written();
    calm(&mut bench);
    bench.answer();
    calm(&mut bench);
}

fn configuration(replay: ReplayPolicy, refresh_token: &str) -> ConfigureRefresh {
    ConfigureRefresh {
        credential: token(),
        config: RefreshConfig {
            replay,
            ..RefreshConfig::new(Strategy::OAuth2RefreshToken, "https://issuer.example/token")
        },
        material: [("refresh_token".to_owned(), sealed(refresh_token))].into(),
        expires_at: None,
    }
}

/// Runs until the request to the issuer.
fn minting_with(replay: ReplayPolicy) -> Bench {
    let mut bench = Bench::new();
    bench
        .world
        .done(Command::ConfigureRefresh(configuration(replay, "rt-0")));
    assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
    assert_eq!(bench.answer(), ["journal sending"]);
    assert_eq!(bench.written(), ["mint"]);
    bench
}

#[test]
fn a_trial_does_not_abort_the_running_mint_and_gets_the_next_one() {
    let mut bench = minting_with(ReplayPolicy::Strict);
    let based_on = bench.world.token().refresh.map(|r| r.revision());
    bench
        .world
        .done(Command::ReplaceGrant(Box::new(ReplaceGrant {
            configure: configuration(ReplayPolicy::Strict, "new"),
            based_on,
            token: None,
            is_stored_token: false,
        })));
    assert!(bench.step(Event::Changed).is_empty());
    bench.step(Event::Minted(Ok(minted("a"))));
    assert_eq!(bench.written(), ["commit-mint"]);
    assert_eq!(bench.answer(), ["forget", "grant-ticket"]);
    bench.answer();
    assert_eq!(bench.written(), ["mint"]);
    let refresh = bench.task.unwrap().credential.refresh.clone().unwrap();
    assert_eq!(refresh.material["refresh_token"], sealed("new"));
}

#[test]
fn a_retry_is_sent_only_within_the_grace_period_and_has_the_full_time_for_its_response() {
    let mut bench = minting_with(ReplayPolicy::Grace(30_000));
    let first = bench.task.take().unwrap().deadline;
    assert_eq!(first.budget, Duration::from_millis(12_500));
    bench.wait(12_500);
    bench.step(Event::Minted(Err(failure(FailureClass::Unclear))));
    bench.answer();
    assert_eq!(bench.sleep(), ["grant-ticket"]);
    bench.answer();
    assert_eq!(bench.written(), ["mint"]);
    let retry = bench.task.take().unwrap().deadline;
    assert!(!retry.passed(bench.clocks));
    let elapsed = bench.clocks.mono.0 - first.started.mono.0;
    bench.wait(29_000 - elapsed);
    assert!(retry.passed(bench.clocks));
    assert!(retry.remaining_for_response(bench.clocks) > Duration::from_secs(30));
}

#[test]
fn an_owner_that_has_missed_the_grace_period_asks_for_no_ticket_before_the_last_resort() {
    let mut bench = minting_with(ReplayPolicy::Grace(30_000));
    bench.world.expire(101);
    let mut other = Bench::with_world(bench.world, None);
    other.owner = Owner::new(token(), OTHER, None);
    other.world.assign(OTHER);
    other.wait(40_000);
    other.lagging = Some(Facts::from_state(&other.world.state, &token(), OTHER));
    assert!(other.step(Event::Changed).is_empty());
    let now = other.clocks.mono;
    assert_eq!(other.wake, Some(now + Duration::from_secs(80)));
    assert_eq!(other.sleep(), ["grant-ticket"]);
}

#[test]
fn a_journal_without_a_response_ends_the_wait_for_it() {
    let mut bench = minting_with(ReplayPolicy::Strict);
    let entry = JournalEntry {
        credential: token(),
        ticket: TicketId(101),
        granted: bench.world.state.meta.position,
        progress: Progress::Sending,
    };
    bench.world.expire(101);
    let mut again = Bench::with_world(bench.world, Some(entry));
    assert_eq!(again.step(Event::Changed), ["fail-mint"]);
    assert!(again.answer().is_empty());
    assert!(again.world.token().doubt().unwrap().is_lost());
}

#[test]
fn the_only_voter_spends_a_single_use_token_five_seconds_after_it_has_resumed() {
    let mut bench = Bench::new();
    let mut facts = bench.facts();
    facts.wait_after_resume(bench.world.clock);
    bench.lagging = Some(facts);

    assert!(bench.step(Event::Changed).is_empty());
    bench.wait(4_999);
    assert!(bench.step(Event::Woken).is_empty());
    assert_eq!(bench.sleep(), ["grant-ticket"]);
}

#[test]
fn a_token_whose_first_mint_was_lost_in_the_restart_waits_too() {
    let mut bench = minting_with(ReplayPolicy::Strict);
    bench.wait(1_000);
    let resumed_at = bench.world.clock;
    bench.wait(1);
    bench.world.expire(101);

    let mut facts = bench.facts();
    facts.wait_after_resume(resumed_at);

    assert_eq!(facts.not_before, resumed_at + Duration::from_secs(5));
}

#[test]
fn a_token_whose_mint_was_committed_after_the_restart_waits_too() {
    let mut bench = minting_with(ReplayPolicy::Strict);
    bench.wait(1_000);
    let resumed_at = bench.world.clock;
    bench.wait(1);
    bench.step(Event::Minted(Ok(minted("a"))));
    assert_eq!(bench.written(), ["commit-mint"]);
    bench.answer();

    let mut facts = bench.facts();
    facts.wait_after_resume(resumed_at);

    assert_eq!(facts.not_before, resumed_at + Duration::from_secs(5));
}

#[test]
fn a_token_that_was_stored_after_the_only_voter_resumed_does_not_wait() {
    let mut bench = Bench::new();
    let mut facts = bench.facts();
    facts.wait_after_resume(bench.world.clock.minus(Duration::from_millis(1)));
    bench.lagging = Some(facts);

    assert_eq!(bench.step(Event::Changed), ["grant-ticket"]);
}

#[test]
fn a_response_that_neither_the_disk_nor_the_log_took_is_written_again() {
    let mut bench = Bench::minting();
    bench.step(Event::Minted(Ok(minted("a"))));
    assert_eq!(bench.disk_full(), ["commit-mint"]);

    assert_eq!(bench.unavailable(), ["journal response"]);
    bench.written();

    assert_eq!(bench.sleep(), ["commit-mint"]);
    assert!(bench.unavailable().is_empty());
}

#[test]
fn a_request_is_closed_once_its_retry_has_replaced_the_refresh_token() {
    let mut bench = Bench::minting();
    bench.world.expire(bench.tickets);
    bench.world.assign(OTHER);
    bench.wait(bench.world.state.settings().doubt_wait_ms);
    bench.world.grant(7);
    assert!(!bench.step(Event::Changed).contains(&"abort"));

    bench
        .world
        .done(minted("retry").commit(token(), TicketId(7)));
    assert_eq!(bench.step(Event::Changed), ["abort"]);
}

#[test]
fn a_late_response_in_memory_is_kept_during_the_retry_and_proposed_after_it() {
    let mut bench = Bench::minting();
    bench.world.expire(bench.tickets);
    bench.world.assign(OTHER);
    bench.wait(bench.world.state.settings().doubt_wait_ms);
    bench.world.grant(7);

    bench.step(Event::Minted(Ok(minted("late"))));
    assert_eq!(bench.disk_full(), ["commit-mint"]);
    assert!(bench.answer().is_empty());
    assert!(!bench.owner.is_done(&bench.facts()));

    bench.wait(1_000);
    bench.world.done(Command::FailMint(FailMint {
        credential: token(),
        ticket: TicketId(7),
        failure: failure(FailureClass::GrantRefused),
    }));
    assert_eq!(bench.step(Event::Changed), ["commit-mint"]);
    assert_eq!(bench.answer(), ["forget"]);
    assert!(bench.owner.is_done(&bench.facts()));
}

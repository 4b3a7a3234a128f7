//! Checks each row of the table of events in `docs/concepts/refresh.md` against `apply`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use evermint_core::apply::{Restart, restart};
use evermint_core::command::{
    AmendRefresh, AssignShards, Command, ConfigureRefresh, CorrectClock, FailMint, MintEarly,
    MintOnDemand, RegisterReplica, ReportKey, RotateCredential,
};
use evermint_core::credential::{Early, Reason, Verdict};
use evermint_core::id::{InstallationId, ReplicaId, ShardId, TicketId};
use evermint_core::key_command::{COMMAND, FORMAT, INTERVAL};
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::refused_key::KeyOutcome;
use evermint_core::strategy::{ReplayPolicy, Strategy};

use crate::support::{self, SESSION, World, token};

const PAGE: &str = include_str!("../../../../docs/concepts/refresh.md");

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// One claim of the page.
struct Case {
    /// The beginning of the row.
    event: &'static str,
    /// The words of the row that give the time.
    says: &'static str,
    /// Makes the world before the event. Its token lasts an hour, and was minted just now.
    before: fn() -> World,
    happens: fn(&mut World),
    /// The milliseconds from the event to the next mint; `None` if there is none.
    delay: Option<RangeInclusive<u64>>,
}

#[rustfmt::skip]
fn cases() -> Vec<Case> {
    use FailureClass::{ConfigRefused, GrantRefused, Throttled, Transient, Unclear, Unsent};

    let case = |event, says, before, happens, delay| Case { event, says, before, happens, delay };
    let exactly = |ms| Some(ms..=ms);
    let about = |ms: u64| Some(ms - ms / 10..=ms + ms / 10);
    let within = |ms| Some(1..=ms);

    vec![
        case("A mint succeeds |", "a quarter of the lifetime", single_use, mint, about(45 * MINUTE)),
        case("A mint succeeds |", "at most 15 minutes", single_use, |w| mint_for(w, Some(DAY)), Some(DAY - 17 * MINUTE..=DAY - 13 * MINUTE)),
        case("A mint succeeds for", "(`--keep-alive`)", connection, mint, about(100 * HOUR)),
        case("The issuer is down", "Within 1 second", single_use, |w| fail(w, Transient), within(SECOND)),
        case("The issuer is down", "up to 5 minutes", single_use, |w| fail_often(w, Transient, 20), within(5 * MINUTE)),
        case("The issuer is down", "Within 5 seconds in the token's last minute", single_use, |w| { w.wait(HOUR - MINUTE); fail_often(w, Transient, 20) }, within(5 * SECOND)),
        case("The issuer limits", "after its `Retry-After`", single_use, |w| fail_until(w, Throttled, Some(10 * MINUTE)), exactly(10 * MINUTE)),
        case("The issuer limits", "up to an hour", single_use, |w| fail_until(w, Throttled, Some(DAY)), exactly(HOUR)),
        case("The issuer rejects", "After 4 seconds", single_use, |w| fail(w, ConfigRefused), exactly(4 * SECOND)),
        case("The issuer rejects", "5 minutes for a connector's user", connection, |w| fail(w, ConfigRefused), about(5 * MINUTE)),
        case("The issuer rejects", "doubles", single_use, |w| reject_after(w, 2 * HOUR), about(2 * HOUR)),
        case("The issuer rejects", "up to a day", single_use, |w| reject_after(w, 9 * DAY), about(DAY)),
        case("It rejects a key", "The same", reusable, |w| fail(w, GrantRefused), exactly(4 * SECOND)),
        case("It rejects a single-use", "None", single_use, |w| fail(w, GrantRefused), None),
        case("It rejects a single-use", "None", with_grace, |w| fail(w, GrantRefused), None),
        case("That command", "After its interval", || key_command("15m"), |w| fail(w, Transient), exactly(15 * MINUTE)),
        case("That command", "doubles", || key_command("15m"), |w| fail_often(w, Transient, 3), exactly(HOUR)),
        case("That command", "up to six hours", || key_command("15m"), |w| fail_often(w, Transient, 9), exactly(6 * HOUR)),
        case("That command", "None with `--interval off`", || key_command("off"), |w| fail(w, Transient), None),
        case("A response is lost, and a repeat", "As when the issuer is down", reusable, |w| fail(w, Unclear), within(SECOND)),
        case("A response is lost, and a repeat", "within the issuer's grace period", with_grace, |w| fail_often(w, Unclear, 9), within(30 * SECOND)),
        case("A response is lost, and the refresh", "After 10 seconds", single_use, |w| fail(w, Unclear), exactly(10 * SECOND)),
        case("A response is lost, and the refresh", "later if retries get lost too", single_use, |w| { fail(w, Unclear); w.wait(MINUTE); fail(w, Unclear) }, exactly(MINUTE)),
        case("A replica crashes", "at most 5 minutes", single_use, crash, exactly(54 * MINUTE)),
        case("A replica crashes", "an eighth", short_lived, crash, exactly(13 * MINUTE)),
        case("A replica crashes", "when you rotate. Never within 3 minutes", single_use, |w| { crash(w); rotate(w) }, exactly(2 * MINUTE)),
        case("A program needs an idle", "Immediately", connection, |w| { w.wait(DAY); read(w) }, exactly(0)),
        case("A program needs a token", "4, 16", || rejected_connection(2), |w| { w.wait(SECOND); read(w) }, exactly(15 * SECOND)),
        case("A program needs a token", "4, 16", || rejected_connection(2), read, exactly(16 * SECOND)),
        case("A program needs a token", "then 30 seconds", || rejected_connection(5), read, exactly(30 * SECOND)),
        case("An API rejects the", "Immediately", single_use, |w| ask_early(w, Early::Rejected), exactly(0)),
        case("An API rejects the", "once per quarter of the lifetime", single_use, |w| { ask_early(w, Early::Rejected); mint(w); w.wait(15 * MINUTE); ask_early(w, Early::Rejected) }, exactly(0)),
        case("An API rejects a command's", "Immediately", || key_command("15m"), report_key, exactly(0)),
        case("A key's command succeeds", "After its `--interval`", || key_command("15m"), |w| mint_for(w, None), exactly(15 * MINUTE)),
        case("A key's command succeeds", "before the key expires", || key_command("off"), mint, about(45 * MINUTE)),
        case("A token has less", "half of its lifetime", single_use, |w| { w.wait(30 * MINUTE); ask_early(w, Early::ShortLived) }, exactly(0)),
        case("You rotate", "Immediately", single_use, rotate, exactly(0)),
        case("You rotate", "Immediately", single_use, |w| amend(w, |c| c.config.scopes = vec!["read".to_owned()]), exactly(0)),
        case("You change the timing", "Calculated again", single_use, |w| amend(w, |c| c.config.timing.refresh_before_ms = Some(5 * MINUTE)), Some(54 * MINUTE..=56 * MINUTE)),
        case("A replica repeatedly", "Within 1 second", two_replicas, |w| fail_over(w, Unsent), within(SECOND)),
        case("The cluster's clock", "Unchanged", single_use, |w| w.done(Command::CorrectClock(CorrectClock { ahead_ms: DAY })), about(45 * MINUTE)),
        case("You restore", "None for a single-use", single_use, restore, None),
    ]
}

#[test]
fn each_event_has_the_result_that_the_page_gives() {
    for case in cases() {
        let row = rows().find(|row| row.starts_with(case.event));
        let row = row.unwrap_or_else(|| panic!("the page has no row {}", case.event));
        let [_, time, reason, verdict] = cells(row);
        let name = format!("{}: {}", case.event, case.says);
        assert!(time.contains(case.says), "{name}: the page says {time}");

        let mut w = (case.before)();
        let (reason_before, verdict_before) = status(&w);
        (case.happens)(&mut w);

        let delay = w.token().due().map(|(at, _)| at.0 - w.now.0);
        match (&case.delay, delay) {
            (Some(range), Some(delay)) => assert!(range.contains(&delay), "{name}: {delay} ms"),
            (expected, _) => assert_eq!(delay.is_none(), expected.is_none(), "{name}"),
        }

        let (reason_after, verdict_after) = status(&w);
        if let Some(after) = reason_after {
            let before = reason_before.map_or("", Reason::as_str);
            assert_eq!(after.as_str(), expected(reason, before), "{name}");
        }
        let verdict = expected(verdict, verdict_before.as_str());
        assert_eq!(verdict_after.as_str(), verdict, "{name}");
    }
}

#[test]
fn each_row_of_the_page_has_a_case() {
    let cases = cases();
    assert!(rows().count() > 20);
    for row in rows() {
        assert!(
            cases.iter().any(|case| row.starts_with(case.event)),
            "{row}"
        );
    }
}

/// The rows of the table below its heading, without their first bar.
fn rows() -> impl Iterator<Item = &'static str> {
    let table = PAGE
        .lines()
        .skip_while(|line| !line.starts_with("| Event |"));
    table.map_while(|line| line.strip_prefix("| ")).skip(2)
}

fn cells(row: &str) -> [&str; 4] {
    let mut cells = row.split('|').map(|cell| cell.trim());
    [(); 4].map(|()| cells.next().expect("a row has four cells"))
}

fn expected<'a>(cell: &'a str, before: &'a str) -> &'a str {
    if cell == "unchanged" {
        before
    } else {
        cell.trim_matches('`')
    }
}

fn status(w: &World) -> (Option<Reason>, Verdict) {
    let reason = w.token().due().map(|(_, reason)| reason);
    (reason, w.token().verdict(w.now))
}

fn minted(mut w: World) -> World {
    mint(&mut w);
    w
}

fn single_use() -> World {
    minted(World::new(ReplayPolicy::Strict))
}

fn reusable() -> World {
    minted(World::new(ReplayPolicy::Safe))
}

fn with_grace() -> World {
    minted(World::new(ReplayPolicy::Grace(30 * SECOND)))
}

/// Its token lasts 16 minutes.
fn short_lived() -> World {
    let mut w = World::new(ReplayPolicy::Strict);
    mint_for(&mut w, Some(16 * MINUTE));
    w
}

fn connection() -> World {
    crate::connectors::connected()
}

/// The issuer has rejected its client for a day, so the usual pause is long.
fn rejected_connection(failures: u32) -> World {
    let mut w = connection();
    fail(&mut w, FailureClass::ConfigRefused);
    w.wait(DAY);
    fail_often(&mut w, FailureClass::ConfigRefused, failures - 1);
    w
}

fn key_command(interval: &str) -> World {
    let mut config = support::config(Strategy::Exec, ReplayPolicy::Safe);
    let material = [(COMMAND, "vault"), (FORMAT, "plain"), (INTERVAL, interval)];
    config.material = material
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();

    let mut w = World::new(ReplayPolicy::Safe);
    w.done(Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config,
        material: BTreeMap::new(),
        expires_at: None,
    }));
    mint_for(&mut w, None);
    w
}

/// The second replica owns one shard, which is not that of the credential.
fn two_replicas() -> World {
    let mut w = single_use();
    w.done(Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(2),
        peer_address: "127.0.0.1:3".to_owned(),
        api_address: String::new(),
    }));
    let other = ShardId(u16::from(w.token().shard.0 == 0));
    let moves = vec![(other, ReplicaId(2), SESSION)];
    w.done(Command::AssignShards(AssignShards { based_on: 1, moves }));
    w
}

fn start(w: &mut World) -> u128 {
    let ticket = 100 + u128::from(w.token().attempt.0);
    w.done(w.claim(ticket));
    ticket
}

fn mint(w: &mut World) {
    mint_for(w, Some(HOUR));
}

fn mint_for(w: &mut World, lifetime_ms: Option<u64>) {
    let ticket = start(w);
    let mut command = w.commit(ticket, "token");
    if let Command::CommitMint(commit) = &mut command {
        commit.mint.lifetime_ms = lifetime_ms;
    }
    w.done(command);
}

fn fail(w: &mut World, class: FailureClass) {
    fail_until(w, class, None);
}

fn fail_until(w: &mut World, class: FailureClass, retry_after_ms: Option<u64>) {
    let ticket = TicketId(start(w));
    let failure = Failure {
        retry_after_ms,
        ..support::failure(class)
    };
    w.done(Command::FailMint(FailMint {
        credential: token(),
        ticket,
        failure,
    }));
}

fn fail_often(w: &mut World, class: FailureClass, times: u32) {
    for _ in 0..times {
        fail(w, class);
    }
}

fn reject_after(w: &mut World, wait_ms: u64) {
    fail(w, FailureClass::ConfigRefused);
    w.wait(wait_ms);
    fail(w, FailureClass::ConfigRefused);
}

fn fail_over(w: &mut World, class: FailureClass) {
    let home = w.token().shard;
    fail_often(w, class, 2);
    assert_ne!(w.token().shard, home);
}

/// The ticket expires after a minute.
fn crash(w: &mut World) {
    let ticket = start(w);
    w.wait(MINUTE);
    w.done(w.expire(ticket));
}

fn rotate(w: &mut World) {
    w.done(Command::RotateCredential(RotateCredential {
        credential: token(),
    }));
}

fn read(w: &mut World) {
    let (credential, generation) = (token(), w.token().generation);
    w.done(Command::MintOnDemand(MintOnDemand {
        credential,
        generation,
    }));
}

fn ask_early(w: &mut World, early: Early) {
    let (credential, generation) = (token(), w.token().generation);
    w.done(Command::MintEarly(MintEarly {
        credential,
        generation,
        early,
    }));
}

fn report_key(w: &mut World) {
    let host = String::new();
    w.done(Command::ReportKey(ReportKey {
        credential: token(),
        generation: w.token().generation,
        outcome: KeyOutcome::Refused { host },
    }));
}

fn amend(w: &mut World, edit: fn(&mut AmendRefresh)) {
    let refresh = w.token().refresh.as_ref().expect("it has a refresh");
    let mut command = AmendRefresh {
        credential: token(),
        based_on: refresh.revision(),
        config: refresh.config.as_ref().clone(),
        material: BTreeMap::new(),
        removed: Default::default(),
        expires_at: None,
        retries: false,
        withdraws: false,
    };
    edit(&mut command);
    w.done(Command::AmendRefresh(Box::new(command)));
}

fn restore(w: &mut World) {
    let new_cluster = Restart {
        installation: InstallationId(9),
        peer_address: "127.0.0.1:9".to_owned(),
        api_address: String::new(),
        survivor: None,
    };
    let now = w.date();
    restart(&mut w.state, &new_cluster, now);
}

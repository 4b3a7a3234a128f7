//! The schedule of a single-use grant leaves time to wait for an owner that fails during a mint.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{
    Command, ConfigureRefresh, MintEarly, Refusal, RegisterReplica, RotateCredential,
};
use evermint_core::credential::{Early, RefreshConfig};
use evermint_core::id::InstallationId;
use evermint_core::mint::FailureClass;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::UnixMs;
use evermint_core::version::Feature;

use crate::support::{World, config, sealed, token};

const STRICT: ReplayPolicy = ReplayPolicy::Strict;

/// `ticket_ttl` and `doubt_wait`, in seconds.
const WAIT: u64 = 180;

fn with_three_replicas(mut w: World) -> World {
    for n in [2, 3] {
        w.done(Command::RegisterReplica(RegisterReplica {
            installation: InstallationId(n),
            peer_address: format!("peer-{n}"),
            api_address: String::new(),
        }));
    }
    w
}

fn cluster() -> World {
    with_three_replicas(World::new(STRICT))
}

fn configured(mut w: World, config: RefreshConfig) -> World {
    w.done(Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config,
        material: BTreeMap::from([("refresh_token".to_owned(), sealed("rt-0"))]),
        expires_at: None,
    }));
    w
}

fn mint(w: &mut World, lifetime_secs: u64) {
    let ticket = u128::from(w.token().attempt.0) + 1;
    w.done(w.claim(ticket));
    let mut commit = w.commit(ticket, &format!("token-{ticket}"));
    if let Command::CommitMint(commit) = &mut commit {
        commit.mint.lifetime_ms = Some(lifetime_secs * 1_000);
    }
    w.done(commit);
}

fn due(w: &World) -> UnixMs {
    w.token().due().unwrap().0
}

/// The seconds from the next mint to the expiry of the token.
fn lead(w: &World) -> u64 {
    let expiry = w.token().value.as_ref().unwrap().expires_at.unwrap();
    expiry.since(due(w)).as_secs()
}

/// The leads of several tokens in a row, which differ by their jitter.
fn leads(mut w: World, lifetime_secs: u64) -> Vec<u64> {
    let mut leads = Vec::new();
    for _ in 0..10 {
        mint(&mut w, lifetime_secs);
        leads.push(lead(&w));
    }
    leads
}

/// Starts ticket 2 when it is due, and lets it expire.
fn lose_owner(w: &mut World) {
    w.now = due(w);
    w.done(w.claim(2));
    w.wait(w.state.settings().ticket_ttl_ms);
    w.done(w.expire(2));
}

fn rotate(w: &mut World) {
    w.done(Command::RotateCredential(RotateCredential {
        credential: token(),
    }));
}

#[test]
fn a_token_of_seven_minutes_or_more_outlasts_the_wait() {
    for lifetime in [420, 480, 600, 900, 1_800, 3_600, 86_400] {
        let mut w = cluster();
        mint(&mut w, lifetime);
        assert!(lead(&w) <= lifetime / 2, "{lifetime} s: {}", lead(&w));

        lose_owner(&mut w);

        assert!(lead(&w) >= 20, "{lifetime} s: {} s are left", lead(&w));
        assert!(due(&w) >= w.now + Duration::from_secs(120), "{lifetime} s");
    }
}

#[test]
fn a_token_of_five_minutes_is_replaced_after_half_of_its_lifetime() {
    assert_eq!(leads(cluster(), 300), [150; 10]);
}

#[test]
fn a_token_of_one_minute_outlasts_a_restart_of_the_owner() {
    for lifetime in [40, 59, 60, 75] {
        let leads = leads(cluster(), lifetime);
        assert!(
            leads.iter().all(|lead| (20..=22).contains(lead)),
            "{lifetime} s: {leads:?}"
        );
    }
}

#[test]
fn no_mint_comes_sooner_where_that_gains_nothing() {
    let grant = |replay| config(Strategy::OAuth2RefreshToken, replay);
    let mut with_window = grant(STRICT);
    with_window.timing.refresh_before_ms = Some(60_000);

    for (what, config, lifetime) in [
        (
            "a token that expires early in the wait",
            grant(STRICT),
            WAIT,
        ),
        ("a token that expires during a restart", grant(STRICT), 39),
        (
            "a token that is replaced early enough",
            grant(STRICT),
            3_600,
        ),
        ("a reusable grant", grant(ReplayPolicy::Safe), 600),
        ("a grace period", grant(ReplayPolicy::Grace(30_000)), 600),
        (
            "a key",
            config(Strategy::OAuth2ClientCredentials, STRICT),
            600,
        ),
        ("an operator's window", with_window, 600),
    ] {
        let earlier_release = with_three_replicas(World::before(Feature::EarlyRetries, STRICT));
        let [now, before] =
            [cluster(), earlier_release].map(|w| leads(configured(w, config.clone()), lifetime));
        assert_eq!(now, before, "{what}");
    }
}

#[test]
fn a_single_replica_and_a_cluster_in_an_upgrade_keep_the_usual_schedule() {
    let in_upgrade = with_three_replicas(World::before(Feature::EarlyRetries, STRICT));
    for w in [World::new(STRICT), in_upgrade] {
        let leads = leads(w, 600);
        assert!(
            leads.iter().all(|lead| (135..=165).contains(lead)),
            "{leads:?}"
        );
    }
}

#[test]
fn an_issuers_minimum_age_comes_before_the_wait() {
    let mut config = config(Strategy::OAuth2RefreshToken, STRICT);
    config.timing.not_before_ms = Some(420_000);
    assert_eq!(leads(configured(cluster(), config), 600), [180; 10]);
}

#[test]
fn the_retry_leaves_time_for_an_outage_of_the_issuer() {
    for (lifetime, is_lost, expected) in [(3_600, false, 300), (3_600, true, 300), (600, true, 150)]
    {
        // From that level on, a lost response is retried within seconds.
        let mut w = if is_lost {
            with_three_replicas(World::before(Feature::PromptRetries, STRICT))
        } else {
            cluster()
        };
        mint(&mut w, lifetime);
        w.now = due(&w);
        w.done(w.claim(2));

        w.done(if is_lost {
            w.fail(2, FailureClass::Unclear)
        } else {
            w.expire(2)
        });

        assert_eq!(lead(&w), expected, "{lifetime} s, lost: {is_lost}");
    }
}

#[test]
fn during_an_upgrade_the_retry_waits_for_the_last_minute_and_for_no_rotation() {
    let mut w = World::before(Feature::EarlyRetries, STRICT);
    mint(&mut w, 3_600);
    lose_owner(&mut w);
    rotate(&mut w);
    assert_eq!(lead(&w), 60);
}

#[test]
fn the_issuer_gets_its_margin_to_finish_a_lost_request() {
    let mut w = cluster();
    mint(&mut w, 240);
    w.now = due(&w) + Duration::from_secs(10);
    w.done(w.claim(2));
    w.done(w.fail(2, FailureClass::Unclear));
    assert_eq!(due(&w), w.now + Duration::from_secs(10));
}

#[test]
fn a_rotation_starts_the_retry_after_the_wait_and_a_report_does_not() {
    let mut w = cluster();
    mint(&mut w, 3_600);
    w.done(w.claim(2));
    w.done(w.expire(2));
    let until = w.now + Duration::from_secs(120);

    w.done(Command::MintEarly(MintEarly {
        credential: token(),
        generation: w.token().generation,
        early: Early::Rejected,
    }));
    assert_eq!(lead(&w), 300);

    rotate(&mut w);
    assert_eq!(w.propose(w.claim(3)), Err(Refusal::InDoubt { until }));
    w.now = until;
    assert_eq!(due(&w), until);
    w.done(w.claim(3));
}

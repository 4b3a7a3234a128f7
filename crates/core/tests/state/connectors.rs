//! Connectors, and when their connections are minted.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::apply::{Restart, restart};
use evermint_core::command::{
    AdvanceLogin, AssignShards, Command, Connect, CreateConnector, CreateLogin, CreateProvider,
    DeleteConnection, Done, DropExpiredTokens, ImportConnections, ImportedGrant, Kind,
    MintOnDemand, NewRefresh, Refusal, UpdateConnector,
};
use evermint_core::connector::login::{LOGIN_TIME, LOGIN_VALUES, Login, LoginId, LoginStage};
use evermint_core::connector::{Connector, MissingGrant};
use evermint_core::credential::{Refresh, RefreshConfig};
use evermint_core::id::*;
use evermint_core::mint::FailureClass;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{UnixMs, millis};
use evermint_core::version::FEATURE_LEVEL;

use crate::support::*;

mod amendments;
mod reschedule;
mod revoking;
mod sharing;
mod user_keys;
mod users;

/// The one connection has the id of [`token`].
const CONNECTOR: ProviderId = ProviderId(9);
const HOUR: u64 = 3_600_000;
const KEEP_ALIVE: u64 = 100 * HOUR;

fn material(pairs: &[(&str, &str)]) -> NewRefresh {
    let pairs = pairs.iter();
    NewRefresh {
        config: RefreshConfig {
            material: BTreeMap::from([("client_id".to_owned(), "app".to_owned())]),
            revoke_url: "https://issuer.example/revoke".to_owned(),
            ..config(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict)
        },
        material: (pairs.map(|(name, text)| ((*name).to_owned(), sealed(text)))).collect(),
    }
}

fn connector(keep_alive_ms: u64) -> Connector {
    Connector {
        return_to: Vec::new(),
        connect_url: String::new(),
        app_name: String::new(),
        keep_alive_ms,
        user_key: None,
    }
}

pub(crate) fn assign(w: &mut World, replica: ReplicaId) {
    let shards = 0..w.state.settings().shards;
    let moves = shards.map(|n| (ShardId(n), replica, SESSION)).collect();
    let based_on = w.state.meta.placement_version;
    w.done(Command::AssignShards(AssignShards { based_on, moves }));
}

fn with_connector() -> World {
    with_connector_at(FEATURE_LEVEL)
}

fn with_connector_at(level: u32) -> World {
    let mut w = World::bootstrapped(level);
    assign(&mut w, REPLICA);
    w.done(Command::CreateConnector(Box::new(CreateConnector {
        provider: CreateProvider {
            id: CONNECTOR,
            workspace: Workspace::default_workspace(),
            name: Name::new("mail").unwrap(),
            kind: ProviderType::new("generic").unwrap(),
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes: BTreeMap::from([(key("TOKEN"), material(&[("client_secret", "s-1")]))]),
        },
        connector: connector(KEEP_ALIVE),
    })));
    w
}

pub(crate) fn update(w: &World) -> UpdateConnector {
    UpdateConnector {
        id: CONNECTOR,
        expected_version: w.state.providers[&CONNECTOR].version,
        config: BTreeMap::new(),
        connector: connector(KEEP_ALIVE),
        template: None,
        resume: false,
    }
}

pub(crate) fn log_in(w: &mut World) {
    w.done(Command::Connect(Box::new(Connect {
        granted: None,
        connector: CONNECTOR,
        user: "ada".parse().unwrap(),
        id: token().provider,
        is_new: w.state.connection_count() == 0,
        refresh: material(&[("refresh_token", "code"), (LOGIN_VALUES, "values")]),
        login_ends_at: None,
    })));
}

pub(crate) fn mint(w: &mut World, ticket: u128) {
    w.done(w.claim(ticket));
    w.done(w.commit(ticket, &format!("t{ticket}")));
}

pub(crate) fn connected() -> World {
    connected_at(FEATURE_LEVEL)
}

pub(crate) fn connected_at(level: u32) -> World {
    let mut w = with_connector_at(level);
    log_in(&mut w);
    mint(&mut w, 1);
    w
}

fn demand(w: &World) -> Command {
    Command::MintOnDemand(MintOnDemand {
        credential: token(),
        generation: w.token().generation,
    })
}

fn refresh(w: &World) -> &Refresh {
    w.token().refresh.as_ref().unwrap()
}

fn due_in(w: &World) -> u64 {
    millis(w.token().due().unwrap().0.since(w.state.meta.clock))
}

#[track_caller]
fn assert_kept_alive_in(w: &World, at_most: u64) {
    let due = due_in(w);
    assert!((at_most / 10 * 9..=at_most).contains(&due), "{due}");
}

fn login_id(n: u64, now: UnixMs) -> LoginId {
    LoginId {
        link_ends_at: now + Duration::from_secs(600),
        random: n,
    }
}

pub(crate) fn create_login(n: u64, now: UnixMs) -> Command {
    let login = Login {
        id: login_id(n, now),
        workspace: Workspace::default_workspace(),
        target: Name::new("mail").unwrap(),
        stage: LoginStage::Created,
        sealed: vec![1],
    };
    Command::CreateLogin(Box::new(CreateLogin { login, user: None }))
}

#[test]
fn a_connection_that_nobody_reads_is_due_only_for_its_keep_alive() {
    let mut w = connected();
    assert_eq!(w.state.template_of(w.token()).unwrap().due(), None);
    assert_kept_alive_in(&w, KEEP_ALIVE);

    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        connector: connector(10 * HOUR),
        ..update(&w)
    })));
    assert_kept_alive_in(&w, 10 * HOUR);
}

#[test]
fn the_keep_alive_comes_before_the_end_that_the_issuer_has_named() {
    let mut w = with_connector();
    log_in(&mut w);
    w.done(w.claim(1));
    let mut commit = w.commit(1, "t1");
    if let Command::CommitMint(commit) = &mut commit {
        let lifetimes = &mut commit.mint.material_lifetimes_ms;
        lifetimes.insert("refresh_token".to_owned(), 24 * HOUR);
    }
    w.done(commit);
    assert_kept_alive_in(&w, 18 * HOUR);
}

#[test]
fn a_mint_is_awaited_from_a_readers_demand_until_its_commit() {
    let mut w = connected();
    let is_awaited = |w: &World| w.token().is_mint_awaited(refresh(w).due_reason());
    w.wait(2 * HOUR);
    assert!(!is_awaited(&w));
    w.done(demand(&w));
    assert!(is_awaited(&w));
    w.done(w.claim(2));
    assert!(is_awaited(&w));
    w.done(w.commit(2, "t2"));
    assert!(!is_awaited(&w));
}

#[test]
fn any_number_of_readers_make_a_connection_due_once() {
    let mut w = connected();
    assert!(!w.token().is_wanted_at(&w.state, w.now));
    w.wait(2 * HOUR);
    assert!(w.token().is_idle(w.now));
    let demand = demand(&w);
    w.done(demand.clone());
    assert_eq!(due_in(&w), 0);

    // The commands of other readers arrive before, during and after the mint.
    assert_eq!(w.propose(demand.clone()), Ok(Done::Changed(false)));
    w.done(w.claim(2));
    assert_eq!(w.propose(demand.clone()), Ok(Done::Changed(false)));
    w.done(w.commit(2, "t2"));
    assert_eq!(w.propose(demand), Ok(Done::Changed(false)));
    assert_kept_alive_in(&w, KEEP_ALIVE);
}

#[test]
fn readers_do_not_shorten_the_pause_after_a_failure() {
    let mut w = connected();
    w.wait(2 * HOUR);
    w.done(demand(&w));
    w.done(w.claim(2));
    w.done(w.fail(2, FailureClass::Throttled));
    assert_eq!(w.propose(demand(&w)), Ok(Done::Changed(false)));
    assert!(due_in(&w) > 0);
}

#[test]
fn only_an_expired_token_is_dropped() {
    let mut w = connected();
    let credentials = vec![token()];
    let drop = Command::DropExpiredTokens(DropExpiredTokens { credentials });
    assert_eq!(w.propose(drop.clone()), Ok(Done::Changed(false)));
    w.wait(2 * HOUR);
    w.done(drop);
    assert!(w.token().value.is_none() && w.token().is_idle(w.now));
    w.done(demand(&w));
    mint(&mut w, 2);
    assert_eq!(w.token().generation, Generation(2));
}

#[test]
fn a_second_login_replaces_the_grant_only_when_its_code_has_minted() {
    for level in [FEATURE_LEVEL, 3] {
        let mut w = connected_at(level);
        log_in(&mut w);
        w.done(w.claim(2));
        w.done(w.fail(2, FailureClass::GrantRefused));
        assert_eq!(w.token().missing_grant(w.now), None);
        assert_eq!(refresh(&w).material["refresh_token"], sealed("t1"));

        log_in(&mut w);
        w.done(w.claim(3));
        let before = w.token().clone();
        let mut commit = w.commit(3, "t3");
        if let Command::CommitMint(commit) = &mut commit {
            commit.mint.settings = BTreeMap::from([("TENANT".to_owned(), "7".to_owned())]);
        }
        w.done(commit);
        assert!(w.token().has_logged_in_since(&before));
        assert_eq!(refresh(&w).material["refresh_token"], sealed("t3"));
        assert!(!refresh(&w).is_logging_in());
        assert_eq!(
            w.state.providers[&token().provider].user_settings()["TENANT"],
            "7"
        );
        assert_kept_alive_in(&w, KEEP_ALIVE);

        let before = w.token().clone();
        w.wait(KEEP_ALIVE);
        mint(&mut w, 4);
        assert!(!w.token().has_logged_in_since(&before));
    }
}

#[test]
fn a_refused_grant_asks_for_a_login_and_a_refused_app_does_not() {
    let refused = |class| {
        let mut w = connected();
        w.wait(KEEP_ALIVE);
        w.done(w.claim(2));
        w.done(w.fail(2, class));
        w
    };
    let mut w = refused(FailureClass::GrantRefused);
    assert_eq!(w.token().missing_grant(w.now), Some(MissingGrant::Ended));
    log_in(&mut w);
    mint(&mut w, 3);
    assert_eq!(w.token().missing_grant(w.now), None);

    let mut w = refused(FailureClass::ConfigRefused);
    assert_eq!(w.token().missing_grant(w.now), None);
    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        template: Some(material(&[("client_secret", "s-2")])),
        ..update(&w)
    })));
    assert_eq!(due_in(&w), 0);
}

#[test]
fn an_import_keeps_existing_connections_and_counts_the_time_since_the_last_use() {
    let mut w = with_connector();
    w.wait(1_000 * HOUR);
    let import = |id, refresh_token| {
        Command::ImportConnections(ImportConnections {
            connector: CONNECTOR,
            grants: vec![ImportedGrant {
                id: ProviderId(id),
                user: "ada".parse().unwrap(),
                refresh_token: sealed(refresh_token),
                unused_ms: 80 * HOUR,
                settings: BTreeMap::new(),
                granted: None,
                config: None,
            }],
        })
    };
    assert_eq!(w.propose(import(1, "first")), Ok(Done::Imported(1)));
    assert_eq!(w.propose(import(2, "second")), Ok(Done::Imported(0)));
    assert_eq!(refresh(&w).material["refresh_token"], sealed("first"));
    assert!((10 * HOUR..=20 * HOUR).contains(&due_in(&w)));
    assert!(w.token().is_idle(w.now));
}

#[test]
fn the_revocation_of_a_deleted_connection_has_the_secrets_of_the_app() {
    let mut w = connected();
    w.done(Command::DeleteConnection(DeleteConnection {
        keeps_grant: false,
        endpoint: None,
        id: token().provider,
        material: material(&[("client_secret", "s-1")]).material,
    }));
    assert_eq!(w.state.connection_count(), 0);
    let revocation = w.state.revocations.values().next().unwrap();
    let evermint_core::revocation::Stage::Open(work) = &revocation.stage else {
        panic!("{revocation:?}");
    };
    assert!(work.material.keys().eq(["client_secret", "refresh_token"]));
}

#[test]
fn after_a_restore_no_link_works_and_one_command_resumes_all_connections() {
    let mut w = connected();
    w.done(create_login(1, w.state.meta.clock));
    w.wait(2 * HOUR);
    let how = Restart {
        installation: InstallationId(9),
        peer_address: "127.0.0.1:9".to_owned(),
        api_address: "http://127.0.0.1:8".to_owned(),
        survivor: None,
    };
    let date = w.date();
    let restarted = restart(&mut w.state, &how, date);
    assign(&mut w, restarted.replica);
    assert!(w.state.logins.is_empty());
    assert_eq!(restarted.stopped, [token()]);
    assert_eq!(w.propose(demand(&w)), Ok(Done::Changed(false)));
    assert_eq!(w.token().due(), None);

    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        resume: true,
        ..update(&w)
    })));
    w.done(demand(&w));
    mint(&mut w, 2);
}

#[test]
fn a_step_of_a_login_is_taken_once_and_in_time() {
    let mut w = with_connector();
    let made = w.state.meta.clock;
    let step = |n, from| {
        let id = login_id(n, made);
        Command::AdvanceLogin(AdvanceLogin::new(id, from, Some(vec![2])))
    };
    let refused = Err(Refusal::NotFound(Kind::Login));
    for n in [1, 2] {
        w.done(create_login(n, made));
    }
    assert_eq!(w.propose(step(1, LoginStage::Opened)), refused);
    w.done(step(1, LoginStage::Created));
    assert_eq!(w.propose(step(1, LoginStage::Created)), refused);

    w.wait(600_000);
    assert_eq!(w.propose(step(2, LoginStage::Created)), refused);
    w.done(step(1, LoginStage::Opened));
    w.wait(millis(LOGIN_TIME));
    assert_eq!(w.propose(step(1, LoginStage::Returned)), refused);

    w.done(create_login(3, w.now));
    assert_eq!(w.state.logins.len(), 1);
}

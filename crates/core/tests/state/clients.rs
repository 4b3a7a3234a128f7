//! Tests of OAuth clients in the state machine.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use evermint_core::client::{ClientAuthMethod, ClientBinding, ClientSecret, OAuthClient};
use evermint_core::command::{
    Command, CreateClient, DeleteClient, DeleteProvider, Done, Kind, Refusal, RotateClientSecret,
};
use evermint_core::id::*;
use evermint_core::strategy::ReplayPolicy;

use crate::support;
use crate::support::*;

fn world() -> World {
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(create_client(1, "ci", "first"));
    w
}

fn client(w: &World) -> &OAuthClient {
    &w.state.clients[&ClientId(1)]
}

fn rotate(secret: &str, keep_old_ms: u64) -> Command {
    Command::RotateClientSecret(RotateClientSecret {
        id: ClientId(1),
        secret: ClientSecret::new(secret.as_bytes()),
        keep_old_ms,
    })
}

#[test]
fn a_rotated_secret_is_valid_for_the_given_time_also_after_a_further_rotation() {
    let mut w = world();
    w.done(rotate("second", 1_000));
    let valid = |w: &World| {
        let secrets = ["first", "second", "third"].into_iter();
        let valid = secrets.filter(|s| client(w).has_secret(s.as_bytes(), w.now));
        valid.collect::<Vec<_>>()
    };
    assert_eq!(valid(&w), ["first", "second"]);
    w.done(rotate("third", 5_000));
    assert_eq!(valid(&w), ["first", "second", "third"]);
    w.wait(1_000);
    assert_eq!(valid(&w), ["second", "third"]);
    w.wait(4_000);
    assert_eq!(valid(&w), ["third"]);
    // A leaked secret ends at once.
    w.done(rotate("first", 0));
    assert_eq!(valid(&w), ["first"]);
    let ClientAuthMethod::Secrets(secrets) = &client(&w).config.login else {
        unreachable!()
    };
    assert_eq!(secrets.len(), 1);
}

#[test]
fn a_client_is_bound_to_credentials_that_exist_in_its_workspace() {
    let mut w = world();
    let create = |key: Option<&str>, provider: u128, workspace: &str| {
        let Command::CreateClient(CreateClient { config, .. }) = create_client(2, "other", "s")
        else {
            unreachable!()
        };
        let binding = ClientBinding {
            provider: ProviderId(provider),
            key: key.map(support::key),
            narrowed: None,
        };
        Command::CreateClient(CreateClient {
            id: ClientId(2),
            workspace: Workspace::new(workspace).unwrap(),
            name: Name::new("other").unwrap(),
            config: evermint_core::client::ClientConfig {
                credentials: vec![binding],
                ..config
            },
        })
    };
    for (command, refusal) in [
        (
            create(None, 9, "default"),
            Refusal::NotFound(Kind::Provider),
        ),
        // Material such as the refresh token has a name, but is not a credential.
        (
            create(Some("refresh_token"), 1, "default"),
            Refusal::NotFound(Kind::Credential),
        ),
        (create(None, 1, "foreign"), Refusal::OtherWorkspace),
        (
            create_client(2, "ci", "s"),
            Refusal::AlreadyExists(Kind::Client),
        ),
    ] {
        assert_eq!(w.propose(command), Err(refusal));
    }
    w.done(create(Some("TOKEN"), 1, "default"));
}

#[test]
fn a_provider_is_not_deleted_while_a_client_reads_it() {
    let mut w = world();
    let delete = Command::DeleteProvider(DeleteProvider { id: ProviderId(1) });
    let in_use = Refusal::InUse {
        kind: Kind::Provider,
        by: "client ci".to_owned(),
    };
    assert_eq!(w.propose(delete.clone()), Err(in_use));
    let id = ClientId(1);
    w.done(Command::DeleteClient(DeleteClient { id }));
    assert_eq!(
        w.propose(Command::DeleteClient(DeleteClient { id })),
        Ok(Done::Changed(false))
    );
    w.done(delete);
}

#[test]
fn a_client_names_its_provider_in_the_audit_trail_only_once_all_replicas_can_store_that() {
    use evermint_core::version::{FEATURE_LEVEL, LEVEL_7, LEVEL_8};

    let mut w = World::at_level(LEVEL_7, ReplayPolicy::Safe);
    for (level, expected) in [(LEVEL_7, false), (LEVEL_8, true), (FEATURE_LEVEL, true)] {
        w.raise_level(level);
        w.done(create_client(level.into(), &format!("c{level}"), "secret"));

        let (_, record) = w.state.audit.get_max().unwrap();
        assert_eq!(record.fields().contains_key("providers"), expected);
    }
}

//! Tests of mints with several outputs: they are committed together, and each name is unique.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::collections::BTreeMap;

use evermint_core::command::{
    Command, ConfigureRefresh, CreateProvider, CreateSandbox, DeleteRefresh, NewRefresh, Refusal,
    StaticValue, UpdateProvider,
};
use evermint_core::credential::RefreshConfig;
use evermint_core::id::*;
use evermint_core::strategy::{ReplayPolicy, Strategy};

use crate::support::*;

/// A refresh whose mints have the additional output SECRET.
fn pair() -> Command {
    let mut config = config(Strategy::OAuth2ClientCredentials, ReplayPolicy::Strict);
    config.outputs = BTreeMap::from([("secret".to_owned(), key("SECRET"))]);
    Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config,
        material: BTreeMap::new(),
        expires_at: None,
    })
}

fn set(provider: u128, name: &str, value: Option<&str>) -> Command {
    let value = value.map(|value| StaticValue {
        sealed: sealed(value),
        expires_at: None,
    });
    Command::UpdateProvider(UpdateProvider {
        id: ProviderId(provider),
        expected_version: None,
        config: BTreeMap::new(),
        credentials: BTreeMap::from([(key(name), value)]),
        expires_at: BTreeMap::new(),
    })
}

#[test]
fn the_outputs_of_a_mint_come_and_go_together() {
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(pair());
    w.done(w.claim(1));
    // A result with a missing or an additional output is refused; the ticket can still succeed.
    for wrong in [
        &["TOKEN"][..],
        &["SECRET"],
        &["TOKEN", "SECRET", "MORE"],
        &[],
    ] {
        assert_eq!(
            w.propose(w.commit_of(1, "t1", wrong)),
            Err(Refusal::WrongOutputs),
            "{wrong:?}"
        );
        assert_eq!(w.token().value, None);
    }
    w.done(w.commit(1, "t1"));
    let names = |w: &World| -> Vec<String> {
        let value = w.token().value.clone();
        value
            .iter()
            .flat_map(|v| v.outputs.keys().map(ToString::to_string))
            .collect()
    };
    assert_eq!(names(&w), ["SECRET", "TOKEN"]);
    // After the refresh is deleted, both values and names stay until the values expire.
    w.done(Command::DeleteRefresh(DeleteRefresh {
        credential: token(),
    }));
    assert_eq!(names(&w), ["SECRET", "TOKEN"]);
    assert_eq!(
        w.propose(set(1, "SECRET", Some("x"))),
        Err(Refusal::OutputOf {
            key: key("SECRET"),
            credential: key("TOKEN")
        })
    );
    assert_eq!(
        w.propose(set(1, "SECRET", None)),
        Err(Refusal::OutputOf {
            key: key("SECRET"),
            credential: key("TOKEN")
        })
    );
    // A static value replaces both; then the other name is free.
    w.done(set(1, "TOKEN", Some("static")));
    assert_eq!(names(&w), ["TOKEN"]);
    w.done(set(1, "SECRET", Some("x")));
}

#[test]
fn an_output_of_a_refresh_cannot_be_set_or_deleted_by_itself() {
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(pair());
    for value in [Some("x"), None] {
        assert_eq!(
            w.propose(set(1, "SECRET", value)),
            Err(Refusal::RefreshManaged(key("SECRET")))
        );
    }
    let end = Command::UpdateProvider(UpdateProvider {
        id: ProviderId(1),
        expected_version: None,
        config: BTreeMap::new(),
        credentials: BTreeMap::new(),
        expires_at: BTreeMap::from([(key("SECRET"), None)]),
    });
    assert_eq!(w.propose(end), Err(Refusal::RefreshManaged(key("SECRET"))));
}

#[test]
fn an_output_takes_no_name_that_is_given_already() {
    // The same provider already has the name.
    let mut w = World::new(ReplayPolicy::Strict);
    w.done(set(1, "SECRET", Some("x")));
    assert_eq!(
        w.propose(pair()),
        Err(Refusal::OutputOf {
            key: key("SECRET"),
            credential: key("SECRET")
        })
    );
    w.done(set(1, "SECRET", None));
    w.done(pair());
    let Command::ConfigureRefresh(ConfigureRefresh {
        config, material, ..
    }) = pair()
    else {
        unreachable!()
    };
    let on_the_output = Command::ConfigureRefresh(ConfigureRefresh {
        credential: CredentialId {
            provider: ProviderId(1),
            key: key("SECRET"),
        },
        config: RefreshConfig {
            outputs: BTreeMap::new(),
            ..config.clone()
        },
        material: material.clone(),
        expires_at: None,
    });
    assert_eq!(
        w.propose(on_the_output),
        Err(Refusal::OutputOf {
            key: key("SECRET"),
            credential: key("TOKEN")
        })
    );
    let twice = BTreeMap::from([("secret".to_owned(), key("TOKEN"))]);
    let twice = Command::ConfigureRefresh(ConfigureRefresh {
        credential: token(),
        config: RefreshConfig {
            outputs: twice,
            ..config
        },
        material,
        expires_at: None,
    });
    assert_eq!(
        w.propose(twice),
        Err(Refusal::OutputOf {
            key: key("TOKEN"),
            credential: key("TOKEN")
        })
    );

    // Another provider of the same sandbox has the name, in either order.
    w.done(create_provider(2, "q"));
    w.done(set(2, "SECRET", Some("x")));
    let sandbox = |id: u128, providers: &[u128]| {
        Command::CreateSandbox(CreateSandbox {
            providers: providers.iter().map(|p| ProviderId(*p)).collect(),
            ..CreateSandbox::new(SandboxId(id), Name::new(format!("s{id}")).unwrap())
        })
    };
    let taken = |by: &str| {
        Err(Refusal::KeyCollision {
            key: key("SECRET"),
            provider: Name::new(by).unwrap(),
        })
    };
    assert_eq!(w.propose(sandbox(1, &[1, 2])), taken("p"));
    w.done(Command::DeleteRefresh(DeleteRefresh {
        credential: token(),
    }));
    w.done(sandbox(1, &[1, 2]));
    assert_eq!(w.propose(pair()), taken("q"));
}

#[test]
fn a_provider_is_created_with_its_refresh_or_not_at_all() {
    let mut w = World::new(ReplayPolicy::Strict);
    let create = |w: &mut World, output: &str| {
        let Command::ConfigureRefresh(ConfigureRefresh { mut config, .. }) = pair() else {
            unreachable!()
        };
        config.outputs = BTreeMap::from([("secret".to_owned(), key(output))]);
        let mut command = create_provider(2, "q");
        if let Command::CreateProvider(CreateProvider {
            credentials,
            refreshes,
            ..
        }) = &mut command
        {
            let value = StaticValue {
                sealed: sealed("s"),
                expires_at: None,
            };
            credentials.insert(key("STATIC"), value);
            let material = BTreeMap::from([("client_secret".to_owned(), sealed("c"))]);
            refreshes.insert(key("TOKEN"), NewRefresh { config, material });
        }
        w.propose(command)
    };
    let before = w.state.clone();
    // The output has the name of a static credential.
    assert!(matches!(
        create(&mut w, "STATIC"),
        Err(Refusal::OutputOf { .. })
    ));
    assert_eq!(w.state.providers, before.providers);
    assert_eq!(w.state.credentials, before.credentials);
    assert_eq!(w.state.audit, before.audit);

    create(&mut w, "SECRET").unwrap();
    let provider = &w.state.providers[&ProviderId(2)];
    assert_eq!(provider.version, 1);
    assert_eq!(provider.credentials, [key("STATIC"), key("TOKEN")]);
    let mut credentials = w.state.credentials_of(provider);
    assert!(credentials.any(|c| c.refresh.is_some() && c.due().is_some()));
}

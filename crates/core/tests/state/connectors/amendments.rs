//! A connector's new client secret stays apart from the working one until it has minted.

use evermint_core::command::{AddDataKey, AmendConnector, Reseal, Rollout};
use evermint_core::connector::{BATCH_MAX, EXAMINED_MAX};
use evermint_core::granted::Granted;
use evermint_core::keys::{self, Resealed};
use evermint_core::mint::Failure;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::shared_grant::GrantToken;
use evermint_core::spent::Fingerprint;

use super::users::*;
use super::*;

fn two_users() -> World {
    with_users(&[Granted::default(), Granted::default()])
}

/// Changes the secret, and the name of the app along with it.
fn give(w: &mut World, secret: &str) {
    give_with_canaries(w, secret, &[1, 2]);
}

fn give_with_canaries(w: &mut World, secret: &str, canaries: &[u128]) {
    let mut update = UpdateConnector {
        template: Some(material(&[("client_secret", secret)])),
        ..update(w)
    };
    update.connector.app_name = secret.to_owned();
    let rollout = Rollout::TestedBy(canaries.iter().copied().map(ProviderId).collect());
    w.done(Command::AmendConnector(Box::new(AmendConnector {
        update,
        changed: ["client_secret".to_owned()].into(),
        rollout,
    })));
}

fn accepts(valid: &str) -> impl Fn(&str) -> Option<Failure> {
    move |secret| (secret != valid).then(invalid_client)
}

/// The stored secret, the name of the app, and the number of pending changes.
fn stored(w: &World) -> (&str, &str, usize) {
    let template = credential(w, CONNECTOR.0);
    let settings = w.state.providers[&CONNECTOR].connector.as_ref().unwrap();
    (
        client_secret(template),
        &settings.app_name,
        template.amendments().len(),
    )
}

#[test]
fn a_typo_outlasts_an_outage_without_reaching_other_users() {
    let mut w = two_users();
    give(&mut w, "typo");
    for _ in 0..10 {
        mint_at(&mut w, 1, |_| Some(failure(FailureClass::Transient)));
    }
    mint_at(&mut w, 2, accepts("s-1"));
    assert_eq!(
        (stored(&w), credential(&w, 2).generation.0),
        (("s-1", "", 1), 1)
    );

    mint_at(&mut w, 1, accepts("s-1"));
    assert_eq!(stored(&w), ("s-1", "", 0));
}

#[test]
fn the_correct_secret_wins_in_any_order_and_no_user_sees_a_failure() {
    for order in [["typo", "s-2"], ["s-2", "typo"]] {
        let mut w = two_users();
        for secret in order {
            give(&mut w, secret);
        }

        for user in [2, 2, 2, 1, 1] {
            mint_at(&mut w, user, accepts("s-2"));
            assert_eq!(credential(&w, user).refresh.as_ref().unwrap().failures(), 0);
        }
        assert_eq!(stored(&w), ("s-2", "s-2", 0), "{order:?}");
    }
}

#[test]
fn a_mint_with_the_stored_secret_tells_a_dead_grant_from_a_wrong_secret() {
    let invalid_grant = || failure(FailureClass::GrantRefused);
    let mut w = two_users();
    give(&mut w, "typo");
    for _ in 0..2 {
        mint_at(&mut w, 1, |secret| (secret == "typo").then(invalid_grant));
    }
    assert_eq!(stored(&w), ("s-1", "", 0));

    give(&mut w, "s-2");
    for _ in 0..2 {
        mint_at(&mut w, 1, |_| Some(invalid_grant()));
    }
    mint_at(&mut w, 2, accepts("s-2"));
    assert_eq!(stored(&w), ("s-2", "s-2", 0));
}

fn disconnect_first_two(w: &mut World) {
    for user in [1, 2] {
        w.done(Command::DeleteConnection(DeleteConnection {
            id: ProviderId(user),
            material: BTreeMap::new(),
            keeps_grant: true,
            endpoint: None,
        }));
    }
}

#[test]
fn another_user_tests_the_secret_when_all_canaries_disconnect() {
    let mut w = with_users(&[Granted::default(), Granted::default(), Granted::default()]);
    give(&mut w, "s-2");
    disconnect_first_two(&mut w);

    // The issuer accepts both secrets, so no failure forces a mint to try the new one.
    mint_at(&mut w, 3, |_| None);
    assert_eq!(stored(&w), ("s-2", "s-2", 0));
}

#[test]
fn a_user_who_connects_later_tests_the_secret_if_nobody_else_is_left() {
    // The fixture's next login reuses the id 1, so that must not be a canary's.
    let mut w = two_users();
    give_with_canaries(&mut w, "s-2", &[2]);
    disconnect_first_two(&mut w);

    log_in(&mut w);
    mint(&mut w, 900);
    assert_eq!(stored(&w), ("s-1", "", 1));

    mint_at(&mut w, 1, |_| None);
    assert_eq!(stored(&w), ("s-2", "s-2", 0));
}

#[test]
fn a_secret_that_only_causes_server_errors_is_given_up() {
    let mut w = two_users();
    give(&mut w, "typo");
    for _ in 0..6 {
        mint_at(&mut w, 1, |secret| {
            (secret == "typo").then(|| failure(FailureClass::Transient))
        });
    }
    assert_eq!((stored(&w), w.token().generation.0), (("s-1", "", 0), 3));
}

#[test]
fn a_pending_secret_survives_a_later_edit_and_a_key_rotation() {
    let mut w = two_users();
    give(&mut w, "s-2");
    let mut later = update(&w);
    later.connector.app_name = "later".to_owned();
    w.done(Command::UpdateConnector(Box::new(later)));

    let id = DataKeyId(2);
    w.done(Command::AddDataKey(AddDataKey {
        id,
        wrapped: bootstrap_key(),
    }));
    let items = keys::sealed(&w.state)
        .map(|(place, from)| Resealed {
            place,
            from: from.id(),
            to: Sealed {
                key: id,
                ..from.clone()
            },
        })
        .collect();
    w.done(Command::Reseal(Reseal { items }));

    mint_at(&mut w, 1, accepts("s-2"));
    assert_eq!(stored(&w), ("s-2", "later", 0));
    assert_eq!(
        credential(&w, CONNECTOR.0)
            .refresh
            .as_ref()
            .unwrap()
            .material["client_secret"]
            .key,
        id
    );
}

#[test]
fn the_limited_search_for_canaries_includes_a_new_user() {
    let mut w = two_users();
    give(&mut w, "s-2");
    disconnect_first_two(&mut w);

    // A login without a refresh token can test nothing.
    let unable = Granted {
        token: Some(GrantToken::Access(Fingerprint(1))),
        ..Granted::default()
    };
    let first = 10_000;
    let last = first + EXAMINED_MAX as u128;
    for batch in Vec::from_iter(first..last).chunks(BATCH_MAX) {
        import_all(&mut w, batch, &unable);
    }
    let template = credential(&w, CONNECTOR.0).id.clone();
    let canary = |w: &World| w.state.canary_of(&template).map(|c| c.id.provider);
    assert_eq!(canary(&w), None);

    import(&mut w, last, &Granted::default());
    assert_eq!(canary(&w), Some(ProviderId(last)));
}

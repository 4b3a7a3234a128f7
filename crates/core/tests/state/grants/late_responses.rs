//! A replica returns with the response of a mint that has been retried meanwhile.

use evermint_core::command::{Command, DeleteRefresh, Refusal, ReplaceMaterial};
use evermint_core::credential::{Refresh, Verdict};
use evermint_core::id::TicketId;
use evermint_core::mint::FailureClass::{GrantRefused, Transient, Unclear, Unsent};
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::version::{FEATURE_LEVEL, LEVEL_6};

use crate::support::{World, sealed, token};

const LOST: u128 = 2;
const RETRY: u128 = 3;

/// The ticket `LOST` has expired, and `RETRY` is running.
fn retrying(level: u32) -> World {
    let mut w = World::at_level(level, ReplayPolicy::Strict);
    w.done(w.claim(1));
    w.done(w.commit(1, "spent"));
    w.done(w.claim(LOST));
    w.done(w.expire(LOST));

    w.now = w.token().due().unwrap().0;
    w.done(w.claim(RETRY));
    w
}

fn refresh(w: &World) -> &Refresh {
    w.token().refresh.as_ref().unwrap()
}

#[test]
fn a_late_refresh_token_is_used_however_the_retry_has_failed() {
    for class in [
        Some(GrantRefused),
        Some(Transient),
        Some(Unsent),
        Some(Unclear),
        None,
    ] {
        let mut w = retrying(FEATURE_LEVEL);
        assert_eq!(
            w.propose(w.commit(LOST, "late")),
            Err(Refusal::TicketOutstanding)
        );
        w.done(class.map_or(w.expire(RETRY), |class| w.fail(RETRY, class)));
        let served = w.token().value.clone();

        w.done(w.commit(LOST, "late"));

        assert_eq!(
            refresh(&w).material.get("refresh_token"),
            Some(&sealed("late")),
            "{class:?}"
        );
        assert_eq!(w.token().value, served);
        assert_eq!(w.token().due().unwrap().0, w.now);

        w.done(w.claim(4));
        w.done(w.commit(4, "next"));
        assert_eq!(w.token().verdict(w.now), Verdict::Fresh);
        assert_eq!(
            w.propose(w.commit(LOST, "late")),
            Err(Refusal::TicketNotCurrent)
        );
    }
}

#[test]
fn a_late_response_changes_nothing_once_the_grant_is_minted_replaced_or_deleted() {
    let changes: [fn(&mut World); 4] = [
        |w| {
            w.done(w.claim(4));
            w.done(w.commit(4, "newer"));
        },
        |w| w.configure(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict),
        |w| {
            w.done(Command::ReplaceMaterial(ReplaceMaterial {
                credential: token(),
                material: [("refresh_token".to_owned(), sealed("other"))].into(),
                material_ends: [].into(),
            }))
        },
        |w| {
            w.done(Command::DeleteRefresh(DeleteRefresh {
                credential: token(),
            }))
        },
    ];
    for change in changes {
        let mut w = retrying(FEATURE_LEVEL);
        w.done(w.fail(RETRY, Transient));
        change(&mut w);
        let before = w.token().clone();

        assert_eq!(
            w.propose(w.commit(LOST, "late")),
            Err(Refusal::TicketNotCurrent)
        );
        assert_eq!(*w.token(), before);
    }
}

#[test]
fn a_grant_that_the_retry_has_revoked_still_names_the_lost_mint() {
    let mut w = retrying(FEATURE_LEVEL);
    w.done(w.fail(RETRY, GrantRefused));
    assert!(refresh(&w).health().remedy.contains("if replica 1 is down"));
    w.done(w.commit(LOST, "late"));

    w.done(w.claim(4));
    w.done(w.fail(4, GrantRefused));

    assert_eq!(w.token().due(), None);
    assert!(
        refresh(&w)
            .health()
            .cause
            .contains(&TicketId(LOST).to_string())
    );
}

#[test]
fn a_late_response_without_a_new_refresh_token_leaves_the_refusal_final() {
    let mut w = retrying(FEATURE_LEVEL);
    w.done(w.fail(RETRY, GrantRefused));
    let Command::CommitMint(mut commit) = w.commit(LOST, "late") else {
        unreachable!()
    };
    commit.mint.new_material.clear();

    assert_eq!(
        w.propose(Command::CommitMint(commit)),
        Err(Refusal::TicketNotCurrent)
    );
    assert_eq!(w.token().due(), None);
    assert_eq!(refresh(&w).superseded_tickets(), []);
}

#[test]
fn a_cluster_with_an_earlier_release_refuses_a_late_response_as_that_release_does() {
    let mut w = retrying(LEVEL_6);
    w.done(w.fail(RETRY, GrantRefused));

    assert_eq!(
        w.propose(w.commit(LOST, "late")),
        Err(Refusal::TicketNotCurrent)
    );
    assert_eq!(refresh(&w).superseded, None);
}

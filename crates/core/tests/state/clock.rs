//! Tests of the correction of a cluster clock that is ahead of real time.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::command::{
    Command, CorrectClock, DeleteRefresh, Done, StaticValue, UpdateProvider,
};
use evermint_core::id::*;
use evermint_core::state::State;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::time::{CalendarMs, UnixMs, millis};

use crate::support::*;

const HOUR: Duration = Duration::from_secs(3_600);

fn given() -> CredentialId {
    CredentialId {
        provider: ProviderId(1),
        key: key("GIVEN"),
    }
}

fn expiry(state: &State, credential: &CredentialId) -> UnixMs {
    let value = state.credentials[credential].value.as_ref();
    value.unwrap().expires_at.unwrap()
}

fn set_given(w: &mut World, date: CalendarMs) {
    w.done(Command::UpdateProvider(UpdateProvider {
        id: ProviderId(1),
        expected_version: None,
        config: BTreeMap::new(),
        credentials: BTreeMap::from([(
            key("GIVEN"),
            Some(StaticValue {
                sealed: sealed("key"),
                expires_at: Some(date),
            }),
        )]),
        expires_at: BTreeMap::new(),
    }));
}

#[test]
fn a_correction_moves_dates_of_operators_and_no_lifetimes() {
    let mut w = World::new(ReplayPolicy::Strict);
    let date = w.date() + HOUR * 10;
    set_given(&mut w, date);
    w.done(w.claim(1));
    w.done(w.commit(1, "minted"));
    let minted = expiry(&w.state, &token());

    // Wrong wall clocks push the clock ahead by two hours.
    w.now = w.now + HOUR * 2;
    let ahead_ms = millis(HOUR * 2);
    let touched = w.state.credentials[&given()].touched;
    w.done(Command::CorrectClock(CorrectClock { ahead_ms }));
    assert_eq!(expiry(&w.state, &given()), date.to_cluster_time(HOUR * 2));
    assert!(w.state.credentials[&given()].touched > touched);
    assert_eq!(expiry(&w.state, &token()), minted);
    assert_eq!(w.date(), w.now.to_date(HOUR * 2));
    let last = w.state.audit.get_max().unwrap().1.clone();
    assert_eq!(last.at, w.date());

    // A date that is given now is meant in real time, too.
    set_given(&mut w, date);
    assert_eq!(expiry(&w.state, &given()), date.to_cluster_time(HOUR * 2));

    let again = w.propose(Command::CorrectClock(CorrectClock { ahead_ms }));
    assert_eq!(again, Ok(Done::Changed(false)));
    // The value outlives its refresh, and keeps its lifetime.
    w.done(Command::DeleteRefresh(DeleteRefresh {
        credential: token(),
    }));
    w.done(Command::CorrectClock(CorrectClock { ahead_ms: 0 }));
    assert_eq!(
        expiry(&w.state, &given()),
        date.to_cluster_time(Duration::ZERO)
    );
    assert_eq!(expiry(&w.state, &token()), minted);
}

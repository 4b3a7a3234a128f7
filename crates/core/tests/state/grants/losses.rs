//! Which histories of a mint count as a lost grant.

use evermint_core::command::{Command, FailMint};
use evermint_core::id::TicketId;
use evermint_core::mint::FailureClass::{GrantRefused, Throttled, Transient, Unclear};
use evermint_core::mint::{Failure, FailureClass, FailureKind};
use evermint_core::strategy::ReplayPolicy;

use crate::support::{World, failure, token};

#[derive(Clone, Copy, Debug)]
enum End {
    /// The replica sees the response get lost.
    Lost,
    /// The replica crashes, and reports the loss after its restart.
    Crash,
    /// The ticket expires before the replica stops waiting for the response.
    LateLoss,
    Fails(FailureClass),
    Succeeds,
}

fn lost_response(ticket: u128) -> Command {
    Command::FailMint(FailMint {
        credential: token(),
        ticket: TicketId(ticket),
        failure: Failure {
            kind: FailureKind::LostResponse,
            ..failure(Unclear)
        },
    })
}

fn after(replay: ReplayPolicy, history: &[End]) -> World {
    let mut w = World::new(replay);
    w.mint(1, "rt-1");
    for (ticket, end) in (2..).zip(history) {
        w.now = w.token().due().unwrap().0;
        w.done(w.claim(ticket));
        match *end {
            End::Lost => w.done(lost_response(ticket)),
            End::Crash => w.done(w.fail(ticket, Unclear)),
            End::LateLoss => {
                w.done(w.expire(ticket));
                w.done(lost_response(ticket));
            }
            End::Fails(class) => w.done(w.fail(ticket, class)),
            End::Succeeds => w.done(w.rotation(ticket, "rt-1", "rt-2")),
        }
    }
    w
}

/// The numbers of proven losses and of mints in doubt that the guard is told about.
fn evidence(w: &World) -> (usize, usize) {
    let losses = w.state.losses().recent(w.now).into_values().next();
    losses.map_or((0, 0), |l| (l.proven.len(), l.in_doubt.len()))
}

#[test]
fn only_a_refused_retry_of_a_running_replica_is_evidence_against_the_issuer() {
    use End::{Crash, Fails, LateLoss, Lost, Succeeds};

    let histories: [(&[End], _); 12] = [
        (&[Lost], (0, 1)),
        (&[Lost, Fails(GrantRefused)], (1, 0)),
        (&[Lost, Lost, Fails(GrantRefused)], (1, 0)),
        (&[LateLoss, Fails(GrantRefused)], (1, 0)),
        // A gateway can respond with 503 after the issuer has replaced the token.
        (&[Fails(Transient), Fails(GrantRefused)], (1, 0)),
        (&[Lost, Succeeds], (0, 0)),
        (&[Lost, Fails(Transient)], (0, 0)),
        (&[Fails(Transient)], (0, 0)),
        (&[Fails(GrantRefused)], (0, 0)),
        (&[Fails(Throttled), Fails(GrantRefused)], (0, 0)),
        (&[Crash], (0, 0)),
        (&[Crash, Fails(GrantRefused)], (0, 0)),
    ];
    for (history, expected) in histories {
        let single_use = after(ReplayPolicy::Strict, history);
        assert_eq!(evidence(&single_use), expected, "{history:?}");

        let reusable = after(ReplayPolicy::Safe, history);
        assert_eq!(evidence(&reusable), (0, 0), "{history:?}");
    }
}

#[test]
fn a_loss_is_named_in_the_status_and_slows_mints_for_ten_minutes() {
    let mut w = after(ReplayPolicy::Strict, &[End::Lost, End::Fails(GrantRefused)]);
    assert_eq!(w.refresh().health().kind(), FailureKind::LostResponse);

    w.wait(599_000);
    assert_eq!(evidence(&w), (1, 0));
    w.wait(2_000);
    assert_eq!(evidence(&w), (0, 0));
}

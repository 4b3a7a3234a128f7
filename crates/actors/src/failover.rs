//! Passes a credential to the next replica while this replica cannot reach its issuer.
//!
//! The cause may be local, such as this replica's DNS. When a mint keeps failing, the rules in
//! [`evermint_core::failover`] move the credential. But once the issuer's circuit breaker is open,
//! most mints wait in a queue and never start, so they never fail. A waiting mint therefore
//! *offers* its credential to another replica, by proposing `PassCredential`.

use std::time::Duration;

use evermint_core::command::{Command, PassCredential};
use evermint_core::credential::Credential;
use evermint_core::failover;
use evermint_core::id::CredentialId;
use evermint_core::priority::Priority;
use evermint_failpoint::{Defect, has_defect};
use futures::FutureExt as _;
use tokio::time::{sleep, timeout};

use crate::app::AppState;
use crate::mint;
use crate::offer_pacer::OfferLine;

/// How long a mint waits for its issuer before it is offered, and the interval between offers.
const OFFER_DELAY: Duration = Duration::from_secs(1);

/// The same for a mint that nobody waits for. There can be very many.
const BACKGROUND_OFFER_DELAY: Duration = Duration::from_secs(60);

/// How often a mint checks whether there is a replica to take it.
const CANDIDATE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps offering the credential whenever its issuer's breaker is open. Never returns: the caller
/// drops it when the mint may start.
pub(crate) async fn offer_during_outage(
    app: &AppState,
    id: &CredentialId,
    priority: Priority,
) -> ! {
    let delay = match priority {
        Priority::Awaited | Priority::Scheduled => OFFER_DELAY,
        Priority::Background => BACKGROUND_OFFER_DELAY,
    };

    loop {
        sleep(delay).await;
        // Nearly all mints are admitted before this point, and should not pay for the size of this
        // future.
        Box::pin(offer(app, id, priority)).await;
    }
}

/// Makes at most one offer, once there is another replica, the breaker is open, the credential may
/// move, and the [pacer](crate::offer_pacer) allows it.
async fn offer(app: &AppState, id: &CredentialId, priority: Priority) {
    while !failover::is_possible(&app.view.state(), app.me.replica) {
        sleep(CANDIDATE_POLL_INTERVAL).await;
    }

    let facts = app.facts(&app.view.state(), id);
    let Some(credential) = &facts.credential else {
        return;
    };

    // The breaker is that of the next mint, which may be for a derived credential.
    let derivation = facts.derivation(credential, facts.next_borrower());
    let derivation = derivation.as_ref();
    let watch_breaker = || {
        mint::with_due_mint(app, credential, derivation, priority, |due| {
            app.minter.outage(due)
        })
    };
    let Some(outage) = watch_breaker() else {
        return;
    };
    let outage = outage.await;

    let Some(line) = app.offers.line(credential, outage.is_of_one_app) else {
        return;
    };
    wait_for_round(app, credential, &line).await;

    let is_urgent = match priority {
        Priority::Awaited => true,
        // The token can still be replaced before it expires.
        Priority::Scheduled => credential.needed_by() > app.view.now(),
        Priority::Background => false,
    };
    let probe = || {
        mint::with_due_mint(app, credential, derivation, priority, |due| {
            app.minter.probe_now(due)
        });
    };
    if !has_defect(Defect::OffersWithoutEvidence) {
        line.turn(is_urgent, probe).await;
    }

    // The line can be minutes long, so the issuer may have recovered in the meantime.
    let is_still_down = watch_breaker().is_some_and(|outage| outage.now_or_never().is_some());
    if !is_still_down {
        return;
    }

    let command = Command::PassCredential(PassCredential {
        credential: id.clone(),
        owner: app.me.replica,
        attempt: credential.attempt,
        cause: outage.cause,
    });

    if let Err(error) = app.proposer.propose(command).await {
        tracing::debug!(credential = %id, %error, "cannot offer a credential to another replica yet");
    }
}

/// Waits out the pause after a round in which every replica has failed. It ends early if the issuer's
/// mints have resumed since one of the others failed. Mints that never stopped prove nothing: the
/// credential itself may be broken.
async fn wait_for_round(app: &AppState, credential: &Credential, line: &OfferLine) {
    let failures = credential.failover.iter().flat_map(|f| &f.failed);
    let of_others = failures.filter(|(replica, _)| **replica != app.me.replica);
    let failed_at = of_others.map(|(_, attempt)| attempt.at).min();
    let may_end_early = !has_defect(Defect::RoundsNeverEndEarly);

    let pause = credential.movable_from().since(app.view.now());
    match failed_at.filter(|_| may_end_early) {
        Some(failed_at) => drop(timeout(pause, line.resumed_after(failed_at)).await),
        None => sleep(pause).await,
    }
}

//! Passes a credential to the next replica while this replica cannot reach its issuer.
//!
//! The cause may be local, such as this replica's DNS. When a mint keeps failing, the rules in
//! [`evermint_core::failover`] move the credential. But once the issuer's circuit breaker is open,
//! most mints wait in a queue and never start, so they never fail. A waiting mint therefore
//! *offers* its credential to another replica, by proposing `PassCredential`.

use std::convert::Infallible;
use std::time::Duration;

use evermint_core::command::{Command, PassCredential};
use evermint_core::credential::Credential;
use evermint_core::failover;
use evermint_core::id::CredentialId;
use futures::FutureExt as _;
use tokio::time::sleep;

use crate::app::AppState;
use crate::mint;
use crate::offer_pacer::Backlog;

/// How long a mint waits for its issuer before it is offered, and the interval between offers.
const OFFER_DELAY: Duration = Duration::from_secs(1);

/// The same for a keep-alive. Nobody waits for it, and there can be very many.
const KEEP_ALIVE_OFFER_DELAY: Duration = Duration::from_secs(60);

/// How often a mint checks whether there is a replica to take it.
const CANDIDATE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps offering the credential whenever its issuer's breaker is open. Never returns: the caller
/// drops it when the mint may start.
pub(crate) async fn offer_during_outage(app: &AppState, id: &CredentialId) -> Infallible {
    let is_keep_alive = app
        .view
        .state()
        .credentials
        .get(id)
        .is_some_and(|credential| app.is_keep_alive(credential));
    let delay = if is_keep_alive {
        KEEP_ALIVE_OFFER_DELAY
    } else {
        OFFER_DELAY
    };

    loop {
        sleep(delay).await;
        // Nearly all mints are admitted before this point, and should not pay for the size of this
        // future.
        Box::pin(offer(app, id)).await;
    }
}

/// The rate-limited line in which a credential has to wait before it is offered. `None` if it is
/// urgent: its token can still be replaced before it expires, or a reader or a login is waiting for
/// it.
fn offer_backlog(app: &AppState, credential: &Credential) -> Option<Backlog> {
    let refresh = credential.refresh.as_ref()?;
    let is_urgent =
        credential.needed_by() > app.view.now() || refresh.is_wanted || refresh.is_logging_in();

    (!is_urgent).then(|| Backlog {
        token_url: refresh.config.token_url.clone(),
        is_keep_alive: app.is_keep_alive(credential),
    })
}

/// Makes at most one offer, once there is another replica, the credential may move, and the breaker
/// is open.
async fn offer(app: &AppState, id: &CredentialId) {
    while !failover::is_possible(&app.view.state(), app.me.replica) {
        sleep(CANDIDATE_POLL_INTERVAL).await;
    }

    let facts = app.facts(&app.view.state(), id);
    let Some(credential) = &facts.credential else {
        return;
    };
    sleep(credential.movable_from().since(app.view.now())).await;

    // The breaker is that of the next mint, which may be for a derived credential. `outage`
    // completes when the breaker is open, with a text that describes the outage.
    let derivation = facts.derivation(credential, facts.next_borrower());
    let watch_breaker = || {
        mint::with_due_mint(app, credential, derivation.as_ref(), |due| {
            app.minter.outage(due)
        })
    };
    let Some(outage) = watch_breaker() else {
        return;
    };
    let cause = outage.await;

    if let Some(backlog) = offer_backlog(app, credential) {
        app.offers.turn(backlog).await;

        // The line can be minutes long, so the issuer may have recovered in the meantime.
        let is_still_down = watch_breaker().is_some_and(|outage| outage.now_or_never().is_some());
        if !is_still_down {
            return;
        }
    }

    let command = Command::PassCredential(PassCredential {
        credential: id.clone(),
        owner: app.me.replica,
        attempt: credential.attempt,
        cause,
    });

    if let Err(error) = app.proposer.propose(command).await {
        tracing::debug!(credential = %id, %error, "cannot offer a credential to another replica yet");
    }
}

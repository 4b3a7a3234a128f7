//! Tells the readers of a connection when its mint cannot come in time, so that they do not wait.
//!
//! Only the owner knows that: its issuer is in a lasting outage, or more readers have come than its
//! rate limit can serve. The mint itself is not dropped.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::Credential;
use evermint_core::mint::Admission;
use evermint_core::priority::{Priority, READER_TIMEOUT};
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use crate::app::AppState;
use crate::mint;

/// How often a waiting mint looks for new announcements of readers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a mint without a place stays out of the queue. If it is still awaited after that, its
/// reader has asked again, and will find the token later.
const EXCESS_DELAY: Duration = READER_TIMEOUT.saturating_add(Duration::from_secs(1));

/// Whether only readers wait for the next mint, and not a login or the retry of a lost mint.
pub(crate) fn applies_to(credential: &Credential, priority: Priority) -> bool {
    priority == Priority::Awaited
        && credential.is_routine_refresh()
        && !mint::is_attended(credential)
        && !credential.has_lost_mint()
}

/// Waits for `admission`, and meanwhile turns away the readers for whom it would be too late.
pub(crate) async fn admit(
    app: &AppState,
    credential: &Arc<Credential>,
    admission: BoxFuture<'static, Admission>,
) -> Admission {
    let place = mint::with_due_mint(app, credential, None, Priority::Awaited, |due| {
        app.minter.place_for_reader(due)
    });
    if matches!(place, Some(None)) {
        let turning_away = answer_readers(app, credential, || std::future::ready(true));
        drop(timeout(EXCESS_DELAY, turning_away).await);
    }

    tokio::select! {
        biased;
        admission = admission => admission,
        never = answer_readers(app, credential, || is_down(app, credential)) => match never {},
    }
}

/// Asks `is_futile` now and after each announcement of a reader, and turns the readers away if so.
async fn answer_readers<F: Future<Output = bool>>(
    app: &AppState,
    credential: &Credential,
    is_futile: impl Fn() -> F,
) -> ! {
    loop {
        let announced_at = app.readers.announced_at(&credential.id);
        if is_futile().await {
            app.view.turn_away_readers(&credential.id);
        }
        while app.readers.announced_at(&credential.id) == announced_at {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits for an outage, and returns whether it has lasted long and no other replica can help.
async fn is_down(app: &AppState, credential: &Arc<Credential>) -> bool {
    let outage = mint::with_due_mint(app, credential, None, Priority::Awaited, |due| {
        app.minter.outage(due)
    });
    let Some(outage) = outage else {
        return false;
    };
    let outage = outage.await;
    let Some(line) = app.offers.line(credential, outage.is_of_one_app) else {
        return false;
    };

    let (state, now) = (app.view.state(), app.view.now());
    let owners = state.shards.values().map(|shard| shard.replica);
    outage.is_lasting && line.have_failed(owners.filter(|id| *id != app.me.replica), now)
}

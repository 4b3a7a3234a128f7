//! Passes the changes of the replicated state to an actor.

use std::sync::Arc;

use evermint_core::port::{StateUpdate, Touched};
use evermint_runtime::catch_panic;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;

/// Calls `deliver` once with the whole state, before this function returns. A task then calls it
/// with each change, until the returned handle is dropped.
pub(crate) fn start(
    app: &Arc<AppState>,
    deliver: impl Fn(&AppState, StateUpdate) + Send + Sync + 'static,
) -> AbortOnDropHandle<()> {
    let app = Arc::clone(app);
    let mut first_subscription = Some(subscribe(&app, &deliver));

    AbortOnDropHandle::new(tokio::spawn(async move {
        // A panic in `deliver` loses a change, so the next round subscribes again, which delivers
        // the whole state.
        loop {
            let feed = async {
                let mut changes = first_subscription
                    .take()
                    .unwrap_or_else(|| subscribe(&app, &deliver));
                while let Some(change) = changes.next().await {
                    deliver(&app, change);
                }
            };
            let has_stream_ended = catch_panic("changes for an actor", feed).await.is_some();
            if has_stream_ended {
                return;
            }
        }
    }))
}

/// Subscribes to the changes, and then delivers the current state.
fn subscribe(
    app: &AppState,
    deliver: &impl Fn(&AppState, StateUpdate),
) -> BoxStream<'static, StateUpdate> {
    let changes = app.view.changes();

    // This covers the entries that were applied before the subscription.
    let everything = StateUpdate {
        state: app.view.state(),
        touched: Touched::Everything,
    };
    deliver(app, everything);
    changes
}

//! Tells the minter which grants the replicated state shows as [lost](evermint_core::losses), so
//! that it puts fewer others at risk.

use std::sync::{Arc, Mutex};

use evermint_core::losses::LossIndex;
use evermint_runtime::lock;
use tokio_util::task::AbortOnDropHandle;

use crate::app::AppState;
use crate::feed;

/// Reports the current losses before it returns, and then each change.
pub(crate) fn report(app: &Arc<AppState>) -> AbortOnDropHandle<()> {
    let reported: Mutex<Option<LossIndex>> = Mutex::default();
    feed::start(app, move |app, change| {
        let mut reported = lock(&reported);
        let losses = change.state.losses();
        if reported.as_ref() != Some(losses) {
            let now = app.view.now();
            app.minter.note_losses(losses.recent(now), now);
            *reported = Some(losses.clone());
        }
    })
}

//! Notices that a login was replaced, so that streams can move to the new one before the old one
//! expires.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::cluster_ca::sha256;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::login::token_source::TokenSource;

/// How often the login is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a channel that reports each change of the login. It is closed if `source` may not be
/// polled. The task that reads the login ends with the last receiver.
pub(crate) fn watch_login(
    runtime: &Handle,
    source: Option<Arc<dyn TokenSource>>,
) -> watch::Receiver<()> {
    let (sender, changes) = watch::channel(());
    if let Some(source) = source.filter(|source| source.may_be_polled()) {
        runtime.spawn(async move {
            tokio::select! {
                () = report_changes(&*source, &sender) => {}
                () = sender.closed() => {}
            }
        });
    }
    changes
}

async fn report_changes(source: &dyn TokenSource, changes: &watch::Sender<()>) {
    let mut known = None;
    loop {
        if let Some(current) = digests(source).await {
            if known.as_ref().is_some_and(|known| *known != current) {
                changes.send_replace(());
            }
            known = Some(current);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// `None` if the login cannot be read. The next request reports that.
async fn digests(source: &dyn TokenSource) -> Option<Vec<[u8; 32]>> {
    let mut digests = vec![sha256(source.token().await.ok()?.expose())];
    for (_, value) in source.metadata().await.ok()? {
        digests.push(sha256(value.expose()));
    }
    Some(digests)
}

//! A stream of server-sent events that tells an open page when it is outdated. The page then
//! reloads.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use evermint_core::port::StateUpdate;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};

use crate::site::Site;
use crate::visit::{Refusal, Visit};

/// Shortest time between two updates of an open page.
const UPDATE_MIN: Duration = Duration::from_secs(1);
/// Longest time between two updates, as pages show relative times.
const UPDATE_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn stream(State(site): State<Site>, request: Parts) -> Result<Response, Refusal> {
    let changes = match Visit::new(&request, &site).await {
        // An event stream cannot follow a redirect to the login page, so it gets a plain 401.
        Err(Refusal::Login(..)) => return Ok(StatusCode::UNAUTHORIZED.into_response()),
        visit => visit?.view.changes(),
    };

    let closed = site.closed.clone().cancelled_owned();
    let logged_out = async move {
        while Visit::new(&request, &site).await.is_ok() {
            tokio::time::sleep(UPDATE_MIN).await;
        }
    };
    let updates = updates(changes).take_until(closed).take_until(logged_out);
    let stream = Sse::new(updates).keep_alive(KeepAlive::default());
    Ok(stream.into_response())
}

fn updates(
    changes: BoxStream<'static, StateUpdate>,
) -> impl Stream<Item = Result<Event, !>> + Send {
    futures::stream::unfold(changes, async |mut changes| {
        tokio::time::sleep(UPDATE_MIN).await;
        let _ = tokio::time::timeout(UPDATE_MAX, changes.next()).await;

        // One update is enough for all changes so far.
        while let Some(Some(_)) = changes.next().now_or_never() {}
        Some((Ok(Event::default().data("changed")), changes))
    })
}

//! `POST /token` of the test issuer: handles a request, and applies the fault that a test has
//! scripted for it, such as a delay or a lost response.
//!
//! The request is processed in a separate task, because a real server also spends the refresh token
//! if the client has disconnected. The handler only waits for the outcome. If the connection closes
//! first, the server drops the handler and with it the [`Exchange`].

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{Response, StatusCode};
use tokio::sync::oneshot;

use crate::desk::{Desk, Held};
use crate::endpoints::answer::Answer;
use crate::endpoints::exchange::Exchange;
use crate::endpoints::request::TokenRequest;
use crate::endpoints::wire::Wire;
use crate::fault::{Mode, Release};
use crate::history::End;

/// Maximum size of a request body, in bytes.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Result of a request.
enum Outcome {
    Answer(Answer),
    /// Close the connection.
    Drop,
}

/// Records the request in the history, starts its task, and sends the outcome.
pub(crate) async fn token(
    State(desk): State<Arc<Desk>>,
    ConnectInfo(wire): ConnectInfo<Wire>,
    request: Request,
) -> Response<Body> {
    let arrived = desk.now();
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, REQUEST_BYTES_MAX).await else {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
        return response;
    };
    let request = TokenRequest::parse(&head.headers, &body);
    let (seq, fault) = desk.open(arrived, &request);
    let mut exchange = Exchange::new(Arc::clone(&desk), seq);

    let (done, outcome) = oneshot::channel();
    let serving = Arc::clone(&desk);
    desk.tasks.spawn(async move {
        let stop = serving.stop.clone();
        let outcome = stop
            .run_until_cancelled(serve(&serving, seq, request, fault))
            .await;
        // The receiver is gone if the client has disconnected.
        let _ = done.send(outcome.unwrap_or(Outcome::Drop));
    });
    match outcome.await {
        Ok(Outcome::Answer(answer)) => answer.into_response(exchange),
        Ok(Outcome::Drop) | Err(_) => {
            exchange.end(End::Dropped);

            // A handler can only return a response, so this one closes the connection and then
            // waits to be dropped.
            wire.cut();
            pending().await
        }
    }
}

/// Applies a fault that strikes before the processing, processes the request unless that fault
/// prevents it, and applies a fault that strikes afterwards.
async fn serve(desk: &Arc<Desk>, seq: u64, request: TokenRequest, fault: Option<Mode>) -> Outcome {
    let latency = desk.lock().latency;
    if !latency.is_zero() {
        tokio::time::sleep(latency).await;
    }
    match &fault {
        Some(Mode::DropBefore) => return Outcome::Drop,
        Some(mode @ Mode::HoldBefore) if hold(desk, seq, &request, mode).await == Release::Drop => {
            return Outcome::Drop;
        }
        Some(Mode::Status {
            status,
            headers,
            body,
        }) => {
            let answer = Answer::scripted(*status, headers, body);
            desk.change(|state| {
                if let Some(record) = state.history.record(seq) {
                    record.status = Some(answer.status());
                }
            });
            return Outcome::Answer(answer);
        }
        _ => {}
    }
    let answer = match desk.serve(seq, &request) {
        Ok((minted, scope)) => Answer::minted(&minted, scope, request.grant_type()),
        Err(refusal) => Answer::refused(&refusal),
    };
    match &fault {
        Some(Mode::DropAfter) => return Outcome::Drop,
        Some(Mode::DelayAfter { ms }) => tokio::time::sleep(Duration::from_millis(*ms)).await,
        Some(mode @ Mode::HoldAfter) if hold(desk, seq, &request, mode).await == Release::Drop => {
            return Outcome::Drop;
        }
        Some(Mode::Torn) => return Outcome::Answer(answer.torn()),
        _ => {}
    }
    Outcome::Answer(answer)
}

/// Lists request `seq` as held, and waits until the test releases it.
async fn hold(desk: &Desk, seq: u64, request: &TokenRequest, mode: &Mode) -> Release {
    let (release, released) = oneshot::channel();
    let held = Held {
        seq,
        client: request.claimed_client(),
        mode: mode.name().to_owned(),
    };
    desk.change(|state| state.held.push((held, release)));
    released.await.unwrap_or_default()
}

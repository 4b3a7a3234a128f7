//! The app that receives the cluster's webhook events. It refuses the first delivery of each event
//! about a user, so that every run also tests redelivery.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, StatusCode};
use axum::{Router, routing};
use evermint_harness::free_port;
use evermint_proto::v1;
use evermint_proto::v1::webhooks_client::WebhooksClient;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::error::Error;
use crate::history::{Event, Recorder, unix_ms};
use crate::issuer_proxy::IssuerProxies;
use crate::world::World;

const NAME: &str = "app";

/// The time of the first delivery of each event, by its id.
type Arrivals = Mutex<BTreeMap<Vec<u8>, u64>>;

/// The receiver; it ends when this is dropped.
pub struct App {
    _server: JoinSet<std::io::Result<()>>,
    _proxies: IssuerProxies,
}

impl App {
    /// Starts the receiver, and creates its webhook.
    ///
    /// # Errors
    /// If there is no port, or the cluster refuses the webhook.
    pub async fn start(world: &World) -> Result<Self, Error> {
        // The proxies need the same port in each replica's namespace. The replicas already run, so
        // one of their connections may use a port that the kernel would choose here.
        let listener = TcpListener::bind(("127.0.0.1", free_port())).await?;
        let address = listener.local_addr()?;
        let proxies = IssuerProxies::to(address, &world.net, world.places.len())?;

        let (recorder, arrivals) = (Arc::clone(&world.recorder), Arc::default());
        let handler = move |headers: HeaderMap, body: String| {
            let status = receive(&recorder, &arrivals, &headers, &body);
            std::future::ready(status.unwrap_or(StatusCode::BAD_REQUEST))
        };
        let router = Router::new().route("/events", routing::post(handler));
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, router).into_future());

        let create = v1::CreateWebhookRequest {
            name: NAME.to_owned(),
            url: proxies.url("events"),
            ..Default::default()
        };
        let created = WebhooksClient::new(world.channel(0))
            .create_webhook(create)
            .await;
        created.map_err(|status| Error::context("the webhook", status))?;
        Ok(Self {
            _server: server,
            _proxies: proxies,
        })
    }
}

/// Records an event at its second delivery, and returns the status of the response; `None` for a
/// malformed event.
fn receive(
    recorder: &Recorder,
    arrivals: &Arc<Arrivals>,
    headers: &HeaderMap,
    body: &str,
) -> Option<StatusCode> {
    let event: serde_json::Value = serde_json::from_str(body).ok()?;
    let Some(connector) = event["data"]["connector"].as_str() else {
        return Some(StatusCode::OK);
    };
    let id = headers.get("webhook-id")?.as_bytes();
    let mut arrivals = arrivals.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(first) = arrivals.get(id) else {
        arrivals.insert(id.to_vec(), unix_ms());
        return Some(StatusCode::CONFLICT);
    };

    let date: jiff::Timestamp = event["timestamp"].as_str()?.parse().ok()?;
    recorder.note(Event::Told {
        connector: connector.to_owned(),
        kind: event["type"].as_str()?.to_owned(),
        date_ms: date.as_millisecond().unsigned_abs().min(*first),
    });
    Some(StatusCode::OK)
}

/// Makes the cluster retry its queued events immediately. A condition for [`World::until`]: it
/// fails with a description of the webhook while events are still queued.
pub(crate) async fn flush(world: &World) -> Result<(), String> {
    let retry = v1::UpdateWebhookRequest {
        name: NAME.to_owned(),
        ..Default::default()
    };
    let answer = WebhooksClient::new(world.channel(0))
        .update_webhook(retry)
        .await;
    match answer
        .map_err(|status| status.to_string())?
        .into_inner()
        .webhook
    {
        Some(webhook) if webhook.waiting == 0 => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

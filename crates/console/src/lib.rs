//! The console: pages about the cluster, and forms for its daily work.
//!
//! Each change is a call of this replica's API with the login of the user, and each page checks the
//! role of the API method that returns its contents. So the console shows and changes nothing that
//! the API would refuse.
//!
//! | module | contents |
//! | --- | --- |
//! | `site` | the listener with TLS, the checks of each request, sessions |
//! | `visit` | the user of a request, with the API |
//! | `html` | what the templates in `templates/` show |
//! | `form` | shows a form, and runs it once |
//! | `objects` | links and fields that several nouns share |
//! | `trail` | the search in the audit trail, and plots |
//! | the others | the pages and forms of one noun |
//!
//! `docs/concepts/README.md` defines the product's terms.

mod clients;
mod connectors;
mod credentials;
mod events;
mod form;
mod html;
mod login;
mod objects;
mod providers;
mod sandboxes;
mod site;
mod trail;
mod visit;

use std::sync::Arc;

use axum::http::header;
use axum::routing::get;
use axum::{Router, middleware};
pub use evermint_tls::Files as TlsFiles;
pub use site::openid::OpenId;
use site::{Console, Scheme, guard, listener};
pub use site::{Replica, ReplicaSlot};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use visit::Refusal;

/// The pages for a listener without TLS, which answer only browsers on this host. Open ones are
/// updated until `closed`.
pub fn router(replica: ReplicaSlot, closed: CancellationToken) -> Router {
    pages(Console::new(Scheme::Http, replica, closed))
}

/// Serves the pages with TLS until `closed`, to browsers on any host. Each user has to log in.
///
/// # Errors
/// If the certificate or its key is invalid.
pub fn serve_tls(
    listener: TcpListener,
    files: TlsFiles,
    replica: ReplicaSlot,
    closed: CancellationToken,
) -> Result<(), evermint_tls::Error> {
    let pages = pages(Console::new(Scheme::Https, replica, closed.clone()));
    listener::start(listener, files, pages, closed)
}

fn pages(console: Console) -> Router {
    let file = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
    };
    let style = include_str!("../templates/console.css");
    let script = include_str!("../templates/console.js");
    let icon = include_str!("../templates/icon.svg");
    let scheme = console.scheme;
    Router::new()
        .merge(credentials::routes())
        .merge(providers::routes())
        .merge(connectors::routes())
        .merge(sandboxes::routes())
        .merge(clients::routes())
        .merge(login::routes())
        .route("/audit", get(trail::audit::search))
        .route("/plots", get(trail::plots::show))
        .route("/events", get(events::stream))
        .route(form::SECRET, get(form::show_secret))
        .with_state(Arc::new(console))
        .route("/console.css", file("text/css", style))
        .route("/console.js", file("text/javascript", script))
        .route("/icon.svg", file("image/svg+xml", icon))
        .fallback(async || Refusal::from(Status::not_found("the console has no such page")))
        .layer(middleware::from_fn_with_state(scheme, guard::guard))
}

//! The pages about credentials.

mod history;
mod overview;
mod problems;
mod refresh;
mod search;

use axum::Router;
use axum::routing::get;

use crate::form::action;
use crate::site::Site;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/", get(overview::show))
        .route("/credential", get(history::show))
        .route("/credential/refresh", action(refresh::form, refresh::save))
        .route("/rotate", action(refresh::ask_rotate, refresh::rotate))
}

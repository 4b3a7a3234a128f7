//! The pages about OAuth clients.

mod change;
mod create;
mod show;

use axum::Router;
use axum::routing::get;

use crate::form::action;
use crate::site::Site;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/clients", get(show::list))
        .route("/client", get(show::one))
        .route("/client/new", action(create::form, create::create))
        .route(
            "/client/new-backend",
            action(create::backend_form, create::backend),
        )
        .route("/client/edit", action(change::form, change::save))
        .route("/client/rotate", action(change::ask_rotate, change::rotate))
        .route("/client/delete", action(change::ask_delete, change::delete))
}

//! The pages about connectors and their users.

mod forms;
mod links;
pub(crate) mod show;
mod users;

use axum::Router;
use axum::routing::get;

use crate::form::action;
use crate::site::Site;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/connectors", get(show::list))
        .route("/connector", get(show::one))
        .route("/connector/catalogue", get(forms::catalogue))
        .route("/connector/new", action(forms::ask_create, forms::create))
        .route("/connector/edit", action(forms::ask_save, forms::save))
        .route(
            "/connector/delete",
            action(forms::ask_delete, forms::delete),
        )
        .route("/connector/link", action(links::ask_link, links::link))
        .route(
            "/connector/confirm",
            action(links::ask_confirm, links::confirm),
        )
        .route("/connection", get(users::one))
        .route(
            "/connection/rotate",
            action(users::ask_rotate, users::rotate),
        )
        .route(
            "/connection/delete",
            action(users::ask_delete, users::delete),
        )
}

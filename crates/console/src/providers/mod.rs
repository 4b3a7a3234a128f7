//! The pages about providers.

mod change;
mod create;
mod login;
mod show;

use axum::Router;
use axum::routing::get;

use crate::form::action;
use crate::site::Site;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/providers", get(show::list))
        .route("/provider", get(show::one))
        .route("/provider/catalogue", get(create::catalogue))
        .route("/provider/new", action(create::form, create::create))
        .route("/provider/edit", action(change::form, change::save))
        .route(
            "/provider/delete",
            action(change::ask_delete, change::delete),
        )
        .route("/provider/login", action(login::form, login::again))
        .route(login::RETURN, get(login::finish))
}

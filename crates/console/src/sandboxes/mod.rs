//! The pages about sandboxes.

mod attach;
mod calls;
mod forms;
mod show;

use axum::Router;
use axum::routing::get;

use crate::form::action;
use crate::site::Site;

pub(crate) fn routes() -> Router<Site> {
    Router::new()
        .route("/sandboxes", get(show::list))
        .route("/sandbox", get(show::one))
        .route("/calls", get(calls::show))
        .route("/sandbox/new", action(forms::ask_create, forms::create))
        .route("/sandbox/token", action(forms::ask_token, forms::token))
        .route("/sandbox/revoke", action(forms::ask_revoke, forms::revoke))
        .route("/sandbox/delete", action(forms::ask_delete, forms::delete))
        .route("/sandbox/attach", action(attach::form, attach::attach))
        .route(
            "/sandbox/detach",
            action(attach::ask_detach, attach::detach),
        )
}

//! The page of one user's connection to a connector, and the forms that mint its token and delete
//! it.

use axum::response::Response;
use evermint_proto::v1;
use evermint_proto::v1::rotate_credential_response::Outcome;
use evermint_report::connectors::{connection_fields, state};
use evermint_report::page::Cell;
use tonic::Status;

use crate::form::{Done, Form, Rejected, Typed};
use crate::html::field::Field;
use crate::html::sheet::{Button, Sheet};
use crate::html::{html, link};
use crate::visit::{Refusal, Visit};

/// Longest wait for a mint, in milliseconds.
const MINT_WAIT_MS: u64 = 15_000;

async fn get(visit: &Visit) -> Result<v1::Connection, Status> {
    let request = v1::GetConnectionRequest {
        workspace: visit.workspace.to_string(),
        connector: visit.param("connector").to_owned(),
        user: visit.param("user").to_owned(),
        consistent: false,
    };
    Ok(visit.call(request).await?.connection.unwrap_or_default())
}

pub(super) async fn one(visit: Visit) -> Result<Response, Refusal> {
    let connection = get(&visit).await?;
    let back = format!("Connector {}", connection.connector);
    let mut sheet = Sheet::new(visit.live_frame(connection.user.as_str()))
        .back(visit.page_of("connector", &connection.connector), back);
    let state = state(&connection);
    let has_login = !connection.user_key;

    let new_link = match connection.verdict() {
        v1::Verdict::NeedsReauthorization => Button::main,
        _ => Button::new,
    };
    let new_link = new_link("New link", visit.related("/connector/link"));
    sheet.offer(has_login && visit.may::<v1::CreateLinkRequest>(), new_link);
    let mint = Button::new("Mint now …", visit.related("/connection/rotate"));
    sheet.offer(
        has_login && visit.may::<v1::RotateConnectionRequest>(),
        mint,
    );
    let audit = Button::new("Audit trail", link("/audit", &[("q", &connection.id)]));
    sheet.offer(visit.may_audit(), audit);
    let delete = Button::danger("Delete …", visit.related("/connection/delete"));
    sheet.offer(visit.may::<v1::DeleteConnectionRequest>(), delete);

    if !connection.cause.is_empty() {
        let cause = Cell::new(connection.cause.as_str(), state.tone());
        sheet.notices.push(cause);
    }
    sheet.state = Some(state);
    sheet.describe(connection_fields(
        &connection,
        &visit.target(),
        &visit.calendar(),
    ));
    Ok(html(&sheet))
}

pub(super) async fn ask_rotate(visit: Visit) -> Result<Form, Status> {
    let connection = get(&visit).await?;
    let title = format!("Mint a token for {} now?", connection.user);
    let form = Form::new::<v1::RotateConnectionRequest>(&visit, title, "Mint now");
    Ok(form.about("The result shows whether the grant still works."))
}

pub(super) async fn rotate(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let request = v1::RotateConnectionRequest {
        workspace: visit.workspace.to_string(),
        connector: visit.param("connector").to_owned(),
        user: visit.param("user").to_owned(),
        wait_ms: MINT_WAIT_MS,
    };
    let note = match visit.call(request).await?.outcome() {
        Outcome::Minted => "Minted a new token.",
        Outcome::Failed => "The mint failed.",
        Outcome::Due | Outcome::Unspecified => {
            "The mint is still running. This page updates automatically."
        }
    };
    Ok(Done::back(&visit, note))
}

pub(super) async fn ask_delete(visit: Visit) -> Result<Form, Status> {
    let connection = get(&visit).await?;
    let title = format!("Delete the connection of {}?", connection.user);

    // Include the time of the login, so that the form is refused if the user has logged in again
    // since it was shown.
    let form = Form::new::<v1::DeleteConnectionRequest>(&visit, title, "Delete connection")
        .for_object(&format!("{} {}", connection.id, connection.connected_at_ms))
        .destructive();
    if connection.user_key {
        let about =
            "This deletes the user's key. It stays valid at its service until the user revokes it.";
        return Ok(form.about(about));
    }

    let about = "This destroys the user's grant, and revokes it at the issuer if that is possible.";
    let keep = Field::check("keep_grant", "Leave the grant valid at the issuer");
    Ok(form.about(about).field(keep))
}

pub(super) async fn delete(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let (connector, user) = (visit.param("connector"), visit.param("user"));
    let request = v1::DeleteConnectionRequest {
        keep_grant: typed.is_on("keep_grant"),
        workspace: visit.workspace.to_string(),
        connector: connector.to_owned(),
        user: user.to_owned(),
    };
    let answer = visit.call(request).await?;
    let mut note = format!("Deleted the connection of {user}.");
    if answer.revoking {
        note += " Its revocation is running.";
    } else if !answer.cause.is_empty() {
        note += &format!(" The grant stays valid at the issuer: {}.", answer.cause);
    }
    Ok(Done::Page(visit.page_of("connector", connector), note))
}

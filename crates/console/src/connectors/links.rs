//! The forms that create a user's login link for a connector, and that confirm a login.
//!
//! Normally, the operator's app confirms that the browser belongs to the user. If the connector has
//! no return address, the user sends the confirmation code to the operator instead, who enters it
//! here.

use evermint_core::secret::Secret;
use evermint_proto::v1;
use evermint_report::page::absolute;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, NewSecret, Rejected, Typed};
use crate::html::field::Field;
use crate::objects::name_field;
use crate::visit::Visit;

fn user(visit: &Visit) -> Field {
    let field = Field::text("user", "User").value(visit.param("user"));
    let hint = "Your app's id for the user, such as u-1042. Avoid email addresses, because ids are stored unencrypted.";
    field.required(true).hint(hint)
}

pub(super) async fn ask_link(visit: Visit) -> Result<Form, Status> {
    let connector = show::get(&visit).await?;
    let title = format!("New link for connector {}", connector.name);
    let form =
        Form::new::<v1::CreateLinkRequest>(&visit, title, "Create link").for_object(&connector.id);
    let mut form = form.field(user(&visit));
    for open in &connector.tenant_settings {
        let field = Field::text(format!("config.{}", open.name), open.name.as_str());
        let hint = format!(
            "{}. Leave empty to keep the user's current value.",
            open.description
        );
        form.fields.push(field.hint(hint).rare(!open.required));
    }

    let scopes = Field::text("scopes", "More scopes")
        .hint("Requested in addition to the connector's scopes.");
    let form = form.field(scopes.rare(true)).field(Field::check(
        "show_page",
        "Always begin with a page that names the app and the scopes",
    ));

    let form = if connector.return_to.is_empty() {
        form.about(
            "The connector has no return address. After the login, the user gets a confirmation \
             code to send to you.",
        )
    } else {
        form.about("After the login, your app confirms that the browser belongs to this user.")
            .field(name_field(
                "return_to",
                "Return address",
                connector.return_to,
            ))
    };
    let ttl = Field::text("ttl_ms", "Valid for").placeholder("10m");
    Ok(form.field(ttl.hint("At most 1h.")))
}

pub(super) async fn link(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("connector");
    let request = v1::CreateLinkRequest {
        workspace: visit.workspace.to_string(),
        connector: name.to_owned(),
        user: typed.text("user"),
        return_to: typed.text("return_to"),
        ttl_ms: typed.millis("ttl_ms")?.unwrap_or(0),
        scopes: typed.scopes(),
        config: typed.given("config"),
        show_page: typed.is_on("show_page"),
    };
    let link = visit.call(request).await?;
    let expires = absolute(link.expires_at_ms);
    Ok(Done::Secret(NewSecret {
        title: format!("Link for connector {name}"),
        advice: "Send it to the user. It can be opened once.".to_owned(),
        fields: vec![("user", typed.text("user")), ("expires", expires)],
        label: "Link",
        secret: Secret::from(link.url),
        next: visit.object_page(),
    }))
}

pub(super) async fn ask_confirm(visit: Visit) -> Result<Form, Status> {
    let connector = show::get(&visit).await?;
    let title = format!("Confirm a login for connector {}", connector.name);
    let form =
        Form::new::<v1::ConfirmLinkRequest>(&visit, title, "Connect").for_object(&connector.id);
    let confirmation = Field::secret("confirmation", "Confirmation").required(true);
    Ok(form
        .about(
            "Only enter a code that this user has sent you. Otherwise, somebody else's account \
             could be connected under this user's id.",
        )
        .field(user(&visit))
        .field(confirmation.hint("The code that the user saw on the last page of the login.")))
}

pub(super) async fn confirm(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let (name, user) = (visit.param("connector"), typed.get("user"));
    let request = v1::ConfirmLinkRequest {
        workspace: visit.workspace.to_string(),
        connector: name.to_owned(),
        user: user.to_owned(),
        confirmation: typed.text("secret.confirmation"),
    };
    let note = if visit.call(request).await?.pending {
        "The issuer has not responded yet. This page updates automatically.".to_owned()
    } else {
        format!("Connected {user}.")
    };
    Ok(Done::back(&visit, note))
}

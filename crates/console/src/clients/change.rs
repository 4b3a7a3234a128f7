//! The forms that change and delete an OAuth client, and rotate its secret.

use evermint_proto::v1;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed, duration_text, pairs_text};
use crate::html::field::Field;
use crate::visit::Visit;

pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let client = show::get(&visit).await?;
    let title = format!("Change client {}", client.name);
    let mut form =
        Form::new::<v1::UpdateClientRequest>(&visit, title, "Save").for_object(&client.id);
    if let Some(backend) = &client.backend {
        let names = [&backend.connectors[..], &backend.providers[..]].concat();
        form.fields.extend([
            Field::lines("add_credentials", "May attach")
                .value(names.join("\n"))
                .hint("One provider or connector per line. Running sandboxes keep what they have."),
            Field::lines("labels", "May attach providers with these labels")
                .value(pairs_text(&backend.labels))
                .hint("One NAME=VALUE per line."),
        ]);
    } else if client.connector.is_empty() && !client.agent {
        form.fields.extend([
            Field::lines("add_credentials", "May read")
                .value(client.credentials.join("\n"))
                .hint("One PROVIDER or PROVIDER/KEY per line."),
            Field::lines("labels", "May read providers with these labels")
                .value(pairs_text(&client.labels))
                .hint("One NAME=VALUE per line.")
                .rare(client.labels.is_empty()),
        ]);
    }
    let min_lifetime = Some(client.min_lifetime_ms).filter(|ms| *ms > 0);
    form.fields.push(
        Field::lines("add_networks", "Networks")
            .value(client.networks.join("\n"))
            .hint("One per line. Leave empty to allow any network."),
    );
    if client.backend.is_none() {
        form.fields.push(
            Field::text("min_lifetime_ms", "Minimum token lifetime")
                .value(duration_text(min_lifetime))
                .hint("A token with less time left is replaced before the client gets it."),
        );
    }
    form.fields.push(
        Field::text("lifetime_ms", "Valid from now for")
            .hint("Such as 90d, or 0 to never expire. Leave empty to keep the current expiry."),
    );
    Ok(form)
}

pub(super) async fn save(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let client = show::get(&visit).await?;
    let (add_credentials, remove_credentials) = typed.word_changes("add_credentials");
    let (add_networks, remove_networks) = typed.word_changes("add_networks");
    let (labels, delete_labels) = typed.pair_changes("labels")?;
    let min_lifetime = typed.millis("min_lifetime_ms")?.unwrap_or(0);

    // If another key of a narrowed provider is added, send that provider's narrowing again, so that
    // the key is narrowed too.
    let is_added = |narrowing: &v1::ClientNarrowing| {
        let mut added = add_credentials.iter();
        added.any(|name| name.split('/').next() == Some(&narrowing.provider))
    };
    let request = v1::UpdateClientRequest {
        workspace: visit.workspace.to_string(),
        name: client.name.clone(),
        narrowings: client.narrowings.into_iter().filter(is_added).collect(),
        add_credentials,
        remove_credentials,
        labels,
        delete_labels,
        add_networks,
        remove_networks,
        min_lifetime_ms: typed.is_changed("min_lifetime_ms").then_some(min_lifetime),
        lifetime_ms: typed.millis("lifetime_ms")?,
        expires_at_ms: None,
    };
    let note = if visit.call(request).await?.changed {
        "Saved."
    } else {
        "Nothing has changed."
    };
    Ok(Done::back(&visit, note))
}

pub(super) async fn ask_rotate(visit: Visit) -> Result<Form, Status> {
    let client = show::get(&visit).await?;
    let title = format!("Replace the secret of client {}?", client.name);
    let form = Form::new::<v1::RotateClientSecretRequest>(&visit, title, "Replace secret")
        .for_object(&client.id);
    let keep = Field::text("keep_old_ms", "The old secret stays valid for").value("1h");
    let keep = keep
        .required(true)
        .hint("Enter 0 if the old secret has leaked.");
    Ok(form.field(keep).destructive())
}

pub(super) async fn rotate(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let request = v1::RotateClientSecretRequest {
        workspace: visit.workspace.to_string(),
        name: visit.param("client").to_owned(),
        keep_old_ms: typed.millis("keep_old_ms")?,
    };
    let rotated = visit.call(request).await?;
    let client = rotated.client.unwrap_or_default();
    Ok(show::new_secret(&visit, client, rotated.secret))
}

pub(super) async fn ask_delete(visit: Visit) -> Result<Form, Status> {
    let client = show::get(&visit).await?;
    let title = format!("Delete client {}?", client.name);
    let form =
        Form::new::<v1::DeleteClientRequest>(&visit, title, "Delete client").for_object(&client.id);
    let about = match client.backend {
        Some(_) => {
            "The backend's sandboxes are deleted too, so its running tasks lose their access."
        }
        None => {
            "The client can no longer read tokens. Tokens that it has already read stay valid until they expire."
        }
    };
    Ok(form.about(about).destructive())
}

pub(super) async fn delete(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let name = visit.param("client");
    let request = v1::DeleteClientRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
    };
    visit.call(request).await?;
    let note = format!("Deleted client {name}.");
    Ok(Done::Page("/clients".to_owned(), note))
}

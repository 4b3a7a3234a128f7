//! The forms that change and delete a provider.

use evermint_core::change::ChangeState;
use evermint_core::identity::Identity;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_proto::v1;
use evermint_report::changes;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed, pairs_text, with_warnings};
use crate::html::field::{Field, Kind};
use crate::objects::profiles;
use crate::visit::Visit;

pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let provider = show::get(&visit).await?;
    let refreshes = show::statuses(&visit).await?;
    let found = profiles::find(&visit, &provider.r#type).ok();
    let profile = found.as_ref().map(CatalogEntry::profile);
    let title = format!("Settings of {}", provider.name);
    let mut form = Form::new::<v1::UpdateProviderRequest>(&visit, title, "Save")
        .for_object(&provider.id)
        .about(
            "Leave a secret empty to keep its value. Changing settings or labels requires the \
             editor role.",
        );

    // One field for each static credential, and one for each secret of a refresh.
    for credential in provider.credentials.iter().filter(|c| !c.refreshed) {
        let label = format!("New value of {}", credential.key);
        form.fields.push(Field::secret(&credential.key, label));
    }
    for status in &refreshes {
        let spec = status.strategy.parse().ok();
        let spec = spec.and_then(|strategy| profile?.refresh_spec(None, strategy));
        let declared = spec.iter().flat_map(|spec| &spec.material);
        for material in declared.filter(|m| m.secret) {
            let field = Field::secret(&material.name, format!("New {}", material.name));
            let field = field.hint(material.description.as_str());
            if form.fields.iter().all(|other| other.name != field.name) {
                let is_stored = status.material.contains(&material.name);
                form.fields.push(field.rare(!is_stored));
            }
        }
    }

    // A new secret often belongs to a new OAuth client.
    let client_id = refreshes
        .iter()
        .find_map(|r| r.public_material.get("client_id"));
    let settings = profiles::settings(profile, &provider.config);
    if let Some(id) = client_id
        && settings.iter().all(|f| f.name != "config.client_id")
    {
        let field = Field::text("config.client_id", "client_id");
        form.fields.push(field.value(id).required(true));
    }
    form.fields.extend(settings);

    // Offer the identities with which this type of provider can mint without a stored key.
    let mut choices = vec![(String::new(), "no change".to_owned())];
    for identity in [Identity::Host, Identity::Cluster] {
        if profile.is_some_and(|p| p.minted_with(identity, None, &[]).is_some()) {
            choices.push((identity.to_string(), identity.to_string()));
        }
    }
    if choices.len() > 1 {
        let identity = Field::new(Kind::Choice(choices), "config.identity", "Identity");
        let hint = "Replaces the stored key once the issuer has accepted the new one.";
        form.fields.push(identity.hint(hint).rare(true));
    }

    let labels = Field::lines("labels", "Labels").value(pairs_text(&provider.labels));
    let labels = labels.hint("One NAME=VALUE per line. Clients can select providers by label.");
    let name = Field::text("new_name", "New name")
        .hint("It keeps its grant, its sandboxes and its clients.");
    Ok(form
        .field(name.rare(true))
        .field(labels.rare(provider.labels.is_empty())))
}

pub(super) async fn save(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("provider");
    let (labels, delete_labels) = typed.pair_changes("labels")?;
    let request = v1::UpdateProviderRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        config: typed.given("config"),
        delete_config: typed.emptied("config"),
        credentials: profiles::secrets(&typed),
        labels,
        delete_labels,
        wait: true,
        accept_pending: true,
        new_name: typed.text("new_name"),
        ..Default::default()
    };

    let saved = visit.call(request).await?;
    let name = saved
        .provider
        .as_ref()
        .map_or(name, |provider| &provider.name);
    let mut note = if saved.pending {
        let state = saved.refreshes.iter().find_map(changes::untested);
        changes::saved(state.unwrap_or(ChangeState::Pending))
    } else if saved.known_refresh_token {
        "Saved. This refresh token is not new, so the current grant was kept.".to_owned()
    } else {
        "Saved.".to_owned()
    };
    for sentence in evermint_report::destinations::sentences(&saved.destinations) {
        note += &format!(" {sentence}.");
    }
    let note = with_warnings(&visit, &note, &saved.warnings);
    Ok(Done::Page(visit.page_of("provider", name), note))
}

pub(super) async fn ask_delete(visit: Visit) -> Result<Form, Status> {
    let provider = show::get(&visit).await?;
    let refreshes = show::statuses(&visit).await?;
    let title = format!("Delete provider {}?", provider.name);
    let mut form = Form::new::<v1::DeleteProviderRequest>(&visit, title, "Delete provider")
        .for_object(&provider.id)
        .about("This destroys its credentials and their secrets. It cannot be undone.")
        .destructive();
    if refreshes.iter().any(|status| !status.revoke_url.is_empty()) {
        let revoke = Field::check("revoke", "Also revoke its grant at the issuer");
        form.fields.push(revoke);
    }
    Ok(form)
}

pub(super) async fn delete(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("provider");
    let request = v1::DeleteProviderRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        revoke: typed.is_on("revoke"),
    };
    visit.call(request).await?;
    let note = if typed.is_on("revoke") {
        format!("Deleted provider {name}. The audit trail will show the result of its revocation.")
    } else {
        format!("Deleted provider {name}.")
    };
    Ok(Done::Page("/providers".to_owned(), note))
}

//! The forms that create, change and delete a connector.

use std::collections::BTreeMap;

use axum::response::Response;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::{Profile, RefreshSpec};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_proto::v1;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed, duration_text};
use crate::html::field::Field;
use crate::html::html;
use crate::html::sheet::Sheet;
use crate::objects::{new_name, profiles};
use crate::visit::{Refusal, Visit};

/// Maximum number of API calls for one deletion, which removes the connections in batches. Each
/// call takes up to 10 seconds, and the browser waits for all of them.
const DELETIONS_MAX: usize = 5;

const USER_KEYS: &str = "Each user of your app brings an API key, which your app's backend stores. \
                         The server that gets the keys cannot change while any is stored.";

/// The profile's first way of minting for which a user can log in.
fn login_of(profile: &Profile) -> Option<&RefreshSpec> {
    let mut specs = profile.credentials.iter().flat_map(|c| &c.refresh);
    specs.find(|spec| profiles::has_login(spec))
}

/// The fields for a connector's settings. A setting that selects a tenant is optional, because each
/// user's link can supply it.
fn settings(profile: Option<&Profile>, stored: &BTreeMap<String, String>) -> Vec<Field> {
    let tenancy = profile
        .and_then(|p| Some(p.tenancy(login_of(p)?, stored, &BTreeMap::new())))
        .unwrap_or_default();
    let mut fields = profiles::settings(profile, stored);
    for field in &mut fields {
        if let Some(key) = tenancy.key(field.name.trim_start_matches("config.")) {
            field.is_required = false;
            field.hint = format!(
                "{}. Leave it empty to give it with each user's link.",
                key.description
            );
        }
    }
    fields
}

/// The fields about the app, with the values of `connector`.
fn app_fields(connector: &v1::Connector, return_to: &str) -> [Field; 4] {
    let keep_alive = Some(connector.keep_alive_ms).filter(|ms| *ms > 0);
    [
        Field::text("app_name", "Your app")
            .value(connector.app_name.as_str())
            .hint("Users see this name on the pages of a login."),
        Field::lines(return_to, "Return addresses")
            .value(connector.return_to.join("\n"))
            .hint("The pages of your app to which users may return after a login, one per line."),
        Field::text("connect_url", "Connect page")
            .value(connector.connect_url.as_str())
            .hint(
                "The page of your app where a user connects. Programs receive this URL \
                 when the user has to log in.",
            )
            .rare(connector.connect_url.is_empty()),
        Field::text("keep_alive_ms", "Keep-alive")
            .value(duration_text(keep_alive))
            .hint(
                "How often an unused connection is refreshed, such as 5d. Leave empty for the \
                 service's default.",
            )
            .rare(true),
    ]
}

/// The field `connect_url` of a connector for users' own keys.
fn key_page_field(url: &str) -> Field {
    Field::text("connect_url", "Key page").value(url).hint(
        "The page of your app where a user enters a key. Programs receive this URL when the key \
         is missing.",
    )
}

pub(super) async fn catalogue(visit: Visit) -> Result<Response, Refusal> {
    let mut page = Sheet::new(visit.frame("New connector")).back("/connectors", "All connectors");
    let table = profiles::catalogue(&visit, "/connector/new", |p| {
        login_of(p).is_some() || p.user_key(None).is_some()
    })?;
    page.tables.push(table);
    Ok(html(&page))
}

pub(super) async fn ask_create(visit: Visit) -> Result<Form, Status> {
    let found = profiles::find(&visit, visit.param("type"))?;
    let redirect_uri = profiles::redirect_uri(&visit).await?;
    let profile = found.profile();

    let title = format!("New connector: {}", profiles::title(profile));
    let mut form = Form::new::<v1::CreateConnectorRequest>(&visit, title, "Create connector")
        .back(visit.link("/connector/catalogue", &[]))
        .anywhere(&visit)
        .field(new_name().value(profile.id.as_str()));
    if profile.user_key(None).is_some() {
        form.fields
            .extend(settings(Some(profile), &BTreeMap::new()));
        return Ok(form.about(USER_KEYS).field(key_page_field("")));
    }

    let no_login = || Status::failed_precondition("users cannot authorize this type through OAuth");
    let spec = login_of(profile).ok_or_else(no_login)?;
    let mut form = form.about(profiles::redirect_advice(&redirect_uri));
    form.fields.extend(profiles::material(profile, spec, true));
    let settings = settings(Some(profile), &BTreeMap::new());
    form.fields.extend(settings);
    let app = app_fields(&v1::Connector::default(), "return_to");
    form.fields.extend(app);

    let issuer = Field::text("config.authorization_issuer", "Issuer");
    let issuer = issuer.hint("The expected iss parameter in the issuer's redirect (RFC 9207).");
    let variable = Field::text("credential_key", "Variable");
    let variable = variable.hint("The environment variable for a user's token in sandboxes.");
    Ok(form.field(issuer.rare(true)).field(variable.rare(true)))
}

pub(super) async fn create(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = typed.get("name");
    let refresh = v1::ConfigureRefreshRequest {
        credential_key: typed.text("credential_key"),
        token_url: typed.text("token_url"),
        revoke_url: typed.text("revoke_url"),
        ..Default::default()
    };
    let request = v1::CreateConnectorRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        r#type: visit.param("type").to_owned(),
        config: profiles::public_values(&typed),
        credentials: profiles::secrets(&typed),
        refresh: Some(refresh),
        scopes: typed.scopes(),
        return_to: typed.lines("return_to"),
        connect_url: typed.text("connect_url"),
        app_name: typed.text("app_name"),
        keep_alive_ms: typed.millis("keep_alive_ms")?.unwrap_or(0),
    };
    visit.call(request).await?;
    let note = format!("Created connector {name}. Your app needs a backend for it.");
    Ok(Done::Page(visit.page_of("connector", name), note))
}

pub(super) async fn ask_save(visit: Visit) -> Result<Form, Status> {
    let connector = show::get(&visit).await?;
    let title = format!("Settings of connector {}", connector.name);
    let mut form =
        Form::new::<v1::UpdateConnectorRequest>(&visit, title, "Save").for_object(&connector.id);
    let found = profiles::find(&visit, &connector.r#type).ok();
    let profile = found.as_ref().map(CatalogEntry::profile);

    if connector.user_keys {
        form.fields.push(key_page_field(&connector.connect_url));
        form.fields.extend(settings(profile, &connector.config));
        return Ok(form.about(USER_KEYS));
    }

    let declared = profile.and_then(login_of).map_or(&[][..], |s| &s.material);
    for m in declared
        .iter()
        .filter(|m| m.secret && m.name != REFRESH_TOKEN)
    {
        let field = Field::secret(&m.name, format!("New {}", m.name));
        let field =
            field.hint("A new value applies to all users. Leave empty to keep the current one.");
        let is_stored = connector.secret_material.contains(&m.name);
        form.fields.push(field.rare(!is_stored));
    }

    let scopes = Field::text("scopes", "Scopes").value(connector.scopes.join(" "));
    let scopes = scopes.hint("They apply to the next login of each user.");
    form.fields
        .push(scopes.required(!connector.scopes.is_empty()));
    form.fields.extend(app_fields(&connector, "add_return_to"));

    let public = connector.public_material.iter();
    let public = public.map(|(k, v)| profiles::stored_value(format!("material.{k}"), k, v));
    let mut config = connector.config.clone();

    // This setting is already shown as the field `scopes`.
    config.remove("authorization_scopes");
    let rest = public.chain(settings(profile, &config));
    form.fields.extend(rest.map(|field| field.rare(true)));
    Ok(form)
}

pub(super) async fn save(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("connector");
    let (add_return_to, remove_return_to) = typed.word_changes("add_return_to");
    let keep_alive = typed.millis("keep_alive_ms")?.unwrap_or(0);
    let scopes = typed.is_changed("scopes").then(|| typed.scopes());
    let request = v1::UpdateConnectorRequest {
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        config: profiles::public_values(&typed),
        delete_config: [typed.emptied("config"), typed.emptied("material")].concat(),
        credentials: profiles::secrets(&typed),
        scopes: scopes.unwrap_or_default(),
        add_return_to,
        remove_return_to,
        connect_url: typed.new_text("connect_url"),
        app_name: typed.new_text("app_name"),
        keep_alive_ms: typed.is_changed("keep_alive_ms").then_some(keep_alive),
        ..Default::default()
    };
    let note = if visit.call(request).await?.pending {
        evermint_report::changes::saved(evermint_core::change::ChangeState::Pending)
    } else {
        "Saved.".to_owned()
    };
    Ok(Done::back(&visit, note))
}

pub(super) async fn ask_delete(visit: Visit) -> Result<Form, Status> {
    let connector = show::get(&visit).await?;
    let title = format!("Delete connector {}?", connector.name);
    let form = Form::new::<v1::DeleteConnectorRequest>(&visit, title, "Delete connector")
        .for_object(&connector.id)
        .destructive();
    let name = Field::text("name", "The name of the connector").required(true);
    let name = name.hint("Type it to confirm.");
    if connector.user_keys {
        return Ok(match connector.connections {
            0 => form.about("It has no users."),
            count => form
                .about(format!("This deletes the keys of all its users ({count}). Each would have to enter a key again."))
                .field(name),
        });
    }
    if connector.connections == 0 {
        return Ok(form.about("It has no users. This destroys its client secret."));
    }
    let about = format!(
        "This deletes all its connections ({}), and revokes them at the issuer. Each user would have to log in again.",
        connector.connections
    );
    let keep = Field::check("keep_grants", "Leave the grants valid at the issuer");
    Ok(form.about(about).field(name).field(keep))
}

pub(super) async fn delete(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let name = visit.param("connector");
    if typed.is_on("name") && typed.get("name") != name {
        return Err(Rejected::field("name", format!("has to be {name}")));
    }

    let request = v1::DeleteConnectorRequest {
        keep_grants: typed.is_on("keep_grants"),
        workspace: visit.workspace.to_string(),
        name: name.to_owned(),
        delete_connections: typed.is_on("name"),
    };

    let mut remaining = 0;
    for _ in 0..DELETIONS_MAX {
        remaining = visit.call(request.clone()).await?.remaining;
        if remaining == 0 {
            let note = format!("Deleted connector {name}.");
            return Ok(Done::Page("/connectors".to_owned(), note));
        }
    }
    let note = format!("{remaining} connections remain. Delete the connector again to go on.");
    Ok(Done::back(&visit, note))
}

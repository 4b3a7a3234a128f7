//! The catalogue of provider types, and the form fields for a type's settings and material.
//!
//! The forms for providers and connectors are generated from profiles.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::ProviderType;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::profile::{Category, Format, MaterialSpec, Profile, RefreshSpec, TokenUrl};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_proto::v1;
use evermint_report::page::Tone;
use evermint_report::words::text_or;
use tonic::Status;

use crate::form::Typed;
use crate::html::field::{Field, Kind};
use crate::html::table::{Group, Row, Table};
use crate::visit::Visit;

/// The setting with the login page, for profiles without one.
pub(crate) const LOGIN_PAGE: &str = "authorization_endpoint";

fn require_reader(visit: &Visit) -> Result<(), Status> {
    if visit.may::<v1::ListProfilesRequest>() {
        Ok(())
    } else {
        Err(Status::permission_denied(format!(
            "role 'reader' required in workspace {}",
            visit.workspace
        )))
    }
}

/// The profile with this id or alias in the page's workspace.
pub(crate) fn find(visit: &Visit, kind: &str) -> Result<CatalogEntry, Status> {
    require_reader(visit)?;
    let (catalog, state) = (evermint_profiles::catalog(), visit.view.state());
    let found = kind.parse().ok().and_then(|kind: ProviderType| {
        let kind = catalog.canonical(&state, &visit.workspace, &kind);
        catalog.for_type(&state, &visit.workspace, &kind)
    });
    found.ok_or_else(|| Status::not_found("the catalogue has no such type"))
}

/// The profiles that `wanted` accepts, each with a link to `form`.
pub(crate) fn catalogue(
    visit: &Visit,
    form: &str,
    wanted: impl Fn(&Profile) -> bool,
) -> Result<Table, Status> {
    require_reader(visit)?;
    let entries = evermint_profiles::catalog().list(&visit.view.state(), Some(&visit.workspace));
    let mut seen = BTreeSet::new();
    let mut profiles: Vec<&Profile> = entries.iter().map(CatalogEntry::profile).collect();
    profiles.retain(|p| {
        let aliases = p.aliases.iter().map(|alias| alias.as_str());
        let aliases = aliases.collect::<Vec<_>>().join(" ");
        let text = || format!("{} {aliases} {} {}", p.id, p.display_name, p.description);
        seen.insert(p.id.clone()) && wanted(p) && visit.finds(text)
    });
    profiles.sort_by_key(|p| title(p).to_lowercase());

    let chosen = visit.param("show");
    let is_in = |p: &Profile, group: &str| group.is_empty() || p.category.as_str() == group;
    let names = Category::ALL.into_iter().skip(1).chain([Category::Other]);
    let groups = std::iter::once("").chain(names.map(Category::as_str));
    let groups = groups.map(|value| {
        let name = text_or(value, "all").replace('-', " ");
        let count = profiles.iter().filter(|p| is_in(p, value)).count();
        Group::new(visit, &name, value, count as u64, Tone::Plain)
    });

    let rows = profiles.iter().filter(|p| is_in(p, chosen)).map(|p| {
        let link = visit.link(form, &[("type", p.id.as_str())]);
        let cells = vec![("SERVICE", title(p).into()), ("TYPE", p.id.as_str().into())];
        Row::new(cells, link).detail(p.description.as_str())
    });

    Ok(Table {
        filters: vec![
            Field::search(visit.param("q"), "Search the catalogue"),
            Field::hidden("workspace", visit.workspace.as_str()),
            Field::hidden("show", chosen),
        ],
        groups: groups
            .filter(|g| g.is_chosen || g.count > Some(0))
            .collect(),
        rows: rows.collect(),
        empty: "No service matches. The type generic-oauth2 works with any OAuth 2.0 issuer.",
        ..Table::default()
    })
}

pub(crate) fn title(profile: &Profile) -> &str {
    text_or(&profile.display_name, profile.id.as_str())
}

/// Whether a user can log in for this way of minting.
pub(crate) fn has_login(spec: &RefreshSpec) -> bool {
    spec.strategy == Strategy::OAuth2RefreshToken
        && (!spec.authorization_endpoint.is_empty() || spec.token_url == TokenUrl::FromOperator)
}

/// The field for a value of this format: a choice if the format lists its values, and otherwise a
/// line of text.
fn formatted(name: String, label: &str, format: &Format, default: Option<&str>) -> Field {
    let default = default.unwrap_or_default();
    let Format::OneOf(values) = format else {
        return Field::text(name, label).placeholder(default);
    };
    let none = match default {
        "" => "default".to_owned(),
        value => format!("default ({value})"),
    };
    let values = values.iter().filter(|value| !value.is_empty());
    let options = values.map(|value| (value.clone(), value.clone()));
    let options = std::iter::once((String::new(), none)).chain(options);
    Field::new(Kind::Choice(options.collect()), name, label)
}

/// The fields `config.NAME` for the settings of a profile and for other stored ones.
pub(crate) fn settings(profile: Option<&Profile>, stored: &BTreeMap<String, String>) -> Vec<Field> {
    let keys = profile.map_or(&[][..], |profile| &profile.config);
    let declared = keys.iter().map(|key| {
        let known = stored.iter().find(|(name, _)| key.is_called(name));
        let name = format!("config.{}", known.map_or(&key.name, |(name, _)| name));
        let comes_by_login = profile.is_some_and(|p| p.is_of_connection(&key.name));
        let is_required = key.required && key.default.is_none() && !comes_by_login;
        formatted(name, &key.name, &key.format, key.default.as_deref())
            .value(known.map_or("", |(_, value)| value.as_str()))
            .hint(key.description.as_str())
            .required(is_required)
            .rare(!is_required && known.is_none())
    });
    let others = stored.iter();
    let others = others.filter(|(name, _)| {
        !(keys.iter()).any(|key| key.is_called(name) || key.default_mark() == **name)
    });
    let others = others.map(|(name, value)| stored_value(format!("config.{name}"), name, value));
    declared.chain(others).collect()
}

/// A field with a stored value. A value with line breaks needs a multi-line field, because a
/// single-line one would drop them.
pub(crate) fn stored_value(name: String, label: &str, value: &str) -> Field {
    if value.contains('\n') {
        Field::lines(name, label).value(value)
    } else {
        Field::text(name, label).value(value)
    }
}

/// The fields for a new refresh: `material.NAME` and `secret.NAME`, its endpoints and its scopes.
/// With `is_login`, a login supplies the refresh token, so there is no field for it.
pub(crate) fn material(profile: &Profile, spec: &RefreshSpec, is_login: bool) -> Vec<Field> {
    let has_key = spec.material.iter().any(|m| m.name == "client_private_key");
    let first_secret = spec.material.iter().position(|m| m.secret);
    let is_setting = |m: &MaterialSpec| {
        let mut names = std::iter::once(&m.name).chain(&m.aliases);
        !m.secret && names.any(|name| profile.config.iter().any(|key| key.is_called(name)))
    };

    let mut fields = Vec::new();
    if spec.token_url == TokenUrl::FromOperator {
        let hint = "The replicas have to allow it in issuers.allow_endpoints.";
        let endpoint = Field::text("token_url", "Token endpoint");
        fields.push(endpoint.required(true).hint(hint));
    }
    if is_login && spec.authorization_endpoint.is_empty() {
        let page = Field::text(format!("config.{LOGIN_PAGE}"), "Authorization endpoint");
        fields.push(page.required(true).hint("The page where a user logs in."));
    }

    let needs_none = spec.material.iter().all(|m| !m.required && !m.secret);
    for (n, m) in spec.material.iter().enumerate() {
        if is_setting(m) || (is_login && [REFRESH_TOKEN, "login_scope"].contains(&m.name.as_str()))
        {
            continue;
        }
        let field = if m.secret {
            Field::secret(&m.name, m.name.as_str())
        } else {
            let name = format!("material.{}", m.name);
            formatted(name, &m.name, &m.format, m.default.as_deref())
        };

        // A client can authenticate with a private key instead of its secret.
        let is_required =
            m.required && !profile.has_default(m) && !(has_key && m.name == "client_secret");
        let is_usual = m.required || needs_none || first_secret == Some(n);
        let field = field.hint(m.description.as_str()).required(is_required);
        fields.push(field.rare(!is_usual));
    }

    let usual = if is_login && !spec.authorization_scopes.is_empty() {
        &spec.authorization_scopes
    } else {
        &spec.scopes
    };

    // Scopes matter for a login and for strategies without a grant. An existing refresh token
    // already has the scopes of its login.
    let asks = is_login || !spec.strategy.has_long_lived_grant();
    let is_required = asks && spec.scopes_required && usual.is_empty();
    let scopes = Field::text("scopes", "Scopes").placeholder(usual.join(" "));
    let scopes = scopes.hint("Separated by spaces.").required(is_required);
    fields.push(scopes.rare(!is_login && !is_required));

    if spec.revoke_url.is_empty() && spec.token_url == TokenUrl::FromOperator {
        let hint = "Allows Evermint to revoke the grant at the issuer (RFC 7009).";
        let endpoint = Field::text("revoke_url", "Revocation endpoint");
        fields.push(endpoint.hint(hint).rare(true));
    }
    fields
}

/// The values of the fields `secret.NAME`.
pub(crate) fn secrets(typed: &Typed) -> BTreeMap<String, v1::StaticCredential> {
    let secret = |value| v1::StaticCredential {
        value,
        expires_at_ms: None,
    };
    let given = typed.given("secret").into_iter();
    given.map(|(name, value)| (name, secret(value))).collect()
}

/// The settings and the public material, which the API takes in one map.
pub(crate) fn public_values(typed: &Typed) -> BTreeMap<String, String> {
    let mut values = typed.given("config");
    values.extend(typed.given("material"));
    values
}

/// The redirect URI that issuers have to know; empty if the cluster hosts no logins.
pub(crate) async fn redirect_uri(visit: &Visit) -> Result<String, Status> {
    let settings = visit.call(v1::GetLoginSettingsRequest::default()).await?;
    Ok(settings.redirect_uri)
}

/// What to do before the first login.
pub(crate) fn redirect_advice(redirect_uri: &str) -> String {
    match redirect_uri {
        "" => "Logins need the setting `login.public_url`, which this replica does not have."
            .to_owned(),
        uri => format!("Register an OAuth app at the service, with the redirect URI `{uri}`."),
    }
}

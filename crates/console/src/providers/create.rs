//! Adds a provider from the catalogue.

use axum::response::Response;
use evermint_core::identity::{IDENTITY, Identity, REPLACED};
use evermint_core::profile::{Profile, ProfileCredential, RefreshSpec};
use evermint_core::strategy::Strategy;
use evermint_proto::v1;
use tonic::Status;

use super::{login, show};
use crate::form::{Done, Form, Rejected, Typed, with_warnings};
use crate::html::field::{Field, Kind};
use crate::html::html;
use crate::html::sheet::{Group, Sheet};
use crate::objects::{new_name, profiles};
use crate::visit::{Refusal, Visit};

/// The field for material that the profile does not declare. It may contain secrets.
const MORE: &str = "secret.more-material";

/// How a provider gets its token.
#[derive(Clone, Copy)]
enum Way<'p> {
    /// A user logs in.
    Login(&'p ProfileCredential, &'p RefreshSpec),
    /// The operator has the material.
    Material(&'p ProfileCredential, &'p RefreshSpec),
    /// No key is stored.
    Keyless(Identity, &'p ProfileCredential, &'p RefreshSpec),
    /// The operator has a token that is not minted.
    Static,
}

impl<'p> Way<'p> {
    /// The ways of a profile, the usual one first. Those that need settings or files on the replicas come last.
    fn all(profile: &'p Profile, can_log_in: bool) -> Vec<Self> {
        let mut ways = Vec::new();
        for credential in &profile.credentials {
            for spec in &credential.refresh {
                ways.extend(profiles::has_login(spec).then_some(Self::Login(credential, spec)));
                ways.push(Self::Material(credential, spec));
            }
        }
        for identity in [Identity::Host, Identity::Cluster] {
            ways.extend(
                profile
                    .minted_with(identity, None, &[])
                    .map(|(credential, spec)| Self::Keyless(identity, credential, spec)),
            );
        }
        ways.push(Self::Static);
        ways.sort_by_key(|way| match way {
            Self::Login(..) => !can_log_in,
            Self::Material(_, spec) => spec.material.iter().all(|m| !m.secret),
            Self::Keyless(..) => true,
            Self::Static => false,
        });
        let mut ids = std::collections::BTreeSet::new();
        ways.retain(|way| ids.insert(way.id()));
        ways
    }

    fn id(self) -> &'static str {
        match self {
            Self::Login(..) => "login",
            Self::Material(_, spec) => spec.strategy.as_str(),
            Self::Keyless(Identity::Host, ..) => "host-identity",
            Self::Keyless(Identity::Cluster, ..) => "cluster-identity",
            Self::Static => "static",
        }
    }

    fn name(self) -> String {
        match self {
            Self::Login(..) => "log in".to_owned(),
            Self::Material(..) | Self::Keyless(..) => {
                let name = self.id().trim_start_matches("oauth2-");
                name.trim_start_matches("google-").replace('-', " ")
            }
            Self::Static => "static key".to_owned(),
        }
    }

    /// The one of the page.
    fn chosen(ways: &[Self], visit: &Visit) -> Self {
        let named = ways.iter().find(|way| way.id() == visit.param("way"));
        named.or(ways.first()).copied().unwrap_or(Self::Static)
    }
}

pub(super) async fn catalogue(visit: Visit) -> Result<Response, Refusal> {
    let mut page = Sheet::new(visit.frame("Add a provider")).back("/providers", "All providers");
    let table = profiles::catalogue(&visit, "/provider/new", |_| true)?;
    page.tables.push(table);
    Ok(html(&page))
}

pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let found = profiles::find(&visit, visit.param("type"))?;
    let redirect_uri = profiles::redirect_uri(&visit).await?;
    let profile = found.profile();
    let ways = Way::all(profile, !redirect_uri.is_empty());
    let way = Way::chosen(&ways, &visit);
    let (submit, about) = match way {
        Way::Login(..) => ("Log in and add", profiles::redirect_advice(&redirect_uri)),
        Way::Material(_, spec) => (
            "Add provider",
            format!(
                "Mints tokens: {}. Secrets stay in the cluster.",
                spec.strategy.about()
            ),
        ),
Way::Keyless(Identity::Host, ..) => ("Add provider", "Mints as the replicas' host in its cloud, without a key. `issuers.host_identity` has to name this workspace.".to_owned()),
Way::Keyless(Identity::Cluster, ..) => ("Add provider", "Mints with the cluster's assertions, without a key. `evermint integrate trust --provider NAME` then prints what makes the issuer trust them.".to_owned()),
        Way::Static => (
            "Add provider",
            "Sandboxes get the value as it is. Nothing refreshes it.".to_owned(),
        ),
    };
    let title = format!("New provider: {}", profiles::title(profile));
    let back = visit.link("/provider/catalogue", &[]);
    let mut form = Form::new::<v1::CreateProviderRequest>(&visit, title, submit, back)
        .anywhere(&visit)
        .about(about)
        .field(new_name().value(profile.id.as_str()));
    let groups = ways.iter().filter(|_| ways.len() > 1).map(|other| Group {
        name: other.name(),
        link: visit.with(&[("way", other.id())]),
        tone: "",
        is_chosen: other.id() == way.id(),
        count: None,
    });
    form.groups = groups.collect();
    match way {
        Way::Login(credential, spec)
        | Way::Material(credential, spec)
        | Way::Keyless(_, credential, spec) => {
            let spec = &mut spec.clone();
            if let Way::Keyless(identity, ..) = way {
                spec.material
                    .retain(|m| !REPLACED.contains(&m.name.as_str()));
                for material in &mut spec.material {
                    material.required &= !identity.waives(&material.name);
                }
            }
            let is_login = matches!(way, Way::Login(..));
            form.fields
                .extend(profiles::material(profile, spec, is_login));
            let key = credential.env_vars.first().map_or("", |key| key.as_str());
            let variable = Field::text("credential_key", "Variable").value(key);
            let variable = variable.hint("The name of the token in sandboxes.");
            form.fields.push(variable.rare(true));
            if !is_login {
                let hint = "NAME=VALUE in each line, for other material of the strategy.";
                let more = Field::new(Kind::Lines, MORE, "More material");
                form.fields.push(more.hint(hint).rare(true));
            }
        }
        Way::Static => form.fields.extend(static_fields(profile)),
    }
    let settings = profiles::settings(Some(profile), &Default::default());
    form.fields.extend(settings);
    Ok(form)
}

fn static_fields(profile: &Profile) -> impl Iterator<Item = Field> {
    let is_only = profile.credentials.len() == 1;
    profile.credentials.iter().filter_map(move |credential| {
        let key = credential.env_vars.first()?.as_str();
        let field = Field::secret(key, key).hint(credential.description.as_str());
        Some(field.required(credential.required || is_only))
    })
}

pub(super) async fn create(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let found = profiles::find(&visit, visit.param("type"))?;
    let can_log_in = !profiles::redirect_uri(&visit).await?.is_empty();
    let profile = found.profile();
    let way = Way::chosen(&Way::all(profile, can_log_in), &visit);
    let mut credentials = profiles::secrets(&typed);
    credentials.retain(|name, _| !MORE.ends_with(&format!(".{name}")));
    let refresh = |credential: &ProfileCredential, strategy: Strategy| {
        let usual = credential.env_vars.first().map_or("", |key| key.as_str());
        let key = evermint_report::words::text_or(typed.get("credential_key"), usual);
        v1::ConfigureRefreshRequest {
            credential_key: key.to_owned(),
            strategy: strategy.as_str().to_owned(),
            token_url: typed.text("token_url"),
            revoke_url: typed.text("revoke_url"),
            scopes: typed.scopes(),
            ..Default::default()
        }
    };
    let name = typed.text("name");
    let refresh = match way {
        Way::Login(credential, spec) => {
            let request = v1::CreateProviderLinkRequest {
                provider: name,
                r#type: profile.id.to_string(),
                config: profiles::public_values(&typed),
                credentials,
                refresh: Some(refresh(credential, spec.strategy)),
                ..Default::default()
            };
            return login::first(&visit, request).await;
        }
        Way::Material(credential, spec) | Way::Keyless(_, credential, spec) => {
            let mut refresh = refresh(credential, spec.strategy);
            refresh.material = typed.pairs(MORE)?;
            refresh.material.extend(typed.given("material"));
            if let Way::Keyless(identity, ..) = way {
                refresh
                    .material
                    .insert(IDENTITY.to_owned(), identity.to_string());
            }
            Some(refresh)
        }
        Way::Static => None,
    };
    let request = v1::CreateProviderRequest {
        workspace: visit.workspace.to_string(),
        name: name.clone(),
        r#type: profile.id.to_string(),
        config: typed.given("config"),
        credentials,
        refresh,
        ..Default::default()
    };
    let added = visit.call(request).await?;
    let note = with_warnings(&format!("Added provider {name}."), &added.warnings);
    Ok(Done::Page(show::page(&visit, &name), note))
}

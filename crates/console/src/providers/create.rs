//! The form that adds a provider of a type from the catalogue.
//!
//! A type usually offers several `Way`s to get a token, such as a login, a key file or a static
//! key. The URL's parameter `way` selects one, and the form shows only the fields for it.

use axum::response::Response;
use evermint_core::identity::{IDENTITY, Identity, REPLACED};
use evermint_core::profile::{Profile, ProfileCredential, RefreshSpec};
use evermint_core::strategy::Strategy;
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;
use tonic::Status;

use super::login;
use crate::form::{Done, Form, Rejected, Typed, with_warnings};
use crate::html::field::Field;
use crate::html::html;
use crate::html::sheet::Sheet;
use crate::html::table::Group;
use crate::objects::{new_name, profiles};
use crate::visit::{Refusal, Visit};

/// The field for material that the profile does not declare. It may contain secrets.
const MORE: &str = "secret.more-material";

const ABOUT_HOST_IDENTITY: &str = "The replicas use the identity of their VM or pod, so no key is stored. \
    Their `issuers.host_identity` setting has to list this workspace.";

const ABOUT_CLUSTER_IDENTITY: &str = "The cluster proves its own identity, so no key is stored.";

const AUDIENCE_EXAMPLE: &str = "//iam.googleapis.com/projects/NUMBER/locations/global/workloadIdentityPools/POOL/providers/NAME";

const ADVICE_FOR_GOOGLE: &str = "If the replicas run on Google Cloud, choose host identity. Otherwise, a service account key \
    is the quickest way to start, and cluster identity avoids storing a key.";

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
    /// The ways of a profile, the usual one first. Those that need settings or files on the
    /// replicas come last.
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
            Self::Material(_, spec) if spec.strategy == Strategy::GoogleServiceAccountJwt => {
                "service account key".to_owned()
            }
            Self::Material(_, spec) if spec.strategy == Strategy::GoogleAuthorizedUser => {
                "gcloud credentials".to_owned()
            }
            Self::Material(..) | Self::Keyless(..) => {
                let name = self.id().trim_start_matches("oauth2-");
                name.trim_start_matches("google-").replace('-', " ")
            }
            Self::Static => "static key".to_owned(),
        }
    }

    fn explanation(self, redirect_uri: &str, target: &Target) -> String {
        match self {
            Self::Login(..) => profiles::redirect_advice(redirect_uri),
            Self::Material(_, spec) => format!(
                "How Evermint gets tokens: {}. Your secrets are stored encrypted.",
                spec.strategy.about()
            ),
            Self::Keyless(Identity::Host, ..) => ABOUT_HOST_IDENTITY.to_owned(),
            Self::Keyless(Identity::Cluster, ..) => format!(
                "{ABOUT_CLUSTER_IDENTITY} After you add the provider, {} prints how to make the \
                 service trust it.",
                target.aim(suggest!("integrate trust --provider NAME"))
            ),
            Self::Static => {
                "Evermint serves this value unchanged, and does not refresh it.".to_owned()
            }
        }
    }

    /// The way that the page's URL selects.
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

    let submit = match way {
        Way::Login(..) => "Log in and add",
        _ => "Add provider",
    };
    let title = format!("New provider: {}", profiles::title(profile));
    let mut form = Form::new::<v1::CreateProviderRequest>(&visit, title, submit)
        .back(visit.link("/provider/catalogue", &[]))
        .anywhere(&visit)
        .field(new_name().value(profile.id.as_str()));
    let has = |id| ways.iter().any(|way| way.id() == id);
    if has(Strategy::GoogleServiceAccountJwt.as_str()) && has("host-identity") {
        form = form.about(ADVICE_FOR_GOOGLE);
    }
    form = form.about(way.explanation(&redirect_uri, &visit.target()));

    if ways.len() > 1 {
        for other in &ways {
            let link = visit.with(&[("way", other.id())]);
            form.groups
                .push(Group::variant(other.name(), link, other.id() == way.id()));
        }
    }

    form.fields.extend(match way {
        Way::Login(credential, spec)
        | Way::Material(credential, spec)
        | Way::Keyless(_, credential, spec) => {
            refresh_fields(profile, way, credential, spec.clone())
        }
        Way::Static => static_fields(profile).collect(),
    });
    form.fields
        .extend(profiles::settings(Some(profile), &Default::default()));

    if let Way::Keyless(identity, _, spec) = way
        && spec.strategy == Strategy::GoogleExternalAccount
    {
        adjust_for_google(&mut form.fields, profile, identity);
    }
    Ok(form)
}

fn refresh_fields(
    profile: &Profile,
    way: Way<'_>,
    credential: &ProfileCredential,
    mut spec: RefreshSpec,
) -> Vec<Field> {
    if let Way::Keyless(identity, ..) = way {
        spec.material
            .retain(|m| !REPLACED.contains(&m.name.as_str()));
        for material in &mut spec.material {
            material.required &= !identity.waives(&material.name);
        }
    }
    let is_login = matches!(way, Way::Login(..));
    let mut fields = profiles::material(profile, &spec, is_login);

    let key = credential.env_vars.first().map_or("", |key| key.as_str());
    let variable = Field::text("credential_key", "Variable").value(key);
    let hint = "The token's environment variable in sandboxes.";
    fields.push(variable.hint(hint).rare(true));

    if !is_login {
        let hint = "Any other inputs of the strategy, one NAME=VALUE per line.";
        fields.push(Field::lines(MORE, "More material").hint(hint).rare(true));
    }
    fields
}

/// Google's strategy normally starts from a credentials file. With an identity, the user enters its
/// few values directly.
fn adjust_for_google(fields: &mut [Field], profile: &Profile, identity: Identity) {
    let project = profile.config.iter().find(|key| key.is_called("project"));
    let is_cluster = identity == Identity::Cluster;

    for field in fields {
        match field.name.split_once('.') {
            Some((_, "external_account_json")) => field.is_rare = true,
            Some((_, "service_account_email")) => field.is_rare = false,
            Some((_, "audience")) if is_cluster => {
                field.is_rare = false;
                field.placeholder = AUDIENCE_EXAMPLE.to_owned();
            }
            Some((_, name)) if is_cluster && project.is_some_and(|key| key.name == name) => {
                field.is_rare = false
            }
            _ => {}
        }
    }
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
            return login::first(&visit, &typed, request).await;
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
    let note = with_warnings(&visit, &format!("Added provider {name}."), &added.warnings);
    Ok(Done::Page(visit.page_of("provider", &name), note))
}

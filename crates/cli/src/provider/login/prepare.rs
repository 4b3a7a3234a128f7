//! Combines what the profile, the provider and the command line say about a login, and checks it before the user is
//! asked for anything.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use evermint_core::credential::RefreshConfig;
use evermint_core::field::FieldError;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::{RefreshSpec, TokenUrl};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_minter::{Config, LoginRequest};
use evermint_process::exit::{advised, usage};
use evermint_process::proxies;
use url::Url;

use super::draft::{Draft, setting};

pub(super) struct Prepared {
    /// Token endpoint, and public material such as the client's id.
    pub config: RefreshConfig,
    /// The secrets that this program has.
    pub secrets: BTreeMap<String, Secret>,
    /// Whether the cluster has a client secret that was not given.
    pub has_hidden_secret: bool,
    /// The login page, or the endpoint for another device.
    pub page: String,
    pub request: LoginRequest,
}

/// The settings for requests from this computer. The operator chose the endpoints, and they may be in a private network.
pub(super) fn here() -> Result<Config> {
    let everywhere = ["0.0.0.0/0", "::/0"].map(str::parse);
    Ok(Config {
        allow_networks: everywhere.into_iter().collect::<Result<_, _>>()?,
        proxies: proxies::of_environment(),
        // The retries of a login have their own bounds.
        breaker_failures: u32::MAX,
        ..Config::loopback()
    })
}

/// The new material: the public items, and the secret ones.
pub(super) fn material(draft: &Draft) -> (BTreeMap<String, String>, BTreeMap<String, String>) {
    let status = &draft.status;
    let mut public = draft.spec.placed_in(&status.token_url);
    public.extend(status.public_material.clone());
    if draft.has_new_client {
        public.retain(|name, _| !name.starts_with("client_"));
    }
    let mut secret = BTreeMap::new();
    for item in &draft.spec.material {
        let values = if item.secret {
            &mut secret
        } else {
            &mut public
        };
        values.extend(
            draft
                .given(&item.name)
                .map(|v| (item.name.clone(), v.to_owned())),
        );
    }
    (public, secret)
}

/// Prepares a user's login.
pub(super) fn prepare(draft: &Draft, is_on_device: bool) -> Result<Prepared> {
    let (spec, status, settings) = (&draft.spec, &draft.status, draft.settings());
    let (own_page, page_name) = match is_on_device {
        true => (&spec.device_authorization_endpoint, setting::DEVICE_PAGE),
        false => (&spec.authorization_endpoint, setting::PAGE),
    };
    if own_page.is_empty() && !settings.contains_key(page_name) {
        return Err(no_endpoint(is_on_device, page_name));
    }
    if spec.token_url == TokenUrl::FromOperator {
        let new_page = draft.config.get(page_name).map(String::as_str);
        let token_urls = (status.token_url.as_str(), draft.token_url.as_deref());
        check_same_issuer(page_name, (draft.stored(page_name), new_page), token_urls)?;
    }
    let (material, secrets) = material(draft);
    // The stored secrets are for the stored endpoint and client alone.
    let stay = !draft.is_moved() && !draft.has_new_client;
    let hidden = status.material.iter().filter(|_| stay);
    let hidden: BTreeSet<&String> = hidden.filter(|n| !material.contains_key(*n)).collect();
    let has_hidden_secret = hidden.iter().any(|name| {
        name.starts_with("client_")
            && *name != "client_secret_in_use"
            && !secrets.contains_key(*name)
    });
    let names = secrets.keys().chain(hidden).cloned();
    let names = names.chain([REFRESH_TOKEN.to_owned()]);
    let token_url = match spec.token_url {
        TokenUrl::FromOperator => draft.token_url.as_ref().or(Some(&status.token_url)),
        TokenUrl::Template(_) | TokenUrl::None => draft.token_url.as_ref(),
    };
    let request = RefreshRequest {
        token_url: token_url.cloned().unwrap_or_default(),
        scopes: draft.scopes(),
        // The plan only needs to know which secrets exist.
        secrets: names.map(|name| (name, Secret::from(""))).collect(),
        material,
        ..Default::default()
    };
    let mut plan = draft.profile.plan(spec, &settings, request);
    if plan.secrets.contains_key("client_private_key") {
        plan.errors.retain(|error| error.field != "client_secret");
    }
    if plan.errors.is_empty() && draft.known.is_none() {
        plan.errors = draft.profile.check_config(&settings);
    }
    if !plan.errors.is_empty() {
        return Err(incomplete(spec, &plan.errors));
    }
    if plan.config.token_url.is_empty() && spec.token_url == TokenUrl::FromOperator {
        return Err(usage("the token endpoint is missing: add --token-url URL"));
    }
    let login = plan.login;
    if spec.scopes_required && login.scopes.is_empty() {
        let id = &draft.profile.id;
        return Err(usage(format!(
            "a login of type {id} needs a scope: add --scope SCOPE"
        )));
    }
    let own_page = match is_on_device {
        true => login.device_authorization_endpoint,
        false => login.authorization_endpoint,
    };
    let secrets = secrets.into_iter();
    Ok(Prepared {
        page: settings.get(page_name).cloned().unwrap_or(own_page),
        request: LoginRequest::new(login.scopes, login.rules, &plan.config.material),
        config: plan.config,
        secrets: secrets.map(|(name, text)| (name, text.into())).collect(),
        has_hidden_secret,
    })
}

/// Refuses a login whose page and token endpoint would belong to different issuers, because only one of them is new.
/// Each pair has the stored URL and the given one; `setting` names the page.
fn check_same_issuer(
    setting: &str,
    (old_page, new_page): (Option<&str>, Option<&str>),
    (old_token_url, new_token_url): (&str, Option<&str>),
) -> Result<()> {
    let origin = |url: &str| Url::parse(url).ok().map(|url| url.origin());
    let Some(old_page) = old_page.filter(|_| !old_token_url.is_empty()) else {
        return Ok(());
    };
    let is_elsewhere =
        |url: &str| ![origin(old_page), origin(old_token_url)].contains(&origin(url));
    match (new_page, new_token_url) {
        (Some(page), None) if is_elsewhere(page) => Err(usage(format!(
            "the code of a login at {page} would be sent to {old_token_url}: add --token-url URL"
        ))),
        (None, Some(url)) if is_elsewhere(url) => Err(usage(format!(
            "the code of a login at {old_page} would be sent to {url}: add --{} URL",
            setting.replace('_', "-")
        ))),
        _ => Ok(()),
    }
}

/// The problems of the settings, and the options for missing material.
fn incomplete(spec: &RefreshSpec, errors: &[FieldError]) -> anyhow::Error {
    let problems = errors.iter().map(ToString::to_string);
    let problems = problems.collect::<Vec<_>>().join("; ");
    let options = errors.iter().filter_map(|error| {
        let material = spec.material.iter().find(|m| m.name == error.field)?;
        let name = material.aliases.first().unwrap_or(&material.name);
        Some(match material.secret {
            true => format!("--credential {name}=@FILE"),
            false => format!("--config {name}=VALUE"),
        })
    });
    match options.collect::<Vec<_>>().join(" ").as_str() {
        "" => usage(problems),
        options => usage(format!("{problems}: give {options}")),
    }
}

fn no_endpoint(is_on_device: bool, name: &str) -> anyhow::Error {
    let option = name.replace('_', "-");
    let what = match is_on_device {
        true => "for a login on another device",
        false => "for a login",
    };
    advised(
        format!("the profile has no endpoint {what}"),
        format!("add --{option} URL, or {name} to the profile"),
    )
}

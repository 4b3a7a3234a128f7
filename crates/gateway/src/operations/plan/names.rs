//! Checks the names of settings and static credentials against those that the provider's type
//! declares.
//!
//! A value under any other name would be stored without its effect: a server's address would leave
//! the secrets with the vendor, and a new key would leave the old one in use. What is stored stays.

use std::collections::BTreeSet;

use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, SERVER_PREFIX};
use evermint_core::id::CredentialKey;
use evermint_core::profile::login::setting;
use evermint_core::profile::{Format, Profile, ProfileCredential};
use evermint_core::provider::Provider;
use evermint_core::suggestion::inert;

use super::change::{Mode, ProviderChange};
use super::planner::all_material;

/// Evermint stores a setting with this prefix for the operator's own programs.
const FREE_PREFIX: &str = "x-";

/// The type for APIs without a profile, whose keys have whatever names their programs expect.
const GENERIC: &str = "generic-oauth2";

/// Whether a provider of this type can have the setting `name`, apart from `server.KEY`.
pub(super) fn is_setting(profile: &Profile, name: &str) -> bool {
    (profile.config.iter()).any(|key| key.is_called(name) || key.default_mark() == name)
        || profile.is_base_url(name)
        || setting::ALL.contains(&name)
        || name == ALLOW_VENDOR_HOSTS
        || name.starts_with(FREE_PREFIX)
}

/// Why `name` is no setting, and how to give its value instead. `keys` are the provider's
/// credentials.
pub(super) fn unknown_setting(
    profile: &Profile,
    (name, value): (&str, &str),
    keys: &BTreeSet<&str>,
) -> String {
    let problem = format!("is no setting of the type {}", profile.id);
    let option = match name {
        "scope" | "scopes" => Some(("--scope", "scopes")),
        "token_url" => Some(("--token-url", name)),
        "revoke_url" => Some(("--revoke-url", name)),
        _ => None,
    };
    if let Some((option, field)) = option {
        return format!("{problem}; use the option {option}, or refresh.{field} in a file");
    }
    if name.starts_with(SERVER_PREFIX) {
        let keys = listed(keys.iter().copied());
        return format!("names no credential of the provider, which has {keys}");
    }
    if all_material(profile).any(|item| item.is_called(name)) {
        let secrets = all_material(profile).filter(|item| item.secret);
        return format!(
            "has an effect only for a token that is minted with it; give it together with the \
             secret for that, which is among {}",
            listed(secrets.map(|item| item.name.as_str()))
        );
    }

    let settings = profile.config.iter().map(|key| key.name.as_str());
    let public = all_material(profile).filter(|item| !item.secret);
    let known = listed(settings.chain(public.map(|item| item.name.as_str())));

    // Without its server's address, the secret would go to the vendor.
    let is_address = value.contains("://") || Format::Host.check(value).is_ok();
    let addresses = profile.config.iter();
    let addresses = addresses.filter(|key| matches!(key.format, Format::Host | Format::Url));
    let mut addresses = addresses.map(|key| key.name.as_str()).peekable();
    let remedy = if !(is_address && value.contains(['.', ':'])) {
        let name = inert(name);
        format!("remove it, or call it {FREE_PREFIX}{name} if only your own program reads it")
    } else if addresses.peek().is_some() {
        let names = Vec::from_iter(addresses).join(" or ");
        format!("give the address of your server as {names}")
    } else {
        format!("give the URL of the key's server as {SERVER_PREFIX}KEY")
    };
    format!("{problem}, which has {known}; {remedy}")
}

/// The names of the static credentials that get the value which `change` gives as `name`. Each name
/// that the profile declares for a credential replaces it, under whichever of them it is stored.
pub(super) fn replaced_by(
    profile: &Profile,
    provider: &Provider,
    change: &ProviderChange,
    name: &str,
) -> Vec<String> {
    let has_name = |declared: &ProfileCredential, name: &str| {
        declared.name == name || declared.env_vars.iter().any(|key| key.as_str() == name)
    };
    let declared = profile.credentials.iter().find(|c| has_name(c, name));
    let Some(declared) = declared.filter(|_| profile.id.as_str() != GENERIC) else {
        return vec![name.to_owned()];
    };

    // A credential with a server of its own is another key, whatever its name. A file lists each
    // credential that stays.
    let has_server = |key: &str| {
        provider
            .config
            .contains_key(&format!("{SERVER_PREFIX}{key}"))
    };
    let stored = Vec::from_iter(provider.credentials.iter().map(CredentialKey::as_str));
    let is_stored = stored.contains(&name);
    let is_separate = has_server(name) || change.singles_out(name);
    let mut replaced = Vec::new();
    for key in stored {
        let is_mentioned = change.credentials.contains_key(key)
            || change.delete_credentials.iter().any(|other| other == key);
        let is_other_name = has_name(declared, key) && !is_mentioned && !is_separate;
        let is_shared = change.mode != Mode::Declare && !(is_stored && has_server(key));
        if key == name || (is_other_name && is_shared) {
            replaced.push(key.to_owned());
        }
    }
    if !replaced.is_empty() {
        return replaced;
    }

    // Programs know a credential by its variable, and not by its name in the profile.
    let variable = declared.env_vars.first().map(CredentialKey::as_str);
    match variable {
        Some(variable)
            if !(is_variable(profile, name)
                || is_separate
                || change.credentials.contains_key(variable)) =>
        {
            vec![variable.to_owned()]
        }
        Some(_) | None => vec![name.to_owned()],
    }
}

/// Whether the profile declares `name` as the variable of a credential.
pub(crate) fn is_variable(profile: &Profile, name: &str) -> bool {
    let mut variables = profile.credentials.iter().flat_map(|c| &c.env_vars);
    variables.any(|key| key.as_str() == name)
}

/// Why `change` cannot give the provider the static credential `key`; `None` if it can. `mints`
/// says whether the change has a refresh.
pub(super) fn unknown_credential(
    profile: &Profile,
    provider: &Provider,
    change: &ProviderChange,
    key: &CredentialKey,
    mints: bool,
) -> Option<String> {
    let name = key.as_str();
    let is_generic = profile.id.as_str() == GENERIC || profile.credentials.is_empty();
    let is_declared = if is_generic {
        !mints && (provider.credentials.is_empty() || change.mode == Mode::Declare)
    } else {
        is_variable(profile, name)
    };
    if is_declared || provider.credentials.contains(key) || change.singles_out(name) {
        return None;
    }

    let variables = profile.credentials.iter().flat_map(|c| c.env_vars.first());
    let variables = variables.filter(|_| !is_generic);
    let keys = provider.credentials.iter().chain(variables);
    let secrets = all_material(profile).filter(|item| item.secret);
    let known = (keys.map(CredentialKey::as_str)).chain(secrets.map(|item| item.name.as_str()));
    let remedy = if change.mode == Mode::Declare {
        format!("add `extra_credentials: [{key}]` to the provider")
    } else {
        format!("give it with --add-credential {key}=@FILE")
    };
    Some(format!(
        "is no credential of this provider, which takes {}; to serve it to programs as a further \
         one, {remedy}",
        listed(known)
    ))
}

/// The names in their order, each only once.
fn listed<'n>(names: impl Iterator<Item = &'n str>) -> String {
    let mut seen = BTreeSet::new();
    let distinct = Vec::from_iter(names.filter(|name| seen.insert(*name)));
    if distinct.is_empty() {
        "none".to_owned()
    } else {
        distinct.join(", ")
    }
}

//! Links, states and form fields that the pages of several kinds of objects share.

pub(crate) mod identity;
pub(crate) mod list;
pub(crate) mod profiles;

use evermint_core::credential::Credential;
use evermint_core::id::{ProviderId, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_gateway::Caller;
use evermint_proto::{Method as _, v1};
use evermint_report::page::Cell;
use evermint_report::words::verdict_cell;

use crate::html::field::{Field, Kind};
use crate::html::link_in;
use crate::html::sheet::Button;
use crate::visit::Visit;

/// The state of a credential that is not minted.
pub(crate) const STATIC: &str = "static";
/// Maximum number of names that are offered as checkboxes or options. With more, the user types
/// them.
const BOXES_MAX: usize = 30;

/// The state of a credential in one word.
pub(crate) fn state_of(credential: &Credential, now: UnixMs) -> Cell {
    let is_live = credential
        .value
        .as_ref()
        .is_some_and(|v| !v.is_expired(now));
    match credential.refresh {
        None if is_live => STATIC.into(),
        _ => verdict_cell(credential.verdict(now).as_str()),
    }
}

pub(crate) fn history_link(workspace: &Workspace, provider: &str, key: &str) -> String {
    link_in(
        workspace,
        "/credential",
        &[("provider", provider), ("key", key)],
    )
}

/// The name of a credential and the link to its page; `None` if its provider is deleted.
pub(crate) fn subject(state: &State, id: ProviderId, key: &str) -> Option<(String, String)> {
    let provider = state.providers.get(&id)?;
    if let Some(user) = provider.user() {
        let query = [
            ("connector", provider.name.as_str()),
            ("user", user.as_str()),
        ];
        let link = link_in(&provider.workspace, "/connection", &query);
        return Some((format!("{} of {}", provider.name, user.as_str()), link));
    }
    if !provider.is_plain() {
        let query = [("connector", provider.name.as_str())];
        let link = link_in(&provider.workspace, "/connector", &query);
        return Some((provider.name.to_string(), link));
    }
    let link = history_link(&provider.workspace, provider.name.as_str(), key);
    Some((format!("{}/{key}", provider.name), link))
}

pub(crate) fn add_provider_button(visit: &Visit) -> Option<Button> {
    let workspace = visit.workspace_for::<v1::CreateProviderRequest>()?;
    let catalogue = link_in(&workspace, "/provider/catalogue", &[]);
    Some(Button::main("Add a provider", catalogue))
}

/// The button for a new login, if the credential comes from one and the caller may start it. It is
/// highlighted if the issuer refuses the grant.
pub(crate) fn login_button(
    caller: &Caller,
    provider: &Provider,
    credential: &Credential,
    now: UnixMs,
) -> Option<Button> {
    let has_login = credential.refresh.as_ref()?.config.strategy == Strategy::OAuth2RefreshToken;
    let (workspace, key) = (&provider.workspace, &credential.id.key);
    let may = caller.may(v1::CreateProviderLinkRequest::PATH, Some(workspace));
    let query = [("provider", provider.name.as_str()), ("key", key.as_str())];
    let link = link_in(workspace, "/provider/login", &query);
    let button = match credential.verdict(now).as_str() {
        "needs-reauthorization" => Button::main("Log in again", link),
        _ => Button::new("Log in again", link),
    };
    (has_login && may && !key.is_derived()).then(|| button.at_once())
}

/// The names of those providers and connectors of the page's workspace that `wanted` accepts, in
/// order.
pub(crate) fn provider_names(visit: &Visit, wanted: impl Fn(&Provider) -> bool) -> Vec<String> {
    if !visit.may::<v1::ListProvidersRequest>() {
        return Vec::new();
    }
    let state = visit.view.state();
    let all = state.named_providers();
    let own = all.filter(|p| p.workspace == visit.workspace && wanted(p));
    let mut names: Vec<String> = own.map(|p| p.name.to_string()).collect();
    names.sort();
    names
}

/// A field for any of these names: boxes for a few, and otherwise a text.
pub(crate) fn names_field(name: &str, label: &str, names: Vec<String>) -> Field {
    match names.len() {
        1..=BOXES_MAX => Field::new(Kind::Boxes(names), name, label),
        _ => Field::text(name, label).hint("Names, separated by spaces."),
    }
}

/// A field for one of these names: a choice among a few, and otherwise a text.
pub(crate) fn name_field(name: &str, label: &str, names: Vec<String>) -> Field {
    match names.len() {
        1..=BOXES_MAX => {
            let options = names.into_iter().map(|name| (name.clone(), name));
            Field::new(Kind::Choice(options.collect()), name, label)
        }
        _ => Field::text(name, label),
    }
}

/// The field for the name of a new object.
pub(crate) fn new_name() -> Field {
    let hint = "Letters, digits, '-', '_' and '.'.";
    Field::text("name", "Name").required(true).hint(hint)
}

/// Pairs in one line.
pub(crate) fn pairs_line<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let pairs = pairs.into_iter().map(|(k, v)| format!("{k}={v}"));
    pairs.collect::<Vec<_>>().join(", ")
}

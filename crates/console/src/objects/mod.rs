//! Links, states and form fields that the pages of several kinds of objects share.

pub(crate) mod identity;
pub(crate) mod profiles;

use evermint_core::credential::{Credential, Verdict};
use evermint_core::id::{CredentialId, CredentialKey};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_proto::{Method as _, v1};
use evermint_report::findings::credentials::is_problem;
use evermint_report::page::{Cell, Tone};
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
    let verdict = credential.verdict(now);
    match &credential.refresh {
        None if verdict == Verdict::Fresh => STATIC.into(),
        Some(refresh)
            if is_problem(
                verdict.as_str(),
                refresh.failures(),
                credential.value.is_some(),
            ) =>
        {
            Cell::new(verdict.as_str(), Tone::Bad)
        }
        _ => verdict_cell(verdict.as_str()),
    }
}

/// The position of a state in lists, the most urgent first.
pub(crate) fn urgency(state: &Cell) -> usize {
    match state.tone() {
        Tone::Bad => 0,
        Tone::Warn => 1,
        Tone::Plain | Tone::Dim if state.text() != STATIC => 2,
        Tone::Good => 3,
        Tone::Plain | Tone::Dim => 4,
    }
}

pub(crate) fn history_link(workspace: &str, provider: &str, key: &str) -> String {
    link_in(
        workspace,
        "/credential",
        &[("provider", provider), ("key", key)],
    )
}

/// The credential `key` of the provider that the URL names. Check the user's role first.
pub(crate) fn stored<'s>(
    visit: &Visit,
    state: &'s State,
    key: &str,
) -> Option<(&'s Provider, &'s Credential)> {
    let name = visit.param("provider").parse().ok()?;
    let provider = state.provider_named(&visit.workspace, &name)?;
    let id = CredentialId {
        provider: provider.id,
        key: CredentialKey::or_derived(key).ok()?,
    };
    Some((provider, state.credentials.get(&id)?))
}

pub(crate) fn add_provider_button(visit: &Visit) -> Option<Button> {
    let catalogue = visit.link_for::<v1::CreateProviderRequest>("/provider/catalogue")?;
    Some(Button::main("Add a provider", catalogue))
}

/// The button for a new login, if the credential comes from one and the caller may start it. It is
/// highlighted if the issuer refuses the grant.
pub(crate) fn login_button(
    visit: &Visit,
    provider: &Provider,
    credential: &Credential,
) -> Option<Button> {
    let has_login = credential.refresh.as_ref()?.config.strategy == Strategy::OAuth2RefreshToken;
    let (workspace, key) = (&provider.workspace, &credential.id.key);
    let may = visit
        .caller
        .may(v1::CreateProviderLinkRequest::PATH, Some(workspace));
    let query = [("provider", provider.name.as_str()), ("key", key.as_str())];
    let link = link_in(workspace.as_str(), "/provider/login", &query);

    let mut button = match credential.verdict(visit.view.now()) {
        Verdict::NeedsReauthorization => Button::main("Log in again", link),
        _ => Button::new("Log in again", link),
    };
    button.is_post = true;
    (has_login && may && !key.is_derived()).then_some(button)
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

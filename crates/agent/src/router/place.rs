//! Decides in which region and project a routed call is served.
//!
//! A value that was given for the provider always counts. Otherwise the program's choice counts, and
//! without that, the provider's default. A route to Vertex AI follows the choice. At any other API, a
//! call that the route would send elsewhere is refused.

use evermint_client::{ProviderSetting, Route, Snapshot};
use evermint_core::profile::template::is_segment;
use evermint_core::suggest;
use evermint_environment::place::{CLAUDE_REGIONS, Choices};
use evermint_environment::route_api::Location;
use evermint_environment::vertex::{self, has_two_regions};
use http::StatusCode;

use crate::error_response::ErrorResponse;
use crate::router::routed_call::RoutedCall;
use crate::state::AgentState;
use crate::vendor::target::ChosenPlace;
use crate::vendor::{vertex_region, watsonx};

/// The program's choices that a call on `route` follows.
///
/// # Errors
/// If the route has a default in the place of one, and cannot follow it.
pub(super) fn choose(
    state: &AgentState,
    snapshot: &Snapshot,
    route: Route<'_>,
    call: &RoutedCall<'_>,
) -> Result<ChosenPlace, ErrorResponse> {
    let unknown = Choices::default();
    let choices = state.program.get().map_or(&unknown, |p| &p.choices);
    let provider = route.provider();
    let settings = snapshot.settings().iter();
    let mut defaults =
        settings.filter(|setting| setting.provider == provider && setting.is_default);
    let Some(location) = Location::parse(route.base_url()) else {
        defaults.try_for_each(|setting| check_default(snapshot, choices, route, setting))?;
        return Ok(ChosenPlace::default());
    };

    // A default counts only where the URL has it, and not in a route's own URL.
    let is_default = |name: &str, value: &str| {
        defaults
            .clone()
            .any(|setting| setting.name == name && setting.value == value)
    };
    let (region_variable, project_variable) = if call.call.is_messages() {
        (vertex::CLAUDE_REGION, "ANTHROPIC_VERTEX_PROJECT_ID")
    } else {
        ("GOOGLE_CLOUD_LOCATION", "GOOGLE_CLOUD_PROJECT")
    };
    let chosen = |variable: &str| Some(choices.get(snapshot, provider, variable)?.1);

    let project = chosen(project_variable).filter(|project| {
        is_segment(project) && is_default("VERTEX_AI_PROJECT_ID", location.project)
    });
    let mut place = ChosenPlace {
        project: project.map(str::to_owned),
        region: None,
    };

    let region = vertex_region::in_path(call.head.uri.path())
        .or_else(|| claude_region(choices, route.model()))
        .or_else(|| chosen(region_variable));
    let Some(region) = region.filter(|region| vertex_region::is_region(region)) else {
        return Ok(place);
    };

    let credential = snapshot.credential(route.token().key());
    let host = vertex_region::host(region);
    let can_relocate = (has_two_regions(route) || is_default(vertex::REGION, location.region))
        && vertex_region::relocate(route.base_url(), region).is_some()
        && credential.is_some_and(|credential| credential.endpoint(&host, 443).is_some());
    if can_relocate {
        place.region = Some(region.to_owned());
    } else if region != location.region {
        let own = location.region;
        let text = format!(
            "the program has chosen the region {region}, but provider {provider} has the region \
             {own}, so its calls of models go to {own}"
        );
        state.hints.warn_once(&text);
    }
    Ok(place)
}

/// The region in a variable such as `VERTEX_REGION_CLAUDE_4_5_HAIKU`, if that is for `model`.
fn claude_region<'a>(choices: &'a Choices, model: &str) -> Option<&'a str> {
    // Claude Code's names have the family before or after the version.
    fn parts(name: &str) -> (Vec<&str>, Vec<&str>) {
        let words = name
            .split(['-', '_', '@'])
            .filter(|w| *w != "0" && w.len() < 8);
        words.partition(|word| word.starts_with(|c: char| c.is_ascii_digit()))
    }

    let (_, model) = model.split_once("claude-")?;
    let is_for_model = |name: &str| {
        let own = name.strip_prefix(CLAUDE_REGIONS);
        own.is_some_and(|own| parts(&own.to_ascii_lowercase()) == parts(model))
    };
    Some(choices.iter().find(|(name, _)| is_for_model(name))?.1)
}

/// Refuses a route that has a default region or project, if the user has chosen another.
fn check_default(
    snapshot: &Snapshot,
    choices: &Choices,
    route: Route<'_>,
    setting: &ProviderSetting,
) -> Result<(), ErrorResponse> {
    let (provider, name, default) = (route.provider(), &setting.name, &setting.value);
    let chosen = choices.get(snapshot, provider, name);
    let Some((variable, chosen)) = chosen.or_else(|| watsonx::region_of_url(choices, name)) else {
        return Ok(());
    };

    let is_used = route
        .base_url()
        .split(['/', '.'])
        .any(|part| part == default)
        || route.headers().values().any(|value| value == default);
    if chosen == default || default.is_empty() || !is_used {
        return Ok(());
    }
    let text = format!(
        "{variable} chooses {chosen}, but route {} would use {default}, the default of provider \
         {provider}; run {}, or the same with {default}",
        route.name(),
        suggest!("provider update {} --config {}={}", provider, name, chosen)
    );
    Err(ErrorResponse::new(
        StatusCode::FORBIDDEN,
        "other-region",
        text,
    ))
}

//! Each setting of each built-in profile is used.

use std::collections::BTreeMap;

use evermint_core::identity::Identity;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::registration::EnteredValues;
use evermint_core::profile::{Format, Profile};
use evermint_core::strategy::Strategy;
use evermint_profiles::catalog;

use crate::destinations::endpoints;

type Settings = BTreeMap<String, String>;

fn samples(format: &Format) -> Vec<String> {
    let sample = |n: u8| match format {
        Format::Url => format!("https://private{n}.example"),
        Format::Uuid => format!("00000000-0000-0000-0000-00000000000{n}"),
        _ => format!("1{n}"),
    };
    match format {
        Format::OneOf(all) => all.clone(),
        _ => vec![sample(1), sample(2)],
    }
}

/// All settings but URLs, which would hide others.
fn usual(profile: &Profile) -> Settings {
    let keys = profile
        .config
        .iter()
        .filter(|key| key.format != Format::Url);
    keys.map(|key| (key.name.clone(), samples(&key.format).remove(0)))
        .collect()
}

/// A model for each API.
fn models(profile: &Profile) -> impl Iterator<Item = String> {
    profile
        .inference
        .iter()
        .flat_map(|api| &api.models)
        .map(|pattern| pattern.replace('*', "x"))
        .chain(["other".to_owned()])
}

/// Where tokens come from and go to, and what sandboxes learn.
fn effects(profile: &Profile, settings: &Settings) -> String {
    let routes =
        Vec::from_iter(models(profile).map(|model| profile.upstream(settings, &model, None)));
    let specs = profile.credentials.iter().flat_map(|c| &c.refresh);
    let plans =
        Vec::from_iter(specs.map(|spec| profile.plan(spec, settings, RefreshRequest::default())));
    let entered = Vec::from_iter(
        settings
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    let keys = profile.credentials.iter().flat_map(|c| c.env_vars.first());
    let hosts = keys.map(|key| endpoints(&format!("{}/{key}", profile.id), &entered.join(" ")));
    format!(
        "{:?}",
        (
            Vec::from_iter(hosts),
            routes,
            plans,
            profile.bindings(settings),
            profile.environment(settings)
        )
    )
}

#[test]
fn each_setting_has_an_effect_under_each_of_its_names() {
    let mut unused = Vec::new();
    for profile in catalog().builtin() {
        for key in &profile.config {
            for name in key.aliases.iter().chain([&key.name]) {
                let matters = |mut settings: Settings| {
                    settings.remove(&key.name);
                    let without = effects(profile, &settings);
                    samples(&key.format).into_iter().any(|value| {
                        settings.insert(name.clone(), value);
                        effects(profile, &settings) != without
                    })
                };
                // One setting can stand in place of another, as a custom domain does.
                let mut others = profile.config.iter().map(|other| {
                    let mut settings = usual(profile);
                    settings.remove(&other.name);
                    settings
                });
                if !others.any(matters) {
                    unused.push(format!("{}: {name}", profile.id));
                }
            }
        }
    }
    assert!(unused.is_empty(), "{unused:?}");
}

#[test]
fn with_a_base_url_no_call_goes_to_another_host() {
    for profile in catalog().builtin() {
        for api in &profile.inference {
            for name in profile.inference.iter().flat_map(|api| &api.base_url_from) {
                let mut settings = usual(profile);
                settings.extend(
                    api.when
                        .iter()
                        .map(|(name, values)| (name.clone(), values[0].clone())),
                );
                settings.insert(name.clone(), "https://private.example".to_owned());
                for model in models(profile) {
                    let route = profile.upstream(&settings, &model, None).unwrap();
                    for url in [route.base_url, route.fallback_base_url] {
                        assert!(
                            url.is_empty() || url.starts_with("https://private.example"),
                            "{} {model}: {url}",
                            profile.id
                        );
                    }
                }
            }
        }
    }
}

#[test]
fn a_given_url_gets_the_path_of_the_models_api() {
    const PRIVATE: &str = "https://aiplatform-corp.p.googleapis.com";
    const FOUNDRY: &str = "https://r.services.ai.azure.com";
    const MANTLE: &str = "https://bedrock-mantle.eu-west-1.api.aws";
    #[rustfmt::skip]
    let cases = [
        ("vertex", PRIVATE, "", "gemini", "/v1/projects/p/locations/us-central1/endpoints/openapi"),
        ("vertex", PRIVATE, "/v1", "claude-x", "/v1/projects/p/locations/global/publishers/anthropic/models"),
        ("vertex", PRIVATE, "/v1/projects/q/locations/eu/endpoints/openapi", "claude-x", "/v1/projects/q/locations/eu/publishers/anthropic/models"),
        ("vertex", "https://gateway.example", "/v1", "llama", "/v1"),
        ("azure", FOUNDRY, "/api/projects/p", "gpt", "/api/projects/p/openai/v1"),
        ("azure", FOUNDRY, "/api/projects/p", "claude-x", "/anthropic/v1"),
        ("azure", FOUNDRY, "/anthropic/", "deployment", "/anthropic/v1"),
        ("azure", FOUNDRY, "", "gpt", "/openai/v1"),
        ("azure", FOUNDRY, "/models", "gpt", "/models"),
        ("azure", FOUNDRY, "/models", "claude-x", "/anthropic/v1"),
        ("bedrock", MANTLE, "/openai/v1", "gpt", "/openai/v1"),
        ("bedrock", MANTLE, "/v1", "gpt", "/v1"),
        ("bedrock", MANTLE, "/openai/v1", "anthropic.claude-x", "/anthropic/v1"),
    ];
    let catalog = catalog();
    for (kind, host, given, model, path) in cases {
        let profile = catalog
            .builtin()
            .find(|p| p.aliases.iter().any(|alias| alias.as_str() == kind))
            .unwrap();
        let mut settings = Settings::from([
            ("base_url".to_owned(), format!("{host}{given}")),
            ("project".to_owned(), "p".to_owned()),
        ]);
        profile.unfold_base_url(&mut settings);
        assert_eq!(
            profile.upstream(&settings, model, None).unwrap().base_url,
            format!("{host}{path}")
        );
    }
}

#[test]
fn an_audience_or_a_resource_does_not_change_the_strategy() {
    let catalog = catalog();
    let profile = catalog
        .builtin()
        .find(|p| p.id.as_str() == "generic-oauth2")
        .unwrap();
    for target in ["audience", "resource"] {
        for (secrets, strategy) in [
            (&["client_secret"][..], Strategy::OAuth2ClientCredentials),
            (
                &["client_secret", "refresh_token"],
                Strategy::OAuth2RefreshToken,
            ),
        ] {
            let found = profile.minted_from(&EnteredValues {
                credentials: &secrets.iter().copied().collect(),
                settings: &["client_id", target].into(),
                key: None,
                strategy: None,
            });
            assert_eq!(found.unwrap().1.strategy, strategy, "{target}");
        }

        let keyless = profile.minted_with(Identity::Cluster, None, &[target]);
        assert_eq!(keyless.unwrap().1.strategy, Strategy::OAuth2TokenExchange);
    }
}

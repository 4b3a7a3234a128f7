//! One command registers a provider of each built-in type that mints, and its material is never
//! served.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use evermint_core::profile::TokenUrl;
use evermint_core::strategy::Strategy;
use serde::Deserialize;

use crate::registration::{Cloud, everything, on_disk, secret_lines};
use crate::test_env::{CommandResult, TestEnv, run_with_input};

/// An issuer and what it needs, from the simulations that the minter's tests use.
#[derive(Clone, Deserialize)]
struct Simulation {
    profile: String,
    strategy: Strategy,
    endpoint: String,
    /// `none` if the issuer needs no client.
    #[serde(default)]
    client: String,
    #[serde(default)]
    config: BTreeMap<String, String>,
    #[serde(default)]
    material: BTreeMap<String, String>,
    #[serde(default)]
    scopes: Vec<String>,
    response: String,
}

/// The beginning of all secret material, and of no token.
const SECRET: &str = "long-lived-";
/// Commands that run at the same time; they wait most of the time.
const THREADS: usize = 16;
/// Maximum number of providers of one sandbox.
const PROVIDERS_MAX: usize = 32;
/// Settings that a route needs, besides those of the mint.
const ROUTED: [(&str, &[&str]); 5] = [
    ("aws-bedrock", &[]),
    ("azure-openai", &["resource=agents"]),
    ("generic-oauth2", &["base_url=https://api.example.com/v1"]),
    ("google-vertex-ai", &["project=agents", "region=us-east1"]),
    ("ibm-watsonx", &[]),
];

/// The response of the simulated issuer at `endpoint` to a request.
fn response(all: &[Simulation], request: &str, token: u32) -> String {
    let path = request.split([' ', '/']).nth(2).unwrap();
    let endpoint = &all[path.parse::<usize>().unwrap()].endpoint;
    // AWS has two requests at the same endpoint, with different responses.
    let is_asked = |s: &&Simulation| {
        s.endpoint == *endpoint && s.response.contains("WebId") == request.contains("WebId")
    };
    let response = &all.iter().find(is_asked).unwrap().response;
    response
        .replace("ACCESS", &format!("minted-{token}"))
        .replace("REFRESH", &format!("{SECRET}refresh-token-{token}"))
        .replace(":AFTER_3600", ":4102444800")
        .replace("AFTER_3600", "2100-01-01T00:00:00Z")
        .replace("AFTER_2592000", "2100-01-01T00:00:00Z")
}

impl Simulation {
    fn name(&self) -> String {
        format!("{}-{}", self.profile, self.strategy)
    }

    /// The arguments of the command that registers a provider, with the usual names of its
    /// material. `None` if the profile leaves some of it to `provider refresh configure`.
    fn create(&self, pem: &str, token_file: &str) -> Option<Vec<String>> {
        let catalog = evermint_profiles::catalog();
        let profile = catalog.builtin().find(|p| p.id.as_str() == self.profile);
        let profile = profile.unwrap_or_else(|| panic!("no profile {}", self.profile));
        let mut credentials = profile.credentials.iter();
        let spec = credentials.find_map(|c| c.refresh_by(self.strategy))?;
        let mut args = vec!["provider".to_owned(), "create".to_owned(), self.name()];
        args.push(format!("--type={}", self.profile));
        let usual = ["client_id", "client_secret", "refresh_token"].map(|name| (name, ""));
        let usual = usual.into_iter().filter(|(name, _)| {
            self.client != "none" && spec.material.iter().any(|m| m.name == *name)
        });
        let material = self.material.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        for (name, value) in usual.chain(material) {
            let material = spec.material.iter().find(|m| m.name == name)?;
            let value = match value {
                "RSA" => pem.to_owned(),
                "FILE" => token_file.to_owned(),
                _ if material.secret => format!("{SECRET}{name}"),
                "" => "client-1".to_owned(),
                value => value.to_owned(),
            };
            let option = if material.secret {
                "credential"
            } else {
                "config"
            };
            let name = material.aliases.first().unwrap_or(&material.name);
            args.push(format!("--{option}={name}={value}"));
        }
        let settings = self.config.iter().map(|(k, v)| format!("{k}={v}"));
        let routed = ROUTED.iter().find(|(profile, _)| *profile == self.profile);
        let routed = routed.into_iter().flat_map(|(_, settings)| *settings);
        for setting in settings.chain(routed.map(|s| (*s).to_owned())) {
            args.push(format!("--config={setting}"));
        }
        // GitHub's endpoint is known, unless the operator has an Enterprise Server.
        let is_known = self.strategy == Strategy::GitHubAppInstallation;
        if spec.token_url == TokenUrl::FromOperator && !is_known {
            args.push(format!("--token-url={}", self.endpoint));
        }
        args.extend(self.scopes.iter().map(|scope| format!("--scope={scope}")));
        Some(args)
    }
}

fn strs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_built_in_type_that_mints_is_registered_by_one_command() {
    #[derive(Deserialize)]
    struct Catalogue {
        simulation: Vec<Simulation>,
    }
    let file = include_str!("../../../minter/tests/minter/catalogue.toml");
    let Catalogue { simulation: all } = toml::from_str(file).unwrap();
    let (tokens, issuers) = (AtomicU32::new(0), all.clone());
    let cloud = Cloud::start(move |request| {
        let token = tokens.fetch_add(1, Ordering::Relaxed);
        let response = response(&issuers, request, token);
        ("200 OK", "application/json", response)
    });
    let env = TestEnv::start_without_auth(|dir, settings| {
        settings.issuers_endpoint_overrides.clear();
        for (n, simulation) in all.iter().enumerate() {
            let endpoint = &simulation.endpoint;
            let host = endpoint.split('/').nth(2).unwrap();
            settings.issuers_allow_endpoints.push(host.parse().unwrap());
            let moved = format!("{endpoint}=http://{cloud}/{n}").parse();
            settings.issuers_endpoint_overrides.push(moved.unwrap());
        }
        settings.issuers_token_file_dirs = vec![dir.to_owned().into()];
    })
    .await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let pem = account.private_key_pem.expose();
    let token_file = env.write("token", "subject-token");

    let registered = all
        .iter()
        .filter_map(|s| Some((s, s.create(pem, &token_file)?)));
    let registered: Vec<_> = registered.collect();
    let types: BTreeSet<&str> = registered.iter().map(|(s, _)| s.profile.as_str()).collect();
    let catalog = evermint_profiles::catalog();
    let minting = catalog
        .builtin()
        .filter(|p| p.credentials.iter().any(|c| !c.refresh.is_empty()));
    assert!(
        types.iter().copied().eq(minting.map(|p| p.id.as_str())),
        "{types:?}"
    );
    let commands = registered.iter().map(|(_, args)| env.command(&strs(args)));
    let mut commands: Vec<_> = commands.collect();
    let failed = std::thread::scope(|scope| {
        let parts = commands.chunks_mut(registered.len().div_ceil(THREADS));
        let run = |part: &mut [Command]| {
            let created = part.iter_mut().map(|command| run_with_input(command, ""));
            created
                .filter(|created| created.code != Some(0))
                .collect::<Vec<_>>()
        };
        let threads: Vec<_> = parts.map(|part| scope.spawn(move || run(part))).collect();
        let failed = threads.into_iter().map(|thread| thread.join().unwrap());
        failed.flatten().collect::<Vec<CommandResult>>()
    });
    assert!(failed.is_empty(), "{failed:#?}");

    let status = env.json(&["provider", "refresh-status"]);
    // A sandbox has each credential only once.
    let mut sandboxes: Vec<BTreeMap<&str, String>> = Vec::new();
    for (simulation, _) in &registered {
        let name = simulation.name();
        let mut refreshes = status["refreshes"].as_array().unwrap().iter();
        let refresh = refreshes.find(|r| r["provider"] == *name);
        let refresh = refresh.unwrap_or_else(|| panic!("{name}: {status:#}"));
        assert_eq!(refresh["verdict"], "fresh", "{name}: {refresh:#}");
        // Google's two strategies for users take the same material.
        if !name.starts_with("google") {
            assert_eq!(refresh["strategy"], simulation.strategy.as_str(), "{name}");
        }
        let key = refresh["credential_key"].as_str().unwrap();
        let mut rooms = sandboxes.iter_mut();
        match rooms.find(|s| s.len() < PROVIDERS_MAX && !s.contains_key(key)) {
            Some(sandbox) => drop(sandbox.insert(key, name)),
            None => sandboxes.push(BTreeMap::from([(key, name)])),
        }
    }
    for (profile, _) in ROUTED {
        let mut registered = registered.iter();
        let (simulation, _) = registered.find(|(s, _)| s.profile == profile).unwrap();
        let provider = format!("--provider={}", simulation.name());
        env.run_ok(&["inference", "set", profile, "--model=m", &provider]);
    }

    let (mut told, mut routes) = (String::new(), 0);
    for (n, providers) in sandboxes.iter().enumerate() {
        let sandbox = format!("agent-{n}");
        let attached = providers.values().map(|name| format!("--provider={name}"));
        let attached: Vec<String> = attached.collect();
        env.run_ok(&[&["sandbox", "create", &sandbox], &strs(&attached)[..]].concat());
        let bundle = env.json(&["sandbox", "bundle", &sandbox, "--reveal"]);
        let credentials = bundle["credentials"].as_array().unwrap();
        for (key, name) in providers {
            let mut credentials = credentials.iter();
            let credential = credentials.find(|c| c["provider"] == **name && c["key"] == *key);
            let token = credential.map(|c| &c["token"]["values"][key]);
            let is_minted = token.is_some_and(|t| t.as_str().unwrap().starts_with("minted-"));
            assert!(is_minted, "{name}: {bundle:#}");
        }
        routes += bundle["routes"].as_array().unwrap().len();
        let environment = env.json(&["sandbox", "environment", &sandbox, "--reveal"]);
        told.push_str(&format!("{bundle}{environment}"));
    }
    assert_eq!(routes, ROUTED.len());
    told.push_str(&everything(&env, &registered[0].0.name(), "agent-0"));
    let texts = [SECRET, secret_lines(pem)[0]];
    for text in texts {
        assert!(!told.contains(text), "{text} is in {told}");
    }
    assert_eq!(on_disk(&env.path().join("data"), &texts), None);
    env.stop().await;
}

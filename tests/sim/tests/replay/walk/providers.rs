//! The commands that create, change and delete providers and their refreshes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::command::*;
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::id::{ProviderId, ProviderType, Workspace};
use evermint_core::key_command::{COMMAND, FORMAT, INTERVAL};
use evermint_core::profile::login::setting;
use evermint_core::record::Key;
use evermint_core::secret::Sealed;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::{ReplayPolicy, Strategy};

use super::{Maker, Walk, key};

const PROVIDERS_MAX: usize = 5;

pub(super) const MAKERS: &[Maker] = &[
    create_provider,
    create_provider,
    push_value,
    push_value,
    configure_refresh,
    replace_grant,
    replace_grant,
    amend_refresh,
    amend_refresh,
    amend_refresh,
    amend_refresh,
    replace_material,
    rotate,
    rotate,
    rotate,
    apply_plan,
    revoke_value,
    edit_provider,
    edit_provider,
    delete,
    delete,
];

/// The focus if it belongs to an ordinary provider, and otherwise another such credential.
pub(super) fn credential(walk: &mut Walk<'_>) -> Option<Arc<Credential>> {
    let is_ordinary = |c: &Arc<Credential>| !c.is_connection() && !c.is_template();
    if let Some(focus) = walk.focused().filter(is_ordinary) {
        let base = focus.id.with_key(focus.id.key.base());
        return walk.state().credentials.get(&base).cloned();
    }

    let all = walk.state().credentials.values().cloned();
    let others = all.filter(|c| is_ordinary(c) && !c.is_derived());
    walk.choose(others.collect())
}

pub(super) fn new_refresh(walk: &mut Walk<'_>, strategy: Strategy) -> NewRefresh {
    let mut config = RefreshConfig::new(strategy, "https://issuer.example/token");
    config.scopes = vec!["read".to_owned(), "write".to_owned()];
    if walk.rng.chance(500) {
        config.revoke_url = "https://issuer.example/revoke".to_owned();
    }

    let public = match strategy {
        Strategy::Exec => vec![(COMMAND, "vault"), (FORMAT, "plain")],
        _ => vec![("client_id", "app")],
    };
    for (name, value) in public {
        config.material.insert(name.to_owned(), value.to_owned());
    }
    change_timing(walk, &mut config);

    let mut material = client_secret(walk);
    if strategy.consumes_material() {
        material.insert(REFRESH_TOKEN.to_owned(), walk.new_secret());
    }
    NewRefresh { config, material }
}

fn any_refresh(walk: &mut Walk<'_>) -> NewRefresh {
    let strategy = match walk.rng.below(10) {
        0..=4 => Strategy::OAuth2RefreshToken,
        5 | 6 => Strategy::OAuth2ClientCredentials,
        7 | 8 => Strategy::Exec,
        _ => Strategy::External,
    };
    new_refresh(walk, strategy)
}

pub(super) fn change_timing(walk: &mut Walk<'_>, config: &mut RefreshConfig) {
    config.replay = walk.rng.pick(&[
        ReplayPolicy::Strict,
        ReplayPolicy::Strict,
        ReplayPolicy::Safe,
        ReplayPolicy::Safe,
        ReplayPolicy::Grace(30_000),
        ReplayPolicy::Grace(600_000),
    ]);
    config.timing.refresh_before_ms = walk.sometimes(200, 60_000);
    config.timing.not_before_ms = walk.sometimes(100, 15_000);
    config.timing.max_lifetime_ms = walk.sometimes(100, 900_000);

    if config.is_key_command() {
        let interval = walk.rng.pick(&["off", "2s", "15m", "12h"]).to_owned();
        config.material.insert(INTERVAL.to_owned(), interval);
    }
}

pub(super) fn client_secret(walk: &mut Walk<'_>) -> BTreeMap<String, Sealed> {
    BTreeMap::from([("client_secret".to_owned(), walk.new_secret())])
}

/// A provider without credentials.
pub(super) fn new_provider(walk: &mut Walk<'_>) -> CreateProvider {
    let dynamic = (
        setting::REGISTRATION.to_owned(),
        setting::DYNAMIC.to_owned(),
    );
    CreateProvider {
        id: ProviderId(walk.rng.id()),
        workspace: Workspace::default_workspace(),
        name: walk.new_name(),
        kind: ProviderType::new("generic").expect("a valid type"),
        config: walk.sometimes(250, dynamic).into_iter().collect(),
        credentials: BTreeMap::new(),
        refreshes: BTreeMap::new(),
    }
}

pub(super) fn create_provider(walk: &mut Walk<'_>) -> Option<Command> {
    let providers = walk.state().providers.values();
    let ordinary = providers.filter(|p| p.connector.is_none() && p.connection.is_none());
    if ordinary.count() >= PROVIDERS_MAX {
        return None;
    }

    let mut provider = new_provider(walk);
    let key = key(&format!("TOKEN_{}", walk.rng.below(1_000)));
    if walk.rng.chance(100) {
        provider.credentials.insert(key, static_value(walk));
    } else {
        provider.refreshes.insert(key, any_refresh(walk));
    }

    let command = Command::CreateProvider(provider);
    if walk.rng.chance(200) {
        let set = "files".to_owned();
        return Some(Command::CreateForSet(Box::new(CreateForSet {
            set,
            command,
        })));
    }
    Some(command)
}

fn static_value(walk: &mut Walk<'_>) -> StaticValue {
    let end = walk.near_date();
    StaticValue {
        sealed: walk.new_secret(),
        expires_at: walk.sometimes(800, end),
    }
}

fn push_value(walk: &mut Walk<'_>) -> Option<Command> {
    let all = walk.state().credentials.values();
    let unminted = all.filter(|c| c.is_key() && !c.has_key_command() && !c.is_connection());
    let id = walk.choose(unminted.map(|c| c.id.clone()).collect())?;
    Some(Command::UpdateProvider(UpdateProvider {
        id: id.provider,
        expected_version: None,
        config: BTreeMap::new(),
        credentials: BTreeMap::from([(id.key, Some(static_value(walk)))]),
        expires_at: BTreeMap::new(),
    }))
}

/// Usually keeps the strategy, so that derived credentials stay usable.
fn configuration(walk: &mut Walk<'_>, credential: &Credential) -> ConfigureRefresh {
    let NewRefresh { config, material } = match &credential.refresh {
        Some(old) if walk.rng.chance(700) => new_refresh(walk, old.config.strategy),
        _ => any_refresh(walk),
    };
    ConfigureRefresh {
        credential: credential.id.clone(),
        config,
        material,
        expires_at: given_expiry(walk),
    }
}

fn given_expiry(walk: &mut Walk<'_>) -> Option<ValueEnd> {
    match walk.rng.below(10) {
        0 => Some(ValueEnd::Never),
        1 | 2 => Some(ValueEnd::At(walk.near_date())),
        _ => None,
    }
}

fn configure_refresh(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = credential(walk)?;
    Some(Command::ConfigureRefresh(configuration(walk, &credential)))
}

fn replace_grant(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = credential(walk)?;
    Some(Command::ReplaceGrant(Box::new(ReplaceGrant {
        configure: configuration(walk, &credential),
        based_on: credential.refresh.as_ref().map(|r| r.revision()),
        token: None,
        is_stored_token: false,
    })))
}

pub(super) fn amend_refresh(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = credential(walk)?;
    let refresh = credential.refresh.as_ref()?;

    let mut config = refresh.config.as_ref().clone();
    let mut material = BTreeMap::new();
    match walk.rng.below(8) {
        0..=2 => change_timing(walk, &mut config),
        3..=5 => material = client_secret(walk),
        6 => config.scopes.truncate(1),
        _ => {}
    }
    Some(Command::AmendRefresh(Box::new(AmendRefresh {
        credential: credential.id.clone(),
        based_on: refresh.revision(),
        config,
        material,
        removed: BTreeSet::new(),
        expires_at: given_expiry(walk),
        retries: walk.rng.chance(300),
        withdraws: refresh.pending().is_some() && walk.rng.chance(200),
    })))
}

fn replace_material(walk: &mut Walk<'_>) -> Option<Command> {
    Some(Command::ReplaceMaterial(ReplaceMaterial {
        credential: credential(walk)?.id.clone(),
        material: client_secret(walk),
        material_ends: BTreeMap::from([("client_secret".to_owned(), walk.near_date())]),
    }))
}

fn rotate(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = walk.focus.clone()?;
    Some(Command::RotateCredential(RotateCredential { credential }))
}

fn apply_plan(walk: &mut Walk<'_>) -> Option<Command> {
    let make = walk.rng.pick::<Maker>(&[replace_grant, amend_refresh]);
    let change = make(walk)?;
    let id = match &change {
        Command::ReplaceGrant(c) => c.configure.credential.clone(),
        Command::AmendRefresh(c) => c.credential.clone(),
        _ => return None,
    };

    Some(Command::ApplyPlan(Box::new(ApplyPlan {
        provider: Some(id.provider),
        refreshes: vec![change],
        edits: vec![set_labels(walk, id.provider)],
        awaits: vec![id.clone()],
        tested: Vec::from_iter(walk.sometimes(400, id.clone())),
        without_login: Vec::from_iter(walk.sometimes(250, id)),
        ..ApplyPlan::default()
    })))
}

fn revoke_value(walk: &mut Walk<'_>) -> Option<Command> {
    let all = walk.state().credentials.values();
    let revocable = all.filter(|credential| {
        let mut configs = credential.refresh.iter().map(|refresh| &refresh.config);
        configs.any(|c| !c.revoke_url.is_empty() && !c.strategy.has_long_lived_grant())
    });
    Some(Command::RevokeValue(RevokeValue {
        credential: walk.choose(revocable.map(|c| c.id.clone()).collect())?,
        grace_ms: 1_000,
    }))
}

fn set_labels(walk: &mut Walk<'_>, provider: ProviderId) -> Command {
    let labels = BTreeMap::from([("team".to_owned(), Some(walk.new_name().to_string()))]);
    Command::SetLabels(SetLabels { provider, labels })
}

fn edit_provider(walk: &mut Walk<'_>) -> Option<Command> {
    let id = credential(walk)?.id.clone();
    Some(match walk.rng.below(4) {
        0 => set_labels(walk, id.provider),
        1 => Command::RenameProvider(RenameProvider {
            id: id.provider,
            name: walk.new_name(),
        }),
        2 => Command::AssignSet(AssignSet {
            object: Key::Provider(id.provider),
            set: "others".to_owned(),
        }),
        _ => Command::SetServers(SetServers {
            provider: id.provider,
            servers: BTreeMap::from([(id.key, None)]),
        }),
    })
}

fn delete(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = credential(walk)?.id.clone();
    let id = credential.provider;
    if walk.rng.chance(700) {
        walk.stop_using(id);
    }
    Some(match walk.rng.below(4) {
        0 => Command::DeleteRefresh(DeleteRefresh { credential }),
        1 => Command::RevokeRefresh(RevokeRefresh { credential }),
        2 => Command::DeleteProvider(DeleteProvider { id }),
        _ => Command::RevokeProvider(RevokeProvider { id }),
    })
}

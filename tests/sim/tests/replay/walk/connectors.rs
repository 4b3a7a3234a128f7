//! The commands for connectors, their users' connections, and hosted logins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::command::*;
use evermint_core::connector::login::{LOGIN_VALUES, Login, LoginId, LoginStage};
use evermint_core::connector::{BATCH_MAX, Connector, UserId};
use evermint_core::id::{CredentialId, ProviderId};
use evermint_core::provider::Provider;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;

use super::providers::{change_timing, client_secret, new_provider, new_refresh};
use super::{Maker, Walk, key};

const KEEP_ALIVES_MS: &[u64] = &[600_000, 7_200_000, 86_400_000, 600_000_000];

pub(super) const MAKERS: &[Maker] = &[
    create_connector,
    update_connector,
    update_connector,
    amend_connector,
    amend_connector,
    connect,
    connect,
    connect,
    import_connection,
    set_user_key,
    delete_connection,
    drop_failed_login,
    drop_failed_login,
    drop_expired_tokens,
    continue_login,
];

impl Walk<'_> {
    /// Shortens the keep-alive of more connections than one command changes.
    pub(super) fn change_large_connector(&mut self) {
        let new = new_connector(self, false);
        let connector = new.provider.id;
        let mut update = UpdateConnector {
            id: connector,
            expected_version: 1,
            config: BTreeMap::new(),
            connector: new.connector.clone(),
            template: None,
            resume: false,
        };
        update.connector.keep_alive_ms /= 2;
        self.propose(Command::CreateConnector(Box::new(new)));

        for users in [0..BATCH_MAX, BATCH_MAX..BATCH_MAX + 2] {
            let grants = users.map(|n| imported_grant(self, user(n))).collect();
            let import = ImportConnections { connector, grants };
            self.propose(Command::ImportConnections(import));
        }
        self.propose(Command::UpdateConnector(Box::new(update)));
        let next_batch = RescheduleConnections { connector };
        self.propose(Command::RescheduleConnections(next_batch));
    }
}

fn user(number: usize) -> UserId {
    format!("user-{number}").parse().expect("a valid id")
}

fn connector(walk: &Walk<'_>, takes_keys: bool) -> Option<Arc<Provider>> {
    let mut providers = walk.state().providers.values();
    let found = providers.find(|p| p.is_connector() && p.takes_user_keys() == takes_keys);
    found.cloned()
}

/// The connector's stored client.
fn template(walk: &Walk<'_>, connector: &Provider) -> Option<NewRefresh> {
    let refresh = walk.state().sole_credential(connector)?.refresh.clone()?;
    Some(NewRefresh {
        config: refresh.config.as_ref().clone(),
        material: refresh.material.into(),
    })
}

/// One of a few users, the id of their connection, and whether that is new.
fn choose_user(walk: &mut Walk<'_>, connector: &Provider) -> (UserId, ProviderId, bool) {
    let user = user(walk.rng.below(3));
    match walk.state().connection(connector.id, &user).map(|c| c.id) {
        Some(id) => (user, id, false),
        None => (user, ProviderId(walk.rng.id()), true),
    }
}

fn new_connector(walk: &mut Walk<'_>, takes_keys: bool) -> CreateConnector {
    let mut provider = new_provider(walk);
    if !takes_keys {
        let mut template = new_refresh(walk, Strategy::OAuth2RefreshToken);
        template.material = client_secret(walk);
        provider.refreshes.insert(key("USER_TOKEN"), template);
    }

    let connector = Connector {
        keep_alive_ms: walk.rng.pick(KEEP_ALIVES_MS),
        user_key: takes_keys.then(|| key("USER_KEY")),
        ..Connector::default()
    };
    CreateConnector {
        provider,
        connector,
    }
}

fn create_connector(walk: &mut Walk<'_>) -> Option<Command> {
    let mut kinds = [false, true].into_iter();
    let takes_keys = kinds.find(|takes_keys| connector(walk, *takes_keys).is_none())?;
    let new = new_connector(walk, takes_keys);
    Some(Command::CreateConnector(Box::new(new)))
}

fn update(walk: &mut Walk<'_>, changes_client: bool) -> Option<UpdateConnector> {
    let stored = connector(walk, false)?;
    let mut template = template(walk, &stored)?;
    template.material = client_secret(walk);
    if walk.rng.chance(300) {
        change_timing(walk, &mut template.config);
    }

    Some(UpdateConnector {
        id: stored.id,
        expected_version: stored.version,
        config: stored.config.clone(),
        connector: Connector {
            keep_alive_ms: walk.rng.pick(KEEP_ALIVES_MS),
            ..stored.connector.as_deref()?.clone()
        },
        template: changes_client.then_some(template),
        resume: walk.rng.chance(400),
    })
}

fn update_connector(walk: &mut Walk<'_>) -> Option<Command> {
    let changes_client = walk.rng.chance(500);
    let update = update(walk, changes_client)?;
    Some(Command::UpdateConnector(Box::new(update)))
}

fn amend_connector(walk: &mut Walk<'_>) -> Option<Command> {
    let update = update(walk, true)?;
    let connections = walk.state().connections_of(update.id, "");
    let canaries = connections.map(|connection| connection.id).collect();
    let rollout = match walk.rng.below(4) {
        0 => Rollout::Untested,
        1 => Rollout::Registered,
        _ => Rollout::TestedBy(canaries),
    };
    Some(Command::AmendConnector(Box::new(AmendConnector {
        update,
        changed: BTreeSet::from(["client_secret".to_owned()]),
        rollout,
    })))
}

/// The user's connection becomes the focus, so that its code is exchanged soon.
fn connect(walk: &mut Walk<'_>) -> Option<Command> {
    let connector = connector(walk, false)?;
    let (user, id, is_new) = choose_user(walk, &connector);
    let mut refresh = template(walk, &connector)?;
    refresh.material = BTreeMap::from([(LOGIN_VALUES.to_owned(), walk.new_secret())]);

    walk.focus = Some(CredentialId {
        provider: id,
        key: connector.credentials.first()?.clone(),
    });
    Some(Command::Connect(Box::new(Connect {
        connector: connector.id,
        user,
        id,
        is_new,
        refresh,
        login_ends_at: None,
        granted: None,
    })))
}

fn imported_grant(walk: &mut Walk<'_>, user: UserId) -> ImportedGrant {
    ImportedGrant {
        id: ProviderId(walk.rng.id()),
        user,
        refresh_token: walk.new_secret(),
        unused_ms: walk.rng.pick(&[0, 3_000_000]),
        settings: BTreeMap::new(),
        config: None,
        granted: None,
    }
}

fn import_connection(walk: &mut Walk<'_>) -> Option<Command> {
    let connector = connector(walk, false)?;
    let (user, ..) = choose_user(walk, &connector);
    Some(Command::ImportConnections(ImportConnections {
        connector: connector.id,
        grants: vec![imported_grant(walk, user)],
    }))
}

fn set_user_key(walk: &mut Walk<'_>) -> Option<Command> {
    let connector = connector(walk, true)?;
    let (user, id, is_new) = choose_user(walk, &connector);
    Some(Command::SetUserKey(SetUserKey {
        connector: connector.id,
        user,
        id,
        is_new,
        key: walk.new_secret(),
    }))
}

fn delete_connection(walk: &mut Walk<'_>) -> Option<Command> {
    let connections = walk.state().providers.values();
    let ids = connections.filter(|p| p.user().is_some()).map(|p| p.id);
    Some(Command::DeleteConnection(DeleteConnection {
        id: walk.choose(ids.collect())?,
        material: client_secret(walk),
        keeps_grant: walk.rng.chance(200),
        endpoint: None,
    }))
}

fn drop_failed_login(walk: &mut Walk<'_>) -> Option<Command> {
    let mut credentials = walk.state().credentials.values();
    let id = credentials.find(|c| c.is_failed_login())?.id.provider;
    Some(Command::DropFailedLogin(DropFailedLogin { id }))
}

fn drop_expired_tokens(walk: &mut Walk<'_>) -> Option<Command> {
    let credentials = walk.state().credentials.keys().cloned().collect();
    Some(Command::DropExpiredTokens(DropExpiredTokens {
        credentials,
    }))
}

fn continue_login(walk: &mut Walk<'_>) -> Option<Command> {
    let state = walk.state();
    let mut logins = state.logins.values();
    if let Some(login) = logins.find(|login| !state.has_login_expired(login, walk.now)) {
        let step = AdvanceLogin::new(login.id, login.stage, Some(vec![1]));
        return Some(Command::AdvanceLogin(step));
    }

    let connector = connector(walk, false)?;
    let login = Login {
        id: LoginId {
            link_ends_at: UnixMs(walk.now.0 + 86_400_000),
            random: walk.rng.roll(),
        },
        workspace: connector.workspace.clone(),
        target: connector.name.clone(),
        stage: LoginStage::Created,
        sealed: vec![0],
    };
    let user = Some(user(0));
    Some(Command::CreateLogin(Box::new(CreateLogin { login, user })))
}

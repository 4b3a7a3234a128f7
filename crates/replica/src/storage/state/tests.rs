//! A state with connections, through each of its forms on the disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use evermint_core::apply::apply;
use evermint_core::command::{
    Command, CreateConnector, CreateProvider, DeleteConnection, ImportConnections, ImportedGrant,
    MintOnDemand, NewRefresh, Proposal,
};
use evermint_core::connector::Connector;
use evermint_core::credential::RefreshConfig;
use evermint_core::id::{
    CredentialId, Generation, InstallationId, ProviderId, RequestId, Workspace,
};
use evermint_core::record::Key;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use evermint_core::version::{LEVEL_10, LEVEL_11};
use evermint_proto::replica::v1::install_snapshot_request::Part;

use super::checkpoint::Checkpoint;
use super::content::Content;
use super::layout;
use super::tables::{StoredState, write_rows};
use crate::raft::SnapshotMeta;
use crate::raft::stored::StoredLogId;
use crate::storage::durable::{Hold, Store};
use crate::storage::snapshot::{Assembly, parts};

const CONNECTOR: ProviderId = ProviderId(1);
const USERS: u128 = 300;

fn connection(user: u128) -> CredentialId {
    CredentialId {
        provider: ProviderId((user + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)),
        key: "TOKEN".parse().unwrap(),
    }
}

fn run(state: &mut State, command: Command) -> Vec<Key> {
    let proposal = Proposal {
        request: RequestId(state.meta.position.0.into()),
        by: None,
        command,
    };
    let (answer, keys) = apply(state, &proposal, UnixMs(1_000));
    answer.outcome.unwrap();
    keys
}

fn state_with_users(level: u32) -> State {
    let mut state = State::default();
    state.meta.settings = Some(Settings::default());
    state.meta.feature_level = level;

    let template = NewRefresh {
        config: RefreshConfig::new(Strategy::OAuth2RefreshToken, "https://issuer.example/token"),
        material: BTreeMap::new(),
    };
    let create = CreateConnector {
        provider: CreateProvider {
            id: CONNECTOR,
            workspace: Workspace::default_workspace(),
            name: "mail".parse().unwrap(),
            kind: "generic".parse().unwrap(),
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes: BTreeMap::from([(connection(0).key, template)]),
        },
        connector: Connector {
            keep_alive_ms: 86_400_000,
            ..Connector::default()
        },
    };
    run(&mut state, Command::CreateConnector(Box::new(create)));

    // Like a real ciphertext, these bytes cannot be compressed.
    let ciphertext =
        |user| (0..7).flat_map(move |n| connection(user * 7 + n + USERS).provider.0.to_be_bytes());
    let grants = (0..USERS).map(|user| ImportedGrant {
        id: connection(user).provider,
        user: format!("user-{user}").parse().unwrap(),
        refresh_token: Sealed {
            key: DataKeyId(0),
            nonce: [0; 12],
            ciphertext: ciphertext(user).collect(),
        },
        unused_ms: 0,
        settings: BTreeMap::new(),
        granted: None,
        config: None,
    });
    let import = ImportConnections {
        connector: CONNECTOR,
        grants: grants.collect(),
    };
    run(&mut state, Command::ImportConnections(import));
    state
}

fn meta() -> SnapshotMeta {
    meta_at(1)
}

fn meta_at(index: u64) -> SnapshotMeta {
    let id = StoredLogId {
        term: 1,
        leader: 1,
        index,
    };
    SnapshotMeta {
        last_log_id: Some(id.into()),
        ..SnapshotMeta::default()
    }
}

fn open(dir: &Path) -> Store {
    Store::open(dir, 1 << 20, Hold::default()).unwrap()
}

/// Changes the connection of `user` and deletes the next one, in `stored` and in `content`.
fn change(stored: &mut StoredState, content: &mut Content, user: u128) -> State {
    let mut state = State::clone(&stored.state);
    let demand = MintOnDemand {
        credential: connection(user),
        generation: Generation(0),
    };
    let deletion = DeleteConnection {
        id: connection(user + 1).provider,
        material: BTreeMap::new(),
        keeps_grant: true,
        endpoint: None,
    };
    let mut keys = run(&mut state, Command::MintOnDemand(demand));
    keys.extend(run(&mut state, Command::DeleteConnection(deletion)));

    let rows = layout::changed_rows(&stored.state, &state, &keys);
    content.update(&stored.state, &state, rows.iter());
    let index = state.meta.position.0;
    write_rows(
        &stored.store,
        &stored.table,
        layout::changes(&state, index, rows),
        &meta_at(index),
        &mut stored.digest,
    )
    .unwrap();
    stored.state = Arc::new(state.clone());
    state
}

#[test]
fn the_newest_pack_with_a_row_decides_its_content() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = state_with_users(LEVEL_11);
    state.meta.grouped_since = Some(state.meta.position);
    let mut content = Content::of_state(&state);
    let mut stored = StoredState::write(open(dir.path()), meta(), Arc::new(state)).unwrap();
    let first_chunks = stored.digest.chunks;
    assert!(first_chunks < 50, "{first_chunks} chunks");

    // Each write deletes a connection that the previous one may have changed, and adds to a group.
    for user in [7, 6, 3, 1] {
        let changed = change(&mut stored, &mut content, user);
        assert!(*StoredState::read(stored.store.clone()).unwrap().state == changed);
        assert_eq!(content.total, Content::of_state(&changed).total);
    }
    assert_eq!(stored.state.connection_count() as u128, USERS - 4);
    assert_eq!(stored.digest.chunks, first_chunks + 4);
}

#[test]
fn a_row_outside_of_the_packs_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let state = Arc::new(state_with_users(LEVEL_11));
    let mut stored = StoredState::write(open(dir.path()), meta(), state).unwrap();

    let row = layout::TableRow::Single(Key::Provider(CONNECTOR));
    let change = (row.key(), row.value(&stored.state));
    let (store, table) = (&stored.store, &stored.table);
    write_rows(store, table, [change], &meta(), &mut stored.digest).unwrap();

    let error = StoredState::read(stored.store).err().unwrap().to_string();
    assert!(error.contains("outside of the packs"), "{error}");
}

/// Release 0.1.9 compares the digest of its table, and has to be able to read this one.
#[test]
fn at_level_10_each_record_has_its_row_and_the_digest_is_that_of_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let state = Arc::new(state_with_users(LEVEL_10));
    let mut content = Content::of_state(&state);
    let mut stored = StoredState::write(open(dir.path()), meta(), state).unwrap();
    assert_eq!(content.total.digest, stored.digest.sum);

    let changed = change(&mut stored, &mut content, 1);
    assert_eq!(content.total.digest, stored.digest.sum);
    assert_eq!(stored.digest.chunks, changed.keys().count() as u64);
}

#[test]
fn a_checkpoint_is_less_than_a_third_as_large_with_packs() {
    let [plain, packed] = [LEVEL_10, LEVEL_11].map(|level| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("checkpoint");
        let checkpoint = Checkpoint::new(&path, InstallationId(1), Hold::default());
        let state = state_with_users(level);

        checkpoint.write(&meta(), &state).unwrap();
        assert!(checkpoint.read().unwrap().1 == state);
        path.metadata().unwrap().len()
    });
    assert!(packed * 3 < plain, "{packed} and {plain} bytes");
}

#[test]
fn a_snapshot_has_packs_only_from_level_11_on_and_begins_with_the_level() {
    for level in [LEVEL_10, LEVEL_11] {
        let state = Arc::new(state_with_users(level));
        let parts: Vec<_> = parts(state.clone()).collect();
        let [Part::Chunk(chunk), Part::Trailer(trailer)] = &parts[..] else {
            panic!("{} parts", parts.len());
        };
        assert_eq!(chunk.records[0].key, Key::Meta.to_bytes());
        let is_plain = chunk.records.len() == state.keys().count();
        assert_eq!(is_plain, level == LEVEL_10);

        let mut assembly = Assembly::default();
        assembly.add(chunk.clone()).unwrap();
        assert!(assembly.finish(trailer).unwrap().0 == state);
    }
}

#[test]
fn a_snapshot_shares_the_unchanged_records_of_the_state_that_it_replaces() {
    let previous = Arc::new(state_with_users(LEVEL_11));
    let mut newer = State::clone(&previous);
    let changed = connection(7);
    let mut credential = Arc::clone(&newer.credentials[&changed]);
    Arc::make_mut(&mut credential).generation = Generation(9);
    newer.set_credential(&changed, Some(credential));
    newer.set_credential(&connection(8), None);

    let parts: Vec<_> = parts(Arc::new(newer.clone())).collect();
    let [Part::Chunk(chunk), Part::Trailer(trailer)] = &parts[..] else {
        panic!("{} parts", parts.len());
    };
    let mut assembly = Assembly::replacing(Arc::clone(&previous));
    assembly.add(chunk.clone()).unwrap();
    let received = assembly.finish(trailer).unwrap().0;

    assert!(*received == State::from_records(newer.records()).unwrap());
    for (id, credential) in &received.credentials {
        let is_shared = Arc::ptr_eq(credential, &previous.credentials[id]);
        assert_eq!(is_shared, *id != changed);
    }
    for (id, provider) in &received.providers {
        assert!(Arc::ptr_eq(provider, &previous.providers[id]));
    }
}

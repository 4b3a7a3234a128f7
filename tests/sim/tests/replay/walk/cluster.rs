//! The commands for the cluster itself: its replicas, settings, clock, keys, profiles, people and
//! webhooks.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::audit::{Origin, RefusedCalls};
use evermint_core::client::ClientSecret;
use evermint_core::cluster_ca::JoinTokenId;
use evermint_core::cluster_issuer::{ChangeIssuer, IssuerKey};
use evermint_core::command::*;
use evermint_core::custody::Held;
use evermint_core::id::*;
use evermint_core::idempotency::{CallEnd, IdempotencyId};
use evermint_core::keys::{self, Resealed, Rewrapped};
use evermint_core::profile::{Category, Discovery, Profile, Scope};
use evermint_core::secret::{DataKeyId, Sealed, WrappedKey};
use evermint_core::settings::Settings;
use evermint_core::time::UnixMs;
use evermint_core::webhook::EventType;

use super::{Maker, Walk, providers};

const SHARDS: u16 = 6;
const REPLICAS_MAX: usize = 4;

pub(super) const MAKERS: &[Maker] = &[
    add_replica,
    add_replica,
    change_replica,
    assign_shards,
    change_settings,
    change_clock,
    change_clock,
    change_cluster_ca,
    change_data_keys,
    change_signing_keys,
    change_profile,
    change_person,
    change_custody,
    use_webhook,
    use_webhook,
    use_idempotency_key,
    record_denied_calls,
];

impl Walk<'_> {
    pub(super) fn start_cluster(&mut self, level: u32) {
        self.make(bootstrap);
        self.propose(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
        for _ in 0..self.rng.below(REPLICAS_MAX) {
            self.make(add_replica);
        }
        self.make(assign_shards);
        self.make(providers::create_provider);

        // Both are repeated when a response is lost, and then change nothing.
        self.make(bootstrap);
        self.propose(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
    }
}

pub(super) fn origin() -> Origin {
    Origin {
        who: "admin".to_owned(),
        from: "192.0.2.1".to_owned(),
        replica: ReplicaId(1),
        name: String::new(),
        login: Default::default(),
    }
}

fn wrapped_key() -> WrappedKey {
    WrappedKey {
        kek: "kek".to_owned(),
        nonce: [0; 12],
        ciphertext: vec![1],
    }
}

fn bootstrap(_: &mut Walk<'_>) -> Option<Command> {
    Some(Command::Bootstrap(Bootstrap {
        settings: Settings {
            shards: SHARDS,
            audit_retention: 100,
            audit_routine_retention: 100,
            ..Settings::default()
        },
        data_key: DataKeyId(1),
        wrapped: wrapped_key(),
        installation: InstallationId(1),
        peer_address: "first:1".to_owned(),
        api_address: "http://first:2".to_owned(),
    }))
}

fn replica(walk: &mut Walk<'_>) -> Option<ReplicaId> {
    walk.choose(walk.state().replicas.keys().copied().collect())
}

/// With a cluster CA, a replica needs a join token first.
fn add_replica(walk: &mut Walk<'_>) -> Option<Command> {
    if walk.state().replicas.len() >= REPLICAS_MAX {
        let replica = replica(walk)?;
        return Some(Command::RemoveReplica(RemoveReplica::unconditional(
            replica,
        )));
    }

    let installation = InstallationId(walk.rng.id());
    let (peer_address, api_address) = ("other:1".to_owned(), "http://other:2".to_owned());
    if walk.state().cluster_ca.is_none() {
        return Some(Command::RegisterReplica(RegisterReplica {
            installation,
            peer_address,
            api_address,
        }));
    }

    let token = JoinTokenId([walk.rng.roll() as u8; 32]);
    walk.propose(Command::CreateJoinToken(CreateJoinToken {
        id: token,
        lifetime_ms: 60_000,
    }));
    Some(Command::AdmitReplica(AdmitReplica {
        token,
        installation,
        key: [1; 32],
        peer_address,
        api_address,
    }))
}

fn change_replica(walk: &mut Walk<'_>) -> Option<Command> {
    let replica = replica(walk)?;
    Some(match walk.rng.below(3) {
        0 if walk.state().replicas.len() > 1 => {
            Command::RemoveReplica(RemoveReplica::unconditional(replica))
        }
        1 => Command::DrainReplica(DrainReplica {
            replica,
            for_ms: 5_000,
        }),
        _ => Command::ChooseVoters(ChooseVoters {
            voters: BTreeSet::from([replica]),
        }),
    })
}

pub(super) fn assign_shards(walk: &mut Walk<'_>) -> Option<Command> {
    let replicas = Vec::from_iter(walk.state().replicas.keys().copied());
    let moves = (0..SHARDS).zip(replicas.iter().cycle());
    Some(Command::AssignShards(AssignShards {
        based_on: walk.state().meta.placement_version,
        moves: Vec::from_iter(moves.map(|(shard, owner)| (ShardId(shard), *owner, SessionId(1)))),
    }))
}

fn change_settings(walk: &mut Walk<'_>) -> Option<Command> {
    let (name, values) = walk.rng.pick(&[
        ("backoff_base_ms", [100, 1_000, 4_000]),
        ("backoff_cap_ms", [8_000, 300_000, 3_000_000]),
        ("doubt_wait_ms", [4_000, 60_000, 600_000]),
    ]);
    let changes = BTreeMap::from([(name.to_owned(), walk.rng.pick(&values))]);
    Some(Command::change_settings(changes))
}

fn change_clock(walk: &mut Walk<'_>) -> Option<Command> {
    let length_ms = walk.rng.pick(&[0, 400_000, 7_200_000]);
    if walk.rng.chance(600) {
        let ahead_ms = length_ms;
        return Some(Command::CorrectClock(CorrectClock { ahead_ms }));
    }

    let measured = walk.now;
    walk.now = UnixMs(measured.0 + length_ms);
    Some(Command::NoteClockJump(NoteClockJump { measured }))
}

fn change_cluster_ca(walk: &mut Walk<'_>) -> Option<Command> {
    let (certificate, key) = (vec![walk.rng.roll() as u8], walk.new_secret());
    let Some(cluster_ca) = &walk.state().cluster_ca else {
        return Some(Command::AddClusterCa(AddClusterCa { certificate, key }));
    };
    Some(match &cluster_ca.change {
        Some(change) => Command::AdvanceClusterCa(AdvanceClusterCa {
            position: change.position,
        }),
        None => Command::ReplaceClusterCa(ReplaceClusterCa { certificate, key }),
    })
}

fn change_data_keys(walk: &mut Walk<'_>) -> Option<Command> {
    let choice = walk.rng.below(3);
    let state = walk.state();
    let (newest, wrapped) = keys::newest(state)?;

    Some(match choice {
        0 => Command::AddDataKey(AddDataKey {
            id: DataKeyId(newest.0 + 1),
            wrapped: wrapped_key(),
        }),
        1 => Command::RewrapDataKeys(RewrapDataKeys {
            joined: state.meta.next_replica,
            keys: vec![Rewrapped {
                key: newest,
                from: wrapped.nonce,
                to: wrapped_key(),
            }],
        }),
        _ => {
            let items = keys::sealed(state).map(|(place, old)| Resealed {
                place,
                from: old.id(),
                to: Sealed {
                    key: newest,
                    ..old.clone()
                },
            });
            let items = items.collect();
            Command::Reseal(Reseal { items })
        }
    })
}

fn change_signing_keys(walk: &mut Walk<'_>) -> Option<Command> {
    let (id, private) = (SigningKeyId(walk.rng.id()), walk.new_secret());
    if walk.rng.chance(500) {
        let current = walk.state().signing_keys.values().max_by_key(|k| k.added);
        return Some(Command::AddSigningKey(AddSigningKey {
            id,
            replaces: current.map(|key| key.id),
            public: vec![0; 32],
            private,
            revoke: walk.rng.chance(300),
        }));
    }

    let key = IssuerKey {
        id,
        modulus: "n".to_owned(),
        exponent: "AQAB".to_owned(),
        private,
        signs_from: None,
    };
    let change = match walk.state().issuer.clone() {
        None => ChangeIssuer::Set {
            url: Some("https://cluster.example".to_owned()),
            first_key: Some(key),
            allow: BTreeSet::from(["default".to_owned()]),
            remove: BTreeSet::new(),
            is_exported: None,
        },
        Some(issuer) => match issuer.next(walk.now) {
            Some(next) => ChangeIssuer::Activate(next.id),
            None if walk.rng.chance(300) => ChangeIssuer::Revoke(key),
            None => ChangeIssuer::Publish {
                key,
                grace_ms: 86_400_000,
            },
        },
    };
    Some(Command::ChangeIssuer(Box::new(change)))
}

fn change_profile(walk: &mut Walk<'_>) -> Option<Command> {
    let (scope, id) = (Scope::Platform, ProfileId::new("custom").ok()?);
    let profile = Profile {
        id: id.clone(),
        aliases: Vec::new(),
        display_name: walk.new_name().to_string(),
        description: String::new(),
        category: Category::Other,
        credentials: Vec::new(),
        config: Vec::new(),
        endpoints: Vec::new(),
        discovery: Discovery::default(),
        inference: Vec::new(),
        annotations: BTreeMap::new(),
        carried: BTreeMap::new(),
        refusals: Vec::new(),
        token_fields: Vec::new(),
        servers: Vec::new(),
    };

    Some(if walk.state().profiles.is_empty() {
        let profiles = vec![profile];
        Command::ImportProfiles(ImportProfiles { scope, profiles })
    } else if walk.rng.chance(500) {
        Command::DeleteProfile(DeleteProfile { scope, id })
    } else {
        Command::UpdateProfile(UpdateProfile {
            scope,
            profile,
            expected_version: None,
        })
    })
}

fn change_person(walk: &mut Walk<'_>) -> Option<Command> {
    let roles = BTreeSet::from([walk.rng.pick(&["admin", "editor@default"]).to_owned()]);
    let token = ClientSecret::new(&walk.rng.roll().to_be_bytes()).digest;
    let expires_at = walk.near_date();
    let name = super::name(walk.rng.pick(&["ann", "bob"]));

    Some(match walk.rng.below(3) {
        0 => Command::RemovePerson(RemovePerson { name }),
        1 => Command::UpdatePerson(UpdatePerson {
            name,
            roles: walk.sometimes(500, roles),
            token: walk.sometimes(500, token),
            expires_at: walk.sometimes(500, expires_at),
            resume: walk.rng.chance(500),
        }),
        _ => Command::AddPerson(AddPerson {
            name,
            roles,
            token,
            expires_at,
        }),
    })
}

fn change_custody(walk: &mut Walk<'_>) -> Option<Command> {
    let person = super::name(walk.rng.pick(&["ann", "bob"]));
    let change = match walk.rng.below(4) {
        0 => return Some(Command::RecordBackup(RecordBackup {})),
        1 => CustodyChange::Suspend(person),
        2 => CustodyChange::HandOver(person),
        _ => CustodyChange::Resume,
    };

    let state = walk.state();
    let mut objects = Vec::from_iter(state.people.keys().cloned().map(Held::Person));
    objects.extend(state.clients.keys().copied().map(Held::Client));
    objects.extend(state.sandboxes.keys().copied().map(Held::Sandbox));
    objects.extend(state.webhooks.all.keys().copied().map(Held::Webhook));
    objects.retain(|_| walk.rng.chance(700));
    Some(Command::ChangeCustody(ChangeCustody { objects, change }))
}

fn use_webhook(walk: &mut Walk<'_>) -> Option<Command> {
    let Some(id) = walk.state().webhooks.all.keys().next().copied() else {
        return Some(create_webhook(walk));
    };
    Some(match walk.rng.below(5) {
        0 => Command::DeleteWebhook(DeleteWebhook { id }),
        1 => Command::AnnounceEnds(AnnounceEnds { id }),
        2 => Command::UpdateWebhook(UpdateWebhook {
            id,
            url: None,
            types: None,
            key: Some(walk.new_secret()),
            grace_ms: 60_000,
        }),
        _ => {
            let mut events = walk.state().webhooks.events.iter();
            let failed = events.next().map(|((_, number), event)| FailedDelivery {
                event: *number,
                failures: event.failures,
                cause: "503".to_owned(),
                retry_after_ms: 0,
                is_gone: false,
                is_of_event: false,
            });
            Command::SettleDeliveries(SettleDeliveries {
                id,
                delivered: events.map(|((_, number), _)| *number).collect(),
                failed,
            })
        }
    })
}

fn create_webhook(walk: &mut Walk<'_>) -> Command {
    let types = [
        EventType::Connected,
        EventType::NeedsReauthorization,
        EventType::EndsSoon,
        EventType::Failing,
        EventType::Deleted,
        EventType::Recovered,
        EventType::Extended,
        EventType::Refused,
        EventType::RefusalEnded,
    ];
    let count = walk.rng.range(4, 9) as usize;
    Command::CreateWebhook(CreateWebhook {
        id: WebhookId(walk.rng.id()),
        workspace: Workspace::default_workspace(),
        name: walk.new_name(),
        url: "https://app.example/events".to_owned(),
        types: types.into_iter().take(count).collect(),
        key: walk.new_secret(),
    })
}

fn use_idempotency_key(walk: &mut Walk<'_>) -> Option<Command> {
    let id = IdempotencyId {
        caller: 1,
        key: walk.rng.below(4) as u128,
    };
    let attempt = walk.rng.id();
    walk.propose(Command::ClaimIdempotencyKey(ClaimIdempotencyKey {
        id,
        request: 1,
        attempt,
    }));
    Some(Command::SettleIdempotencyKey(SettleIdempotencyKey {
        id,
        attempt,
        end: walk.sometimes(700, CallEnd::Answered(vec![1])),
    }))
}

fn record_denied_calls(walk: &mut Walk<'_>) -> Option<Command> {
    let refused = RefusedCalls {
        method: "GetBundle".to_owned(),
        reason: "no token".to_owned(),
        count: 2,
        since: walk.now,
    };
    let calls = vec![(origin(), refused)];
    Some(Command::RecordDeniedCalls(RecordDeniedCalls { calls }))
}

//! Operators, which send commands one after the other and repeat each until it is answered; and the
//! initial state of the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use evermint_core::command::{
    Answer, AttachProvider, Bootstrap, Command, ConfigureRefresh, CreateProvider, CreateSandbox,
    DeleteProvider, DeleteRefresh, DeleteRoute, DetachProvider, Proposal, RaiseFeatureLevel,
    Refusal, RegisterReplica, ReplaceMaterial, RevokeProvider, RevokeRefresh, RevokeValue,
    RotateCredential, SetRoute, UpdateProvider,
};
use evermint_core::credential::RefreshConfig;
use evermint_core::id::{
    CredentialId, CredentialKey, InstallationId, Name, ProviderId, ProviderType, RequestId,
    SandboxId, Workspace,
};
use evermint_core::port::ProposeError;
use evermint_core::secret::{DataKeyId, WrappedKey};
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;

use crate::consensus::Entry;
use crate::hardware::{EPOCH, Hardware};
use crate::membership::address;
use crate::network::Proposer;
use crate::readers::Reader;
use crate::replica::Replica;
use crate::shell::sealed;
use crate::world::{EventKind, Global, World};

/// Commands to send in order.
#[derive(Debug)]
pub(crate) struct Script {
    commands: VecDeque<Command>,
    request: RequestId,
}

impl World {
    /// Creates the initial cluster with its replicas, providers and sandboxes.
    pub(crate) fn found(&mut self) {
        let lost_after = Duration::from_millis(self.config.lost_after);
        for drift_ppm in self.config.drift_ppm.clone() {
            let hardware = Hardware {
                drift_ppm,
                booted: self.rng.range(0, 1_000_000),
                suspended: 0,
                suspended_until: 0,
                wall_off: self.rng.range(0, 200) as i64 - 100,
            };
            let installation = InstallationId(self.rng.id());
            let mut replica = Replica::new(hardware, installation, lost_after);
            replica.version = self.config.level;
            self.replicas.push(replica);
        }
        self.consensus.history.push(Default::default());
        let mut commands = vec![Command::Bootstrap(Bootstrap {
            settings: self.config.settings.clone(),
            data_key: DataKeyId(1),
            wrapped: WrappedKey {
                kek: "k".to_owned(),
                nonce: [0; 12],
                ciphertext: vec![1],
            },
            installation: self.replicas[0].installation,
            peer_address: address(0),
            api_address: String::new(),
        })];
        for slot in 1..self.replicas.len() {
            commands.push(self.register(slot));
        }
        let level = self.config.level;
        if level > 1 {
            commands.push(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
        }
        for index in 0..self.config.credentials.len() {
            let id = self.rng.id();
            self.ids.push(new_id(id, index));
            commands.push(self.create(index));
            commands.push(self.configure(index));
        }
        for n in 0..self.config.sandboxes {
            let id = SandboxId(self.rng.id());
            self.readers.push(Reader::new(id));
            commands.push(Command::CreateSandbox(CreateSandbox {
                providers: self.ids.iter().map(|id| id.provider).collect(),
                ..CreateSandbox::new(id, name("s", n))
            }));
        }
        commands.push(self.route());
        if self.config.has_users() {
            commands.extend([self.create_connector(), crate::webhook::create()]);
            self.after(0, EventKind::Global(Global::DeliverEvents));
        }
        for command in commands {
            let request = RequestId(self.rng.id());
            let at = UnixMs(EPOCH);
            let proposal = Proposal {
                request,
                by: None,
                command,
            };
            let answer = self.commit(Entry { at, proposal });
            if let Err(refusal) = answer.outcome {
                self.broken("setup", refusal.to_string());
            }
        }
        self.found_group();
        let len = self.consensus.log.len();
        for slot in 0..self.replicas.len() {
            self.replicas[slot].durable = len;
            self.replicas[slot].applied = len;
            self.start(slot);
            self.advance(slot, len);
        }
        self.elect();
    }

    /// Returns the command that registers a replica.
    pub(crate) fn register(&self, slot: usize) -> Command {
        Command::RegisterReplica(RegisterReplica {
            installation: self.replicas[slot].installation,
            peer_address: address(slot),
            api_address: String::new(),
        })
    }

    fn create(&self, index: usize) -> Command {
        Command::CreateProvider(CreateProvider {
            id: self.ids[index].provider,
            workspace: Workspace::default_workspace(),
            name: name("p", index),
            kind: ProviderType::new("generic").expect("a name"),
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes: Default::default(),
        })
    }

    /// Returns the command that configures a refresh with a new grant.
    pub(crate) fn configure(&mut self, index: usize) -> Command {
        let grant = self.config.credentials[index];
        let material = if grant.strategy.consumes_material() {
            let token = self.issuer.authorize(grant.replay).text();
            BTreeMap::from([("refresh_token".to_owned(), sealed(token))])
        } else {
            BTreeMap::new()
        };
        Command::ConfigureRefresh(ConfigureRefresh {
            credential: self.ids[index].clone(),
            config: RefreshConfig {
                revoke_url: "https://issuer.example/revoke".to_owned(),
                outputs: further_outputs(grant.strategy, &self.ids[index]),
                replay: grant.replay,
                ..RefreshConfig::new(grant.strategy, "https://issuer.example/token")
            },
            material,
            expires_at: None,
        })
    }

    fn route(&self) -> Command {
        Command::SetRoute(SetRoute {
            workspace: Workspace::default_workspace(),
            name: name("r", 0),
            provider: self.ids[0].provider,
            credential: None,
            is_doubtful: false,
            model: "m".to_owned(),
            timeout_secs: 0,
            limit_models: false,
            upstream: Default::default(),
        })
    }

    fn attach(&self, sandbox: usize, index: usize) -> Command {
        Command::AttachProvider(AttachProvider {
            sandbox: self.readers[sandbox].sandbox,
            provider: self.ids[index].provider,
            expected_version: None,
        })
    }

    fn detach(&self, sandbox: usize, index: usize) -> Command {
        Command::DetachProvider(DetachProvider {
            sandbox: self.readers[sandbox].sandbox,
            provider: self.ids[index].provider,
            expected_version: None,
        })
    }

    /// Detaches a provider from a sandbox, and attaches it again.
    pub(crate) fn detach_and_attach(&mut self, sandbox: usize, index: usize) {
        // A reduced configuration may have fewer sandboxes.
        if sandbox >= self.readers.len() {
            return;
        }
        let commands = vec![self.detach(sandbox, index), self.attach(sandbox, index)];
        self.perform(commands, 10);
    }

    /// Returns the command that deletes a refresh; in half of the cases it also revokes the grant.
    pub(crate) fn delete_refresh(&mut self, credential: &CredentialId) -> Command {
        let credential = credential.clone();
        if self.whim.chance(500) {
            Command::RevokeRefresh(RevokeRefresh { credential })
        } else {
            Command::DeleteRefresh(DeleteRefresh { credential })
        }
    }

    /// Returns the command that rotates a credential; sometimes it also revokes the old token,
    /// where that is possible, or replaces other material than the grant.
    pub(crate) fn rotate(&mut self, index: usize) -> Command {
        let credential = self.ids[index].clone();
        if self.whim.chance(300) {
            return Command::ReplaceMaterial(ReplaceMaterial {
                credential,
                material: BTreeMap::from([("client_secret".to_owned(), sealed("next".to_owned()))]),
                material_ends: BTreeMap::new(),
            });
        }
        let grace_ms = self.whim.range(0, 4_000);
        let lasts = self.config.credentials[index]
            .strategy
            .has_long_lived_grant();
        if !lasts && self.whim.chance(500) {
            Command::RevokeValue(RevokeValue {
                credential,
                grace_ms,
            })
        } else {
            Command::RotateCredential(RotateCredential { credential })
        }
    }

    /// Deletes one key and adds it again: the credential keeps its id and starts a new history.
    pub(crate) fn rekey(&mut self, index: usize) {
        let credential = self.ids[index].clone();
        let configure = self.configure(index);
        let commands = vec![
            self.delete_refresh(&credential),
            Command::UpdateProvider(UpdateProvider {
                id: credential.provider,
                expected_version: None,
                config: BTreeMap::new(),
                credentials: BTreeMap::from([(credential.key, None)]),
                expires_at: BTreeMap::new(),
            }),
            configure,
        ];
        self.perform(commands, 10);
    }

    /// Deletes a provider and registers it again with a new identity.
    pub(crate) fn recreate(&mut self, index: usize) {
        let sandboxes = 0..self.readers.len();
        let mut commands = vec![Command::DeleteRoute(DeleteRoute {
            workspace: Workspace::default_workspace(),
            name: name("r", 0),
        })];
        commands.extend(sandboxes.clone().map(|s| self.detach(s, index)));
        let id = self.ids[index].provider;
        commands.push(if self.whim.chance(500) {
            Command::RevokeProvider(RevokeProvider { id })
        } else {
            Command::DeleteProvider(DeleteProvider { id })
        });
        self.ids[index] = new_id(self.rng.id(), index);
        commands.push(self.create(index));
        commands.push(self.configure(index));
        commands.extend(sandboxes.map(|s| self.attach(s, index)));
        commands.push(self.route());
        self.perform(commands, 10);
    }

    /// Starts a script.
    pub(crate) fn perform(&mut self, commands: Vec<Command>, delay: u64) {
        let number = self.rng.roll();
        let script = Script {
            commands: commands.into(),
            request: RequestId(self.rng.id()),
        };
        self.scripts.insert(number, script);
        self.after(delay, EventKind::Global(Global::Operate(number)));
    }

    /// Proposes the next command of a script through any replica, and repeats it until it is
    /// answered.
    pub(crate) fn operate(&mut self, number: u64) {
        let Some(script) = self.scripts.get(&number) else {
            return;
        };
        let request = script.request;
        let Some(command) = script.commands.front().cloned() else {
            self.scripts.remove(&number);
            return;
        };
        self.after(4_000, EventKind::Global(Global::Operate(number)));
        let slot = self.rng.below(self.replicas.len());
        if self.replicas[slot].up && !self.replicas[slot].paused {
            self.propose(slot, Proposer::Operator(number), request, command);
        }
    }

    /// Handles the response to a command of a script.
    pub(crate) fn operated(
        &mut self,
        number: u64,
        request: RequestId,
        answer: Result<Answer, ProposeError>,
    ) {
        let fresh = RequestId(self.rng.id());
        let Some(script) = self.scripts.get_mut(&number) else {
            return;
        };
        let Ok(answer) = answer else {
            return;
        };
        if script.request != request {
            return;
        }
        script.request = fresh;
        // A refusal is final, except because of an open ticket, which will end.
        if answer.outcome != Err(Refusal::TicketOutstanding) {
            script.commands.pop_front();
            self.operate(number);
        }
    }
}

pub(crate) fn name(prefix: &str, n: usize) -> Name {
    Name::new(format!("{prefix}{n}")).expect("a name")
}

fn new_id(id: u128, index: usize) -> CredentialId {
    CredentialId {
        provider: ProviderId(id),
        key: CredentialKey::new(format!("TOKEN_{index}")).expect("a name"),
    }
}

/// Returns the further outputs of a credential's mints: each mint has two outputs if it does not
/// spend its grant.
pub(crate) fn further_outputs(
    strategy: Strategy,
    id: &CredentialId,
) -> BTreeMap<String, CredentialKey> {
    if strategy.consumes_material() {
        return BTreeMap::new();
    }
    let key = CredentialKey::new(format!("{}_SECRET", id.key.base())).expect("a key");
    BTreeMap::from([("secret".to_owned(), key)])
}

//! The commands for sandboxes, routes and OAuth clients, and what these ask for and report.

use std::collections::BTreeMap;

use evermint_core::assertion::Assertion;
use evermint_core::attachment::{Attachment, NarrowBy, Narrowed, Narrowing, SCOPE};
use evermint_core::audit::ClientReads;
use evermint_core::client::{ClientAuthMethod, ClientBinding, ClientConfig, ClientSecret};
use evermint_core::command::*;
use evermint_core::credential::Early;
use evermint_core::id::{ClientId, ProviderId, SandboxId, SandboxTokenId, Workspace};
use evermint_core::refused_key::KeyOutcome;
use evermint_core::renewal::Renewal;

use super::cluster::origin;
use super::providers::credential;
use super::{Maker, Walk, name};

const SANDBOXES_MAX: usize = 3;

pub(super) const MAKERS: &[Maker] = &[
    mint_on_demand,
    mint_on_demand,
    mint_on_demand,
    mint_early,
    mint_early,
    report_key,
    report_key,
    create_sandbox,
    narrow,
    narrow,
    use_sandbox,
    use_sandbox,
    use_client,
    use_client,
    change_route,
    record_read,
];

impl Walk<'_> {
    /// Removes whatever could block the deletion of a provider.
    pub(super) fn stop_using(&mut self, provider: ProviderId) {
        let state = self.state().clone();
        for sandbox in state.sandboxes.keys().copied() {
            self.propose(Command::DetachProvider(DetachProvider {
                sandbox,
                provider,
                expected_version: None,
            }));
        }
        for id in state.clients.keys().copied() {
            self.propose(Command::DeleteClient(DeleteClient { id }));
        }
        for (workspace, name) in state.routes.keys().cloned() {
            self.propose(Command::DeleteRoute(DeleteRoute { workspace, name }));
        }
    }
}

fn mint_on_demand(walk: &mut Walk<'_>) -> Option<Command> {
    let state = walk.state();
    let wanted = state
        .credentials
        .values()
        .filter(|c| c.wanted_from(state).is_some());
    let wanted = walk.choose(wanted.cloned().collect());
    let credential = if walk.rng.chance(500) {
        wanted
    } else {
        walk.focused()
    }?;
    Some(Command::MintOnDemand(MintOnDemand {
        credential: credential.id.clone(),
        generation: credential.generation,
    }))
}

fn mint_early(walk: &mut Walk<'_>) -> Option<Command> {
    let minted = walk
        .state()
        .credentials
        .values()
        .filter(|c| c.value.is_some());
    let credential = walk.choose(minted.cloned().collect())?;
    let reasons = [Early::Rejected, Early::ShortLived, Early::Irreplaceable];
    let command = Command::MintEarly(MintEarly {
        credential: credential.id.clone(),
        generation: credential.generation,
        early: walk.rng.pick(&reasons),
    });

    // Agents repeat their reports, and only a repeated one confirms a refusal.
    if walk.rng.chance(400) {
        walk.propose(command.clone());
        walk.now.0 += 5_000;
    }
    Some(command)
}

pub(super) fn report_key(walk: &mut Walk<'_>) -> Option<Command> {
    let keys = walk.state().credentials.values().filter(|c| c.is_key());
    let other = walk.choose(keys.cloned().collect());
    let credential = walk.focused().filter(|c| c.is_key()).or(other)?;

    let host = "api.example".to_owned();
    let refused = walk.sometimes(750, KeyOutcome::Refused { host });
    Some(Command::ReportKey(ReportKey {
        credential: credential.id.clone(),
        generation: credential.generation,
        outcome: refused.unwrap_or(KeyOutcome::Accepted),
    }))
}

fn sandbox(walk: &mut Walk<'_>) -> Option<SandboxId> {
    walk.choose(walk.state().sandboxes.keys().copied().collect())
}

fn create_sandbox(walk: &mut Walk<'_>) -> Option<Command> {
    if walk.state().sandboxes.len() >= SANDBOXES_MAX {
        return Some(Command::ExpireSandboxes(ExpireSandboxes {}));
    }
    Some(Command::CreateSandbox(CreateSandbox {
        ttl_ms: walk.sometimes(400, 4_000_000),
        ..CreateSandbox::new(SandboxId(walk.rng.id()), walk.new_name())
    }))
}

pub(super) fn narrow(walk: &mut Walk<'_>) -> Option<Command> {
    let parent = credential(walk)?;
    let scope = walk.rng.pick(&["read", "write"]).to_owned();
    let by = walk.sometimes(200, NarrowBy::TokenExchange);
    let narrowed = Narrowed {
        key: parent.id.key.clone(),
        narrowing: Narrowing {
            strategy: parent.refresh.as_ref()?.config.strategy,
            by: by.unwrap_or(NarrowBy::Grant),
            values: BTreeMap::from([(SCOPE.to_owned(), scope)]),
        },
    };

    Some(Command::SetAttachment(Box::new(SetAttachment {
        sandbox: sandbox(walk)?,
        provider: parent.id.provider,
        attachment: Attachment {
            narrowed: Some(narrowed),
            ..Attachment::default()
        },
        expected_version: None,
    })))
}

fn use_sandbox(walk: &mut Walk<'_>) -> Option<Command> {
    let sandbox = sandbox(walk)?;
    Some(match walk.rng.below(6) {
        0 => Command::AttachProvider(AttachProvider {
            sandbox,
            provider: credential(walk)?.id.provider,
            expected_version: None,
        }),
        1 => Command::DetachProvider(DetachProvider {
            sandbox,
            provider: *walk.state().sandboxes[&sandbox].providers.first()?,
            expected_version: None,
        }),
        2 => Command::RevokeSandboxTokens(RevokeSandboxTokens { id: sandbox }),
        3 => Command::RecordAccess(RecordAccess {
            sandbox,
            access: walk.rng.pick(&[Access::BundleRead, Access::TokenIssued]),
        }),
        4 => renew_copied_token(walk, sandbox),
        _ => Command::DeleteSandbox(DeleteSandbox { id: sandbox }),
    })
}

/// Two holders renew copies of one token, and the first one then renews again.
fn renew_copied_token(walk: &mut Walk<'_>, sandbox: SandboxId) -> Command {
    let issued = walk.state().date(walk.now);
    let [copied, first, second, third] = [(); 4].map(|()| SandboxTokenId(walk.rng.id()));
    let renew = |old, new| {
        let renewal = Renewal { issued, old, new };
        Command::RecordRenewal(RecordRenewal { sandbox, renewal })
    };

    walk.propose(renew(copied, first));
    walk.propose(renew(copied, second));
    renew(first, third)
}

fn use_client(walk: &mut Walk<'_>) -> Option<Command> {
    let Some(id) = walk.state().clients.keys().next().copied() else {
        return create_client(walk);
    };
    Some(match walk.rng.below(4) {
        0 => Command::RotateClientSecret(RotateClientSecret {
            id,
            secret: ClientSecret::new(&walk.rng.roll().to_be_bytes()),
            keep_old_ms: 60_000,
        }),
        1 => Command::UpdateClient(Box::new(UpdateClient {
            id,
            remove_credentials: Vec::new(),
            add_credentials: Vec::new(),
            labels: BTreeMap::new(),
            remove_networks: Vec::new(),
            add_networks: Vec::new(),
            min_lifetime_ms: Some(walk.rng.range(0, 60_000)),
            expires_at: None,
        })),
        2 => Command::UseAssertion(UseAssertion {
            client: id,
            assertion: Assertion {
                end: walk.near_date(),
                id: walk.rng.roll(),
            },
        }),
        _ => Command::DeleteClient(DeleteClient { id }),
    })
}

fn create_client(walk: &mut Walk<'_>) -> Option<Command> {
    let binding = ClientBinding {
        provider: credential(walk)?.id.provider,
        key: None,
        narrowed: None,
    };
    Some(Command::CreateClient(CreateClient {
        id: ClientId(walk.rng.id()),
        workspace: Workspace::default_workspace(),
        name: walk.new_name(),
        config: ClientConfig {
            credentials: vec![binding],
            login: ClientAuthMethod::Secrets(vec![ClientSecret::new(b"secret")]),
            networks: Vec::new(),
            min_lifetime_ms: None,
            expires_at: None,
            labels: BTreeMap::new(),
            agent: false,
            backend: None,
        },
    }))
}

fn change_route(walk: &mut Walk<'_>) -> Option<Command> {
    let (workspace, name) = (Workspace::default_workspace(), name("default"));
    if walk.rng.chance(600) {
        return Some(Command::DeleteRoute(DeleteRoute { workspace, name }));
    }
    Some(Command::SetRoute(SetRoute {
        workspace,
        name,
        provider: credential(walk)?.id.provider,
        credential: None,
        is_doubtful: false,
        model: "a-model".to_owned(),
        timeout_secs: 60,
        limit_models: false,
        upstream: Default::default(),
    }))
}

fn record_read(walk: &mut Walk<'_>) -> Option<Command> {
    let id = walk.focus.clone()?;
    let provider = walk.state().providers.get(&id.provider).cloned()?;
    let read = Command::RecordTokenRead(RecordTokenRead {
        credential: id.clone(),
        is_response: false,
    });

    Some(match walk.rng.below(3) {
        0 => read,
        1 => {
            let date = walk.state().date(walk.now);
            let late = RecordLateRead::in_place_of(&read, walk.state(), date)?;
            Command::RecordLateRead(Box::new(late))
        }
        _ => {
            let reads = ClientReads {
                workspace: provider.workspace.clone(),
                provider: provider.name.clone(),
                key: id.key,
                count: 3,
                user: None,
                provider_id: None,
            };
            let reads = vec![(origin(), reads)];
            Command::RecordClientReads(RecordClientReads { reads })
        }
    })
}

//! Records a run of the protocol simulation, with *probes*: short sequences of commands that branch
//! off its log.
//!
//! In a simulation run, almost every ticket ends once and in time. Probes end tickets in every
//! other way too: twice, late, with wrong outputs, or after their refresh was replaced or deleted.

use std::collections::BTreeMap;

use evermint_core::command::{
    AbandonTicket, Command, CommitMint, ConfigureRefresh, DeleteRefresh, ExpireTicket, FailMint,
    GrantTicket, Proposal, RevokeProvider, RevokeRefresh,
};
use evermint_core::credential::Credential;
use evermint_core::id::{CredentialId, RequestId, TicketId};
use evermint_core::mint::{Failure, FailureClass, FailureKind, SealedMint};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_sim::rng::SeededRng;
use evermint_sim::{Config, World};

use crate::coverage::Coverage;
use crate::recording::Recording;
use crate::walk::secret;

/// The number of sequences after each command about a ticket.
const SEQUENCES: usize = 2;

/// Records a run that starts at `level`, until it ends or passes the `newest` level.
pub(crate) fn record(seed: u64, level: u32, newest: u32, coverage: &mut Coverage) -> Recording {
    let mut recording = Recording::default();
    let mut probes = Probes::new(seed);

    for (at, proposal) in World::new(Config::at_level(seed, level), None).into_log() {
        let command = proposal.command.clone();
        if matches!(&command, Command::RaiseFeatureLevel(raise) if raise.level > newest) {
            break;
        }

        recording.push((at, Some(proposal)), coverage);
        for sequence in probes.after(&command, &recording.state) {
            let steps = sequence.into_iter().map(|probe| (at, Some(probe)));
            recording.branch(steps.collect(), coverage);
        }
    }
    recording
}

/// The source of the probes for one log. The same seed and log always give the same probes.
struct Probes {
    rng: SeededRng,
    /// The tickets that the log has requested for each credential, the oldest first.
    tickets: BTreeMap<CredentialId, Vec<TicketId>>,
}

impl Probes {
    fn new(seed: u64) -> Self {
        Self {
            rng: SeededRng::new(seed, 90),
            tickets: BTreeMap::new(),
        }
    }

    /// The sequences to try in `state`, which is the result of `command`.
    fn after(&mut self, command: &Command, state: &State) -> Vec<Vec<Proposal>> {
        let id = match command {
            Command::GrantTicket(GrantTicket {
                credential, ticket, ..
            }) => {
                let tickets = self.tickets.entry(credential.clone()).or_default();
                tickets.push(*ticket);
                credential
            }
            Command::CommitMint(CommitMint { credential, .. })
            | Command::FailMint(FailMint { credential, .. })
            | Command::ExpireTicket(ExpireTicket { credential, .. })
            | Command::AbandonTicket(AbandonTicket { credential, .. }) => credential,
            _ => return Vec::new(),
        };

        let Some(credential) = state.credentials.get(id) else {
            return Vec::new();
        };
        (0..SEQUENCES).map(|_| self.sequence(credential)).collect()
    }

    /// One or two ends of a ticket, sometimes after an operator's command.
    fn sequence(&mut self, credential: &Credential) -> Vec<Proposal> {
        let mut commands = Vec::new();
        if self.rng.chance(300) {
            commands.push(self.operator_command(credential));
        }

        let ticket = self.choose_ticket(credential);
        for _ in 0..self.rng.range(1, 2) {
            commands.push(self.end_of_ticket(credential, ticket));
        }

        let to_proposal = |command| Proposal {
            request: RequestId(self.rng.id()),
            by: None,
            command,
        };
        commands.into_iter().map(to_proposal).collect()
    }

    /// Prefers the open ticket and the superseded ones, because their results change the state.
    fn choose_ticket(&mut self, credential: &Credential) -> TicketId {
        let mut candidates = Vec::new();
        if let Some(open) = credential.open_ticket() {
            candidates.extend([open.id; 6]);
        }
        if let Some(refresh) = &credential.refresh {
            for superseded in refresh.superseded_tickets() {
                candidates.extend([superseded.id; 4]);
            }
        }

        let requested = self.tickets.get(&credential.id).into_iter().flatten();
        candidates.extend(requested.rev().take(2));
        if candidates.is_empty() {
            TicketId(0)
        } else {
            self.rng.pick(&candidates)
        }
    }

    fn operator_command(&mut self, credential: &Credential) -> Command {
        let id = credential.id.clone();
        match (self.rng.below(4), &credential.refresh) {
            (0, Some(refresh)) => Command::ConfigureRefresh(ConfigureRefresh {
                credential: id,
                config: refresh.config.as_ref().clone(),
                material: BTreeMap::from([(REFRESH_TOKEN.to_owned(), secret())]),
                expires_at: None,
            }),
            (1, _) => Command::RevokeRefresh(RevokeRefresh { credential: id }),
            (2, _) => Command::RevokeProvider(RevokeProvider { id: id.provider }),
            _ => Command::DeleteRefresh(DeleteRefresh { credential: id }),
        }
    }

    fn end_of_ticket(&mut self, holder: &Credential, ticket: TicketId) -> Command {
        let credential = holder.id.clone();
        match self.rng.below(8) {
            0 => Command::AbandonTicket(AbandonTicket { credential, ticket }),
            1 => Command::ExpireTicket(ExpireTicket { credential, ticket }),
            2..=4 => Command::FailMint(FailMint {
                credential,
                ticket,
                failure: self.failure(),
            }),
            _ => Command::CommitMint(CommitMint {
                credential,
                ticket,
                mint: self.mint(holder),
            }),
        }
    }

    fn failure(&mut self) -> Failure {
        let (class, kind) = self.rng.pick(&[
            (FailureClass::Unsent, FailureKind::Other),
            (FailureClass::Throttled, FailureKind::Other),
            (FailureClass::Unclear, FailureKind::Other),
            (FailureClass::Unclear, FailureKind::Other),
            (FailureClass::GrantRefused, FailureKind::Other),
            (FailureClass::ConfigRefused, FailureKind::InvalidClient),
        ]);

        Failure {
            class,
            kind,
            ..Failure::of_excess("a probe")
        }
    }

    /// A response that is usually valid.
    fn mint(&mut self, credential: &Credential) -> SealedMint {
        let subject = match credential.open_ticket() {
            Some(ticket) => ticket.subject(&credential.id),
            None => credential.id.clone(),
        };
        let mut mint = SealedMint {
            outputs: BTreeMap::from([(subject.key, secret())]),
            lifetime_ms: Some(20_000),
            new_material: BTreeMap::from([(REFRESH_TOKEN.to_owned(), secret())]),
            material_lifetimes_ms: BTreeMap::new(),
            spent: None,
            unused: None,
            excess: None,
            settings: BTreeMap::new(),
            granted: None,
            is_unchanged: false,
        };

        match self.rng.below(6) {
            0 => mint.new_material.clear(),
            1 => mint.outputs.clear(),
            2 => {
                mint.outputs.clear();
                mint.excess = Some("too many scopes".to_owned());
            }
            _ => {}
        }
        mint
    }
}

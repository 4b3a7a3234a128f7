//! Counts the single-use grants that were lost with a response, from the replicated state.
//!
//! A failed request proves nothing, because most have spent no token. But if the issuer refuses the
//! retry, the grant is gone: that is a *proven* loss. The counts are the same on all replicas, and
//! outlast restarts. A loss stops counting when its user has logged in again.

use std::collections::BTreeMap;
use std::time::Duration;

use imbl::OrdSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::credential::{Credential, Refresh};
use crate::id::{CredentialId, TicketId};
use crate::mint::FailureKind;
use crate::state::State;
use crate::time::UnixMs;

/// The number of proven losses that are reported, and that slow the mints down. Single users may
/// have revoked their grants.
pub const LOSSES_MIN: usize = 3;

/// How long a proven loss counts toward slowing the mints down.
pub const LOSS_MEMORY: Duration = Duration::from_secs(600);

/// How long it is reported.
const REPORT_MEMORY: Duration = Duration::from_secs(3_600);

/// The grants whose losses count together: those of one connector, whatever its hosts, or those of
/// a workspace's providers at one token endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GrantSource(pub u64);

impl GrantSource {
    /// The source of a credential's grant.
    pub fn for_credential(credential: &Credential) -> Self {
        if let Some(connector) = credential.connector() {
            return Self(xxh3_64(&connector.0.to_be_bytes()));
        }
        let endpoint = credential.refresh.as_ref();
        let endpoint = endpoint.map_or("", |refresh| &refresh.config.token_url);
        let workspace = xxh3_64(credential.workspace.as_str().as_bytes());
        Self(xxh3_64_with_seed(endpoint.as_bytes(), workspace))
    }
}

/// The recent evidence against one source, each list with the oldest first. It leaves out mints
/// that a crash has interrupted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// When the issuer refused a retry.
    pub proven: Vec<UnixMs>,
    /// When the lost mints began whose first retry has no result yet.
    pub in_doubt: Vec<UnixMs>,
}

/// The losses of all credentials, by time. It is calculated from them, and is never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LossIndex(OrdSet<Loss>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    at: UnixMs,
    evidence: Evidence,
    source: GrantSource,
    credential: CredentialId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    InDoubt,
    Proven,
    ProvenAfterCrash,
}

impl Loss {
    fn for_credential(credential: &Credential) -> Option<Self> {
        let refresh = credential.refresh.as_ref()?;
        if !refresh.has_single_use_token() || refresh.is_logging_in() {
            return None;
        }

        let health = refresh.health();
        let is_refused = refresh.is_grant_refused();
        let (at, evidence) = match &refresh.lost {
            Some(lost) if is_refused && lost.is_interrupted => {
                (health.since, Evidence::ProvenAfterCrash)
            }
            Some(_) if is_refused => (health.since, Evidence::Proven),
            Some(lost) if !lost.is_interrupted && credential.awaits_first_retry() => {
                (lost.at, Evidence::InDoubt)
            }
            None if is_refused && health.kind == FailureKind::LostResponse => {
                (health.since, Evidence::Proven)
            }
            Some(_) | None => return None,
        };
        Some(Self {
            at,
            evidence,
            source: GrantSource::for_credential(credential),
            credential: credential.id.clone(),
        })
    }
}

impl LossIndex {
    /// Follows the change of a credential from `old` to `new`; `None` means that it does not exist.
    pub(crate) fn update(&mut self, old: Option<&Credential>, new: Option<&Credential>) {
        let [old, new] = [old, new].map(|credential| credential.and_then(Loss::for_credential));
        crate::indexes::replace(&mut self.0, old, new);
    }

    /// The evidence of the last [`LOSS_MEMORY`].
    pub fn recent(&self, now: UnixMs) -> BTreeMap<GrantSource, Losses> {
        let mut by_source: BTreeMap<_, Losses> = BTreeMap::new();
        for loss in self.since(now.minus(LOSS_MEMORY)) {
            let losses = by_source.entry(loss.source).or_default();
            match loss.evidence {
                Evidence::InDoubt => losses.in_doubt.push(loss.at),
                Evidence::Proven => losses.proven.push(loss.at),
                Evidence::ProvenAfterCrash => {}
            }
        }
        by_source
    }

    /// The losses from `start` on, the oldest first.
    fn since(&self, start: UnixMs) -> impl Iterator<Item = &Loss> {
        let newest_first = self.0.iter().rev().take_while(|loss| loss.at >= start);
        Vec::from_iter(newest_first).into_iter().rev()
    }
}

/// The proven losses of one source in the last hour, if there are at least [`LOSSES_MIN`].
#[derive(Debug)]
pub struct LostGrants<'a> {
    /// The number of lost grants.
    pub count: usize,
    /// How many of them were lost because a replica crashed.
    pub after_crash: usize,
    /// The credential that lost its grant last.
    pub example: &'a Credential,
}

impl State {
    /// The sources that an operator has to be told about.
    pub fn lost_grants(&self, now: UnixMs) -> Vec<LostGrants<'_>> {
        let mut by_source = BTreeMap::new();
        let losses = self.losses().since(now.minus(REPORT_MEMORY));
        for loss in losses.filter(|loss| loss.evidence != Evidence::InDoubt) {
            let Some(example) = self.credentials.get(&loss.credential) else {
                continue;
            };
            let lost = by_source.entry(loss.source).or_insert(LostGrants {
                count: 0,
                after_crash: 0,
                example,
            });
            lost.count += 1;
            lost.after_crash += usize::from(loss.evidence == Evidence::ProvenAfterCrash);
            lost.example = example;
        }
        let all = by_source.into_values();
        all.filter(|lost| lost.count >= LOSSES_MIN).collect()
    }
}

impl Credential {
    /// Whether a response was lost, and no retry has ended since.
    pub(crate) fn awaits_first_retry(&self) -> bool {
        // While the retry runs, the lost mint is the last one that has ended.
        let last = match (self.doubt(), self.ticket()) {
            (Some(doubt), _) => Some(doubt.ticket.id),
            (None, Some(_)) => self.settled.as_ref().map(|settled| settled.ticket),
            (None, None) => None,
        };
        let both = self.refresh.as_ref().zip(last);
        both.is_some_and(|(refresh, ticket)| refresh.has_lost(ticket))
    }
}

impl Refresh {
    /// Whether `ticket` is the first mint since the last success whose response was lost.
    pub(crate) fn has_lost(&self, ticket: TicketId) -> bool {
        self.lost.as_ref().is_some_and(|lost| lost.ticket == ticket)
    }
}

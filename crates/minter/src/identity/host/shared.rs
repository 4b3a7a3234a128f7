//! What all mints with the host's identity share: the allowed workspaces, and recent answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use evermint_core::credential::RefreshConfig;
use evermint_core::mint::{Failure, FailureKind};
use tokio::time::Instant;

use super::request::HostRequest;
use super::token::HostToken;
use super::variables::HostVariables;
use crate::config::Config;
use crate::failure::unsent;
use crate::host::allowed_workspaces::AllowedWorkspace;

/// The cached result of a request. Mints that need the same token share it until it expires.
#[derive(Debug)]
pub(super) struct SharedAnswer {
    pub(super) asked_at: Instant,
    pub(super) until: Instant,
    pub(super) result: Result<HostToken, Failure>,
}

pub(super) type Slot = Arc<tokio::sync::Mutex<Option<SharedAnswer>>>;

/// Who may use the host's identity, and the answers that mints share.
#[derive(Debug)]
pub(crate) struct HostIdentity {
    workspaces: Vec<AllowedWorkspace>,
    pub(super) variables: HostVariables,
    answers: Mutex<BTreeMap<HostRequest, Slot>>,
}

impl HostIdentity {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            workspaces: config.host_identity.clone(),
            variables: config.host_variables.clone(),
            answers: Mutex::default(),
        }
    }

    /// Checks that this replica's settings name the workspace of a refresh.
    pub(crate) fn allows(&self, config: &RefreshConfig) -> Result<(), Failure> {
        let workspace = config.subject.as_ref().map(|subject| &subject.workspace);
        if workspace.is_some()
            && self
                .workspaces
                .iter()
                .any(|allowed| allowed.allows(workspace))
        {
            return Ok(());
        }
        let name = workspace.map_or("", |workspace| workspace.as_str());
        let remedy = format!("start all replicas with --issuers-host-identity {name}");
        let cause = format!("no identity of the host is allowed for workspace {name}");
        Err(Failure {
            kind: FailureKind::HostIdentity,
            ..unsent(cause, &remedy)
        })
    }

    /// The cache entry for a request. Also drops the entries that have expired and that no mint is
    /// using.
    pub(super) fn slot(&self, request: &HostRequest) -> Slot {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let is_fresh = |answer: &SharedAnswer| Instant::now() < answer.until;
        answers.retain(|_, slot| {
            Arc::strong_count(slot) > 1
                || slot.try_lock().is_ok_and(|kept| kept.iter().any(is_fresh))
        });
        Arc::clone(answers.entry(request.clone()).or_default())
    }
}

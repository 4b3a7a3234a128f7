//! Operations on existing refreshes: status, rotation, dry runs, deletion and revocation.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    Command, DeleteRefresh, Kind, RecordTokenRead, RevokeRefresh, RevokeValue, RotateCredential,
};
use evermint_core::credential::{Credential, Reason, TicketEnd};
use evermint_core::derived;
use evermint_core::id::{CredentialId, CredentialKey, Name, Position, TicketId, Workspace};
use evermint_core::provider::Provider;
use evermint_core::record::Key;
use evermint_core::revocation::Revocation;
use evermint_core::secret::Secret;
use evermint_core::state::State;
use evermint_core::time::millis;
use evermint_seal::Context;
use futures::StreamExt as _;

use super::dry_run::DryRun;
use crate::auth::caller::{Call, Permit};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::plan::grant::has_refresh_token;
use crate::operations::{Operations, Written};

/// Maximum wait for the outcome of a rotation.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum delay before a replaced value is revoked: one day.
const REVOKE_AFTER_MAX: Duration = Duration::from_secs(86_400);

/// How to rotate a credential.
pub(crate) struct RotateRequest {
    /// Revokes the old value this long after the new one is committed.
    pub(crate) revoke_after: Option<Duration>,
    /// How long to wait for the outcome.
    pub(crate) wait: Duration,
}

pub(crate) enum RotationOutcome {
    /// A new value is committed.
    Minted,
    /// The mint failed.
    Failed,
    /// The mint has not finished yet.
    Due,
}

/// The credential that a request names.
pub(crate) struct CredentialName {
    pub(crate) workspace: Workspace,
    pub(crate) provider: Name,
    pub(crate) key: CredentialKey,
}

impl Operations {
    /// The credentials of a provider that have a refresh or a warning; with `key`, only this one.
    pub(crate) async fn refreshes(
        &self,
        call: &Call,
        workspace: &Workspace,
        provider: &Name,
        key: Option<&CredentialKey>,
        consistent: bool,
    ) -> Result<(Arc<State>, Vec<Arc<Credential>>), Error> {
        let found = self.get::<Provider>(call, workspace, provider, consistent);
        let (state, provider) = found.await?;

        // A provider does not list its derived credentials, so they are returned only by their key.
        let derived = key.filter(|key| key.is_derived()).and_then(|key| {
            let provider = provider.id;
            let key = key.clone();
            state.credentials.get(&CredentialId { provider, key })
        });
        let refreshes = state
            .credentials_of(&provider)
            .chain(derived)
            .filter(|c| key.is_none_or(|key| c.id.key == *key))
            .filter(|c| c.refresh.is_some() || c.key_refusal().is_some())
            .cloned()
            .collect();
        Ok((state, refreshes))
    }

    /// Makes the next mint due now, and waits for its outcome. Its narrowed tokens are replaced
    /// too.
    pub(crate) async fn rotate_credential(
        &self,
        call: &Call,
        name: CredentialName,
        request: RotateRequest,
    ) -> Result<Written<(RotationOutcome, CredentialId)>, Error> {
        let permit = call.require(Role::Maintainer, &name.workspace)?;
        let credential = self.credential_id(name).await?;
        let rotated = self.rotate(call, &permit, credential, request).await?;
        self.rotate_narrowed(&permit, &rotated.result.1).await?;
        Ok(rotated)
    }

    /// Makes the narrowed tokens of `parent` due that are in use. No task reuses the others after a
    /// rotation.
    async fn rotate_narrowed(&self, permit: &Permit, parent: &CredentialId) -> Result<(), Error> {
        let narrowed: Vec<CredentialId> = derived::children(&self.state(), parent)
            .filter(|child| !child.is_unused())
            .map(|child| child.id.clone())
            .collect();
        for credential in narrowed {
            // The state refuses it if its last sandbox has ended meanwhile.
            let command = Command::RotateCredential(RotateCredential { credential });
            self.try_propose(permit, command).await?;
        }
        Ok(())
    }

    /// Like [`rotate_credential`](Self::rotate_credential), for a caller whose role is already
    /// checked.
    pub(crate) async fn rotate(
        &self,
        call: &Call,
        permit: &Permit,
        credential: CredentialId,
        request: RotateRequest,
    ) -> Result<Written<(RotationOutcome, CredentialId)>, Error> {
        // A login that gave only an access token leaves nothing with which to mint a new one.
        if let Some(known) = self
            .state()
            .credentials
            .get(&credential)
            .filter(|c| !c.is_derived())
            && known
                .refresh
                .iter()
                .any(|r| r.config.strategy.consumes_material())
            && self
                .sealer()
                .open_material(known)
                .is_ok_and(|secrets| !has_refresh_token(&secrets))
        {
            let message = "the credential has no refresh token; log in again to get a new token";
            return Err(error::new(
                evermint_proto::reason::Reason::FailedPrecondition,
                message,
            ));
        }

        // Subscribed before the command is proposed, so that no later change is missed.
        let mut changes = self.ports.view.changes();
        let command = match request.revoke_after {
            None => Command::RotateCredential(RotateCredential {
                credential: credential.clone(),
            }),
            Some(grace) => Command::RevokeValue(RevokeValue {
                credential: credential.clone(),
                grace_ms: millis(grace.min(REVOKE_AFTER_MAX)),
            }),
        };

        let written = self.propose(permit, command).await?;
        let mut state = written.state;
        let outcome = async {
            loop {
                if let Some(rotation) = rotation(&state, &credential) {
                    return rotation;
                }
                let Some(change) = changes.next().await else {
                    return RotationOutcome::Due;
                };
                let is_relevant = change
                    .touched
                    .any(|key| matches!(key, Key::Credential(id) if *id == credential));
                if is_relevant && change.state.meta.position > state.meta.position {
                    state = change.state;
                }
            }
        };
        let rotation = tokio::select! {
            rotation = outcome => rotation,
            () = tokio::time::sleep(request.wait.min(WAIT_MAX)) => RotationOutcome::Due,
            () = self.shutdown.cancelled() => RotationOutcome::Due,
            _ = call.caller.ended(&*self.replica.view) => RotationOutcome::Due,
        };

        Ok(Written {
            result: (rotation, credential),
            position: written.position,
            state: self.state(),
        })
    }

    /// Deletes a refresh; with `revoke`, its grant is revoked at the issuer. Returns whether the
    /// refresh existed.
    pub(crate) async fn delete_refresh(
        &self,
        call: &Call,
        name: CredentialName,
        revoke: bool,
    ) -> Result<Written<bool>, Error> {
        let permit = call.require(Role::Maintainer, &name.workspace)?;
        let credential = self.credential_id(name).await?;
        let command = if revoke {
            Command::RevokeRefresh(RevokeRefresh { credential })
        } else {
            Command::DeleteRefresh(DeleteRefresh { credential })
        };
        self.propose(&permit, command).await
    }

    /// The revocations of a workspace, sorted by provider, credential and position. Those that are
    /// on hold are listed only for a named `provider`.
    pub(crate) fn revocations(
        &self,
        call: &Call,
        workspace: &Workspace,
        provider: Option<&Name>,
        position: Option<Position>,
    ) -> Result<(Arc<State>, Vec<Arc<Revocation>>), Error> {
        call.require(Role::Reader, workspace)?;
        let state = self.state();
        let matching = state.revocations.values().filter(|r| {
            r.workspace == *workspace
                && provider.is_none_or(|name| r.provider == *name)
                && position.is_none_or(|position| r.position() == position)
                && (provider.is_some() || r.work().is_none_or(|work| work.hold().is_none()))
        });
        let mut revocations: Vec<_> = matching.cloned().collect();
        revocations.sort_by_key(|r| (r.provider.clone(), r.id.credential.key.clone(), r.id.asked));
        Ok((state, revocations))
    }

    /// Tests a credential without changing anything.
    pub(crate) async fn test_credential(
        &self,
        call: &Call,
        name: CredentialName,
        timeout: Option<Duration>,
        explain: bool,
    ) -> Result<DryRun, Error> {
        call.require(Role::Maintainer, &name.workspace)?;
        let id = self.credential_id(name).await?;
        let look_up = |state: &State| state.credentials.get(&id).cloned();
        let found = self.replica.find(look_up).await?;
        let credential = found.ok_or_else(|| error::not_found(Kind::Credential, &id.key))?;
        tokio::select! {
            result = self.dry_run(&credential, timeout, explain) => result,
            ended = call.caller.ended(&*self.replica.view) => Err(ended),
        }
    }

    /// The responses of the issuer that this replica could not read, with their tickets. There is at
    /// least one, and the oldest is first.
    pub(crate) async fn unread_responses(
        self: &Arc<Self>,
        call: &Call,
        name: CredentialName,
    ) -> Result<Vec<(TicketId, Secret)>, Error> {
        let permit = call.require(Role::Admin, &name.workspace)?;
        let id = self.credential_id(name).await?;

        let mut responses = Vec::new();
        for (ticket, sealed) in self.ports.responses.responses(&id) {
            responses.push((ticket, self.open(&Context::journal(ticket), &sealed)?));
        }
        if responses.is_empty() {
            return Err(error::no_response(&id.key));
        }

        let command = Command::RecordTokenRead(RecordTokenRead {
            credential: id,
            is_response: true,
        });
        self.record_access(&permit, command).await?;
        Ok(responses)
    }

    /// The only minted credential of a provider; if none is minted, its only credential.
    pub(crate) async fn only_credential(
        &self,
        call: &Call,
        workspace: Workspace,
        provider: Name,
    ) -> Result<CredentialName, Error> {
        call.require(Role::Maintainer, &workspace)?;
        let found = self.find::<Provider>(&workspace, &provider).await?;
        let state = self.state();
        let credentials: Vec<_> = state.credentials_of(&found).collect();
        let minted: Vec<_> = credentials.iter().filter(|c| c.refresh.is_some()).collect();
        let key = match (&minted[..], &credentials[..]) {
            ([only], _) => only.id.key.clone(),
            ([], [only]) => only.id.key.clone(),
            _ => {
                let keys: Vec<_> = credentials.iter().map(|c| c.id.key.as_str()).collect();
                let problem = format!("must name one of the credentials [{}]", keys.join(", "));
                return Err(error::invalid_field("credential_key", &problem));
            }
        };

        Ok(CredentialName {
            workspace,
            provider,
            key,
        })
    }

    /// Looks up the provider. The credential need not exist.
    async fn credential_id(&self, name: CredentialName) -> Result<CredentialId, Error> {
        let provider = self.find::<Provider>(&name.workspace, &name.provider);
        let provider = provider.await?.id;
        let key = name.key;
        Ok(CredentialId { provider, key })
    }
}

/// The outcome of a rotation; `None` while it is pending. The first ticket that is granted after
/// the request and has ended decides.
fn rotation(state: &State, id: &CredentialId) -> Option<RotationOutcome> {
    let Some(credential) = state.credentials.get(id) else {
        return Some(RotationOutcome::Failed);
    };
    let Some(refresh) = &credential.refresh else {
        return Some(RotationOutcome::Failed);
    };
    if credential.ticket().is_some() {
        return None;
    }

    // A mint that was already running has failed permanently.
    if refresh.health().is_final {
        return Some(RotationOutcome::Failed);
    }

    // The requested mint has not had its ticket yet.
    if refresh.due_reason() == Reason::Rotate {
        return None;
    }

    let end = credential.settled.as_ref().map(|settled| settled.end);
    Some(match end {
        Some(TicketEnd::Committed(_)) => RotationOutcome::Minted,
        _ => RotationOutcome::Failed,
    })
}

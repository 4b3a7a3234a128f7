//! Stores revocations in the state, ends them, and limits how many open and ended ones are kept.
//! The [parent module](super) explains the terms.

use std::sync::Arc;

use crate::apply::Tx;
use crate::audit::AuditEvent;
use crate::command::{Done, Kind, Outcome, Refusal};
use crate::derived;
use crate::id::CredentialId;
use crate::record::Key;
use crate::revocation::{
    ENDED_MAX, End, Ended, OPEN_MAX, RUNNING_MAX, Revocation, RevocationId, Stage, UNREVOKED_MAX,
    Work,
};
use crate::secret::Sealed;
use crate::version::Feature;

/// A class of ended revocations. Each has its own limit on stored results, so that successes do not
/// displace a failure before somebody has seen it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResultGroup {
    /// The tokens were revoked, or had expired anyway.
    Done,
    /// The revocation was given up, so the tokens may still be valid.
    Failed,
    /// The issuer was deliberately not asked, for example because another user shares the grant.
    Kept,
}

impl Tx<'_> {
    /// Returns copies of a stored revocation and of its work, if it is still open.
    pub(crate) fn load_open_revocation(
        &self,
        id: &RevocationId,
    ) -> Result<(Revocation, Box<Work>), Refusal> {
        let known = self.state.revocations.get(id);
        let revocation = known.ok_or(Refusal::NotFound(Kind::Revocation))?;
        match &revocation.stage {
            Stage::Open(work) => Ok((revocation.as_ref().clone(), work.clone())),
            Stage::Ended(_) => Err(Refusal::RevocationNotDue),
        }
    }

    /// Stores a revocation with its changed work.
    pub(crate) fn put_open_revocation(&mut self, mut revocation: Revocation, work: Box<Work>) {
        revocation.stage = Stage::Open(work);
        self.put_revocation(revocation);
    }

    /// Ends a revocation: drops its secrets, writes an audit record, and stores the result in place
    /// of the work. The result for a derived credential is stored only if it is a failure.
    pub(crate) fn end_revocation(
        &mut self,
        mut revocation: Revocation,
        work: &Work,
        end: End,
    ) -> Outcome {
        // Older log entries still contain the material, so the log must be purged, unless a parent
        // still stores the same material.
        let credential = &revocation.id.credential;
        let is_derived = credential.key.is_derived();
        let parent = derived::parent(self.state, credential).and_then(|p| p.refresh.as_ref());
        let is_kept = |(name, sealed): (&String, &Sealed)| {
            parent.is_some_and(|refresh| refresh.material.get(name) == Some(sealed))
        };
        if !is_derived || !work.material.iter().all(is_kept) {
            self.require_log_purge();
        }

        self.audit_routine(AuditEvent::Revocation {
            credential: revocation.id.credential.clone(),
            target: revocation.target,
            replica: work.claim.as_ref().map(|claim| claim.owner),
            tries: work.tries,
            end: end.clone(),
        });

        // Each short-lived sandbox can cause the revocation of a derived token. Storing these
        // successes would displace the results that operators look for.
        if is_derived && !matches!(end, End::NotRevoked(_)) {
            self.remove_revocation(&revocation.id);
            return Ok(Done::Settled);
        }

        // A user's id is not kept once their grant is revoked.
        if end == End::Revoked {
            revocation.user = None;
        }
        let group = self.result_group(&end);
        revocation.stage = Stage::Ended(Ended {
            at: self.stamp.at,
            position: self.stamp.position,
            tries: work.tries,
            end,
        });
        self.put_revocation(revocation);
        self.forget_ended(group);
        Ok(Done::Settled)
    }

    /// The group in which a result is counted. Earlier releases counted failures together with
    /// successes.
    fn result_group(&self, end: &End) -> ResultGroup {
        match end {
            End::NotRevoked(_) if self.state.has(Feature::RevocationRetries) => ResultGroup::Failed,
            End::Kept(_) => ResultGroup::Kept,
            End::NotRevoked(_) | End::Revoked | End::Expired => ResultGroup::Done,
        }
    }

    /// Removes the oldest result of a group that has exceeded its limit.
    fn forget_ended(&mut self, group: ResultGroup) {
        let all = self.state.revocations.iter();
        let ended = all.filter_map(|(id, r)| match &r.stage {
            Stage::Ended(ended) if self.result_group(&ended.end) == group => {
                Some((ended.position, id))
            }
            Stage::Ended(_) | Stage::Open(_) => None,
        });
        let limit = if group == ResultGroup::Done {
            ENDED_MAX
        } else {
            UNREVOKED_MAX
        };

        let ended = Vec::from_iter(ended);
        if let Some((_, oldest)) = ended.iter().min().filter(|_| ended.len() > limit) {
            self.remove_revocation(&RevocationId::clone(oldest));
        }
    }

    /// Refuses a command if `more` revocations would exceed the limit on running ones. The limit
    /// applies to the provider or connector of `id`, and in earlier releases to the whole cluster.
    /// Held revocations and those of derived credentials do not count.
    pub(crate) fn check_revocation_limit(
        &self,
        id: &CredentialId,
        more: usize,
    ) -> Result<(), Refusal> {
        let provider = self.state.providers.get(&id.provider);
        let limited_provider = provider.filter(|_| self.state.has(Feature::RevocationRetries));
        let limit = limited_provider.map_or(OPEN_MAX, |_| RUNNING_MAX);

        // Avoids counting in the usual case.
        if self.state.revocations.len() + more <= limit {
            return Ok(());
        }

        let open = self.state.revocations.values().filter(|r| {
            r.is_running()
                && !r.id.credential.key.is_derived()
                && limited_provider
                    .is_none_or(|p| (&p.workspace, &p.name) == (&r.workspace, &r.provider))
        });
        crate::apply::provider::check_count("open revocations", open.count() + more, limit)
    }

    pub(crate) fn remove_revocation(&mut self, id: &RevocationId) {
        self.state.revocations.remove(id);
        self.touched.insert(Key::Revocation(id.clone()));
    }

    pub(crate) fn put_revocation(&mut self, revocation: Revocation) {
        let id = revocation.id.clone();
        self.touched.insert(Key::Revocation(id.clone()));
        self.state.revocations.insert(id, Arc::new(revocation));
    }
}

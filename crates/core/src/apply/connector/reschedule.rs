//! Reschedules the connections that a change of their connector affects.
//!
//! A connector can have a million connections, and a replica applies no other entry while it
//! rewrites them. So the change itself handles only the first batch, and leaves a [`Reschedule`] in
//! the state. A replica then proposes one command for each further batch, which lets any other
//! replica continue after a crash.

use crate::apply::Tx;
use crate::command::{Done, Outcome, UpdateConnector};
use crate::connector::{BATCH_MAX, EXAMINED_MAX, Reschedule};
use crate::credential::Verdict;
use crate::id::ProviderId;
use crate::version::Feature;

impl Tx<'_> {
    /// Begins to reschedule misconfigured connections after a new configuration, those that a
    /// restore has stopped, and idle ones if the keep-alive interval `is_sooner`.
    pub(super) fn reschedule_connections(&mut self, command: &UpdateConnector, is_sooner: bool) {
        let connector = command.id;
        let has_misconfigured = self
            .state
            .connection_verdicts()
            .any(|(of, verdict, _)| of == connector && verdict == Verdict::Misconfigured);
        let mut reschedule = Reschedule {
            retries_misconfigured: command.template.is_some() && has_misconfigured,
            resumes: command.resume,
            shortens_keep_alive: is_sooner,
            ..Reschedule::default()
        };
        if reschedule == Reschedule::default() {
            return;
        }

        if !self.state.has(Feature::BatchedReschedules) {
            // Replicas of earlier releases change all connections here, in this order.
            for stored in self.state.credentials.clone().values() {
                if stored.connector() == Some(connector) {
                    self.put_scheduled(stored, |s| s.after_connector_change(stored, &reschedule));
                }
            }
            return;
        }

        // Start again at the first user, and finish the work of an earlier change on the way.
        if let Some(earlier) = self.state.meta.reschedules.remove(&connector) {
            reschedule.retries_misconfigured |= earlier.retries_misconfigured;
            reschedule.resumes |= earlier.resumes;
            reschedule.shortens_keep_alive |= earlier.shortens_keep_alive;
        }
        self.reschedule_batch(connector, reschedule);
    }

    /// Reschedules the next batch, if a change is under way.
    pub(crate) fn continue_reschedule(&mut self, connector: ProviderId) -> Outcome {
        let Some(reschedule) = self.state.meta.reschedules.remove(&connector) else {
            return Ok(Done::Changed(false));
        };
        let resumes = reschedule.resumes;
        self.reschedule_batch(connector, reschedule);

        // A changed client may wait for a test by a connection that has only now been resumed.
        let is_finished = !self.state.meta.reschedules.contains_key(&connector);
        if resumes
            && is_finished
            && let Ok(template) = self
                .connector(connector)
                .and_then(|c| self.sole_credential(&c))
        {
            self.wake_canary(&template.id);
            self.replace_lost_canaries(&template.id, None);
        }
        Ok(Done::Changed(true))
    }

    /// Reschedules one batch of connections, and stores the change if any are left.
    fn reschedule_batch(&mut self, connector: ProviderId, mut reschedule: Reschedule) {
        let mut changed = Vec::new();
        let mut next_user = None;
        let rest = self.state.connections_of(connector, &reschedule.next_user);
        for (examined, connection) in rest.enumerate() {
            if examined == EXAMINED_MAX || changed.len() == BATCH_MAX {
                next_user = connection.user().map(ToString::to_string);
                break;
            }
            reschedule.examined += 1;
            if let Some(stored) = self.state.sole_credential(connection)
                && let Some(old) = &stored.refresh
                && let Some(next) = self
                    .scheduler(old)
                    .after_connector_change(stored, &reschedule)
            {
                changed.push((stored.clone(), next));
            }
        }

        for (credential, schedule) in changed {
            self.put_scheduled(&credential, |_| schedule);
        }
        if let Some(next_user) = next_user {
            reschedule.next_user = next_user;
            self.state.meta.reschedules.insert(connector, reschedule);
        }
    }
}

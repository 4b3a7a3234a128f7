//! Handles the reads of connections, and their expired tokens.
//!
//! Most users are idle, so their tokens are not kept fresh. A connection is minted *on demand*,
//! when a *reader* (a sandbox or a client) needs its token. Otherwise it is minted only as a
//! *keep-alive*, often enough that the issuer does not expire an unused refresh token.

use crate::apply::provider::check_count;
use crate::apply::{Tx, changed};
use crate::command::{DropExpiredTokens, MintOnDemand, Outcome};
use crate::connector::BATCH_MAX;

impl Tx<'_> {
    /// Brings the next mint forward for a reader, or raises its priority. Does nothing if there is
    /// a newer token than the reader saw.
    pub(crate) fn mint_on_demand(&mut self, command: &MintOnDemand) -> Outcome {
        let mut credential = self.credential(&command.credential)?;
        let refresh = credential.refresh.as_ref();
        let schedule = refresh.and_then(|refresh| self.scheduler(refresh).after_read(&credential));
        let is_current = credential.generation == command.generation;
        let (Some(refresh), Some(schedule), true) = (&mut credential.refresh, schedule, is_current)
        else {
            return changed(false);
        };

        refresh.set_schedule(schedule);
        self.put_credential(credential);
        changed(true)
    }

    /// Removes the expired access tokens of connections, so that idle connections take less space.
    pub(crate) fn drop_expired_tokens(&mut self, command: &DropExpiredTokens) -> Outcome {
        check_count("connections", command.credentials.len(), BATCH_MAX)?;
        let (now, mut is_changed) = (self.stamp.at, false);
        for id in &command.credentials {
            if let Ok(mut credential) = self.credential(id)
                && credential.is_connection()
                && credential.value.take_if(|v| v.is_expired(now)).is_some()
            {
                credential.touched = self.stamp.position;
                self.put_credential(credential);
                is_changed = true;
            }
        }
        changed(is_changed)
    }
}

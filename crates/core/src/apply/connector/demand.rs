//! Handles the reads of connections, and their expired tokens.

use crate::apply::provider::check_count;
use crate::apply::{Tx, changed};
use crate::command::{DropExpiredTokens, MintOnDemand, Outcome};
use crate::connector::BATCH_MAX;

impl Tx<'_> {
    /// Brings the next mint forward for a reader, or raises its priority. Does nothing if there is
    /// a newer token than the reader saw.
    pub(crate) fn mint_on_demand(&mut self, command: &MintOnDemand) -> Outcome {
        let credential = self.credential(&command.credential)?;
        if credential.generation != command.generation {
            return changed(false);
        }
        let stored = self.put_scheduled(&credential, |s| s.after_read(&credential));
        changed(stored.is_some())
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

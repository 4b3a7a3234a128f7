//! Records the events that are no change of the state: reads of secrets and denied calls.

use std::sync::Arc;

use evermint_core::audit::{Origin, RefusedCalls};
use evermint_core::command::{Command, RecordDeniedCalls};
use evermint_core::id::Position;
use evermint_core::port::ProposeError;
use evermint_core::time::UnixMs;

use crate::auth::caller::Permit;
use crate::error::{self, Error};
use crate::operations::Operations;

impl Operations {
    /// Records that an operator received a secret.
    ///
    /// If the audit export is required, this waits until the record is exported. Otherwise it
    /// records in the background, so that operators can read tokens while the cluster has no
    /// leader.
    pub(crate) async fn record_access(
        self: &Arc<Self>,
        permit: &Permit,
        command: Command,
    ) -> Result<(), Error> {
        if self.ports.audit_export.is_some() {
            let written = self.propose(permit, command).await?;
            return self.audit_exported(written.position).await;
        }

        self.record_in_background(permit.origin(), command);
        Ok(())
    }

    /// Waits until all audit records up to `position` are exported, if the audit export is
    /// required.
    pub(crate) async fn audit_exported(&self, position: Position) -> Result<(), Error> {
        let Some(export) = &self.ports.audit_export else {
            return Ok(());
        };
        let written = export.written(position).await;
        written.map_err(|problem| error::no_audit_record(&problem))
    }

    /// Records denied calls that the middleware has collected.
    ///
    /// # Errors
    /// [`ProposeError`]; the calls are to be recorded later.
    pub(crate) async fn record_denied_calls(
        &self,
        calls: Vec<(Origin, RefusedCalls<UnixMs>)>,
    ) -> Result<(), ProposeError> {
        let command = Command::RecordDeniedCalls(RecordDeniedCalls { calls });
        self.ports.proposer.propose(command).await.map(drop)
    }
}

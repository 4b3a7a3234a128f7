//! Handles the reports of agents that an API has refused a [key](evermint_core::refused_key), or
//! accepts it again. A *key* is a value that Evermint cannot mint, such as a static API key. A
//! report raises or clears a warning, and makes a key command run again.
//!
//! A program's call waits for the response, so a report never waits for the log: the reader repeats
//! it if it was lost.

use std::sync::Arc;

use evermint_core::command::{Command, ReportKey};
use evermint_core::credential::{Credential, EarlyMintRefusal, Reason};
use evermint_core::destinations::ProviderDestinations;
use evermint_core::profile::catalog::CatalogEntry;
use evermint_core::refused_key::{self, KeyOutcome};
use evermint_core::suggest;
use evermint_core::time::Stamp;
use evermint_runtime::lock;

use crate::auth::caller::Permit;
use crate::login_advice::advice_for_programs;
use crate::operations::Operations;

impl Operations {
    /// Records that the API at `origin` has refused the current key. The error says why the reader
    /// should not wait for another one.
    pub(super) fn report_refused_key(
        self: &Arc<Self>,
        permit: &Permit,
        credential: &Credential,
        origin: &str,
    ) -> Result<(), EarlyMintRefusal> {
        // `origin` comes from a sandbox, and operators will read it. So only its host is recorded,
        // and only if the key may be sent there.
        let state = self.state();
        let host = state
            .providers
            .get(&credential.client_source().provider)
            .and_then(|provider| {
                ProviderDestinations::in_state(&state, self.catalog(), provider)
                    .for_key(&credential.id.key)
                    .host_of(origin)
            });
        let host = host.unwrap_or_default();
        let reported = self.report_key(permit, credential, KeyOutcome::Refused { host });

        // Only a key command can supply another key. Tell the reader whether it is about to run.
        let credential = reported.as_ref().unwrap_or(credential);
        let Some(refresh) = credential
            .refresh
            .as_ref()
            .filter(|r| r.config.is_key_command())
        else {
            return Err(EarlyMintRefusal::Static);
        };
        let is_due = credential
            .due()
            .is_some_and(|(at, _)| at <= self.replica.now());
        // The leader's clock can be ahead of this replica's, so a run that a report has scheduled
        // counts as due even if its time has not come here.
        if is_due || credential.ticket().is_some() || refresh.due_reason() == Reason::Rejected {
            Ok(())
        } else {
            Err(EarlyMintRefusal::NotBefore(refresh.early_from()))
        }
    }

    /// The remedy that `explain` has for a value that an API refuses, as far as a sandbox may read
    /// it. `None` for a token whose refresh works.
    pub(crate) fn remedy_for_refused(&self, credential: &Credential) -> Option<String> {
        let state = self.state();
        let provider = state.providers.get(&credential.id.provider)?;

        // The command's error output is not for sandboxes, so only `explain` has it.
        let is_failing = credential
            .refresh
            .as_ref()
            .is_some_and(|r| r.failures() > 0);
        if credential.has_key_command()
            && is_failing
            && let Some(advice) = advice_for_programs(credential, provider, None)
        {
            let explain = suggest!("explain {}", provider.name).in_workspace(&provider.workspace);
            return Some(format!(
                "its command is failing ({explain} shows why), so no newer key was read; {advice}"
            ));
        }
        if credential.is_key() {
            return Some(refused_key::remedy(provider, credential));
        }
        if !provider.is_plain() {
            return None;
        }

        let entry = self.profile_of(provider);
        advice_for_programs(
            credential,
            provider,
            entry.as_ref().map(CatalogEntry::profile),
        )
    }

    /// Proposes a report in the background, and returns the credential as it will be afterwards.
    /// `None` if the report changes nothing, and is therefore not proposed.
    pub(super) fn report_key(
        self: &Arc<Self>,
        permit: &Permit,
        credential: &Credential,
        outcome: KeyOutcome,
    ) -> Option<Credential> {
        let state = self.state();
        let stamp = Stamp {
            at: self.replica.now(),
            position: state.meta.position,
        };
        let reported = credential.after_report(&state, &outcome, stamp)?;

        // Concurrent readers on this replica share one proposal.
        let id = credential.id.clone();
        if lock(&self.demands).insert(id.clone()) {
            let command = Command::ReportKey(ReportKey {
                credential: id.clone(),
                generation: credential.generation,
                outcome,
            });
            let operations = Arc::clone(self);
            let permit = permit.clone();
            tokio::spawn(async move {
                if let Err(error) = operations.propose(&permit, command).await {
                    tracing::debug!(%error, "cannot record the report about a key");
                }
                lock(&operations.demands).remove(&id);
            });
        }
        Some(reported)
    }
}

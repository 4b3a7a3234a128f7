//! Handles reports from agents and apps that an API has rejected a token. A report normally brings
//! the next mint forward.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::{Credential, Early, EarlyMintRefusal};
use evermint_core::doubt::deferred_retry;
use evermint_core::login_material::LoginMaterial;
use evermint_core::refused_token::CONFIRM_AFTER;
use evermint_core::spent::REFRESH_TOKEN;
use tokio::time::Instant;

use super::bundles::mint_early;
use super::live_tokens::Known;
use super::readable::TokenName;
use crate::auth::caller::{Call, Permit};
use crate::error::Error;
use crate::operations::Operations;

/// How long a read waits for the replacement of the token that it reports. Clients ask the next
/// replica after 4 seconds.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(3);

impl Operations {
    /// Handles a report about the current token. The inner error says why the reporter should not
    /// wait for a new one. A *key*, which Evermint cannot mint, is handled in `key_reports.rs`.
    pub(super) async fn accept_report(
        self: &Arc<Self>,
        permit: &Permit,
        credential: &Credential,
    ) -> Result<Result<(), EarlyMintRefusal>, Error> {
        if credential.is_key() {
            return Ok(self.report_refused_key(permit, credential, ""));
        }

        // A login that gave only an access token cannot be refreshed.
        let material = self.sealer().open_material(credential)?;
        let is_irreplaceable = material.get(REFRESH_TOKEN).is_some_and(|token| {
            matches!(LoginMaterial::parse(token), LoginMaterial::AccessToken(_))
        });
        let early = if is_irreplaceable {
            Early::Irreplaceable
        } else {
            Early::Rejected
        };

        // Normally, a report is proposed only if it may cause a mint. But it also ends the
        // postponement of the retry after a mint in doubt.
        let now = self.replica.now();
        if let Err(why) = credential.check_early_mint(credential.generation, early, now)
            && deferred_retry(&self.state(), &credential.id).is_none()
        {
            return Ok(Err(why));
        }

        let state = self
            .propose(permit, mint_early(credential, early))
            .await?
            .state;
        let is_served = state
            .credentials
            .get(&credential.id)
            .is_some_and(|c| c.value.is_some());

        // An irreplaceable token is still served until a later report confirms the refusal.
        Ok(if is_irreplaceable && is_served {
            Err(EarlyMintRefusal::NotBefore(now + CONFIRM_AFTER))
        } else {
            Ok(())
        })
    }

    /// Takes the report of a reader, and waits shortly for its outcome. The read that follows has
    /// the result.
    pub(crate) async fn report_read_token(
        self: &Arc<Self>,
        call: &Call,
        name: &TokenName,
        refused: Known,
    ) -> Result<(), Error> {
        let until = Instant::now() + REPLACEMENT_WAIT;
        let (found, permit) = self.current_credential(call, name).await?;
        let has_refused_token =
            |c: &Credential| c.value.as_ref().is_some_and(|value| refused.is(value));
        if !has_refused_token(&found.credential) {
            return Ok(());
        }

        // Without a leader, the current token is the best one.
        let taken =
            tokio::time::timeout_at(until, self.accept_report(&permit, &found.credential)).await;

        // If a mint is due or running, wait until the token is replaced or the mint has failed. A
        // key command can also succeed and print the same key again.
        if let Ok(Ok(Ok(()) | Err(EarlyMintRefusal::InProgress))) = taken {
            self.wait_for(until, |state| {
                let current = state.credentials.get(&found.credential.id);
                current
                    .is_none_or(|c| {
                        let has_run = c.attempt > found.credential.attempt && c.ticket().is_none();
                        !has_refused_token(c)
                            || c.refresh.iter().any(|r| r.failures() > 0)
                            || (c.is_key() && has_run)
                    })
                    .then_some(())
            })
            .await;
        }
        self.replica.prepare_read().await?;
        Ok(())
    }
}

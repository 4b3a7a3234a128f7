//! Checks new material with the issuer before anything is written, and so without a ticket.
//!
//! A *probe* requests a token with the new material and discards it, so that a mistake is reported
//! before it is stored. If the material contains the authorization code of a login, the code is
//! exchanged instead. Both can add values to the change, which then has to be planned again.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::client_secrets;
use evermint_core::credential::RefreshConfig;
use evermint_core::id::TicketId;
use evermint_core::identity::Identity;
use evermint_core::mint::FailureKind;
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted};
use evermint_core::profile::ConfigKey;
use evermint_core::strategy::Strategy;
use evermint_proto::reason::Reason;
use tokio::time::Instant;
use uuid::Uuid;

use super::{Probe, Verification};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::Planned;
use crate::operations::plan::change::ProviderChange;
use crate::operations::plan::stages::{PlannedRefresh, Token};
use crate::operations::refresh::dry_run::DryRunDeadline;

/// Maximum wait for a token. After it the change is made without the issuer's answer.
const PROBE_WAIT: Duration = Duration::from_secs(10);

/// Maximum wait for the exchange of an authorization code, including retries after temporary
/// errors.
const LOGIN_WAIT: Duration = Duration::from_secs(15);

const PROJECT: &str = "project_id";

impl Operations {
    /// Probes new material, and exchanges the code of a login if the material has one. Returns
    /// whether the issuer's responses have added something to the change.
    pub(super) async fn check_with_issuer(
        &self,
        change: &mut ProviderChange,
        planned: &Planned,
        verification: Verification,
    ) -> Result<bool, Error> {
        if self.is_copy() || planned.refreshes.is_empty() {
            return Ok(false);
        }

        let checks = async {
            let probed = self
                .probe_new_material(change, planned, verification)
                .await?;
            let exchanged = self.exchange_code(change, planned).await?;
            Ok(probed || exchanged)
        };
        let checked = self.shutdown.run_until_cancelled(checks).await;
        checked.unwrap_or_else(|| Err(error::shutting_down()))
    }

    /// Probes each refresh that has new material, as far as `verification` asks for it. Returns
    /// whether a probe has found the Google project, which it then adds to the change.
    async fn probe_new_material(
        &self,
        change: &mut ProviderChange,
        planned: &Planned,
        verification: Verification,
    ) -> Result<bool, Error> {
        let mut is_amended = false;
        for refresh in &planned.refreshes {
            let config = &refresh.plan.config;
            let project = self.missing_project(planned, config);
            let is_wanted = match verification.probe {
                Probe::First => !change.skip_check,
                Probe::ForSettings => project.is_some(),
                Probe::Never => false,
            };

            // The issuer cannot trust the cluster's identity for a new provider yet, because
            // `evermint integrate` sets that up from the stored provider. The first mint reports if
            // the trust is missing.
            let is_untrusted = planned.is_new && config.cluster_subject().is_some();
            if !is_wanted || is_untrusted || refresh.token != Token::New {
                continue;
            }

            let until = verification.until.min(Instant::now() + PROBE_WAIT);
            let minted = self.probe(refresh, until).await?;
            let found = minted.and_then(|mut minted| minted.settings.remove(PROJECT));
            if let Some((key, found)) = project.zip(found)
                && key.format.check(&found).is_ok()
            {
                change.config.insert(key.default_mark(), found.clone());
                change.config.insert(key.name, found);
                is_amended = true;
            }
        }
        Ok(is_amended)
    }

    /// Exchanges the authorization code of a login, and adds the issuer's response to the change.
    /// The code comes in place of a refresh token, so any new refresh token is passed to the
    /// prober, which recognizes a code. Returns whether there was one.
    async fn exchange_code(
        &self,
        change: &mut ProviderChange,
        planned: &Planned,
    ) -> Result<bool, Error> {
        let refresh = planned.login_refresh()?;
        let may_be_code = refresh.token == Token::New
            && refresh.plan.config.strategy.consumes_material()
            && !refresh.lacks_login();

        // The code of a hosted login is exchanged by the first mint instead.
        if !may_be_code || change.deferred.is_some() {
            return Ok(false);
        }

        let lookups = &planned.login.lookups;
        let mut order = order(refresh, Instant::now() + LOGIN_WAIT);
        order.config.fixed_urls.extend(lookups.api_urls.clone());
        let finished = self.ports.prober.finish_login(order, &lookups.wanted).await;
        let finished = finished.map_err(|failure| {
            error::not_written(Reason::LoginFailed, "the login did not succeed", &failure)
        })?;
        if finished.material.is_empty() {
            return Ok(false);
        }

        change.exchanged = Some(finished);
        Ok(true)
    }

    /// Asks for a token and discards it, if that does not use up the material. An issuer that is
    /// busy or cannot be reached is no reason to refuse a change.
    async fn probe(
        &self,
        refresh: &PlannedRefresh,
        until: Instant,
    ) -> Result<Option<Minted>, Error> {
        let config = &refresh.plan.config;
        if config.is_spent_by_a_check() || config.strategy.is_pushed() {
            return Ok(None);
        }
        let Ok(Ok(_slot)) = tokio::time::timeout_at(until, self.dry_runs.acquire()).await else {
            return Ok(None);
        };

        let mut order = order(refresh, until);
        client_secrets::remove_fallback(&mut order.secrets, &refresh.stored);
        let minted = self.ports.prober.probe(order).await.mint.transpose();

        minted.or_else(|failure| {
            refusal(config, &failure).map_or(Ok(None), |what| {
                Err(error::not_written(Reason::MaterialRefused, what, &failure))
            })
        })
    }

    /// The setting for the Google project, if it is not given and the replica's host can supply it,
    /// as a key file would.
    fn missing_project(&self, planned: &Planned, config: &RefreshConfig) -> Option<ConfigKey> {
        let is_at_google = config.identity() == Some(Identity::Host)
            && config.strategy == Strategy::GoogleExternalAccount;
        let found = is_at_google.then(|| self.profile_of(&planned.provider))??;
        found
            .profile()
            .config
            .iter()
            .find(|key| key.is_called(PROJECT) && key.value(&planned.provider.config).is_none())
            .cloned()
    }
}

/// Describes a failed probe that is a reason to refuse the change. `None` if the failure may be
/// temporary.
fn refusal(config: &RefreshConfig, failure: &Failure) -> Option<&'static str> {
    let is_host_failure = failure.kind == FailureKind::HostIdentity;
    match failure.class {
        FailureClass::Unsent | FailureClass::UnknownRefusal if is_host_failure => {
            Some("the credential cannot be minted")
        }
        FailureClass::UnknownRefusal if config.identity().is_some() => {
            Some("the issuer refuses the identity")
        }
        FailureClass::GrantRefused | FailureClass::ConfigRefused => {
            Some("the issuer refuses the credential")
        }
        _ => None,
    }
}

/// The input of a request that needs no ticket.
pub(crate) fn order(refresh: &PlannedRefresh, until: Instant) -> MintOrder {
    MintOrder {
        credential: refresh.id.clone(),
        ticket: TicketId(Uuid::new_v4().as_u128()),
        config: refresh.plan.config.clone(),
        secrets: refresh.plan.secrets.clone(),
        deadline: Arc::new(DryRunDeadline(until)),
    }
}

//! Dry runs, which check whether a credential can be minted, without a ticket and without changing
//! anything.
//!
//! Single-use material is never sent to the issuer; see [`Prober`](evermint_core::port::Prober).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::credential::{Credential, Refresh};
use evermint_core::id::TicketId;
use evermint_core::mint::{Failure, MintDeadline, MintOrder, Minted, Probed};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::strategy::Strategy;
use evermint_core::suggestion::name_credential;
use evermint_core::time::millis;
use evermint_core::{client_secrets, suggest};
use evermint_proto::v1;
use evermint_proto::v1::test_step::Outcome;
use evermint_seal::Context;
use tokio::time::Instant;
use uuid::Uuid;

use crate::error::{self, Error};
use crate::operations::Operations;

/// Default time limit.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time limit.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The result of a dry run, while it is collected.
#[derive(Default)]
struct DryRun(v1::TestCredentialResponse);

/// A time limit as a mint deadline.
pub(crate) struct DryRunDeadline(pub(crate) Instant);

impl MintDeadline for DryRunDeadline {
    fn passed(&self) -> bool {
        Instant::now() >= self.0
    }

    fn remaining(&self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

impl DryRun {
    fn step(&mut self, name: &str, outcome: Outcome, detail: impl ToString, remedy: &str) {
        self.0.steps.push(v1::TestStep {
            name: name.to_owned(),
            outcome: outcome.into(),
            detail: detail.to_string(),
            remedy: remedy.to_owned(),
        });
    }

    fn passed(&mut self, name: &str, detail: impl ToString) {
        self.step(name, Outcome::Passed, detail, "");
    }

    fn skipped(&mut self, name: &str, detail: impl ToString) {
        self.step(name, Outcome::Skipped, detail, "");
    }

    fn failed(&mut self, name: &str, failure: &Failure) {
        self.step(name, Outcome::Failed, &failure.cause, &failure.remedy);
    }

    /// Adds the steps for the connection to the endpoint and for the mint.
    fn probed(&mut self, strategy: Strategy, probed: Probed) {
        let Probed { endpoint, mint } = probed;
        let is_unreachable = matches!(endpoint, Some(Err(_)));
        match endpoint {
            Some(Ok(detail)) => self.passed("endpoint", detail),
            Some(Err(failure)) => self.failed("endpoint", &failure),
            None => self.skipped("endpoint", format!("{strategy} has none of its own")),
        }

        match mint {
            Some(Ok(minted)) => self.minted(minted),
            Some(Err(failure)) => self.failed("mint", &failure),
            None if is_unreachable => self.skipped("mint", "the endpoint cannot be reached"),
            None if !strategy.consumes_material() => self.skipped(
                "mint",
                "the issuer may accept the token in the file only once, so a dry run never sends \
                 it",
            ),
            None => self.step(
                "mint",
                Outcome::Skipped,
                format!("{strategy} consumes its material, so a dry run never sends it"),
                "`evermint provider refresh rotate` tests a real mint",
            ),
        }
    }

    fn minted(&mut self, minted: Minted) {
        self.passed("mint", "the issuer returned a token, which was discarded");
        self.0.mint = Some(v1::TestMint {
            lifetime_ms: minted.lifetime.map(millis),
            scopes: minted.scopes.unwrap_or_default(),
        });
    }
}

impl Operations {
    /// Runs a dry run of `credential`, within `timeout`.
    pub(crate) async fn dry_run(
        &self,
        credential: &Credential,
        timeout: Option<Duration>,
        explain: bool,
    ) -> Result<v1::TestCredentialResponse, Error> {
        self.replica.check_staleness()?;
        let until =
            Instant::now() + timeout.map_or(DEFAULT_TIMEOUT, |timeout| timeout.min(TIMEOUT_MAX));
        let slot = tokio::time::timeout_at(until, self.dry_runs.acquire()).await;
        let Ok(Ok(_slot)) = slot else {
            return Err(error::busy());
        };

        let provider = self.state().providers.get(&credential.id.provider).cloned();
        let provider = provider.as_ref().map_or("PROVIDER", |p| p.name.as_str());

        let mut run = DryRun::default();
        match &credential.refresh {
            Some(refresh) => {
                run.0.strategy = refresh.config.strategy.to_string();
                tokio::select! {
                    tried = self.try_refresh(credential, refresh, until, explain, &mut run) => tried?,
                    () = self.shutdown.cancelled() => return Err(error::shutting_down()),
                }
            }
            None => self.try_value(provider, credential, &mut run)?,
        }
        self.hide_current_key(credential, &mut run);
        for step in &mut run.0.steps {
            step.remedy = name_credential(
                &step.remedy,
                credential.workspace.as_str(),
                provider,
                credential.id.key.as_str(),
            );
        }
        let outcomes: Vec<_> = run.0.steps.iter().map(|s| (&s.name, s.outcome())).collect();
        tracing::info!(credential = %credential.id, ?outcomes, "dry run");
        Ok(run.0)
    }

    /// Hides the stored key in the errors of its command. The minter does not know that key.
    fn hide_current_key(&self, credential: &Credential, run: &mut DryRun) {
        let id = &credential.id;
        if credential.has_key_command()
            && let Some(value) = &credential.value
            && let Some(sealed) = value.outputs.get(&id.key)
            && let Ok(key) = self.keyring().open(&Context::value(id, &id.key), sealed)
            && let Some(key) = key.expose_str()
        {
            for step in &mut run.0.steps {
                step.detail = step.detail.replace(key, "[redacted]");
            }
        }
    }

    /// Checks a static credential. There is nothing to mint, so only its stored value is checked.
    fn try_value(
        &self,
        provider: &str,
        credential: &Credential,
        run: &mut DryRun,
    ) -> Result<(), Error> {
        const STEP: &str = "value";
        let update = suggest!(
            "provider update {} --credential {}=@FILE",
            provider,
            credential.id.key
        )
        .in_workspace(&credential.workspace);

        let Some(value) = &credential.value else {
            let remedy = &format!("set one with {update}");
            run.step(STEP, Outcome::Failed, "there is no value", remedy);
            return Ok(());
        };
        if value.is_expired(self.replica.now()) {
            let remedy = &evermint_core::refused_key::expired_remedy(
                credential.workspace.as_str(),
                provider,
                credential.id.key.as_str(),
            );
            run.step(STEP, Outcome::Failed, "the value has expired", remedy);
            return Ok(());
        }

        for (output, sealed) in &value.outputs {
            let context = Context::value(&credential.id, output);
            if let Err(problem) = self.try_open(&context, sealed)? {
                run.step(STEP, Outcome::Failed, problem, "set the value again");
                return Ok(());
            }
        }

        run.passed(
            STEP,
            "can be decrypted; only its API can tell whether it is still valid",
        );
        Ok(())
    }

    /// Checks the material and the configuration, and then contacts the issuer. With `explain`, it
    /// describes the request instead of sending it.
    async fn try_refresh(
        &self,
        credential: &Credential,
        refresh: &Refresh,
        until: Instant,
        explain: bool,
        run: &mut DryRun,
    ) -> Result<(), Error> {
        let Some(secrets) = self.try_open_material(credential, refresh, run)? else {
            return Ok(());
        };

        let config = &refresh.config;
        let mut supplied = secrets.clone();
        supplied.remove(client_secrets::IN_USE);
        let problems = self.ports.policy.check(None, config, &supplied);
        for problem in &problems {
            let remedy = "configure the refresh again";
            run.step("configuration", Outcome::Failed, problem, remedy);
        }

        if !problems.is_empty() {
            return Ok(());
        }

        run.passed("configuration", "complete and well formed");
        let order = MintOrder {
            credential: credential.id.clone(),
            ticket: TicketId(Uuid::new_v4().as_u128()),
            config: config.as_ref().clone(),
            secrets,
            deadline: Arc::new(DryRunDeadline(until)),
        };
        if explain {
            match self.ports.prober.explain(order).await {
                Ok(request) => run.0.request = request,
                Err(failure) => run.failed("request", &failure),
            }
            return Ok(());
        }
        let probed = self.ports.prober.probe(order).await;
        run.probed(config.strategy, probed);
        Ok(())
    }

    /// Decrypts the material; `None` if some of it is damaged.
    fn try_open_material(
        &self,
        credential: &Credential,
        refresh: &Refresh,
        run: &mut DryRun,
    ) -> Result<Option<BTreeMap<String, Secret>>, Error> {
        let mut secrets = BTreeMap::new();
        for (name, sealed) in &refresh.material {
            let context = Context::material(&credential.id, name);
            match self.try_open(&context, sealed)? {
                Ok(secret) => secrets.insert(name.clone(), secret),
                Err(problem) => {
                    let remedy = "configure the refresh again, with this material";
                    run.step("material", Outcome::Failed, problem, remedy);
                    return Ok(None);
                }
            };
        }

        let detail = match secrets.len() {
            1 => "1 secret can be decrypted".to_owned(),
            n => format!("{n} secrets can be decrypted"),
        };
        run.passed("material", detail);
        Ok(Some(secrets))
    }

    /// Decrypts one secret. The inner error means that the secret is damaged. The outer one means
    /// that this replica lacks the data key, so another replica may succeed.
    fn try_open(
        &self,
        context: &Context<'_>,
        sealed: &Sealed,
    ) -> Result<Result<Secret, evermint_seal::Error>, Error> {
        use evermint_seal::Error;
        match self.keyring().open(context, sealed) {
            Ok(secret) => Ok(Ok(secret)),
            Err(Error::UnknownDataKey(_) | Error::NoDataKey) => Err(error::no_data_key()),
            Err(error) => Ok(Err(error)),
        }
    }
}

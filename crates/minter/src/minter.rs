//! `HttpMinter`, through which the rest of a replica calls issuers. It implements two traits of the
//! core crate: `Minter` for scheduled mints and revocations, and `Prober` for requests without a
//! ticket, such as tests and the last step of a login.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::credential::RefreshConfig;
use evermint_core::id::Workspace;
use evermint_core::losses::{GrantSource, Losses};
use evermint_core::mint::{
    Admission, Blocked, DueMint, Failure, FailureClass, MintOrder, Minted, Outage, Probed,
    RevokeOrder,
};
use evermint_core::port::{FinishedLogin, Minter, Prober};
use evermint_core::port::{NewClient, Registration};
use evermint_core::profile::login::ConnectionValue;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use evermint_core::time::UnixMs;
use futures::future::BoxFuture;

use crate::config::Config;
use crate::context::{MintContext, Setup};
use crate::failure::redact::Redactor;
use crate::http::transport::NoAnswer;
use crate::limits::issuer_limiter::IssuerLimiter;
use crate::material::{FieldError, Material, MaterialError};
use crate::oauth::dialect;
use crate::oauth::exchange::Proof;
use crate::strategy::{refresher, revocation};
use crate::{Error, login, material, strategy};
use crate::{failure, narrow};

/// Maximum number of scopes of one refresh.
const SCOPES_MAX: usize = 64;

/// The lifetime that is assumed if the issuer reports 0. That can mean "no expiry", but the token
/// may also be about to expire.
const ZERO_LIFETIME_FALLBACK: Duration = Duration::from_secs(60);

/// The remedy for an endpoint that does not answer.
const UNREACHABLE_REMEDY: &str = "check the host of the token endpoint, and DNS, routes, firewalls and trusted certificates (--issuers-ca-files, or issuers.ca_files) of the replicas";

/// Mints tokens over HTTP.
#[derive(Debug)]
pub struct HttpMinter {
    pub(crate) context: MintContext,
    config: Config,
}

impl HttpMinter {
    /// The limiter of the first endpoint that a mint calls.
    fn limiter(&self, mint: DueMint<'_>) -> Option<Arc<IssuerLimiter>> {
        // Narrowing can change the endpoint. An invalid narrowing is ignored here, because the mint
        // reports it.
        let narrowed = narrowed_config(mint.config, mint.secrets);

        let setup = self.setup(narrowed.as_ref().unwrap_or(mint.config), mint.secrets);
        let endpoints = refresher(mint.config.strategy).endpoints(&setup);
        let (_, url) = endpoints.first()?;
        self.context.transport.limiter(url)
    }

    /// Creates the minter. A process should have only one, because it enforces the rate limits per
    /// issuer.
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Ok(Self {
            context: MintContext::new(config)?,
            config: config.clone(),
        })
    }

    /// The issuers that got requests, by host and port, and whether their circuit breaker is open.
    pub fn breakers(&self) -> Vec<(String, bool)> {
        self.context.transport.limiters.breakers()
    }

    /// The commands of the strategy `exec` by name, each with the workspaces that may use it. Blocks
    /// on their directory, and returns `None` if that hangs.
    pub fn command_workspaces(&self) -> Option<BTreeMap<String, BTreeSet<String>>> {
        self.context.commands.workspaces()
    }

    /// Validates endpoint, scopes and material of a refresh, and returns all problems.
    pub fn validate(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        self.validate_for(None, config, secrets)
    }

    /// Like [`validate`](Self::validate), for an editor of this workspace alone: commands and token
    /// files of other workspaces do not exist for it.
    pub fn validate_for(
        &self,
        workspace: Option<&Workspace>,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<FieldError> {
        let setup = Setup {
            workspace,
            ..self.setup(config, secrets)
        };

        let mut errors = Vec::new();
        if config.scopes.len() > SCOPES_MAX {
            let problem = format!("are more than {SCOPES_MAX}");
            errors.push(FieldError::new("scopes", problem));
        }
        let problems = config.scopes.iter().filter_map(|s| check_scope(s).err());
        errors.extend(problems.map(|problem| FieldError::new("scopes", problem.to_string())));

        errors.extend(strategy::validate(&setup));
        errors
    }

    /// The endpoints that a mint with this configuration calls.
    pub fn endpoints(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
    ) -> Vec<String> {
        let endpoints = refresher(config.strategy).endpoints(&self.setup(config, secrets));
        endpoints.into_iter().map(|(_, url)| url).collect()
    }

    pub(crate) fn setup<'a>(
        &'a self,
        config: &'a RefreshConfig,
        secrets: &'a BTreeMap<String, Secret>,
    ) -> Setup<'a> {
        Setup {
            config,
            schema: refresher(config.strategy).schema(),
            material: Material::new(&config.material, secrets),
            context: &self.context,
            workspace: None,
        }
    }
}

/// The configuration with its narrowing applied; `None` if it has no valid narrowing.
fn narrowed_config(
    config: &RefreshConfig,
    secrets: &BTreeMap<String, Secret>,
) -> Option<RefreshConfig> {
    config.narrowing.as_ref()?;

    let mut config = config.clone();
    let mut secrets = secrets.clone();
    narrow::apply(&mut config, &mut secrets).ok()?;
    Some(config)
}

/// Checks a scope ([RFC 6749 §3.3](https://www.rfc-editor.org/rfc/rfc6749#section-3.3)).
fn check_scope(scope: &str) -> Result<(), MaterialError> {
    material::line(scope)?;
    let bad = scope
        .chars()
        .find(|c| !c.is_ascii_graphic() || matches!(c, '"' | '\\'));
    match bad {
        Some(character) => Err(MaterialError::InvalidScope {
            scope: scope.to_owned(),
            character,
        }),
        None => Ok(()),
    }
}

#[async_trait]
impl Minter for HttpMinter {
    fn admit(&self, mint: DueMint<'_>) -> BoxFuture<'static, Admission> {
        match self.limiter(mint) {
            Some(limiter) => limiter.admit_due(mint),
            // The mint itself sends no request, or fails with the reason.
            None => Box::pin(ready(Box::new(()) as Admission)),
        }
    }

    fn place_for_reader(&self, mint: DueMint<'_>) -> Option<Admission> {
        match self.limiter(mint) {
            Some(limiter) => limiter.place_for_reader(mint.requester),
            None => Some(Box::new(())),
        }
    }

    fn outage(&self, mint: DueMint<'_>) -> BoxFuture<'static, Outage> {
        match self.limiter(mint) {
            Some(limiter) => limiter.outage(mint),
            None => Box::pin(std::future::pending()),
        }
    }

    fn probe_now(&self, mint: DueMint<'_>) {
        if let Some(limiter) = self.limiter(mint) {
            limiter.expedite(Some(mint.requester));
        }
    }

    fn blocked(&self, mint: DueMint<'_>) -> Option<Blocked> {
        self.limiter(mint)?.blocked(mint)
    }

    fn note_losses(&self, losses: BTreeMap<GrantSource, Losses>, now: UnixMs) {
        self.context.transport.limiters.note_losses(losses, now);
    }

    async fn mint(&self, mut order: MintOrder) -> Result<Minted, Failure> {
        narrow::apply(&mut order.config, &mut order.secrets)?;
        let setup = self.setup(&order.config, &order.secrets);
        let refresher = refresher(order.config.strategy);
        check_endpoint(&setup, &order.config.token_url)?;
        setup.material.check_presence(refresher.schema())?;

        let attempt = setup.attempt_until(order.deadline);
        let minted = refresher
            .refresh(&attempt)
            .await
            .map_err(|failure| crate::identity::with_trust_remedy(&setup, failure))?;
        let mut minted = attempt.refuse_echoed_assertion(minted)?;

        // Check whether the issuer has ignored a narrowing, unless the strategy has already found
        // that.
        if minted.excess.is_none() {
            minted.excess = narrow::excess(&order.config, &minted);
        }
        if minted.lifetime == Some(Duration::ZERO) {
            minted.lifetime = Some(ZERO_LIFETIME_FALLBACK);
        }
        Ok(minted)
    }

    async fn revoke(&self, order: RevokeOrder) -> Result<(), Failure> {
        let setup = self.setup(&order.config, &order.secrets);
        check_endpoint(&setup, &order.config.revoke_url)?;
        let refresher = refresher(order.config.strategy);

        let mut attempt = setup.attempt_until(order.deadline.clone());
        attempt.is_revocation = true;
        revocation::revoke(refresher, &attempt, &order).await
    }
}

#[async_trait]
impl Prober for HttpMinter {
    async fn probe(&self, order: MintOrder) -> Probed {
        let endpoint = self.reach(&order).await;
        let is_unreachable = matches!(endpoint, Some(Err(_)));

        // The result is discarded, so a test must not use up a refresh token or a single-use
        // assertion.
        let mint = if is_unreachable || order.config.is_spent_by_a_check() {
            None
        } else {
            Some(self.mint(order).await)
        };

        Probed { endpoint, mint }
    }

    async fn explain(&self, order: MintOrder) -> Result<String, Failure> {
        let strategy = order.config.strategy;
        let unsent = |cause: String| failure::new(FailureClass::Unsent, cause, "");

        if matches!(strategy, Strategy::Exec | Strategy::External) {
            return Err(unsent(format!("{strategy} sends no request")));
        }

        // Run the real strategy with a separate transport, which describes the first request
        // instead of sending it.
        let mut context = MintContext::new(&self.config).map_err(|e| unsent(e.to_string()))?;
        context.transport.explanation = Some(Mutex::default());
        let setup = Setup {
            context: &context,
            ..self.setup(&order.config, &order.secrets)
        };
        check_endpoint(&setup, &order.config.token_url)?;

        let result = refresher(strategy)
            .refresh(&setup.attempt_until(order.deadline))
            .await;
        match (context.transport.explanation(), result) {
            (Some(text), _) => Ok(text + &dialect::describe_response(&order.config.material)),
            (None, Err(failure)) => Err(failure),
            (None, Ok(_)) => Err(unsent(format!("{strategy} needs no request"))),
        }
    }

    async fn finish_login(
        &self,
        order: MintOrder,
        wanted: &[ConnectionValue],
    ) -> Result<FinishedLogin, Failure> {
        let setup = self.setup(&order.config, &order.secrets);
        check_endpoint(&setup, &order.config.token_url)?;
        login::code::finish(&setup.attempt_until(order.deadline), wanted).await
    }

    async fn replace_client(
        &self,
        order: MintOrder,
        registration: Registration,
    ) -> Result<Option<NewClient>, String> {
        let setup = self.setup(&order.config, &order.secrets);
        check_endpoint(&setup, &order.config.token_url).map_err(|failure| failure.cause)?;
        login::reregistration::replace_client(
            &setup.attempt_until(order.deadline),
            &self.config,
            registration,
        )
        .await
        .map_err(|error| error.to_string())
    }
}

impl HttpMinter {
    /// Tests whether all endpoints of a mint answer. Stops at the first one that does not. `None`
    /// if the mint calls no endpoint, as with `exec`.
    async fn reach(&self, order: &MintOrder) -> Option<Result<String, Failure>> {
        let setup = self.setup(&order.config, &order.secrets);
        if let Err(failure) = check_endpoint(&setup, &order.config.token_url) {
            return Some(Err(failure));
        }

        let mut reports = Vec::new();
        for (_, url) in refresher(order.config.strategy).endpoints(&setup) {
            match self.context.transport.reach(&*order.deadline, &url).await {
                // Any status counts, because token endpoints need not support the HEAD request.
                Ok((issuer, _status)) => reports.push(format!("{issuer} is reachable")),
                Err(no) => return Some(Err(unreached(&setup, no))),
            }
        }

        (!reports.is_empty()).then(|| Ok(reports.join("; ")))
    }
}

/// Checks the endpoint again before it is used, because the allowed endpoints may have changed
/// since the refresh was configured.
fn check_endpoint(setup: &Setup<'_>, url: &str) -> Result<(), Failure> {
    strategy::admit(setup, url).map_err(|refused| unreached(setup, NoAnswer::Refused(refused)))
}

/// The failure for an endpoint that is not allowed or does not respond.
fn unreached(setup: &Setup<'_>, no: NoAnswer) -> Failure {
    let redactor = Redactor::default();
    let mut failure = setup.classifier(&redactor, Proof::Static).no_answer(no);
    if failure.remedy.is_empty() {
        failure.remedy = UNREACHABLE_REMEDY.to_owned();
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_of_a_configuration_is_named_at_once() {
        let minter = HttpMinter::new(&Config::default()).unwrap();
        let config = RefreshConfig {
            scopes: vec![
                "a b".to_owned(),
                "ok".to_owned(),
                "\"".to_owned(),
                String::new(),
            ],
            material: BTreeMap::from([("client_idd".to_owned(), "x".to_owned())]),
            ..RefreshConfig::new(Strategy::OAuth2RefreshToken, "http://idp.example/token")
        };
        let errors = minter.validate(&config, &BTreeMap::new());
        let fields: Vec<_> = errors.iter().map(|e| e.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "scopes",
                "scopes",
                "scopes",
                "token_url",
                "client_idd",
                "client_id",
                "refresh_token"
            ]
        );
    }
}

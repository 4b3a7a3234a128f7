//! The HTTP client for issuers, with all its limits.
//!
//! A request goes to a checked endpoint, after the issuer's limiter admits it, over its own
//! connection, at most once, and before the mint's deadline. The result is a complete
//! [`IssuerResponse`], or a [`NoAnswer`] that says reliably whether the request was sent.
//!
//! Connections are not reused: an issuer may close an idle connection while the request is written,
//! and then it is unknown whether the grant was used. Only HTTP/1.1 is used, because it asks for
//! the body at the moment of writing it, so the body can check the deadline then (see `deadline`).
//! A request without a body uses up no material, and is checked only before it connects. Redirects,
//! cookies, compression and retries are disabled.
//!
//! A proxy gets a `CONNECT` request and then forwards bytes, so it sees the issuer's name but not
//! the request.

mod explain;
mod no_answer;
mod reach;
mod request;
mod response;
mod route;
pub(crate) mod trust;

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::cause::{find_cause, root_cause};
use evermint_core::mint::MintDeadline;
use evermint_core::proxy::{Proxies, Proxy};
use evermint_runtime::lock;
use reqwest::redirect::Policy;
use tokio::time::timeout;

pub use self::no_answer::NoAnswer;
use self::no_answer::{Delivery, describe, no_response, unsent, unsent_by_limit};
pub use self::request::IssuerRequest;
pub use self::response::{ANSWER_MAX, IssuerResponse};
use crate::Error;
use crate::config::Config;
use crate::http::deadline::{
    DeadlineBody, NotWritten, ResponseDeadline, RevokeOnDrop, SendRight, within_deadline,
};
use crate::http::endpoint::{CheckedEndpoint, EndpointRules};
use crate::http::resolver::{CheckedResolver, PREPARED, PreparedAddresses};
use crate::limits::issuer_limiter::Outcome;
use crate::limits::issuer_limiter::{IssuerLimiter, IssuerLimiters, IssuerPermit};

/// Before a connection is closed, time to read a response that has arrived while the process was
/// stopped.
const LAST_READ_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends requests to issuers.
#[derive(Debug)]
pub struct Transport {
    /// The client for direct connections.
    client: reqwest::Client,
    proxies: Proxies,
    /// The clients for each proxy.
    proxied: Vec<(Proxy, reqwest::Client)>,
    resolver: CheckedResolver,
    pub(crate) rules: EndpointRules,
    pub(crate) limiters: IssuerLimiters,
    /// Separate from `limiters`, so that a revocation endpoint that fails or hangs delays no mint.
    revocation_limiters: IssuerLimiters,
    /// Set if the transport only explains requests: it then stores a description of the first one
    /// here, and sends nothing.
    pub(crate) explanation: Option<Mutex<Option<String>>>,
}

impl Transport {
    /// Creates the HTTP clients: one for direct connections, and one per proxy.
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Self::with_resolver(config, |rules| {
            CheckedResolver::system(rules.addresses.clone())
        })
    }

    fn with_resolver(
        config: &Config,
        resolver: impl FnOnce(&EndpointRules) -> CheckedResolver,
    ) -> Result<Self, Error> {
        for (name, value) in [
            ("connect_timeout", config.connect_timeout_ms),
            ("concurrency", config.concurrency.into()),
            ("requests_per_minute", config.requests_per_minute.into()),
            ("breaker_failures", config.breaker_failures.into()),
        ] {
            if value == 0 {
                return Err(Error::Zero(name));
            }
        }

        let rules = EndpointRules::new(config);
        let resolver = resolver(&rules);
        let tls = trust::client_config(config)?;
        let builder = || {
            let builder = client_builder(config);
            match &tls {
                None => builder,
                Some(tls) => builder.tls_backend_preconfigured(tls.clone()),
            }
        };

        let failed = |e: reqwest::Error| Error::Client(root_cause(&e));
        let direct = builder().build();

        let through = |proxy: &Proxy| -> Result<_, Error> {
            let mut route = reqwest::Proxy::all(proxy.url()).map_err(failed)?;
            if let Some(credentials) = &proxy.credentials {
                let text = credentials.expose_str().unwrap_or_default();
                let (user, password) = text.split_once(':').unwrap_or((text, ""));
                route = route.basic_auth(user, password);
            }
            let client = builder().proxy(route).build().map_err(failed)?;
            Ok((proxy.clone(), client))
        };

        let proxied = config.proxies.all().into_iter().map(through);
        Ok(Self {
            client: direct.map_err(failed)?,
            proxied: proxied.collect::<Result<_, _>>()?,
            proxies: config.proxies.clone(),
            resolver,
            rules,
            limiters: IssuerLimiters::new(config),
            revocation_limiters: IssuerLimiters::new(config),
            explanation: None,
        })
    }

    /// The description of the first request; `None` unless this transport only explains requests
    /// and has been given one.
    pub(crate) fn explanation(&self) -> Option<String> {
        let kept = self.explanation.as_ref()?;
        lock(kept).clone()
    }

    /// The limiter of an endpoint's issuer; `None` if the endpoint is not allowed.
    pub(crate) fn limiter(&self, url: &str) -> Option<Arc<IssuerLimiter>> {
        let endpoint = self.rules.resolve_override(url).ok()?;
        Some(self.limiters.for_issuer(&endpoint.authority))
    }

    /// Waits until the issuer's limiter admits the request. A scheduled mint already has its
    /// permit: it waited for one before it got its ticket.
    async fn permit(
        deadline: &dyn MintDeadline,
        issuer: &str,
        limiters: &IssuerLimiters,
    ) -> Result<IssuerPermit, NoAnswer> {
        let limiter = limiters.for_issuer(issuer);
        let admission = deadline
            .admission()
            .and_then(|a| a.downcast::<IssuerPermit>().ok());
        if let Some(permit) = admission.filter(|permit| permit.is_for(&limiter)) {
            return Ok(*permit);
        }

        // An open circuit breaker lets one request, its probe, test the issuer, and others wait for
        // the result. After a longer wait, too little time is left for the response, and a
        // single-use token could be lost.
        let max_wait = deadline.remaining() / 2;
        let entering = limiter.enter(deadline.requester(), max_wait);
        match within_deadline(deadline, entering).await {
            Some(Ok(permit)) => Ok(permit),
            Some(Err(limited)) => Err(unsent_by_limit(issuer, limited)),
            None => Err(unsent(format!(
                "the deadline passed while the request waited for a free slot at {issuer}"
            ))),
        }
    }

    /// Sends a request at most once, and only before the deadline.
    pub async fn send(
        &self,
        deadline: &Arc<dyn MintDeadline>,
        request: IssuerRequest,
    ) -> Result<IssuerResponse, NoAnswer> {
        let endpoint = self
            .rules
            .resolve_override(&request.url)
            .map_err(NoAnswer::Refused)?;

        // When a request is only to be explained, keep the description of the first one, and send
        // nothing.
        if let Some(kept) = &self.explanation {
            let mut kept = lock(kept);
            kept.get_or_insert_with(|| explain::describe(&request));
            return Err(unsent("the request was only described".to_owned()));
        }

        let issuer = endpoint.authority.clone();
        let limiters = if request.is_revocation {
            &self.revocation_limiters
        } else {
            &self.limiters
        };
        let permit = Self::permit(&**deadline, &issuer, limiters).await?;

        let Some(route) =
            within_deadline(&**deadline, self.route(&endpoint, &**deadline, permit)).await
        else {
            return Err(unsent(format!(
                "the deadline passed during the DNS lookup of {issuer}"
            )));
        };
        let (route, permit) = route?;
        let issuer = route.name;
        tracing::debug!(target: "evermint::decisions", issuer, addresses = ?route.addresses, "sending a request");

        // `right` is a one-time permission to write the request. Either the body takes it when it
        // is written, or dropping `revoke` takes it away, for example if the caller is cancelled.
        let right = Arc::new(SendRight::default());
        let revoke = RevokeOnDrop(Arc::clone(&right));
        let mut exchange = pin!(PREPARED.scope(
            route.addresses,
            exchange(route.client, endpoint, request, deadline, &right)
        ));
        let mut outcome = within_deadline(&**deadline, exchange.as_mut()).await;

        // Once the request is sent, its response may hold the only copy of a new refresh token, so
        // wait longer for it.
        if outcome.is_none() && right.is_taken() {
            let in_time = ResponseDeadline(|| deadline.remaining_for_response());
            outcome = within_deadline(&in_time, exchange.as_mut()).await;
        }
        if outcome.is_none() && right.is_taken() {
            // The issuer has failed to respond in time, and the slot is needed by other mints.
            permit.report(Outcome::Failed);

            let late = ResponseDeadline(|| deadline.remaining_for_late_response());
            let outcome = match within_deadline(&late, exchange.as_mut()).await {
                Some(outcome) => Ok(outcome),
                None => timeout(LAST_READ_TIMEOUT, exchange).await,
            };
            return match outcome {
                Ok(outcome) => outcome.map_err(|e| describe(&issuer, &e, Delivery::MaybeSent)),
                Err(_) => Err(no_response(&issuer)),
            };
        }

        drop(revoke);
        // A request that has not been written by now never will be. `revoke` returns true if the
        // body has never taken the right.
        let delivery = if right.revoke() {
            Delivery::Unsent
        } else {
            Delivery::MaybeSent
        };

        // Report to the circuit breaker. A request that this replica has held back, because of the
        // deadline or because the leader did not confirm the mint's ticket, says nothing about the
        // issuer, so its permit is only dropped.
        match outcome {
            Some(Ok(answer)) => {
                let outcome = answer.outcome(permit.risks_grant());
                permit.report(outcome);
                Ok(answer)
            }
            Some(Err(error)) => match find_cause::<NotWritten>(&error) {
                Some(why) => Err(unsent(why.to_string())),
                None => {
                    permit.report(match delivery {
                        Delivery::Unsent => Outcome::Unreachable,
                        Delivery::MaybeSent => Outcome::Failed,
                    });
                    Err(describe(&issuer, &error, delivery))
                }
            },
            None if delivery == Delivery::Unsent => Err(unsent(format!(
                "the deadline passed before the request was written to {issuer}"
            ))),
            None => {
                permit.report(Outcome::Failed);
                Err(no_response(&issuer))
            }
        }
    }
}

/// The settings that all clients share. The module's documentation gives the reasons for them.
fn client_builder(config: &Config) -> reqwest::ClientBuilder {
    evermint_net::http::client()
        .user_agent(concat!("evermint/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(Arc::new(PreparedAddresses))
        .redirect(Policy::none())
        .retry(reqwest::retry::never())
        .http1_only()
        .pool_max_idle_per_host(0)
        .tcp_nodelay(true)
        .no_gzip()
        .no_brotli()
        .no_zstd()
        .no_deflate()
        .referer(false)
        .connect_timeout(Duration::from_millis(config.connect_timeout_ms))
}

/// Connects, sends the request and reads the response.
async fn exchange(
    client: &reqwest::Client,
    endpoint: CheckedEndpoint,
    request: IssuerRequest,
    deadline: &Arc<dyn MintDeadline>,
    right: &Arc<SendRight>,
) -> Result<IssuerResponse, reqwest::Error> {
    let headers = request.headers;
    let wire = client.request(request.method, endpoint.url);
    let wire = match request.body {
        Some(body) => {
            let body = DeadlineBody::new(body, Arc::clone(deadline), Arc::clone(right));
            wire.body(reqwest::Body::wrap(body))
        }
        // Without a body, nothing checks the deadline before the write, so count the request as
        // sent.
        None => {
            right.take();
            wire
        }
    };

    let response = wire.headers(headers).send().await?;
    response::read(response).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::form::EncodedForm;

    #[test]
    fn an_error_of_the_client_is_told_by_its_cause() {
        #[derive(Debug, thiserror::Error)]
        #[error("outer")]
        struct Outer(#[source] std::io::Error);
        let error = Outer(std::io::Error::other("the cause"));
        assert_eq!(root_cause(&error), "the cause");
    }

    struct Endless;

    impl MintDeadline for Endless {
        fn passed(&self) -> bool {
            false
        }
        fn remaining(&self) -> Duration {
            Duration::from_secs(60)
        }
    }

    #[tokio::test]
    async fn a_name_that_leads_inwards_is_not_connected_to() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let transport = Transport::with_resolver(&Config::default(), |rules| {
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_, _| Box::pin(async move { Ok(vec![address]) })),
            )
        });
        let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
        let url = format!("https://idp.example:{}/token", address.port());
        let form = EncodedForm::new("client_credentials");
        let request = IssuerRequest::form(url, form);
        let sent = transport.unwrap().send(&deadline, request).await;
        let NoAnswer::Unsent { cause, .. } = sent.unwrap_err() else {
            panic!("nothing may be sent");
        };
        assert!(
            cause.contains("idp.example resolves to a loopback address"),
            "{cause}"
        );
        let connected = futures::poll!(std::pin::pin!(listener.accept()));
        assert!(connected.is_pending());
    }

    #[tokio::test]
    async fn a_proxy_is_not_asked_for_a_name_that_leads_inwards() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let rule = format!("http://{}", proxy.local_addr().unwrap());
        let config = Config {
            proxies: Proxies::new(&[rule.parse().unwrap()], None, |_| None).unwrap(),
            ..Config::default()
        };
        let transport = Transport::with_resolver(&config, |rules| {
            let inward = vec!["10.0.0.1:0".parse().unwrap()];
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_, _| {
                    let inward = inward.clone();
                    Box::pin(async move { Ok(inward) })
                }),
            )
        });
        let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
        let request = IssuerRequest::form(
            "https://idp.example/token",
            EncodedForm::new("client_credentials"),
        );
        let sent = transport.unwrap().send(&deadline, request).await;
        let NoAnswer::Unsent { cause, .. } = sent.unwrap_err() else {
            panic!("nothing may be sent");
        };
        assert!(cause.contains("resolves to a private address"), "{cause}");
        assert!(futures::poll!(pin!(proxy.accept())).is_pending());
    }

    /// A name server that returns another address for each lookup. The client must connect to the
    /// address that was checked, so it may look up only once.
    #[tokio::test]
    async fn an_answer_that_changes_is_looked_up_once_and_checked_each_time() {
        let listen = |ip: &'static str, port: u16| tokio::net::TcpListener::bind((ip, port));
        let allowed = listen("127.0.0.1", 0).await.unwrap();
        let port = allowed.local_addr().unwrap().port();
        let inward = listen("127.0.0.2", port).await.unwrap();
        let (good, bad) = (allowed.local_addr().unwrap(), inward.local_addr().unwrap());
        let answers = [vec![good], vec![bad], vec![bad, good], vec![bad]];
        let asked = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let config = Config {
            allow_networks: vec!["127.0.0.1/32".parse().unwrap()],
            ..Config::default()
        };
        let transport = Transport::with_resolver(&config, |rules| {
            CheckedResolver::new(
                rules.addresses.clone(),
                Arc::new(move |_, _| {
                    let turn = counted.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    let answer = answers[turn].clone();
                    Box::pin(async move { Ok(answer) })
                }),
            )
        })
        .unwrap();
        for (turn, reaches) in [true, false, true, false].into_iter().enumerate() {
            let deadline: Arc<dyn MintDeadline> = Arc::new(Endless);
            let url = format!("https://idp.example:{port}/token");
            let request = IssuerRequest::form(url, EncodedForm::new("client_credentials"));
            let mut sending = pin!(transport.send(&deadline, request));
            tokio::select! {
                sent = &mut sending => assert!(!reaches, "{turn}: {sent:?}"),
                reached = allowed.accept() => assert!(reaches, "{turn}: {reached:?}"),
                inside = inward.accept() => panic!("{turn}: {inside:?} was reached"),
            }
            assert_eq!(asked.load(std::sync::atomic::Ordering::SeqCst), turn + 1);
        }
        let inside = futures::poll!(pin!(inward.accept()));
        assert!(inside.is_pending());
    }

    #[test]
    fn limits_of_zero_and_bad_certificates_are_refused() {
        let zero = Config {
            concurrency: 0,
            ..Config::default()
        };
        let error = Transport::new(&zero).unwrap_err().to_string();
        assert!(error.contains("issuers.concurrency"), "{error}");
        let bad = Config {
            ca_certificates: vec!["-----BEGIN CERTIFICATE-----\nxx\n".to_owned()],
            ..Config::default()
        };
        assert!(Transport::new(&bad).is_err());
    }
}

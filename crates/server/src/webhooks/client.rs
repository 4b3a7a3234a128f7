//! Posts events to receivers, as specified by [Standard Webhooks](https://www.standardwebhooks.com)
//! 1.0.0.
//!
//! The same address rules as for issuers apply, so that a webhook cannot be used for SSRF.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_core::secret::Secret;
use evermint_core::time::CalendarMs;
use evermint_minter::{Config, Error, IssuerRequest, NoAnswer, WebClient};
use reqwest::StatusCode;
use reqwest::header::{HeaderName, HeaderValue};

/// Time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends events. Its limits are counted separately from those of mints.
#[derive(Debug)]
pub(crate) struct WebhookClient(WebClient);

/// One attempt to deliver an event.
#[derive(Debug)]
pub(crate) struct WebhookMessage {
    /// The same in each attempt; letters, digits and `_`.
    pub(crate) id: String,
    /// The time of this attempt.
    pub(crate) at: CalendarMs,
    /// JSON.
    pub(crate) body: String,
}

/// Why a receiver has not accepted an event.
#[derive(Debug, Default)]
pub(crate) struct NotDelivered {
    /// One line without the path of the URL and without the receiver's text.
    pub(crate) cause: String,
    /// The wait that the receiver has asked for.
    pub(crate) retry_after: Duration,
    /// Whether it responded with `410 Gone`, and wants no more events.
    pub(crate) is_gone: bool,
    /// Whether the failure may be specific to this event: the receiver got it, and did not report
    /// that it is unavailable.
    pub(crate) is_of_event: bool,
}

impl From<String> for NotDelivered {
    fn from(cause: String) -> Self {
        Self {
            cause,
            ..Self::default()
        }
    }
}

impl WebhookMessage {
    fn timestamp(&self) -> String {
        (self.at.0 / 1_000).to_string()
    }

    fn signature(&self, key: &Secret) -> String {
        let signed = format!("{}.{}.{}", self.id, self.timestamp(), self.body);
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
        format!(
            "v1,{}",
            STANDARD.encode(hmac::sign(&key, signed.as_bytes()))
        )
    }
}

impl WebhookClient {
    /// Uses the rules for issuers.
    ///
    /// # Errors
    /// [`Error`] names the wrong setting.
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        // A circuit breaker would refuse good events after a few that make the receiver fail.
        let config = Config {
            breaker_failures: u32::MAX,
            ..config.clone()
        };
        WebClient::new(&config).map(Self)
    }

    /// Checks that the settings allow a receiver.
    ///
    /// # Errors
    /// What is wrong with the URL, as the end of a sentence.
    pub(crate) fn check(&self, url: &str) -> Result<(), String> {
        self.0
            .check_listed(url)
            .map_err(|refused| refused.0.to_string())
    }

    /// Posts a message with one signature for each key.
    ///
    /// # Errors
    /// If the receiver does not answer with a status of 2xx in time.
    pub(crate) async fn post(
        &self,
        url: &str,
        message: WebhookMessage,
        keys: &[Secret],
    ) -> Result<(), NotDelivered> {
        self.check(url).map_err(|why| format!("the URL {why}"))?;

        let signatures = Vec::from_iter(keys.iter().map(|key| message.signature(key)));
        let headers = [
            ("webhook-timestamp", message.timestamp()),
            ("webhook-signature", signatures.join(" ")),
            ("webhook-id", message.id),
        ];
        let mut request = IssuerRequest::json_bytes(url, message.body.into());
        for (name, value) in headers {
            let value = HeaderValue::try_from(value).map_err(|e| format!("{name}: {e}"))?;
            request = request.header(HeaderName::from_static(name), value);
        }

        let answer = self.0.send_within(ATTEMPT_TIMEOUT, request).await;
        let answer = answer.map_err(|error| NotDelivered {
            is_of_event: matches!(error, NoAnswer::Lost { .. }),
            cause: match error {
                NoAnswer::Refused(refused) => format!("the URL {}", refused.0),
                NoAnswer::Unsent { cause, .. } | NoAnswer::Lost { cause } => cause,
            },
            ..NotDelivered::default()
        })?;

        match answer.status {
            status if status.is_success() => Ok(()),
            status => Err(NotDelivered {
                cause: format!("the receiver answered {status}"),
                retry_after: answer.requested_delay().unwrap_or_default(),
                is_gone: status == StatusCode::GONE,
                is_of_event: !matches!(status.as_u16(), 429 | 502..=504),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_is_that_of_the_reference_libraries() {
        // The test vector that the libraries of Standard Webhooks share.
        let key = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let message = WebhookMessage {
            id: "msg_p5jXN8AQM9LWM0D4loKWxJek".to_owned(),
            at: CalendarMs(1_614_265_330_999),
            body: r#"{"test": 2432232314}"#.to_owned(),
        };
        assert_eq!(
            message.signature(&Secret::new(key)),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }

    #[test]
    fn a_receiver_needs_the_permission_that_an_issuer_needs() {
        let config = Config {
            allow_endpoints: vec!["app.example".parse().unwrap()],
            ..Config::default()
        };
        let client = WebhookClient::new(&config).unwrap();
        assert_eq!(client.check("https://app.example/events?key=1"), Ok(()));
        for (url, why) in [
            ("https://other.example/", "issuers.allow_endpoints"),
            ("http://app.example/", "must be https"),
            ("https://127.0.0.1/", "not allowed"),
            ("https://user:hunter2@app.example/", "password"),
        ] {
            let problem = client.check(url).unwrap_err();
            assert!(problem.contains(why), "{url}: {problem}");
            assert!(!problem.contains("hunter2"), "{problem}");
        }
    }
}

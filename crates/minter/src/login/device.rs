//! The login with a code on another device ([RFC 8628](https://www.rfc-editor.org/rfc/rfc8628)).

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use evermint_core::credential::RefreshConfig;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::profile::login::{ConnectionValue, ValueSource};
use evermint_core::secret::Secret;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::code::{self, REQUEST_TIMEOUT};
use super::connection;
use super::error::{LoginError, plain};
use super::request::LoginRequest;
use super::retry::{Retries, is_temporary_failure};
use crate::context::Attempt;
use crate::http::form::EncodedForm;
use crate::http::web::FixedDeadline;
use crate::minter::HttpMinter;
use crate::oauth::exchange::{DEVICE_CODE, Proof, send_as_client};
use crate::oauth::{client, response};
use crate::strategy::google;

/// The time between two polls if the issuer does not set it, and the amount by which `slow_down`
/// extends it.
const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The validity of a device code if the issuer does not set it.
const DEFAULT_CODE_LIFETIME: Duration = Duration::from_secs(600);
/// The least pause after an error.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// A login on another device.
pub struct DeviceLogin {
    /// The page for the user.
    pub page: String,
    /// The code that the user enters there.
    pub user_code: String,
    /// The page with the code already entered, if the issuer has one.
    pub page_with_code: Option<String>,
    /// Validity of the code.
    pub expires_in: Duration,
    code: Secret,
    interval: Duration,
    wanted: Vec<ConnectionValue>,
}

/// The result of a user's login.
pub struct LoginGrant {
    /// The material for `refresh_token`.
    pub material: Secret,
    /// The settings that the login has revealed about the user, such as a tenant id: the candidates
    /// for each setting, by its name. They are not checked yet.
    pub connection: BTreeMap<String, Vec<String>>,
}

/// The response of a device authorization endpoint
/// ([RFC 8628 §3.2](https://www.rfc-editor.org/rfc/rfc8628#section-3.2)).
#[derive(Deserialize)]
struct DeviceResponse {
    #[serde(deserialize_with = "google::zeroized")]
    device_code: Zeroizing<String>,
    user_code: String,
    /// Google calls it `verification_url`.
    #[serde(alias = "verification_url")]
    verification_uri: String,
    verification_uri_complete: Option<String>,
    #[serde(default)]
    expires_in: Value,
    #[serde(default)]
    interval: Value,
}

/// A number of seconds, which some issuers send as text.
fn seconds(value: &Value) -> Option<Duration> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok())?;
    Some(Duration::from_secs(number.min(86_400)))
}

/// The time between polls.
struct PollSchedule {
    /// The time that the issuer has set.
    interval: Duration,
    /// The time before the next poll, which is longer after errors.
    pause: Duration,
}

impl PollSchedule {
    /// Sets the next pause after a poll without a token, or returns the error that ends the login
    /// ([RFC 8628 §3.5](https://www.rfc-editor.org/rfc/rfc8628#section-3.5)). `code` is the
    /// issuer's error code, or empty.
    fn after(&mut self, code: &str, failure: &Failure) -> Result<(), LoginError> {
        // A proxy's error page says nothing about the login.
        let is_from_proxy = code.is_empty() && failure.class == FailureClass::UnknownRefusal;
        let pause = match code {
            "authorization_pending" => self.interval,
            "slow_down" => {
                self.interval += DEFAULT_POLL_INTERVAL;
                self.interval
            }
            "expired_token" => return Err(LoginError::Expired),
            "access_denied" | "authorization_declined" => {
                return Err(LoginError::Denied(failure.cause.clone()));
            }
            _ if is_temporary_failure(failure) || is_from_proxy => (self.pause * 2)
                .clamp(BACKOFF_MIN, REQUEST_TIMEOUT)
                .max(self.interval),
            _ => return Err(LoginError::Failed(failure.cause.clone())),
        };
        self.pause = pause.max(Duration::from_millis(failure.retry_after_ms.unwrap_or(0)));
        Ok(())
    }
}

async fn request_device_code(
    attempt: &Attempt<'_>,
    endpoint: &str,
    login: &LoginRequest,
) -> Result<DeviceResponse, Failure> {
    let mut request = client::authenticated_request(attempt, EncodedForm::default()).await?;
    request.url = endpoint.to_owned();
    for (name, value) in login.parameters() {
        request.form.add(&name, value);
    }
    let classifier = attempt.classifier(&request.redactor, Proof::Static);
    let (answer, _) = send_as_client(attempt, &classifier, &request).await?;
    response::json(&answer).map_err(|why| classifier.response(&answer, why))
}

impl HttpMinter {
    /// Starts a login on another device. `config` has the token endpoint and the client.
    pub async fn start_device_login(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
        endpoint: &str,
        request: &LoginRequest,
    ) -> Result<DeviceLogin, LoginError> {
        let attempt = self
            .setup(config, secrets)
            .attempt_until(FixedDeadline::after(REQUEST_TIMEOUT));
        let mut retries = Retries::default();
        let device = loop {
            let failure = match request_device_code(&attempt, endpoint, request).await {
                Ok(device) => break device,
                Err(failure) => failure,
            };
            if !retries.wait_for_retry(&failure, &*attempt.deadline).await {
                return Err(failure.into());
            }
        };
        Ok(DeviceLogin {
            page: plain(&device.verification_uri),
            user_code: plain(&device.user_code),
            page_with_code: device.verification_uri_complete.as_deref().map(plain),
            expires_in: seconds(&device.expires_in).unwrap_or(DEFAULT_CODE_LIFETIME),
            code: Secret::from(device.device_code.as_str()),
            interval: seconds(&device.interval).unwrap_or(DEFAULT_POLL_INTERVAL),
            wanted: request.rules.connection.clone(),
        })
    }

    /// Waits until the user has logged in. `on_error` gets each error after which the polling goes
    /// on.
    pub async fn finish_device_login(
        &self,
        config: &RefreshConfig,
        secrets: &BTreeMap<String, Secret>,
        login: DeviceLogin,
        on_error: impl Fn(&str),
    ) -> Result<LoginGrant, LoginError> {
        // Allow requests to the APIs that reveal the user's settings. They come from a profile that
        // the user has selected.
        let mut config = config.clone();
        for wanted in &login.wanted {
            if let ValueSource::Api(url) = &wanted.source {
                config.fixed_urls.insert(url.clone());
            }
        }

        let setup = self.setup(&config, secrets);
        let end = Instant::now() + login.expires_in;
        let mut schedule = PollSchedule {
            interval: login.interval,
            pause: login.interval,
        };
        loop {
            tokio::time::sleep_until(end.min(Instant::now() + schedule.pause)).await;
            if Instant::now() >= end {
                return Err(LoginError::Expired);
            }

            let attempt = setup.attempt_until(FixedDeadline::after(REQUEST_TIMEOUT));
            let began = SystemTime::now();
            let mut request = client::request(&attempt, DEVICE_CODE).await?;
            request.add_secret("device_code", login.code.expose());
            let classifier = attempt.classifier(&request.redactor, Proof::Static);

            let (code, failure) = match send_as_client(&attempt, &classifier, &request).await {
                Err(failure) => (String::new(), failure),
                Ok((answer, _)) => match response::read(&answer, request.field_paths.clone()) {
                    Err(why) => (classifier.code(&answer), classifier.response(&answer, why)),
                    Ok(tokens) => {
                        let (token, lifetime) = (tokens.minted.token, tokens.minted.lifetime);
                        let found =
                            connection::after_token(&attempt, &login.wanted, &answer, &token);
                        let connection = found.await?;
                        let access_token_only =
                            || code::access_token_material(token, began, lifetime);
                        return Ok(LoginGrant {
                            material: tokens.refresh_token.unwrap_or_else(access_token_only),
                            connection,
                        });
                    }
                },
            };

            schedule.after(&code, &failure)?;
            if !["authorization_pending", "slow_down"].contains(&code.as_str()) {
                on_error(&failure.cause);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use FailureClass::{ConfigRefused, Throttled, Transient, Unclear, UnknownRefusal};

    use super::*;

    #[test]
    fn a_device_login_waits_slows_down_outlasts_errors_and_ends() {
        let second = Duration::from_secs(1);
        let mut schedule = PollSchedule {
            interval: second,
            pause: second,
        };
        let why = || "why".to_owned();
        for (code, class, retry_after_ms, expected) in [
            ("authorization_pending", UnknownRefusal, None, Ok(1)),
            ("", Unclear, None, Ok(2)),
            ("temporarily_unavailable", Transient, None, Ok(4)),
            ("", UnknownRefusal, None, Ok(8)),
            ("", Throttled, Some(30_000), Ok(30)),
            ("authorization_pending", UnknownRefusal, None, Ok(1)),
            ("slow_down", Throttled, None, Ok(6)),
            ("authorization_pending", UnknownRefusal, None, Ok(6)),
            ("expired_token", Unclear, None, Err(LoginError::Expired)),
            (
                "access_denied",
                UnknownRefusal,
                None,
                Err(LoginError::Denied(why())),
            ),
            (
                "invalid_client",
                ConfigRefused,
                None,
                Err(LoginError::Failed(why())),
            ),
        ] {
            let failure = Failure {
                class,
                cause: why(),
                remedy: String::new(),
                kind: Default::default(),
                retry_after_ms,
            };
            let pause = schedule
                .after(code, &failure)
                .map(|()| schedule.pause.as_secs());
            assert_eq!(pause, expected, "{code} {class:?}");
        }
    }
}

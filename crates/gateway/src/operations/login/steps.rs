//! The stored content of a hosted login, and the steps that API callers take: creating the link and
//! confirming the result.
//!
//! A login has three stages: the link is created, a browser has opened it, and the browser has
//! returned from the issuer. At each stage its content is encrypted with a key that depends on a
//! [`StepToken`], which only the party that takes the next step holds. The steps of the browser are
//! in [`browser`](super::browser).

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::command::{AdvanceLogin, Command, CreateLogin};
use evermint_core::connector::UserId;
use evermint_core::connector::login::{Login, LoginId, LoginStage, LoginValues};
use evermint_core::credential::{RefreshConfig, Verdict};
use evermint_core::encoding;
use evermint_core::granted::Scopes;
use evermint_core::id::{CredentialId, Name, Position, ProviderId, Workspace};
use evermint_core::profile::login::{ExpectedIssuer, setting};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_proto::reason::Reason;
use evermint_seal::LoginKey;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use zeroize::{Zeroize as _, Zeroizing};

use super::address::web_address;
use super::deferred::DeferredLogin;
use super::{CALLBACK, app};
use crate::auth::caller::Permit;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::Planned;
use crate::validate::entry;

/// How long a link can be opened, unless the request says otherwise.
const LINK_TTL: Duration = Duration::from_secs(600);

/// Maximum wait for the exchange of an authorization code.
const EXCHANGE_WAIT: Duration = Duration::from_secs(20);

/// Maximum size of a login's content, in bytes.
const CONTENT_MAX: usize = 48 << 10;

/// The content of a login that is in progress. It is stored encrypted.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) target: Target,
    /// The issuer's login page with all parameters, except for the state and the PKCE challenge.
    pub(super) page: String,
    pub(super) redirect_uri: String,
    pub(super) uses_pkce: bool,
    /// The only accepted `iss`, if it is known.
    pub(super) issuer: Option<String>,
    pub(super) requires_iss: bool,
    /// The token endpoint and the client id for which the code is issued.
    pub(super) client: (String, String),
    pub(crate) scopes: Vec<String>,
    /// The days after which the issuer ends a login.
    lifetime_days: Option<u16>,
    pub(crate) deferred: DeferredLogin,
    /// `None` for a page that shows the confirmation.
    pub(crate) return_to: Option<String>,
    /// The material for `refresh_token`; empty before the issuer's redirect.
    pub(crate) code: String,
    #[serde(default, skip_serializing_if = "LinkChoices::is_default")]
    pub(crate) choices: LinkChoices,
}

/// What a user's link adds to its connector.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LinkChoices {
    pub(crate) tenant: BTreeMap<String, String>,
    pub(crate) added: Option<Scopes>,
    pub(crate) start: StartPage,
}

impl LinkChoices {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Which requests for a link get a start page with a button, instead of the redirect to the issuer
/// that uses the link up. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum StartPage {
    /// Only the programs that fetch a preview of the link, such as chat apps.
    #[default]
    ForPreviews,
    /// Also in a browser that does not come from a web page.
    UnlessRedirected,
    Always,
}

/// What a login is for.
#[derive(Serialize, Deserialize)]
pub(crate) enum Target {
    Connection {
        connector: ProviderId,
        user: UserId,
    },
    Provider {
        /// `None` if the login creates it.
        id: Option<ProviderId>,
        /// The only caller who may confirm it.
        operator: String,
        /// The encoded request, which may contain a client secret.
        request: Vec<u8>,
    },
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.code.zeroize();
        if let Target::Provider { request, .. } = &mut self.target {
            request.zeroize();
        }
    }
}

impl Pending {
    /// The date at which a login that is made `now` ends.
    pub(crate) fn ends_at(&self, now: CalendarMs) -> Option<CalendarMs> {
        login_end(self.lifetime_days, now)
    }

    /// Refuses to send the code to another endpoint than that of the issuer who made it.
    pub(crate) fn check_client(&self, config: &RefreshConfig) -> Result<(), Error> {
        if endpoint_and_client_id(config) == self.client {
            Ok(())
        } else {
            Err(error::new(
                Reason::LinkInvalid,
                "the client or its token endpoint has changed since the link was made; create a new one",
            ))
        }
    }

    pub(super) fn seal(&self, key: &LoginKey) -> Result<Vec<u8>, Error> {
        let content = Zeroizing::new(encoding::encode(self));
        if content.len() > CONTENT_MAX {
            let problem = format!("needs more than {CONTENT_MAX} bytes for the login");
            return Err(error::invalid_field("request", &problem));
        }
        key.seal(&content).map_err(|_| no_randomness())
    }

    /// The content of `login`, if `key` is for its stage.
    pub(super) fn open(login: &Login, key: &LoginKey) -> Option<Self> {
        encoding::decode(key.open(&login.sealed)?.expose()).ok()
    }
}

/// The date at which a login that is made `now` ends.
pub(super) fn login_end(lifetime_days: Option<u16>, now: CalendarMs) -> Option<CalendarMs> {
    lifetime_days.map(|days| now + Duration::from_secs(u64::from(days) * 86_400))
}

fn endpoint_and_client_id(config: &RefreshConfig) -> (String, String) {
    let id = config.material.get("client_id").cloned();
    (config.token_url.clone(), id.unwrap_or_default())
}

/// The secret that authorizes the next step of a login. It is the last part of the link, then the
/// OAuth `state`, and finally the confirmation.
pub(crate) struct StepToken {
    pub(crate) id: LoginId,
    pub(super) secret: Zeroizing<[u8; 32]>,
}

impl StepToken {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let parsed = URL_SAFE_NO_PAD.decode(text).ok().map(Zeroizing::new);
        let token = parsed.and_then(|bytes| {
            let (random, rest) = bytes.split_first_chunk()?;
            let (end, secret) = rest.split_first_chunk()?;
            Some(Self {
                id: LoginId {
                    link_ends_at: UnixMs(u64::from_be_bytes(*end)),
                    random: u64::from_be_bytes(*random),
                },
                secret: Zeroizing::new(secret.try_into().ok()?),
            })
        });
        token.ok_or_else(invalid)
    }

    pub(super) fn text(&self) -> String {
        let end = self.id.link_ends_at.0.to_be_bytes();
        let random = self.id.random.to_be_bytes();
        URL_SAFE_NO_PAD.encode(Zeroizing::new(
            [&random[..], &end[..], &self.secret[..]].concat(),
        ))
    }
}

/// A stored link.
pub(crate) struct Link {
    pub(crate) url: String,
    pub(crate) expires_at: CalendarMs,
    pub(crate) return_to: Option<String>,
    pub(crate) redirect_uri: String,
    pub(crate) position: Position,
}

impl Operations {
    /// Builds the content of a new login from its plan. `known` are the user's settings before the
    /// login, which stay unless it finds new values.
    pub(crate) fn pending(
        &self,
        planned: &Planned,
        target: Target,
        known: BTreeMap<String, String>,
    ) -> Result<Pending, Error> {
        let login = &planned.login;
        let plan = &planned.login_refresh()?.plan;
        let redirect_uri = self.page_url(CALLBACK)?;
        let client = endpoint_and_client_id(&plan.config);
        let mut rules = plan.login.rules.clone();
        rules.add_target(&plan.config.material, &plan.config.token_url);
        let mut parameters = rules.page_parameters(&login.scopes);
        let mut page = web_address(&login.page).map_err(|problem| {
            error::invalid_field(&entry("config", setting::PAGE), &problem.to_string())
        })?;

        // A parameter in the URL of the page takes precedence over the profile's, except for
        // `scope`.
        parameters.retain(|name, _| name == "scope" || page.query_pairs().all(|(n, _)| n != *name));
        page.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &client.1)
            .append_pair("redirect_uri", &redirect_uri)
            .extend_pairs(parameters);

        let mut settings = planned.provider.config.clone();
        settings.extend(known.clone());
        let found = self.profile_of(&planned.provider);
        let wanted = login
            .lookups
            .wanted
            .iter()
            .filter_map(|value| found.as_ref()?.profile().wanted_value(value, &settings));
        let issuer = ExpectedIssuer::from_settings(&settings, &login.page, &client.0);
        let wanted = wanted.collect();

        Ok(Pending {
            target,
            page: page.into(),
            redirect_uri,
            uses_pkce: !rules.refuses_pkce,
            issuer: issuer.id,
            requires_iss: issuer.sends_iss,
            client,
            scopes: login.scopes.clone(),
            lifetime_days: login.lifetime_days,
            deferred: DeferredLogin {
                values: LoginValues {
                    known,
                    wanted,
                    needs_refresh_token: false,
                },
                api_urls: login.lookups.api_urls.clone(),
            },
            return_to: None,
            code: String::new(),
            choices: LinkChoices::default(),
        })
    }

    /// Stores a new login of a provider or a connector.
    pub(crate) async fn store_link(
        &self,
        permit: &Permit,
        provider: &Provider,
        pending: &Pending,
        ttl: Option<Duration>,
    ) -> Result<Link, Error> {
        let token = StepToken {
            id: LoginId {
                link_ends_at: self.replica.now() + ttl.unwrap_or(LINK_TTL),
                // With the highest bit cleared, the text of a token begins with a letter, so no
                // command line takes it for an option.
                random: app::tag_with_connector(u32::from_be_bytes(*random()?) >> 1, provider.id),
            },
            secret: random()?,
        };
        let stage = LoginStage::Created;
        let login = Login {
            id: token.id,
            workspace: provider.workspace.clone(),
            target: provider.name.clone(),
            stage,
            sealed: pending.seal(&self.login_key(&token, stage, &[])?)?,
        };
        let user = match &pending.target {
            Target::Connection { user, .. } => Some(user.clone()),
            Target::Provider { .. } => None,
        };

        let command = Command::CreateLogin(Box::new(CreateLogin { login, user }));
        let written = self.propose(permit, command).await?;
        Ok(Link {
            url: self.page_url(&token.text())?,
            expires_at: written.state.date(token.id.link_ends_at),
            return_to: pending.return_to.clone(),
            redirect_uri: pending.redirect_uri.clone(),
            position: written.position,
        })
    }

    /// Consumes a confirmation, and returns the content of its login. A confirmation for another
    /// object than the named one is refused and stays valid.
    pub(crate) async fn end_login(
        &self,
        permit: &Permit,
        workspace: &Workspace,
        name: &Name,
        confirmation: &str,
        is_expected: impl Fn(&Target) -> bool,
    ) -> Result<Pending, Error> {
        let token = StepToken::parse(confirmation.trim())?;
        let stage = LoginStage::Returned;
        let key = self.login_key(&token, stage, &[])?;
        let state = self.replica.read(true).await?;
        let login = state.logins.get(&token.id);
        let login = login.filter(|login| login.workspace == *workspace && login.target == *name);
        let pending = login.and_then(|login| Pending::open(login, &key));
        let pending = pending
            .filter(|p| is_expected(&p.target))
            .ok_or_else(invalid)?;

        let command = Command::AdvanceLogin(AdvanceLogin::new(token.id, stage, None));
        match self.propose(permit, command).await {
            Err(error) if error.reason == Reason::NotFound => Err(invalid()),
            ended => ended.map(|_| pending),
        }
    }

    /// Waits for the exchange of the code that the command at `position` has given to a credential.
    /// Returns whether the issuer has not answered yet.
    pub(crate) async fn await_login(
        &self,
        credential: &CredentialId,
        position: Position,
    ) -> Result<bool, Error> {
        let until = Instant::now() + EXCHANGE_WAIT;
        let ended = self
            .wait_for(until, |state| outcome(state, credential, position))
            .await;
        let failed = |why| {
            error::new(
                Reason::LoginFailed,
                format!("the login did not succeed: {why}"),
            )
        };
        Ok(ended.transpose().map_err(failed)?.is_none())
    }

    pub(super) fn login_key(
        &self,
        token: &StepToken,
        stage: LoginStage,
        browser: &[u8],
    ) -> Result<LoginKey, Error> {
        let key = LoginKey::new(self.keyring(), token.id, stage, &*token.secret, browser);
        key.map_err(|_| error::no_data_key())
    }
}

/// Why a confirmed login has not given its credential a grant.
#[derive(Debug, thiserror::Error)]
enum LoginFailure {
    #[error("the credential was deleted meanwhile")]
    Deleted,
    #[error("another change has replaced it")]
    Replaced,
    /// The exchange of the code failed, and the credential still has a grant.
    #[error("{cause}; the earlier grant stays")]
    RolledBack { cause: String },
    /// The exchange of the code failed, and there is no grant to fall back to.
    #[error("{cause}; {remedy}")]
    Refused { cause: String, remedy: String },
}

/// How the login that was stored at `position` has ended; `None` while its code can still be
/// exchanged.
fn outcome(
    state: &State,
    id: &CredentialId,
    position: Position,
) -> Option<Result<(), LoginFailure>> {
    let credential = state.credentials.get(id);
    let Some(refresh) = credential.and_then(|c| c.refresh.as_ref()) else {
        return Some(Err(LoginFailure::Deleted));
    };

    // The epoch of a refresh is the position of the command that stored it. The login's refresh is
    // still on trial beside a working grant, has been dropped, or is the current one.
    if refresh
        .trial()
        .is_some_and(|trial| trial.refresh.epoch.0 == position.0)
    {
        return None;
    }

    if refresh.epoch.0 != position.0 {
        let rejected = refresh
            .rejected()
            .filter(|rejected| rejected.asked == position);
        return Some(Err(match rejected {
            Some(rejected) => LoginFailure::RolledBack {
                cause: rejected.cause.clone(),
            },
            None => LoginFailure::Replaced,
        }));
    }

    let health = refresh.health();
    match health.verdict {
        _ if !refresh.is_logging_in() => Some(Ok(())),
        Verdict::NeedsReauthorization | Verdict::Misconfigured => {
            Some(Err(LoginFailure::Refused {
                cause: health.cause.clone(),
                remedy: error::with_placeholders(&health.remedy),
            }))
        }
        _ => None,
    }
}

/// The error for an invalid token. It is the same for every cause, so that guessing reveals
/// nothing.
pub(super) fn invalid() -> Error {
    let message = "the link is not valid: it has expired, was used already, or is incomplete; ask for a new one";
    error::new(Reason::LinkInvalid, message)
}

pub(crate) fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, Error> {
    let mut bytes = Zeroizing::new([0; N]);
    aws_lc_rs::rand::fill(&mut *bytes).map_err(|_| no_randomness())?;
    Ok(bytes)
}

fn no_randomness() -> Error {
    error::internal("the system provides no random numbers")
}

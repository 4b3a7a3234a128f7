//! Operators' calls, each recorded with its outcome.

use std::sync::Arc;
use std::time::Duration;

use evermint_harness::Grant;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::replay_policy::Kind;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use evermint_proto::v1::{
    AttachProviderRequest, Attachment, ConfigureRefreshRequest, CreateProviderRequest,
    CreateSandboxRequest, DeleteConnectionRequest, DeleteProviderRequest, DeleteRefreshRequest,
    DetachProviderRequest, GetProviderRequest, GetRefreshStatusRequest, RefreshStatus,
    ReplayPolicy, RotateConnectionRequest, RotateCredentialRequest, SetAttachmentRequest,
    UpdateProviderRequest,
};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::error::Error;
use crate::history::{Answer, Call, Event, Issuer, NEMESIS, Place};
use crate::rng::SeededRng;
use crate::users;
use crate::world::{Credential, World};

/// How long an operator waits for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause before a call that has to succeed is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Timeout of status requests by the harness.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The provider setting that holds registers and counters.
pub(crate) const SETTING: &str = "x-n";
/// Metadata key of the gateway's own error reason.
const REASON: &str = "evermint-reason";

/// Outcome of a call.
#[derive(Clone, Debug)]
pub enum Ended {
    /// The call succeeded.
    Ok(Answer),
    /// The call was refused and had no effect.
    Fail(Code),
    /// The outcome is unknown.
    Info,
}

impl Ended {
    /// Whether the call succeeded.
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Ok(_))
    }
}

/// An operator, which makes one call at a time.
pub struct Operator {
    caller: String,
    world: Arc<World>,
    /// Random choices of this operator.
    pub rng: SeededRng,
}

/// How a credential is minted.
pub struct Minting<'a> {
    /// The name of the credential's provider.
    pub provider: &'a str,
    /// The credential.
    pub key: &'a str,
    /// The source of the material.
    pub grant: &'a Grant,
    /// The creator of the grant.
    pub issuer: Issuer,
    /// Whether a used refresh token still works.
    pub replay_safe: bool,
    /// How long before its expiry a token is replaced.
    pub refresh_before: Duration,
}

impl Operator {
    /// Creates an operator with this name.
    pub fn new(world: &Arc<World>, caller: impl Into<String>) -> Self {
        let caller = caller.into();
        Self {
            rng: SeededRng::new(world.settings.seed, &caller),
            world: Arc::clone(world),
            caller,
        }
    }

    /// The world of this operator.
    pub fn world(&self) -> &Arc<World> {
        &self.world
    }

    /// Repeats a call until it succeeds, or is refused because an earlier try succeeded.
    ///
    /// # Errors
    /// If it did not succeed within `bound`.
    pub async fn retry_until_done(
        &mut self,
        what: Call,
        bound: Duration,
        grant: Option<&Minting<'_>>,
    ) -> Result<(), Error> {
        let started = tokio::time::Instant::now();
        loop {
            let ended = self.call(what.clone(), grant).await;
            match ended {
                Ended::Ok(_) | Ended::Fail(Code::AlreadyExists) => return Ok(()),
                _ if started.elapsed() > bound => {
                    return Err(Error::Timeout {
                        condition: format!("{what:?}"),
                        bound,
                        last_seen: format!("{ended:?}"),
                    });
                }
                Ended::Fail(_) | Ended::Info => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Makes a call once, at a running replica. `minting` is for the configuration of a refresh.
    pub async fn call(&mut self, what: Call, minting: Option<&Minting<'_>>) -> Ended {
        let up = self.world.up();
        let Some(place) = self.rng.pick(&up) else {
            sleep(RETRY_DELAY).await;
            return Ended::Fail(Code::Unavailable);
        };
        let call = self.world.recorder.number();
        let note = |event| self.world.recorder.note(event);
        note(Event::Invoke {
            call,
            caller: self.caller.clone(),
            what: what.clone(),
        });
        let sent = timeout(CALL_TIMEOUT, send(&self.world, place, &what, minting)).await;
        match sent {
            Ok(Ok(answer)) => {
                note(Event::Ok {
                    call,
                    replica: place,
                    answer: answer.clone(),
                });
                Ended::Ok(answer)
            }
            Ok(Err(status)) if had_no_effect(&status) => {
                note(Event::Fail {
                    call,
                    why: describe_status(&status),
                });
                Ended::Fail(status.code())
            }
            Ok(Err(status)) => {
                note(Event::Info {
                    call,
                    why: describe_status(&status),
                });
                Ended::Info
            }
            Err(_) => {
                let why = format!("no answer within {CALL_TIMEOUT:?}");
                note(Event::Info { call, why });
                Ended::Info
            }
        }
    }
}

async fn send(
    world: &World,
    place: Place,
    what: &Call,
    minting: Option<&Minting<'_>>,
) -> Result<Answer, Status> {
    let channel = world.channel(place);
    let mut providers = ProvidersClient::new(channel.clone());
    let mut sandboxes = SandboxesClient::new(channel.clone());
    let mut refreshes = RefreshesClient::new(channel.clone());
    let mut connectors = ConnectorsClient::new(channel.clone());
    let position = match what.clone() {
        Call::WriteRegister { register, value } => {
            let request = set(register, value);
            position(providers.update_provider(request).await, |a| a.position)?
        }
        Call::UpdateProvider { provider, n } => {
            position(providers.update_provider(set(provider, n)).await, |a| {
                a.position
            })?
        }
        Call::ReadRegister { register } => {
            let request = GetProviderRequest {
                name: register,
                consistent: true,
                ..GetProviderRequest::default()
            };
            let answer = providers.get_provider(request).await?.into_inner();
            let config = answer.provider.unwrap_or_default().config;
            let value = config.get(SETTING).and_then(|n| n.parse().ok());
            return Ok(Answer::Value {
                value,
                position: answer.position,
            });
        }
        Call::CreateProvider { provider } => {
            let request = CreateProviderRequest {
                name: provider,
                r#type: "generic-oauth2".to_owned(),
                ..CreateProviderRequest::default()
            };
            position(providers.create_provider(request).await, |a| a.position)?
        }
        Call::DeleteProvider { provider } => {
            let request = DeleteProviderRequest {
                name: provider,
                ..DeleteProviderRequest::default()
            };
            position(providers.delete_provider(request).await, |a| a.position)?
        }
        Call::ConfigureRefresh { .. } => {
            let minting = minting.ok_or(Status::internal("the harness passed no grant"))?;
            let request = configure(world, minting);
            position(refreshes.configure_refresh(request).await, |a| a.position)?
        }
        Call::DeleteRefresh { provider, key } => {
            let request = DeleteRefreshRequest {
                provider,
                credential_key: key,
                ..DeleteRefreshRequest::default()
            };
            position(refreshes.delete_refresh(request).await, |a| a.position)?
        }
        Call::Rotate { provider, key } => {
            let request = RotateCredentialRequest {
                provider,
                credential_key: key,
                ..RotateCredentialRequest::default()
            };
            position(refreshes.rotate_credential(request).await, |a| a.position)?
        }
        Call::CreateSandbox { sandbox, providers } => {
            let request = CreateSandboxRequest {
                user: users::sandbox_user(&sandbox),
                name: sandbox,
                providers,
                ..CreateSandboxRequest::default()
            };
            position(sandboxes.create_sandbox(request).await, |a| a.position)?
        }
        Call::Attach { sandbox, provider } => {
            let request = AttachProviderRequest {
                sandbox,
                provider,
                ..AttachProviderRequest::default()
            };
            position(sandboxes.attach_provider(request).await, |a| a.position)?
        }
        Call::Detach { sandbox, provider } => {
            let request = DetachProviderRequest {
                sandbox,
                provider,
                ..DetachProviderRequest::default()
            };
            position(sandboxes.detach_provider(request).await, |a| a.position)?
        }
        Call::Narrow { sandbox, provider } => {
            let narrow = [("scope", "api"), ("by", "grant")];
            let narrow = narrow.map(|(key, value)| (key.into(), value.into())).into();
            let attachment = Some(Attachment {
                provider,
                narrow,
                ..Attachment::default()
            });
            let request = SetAttachmentRequest {
                sandbox,
                attachment,
                ..SetAttachmentRequest::default()
            };
            position(sandboxes.set_attachment(request).await, |a| a.position)?
        }
        Call::Connect { connector, .. } => Box::pin(users::log_in(world, place, connector)).await?,
        Call::RotateConnection { connector } => {
            let user = users::connector_user(&connector);
            let request = RotateConnectionRequest {
                connector,
                user,
                ..RotateConnectionRequest::default()
            };
            position(connectors.rotate_connection(request).await, |a| a.position)?
        }
        Call::Disconnect { connector } => {
            let user = users::connector_user(&connector);
            let request = DeleteConnectionRequest {
                connector,
                user,
                ..DeleteConnectionRequest::default()
            };
            position(connectors.delete_connection(request).await, |a| a.position)?
        }
        Call::RemoveReplica { id } => {
            use evermint_proto::v1::RemoveReplicaRequest;
            use evermint_proto::v1::cluster_client::ClusterClient;
            let request = RemoveReplicaRequest {
                replica: id,
                allow_single_voter: true,
                give_up_grants: true,
            };
            let mut cluster = ClusterClient::new(channel);
            cluster.remove_replica(request).await?;
            0
        }
    };
    Ok(Answer::Written { position })
}

fn position<T>(
    answer: Result<Response<T>, Status>,
    position: impl Fn(&T) -> u64,
) -> Result<u64, Status> {
    answer.map(|answer| position(answer.get_ref()))
}

fn set(provider: String, n: u64) -> UpdateProviderRequest {
    UpdateProviderRequest {
        name: provider,
        config: [(SETTING.to_owned(), n.to_string())].into(),
        ..UpdateProviderRequest::default()
    }
}

fn configure(world: &World, minting: &Minting<'_>) -> ConfigureRefreshRequest {
    let grant = minting.grant;
    let material = [
        ("client_id".to_owned(), grant.client.clone()),
        ("client_auth".to_owned(), "client_secret_basic".to_owned()),
    ];
    let secret_material = [
        ("client_secret".to_owned(), grant.secret.clone()),
        ("refresh_token".to_owned(), grant.refresh_token.clone()),
    ];
    let kind = if minting.replay_safe {
        Kind::Safe
    } else {
        Kind::Strict
    };
    ConfigureRefreshRequest {
        provider: minting.provider.to_owned(),
        credential_key: minting.key.to_owned(),
        strategy: "oauth2-refresh-token".to_owned(),
        token_url: world.issuer_proxies(minting.issuer).token_url(),
        material: material.into(),
        secret_material: secret_material.into(),
        replay: Some(ReplayPolicy {
            kind: kind.into(),
            grace_ms: 0,
        }),
        refresh_before_ms: u64::try_from(minting.refresh_before.as_millis()).ok(),
        ..ConfigureRefreshRequest::default()
    }
}

/// Whether a call with this error certainly had and will have no effect.
fn had_no_effect(status: &Status) -> bool {
    // The gateway's own errors are certain, unless they report an unknown outcome.
    let spoken = status.metadata().contains_key(REASON);
    let unknown = matches!(
        status.code(),
        Code::DeadlineExceeded | Code::Unknown | Code::Internal | Code::Cancelled
    );
    (spoken && !unknown) || was_refused_a_connection(status)
}

/// Whether the connection was refused, so that the call was never sent.
fn was_refused_a_connection(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return io.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        cause = error.source();
    }
    false
}

pub(crate) fn describe_status(status: &Status) -> String {
    let reason = status.metadata().get(REASON);
    let reason = reason
        .and_then(|reason| reason.to_str().ok())
        .unwrap_or("-");
    format!("{:?} ({reason}): {}", status.code(), status.message())
}

/// Calls of the harness itself, which are not recorded.
impl World {
    /// Returns the status of a credential by the leader's newest state; `None` if no replica
    /// answers.
    pub async fn refresh_status(&self, credential: &Credential) -> Option<RefreshStatus> {
        let request = GetRefreshStatusRequest {
            provider: credential.provider.clone(),
            credential_key: credential.key.clone(),
            consistent: true,
            ..GetRefreshStatusRequest::default()
        };
        let ask = |channel| {
            let (mut client, request) = (RefreshesClient::new(channel), request.clone());
            async move { client.get_refresh_status(request).await }
        };
        let answer = self.ask_any_replica(ask).await?;
        answer.refreshes.into_iter().next()
    }

    /// Makes a mint due at once. Returns whether that was acknowledged.
    pub async fn rotate(&self, credential: &Credential) -> bool {
        let request = RotateCredentialRequest {
            provider: credential.provider.clone(),
            credential_key: credential.key.clone(),
            ..RotateCredentialRequest::default()
        };
        let ask = |channel| {
            let (mut client, request) = (RefreshesClient::new(channel), request.clone());
            // The outcome is not recorded, so the checks assume that the call may have counted.
            self.recorder.note(Event::Invoke {
                call: self.recorder.number(),
                caller: NEMESIS.to_owned(),
                what: Call::Rotate {
                    provider: credential.provider.clone(),
                    key: credential.key.clone(),
                },
            });
            async move { client.rotate_credential(request).await }
        };
        self.ask_any_replica(ask).await.is_some()
    }

    /// Writes a value that is never read. Returns whether that was acknowledged.
    pub async fn touch(&self, provider: &str) -> bool {
        let request = UpdateProviderRequest {
            name: provider.to_owned(),
            config: [("x-touched".to_owned(), self.recorder.now().to_string())].into(),
            ..UpdateProviderRequest::default()
        };
        let ask = |channel| {
            let (mut client, request) = (ProvidersClient::new(channel), request.clone());
            async move { client.update_provider(request).await }
        };
        self.ask_any_replica(ask).await.is_some()
    }

    /// Asks every running replica, the leader first, until one answers.
    pub(crate) async fn ask_any_replica<T, Asked>(
        &self,
        ask: impl Fn(Channel) -> Asked,
    ) -> Option<T>
    where
        Asked: Future<Output = Result<Response<T>, Status>>,
    {
        let mut places = self.up();
        let leader = self.leader();
        places.sort_by_key(|place| Some(*place) != leader);
        for place in places {
            if let Ok(Ok(answer)) = timeout(STATUS_TIMEOUT, ask(self.channel(place))).await {
                return Some(answer.into_inner());
            }
        }
        None
    }
}

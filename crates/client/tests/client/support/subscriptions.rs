//! The replica's stream for shared agents. Every secret stands for its one sandbox, and its position is
//! the generation of that sandbox's bundle.

use std::collections::BTreeSet;

use evermint_proto::v1::subscriptions_server::Subscriptions;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use prost::Message as _;
use tonic::Streaming;

use super::*;

const HEARTBEAT: Duration = Duration::from_millis(20);

struct Following {
    login: Arc<String>,
    service: Service,
    requests: Streaming<v1::FollowRequest>,
    subscribed: BTreeSet<u64>,
    new: Vec<u64>,
    sent: Option<v1::Bundle>,
    messages: u32,
}

#[tonic::async_trait]
impl Subscriptions for Service {
    type FollowStream = BoxStream<'static, Result<v1::FollowResponse, Status>>;

    async fn follow(
        &self,
        request: Request<Streaming<v1::FollowRequest>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let login = request.metadata().get("evermint-agent-proof");
        let login = Arc::new(login.unwrap().to_str().unwrap().to_owned());
        let asked = Asked {
            stream: true,
            sandbox: String::new(),
            workspace: String::new(),
            min_generation: 0,
            known_revision: String::new(),
            authorization: format!("Bearer {login}"),
        };
        match self.admit(asked).await {
            Err(refused) if refused.code() != Code::NotFound => return Err(refused),
            _ => self
                .streams
                .send_modify(|all| all.push(Arc::downgrade(&login))),
        }

        let following = Following {
            login,
            service: self.clone(),
            requests: request.into_inner(),
            subscribed: BTreeSet::new(),
            new: Vec::new(),
            sent: None,
            messages: 0,
        };
        let stream = futures::stream::unfold(following, async |mut following| {
            Some((following.next().await?, following))
        });
        Ok(Response::new(stream.boxed()))
    }
}

impl Following {
    async fn next(&mut self) -> Option<Result<v1::FollowResponse, Status>> {
        if self.messages > 0
            && let Ok(request) = timeout(HEARTBEAT, self.requests.message()).await
        {
            let request = request.ok()??;
            assert!(
                request.subscribe.len() <= 1_000
                    && request.subscribe.iter().all(|s| s.secret.len() <= 256)
            );
            self.new.extend(request.subscribe.iter().map(|s| s.id));
            self.subscribed.extend(&self.new);
            self.subscribed
                .retain(|id| !request.unsubscribe.contains(id));
        }

        let mut states = self.service.state.clone();
        let is_first = self.messages == 0;
        let state = states.wait_for(|s| s.mood != Mood::Hung && (is_first || s.mood != Mood::Mute));
        let state = state.await.ok()?.clone();
        match state.mood {
            Mood::CutsStreams if self.messages >= 2 => return None,
            Mood::Refuses(code, reason) => return Some(Err(spoken(code, reason))),
            Mood::Ended(login) if login == *self.login => {
                return Some(Err(spoken(Code::Unauthenticated, "token-expired")));
            }
            _ => self.messages += 1,
        }
        Some(Ok(self.pass(state)))
    }

    fn pass(&mut self, state: State) -> v1::FollowResponse {
        let position = state
            .bundle
            .as_ref()
            .map_or(1_000, |bundle| bundle.generation);
        let mut message = v1::FollowResponse {
            commit: Some(v1::Commit {
                position,
                staleness_ms: state.staleness_ms,
                server_time_ms: self.service.clock.now(),
                no_leader: state.no_leader,
                replica: state.member.0,
                replicas: state.member.1,
                unused_parts: Vec::new(),
            }),
            ..v1::FollowResponse::default()
        };

        let new = std::mem::take(&mut self.new);
        if state.bundle.is_none() {
            let ended = std::mem::take(&mut self.subscribed).into_iter();
            message
                .ended
                .extend(ended.map(|subscription| v1::EndedSubscription {
                    subscription,
                    reason: "token-unknown".to_owned(),
                    message: "it was deleted".to_owned(),
                    position,
                }));
        } else if !self.subscribed.is_empty() {
            message
                .heads
                .extend(new.into_iter().map(|subscription| v1::BundleHead {
                    subscription,
                    own: Vec::new().into(),
                    parts: vec![1],
                }));
            if std::mem::replace(&mut self.sent, state.bundle.clone()) != state.bundle {
                let part = v1::BundlePart {
                    content: state.bundle.clone(),
                    hashed: state.bundle,
                    ..v1::BundlePart::default()
                };
                message.parts.insert(1, part.encode_to_vec().into());
            }
        }
        message
    }
}

//! The stream of a shared agent in virtual time.

use evermint_seal::sandbox_secret;
use futures::stream::BoxStream;

use super::*;

type Responses = BoxStream<'static, Result<v1::FollowResponse, Error>>;

impl Bench {
    /// Opens a stream with these sandboxes, whose numbers are also their subscriptions.
    async fn follow(&self, sandboxes: impl IntoIterator<Item = SandboxId>) -> Responses {
        let state = self.cluster.state();
        let subscription = |id: SandboxId| {
            let salt = state.meta.secret_salt;
            let secret = sandbox_secret::derive(
                self.cluster.keyring(),
                salt,
                id,
                state.sandboxes[&id].token_epoch,
            );
            v1::Subscription {
                id: id.0 as u64,
                secret: secret.unwrap().expose().to_vec().into(),
            }
        };
        let request = v1::FollowRequest {
            subscribe: sandboxes.into_iter().map(subscription).collect(),
            unsubscribe: Vec::new(),
        };
        let requests = futures::stream::iter([Ok(request)]).boxed();
        let operations = &self.services.operations;
        let responses = operations
            .follow(Caller::Anyone, requests, Box::new(|_| ()))
            .await;
        responses
            .unwrap()
            .take_until(tokio::time::sleep(HOUR))
            .boxed()
    }
}

/// The next version of the provider's part.
async fn next_part(responses: &mut Responses) -> v1::Bundle {
    loop {
        for part in responses.next().await.unwrap().unwrap().parts.into_values() {
            let content = v1::BundlePart::decode(part).unwrap().content.unwrap();
            if !content.credentials.is_empty() {
                return content;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_part_is_sent_again_when_its_token_expires() {
    let bench = Bench::new();
    bench.mint("t1", Duration::from_mins(1));
    let minted = Instant::now();
    let mut responses = bench.follow([SANDBOX]).await;

    assert_eq!(
        value(&next_part(&mut responses).await, "TOKEN").as_deref(),
        Ok("t1")
    );
    assert_eq!(
        value(&next_part(&mut responses).await, "TOKEN"),
        Err(Verdict::Expired)
    );
    assert_eq!(minted.elapsed().as_secs(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_overtakes_a_long_pass_and_freshness_does_not() {
    let bench = Bench::new();
    bench.cluster.stop_checking();
    let ids = (1_000..2_000).map(SandboxId);
    for id in ids.clone() {
        bench.apply(Command::CreateSandbox(CreateSandbox::new(
            id,
            Name::new(format!("s{}", id.0)).unwrap(),
        )));
    }
    let mut responses = bench.follow(ids).await;
    while responses.next().await.unwrap().unwrap().heads.is_empty() {}

    let deleted_at = bench.apply(Command::DeleteSandbox(DeleteSandbox {
        id: SandboxId(1_999),
    }));
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut ended = Vec::new();
    let commit = loop {
        let message = responses.next().await.unwrap().unwrap();
        assert!(message.heads.iter().all(|head| head.subscription != 1_999));
        ended.extend(
            message
                .ended
                .iter()
                .map(|ended| (ended.subscription, ended.position)),
        );
        if let Some(commit) = message.commit {
            break commit;
        }
    };

    assert_eq!(ended, [(1_999, deleted_at.0)]);
    assert!(
        commit.position < deleted_at.0 && commit.staleness_ms >= 5_000,
        "{commit:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_not_read_queues_one_message_and_ends() {
    let bench = Bench::new();
    let responses = bench.follow([SANDBOX]).await;
    let metrics = &bench.services.operations.ports.metrics;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(
        (metrics.watch_streams.get(), metrics.subscriptions.get()),
        (1, 1)
    );

    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(
        (metrics.watch_streams.get(), metrics.subscriptions.get()),
        (0, 0)
    );
    let all: Vec<_> = responses.map(|message| message.is_ok()).collect().await;
    assert_eq!(all, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_reports_its_staleness_and_ends_at_the_limit() {
    let bench = Bench::new();
    let mut responses = bench.follow([SANDBOX]).await;
    next_part(&mut responses).await;

    bench.cluster.cut_off();
    let mut staleness_ms = 0;
    let end = loop {
        match responses.next().await.unwrap() {
            Ok(message) => staleness_ms = message.commit.unwrap().staleness_ms,
            Err(end) => break end,
        }
    };
    assert_eq!((end.code(), staleness_ms / 10_000), (Code::Unavailable, 30));
}

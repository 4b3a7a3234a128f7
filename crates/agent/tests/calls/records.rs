//! The record of calls, as the agent passes it on.

use evermint_agent::{Config, Unbound};
use evermint_mocks::{Api, Gateway, Running, bundle, route, token, within};
use evermint_proto::v1;
use tokio::sync::mpsc;

use super::wire::{Link, World, full, live, response, text};

fn logging() -> (Config, mpsc::Receiver<Vec<v1::Call>>) {
    let (log, batches) = mpsc::channel(1_000);
    let config = Config {
        call_logs: vec![log],
        ..Config::default()
    };
    (config, batches)
}

async fn next(batches: &mut mpsc::Receiver<Vec<v1::Call>>) -> v1::Call {
    let [call] = within("a record", batches.recv())
        .await
        .unwrap()
        .try_into()
        .unwrap();
    call
}

#[tokio::test]
async fn a_proxied_call_is_recorded_without_its_query_and_its_token() {
    let (mut config, mut batches) = logging();
    config.unbound = Unbound::Refuse;
    let world = World::start(config, |_| async { response(201, &[], full("made")) }).await;
    let placeholder = world.placeholder("API_TOKEN");
    let path = format!("/bot{placeholder}/send");
    let request = world.request("PUT", &format!("{path}?sig=private"));
    let answer = world.send(Link::Http2, request.body(full("private")).unwrap());
    text(answer.await.into_body()).await;
    let call = next(&mut batches).await;
    let expected = v1::Call {
        time_ms: call.time_ms,
        duration_ms: call.duration_ms,
        provider: "test".to_owned(),
        generation: 1,
        method: "PUT".to_owned(),
        host: format!("localhost:{}", world.api.port()),
        path,
        status: 201,
        ..v1::Call::default()
    };
    assert_eq!(call, expected);
    assert!(!format!("{call:?}").contains(&live(1)));

    let proxy = reqwest::Proxy::all(world.running.url("")).unwrap();
    let client = reqwest::Client::builder().proxy(proxy).build().unwrap();
    let other = format!("http://127.0.0.1:{}/hooks/private", world.api.port());
    client.get(other).send().await.unwrap();
    let call = next(&mut batches).await;
    assert_eq!(
        (call.status, &*call.reason, &*call.path),
        (403, "unbound", "")
    );
}

#[tokio::test]
async fn the_token_counts_of_whole_and_streamed_answers_reach_the_cluster() {
    let (gateway, api) = (Gateway::start().await, Api::start().await);
    api.accept(&["live-secret"]);
    let routed = route(
        "inference.local",
        &api.url(),
        token("KEY", "live-secret", 4, None),
    );
    gateway.serve(bundle(1, vec![routed], Vec::new()));
    let (config, mut batches) = logging();
    let running = Running::start(&gateway, config).await;
    let mut sum = v1::TokenUsage::default();
    for (path, body) in [
        ("/v1/chat/completions", "{}"),
        ("/v1/messages", r#"{"stream":true}"#),
    ] {
        let call = reqwest::Client::new().post(running.url(path)).body(body);
        let answer = call.send().await.unwrap().text().await.unwrap();
        let call = next(&mut batches).await;
        assert_eq!((&*call.path, call.generation, call.status), (path, 4, 200));
        let usage = call.usage.unwrap();
        let (_, last) = answer
            .rsplit_once(r#""output_tokens":"#)
            .unwrap_or(("", "1}"));
        assert!(
            last.starts_with(&usage.output_tokens.to_string()),
            "{usage:?} {answer}"
        );
        assert_eq!(usage.input_tokens, 1);
        sum.add(&usage);
    }
    running.agent.shutdown(evermint_mocks::BOUND).await;
    let report = gateway.last_calls().unwrap();
    assert_eq!((report.count, report.totals[0].usage), (2, Some(sum)));
}

#[tokio::test]
async fn a_call_has_its_model_and_its_user_and_the_totals_show_missing_usage() {
    let (config, mut batches) = logging();
    let world = World::start(config, async |request: http::Request<_>| {
        let (status, body) = match request.uri().query() {
            Some("counted") => (200, r#"{"model":"m-1","usage":{"prompt_tokens":3}}"#),
            Some("refused") => (400, "{}"),
            _ => (200, "data: {\"model\":\"m-1\"}\n\ndata: [DONE]\n\n"),
        };
        response(status, &[], full(body))
    })
    .await;
    let user = "alice".to_owned();
    world
        .serve(v1::Bundle {
            user,
            ..world.bundle(2)
        })
        .await;

    for (path, model, is_incomplete) in [
        ("/v1/chat/completions?counted", "m-1", false),
        ("/v1/chat/completions", "m-1", true),
        ("/v1/chat/completions?refused", "", false),
        ("/v1/messages/count_tokens", "", false),
    ] {
        let request = world.request("POST", path).body(full("{}")).unwrap();
        text(world.send(Link::Http2, request).await.into_body()).await;

        let call = next(&mut batches).await;
        assert_eq!(
            (&*call.model, &*call.user, call.usage_incomplete),
            (model, "alice", is_incomplete),
            "{path}"
        );
    }

    world.running.agent.shutdown(evermint_mocks::BOUND).await;
    let totals = &world.gateway.last_calls().unwrap().totals[0];
    assert_eq!((totals.calls, totals.usage_incomplete), (4, 1));
}

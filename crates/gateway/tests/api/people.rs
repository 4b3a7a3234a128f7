//! People: their tokens, the end of their access, and who may call meanwhile.

use std::time::Duration;

use evermint_core::audit::{AuditDigest, Origin};
use evermint_core::command::{Command, Refusal, RegisterReplica, RemovePerson, UpdatePerson};
use evermint_core::id::{InstallationId, ReplicaId};
use evermint_core::port::Proposer as _;
use evermint_core::secret::Secret;
use evermint_gateway::{AdminToken, Config, REASON, ReadLimits};
use evermint_proto::v1;
use evermint_proto::v1::people_client::PeopleClient;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::access::guarded;
use crate::calls::{by, sandbox_token};
use crate::clients::http;
use crate::harness::{Harness, config, credentials};

const ADMIN: &str = "the-operator";
const DAY: Duration = Duration::from_secs(86_400);

/// Shorter than a heartbeat of a watch.
const PROMPTLY: Duration = Duration::from_secs(12);

fn people(harness: &Harness) -> PeopleClient<Channel> {
    PeopleClient::new(harness.channel.clone())
}

pub(crate) fn new_person(name: &str, role: &str) -> v1::AddPersonRequest {
    v1::AddPersonRequest {
        name: name.to_owned(),
        roles: vec![role.to_owned()],
        ttl_ms: 0,
    }
}

/// Adds a person with the admin token, and returns their token.
pub(crate) async fn add(harness: &Harness, name: &str, role: &str) -> String {
    let request = by(ADMIN, new_person(name, role));
    let added = people(harness).add_person(request).await;
    added.unwrap().into_inner().token
}

async fn update(
    harness: &Harness,
    (admin, name): (&str, &str),
    change: impl FnOnce(&mut v1::UpdatePersonRequest),
) -> v1::UpdatePersonResponse {
    let mut request = v1::UpdatePersonRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    change(&mut request);
    let updated = people(harness).update_person(by(admin, request)).await;
    updated.unwrap().into_inner()
}

async fn remove(harness: &Harness, name: &str) -> Result<v1::RemovePersonResponse, Status> {
    let name = name.to_owned();
    let request = by(
        ADMIN,
        v1::RemovePersonRequest {
            name,
            keep: Vec::new(),
            suspend: false,
        },
    );
    Ok(people(harness).remove_person(request).await?.into_inner())
}

async fn whoami(harness: &Harness, token: &str) -> Result<v1::GetCallerResponse, Status> {
    let request = by(token, v1::GetCallerRequest {});
    Ok(harness.cluster().get_caller(request).await?.into_inner())
}

async fn watch(
    harness: &Harness,
    token: &str,
) -> Result<Streaming<v1::WatchBundleResponse>, Status> {
    let request = v1::WatchBundleRequest {
        sandbox: "box".to_owned(),
        ..Default::default()
    };
    let mut watch = harness
        .bundles()
        .watch_bundle(by(token, request))
        .await?
        .into_inner();
    watch.message().await?.unwrap();
    Ok(watch)
}

async fn end_of(mut watch: Streaming<v1::WatchBundleResponse>) -> Status {
    let next = tokio::time::timeout(PROMPTLY, watch.message()).await;
    next.expect("the watch ends").unwrap_err()
}

fn reason(status: &Status) -> &str {
    status.metadata().get(REASON).unwrap().to_str().unwrap()
}

#[tokio::test]
async fn a_token_works_over_grpc_json_and_http_until_its_person_is_removed() {
    let (harness, _) = guarded().await;
    let body = json!({"name": "alice", "roles": ["editor@default"]}).to_string();
    let request = http(&harness, Method::POST, "/v1/people")
        .bearer_auth(ADMIN)
        .header("content-type", "application/json")
        .header("idempotency-key", "first");
    let added = request
        .body(body)
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    let added: Value = serde_json::from_str(&added).unwrap();
    let token = added["token"].as_str().unwrap();

    let provider = v1::CreateProviderRequest {
        name: "crm".to_owned(),
        r#type: "generic".to_owned(),
        credentials: credentials(&[("KEY", "value")]),
        ..Default::default()
    };
    harness
        .providers()
        .create_provider(by(token, provider))
        .await
        .unwrap();
    let statuses = async || {
        let mut statuses = Vec::new();
        for path in ["/v1/providers", "/v1/token/crm"] {
            let request = http(&harness, Method::GET, path).bearer_auth(token);
            statuses.push(request.send().await.unwrap().status());
        }
        statuses
    };
    assert_eq!(statuses().await, [StatusCode::OK; 2]);
    assert_eq!(whoami(&harness, token).await.unwrap().name, "person:alice");

    // Backups consist of these records.
    let state = harness.cluster.committed();
    let random = token.strip_prefix("evermint-person-").unwrap();
    for (key, bytes) in state.records() {
        assert!(!String::from_utf8_lossy(&bytes).contains(random), "{key:?}");
    }
    assert!(!format!("{:?}", harness.cluster.log()).contains(random));
    let mut records = state.audit.values().map(|record| record.fields());
    let created = records.find(|fields| fields.get("object").is_some_and(|o| o == "default/crm"));
    assert_eq!(created.unwrap()["who"], "person:alice");

    assert!(remove(&harness, "alice").await.unwrap().removed);
    assert_eq!(statuses().await, [StatusCode::UNAUTHORIZED; 2]);

    // A new person of the same name does not bring the token back.
    add(&harness, "alice", "editor@default").await;
    let refused = whoami(&harness, token).await.unwrap_err();
    assert_eq!(reason(&refused), "token-revoked");
    assert!(!format!("{refused:?}").contains(random));
}

#[tokio::test]
async fn open_streams_end_with_a_removal_a_new_token_and_new_roles() {
    let (harness, _) = guarded().await;
    sandbox_token(&harness, ADMIN, "box").await;
    let mut tokens = Vec::new();
    let mut watches = Vec::new();
    for name in ["removed", "rotated", "demoted"] {
        let token = add(&harness, name, "editor@default").await;
        watches.push(watch(&harness, &token).await.unwrap());
        tokens.push(token);
    }

    remove(&harness, "removed").await.unwrap();
    let rotated = update(&harness, (ADMIN, "rotated"), |change| {
        change.rotate_token = true
    })
    .await;
    update(&harness, (ADMIN, "demoted"), |change| {
        change.roles = vec!["reader@*".to_owned()]
    })
    .await;

    let expected = [
        ("token-revoked", "token-revoked"),
        ("token-revoked", "token-revoked"),
        ("token-expired", "role-missing"),
    ];
    for ((open, token), expected) in watches.into_iter().zip(&tokens).zip(expected) {
        let (end, again) = (
            end_of(open).await,
            watch(&harness, token).await.unwrap_err(),
        );
        assert_eq!((reason(&end), reason(&again)), expected);
    }
    watch(&harness, &rotated.token).await.unwrap();
}

#[tokio::test]
async fn a_token_expires_after_ninety_days_and_the_error_names_the_remedy() {
    let (harness, _) = guarded().await;
    let token = add(&harness, "alice", "reader@*").await;
    harness.cluster.push_clock(89 * DAY);
    whoami(&harness, &token).await.unwrap();

    // A new token does not extend the access.
    let token = update(&harness, (ADMIN, "alice"), |change| {
        change.rotate_token = true
    })
    .await
    .token;
    harness.cluster.push_clock(DAY);
    let refused = whoami(&harness, &token).await.unwrap_err();
    assert_eq!(
        (reason(&refused), refused.message()),
        (
            "token-expired",
            "the token of alice has expired; an admin can extend it with `evermint person update alice --ttl 90d`"
        )
    );

    update(&harness, (ADMIN, "alice"), |change| {
        change.ttl_ms = 3_600_000
    })
    .await;
    whoami(&harness, &token).await.unwrap();
}

#[tokio::test]
async fn nobody_is_added_without_authentication() {
    let open = Harness::start().await;
    let request = by(ADMIN, new_person("alice", "admin"));
    let refused = people(&open).add_person(request).await.unwrap_err();
    assert_eq!(reason(&refused), "failed-precondition");
    assert!(open.cluster.committed().people.is_empty());
}

#[tokio::test]
async fn a_wrong_role_lifetime_or_name_is_refused() {
    let (harness, _) = guarded().await;
    let token = add(&harness, "alice", "admin").await;
    let valid = || new_person("bob", "reader@*");
    for request in [
        new_person("bob", "editor"),
        new_person("bob", "admin@team"),
        new_person("b b", "admin"),
        new_person(&token, "admin"),
        v1::AddPersonRequest {
            roles: Vec::new(),
            ..valid()
        },
        v1::AddPersonRequest {
            ttl_ms: u64::MAX,
            ..valid()
        },
    ] {
        let refused = people(&harness)
            .add_person(by(ADMIN, request))
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(!refused.message().contains(&token));
    }
}

/// A replica that waits as long as a busy machine may need.
async fn start_patient(max_staleness: Duration) -> Harness {
    Harness::with(Config {
        admin: Some(AdminToken::new(&Secret::from(ADMIN))),
        limits: ReadLimits {
            catch_up: Duration::from_secs(60),
            max_staleness,
            ..ReadLimits::default()
        },
        ..config()
    })
    .await
}

#[tokio::test]
async fn a_replica_catches_up_before_it_refuses_a_token() {
    let harness = start_patient(DAY).await;
    let token = add(&harness, "alice", "reader@*").await;
    let addition = harness.cluster.log().pop().unwrap();
    let name = "alice".parse().unwrap();
    harness
        .cluster
        .apply(Command::RemovePerson(RemovePerson { name }));

    harness.cluster.hold();
    harness.cluster.apply(addition).outcome.unwrap();
    let (caller, ()) = tokio::join!(whoami(&harness, &token), async {
        harness.cluster.until_calls_wait(1).await;
        harness.cluster.release();
    });
    assert_eq!(caller.unwrap().name, "person:alice");
}

#[tokio::test]
async fn a_replica_that_is_cut_off_accepts_people_only_within_its_max_staleness() {
    for (max_staleness, expected) in [(DAY, None), (Duration::from_secs(1), Some("cut-off"))] {
        let harness = start_patient(max_staleness).await;
        let token = add(&harness, "alice", "reader@*").await;
        harness.cluster.cut_off();
        tokio::time::sleep(Duration::from_secs(2)).await;

        let refused = whoami(&harness, &token).await.err();
        assert_eq!(refused.as_ref().map(reason), expected);
        whoami(&harness, ADMIN).await.unwrap();
    }
}

#[tokio::test]
async fn a_removal_names_silent_replicas_and_can_be_repeated_but_not_misspelled() {
    let (harness, _) = guarded().await;
    let register = Command::RegisterReplica(RegisterReplica {
        installation: InstallationId(2),
        peer_address: "127.0.0.2:1".to_owned(),
        api_address: String::new(),
    });
    harness.cluster.apply(register).outcome.unwrap();
    add(&harness, "alice", "reader@*").await;

    assert_eq!(
        remove(&harness, "alcie").await.unwrap_err().code(),
        Code::NotFound
    );
    let first = remove(&harness, "alice").await.unwrap();
    assert_eq!((first.removed, &*first.pending_replicas), (true, &[2][..]));
    let second = remove(&harness, "alice").await.unwrap();
    assert_eq!(
        second,
        v1::RemovePersonResponse {
            removed: false,
            ..first
        }
    );
}

#[tokio::test]
async fn a_replica_that_is_cut_off_gives_people_no_secret() {
    let harness = start_patient(DAY).await;
    let token = add(&harness, "alice", "editor@default").await;
    let own = sandbox_token(&harness, &token, "box").await;
    harness.cluster.cut_off();

    let refused = watch(&harness, &token).await.unwrap_err();
    assert_eq!(reason(&refused), "no-leader");
    let read = http(&harness, Method::GET, "/v1/token/crm").bearer_auth(&token);
    assert_eq!(
        read.send().await.unwrap().status(),
        StatusCode::SERVICE_UNAVAILABLE
    );
    watch(&harness, &own).await.unwrap();
}

#[tokio::test]
async fn a_lagging_replica_does_not_accept_an_admins_replaced_token() {
    let harness = start_patient(DAY).await;
    let leaked = add(&harness, "al", "admin").await;

    harness.cluster.hold();
    let replace = Command::UpdatePerson(UpdatePerson {
        name: "al".parse().unwrap(),
        roles: None,
        token: Some(AuditDigest([1; 32])),
        expires_at: None,
        resume: false,
    });
    harness.cluster.apply(replace).outcome.unwrap();

    let mut client = people(&harness);
    let theft = client.add_person(by(&leaked, new_person("thief", "admin")));
    let (theft, ()) = tokio::join!(theft, async {
        harness.cluster.until_calls_wait(1).await;
        harness.cluster.release();
    });
    assert_eq!(theft.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(harness.cluster.committed().people.len(), 1);
}

#[tokio::test]
async fn a_command_that_was_authorized_before_a_new_token_gives_no_access() {
    let (harness, _) = guarded().await;
    add(&harness, "al", "admin").await;
    let before = harness
        .cluster
        .committed()
        .people
        .values()
        .next()
        .unwrap()
        .changed_at;
    update(&harness, (ADMIN, "al"), |change| change.rotate_token = true).await;

    let origin = Origin {
        who: "person:al".to_owned(),
        from: String::new(),
        replica: ReplicaId(1),
        name: String::new(),
        login: before,
    };
    let takeover = Command::UpdatePerson(UpdatePerson {
        name: "al".parse().unwrap(),
        roles: None,
        token: Some(AuditDigest([1; 32])),
        expires_at: None,
        resume: false,
    });
    let answer = harness.cluster.propose_for(Some(origin), takeover).await;
    assert_eq!(answer.unwrap().outcome, Err(Refusal::NoLongerAdmin));
}

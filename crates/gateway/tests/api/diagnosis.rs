//! The list of all refreshes, and reads of a caller's own writes on a replica that is behind.

use std::collections::BTreeSet;
use std::time::Duration;

use evermint_core::command::{Command, CreateSandbox};
use evermint_core::id::SandboxId;
use evermint_proto::metadata::{CATCH_UP, MIN_POSITION, POSITION};
use evermint_proto::v1;
use tonic::{Code, Request, Status};

use crate::harness::{Harness, client_credentials};

#[tokio::test]
async fn pages_contain_each_refresh_of_the_workspace_once() {
    let harness = Harness::start().await;
    for n in 0..7 {
        let name = format!("p{n}");
        harness.provider(&name, "STATIC", "value").await;
        harness.refresh(&name, "A").await;
        harness.refresh(&name, "B").await;
    }
    let other = v1::CreateProviderRequest {
        workspace: "other".to_owned(),
        name: "theirs".to_owned(),
        r#type: "generic".to_owned(),
        ..Default::default()
    };
    harness.providers().create_provider(other).await.unwrap();
    let other = v1::ConfigureRefreshRequest {
        workspace: "other".to_owned(),
        ..client_credentials("theirs", "A")
    };
    harness.refreshes().configure_refresh(other).await.unwrap();

    for (all_workspaces, problems, count) in
        [(false, false, 14), (true, false, 15), (true, true, 0)]
    {
        let mut request = v1::ListRefreshesRequest {
            all_workspaces,
            problems,
            page_size: 2,
            ..Default::default()
        };
        let mut names = Vec::new();
        loop {
            let page = harness.refreshes().list_refreshes(request.clone()).await;
            let page = page.unwrap().into_inner();
            names.extend(
                page.refreshes
                    .into_iter()
                    .map(|r| (r.provider, r.credential_key)),
            );
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        assert_eq!(
            (names.len(), BTreeSet::from_iter(&names).len()),
            (count, count)
        );
    }
}

/// Creates a sandbox as another replica would. This replica does not hear of it until it is
/// released.
fn write_elsewhere(harness: &Harness) -> u64 {
    harness.cluster.hold();
    harness
        .cluster
        .apply(Command::CreateSandbox(CreateSandbox::new(
            SandboxId(1),
            "box".parse().unwrap(),
        )));
    harness.cluster.committed().meta.position.0
}

/// The number of sandboxes, and the position that the answer reports.
async fn list(harness: &Harness, key: &'static str, value: u64) -> Result<(usize, u64), Status> {
    let mut request = Request::new(v1::ListSandboxesRequest::default());
    request.metadata_mut().insert(key, value.into());
    let answer = harness.sandboxes().list_sandboxes(request).await?;
    let position = answer.metadata().get(POSITION).unwrap().to_str().unwrap();
    Ok((answer.get_ref().sandboxes.len(), position.parse().unwrap()))
}

#[tokio::test]
async fn a_replica_below_the_minimum_position_refuses_instead_of_answering_from_the_past() {
    let harness = Harness::start().await;
    let position = write_elsewhere(&harness);
    let refused = list(&harness, MIN_POSITION, position).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    // Without a minimum, the operator of a replica that cannot catch up still gets its state.
    assert_eq!(list(&harness, CATCH_UP, 1).await.unwrap().0, 0);
    harness.cluster.release();
    assert_eq!(
        list(&harness, MIN_POSITION, position).await.unwrap(),
        (1, position)
    );
}

#[tokio::test]
async fn a_read_waits_for_a_write_that_another_replica_has_just_answered() {
    let mut config = crate::harness::config();
    config.limits.catch_up = Duration::from_secs(60);
    let harness = Harness::with(config).await;
    write_elsewhere(&harness);
    let get = v1::GetSandboxRequest {
        name: "box".to_owned(),
        ..Default::default()
    };
    let mut sandboxes = harness.sandboxes();
    let release = async {
        harness.cluster.until_calls_wait(2).await;
        harness.cluster.release();
    };
    let (listed, got, ()) = tokio::join!(
        list(&harness, CATCH_UP, 1),
        sandboxes.get_sandbox(get),
        release
    );
    assert_eq!(listed.unwrap().0, 1);
    got.unwrap();
}

//! How a request for a user's token speeds up a mint that is waiting, and which grants a disconnect
//! revokes.

use super::*;

fn connection(w: &World) -> Arc<Credential> {
    w.harness
        .cluster
        .state()
        .connection_credentials()
        .next()
        .unwrap()
        .clone()
}

/// A user whose second mint has lost its response.
async fn with_lost_answer() -> World {
    let w = World::start().await;
    done(w.connect("ann", "good").await);
    let lost = Failure {
        class: FailureClass::Unclear,
        cause: "502".to_owned(),
        remedy: String::new(),
        kind: Default::default(),
        retry_after_ms: None,
    };
    w.harness.cluster.fail(&connection(&w).id, lost);
    w
}

#[tokio::test]
async fn a_report_brings_the_retry_of_a_lost_answer_forward() {
    let w = with_lost_answer().await;

    // The retry is put off while the access token works, until the app reports that an API has
    // refused generation 1.
    assert!(connection(&w).doubt().unwrap().waits());
    w.token("ann&refused=1").await;
    assert!(connection(&w).doubt().is_none_or(|doubt| !doubt.waits()));
}

#[tokio::test]
async fn an_agents_report_brings_that_retry_forward_too() {
    let w = with_lost_answer().await;
    let sandbox_token = w.sandbox("task", "ann").await;
    assert!(connection(&w).doubt().unwrap().waits());

    let report = v1::ReportTokenRequest {
        provider: "calendar".to_owned(),
        credential_key: connection(&w).id.key.to_string(),
        generation: 1,
        ..Default::default()
    };
    let mut bundles = w.harness.bundles();
    bundles
        .report_token(by(&sandbox_token, report))
        .await
        .unwrap();
    assert!(connection(&w).doubt().is_none_or(|doubt| !doubt.waits()));
}

#[tokio::test]
async fn a_reader_marks_an_overdue_keep_alive_as_needed() {
    let mut w = World::start().await;
    w.issuer = Issuer::of_logins(&w.harness);
    done(w.import(&["ann"]).await);

    // After six idle days, the next mint is a keep-alive, with the lowest priority. A reader makes
    // it an ordinary mint. Once that is done, the next one is a keep-alive again.
    w.pass(HOUR * 24 * 6);
    assert!(connection(&w).is_keep_alive());
    let mut changes = w.harness.cluster.changes();
    let mint = async {
        while connection(&w).is_keep_alive() {
            changes.next().await;
        }
        w.harness.cluster.mint(&connection(&w).id, "live-1", HOUR);
    };
    assert_eq!(tokio::join!(w.token("ann"), mint).0, "live-1");
    assert!(connection(&w).is_keep_alive());
}

#[tokio::test]
async fn a_grant_that_two_connectors_share_is_revoked_with_the_last_one() {
    // Google has one grant for all clients of a project, whose number begins their IDs.
    let google = |name| v1::CreateConnectorRequest {
        r#type: "google-workspace".to_owned(),
        config: strings(&[(
            "client_id",
            &format!("42-{name}.apps.googleusercontent.com"),
        )]),
        refresh: None,
        ..request(name)
    };
    let w = World::with(google("calendar"), config()).await;
    add_app(&w.harness, google("drive")).await;
    done(w.import(&["ann", "bob"]).await);
    let grants = json!({"grants": [{"user": "ann", "refresh_token": "rt-drive"}]});
    done(
        w.admin(
            Method::POST,
            "/v1/connectors/drive/connections:import",
            grants,
        )
        .await,
    );
    for (path, is_revoking, names_drive) in [
        ("calendar/connections/ann", false, true),
        ("drive/connections/ann", true, false),
        ("calendar/connections/bob?keep_grant=true", false, false),
    ] {
        let said = done(
            w.admin(
                Method::DELETE,
                &format!("/v1/connectors/{path}"),
                Value::Null,
            )
            .await,
        );
        assert_eq!(
            (
                said["revoking"] == true,
                said["cause"].to_string().contains("drive")
            ),
            (is_revoking, names_drive),
            "{said}"
        );
    }
}

//! The programs' grants at the strict issuer, and their users, who log in again when one is lost.

use std::time::Duration;

use evermint_harness::Grant;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use evermint_proto::v1::{self, Verdict};
use tokio::time::sleep;

use super::command_line::CommandLine;
use crate::history::{Event, Source};
use crate::world::World;

/// The name of the provider or connector in each workspace.
const PROVIDER: &str = "api";
/// The user of [`Source::Connection`].
pub(super) const USER: &str = "user";

/// Half of a token's lifetime. As in production, this leaves time for a ticket to expire, for the
/// wait after a doubt, and for a failover.
const REFRESH_BEFORE_MS: u64 = 22_000;
/// How often the status of a grant is read.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the provider or the connection of a source that has tokens.
pub(super) async fn register(
    world: &World,
    cli: &CommandLine,
    source: Source,
) -> Result<(), String> {
    let grant = authorize(world, source).await;
    if source == Source::Connection {
        create_connector(world, &grant).await?;
        return connect(world, cli, &grant).await;
    }

    let mut create = format!(
        "provider create {PROVIDER} --type generic-oauth2 --credential-key {} --token-url {} \
         --config client_id={} --credential client_secret={}",
        source.key(),
        world.strict_proxies.token_url(),
        grant.client,
        grant.secret
    );
    if source == Source::Token {
        return cli.run(source, 0, &create).await;
    }

    create += &format!(" --credential refresh_token={}", grant.refresh_token);
    cli.run(source, 0, &create).await?;
    let timing = format!(
        "provider refresh configure {PROVIDER} --credential-key {} \
         --refresh-before {REFRESH_BEFORE_MS}ms",
        source.key()
    );
    cli.run(source, 0, &timing).await
}

/// Records the doubts of a single-use grant and replaces it when it is lost, until the future is
/// dropped.
pub(super) async fn replace_lost_grants(world: &World, cli: &CommandLine, source: Source) {
    loop {
        sleep(STATUS_INTERVAL).await;
        match verdict(world, source).await {
            Some(Verdict::InDoubt) => world.recorder.note(Event::ProgramDoubt { source }),
            Some(Verdict::NeedsReauthorization) => {
                while log_in_again(world, cli, source).await.is_err() {
                    sleep(STATUS_INTERVAL).await;
                }
                world.recorder.note(Event::ProgramLogin { source });
            }
            _ => {}
        }
    }
}

/// Asks for a mint of a provider's own token, and gives it a moment.
pub(crate) async fn rotate(world: &World, source: Source) {
    let rotate = |channel| async move {
        let request = v1::RotateCredentialRequest {
            workspace: source.name().to_owned(),
            provider: PROVIDER.to_owned(),
            credential_key: source.key(),
            ..Default::default()
        };
        RefreshesClient::new(channel)
            .rotate_credential(request)
            .await
    };
    world.ask_any_replica(rotate).await;
    sleep(STATUS_INTERVAL).await;
}

async fn authorize(world: &World, source: Source) -> Grant {
    let grant = world.strict.grant(source.name()).await;
    world.plant(&grant);
    grant
}

async fn log_in_again(world: &World, cli: &CommandLine, source: Source) -> Result<(), String> {
    let grant = authorize(world, source).await;
    if source == Source::Connection {
        // The strict issuer has no login page, and an import skips a user who has a connection.
        let disconnect = format!("connector disconnect {PROVIDER} --user {USER} --no-revoke");
        cli.run(source, 0, &disconnect).await?;
        return connect(world, cli, &grant).await;
    }

    let update = format!(
        "provider update {PROVIDER} --credential refresh_token={}",
        grant.refresh_token
    );
    cli.run(source, 0, &update).await
}

/// Uses the API, because the command has no option for the time of a refresh.
async fn create_connector(world: &World, grant: &Grant) -> Result<(), String> {
    let secret = v1::StaticCredential {
        value: grant.secret.clone(),
        expires_at_ms: None,
    };
    let config = [
        ("client_id".to_owned(), grant.client.clone()),
        (
            "authorization_endpoint".to_owned(),
            world.strict_proxies.url("login"),
        ),
    ];
    let create = v1::CreateConnectorRequest {
        workspace: Source::Connection.name().to_owned(),
        name: PROVIDER.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        config: config.into(),
        credentials: [("client_secret".to_owned(), secret)].into(),
        refresh: Some(v1::ConfigureRefreshRequest {
            credential_key: Source::Connection.key(),
            token_url: world.strict_proxies.token_url(),
            refresh_before_ms: Some(REFRESH_BEFORE_MS),
            ..Default::default()
        }),
        return_to: vec!["https://app.example/done".to_owned()],
        ..Default::default()
    };
    let created = ConnectorsClient::new(world.channel(0))
        .create_connector(create)
        .await;
    created.map(drop).map_err(|status| status.to_string())
}

async fn connect(world: &World, cli: &CommandLine, grant: &Grant) -> Result<(), String> {
    let file = world.settings.dir.join("connection.jsonl");
    let line = serde_json::json!({ "user": USER, "refresh_token": grant.refresh_token });
    std::fs::write(&file, line.to_string()).map_err(|error| error.to_string())?;

    let import = format!("connector import {PROVIDER} {}", file.display());
    cli.run(Source::Connection, 0, &import).await
}

async fn verdict(world: &World, source: Source) -> Option<Verdict> {
    if source == Source::Connection {
        let get = |channel| async move {
            let request = v1::GetConnectionRequest {
                workspace: source.name().to_owned(),
                connector: PROVIDER.to_owned(),
                user: USER.to_owned(),
                consistent: true,
            };
            ConnectorsClient::new(channel).get_connection(request).await
        };
        return Some(world.ask_any_replica(get).await?.connection?.verdict());
    }

    let get = |channel| async move {
        let request = v1::GetRefreshStatusRequest {
            workspace: source.name().to_owned(),
            provider: PROVIDER.to_owned(),
            credential_key: source.key(),
            consistent: true,
        };
        RefreshesClient::new(channel)
            .get_refresh_status(request)
            .await
    };
    Some(
        world
            .ask_any_replica(get)
            .await?
            .refreshes
            .first()?
            .verdict(),
    )
}

//! Users who log in by links at the independent issuer, withdraw their consent, and disconnect.
//!
//! Each has a connector of its own, since the checks tell the issuer's requests apart by their
//! client.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use evermint_harness::Browser;
use evermint_proto::v1;
use evermint_proto::v1::connectors_client::ConnectorsClient;
use evermint_proto::v1::refreshes_client::RefreshesClient;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;
use url::Url;

use crate::error::Error;
use crate::finale::{ask, word};
use crate::history::{Call, Event, Issuer, Place};
use crate::operator::Operator;
use crate::settings::times;
use crate::webhook;
use crate::world::World;

/// The address of the hosted pages. The browser goes to a replica in its place.
pub const PUBLIC_URL: &str = "https://connect.example";
const RETURN_TO: &str = "https://app.example/done";
/// The beginning of a user's id. A user's sandbox has that id as its name.
const USER: &str = "user-";
/// Pause between two steps of a user.
const STEP_INTERVAL: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(9);

/// The names of the connectors, which are clients that the issuer knows.
pub fn connectors() -> impl Iterator<Item = String> {
    (40..44).map(|n| format!("rt-{n:03}"))
}

/// The one user of a connector.
pub fn connector_user(connector: &str) -> String {
    format!("{USER}{connector}")
}

/// The user of a sandbox; empty if it has none.
pub fn sandbox_user(sandbox: &str) -> String {
    sandbox
        .strip_prefix(USER)
        .map(connector_user)
        .unwrap_or_default()
}

fn key(connector: &str) -> String {
    connector.to_uppercase().replace('-', "_")
}

/// Creates the connectors.
///
/// # Errors
/// If the cluster refuses one.
pub async fn register(world: &Arc<World>) -> Result<(), Error> {
    for name in connectors() {
        let secret = v1::StaticCredential {
            value: format!("{name}-secret"),
            expires_at_ms: None,
        };
        let config = [
            ("client_id", name.clone()),
            ("client_auth", "client_secret_basic".to_owned()),
            (
                "authorization_endpoint",
                format!("{}/auth?prompt=consent", world.real.issuer()),
            ),
        ];
        let create = v1::CreateConnectorRequest {
            r#type: "generic-oauth2".to_owned(),
            config: config.map(|(name, value)| (name.to_owned(), value)).into(),
            credentials: [("client_secret".to_owned(), secret)].into(),
            refresh: Some(v1::ConfigureRefreshRequest {
                credential_key: key(&name),
                token_url: world.real_proxies.token_url(),
                revoke_url: world.real_proxies.url("token/revocation"),
                ..Default::default()
            }),
            scopes: vec!["openid".to_owned(), "offline_access".to_owned()],
            return_to: vec![RETURN_TO.to_owned()],
            name,
            ..Default::default()
        };
        let created = ConnectorsClient::new(world.channel(0))
            .create_connector(create)
            .await;
        created.map_err(|status| Error::context("a connector", status))?;
    }
    Ok(())
}

/// Acts as the user of a connector until `stop` is set.
pub async fn live(mut operator: Operator, name: String, mut stop: watch::Receiver<bool>) {
    let world = Arc::clone(operator.world());
    let mut is_connected = false;
    loop {
        let connector = name.clone();
        if !is_connected || operator.rng.percent(20) {
            let connect = Call::Connect {
                connector,
                key: key(&name),
            };
            is_connected = operator.call(connect, None).await.is_ok();
        } else if operator.rng.percent(35) {
            is_connected = false;
            operator.call(Call::Disconnect { connector }, None).await;
        } else {
            if operator.rng.percent(35) {
                withdraw(&world, &name).await;
            }
            operator
                .call(Call::RotateConnection { connector }, None)
                .await;
        }
        tokio::select! {
            () = sleep(operator.rng.time(&STEP_INTERVAL)) => {}
            _ = stop.changed() => return,
        }
    }
}

/// Revokes the user's grants at the issuer, without telling the cluster.
async fn withdraw(world: &World, client: &str) {
    for family in world.real.families().await {
        if family.client == client && family.is_alive() {
            world.recorder.note(Event::Revoked {
                issuer: Issuer::Real,
                client: client.to_owned(),
            });
            world.real.revoke_grant(&family.grant_id).await;
        }
    }
}

/// Makes and confirms a link at `place`, and loads each hosted page from another replica. Returns
/// the log position.
pub(crate) async fn log_in(world: &World, place: Place, connector: String) -> Result<u64, Status> {
    let mut client = ConnectorsClient::new(world.channel(place));
    let user = connector_user(&connector);
    let link = v1::CreateLinkRequest {
        connector: connector.clone(),
        user: user.clone(),
        return_to: RETURN_TO.to_owned(),
        ..Default::default()
    };
    let url = client.create_link(link).await?.into_inner().url;
    let confirmation = browse(world, url)
        .await
        .map_err(|e| Status::unknown(e.to_string()))?;
    let confirm = v1::ConfirmLinkRequest {
        connector,
        user,
        confirmation,
        ..Default::default()
    };
    // A refused confirmation may have reached the issuer.
    let answer = client
        .confirm_link(confirm)
        .await
        .map_err(|status| Status::unknown(status.message()))?;
    if answer.get_ref().pending {
        Err(Status::unknown("the login is pending"))
    } else {
        Ok(answer.get_ref().position)
    }
}

/// Follows a link to the app, and returns the confirmation.
async fn browse(world: &World, mut url: String) -> anyhow::Result<String> {
    let mut browser = Browser::default();
    for place in world.up().into_iter().cycle().take(10) {
        let page: Url = match url.strip_prefix(PUBLIC_URL) {
            Some(path) => format!("http://{}{path}", world.net.api(place)).parse()?,
            None => url.parse()?,
        };
        if url.starts_with(RETURN_TO) {
            let found = page.query_pairs().find(|(name, _)| name == "confirmation");
            return found
                .map(|(_, value)| value.into())
                .ok_or_else(|| anyhow::anyhow!("returned to {page}"));
        }
        match browser.try_load(&page).await? {
            (_, Some(next)) => url = next.into(),
            (answer, None) => anyhow::bail!("{} answers {}", page.path(), answer.status()),
        }
    }
    anyhow::bail!("the login does not return to the app")
}

/// Waits for revocations and events, and records each connection.
///
/// # Errors
/// If they do not come to rest.
pub async fn note_end(world: &Arc<World>) -> Result<(), Error> {
    let settled_verdicts = || async {
        let before = verdicts(world).await?;
        let revocations = ask(world, 0, async |channel| {
            RefreshesClient::new(channel)
                .list_revocations(v1::ListRevocationsRequest::default())
                .await
        });
        let revocations = revocations.await.map_err(|error| error.to_string())?;
        if let Some(open) = revocations
            .revocations
            .iter()
            .find(|r| r.state() == v1::revocation::State::Open)
        {
            return Err(format!("{open:?}"));
        }
        webhook::flush(world).await?;
        let is_unchanged = before == verdicts(world).await?;
        is_unchanged
            .then_some(before)
            .ok_or_else(|| "a connection has changed".to_owned())
    };
    let verdicts = world
        .until("users come to rest", times::RECOVERY, settled_verdicts)
        .await?;
    for (connector, verdict) in connectors().zip(verdicts) {
        world
            .recorder
            .note(Event::FinalConnection { connector, verdict });
    }
    Ok(())
}

async fn verdicts(world: &World) -> Result<Vec<Option<String>>, String> {
    let mut verdicts = Vec::new();
    for connector in connectors() {
        let user = connector_user(&connector);
        let request = v1::GetConnectionRequest {
            connector,
            user,
            consistent: true,
            ..Default::default()
        };
        let connection = match ConnectorsClient::new(world.channel(0))
            .get_connection(request)
            .await
        {
            Err(status) if status.code() == tonic::Code::NotFound => None,
            answer => {
                answer
                    .map_err(|status| status.to_string())?
                    .into_inner()
                    .connection
            }
        };
        verdicts.push(connection.map(|c| word(c.verdict().as_str_name(), "VERDICT_")));
    }
    Ok(verdicts)
}

//! Sets up the demonstration `evermint dev`: starts the test issuer, and registers two accounts
//! with it and with the cluster.
//!
//! In the cluster, each account is a provider with one credential. A sandbox may use both, and a
//! route sends its model calls to the first provider's API.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_cli::common::gateways::{ClientArgs, Gateways};
use evermint_core::strategy::Strategy;
use evermint_core::time::millis;
use evermint_issuer::{Client, Config, Issuer, Policy, Running};
use evermint_process::duration::Time;
use evermint_proto::v1;

/// Lifetime of access tokens. They are replaced after half of it, so that a token outlasts the
/// [downtime](crate::DOWN) of a replica that was killed while it minted the next one.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15);
/// How long a used refresh token works again, as with Okta or Auth0. A kill can hit a replica after
/// the issuer has answered and before the new refresh token is on its disk, and then only this
/// saves the grant.
const GRACE: Duration = Duration::from_secs(30);

/// A credential of the demonstration. Its client id at the issuer is the provider's name.
pub(super) struct DemoAccount {
    pub(super) provider: &'static str,
    /// The name of the credential within its provider.
    pub(super) key: &'static str,
    /// The OAuth grant with which the cluster gets new tokens.
    strategy: Strategy,
}

/// The account of the model API, with refresh tokens that rotate.
const MODEL: DemoAccount = DemoAccount {
    provider: "model-api",
    key: "MODEL_TOKEN",
    strategy: Strategy::OAuth2RefreshToken,
};

/// The account of the model API, and a second one that shows the client credentials grant.
pub(super) const ACCOUNTS: [DemoAccount; 2] = [
    MODEL,
    DemoAccount {
        provider: "crm",
        key: "CRM_TOKEN",
        strategy: Strategy::OAuth2ClientCredentials,
    },
];

/// The sandbox that uses both accounts.
pub(super) const SANDBOX: &str = "demo";

/// The secret of both clients at the test issuer, which serves loopback only.
const CLIENT_SECRET: &str = "dev-only-client-secret";

/// Writes a file that sets up a shell, and returns the commands that are suggested to the user.
pub(super) fn commands(home: &Path, urls: &[String], console: &str) -> Result<String> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let directory = program.parent().unwrap_or(Path::new("/")).display();
    let directory = directory.to_string().replace('\'', r"'\''");
    let file = home.join("env");
    let variables = format!(
        "export PATH='{directory}':\"$PATH\"\nexport EVERMINT_GATEWAY={}\n",
        urls.join(",")
    );
    std::fs::write(&file, variables).with_context(|| format!("cannot write {}", file.display()))?;
    Ok(format!(
        "Open {console} in a browser, or try in another terminal:\n  \
           . {}\n  \
           evermint provider refresh status\n  \
           evermint provider rotate {} --wait\n  \
           evermint sandbox bundle {SANDBOX}\n  \
           evermint cluster status\n  \
           evermint audit\n",
        file.display(),
        MODEL.provider,
    ))
}

/// Starts the issuer, and registers everything through the cluster's API as an operator would.
pub(super) async fn start(urls: &[String]) -> Result<Running> {
    let issuer = Issuer::start(Config {
        policy: Policy {
            access_ttl: TOKEN_LIFETIME,
            grace: GRACE,
            ..Policy::default()
        },
        latency: Duration::from_millis(50),
        ..Config::default()
    })
    .await?;
    let gateways = Gateways::new(&ClientArgs {
        gateway: urls.to_vec(),
        deadline: Time::secs(30),
        ..ClientArgs::default()
    })?;
    for account in &ACCOUNTS {
        register(&issuer, &gateways, account)
            .await
            .with_context(|| format!("cannot register {}", account.provider))?;
    }
    create_sandbox(&gateways)
        .await
        .context("cannot create the sandbox")?;
    Ok(issuer)
}

/// Registers the account as a client of the issuer and as a provider of the cluster, and starts its
/// refresh.
async fn register(issuer: &Running, gateways: &Gateways, account: &DemoAccount) -> Result<()> {
    let client = Client::new(account.provider).secret(CLIENT_SECRET);
    let mut secret_material =
        BTreeMap::from([("client_secret".to_owned(), CLIENT_SECRET.to_owned())]);
    if account.strategy == Strategy::OAuth2RefreshToken {
        let grant = issuer.handle().seed(client);
        let token = grant.refresh_token.expose().to_owned();
        secret_material.insert("refresh_token".to_owned(), token);
    } else {
        issuer.handle().register(client);
    }
    let create = v1::CreateProviderRequest {
        name: account.provider.to_owned(),
        r#type: "generic-oauth2".to_owned(),
        config: [
            ("BASE_URL".to_owned(), issuer.model_url()),
            ("API_HOST".to_owned(), Ipv4Addr::LOCALHOST.to_string()),
        ]
        .into(),
        ..Default::default()
    };
    gateways.write(create).await?;
    let configure = v1::ConfigureRefreshRequest {
        provider: account.provider.to_owned(),
        credential_key: account.key.to_owned(),
        strategy: account.strategy.as_str().to_owned(),
        token_url: issuer.token_url(),
        material: [("client_id".to_owned(), account.provider.to_owned())].into(),
        secret_material,
        replay: Some(v1::ReplayPolicy {
            kind: v1::replay_policy::Kind::Grace.into(),
            grace_ms: millis(GRACE),
        }),
        refresh_before_ms: Some(millis(TOKEN_LIFETIME / 2)),
        ..Default::default()
    };
    gateways.write(configure).await?;
    Ok(())
}

/// Creates the sandbox, and the route on which its model calls go.
async fn create_sandbox(gateways: &Gateways) -> Result<()> {
    let route = v1::SetRouteRequest {
        provider: MODEL.provider.to_owned(),
        model: "demo-model".to_owned(),
        ..Default::default()
    };
    gateways.write(route).await?;
    let sandbox = v1::CreateSandboxRequest {
        name: SANDBOX.to_owned(),
        providers: ACCOUNTS.iter().map(|a| a.provider.to_owned()).collect(),
        ..Default::default()
    };
    gateways.write(sandbox).await?;
    Ok(())
}

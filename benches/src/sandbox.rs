//! A sandbox with one credential, for everything that reads.

use anyhow::Context as _;
use bytes::Bytes;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use evermint_proto::v1::{
    CreateProviderRequest, CreateSandboxRequest, GetBundleRequest, IssueSandboxSecretRequest,
    StaticCredential, UpdateProviderRequest,
};
use prost::Message as _;
use tonic::transport::Channel;

use crate::cluster::Cluster;

/// Its name.
pub(crate) const SANDBOX: &str = "bench";
/// The name of its provider.
pub(crate) const PROVIDER: &str = "bench";
const KEY: &str = "TOKEN";
/// About what a real token weighs.
pub(crate) const TOKEN_BYTES: usize = 900;

pub(crate) struct Sandbox {
    channel: Channel,
    /// Its bundle as it is sent.
    pub(crate) bundle: Bytes,
}

impl Sandbox {
    /// Registers it at the first member, and others with the same credential, so that there are
    /// `count`.
    pub(crate) async fn create(cluster: &Cluster, count: usize) -> anyhow::Result<Self> {
        let channel = cluster.members[0].connect().await?;
        let create = CreateProviderRequest {
            name: PROVIDER.to_owned(),
            r#type: "generic".to_owned(),
            credentials: [(KEY.to_owned(), token())].into(),
            ..CreateProviderRequest::default()
        };
        ProvidersClient::new(channel.clone())
            .create_provider(create)
            .await?;
        let mut sandboxes = SandboxesClient::new(channel.clone());
        for n in 0..count {
            let create = CreateSandboxRequest {
                name: name(n),
                providers: vec![PROVIDER.to_owned()],
                user: format!("user-{n}"),
                ..CreateSandboxRequest::default()
            };
            sandboxes.create_sandbox(create).await?;
        }
        let answer = BundlesClient::new(channel.clone())
            .get_bundle(read())
            .await?;
        let bundle = answer.into_inner().bundle.context("a bundle")?;
        Ok(Self {
            channel,
            bundle: bundle.encode_to_vec().into(),
        })
    }

    /// The secret of the nth sandbox.
    pub(crate) async fn secret(&self, n: usize) -> anyhow::Result<String> {
        let issue = IssueSandboxSecretRequest {
            sandbox: name(n),
            ..IssueSandboxSecretRequest::default()
        };
        let mut client = SandboxesClient::new(self.channel.clone());
        Ok(client
            .issue_sandbox_secret(issue)
            .await?
            .into_inner()
            .secret)
    }

    /// Sets the credential anew, and gives the generation of the bundle that has it.
    pub(crate) async fn change(&self) -> anyhow::Result<u64> {
        let update = UpdateProviderRequest {
            name: PROVIDER.to_owned(),
            credentials: [(KEY.to_owned(), token())].into(),
            ..UpdateProviderRequest::default()
        };
        let mut client = ProvidersClient::new(self.channel.clone());
        Ok(client.update_provider(update).await?.into_inner().position)
    }
}

/// The name of the nth sandbox.
pub(crate) fn name(n: usize) -> String {
    match n {
        0 => SANDBOX.to_owned(),
        n => format!("{SANDBOX}-{n}"),
    }
}

fn token() -> StaticCredential {
    StaticCredential {
        value: "x".repeat(TOKEN_BYTES),
        expires_at_ms: None,
    }
}

/// A request for its bundle.
pub(crate) fn read() -> GetBundleRequest {
    GetBundleRequest {
        sandbox: SANDBOX.to_owned(),
        ..GetBundleRequest::default()
    }
}

//! `evermint client`: manages the OAuth clients with which services and agents read tokens from the
//! cluster.

mod update;
pub mod view;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use evermint_core::secret::Secret;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;

use crate::client::view::ClientView;
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::output_file::OutputFile;
use crate::common::value::{KeyValue, ValueReader, unique};
use crate::common::{DeleteArgs, GetArgs, ListArgs, PAGE, all_pages, delete_all, labels};

pub const EXAMPLES: &str = "\
Examples:
  evermint client create ci --provider crm --ttl 90d
      Prints client_id and client_secret, once.
  curl -u CLIENT_ID:CLIENT_SECRET https://GATEWAY/v1/token/crm
  evermint client create app --backend --connector calendar --provider my-openai
      For an app that connects its users' accounts and starts their tasks. It reads no token.
  evermint client rotate ci --grace 1h
  evermint client create agents --provider crm --issuer https://kubernetes.default.svc \\
      --audience evermint --claim 'sub=system:serviceaccount:agents:*'
      Pods of the namespace agents authenticate with their service account, without a secret.";

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create a client; its secret is shown once.
    #[command(visible_alias = "add")]
    Create(Box<ClientCreateArgs>),
    /// Show a client.
    Get(GetArgs),
    /// List clients.
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Change what a client may read, and from where; it keeps its id and secret.
    Update(Box<update::ClientUpdateArgs>),
    /// Create a new secret for a client; the old one stays valid for some time.
    Rotate(ClientRotateArgs),
    /// Delete clients; they can no longer read tokens, and a backend's sandboxes are deleted.
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Args, Debug)]
pub struct ClientCreateArgs {
    /// Name within the workspace.
    name: String,
    /// A provider whose tokens the client may read, or one of its credentials (repeatable). With
    /// --backend, a provider that it may attach.
    #[arg(long, required_unless_present_any = ["label", "connector", "agent"], value_name = "NAME[/KEY]")]
    provider: Vec<String>,
    /// The client may read every provider with all of these labels, also future ones (repeatable).
    /// With --backend, it may attach them.
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    /// Create the client for an app that uses this connector. It can only create and confirm links,
    /// list and delete connections, and read its users' tokens. With --backend, it reads no token,
    /// and this is repeatable.
    #[arg(long, conflicts_with_all = ["key", "narrow"], value_name = "NAME")]
    connector: Vec<String>,
    /// Create the client for a backend that starts tasks. It manages the users of its connectors
    /// and its own sandboxes, and cannot read a token.
    #[arg(long, conflicts_with_all = ["agent", "key", "narrow", "min_lifetime", "public_key", "certificate_name"])]
    backend: bool,
    /// Create the client for `evermint agent serve --all-sandboxes`. It can only read the tokens of
    /// sandboxes in this workspace, and needs each sandbox's secret to do so.
    #[arg(long, conflicts_with_all = ["provider", "label", "key", "narrow", "connector", "public_key"])]
    agent: bool,
    /// The only credential of the provider that the client may read.
    #[arg(long = "credential-key", value_name = "KEY")]
    key: Option<String>,
    /// Give the client a token of its own, which the issuer restricts: KEY=VALUE or KEY=@FILE
    /// (repeatable), such as scope=read. Applies to each --provider.
    #[arg(long, value_name = "KEY=VALUE")]
    narrow: Vec<KeyValue>,
    /// How long the client is valid; unlimited if not given.
    #[arg(long = "ttl", value_name = "TIME")]
    expires: Option<Time>,
    /// A network from which the client may connect, such as 10.0.0.0/8 (repeatable); all if not
    /// given.
    #[arg(long, value_name = "CIDR")]
    allow_network: Vec<String>,
    /// Replace a token early if it has less than this time left when the client requests it.
    #[arg(long = "min-ttl", value_name = "TIME")]
    min_lifetime: Option<Time>,
    /// Authenticate with identity tokens from this OpenID issuer, such as a Kubernetes cluster,
    /// instead of a secret.
    #[arg(long, requires = "audience", requires = "claim", value_name = "URL")]
    issuer: Option<String>,
    /// A claim that identity tokens must have (repeatable). A trailing * in the value matches any
    /// suffix.
    #[arg(long, requires = "issuer", value_parser = claim, value_name = "CLAIM=VALUE")]
    claim: Vec<(String, String)>,
    /// Accept identity tokens only in requests that name this workspace or this client. Needed if
    /// another workspace accepts the same tokens.
    #[arg(long, requires = "issuer")]
    require_workspace: bool,
    /// Required audience of the client's tokens.
    #[arg(long, value_name = "AUDIENCE")]
    audience: Option<String>,
    /// Authenticate with JWTs that the client signs, instead of a secret. Takes a file with its
    /// public key in PEM (repeatable).
    #[arg(long, conflicts_with = "issuer", value_name = "FILE")]
    public_key: Vec<PathBuf>,
    /// Authenticate with a TLS certificate that has this name, such as uri:spiffe://example.org/ci
    /// or cn:ci, instead of a secret.
    #[arg(long, conflicts_with_all = ["issuer", "public_key", "audience"], value_name = "NAME")]
    certificate_name: Option<String>,
    #[command(flatten)]
    secret: SecretArgs,
}

#[derive(Args, Debug)]
pub struct SecretArgs {
    /// Write the secret to this file, readable by its owner alone, instead of standard output.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Converts the answer about a client, and writes its new secret to `file`.
fn view_with_secret(
    file: Option<OutputFile>,
    client: Option<v1::Client>,
    secret: String,
    position: u64,
) -> Result<ClientView> {
    let Some(file) = file else {
        return Ok(ClientView::new(client, secret, position));
    };
    file.write(Secret::from(secret).expose()).map_err(|error| {
        let name = client.as_ref().map_or("NAME", |client| &client.name);
        advised(
            format!("{error:#}"),
            format!(
                "{} makes another secret",
                hint!("client rotate {} --out FILE", name)
            ),
        )
    })?;
    Ok(ClientView::new(client, String::new(), position).with_file(file.path().to_owned()))
}

#[derive(Args, Debug)]
pub struct ClientRotateArgs {
    /// Name within the workspace.
    name: String,
    /// How long the old secret stays valid; use 0 if it was leaked.
    #[arg(long = "grace", default_value = "24h", value_name = "TIME")]
    keep_old: Time,
    #[command(flatten)]
    secret: SecretArgs,
}

/// Parses `CLAIM=VALUE`.
pub fn claim(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((claim, value)) if !claim.is_empty() => Ok((claim.to_owned(), value.to_owned())),
        _ => bail!("expected CLAIM=VALUE, such as sub=system:serviceaccount:agents:*"),
    }
}

impl ClientCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        match self {
            Self::Create(args) => create(*args, client).await,
            Self::Get(args) => get(args, client).await,
            Self::List(args) => list(args, client).await,
            Self::Update(args) => args.run(client).await,
            Self::Rotate(args) => rotate(args, client).await,
            Self::Delete(args) => delete(args, client).await,
        }
    }
}

impl ClientCreateArgs {
    /// The credentials that the client may read, each as `PROVIDER` or `PROVIDER/KEY`.
    fn credentials(&self) -> Result<Vec<String>> {
        match (&self.key, self.provider.as_slice()) {
            (None, providers) => Ok(providers.to_vec()),
            (Some(key), [provider]) if !provider.contains('/') => {
                Ok(vec![format!("{provider}/{key}")])
            }
            (Some(_), _) => Err(usage(
                "--credential-key needs one --provider NAME; write --provider NAME/KEY for each of several",
            )),
        }
    }

    /// The request with only the fields that say what the client may do.
    fn access(&self) -> Result<v1::CreateClientRequest> {
        let labels = unique(self.label.clone())?;

        if self.backend {
            return Ok(v1::CreateClientRequest {
                backend: Some(v1::Backend {
                    connectors: self.connector.clone(),
                    providers: self.provider.clone(),
                    labels,
                }),
                ..Default::default()
            });
        }

        let connector = match self.connector.as_slice() {
            [] => String::new(),
            [only] if self.provider.is_empty() && labels.is_empty() => only.clone(),
            _ => {
                return Err(usage(
                    "a client that reads a connector's tokens cannot be used with --provider, --label or a second --connector; add --backend for one that starts tasks",
                ));
            }
        };
        Ok(v1::CreateClientRequest {
            credentials: self.credentials()?,
            labels,
            connector,
            agent: self.agent,
            ..Default::default()
        })
    }

    /// The login method of the client; `None` for a generated secret.
    fn login(&self) -> Result<Option<Login>> {
        let audience = self.audience.clone().unwrap_or_default();
        if let Some(issuer) = &self.issuer {
            let claims: BTreeMap<_, _> = unique(self.claim.clone())?;
            return Ok(Some(Login::Identity(v1::IdentityLogin {
                issuer: issuer.clone(),
                audience,
                claims,
                require_workspace: self.require_workspace,
            })));
        }
        if !self.public_key.is_empty() {
            let keys = self
                .public_key
                .iter()
                .map(|path| evermint_process::input::public_keys(path));
            return Ok(Some(Login::PublicKey(v1::PublicKeyLogin {
                keys: keys.collect::<Result<Vec<_>>>()?.concat(),
                audience,
            })));
        }
        if !audience.is_empty() {
            return Err(usage("--audience needs --issuer or --public-key"));
        }
        let name = self.certificate_name.clone();
        Ok(name.map(|name| Login::Certificate(v1::CertificateLogin { name })))
    }
}

async fn create(args: ClientCreateArgs, client: &ClientContext) -> Result<()> {
    let narrow = ValueReader::default().plain(&args.narrow)?;
    let narrowed = args.provider.iter().filter(|_| !narrow.is_empty());
    let narrowing = |name: &String| v1::ClientNarrowing {
        provider: name.split('/').next().unwrap_or_default().to_owned(),
        narrow: narrow.clone(),
    };
    let narrowings = narrowed.map(narrowing).collect();

    let access = args.access()?;
    let request = v1::CreateClientRequest {
        workspace: client.workspace.clone(),
        login: args.login()?,
        networks: args.allow_network,
        min_lifetime_ms: args.min_lifetime.map_or(0, Time::as_millis),
        lifetime_ms: args.expires.map_or(0, Time::as_millis),
        name: args.name.clone(),
        narrowings,
        ..access
    };
    // A client with another login gets no secret.
    let file = match request.login {
        Some(_) => None,
        None => OutputFile::for_secret(
            args.secret.out.as_deref(),
            &client
                .inputs
                .clone()
                .with(args.narrow.iter().filter_map(KeyValue::file)),
        )?,
    };
    let answer = client.gateways.write(request).await?;

    hints::warn(&answer.warnings);
    client.out.say(&format!("client {} created", args.name))?;
    let created = view_with_secret(file, answer.client, answer.secret, answer.position)?;
    client.out.show_short(&created)
}

async fn get(args: GetArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetClientRequest {
        workspace: client.workspace.clone(),
        name: args.name,
        consistent: args.read.consistent,
    };
    let answer = client.gateways.read(request).await?;
    let found = ClientView::new(answer.client, String::new(), answer.position);
    client.out.show(&found)
}

async fn list(args: ListArgs, client: &ClientContext) -> Result<()> {
    let request = |page_token| v1::ListClientsRequest {
        workspace: args.workspace(client),
        all_workspaces: args.all_workspaces,
        page_size: PAGE,
        page_token,
    };
    let clients = all_pages(client, request, |page| (page.clients, page.next_page_token));
    client.out.show(&v1::ListClientsResponse {
        clients: clients.await?,
        next_page_token: String::new(),
    })
}

async fn rotate(args: ClientRotateArgs, client: &ClientContext) -> Result<()> {
    let file = OutputFile::for_secret(args.secret.out.as_deref(), &client.inputs)?;

    let name = args.name;
    let request = v1::RotateClientSecretRequest {
        workspace: client.workspace.clone(),
        name: name.clone(),
        keep_old_ms: Some(args.keep_old.as_millis()),
    };
    let answer = client.gateways.write(request).await?;

    let old = match args.keep_old.as_millis() {
        0 => "invalid".to_owned(),
        _ => format!("valid for at most {}", args.keep_old),
    };
    client.out.say(&format!(
        "client {name} has a new secret; the old one is {old}"
    ))?;
    let rotated = view_with_secret(file, answer.client, answer.secret, answer.position)?;
    client.out.show(&rotated)
}

async fn delete(args: DeleteArgs, client: &ClientContext) -> Result<()> {
    let request = |name| v1::DeleteClientRequest {
        workspace: client.workspace.clone(),
        name,
    };
    delete_all(client, "client", args.names, request, |answer| {
        (answer.deleted, answer.position)
    })
    .await
}

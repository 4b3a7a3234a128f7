//! `evermint provider …`

pub(crate) mod calls;
pub mod consent;
pub mod discover;
pub mod erasure;
pub mod login;
pub mod minted;
pub mod view;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use evermint_core::identity::IDENTITY;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::value::{KeyValue, ValueReader, end, unique};
use crate::common::{GetArgs, ListArgs, delete_all, labels, queries};
use crate::provider::calls::{change, register, statics};
use crate::provider::discover::{Discovered, GoogleArgs, LocalHost};
use crate::refresh::revocation::CleanupArgs;
use crate::refresh::{dry_run, refresh_status};
use crate::{profile, refresh};

pub const EXAMPLES: &str = "\
Examples:
  Vertex AI, by the key file of a service account:
    evermint provider create my-vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json
    evermint inference set --provider my-vertex --model claude-sonnet-5-5
  An API key:
    evermint provider create openai --type openai --credential OPENAI_API_KEY=@key.txt
  The status of its refresh:
    evermint provider refresh-status my-vertex
  A new token now:
    evermint provider rotate my-vertex --wait
  A new key file:
    evermint provider update my-vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@new.json";

const CREATE_EXAMPLES: &str = "\
Examples:
  evermint provider create vertex --type vertex --identity host --config project=my-project
  evermint provider create vertex --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json \\
      --config region=europe-west4
  evermint provider create azure --type azure-openai --config resource=my-resource \\
      --config AZURE_TENANT_ID=contoso.example --config AZURE_CLIENT_ID=0oa1 \\
      --credential AZURE_CLIENT_SECRET=@secret.txt
  evermint provider create aws --type aws --config AWS_ROLE_ARN=arn:aws:iam::123456789012:role/agent \\
      --credential AWS_ACCESS_KEY_ID --credential AWS_SECRET_ACCESS_KEY
  evermint provider create app --type github-app --config GITHUB_APP_ID=Iv23 \\
      --config GITHUB_APP_INSTALLATION_ID=42 --credential GITHUB_APP_PRIVATE_KEY=@app.pem
  evermint provider create crm --type generic-oauth2 --credential-key CRM_TOKEN \\
      --token-url https://idp.example/oauth2/token --config client_id=0oa2 \\
      --credential refresh_token=@refresh-token.txt
  pass show openai | evermint provider create openai --type openai --credential OPENAI_API_KEY=-
  evermint provider create claude --type anthropic --from-existing

`evermint provider profile show TYPE` lists the inputs of a type. `evermint provider refresh configure`
has every setting of a refresh.";

#[derive(Debug, Subcommand)]
pub enum ProviderCommand {
    /// Register a provider.
    #[command(visible_alias = "add", after_help = CREATE_EXAMPLES)]
    Create(Box<ProviderCreateArgs>),
    /// Log in at the issuer, and store the grant in the cluster. Also renews the login of a provider whose
    /// grant has ended.
    #[command(after_help = login::EXAMPLES)]
    Login(Box<login::LoginArgs>),
    /// Show a provider and its credentials.
    Get(GetArgs),
    /// List providers.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        list: ListArgs,
        /// Only providers with this label (repeatable).
        #[arg(long, short = 'l', value_parser = labels::label, value_name = "NAME=VALUE")]
        label: Vec<(String, String)>,
    },
    /// Change settings and static credentials; everything else stays.
    Update(ProviderUpdateArgs),
    /// Give a provider another name. It keeps its grant, its sandboxes, its routes and its clients.
    Rename {
        /// Its name within the workspace.
        name: String,
        /// The name by which programs read its tokens from now on.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        new_name: String,
    },
    /// Delete providers with their credentials.
    #[command(visible_alias = "rm")]
    Delete {
        /// Names within the workspace.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        cleanup: CleanupArgs,
    },
    /// Configure how credentials are minted, and show their status.
    #[command(subcommand)]
    Refresh(refresh::RefreshCommand),
    /// Show known types of providers, and add your own.
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// The same as `provider refresh configure`.
    #[command(hide = true, after_help = refresh::CONFIGURE_EXAMPLES)]
    RefreshConfig(Box<refresh::ConfigureArgs>),
    /// The same as `provider refresh status`.
    #[command(hide = true)]
    RefreshStatus(refresh_status::RefreshStatusArgs),
    /// Mint a new token now, for one credential or a selection.
    Rotate(refresh::RefreshRotateArgs),
    /// Test a provider's credentials without using up single-use material.
    #[command(after_help = dry_run::EXAMPLES)]
    Test(dry_run::TestArgs),
}

/// A name, given as an argument or with `--name`.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct NameArgs {
    /// Name within the workspace.
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// The name, as an option.
    #[arg(long = "name", value_name = "NAME")]
    name_flag: Option<String>,
}

#[derive(Args, Debug)]
pub struct ProviderCreateArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Type of the provider: the id or an alias of a profile, such as google-vertex-ai or vertex (see
    /// `provider profile list`). It cannot be changed.
    #[arg(long, value_name = "TYPE")]
    r#type: String,
    /// Mint without a stored key: as the replicas' host in its cloud, or as the cluster.
    #[arg(long, value_parser = ["host", "cluster"], value_name = "WHOSE", conflicts_with = "from_existing")]
    identity: Option<String>,
    /// A plain setting (repeatable): KEY=VALUE, or a source as for --credential.
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// A credential (repeatable): KEY=@FILE, KEY=- (standard input, once), KEY=env:NAME, or KEY alone for the
    /// variable of that name. A key file, client secret or refresh token that the type knows stays in the
    /// cluster and mints the tokens that sandboxes get; other values are served unchanged. KEY=VALUE works
    /// too, but is visible in the shell's history and in `ps`.
    #[arg(long, value_name = "KEY=SOURCE")]
    credential: Vec<KeyValue>,
    /// Expiry of a static credential (repeatable): 2026-07-16T00:00:00Z, milliseconds since 1970, or +1h;
    /// `KEY=never` for none. After it, the credential is not served any more.
    #[arg(long, value_parser = end, value_name = "KEY=TIME", alias = "expires-at")]
    credential_expires_at: Vec<(String, u64)>,
    /// Serve a private key, client secret or refresh token to sandboxes unchanged.
    #[arg(long)]
    allow_long_lived: bool,
    /// A label, by which lists and clients select providers (repeatable).
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    #[command(flatten)]
    google: GoogleArgs,
    /// Use the environment variables and files that the profile of this type names.
    #[arg(long, conflicts_with = "google")]
    from_existing: bool,
    #[command(flatten)]
    mint: MintArgs,
}

/// Options for minting, where the profile leaves a choice.
#[derive(Args, Debug)]
struct MintArgs {
    /// The minted credential: the environment variable that sandboxes use. The profile's own if not
    /// given.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// The issuer's token endpoint, for types such as generic-oauth2.
    #[arg(long, value_name = "URL")]
    token_url: Option<String>,
    /// The issuer's revocation endpoint, which `delete --revoke` needs.
    #[arg(long, value_name = "URL")]
    revoke_url: Option<String>,
    /// A scope to request (repeatable); those of the profile if none is given.
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// The issuer's rule for a refresh token that was used before: single-use, reusable or grace=30s. The
    /// default comes from the profile.
    #[arg(long, value_parser = refresh::replay_policy, value_name = "POLICY")]
    replay_policy: Option<v1::ReplayPolicy>,
    /// Wait for the first token, at most for this time. The exit code is 1 if the mint failed, and 3 if there
    /// was no outcome in time.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_value = "60s",
        default_missing_value = "60s"
    )]
    wait: Time,
    /// Register the provider without asking the issuer first, and do not wait for a token.
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
}

impl MintArgs {
    /// The refresh options; `None` if none is given.
    fn refresh(&self) -> Option<v1::ConfigureRefreshRequest> {
        let request = v1::ConfigureRefreshRequest {
            credential_key: self.credential_key.clone().unwrap_or_default(),
            token_url: self.token_url.clone().unwrap_or_default(),
            revoke_url: self.revoke_url.clone().unwrap_or_default(),
            scopes: self.scope.clone(),
            replay: self.replay_policy,
            ..Default::default()
        };
        (request != v1::ConfigureRefreshRequest::default()).then_some(request)
    }
}

#[derive(Args, Debug)]
pub struct ProviderUpdateArgs {
    /// Name within the workspace.
    name: String,
    /// Replace the stored key by an identity, once that has minted.
    #[arg(long, value_parser = ["host", "cluster"], value_name = "WHOSE")]
    identity: Option<String>,
    /// A setting to add or replace (repeatable): KEY=VALUE, or a source as for --credential.
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// A setting to delete (repeatable).
    #[arg(long = "remove-config", alias = "delete-config", value_name = "KEY")]
    delete_config: Vec<String>,
    /// A credential to add or replace (repeatable), as for `provider create`: a new key file or client secret
    /// replaces the one that mints.
    #[arg(long, value_name = "KEY=SOURCE")]
    credential: Vec<KeyValue>,
    /// A static credential to delete (repeatable).
    #[arg(
        long = "remove-credential",
        alias = "delete-credential",
        value_name = "KEY"
    )]
    delete_credential: Vec<String>,
    /// Expiry of a static credential (repeatable), as for `provider create`; `KEY=never` removes it.
    #[arg(long, value_parser = end, value_name = "KEY=TIME", alias = "expires-at")]
    credential_expires_at: Vec<(String, u64)>,
    /// Serve a private key, client secret or refresh token to sandboxes unchanged.
    #[arg(long)]
    allow_long_lived: bool,
    /// A label to add or replace (repeatable).
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    /// A label to delete (repeatable).
    #[arg(long = "remove-label", alias = "delete-label", value_name = "NAME")]
    delete_label: Vec<String>,
    /// Refuse the change if the provider has another version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl ProviderCommand {
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        match self {
            Self::Create(args) => return create(*args, client).await,
            Self::Login(args) => return Box::pin(login::login(*args, client)).await,
            Self::Get(args) => {
                let found = queries::provider(&args.name, args.read.consistent, client).await?;
                client.out.show(&found)?;
            }
            Self::List { list, label } => client.out.show(&v1::ListProvidersResponse {
                providers: queries::labelled(&list, &unique(label)?, client).await?,
                next_page_token: String::new(),
            })?,
            Self::Update(args) => return update(args, client).await,
            Self::Rename { name, new_name } => {
                let workspace = client.workspace.clone();
                return change(
                    v1::UpdateProviderRequest {
                        workspace,
                        name,
                        new_name,
                        ..Default::default()
                    },
                    client,
                )
                .await;
            }
            Self::Delete { names, cleanup } => return delete(names, cleanup, client).await,
            Self::Refresh(command) => return command.run(client).await,
            Self::Profile(command) => return command.run(client).await,
            Self::RefreshConfig(args) => return refresh::configure(*args, client).await,
            Self::RefreshStatus(args) => refresh_status::status(args, client).await?,
            Self::Rotate(args) => return refresh::rotate(args, client).await,
            Self::Test(args) => return dry_run::test(args, client).await,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn create(args: ProviderCreateArgs, client: &ClientContext) -> Result<ExitCode> {
    let mut reader = ValueReader::default();
    let given = reader.secret(&args.credential)?;
    let config = reader.plain(&args.config)?;
    let found = match args.google.find()? {
        Some(grant) => Discovered {
            origins: vec![grant.origin],
            values: grant.secret,
            ..Discovered::default()
        },
        None if args.from_existing => {
            discover::existing(&LocalHost, &calls::profile(&args.r#type, client).await?)?
        }
        None => Discovered::default(),
    };
    // The command line has priority over found values.
    let mut values = found.values;
    values.extend(given);
    let config = found.config.into_iter().chain(config).collect();
    if let Some((_, grant)) = found.refresh {
        values.extend(grant.secret);
    }
    let (credentials, ends) = statics(values, args.credential_expires_at)?;
    if let Some(key) = ends.keys().next() {
        return Err(usage(format!(
            "--credential-expires-at {key}: there is no --credential of that key"
        )));
    }
    reader.warn();
    for origin in &found.origins {
        note(&format!("found {origin}"));
    }
    let mut refresh = args.mint.refresh();
    // As material, because replicas of earlier releases refuse that, and would store a setting.
    if let Some(identity) = args.identity {
        refresh
            .get_or_insert_default()
            .material
            .insert(IDENTITY.to_owned(), identity);
    }
    let request = v1::CreateProviderRequest {
        workspace: client.workspace.clone(),
        name: args.name.name.or(args.name.name_flag).unwrap_or_default(),
        r#type: args.r#type,
        config,
        credentials,
        refresh,
        allow_long_lived: args.allow_long_lived,
        skip_check: args.mint.no_wait,
        labels: unique(args.label)?,
    };
    let wait = (!args.mint.no_wait).then_some(args.mint.wait);
    register(request, wait, client).await
}

async fn update(args: ProviderUpdateArgs, client: &ClientContext) -> Result<ExitCode> {
    let mut reader = ValueReader::default();
    let values = reader.secret(&args.credential)?;
    let mut config = reader.plain(&args.config)?;
    if let Some(identity) = args.identity {
        client.require_option("--identity").await?;
        config.insert(IDENTITY.to_owned(), identity);
    }
    let (credentials, expires_at_ms) = statics(values, args.credential_expires_at)?;
    reader.warn();
    let request = v1::UpdateProviderRequest {
        workspace: client.workspace.clone(),
        name: args.name,
        expected_version: args.if_version,
        config,
        delete_config: args.delete_config,
        credentials,
        delete_credentials: args.delete_credential,
        expires_at_ms,
        allow_long_lived: args.allow_long_lived,
        skip_check: false,
        labels: unique(args.label)?,
        delete_labels: args.delete_label,
        ..Default::default()
    };
    let changes = request.config.len()
        + request.delete_config.len()
        + request.credentials.len()
        + request.delete_credentials.len()
        + request.labels.len()
        + request.delete_labels.len()
        + request.expires_at_ms.len();
    if changes == 0 {
        return Err(usage("nothing to change: give --config, --credential, …"));
    }
    change(request, client).await
}

async fn delete(
    names: Vec<String>,
    cleanup: CleanupArgs,
    client: &ClientContext,
) -> Result<ExitCode> {
    cleanup.consent.ask_for(&names, "", client).await?;
    let request = |name| v1::DeleteProviderRequest {
        workspace: client.workspace.clone(),
        name,
        revoke: cleanup.revoke,
    };
    let deleted = delete_all(client, "provider", names, request, |answer| {
        (answer.deleted, answer.position)
    });
    cleanup.finish(deleted.await?, client).await
}

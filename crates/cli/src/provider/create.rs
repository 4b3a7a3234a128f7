//! `evermint provider create`: registers a provider with credentials from the command line or from
//! this machine.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use evermint_core::identity::IDENTITY;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::labels;
use crate::common::value::{KeyValue, ValueReader, end, unique};
use crate::provider::calls::{self, register, statics};
use crate::provider::discover::GoogleArgs;
use crate::provider::existing::{Existing, Search};
use crate::provider::key_command::{self, KeyCommandArgs};
use crate::provider::missing_key::MissingKeys;
use crate::provider::restrictions::Restrictions;
use crate::refresh;

pub(super) const EXAMPLES: &str = "\
Examples:
  evermint provider create bedrock --type bedrock --from-existing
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
  evermint provider create openai --type openai --from-command 'pass show openai'
  evermint provider create claude --type anthropic --from-existing

`evermint provider profile show TYPE` lists the inputs of a type. `evermint provider refresh configure`
has every setting of a refresh.";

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
    /// Type of the provider: the id or an alias of a profile, such as google-vertex-ai or vertex
    /// (see `provider profile list`). It cannot be changed.
    #[arg(long, value_name = "TYPE")]
    r#type: String,
    /// Mint without a stored key, using the cloud identity of the replicas' hosts or the cluster's
    /// own identity.
    #[arg(long, value_parser = ["host", "cluster"], value_name = "WHOSE", conflicts_with = "from_existing")]
    identity: Option<String>,
    /// A plain setting (repeatable): KEY=VALUE, or a source as for --credential.
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// A credential (repeatable): KEY=@FILE, KEY=- (standard input, once), KEY=env:NAME, or KEY
    /// alone for the variable of that name. KEY is a name that the type declares. A key file,
    /// client secret or refresh token stays in the cluster and mints the tokens that sandboxes get.
    /// KEY=VALUE works too, but is visible in the shell's history and in `ps`.
    #[arg(long, value_name = "KEY=SOURCE")]
    credential: Vec<KeyValue>,
    /// A further static credential, whose name the type does not declare (repeatable). It has the
    /// same forms as --credential.
    #[arg(long, value_name = "KEY=SOURCE")]
    add_credential: Vec<KeyValue>,
    /// Expiry of a static credential (repeatable): 2026-07-16T00:00:00Z, milliseconds since 1970,
    /// or +1h; `KEY=never` for none. After it, the credential is no longer served.
    #[arg(long, value_parser = end, value_name = "KEY=TIME")]
    credential_expires_at: Vec<(String, u64)>,
    /// Serve a private key, client secret or refresh token to sandboxes unchanged, or a text that
    /// does not look like a key.
    #[arg(long)]
    allow_long_lived: bool,
    /// A label, by which lists and clients select providers (repeatable).
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    #[command(flatten)]
    google: GoogleArgs,
    /// Use what this machine has: the environment variables and key files that the profile lists,
    /// or else the login, project and region of gcloud, az or aws.
    #[arg(long, conflicts_with = "google")]
    from_existing: bool,

    #[command(flatten)]
    key_command: KeyCommandArgs,
    #[command(flatten)]
    mint: MintArgs,
}

/// Options for minting, where the profile leaves a choice.
#[derive(Args, Debug)]
struct MintArgs {
    /// The minted credential: the environment variable that sandboxes use. The default comes from
    /// the profile.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// The issuer's token endpoint, for types such as generic-oauth2.
    #[arg(long, value_name = "URL")]
    token_url: Option<String>,
    /// The issuer's revocation endpoint, which `delete --revoke` needs.
    #[arg(long, value_name = "URL")]
    revoke_url: Option<String>,
    /// A scope to request (repeatable); by default, the profile's scopes.
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// How the issuer treats a reused refresh token: single-use, reusable or grace=30s. The default
    /// comes from the profile.
    #[arg(long, value_parser = refresh::replay_policy, value_name = "POLICY")]
    replay_policy: Option<v1::ReplayPolicy>,
    /// Wait for the first token, for up to TIME. The exit code is 1 if the mint failed, and 3 if
    /// there was no outcome in time.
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

pub(super) async fn create(args: ProviderCreateArgs, client: &ClientContext) -> Result<ExitCode> {
    let mut reader = ValueReader::default();
    let given = reader.secret(&[&args.credential[..], &args.add_credential].concat())?;
    let config = reader.plain(&args.config)?;
    let found = if args.key_command.is_given() {
        from_command(&args, &given, &config, client).await?
    } else if args.from_existing {
        from_existing(&args, &config, client).await?
    } else {
        Existing::from_google(&args.google)?
    };

    // The command line has priority over found values.
    let mut values = BTreeMap::from_iter(found.credentials.into_iter().chain(given));
    let config = found.config.into_iter().chain(config).collect();

    let mints = found.refresh.is_some() || args.mint.refresh().is_some() || args.identity.is_some();
    let mut missing = MissingKeys::default();
    if values.is_empty() && !mints {
        missing = MissingKeys::find(&args.r#type, &config, client).await;
        values = missing.ask()?;
    }

    let (credentials, ends) = statics(values, args.credential_expires_at)?;
    if let Some(key) = ends.keys().next() {
        return Err(usage(format!(
            "--credential-expires-at {key}: there is no --credential of that key"
        )));
    }

    reader.warn();

    let mut refresh = found.refresh.or_else(|| args.mint.refresh());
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
        extra_credentials: Vec::from_iter(args.add_credential.into_iter().map(|given| given.key)),
        allow_long_lived: args.allow_long_lived,
        // Each run may ask the user to unlock a password manager.
        skip_check: args.mint.no_wait || args.key_command.is_tried(),
        labels: unique(args.label)?,
    };
    let wait = (!args.mint.no_wait).then_some(args.mint.wait);
    let name = request.name.clone();
    let code = register(request, wait, client).await?;
    missing.warn(&name);
    Ok(code)
}

/// The refresh for `--from-command` or `--command`. `given` are the static credentials.
async fn from_command(
    args: &ProviderCreateArgs,
    given: &BTreeMap<String, String>,
    settings: &BTreeMap<String, String>,
    client: &ClientContext,
) -> Result<Existing> {
    let mut options = args.mint.refresh().unwrap_or_default();
    let mut key = std::mem::take(&mut options.credential_key);
    if options != v1::ConfigureRefreshRequest::default() {
        return Err(usage(
            "the options for an issuer have no effect on a key from a command",
        ));
    }
    if key.is_empty() {
        let profile = calls::profile(&args.r#type, client).await?;
        key = key_command::usual_key(&profile, &Vec::from_iter(given.keys()))?;
    }
    let command = &args.key_command;
    let server = command.server_setting(&args.r#type, settings, true, client);
    Ok(Existing {
        config: server.await?.into_iter().collect(),
        refresh: Some(command.refresh(key, None, client).await?),
        ..Existing::default()
    })
}

/// Searches this machine for `--from-existing`.
async fn from_existing(
    args: &ProviderCreateArgs,
    settings: &BTreeMap<String, String>,
    client: &ClientContext,
) -> Result<Existing> {
    let profile = calls::profile(&args.r#type, client).await?;
    let name = args.name.name.as_ref().or(args.name.name_flag.as_ref());
    let search = Search {
        credentials: &[],
        name: name.map_or("", String::as_str),
        profile: &profile,
        settings,
        options: args.mint.refresh().unwrap_or_default(),
        is_new: true,
        command: None,
        needs_keys: !args.credential.is_empty() || !args.credential_expires_at.is_empty(),
        restrictions: Restrictions::in_settings(&profile, settings),
    };
    search.run(client).await
}

//! `evermint provider update` and `rename`: change an existing provider.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use evermint_core::destinations::SERVER_PREFIX;
use evermint_core::identity::IDENTITY;
use evermint_core::strategy::Strategy;
use evermint_process::exit::usage;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::hints::note_destinations;
use crate::common::labels;
use crate::common::queries;
use crate::common::value::{KeyValue, ValueReader, end, unique};
use crate::provider::calls::{self, change, statics};
use crate::provider::cloud_login::saved_scope;
use crate::provider::consent::ConsentArgs;
use crate::provider::discover::GoogleArgs;
use crate::provider::existing::{Existing, Search};
use crate::provider::key_command::KeyCommandArgs;
use crate::provider::minted::show_minted;
use crate::provider::restrictions::Restrictions;
use crate::refresh::mint_outcome::WAIT;

#[derive(Args, Debug)]
#[command(mut_group("key_command", |group| group.conflicts_with_all(OTHER_SOURCES)))]
pub struct ProviderUpdateArgs {
    /// Name within the workspace.
    name: String,
    /// Replace the stored key with a host or cluster identity. The key is kept until the identity
    /// has minted a token.
    #[arg(long, value_parser = ["host", "cluster"], value_name = "WHOSE")]
    identity: Option<String>,
    /// A setting to add or replace (repeatable): KEY=VALUE, or a source as for --credential.
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// A setting or material to delete (repeatable); `scopes` returns to those of the type.
    #[arg(long = "remove-config", value_name = "KEY")]
    delete_config: Vec<String>,
    /// A credential to replace, or one of the type to add (repeatable), as for `provider create`.
    /// A new key file or client secret replaces the one that mints.
    #[arg(long, value_name = "KEY=SOURCE")]
    credential: Vec<KeyValue>,
    /// A further static credential, whose name the type does not declare (repeatable). It has the
    /// same forms as --credential.
    #[arg(long, value_name = "KEY=SOURCE")]
    add_credential: Vec<KeyValue>,
    /// A static credential to delete (repeatable).
    #[arg(long = "remove-credential", value_name = "KEY")]
    delete_credential: Vec<String>,
    /// Expiry of a static credential (repeatable), as for `provider create`; `KEY=never` removes
    /// it.
    #[arg(long, value_parser = end, value_name = "KEY=TIME")]
    credential_expires_at: Vec<(String, u64)>,
    /// Serve a private key, client secret or refresh token to sandboxes unchanged, or a text that
    /// does not look like a key.
    #[arg(long)]
    allow_long_lived: bool,
    /// A label to add or replace (repeatable).
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    /// A label to delete (repeatable).
    #[arg(long = "remove-label", value_name = "NAME")]
    delete_label: Vec<String>,
    /// Make the change only if the provider is still at this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    google: GoogleArgs,
    /// Replace the credentials with what this machine has now, as `provider create` would. This
    /// also switches to the current account of gcloud, az or aws.
    #[arg(long, conflicts_with_all = OTHER_SOURCES, conflicts_with_all = OTHER_CHANGES)]
    from_existing: bool,

    #[command(flatten)]
    key_command: KeyCommandArgs,

    /// The credential that the command prints, if the provider has several or gets another.
    #[arg(long, value_name = "KEY", requires = "key_command")]
    credential_key: Option<String>,

    #[command(flatten)]
    consent: ConsentArgs,
}

/// The options that cannot be part of the same change as `--from-existing` or a command.
#[rustfmt::skip]
const OTHER_SOURCES: [&str; 5] = ["add_credential", "credential", "credential_expires_at", "google", "identity"];

/// The further options that `--from-existing` excludes.
#[rustfmt::skip]
const OTHER_CHANGES: [&str; 6] = ["config", "delete_config", "delete_credential", "delete_label", "if_version", "label"];

pub(super) async fn update(args: ProviderUpdateArgs, client: &ClientContext) -> Result<ExitCode> {
    let mut reader = ValueReader::default();
    let mut config = reader.plain(&args.config)?;
    let found = if args.key_command.is_given() {
        from_command(&args, &config, client).await?
    } else if args.from_existing {
        from_existing(&args, client).await?
    } else {
        Existing::from_google(&args.google)?
    };
    config.extend(found.config);

    let mut values = found.credentials;
    values.extend(reader.secret(&[&args.credential[..], &args.add_credential].concat())?);
    if let Some(identity) = args.identity {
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
        extra_credentials: Vec::from_iter(args.add_credential.into_iter().map(|given| given.key)),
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
    if let Some(refresh) = &found.refresh {
        let provider = std::slice::from_ref(&request.name);
        (args
            .consent
            .ask_for(provider, &refresh.credential_key, client))
        .await?;
    }
    match found.refresh {
        Some(refresh) if changes == 0 && request.expected_version.is_none() => {
            switch_to_command(request.name, refresh, client).await
        }
        Some(refresh) => {
            let refresh = Some(refresh);
            change(v1::UpdateProviderRequest { refresh, ..request }, client).await
        }
        None if changes == 0 => Err(usage("nothing to change: give --config, --credential, …")),
        None => change(request, client).await,
    }
}

/// The refresh for `--from-command`, `--command` and their options. `given` are the settings on the
/// command line.
async fn from_command(
    args: &ProviderUpdateArgs,
    given: &BTreeMap<String, String>,
    client: &ClientContext,
) -> Result<Existing> {
    let provider = queries::provider(&args.name, true, client).await?;
    let key = match (&args.credential_key, provider.credentials.as_slice()) {
        (Some(key), _) | (None, [v1::Credential { key, .. }]) => key.clone(),
        (None, _) => {
            return Err(usage(
                "add --credential-key with the credential that the command prints",
            ));
        }
    };
    let refreshes = refreshes(&args.name, client).await?;
    let stored = refreshes.iter().find(|status| status.credential_key == key);

    let command = &args.key_command;
    let (settings, is_given) = if given.is_empty() {
        (&provider.config, false)
    } else {
        (given, true)
    };
    let server = command.server_setting(&provider.r#type, settings, is_given, client);
    Ok(Existing {
        config: server.await?.into_iter().collect(),
        refresh: Some(command.refresh(key, stored, client).await?),
        ..Existing::default()
    })
}

/// Searches this machine for `--from-existing`.
async fn from_existing(args: &ProviderUpdateArgs, client: &ClientContext) -> Result<Existing> {
    let provider = queries::provider(&args.name, true, client).await?;
    let profile = calls::profile(&provider.r#type, client).await?;
    let refreshes = refreshes(&args.name, client).await?;

    // The user's own session would have other permissions than a role, and a refresh cannot
    // replace several static credentials in one change.
    let assumes_role = refreshes
        .iter()
        .any(|status| matches!(status.strategy.parse(), Ok(Strategy::AwsStsAssumeRole)));
    let has_copy = provider
        .credentials
        .iter()
        .any(|credential| credential.key == "AWS_SECRET_ACCESS_KEY");
    let command = refreshes
        .iter()
        .find_map(|status| status.public_material.get("command"));

    // az can ask for the same API as before.
    let restrictions = Restrictions::in_refreshes(&profile, &provider.config, &refreshes);
    let mut options = v1::ConfigureRefreshRequest::default();
    let mut specs = profile.credentials.iter().flat_map(|c| &c.refresh);
    if specs.any(|spec| spec.is_of_entra()) {
        let replica = client.gateways.personal_replica();
        let saved = replica.zip(command);
        let scope = saved.and_then(|(replica, name)| saved_scope(&replica, name));
        options.scopes = scope.map_or(restrictions.scopes.clone(), |scope| vec![scope]);
    }

    let search = Search {
        name: &args.name,
        profile: &profile,
        settings: &provider.config,
        credentials: &provider.credentials,
        options,
        restrictions,
        is_new: false,
        command: command.map(String::as_str),
        needs_keys: assumes_role || has_copy,
    };
    let mut found = search.run(client).await?;

    // With a tool's login, the provider keeps its project and its region.
    if found.refresh.is_some() {
        found.config.clear();
    }

    if let Some(server) = found.base_url.take() {
        let url = found.config[&server.setting].clone();
        let own_setting = format!("{SERVER_PREFIX}{}", server.key);
        let has_own_setting = provider.config.contains_key(&own_setting);
        let (own, others): (Vec<_>, Vec<_>) =
            (provider.credentials.iter()).partition(|c| c.key == server.key);
        let is_added = own.is_empty()
            && !others.is_empty()
            && profile.credential_for(&server.key.parse()?).is_some();

        if (is_added || (has_own_setting && use_base_url(&args.name, &others, client).await))
            && provider.config.get(&server.setting) != Some(&url)
        {
            found.config.remove(&server.setting);
        }

        // A base URL alone does not say which of several keys it is for.
        let is_credential =
            found.credentials.contains_key(&server.key) && (is_added || !own.is_empty());
        if is_credential && (has_own_setting || !others.is_empty()) {
            found.config.insert(own_setting, url);
        }
    }
    Ok(found)
}

/// Whether a new base URL of `provider` could stop calls with one of its `keys`. It does not affect
/// a key that only routes with their own URL send.
async fn use_base_url(provider: &str, keys: &[&v1::Credential], client: &ClientContext) -> bool {
    // An update does not need the scope `inference:read`.
    let routes = crate::inference::all(client).await;
    let has_plain_route = |key: &v1::Credential| match &routes {
        Ok(routes) => routes.iter().any(|route| {
            route.provider == provider
                && route.url.is_empty()
                && route.effective_credential_key == key.key
        }),
        Err(_) => !key.destinations.is_empty(),
    };
    (keys.iter()).any(|key| key.destinations != key.route_only_destinations || has_plain_route(key))
}

async fn refreshes(name: &str, client: &ClientContext) -> Result<Vec<v1::RefreshStatus>> {
    let found = queries::find_refreshes(client, &client.workspace, name, "").await?;
    Ok(found.unwrap_or_default())
}

/// Lets a command supply the provider's credential from now on.
async fn switch_to_command(
    name: String,
    refresh: v1::ConfigureRefreshRequest,
    client: &ClientContext,
) -> Result<ExitCode> {
    let request = v1::ConfigureRefreshRequest {
        workspace: client.workspace.clone(),
        provider: name.clone(),
        ..refresh
    };
    let answer = client.gateways.write(request).await?;
    note_destinations(&answer.destinations);

    let written = v1::GetProviderResponse {
        position: answer.position,
        ..queries::provider_response(&name, true, client).await?
    };
    let minting = answer.status.filter(|_| !answer.unchanged_material);
    show_minted(
        "updated",
        written,
        &[],
        Vec::from_iter(minting),
        Some(WAIT),
        client,
    )
    .await
}

pub(super) async fn rename(
    name: String,
    new_name: String,
    client: &ClientContext,
) -> Result<ExitCode> {
    let request = v1::UpdateProviderRequest {
        workspace: client.workspace.clone(),
        name,
        new_name,
        ..Default::default()
    };
    change(request, client).await
}

//! `evermint provider login`: lets the operator authorize a provider at its issuer, and stores the
//! grant in the cluster.
//!
//! The options fill a `Draft` of the request, and `--discover` completes it from the server's
//! metadata. The cluster validates the draft, the user logs in with a browser or a device code, and
//! the cluster stores the result. The OAuth protocols themselves are in `evermint-minter`.

mod app;
mod args;
mod browser;
mod cluster;
pub(crate) mod discover;
mod draft;

mod elsewhere;
mod hosted;
mod identity_provider;
mod issuer_rules;

use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
pub use app::AppArgs;
use args::Flow;
pub use args::{EXAMPLES, LoginArgs};
use browser::Redirect;
use discover::{Discovery, here};
use draft::{Draft, setting};
use evermint_core::credential::RefreshConfig;
use evermint_core::profile::Profile;
use evermint_core::profile::login::ExpectedIssuer;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_minter::{BrowserLogin, HttpMinter, LoginError, LoginGrant, LoginRequest, WebClient};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use url::Url;

use crate::common::context::ClientContext;
use crate::provider::calls;

pub async fn login(args: LoginArgs, client: &ClientContext) -> Result<ExitCode> {
    let known = Draft::provider(&args.name, client).await?;
    let profile = profile(&args, known.as_ref(), client).await?;
    let mut draft = match Draft::new(&args, known, profile, client).await {
        Ok(draft) => draft,
        Err(error) => return Err(elsewhere::advise(error, &args, client).await),
    };
    let stored = draft.setting(setting::SERVER).map(Url::parse).transpose();
    let server = args
        .discover
        .clone()
        .or(stored.context("the stored discovery_url")?);
    refuse_unused_options(&args, &draft, server.is_some())?;

    let flow = choose_flow(&args, &draft);
    if draft.spec.strategy == Strategy::OAuth2RefreshToken && flow == Flow::Redirect {
        hosted::select(&args, &mut draft, client).await?;
    }

    let web = || WebClient::new(&here()?).context("cannot set up HTTPS");
    let mut discovery: Option<Discovery> = None;
    if let Some(server) = &server {
        let web = web()?;
        discovery = Some(discover::discover(&web, server, &args, &mut draft, flow).await?);
    }
    if discovery.is_none() && !args.scope.is_empty() {
        draft.set_scopes(&args.scope);
    }

    if draft.is_hosted {
        return hosted::log_in(&args, draft, client).await;
    }

    let identity_provider = draft.setting(setting::IDENTITY_PROVIDER).map(str::to_owned);
    let user_login = async {
        if draft.spec.strategy == Strategy::OAuth2RefreshToken {
            return log_in(&args, &mut draft, discovery, flow, client).await;
        }
        if let (Some(id), Some(Discovery { issuer, .. })) = (&identity_provider, &discovery)
            && let Some(found) =
                identity_provider::configure(&web()?, id, issuer, &mut draft).await?
        {
            let minter = HttpMinter::new(&here()?)?;
            identity_provider::log_in(&minter, found, &mut draft, args.page_opener()).await?;
        }
        Ok(())
    };
    let done = tokio::time::timeout(args.timeout.get(), user_login).await;
    done.map_err(|_| anyhow!("there was no login within {}", args.timeout))??;

    cluster::store(&args.name, &draft, flow, client).await
}

/// A provider that first logged in with a device code keeps that flow, unless an option asks for a
/// redirect.
fn choose_flow(args: &LoginArgs, draft: &Draft) -> Flow {
    let wants_redirect = args.browser
        || args.hosted
        || args.redirect_uri.is_some()
        || args.authorization_endpoint.is_some();
    let was_on_device = draft.stored(setting::FLOW).is_some();

    if args.device || (was_on_device && !wants_redirect) {
        Flow::Device
    } else {
        Flow::Redirect
    }
}

/// The profile of the provider, or that of `--type` for a new one.
async fn profile(
    args: &LoginArgs,
    known: Option<&v1::Provider>,
    client: &ClientContext,
) -> Result<Profile> {
    let name = &args.name;
    let kind = args.r#type.as_ref().or(known.map(|known| &known.r#type));
    let kind = kind.ok_or_else(|| match args.discover {
        Some(_) => usage("--discover needs --type, such as --type mcp"),
        None => advised(
            format!("there is no provider {name}"),
            "add --type TYPE to create it with this login",
        ),
    })?;

    let profile = calls::profile(kind, client).await?;
    let is_type = |kind: &str| {
        let mut ids = profile.aliases.iter().chain([&profile.id]);
        ids.any(|id| id.as_str().eq_ignore_ascii_case(kind))
    };
    match known.filter(|known| !is_type(&known.r#type)) {
        None => Ok(profile),
        Some(known) => Err(usage(format!(
            "provider {name} is of type {}, and --type cannot change that: leave it out, or use another name",
            known.r#type
        ))),
    }
}

fn refuse_unused_options(args: &LoginArgs, draft: &Draft, has_server: bool) -> Result<()> {
    use Strategy::{OAuth2ClientCredentials, OAuth2JwtBearer, OAuth2RefreshToken};
    let strategy = draft.spec.strategy;
    if ![OAuth2RefreshToken, OAuth2ClientCredentials, OAuth2JwtBearer].contains(&strategy) {
        return Err(usage(format!(
            "{strategy} has no login: see `evermint provider create --help`"
        )));
    }

    let has_user = strategy == OAuth2RefreshToken;
    let has_identity_provider = draft.setting(setting::IDENTITY_PROVIDER).is_some();
    let has_device_page = args.device_authorization_endpoint.is_some();
    let has_redirect = args.browser || args.redirect_uri.is_some();

    let for_server = [
        (args.client_metadata_url.is_some(), "--client-metadata-url"),
        (args.assume_pkce, "--assume-pkce"),
        (args.identity_provider.is_some(), "--identity-provider"),
        (!has_user, "--strategy"),
    ];
    let for_user = [
        (args.device || has_device_page, "--device"),
        (args.assume_pkce, "--assume-pkce"),
        (args.hosted, "--hosted"),
        (has_redirect && !has_identity_provider, "a redirect"),
    ];

    for (options, apply, why) in [
        (for_server, has_server, "without --discover"),
        (for_user, has_user, "with this strategy"),
    ] {
        if !apply && let Some((_, option)) = options.iter().find(|(is_given, _)| *is_given) {
            return Err(usage(format!("{option} would have no effect {why}")));
        }
    }
    Ok(())
}

/// Lets the user log in, and puts the grant into the draft.
async fn log_in(
    args: &LoginArgs,
    draft: &mut Draft,
    discovery: Option<Discovery>,
    flow: Flow,
    client: &ClientContext,
) -> Result<()> {
    let plan = match cluster::plan(&args.name, draft, flow, client).await {
        Ok(plan) => plan,
        Err(error) => return Err(elsewhere::advise(error, args, client).await),
    };
    let mut values = RefreshRequest {
        material: draft.spec.placed_in(&plan.token_url),
        ..Default::default()
    };
    values.material.extend(plan.material.clone());
    let rules = draft
        .profile
        .plan(&draft.spec, &plan.config, values)
        .login
        .rules;
    let request = LoginRequest::new(plan.scopes.clone(), rules, &plan.material, &plan.token_url);

    let grant = match flow {
        Flow::Device => on_device(draft, &plan, &request).await?,
        Flow::Redirect => in_browser(args, draft, &plan, request, discovery).await?,
    };

    draft.connect(&grant.connection, &plan.config)?;
    draft.offer(
        REFRESH_TOKEN,
        grant.material.expose_str().unwrap_or_default(),
    );
    Ok(())
}

async fn on_device(
    draft: &Draft,
    plan: &v1::LogInResponse,
    request: &LoginRequest,
) -> Result<LoginGrant> {
    if plan.kept.iter().any(|name| name.starts_with("client_")) {
        return Err(usage(
            "the cluster does not give the client's secret to anyone, and --device needs it here: add --credential client_secret=@FILE",
        ));
    }

    let minter = HttpMinter::new(&here()?)?;
    let config = &RefreshConfig {
        material: plan.material.clone(),
        ..RefreshConfig::new(draft.spec.strategy, &plan.token_url)
    };
    let secrets = draft.spec.material.iter().filter(|m| m.secret);
    let secrets = &secrets
        .filter_map(|m| Some((m.name.clone(), Secret::from(draft.given(&m.name)?))))
        .collect();

    let started = minter.start_device_login(config, secrets, &plan.page, request);
    let login = started.await?;
    let (page, code) = (&login.page, &login.user_code);
    note(&format!("open {page} and enter the code {code}"));
    if let Some(page) = &login.page_with_code {
        note(&format!("or open {page}"));
    }

    let on_error = |cause: &str| note(&format!("warning: {cause}; still waiting for the login"));
    let grant = minter.finish_device_login(config, secrets, login, on_error);
    grant.await.map_err(|error| match error {
        LoginError::Expired => advised(error.to_string(), "repeat the command"),
        _ => error.into(),
    })
}

async fn in_browser(
    args: &LoginArgs,
    draft: &Draft,
    plan: &v1::LogInResponse,
    request: LoginRequest,
    discovery: Option<Discovery>,
) -> Result<LoginGrant> {
    let redirect = match discovery.and_then(|found| found.redirect) {
        Some(redirect) => redirect,
        None => {
            Redirect::announce(Redirect::select(
                draft.setting(setting::REDIRECT_URI),
                &request.rules,
            )?)
            .await?
        }
    };

    let issuer = ExpectedIssuer::from_settings(&plan.config, &plan.page, &plan.token_url);
    let login = BrowserLogin::start(redirect.uri.to_string(), request)?.at(Some(issuer));
    let client_id = plan
        .material
        .get("client_id")
        .context("the plan has no client_id")?;
    let page = login
        .url(&plan.page, client_id)
        .map_err(|error| usage(error.to_string()))?;
    redirect.receive(login, &page, args.page_opener()).await
}

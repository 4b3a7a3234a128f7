//! `evermint provider login`: the terminal's side of a login. The protocols are in `evermint-minter`.

mod app;
mod args;
mod browser;
mod discover;
mod draft;
mod hand_over;
mod hosted;
mod identity_provider;
mod prepare;

use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
pub use app::AppArgs;
pub use args::{EXAMPLES, LoginArgs};
use browser::Redirect;
use discover::Discovery;
use draft::{Draft, setting};
use evermint_core::profile::Profile;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::strategy::Strategy;
use evermint_minter::{
    BrowserLogin, HttpMinter, IssuerMetadata, LoginError, LoginGrant, WebClient,
};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use prepare::{Prepared, here};
use url::Url;

use crate::common::context::ClientContext;
use crate::provider::calls;

pub async fn login(args: LoginArgs, client: &ClientContext) -> Result<ExitCode> {
    let known = Draft::provider(&args.name, client).await?;
    let profile = profile(&args, known.as_ref(), client).await?;
    let mut draft = Draft::new(&args, known, profile, client).await?;
    let stored = draft.setting(setting::SERVER).map(Url::parse).transpose();
    let server = args
        .discover
        .clone()
        .or(stored.context("the stored discovery_url")?);
    refuse_unused_options(&args, &draft, server.is_some())?;
    let wants_redirect = args.browser || args.hosted || args.redirect_uri.is_some();
    let was_on_device = draft.stored(setting::FLOW).is_some()
        && !(wants_redirect || args.authorization_endpoint.is_some());
    let is_on_device = args.device || was_on_device;
    if draft.spec.strategy == Strategy::OAuth2RefreshToken && !is_on_device {
        hosted::select(&args, &mut draft, client).await?;
    }

    let web = || WebClient::new(&here()?).context("cannot set up HTTPS");
    let mut discovery: Option<Discovery> = None;
    if let Some(server) = &server {
        let web = web()?;
        discovery = Some(discover::discover(&web, server, &args, &mut draft, is_on_device).await?);
    }
    if discovery.is_none() && !args.scope.is_empty() {
        draft.set_scopes(&args.scope);
    }
    if draft.is_hosted {
        return hosted::log_in(&args, draft, client).await;
    }
    let identity_provider = draft.setting(setting::IDENTITY_PROVIDER).map(str::to_owned);
    let user = async {
        if draft.spec.strategy == Strategy::OAuth2RefreshToken {
            return log_in(&args, &mut draft, discovery, is_on_device).await;
        }
        if let (Some(id), Some(Discovery { issuer, .. })) = (&identity_provider, &discovery)
            && let Some(found) =
                identity_provider::configure(&web()?, id, issuer, &mut draft).await?
        {
            let minter = HttpMinter::new(&here()?)?;
            identity_provider::log_in(&minter, found, &mut draft, !args.no_browser).await?;
        }
        Ok(())
    };
    let done = tokio::time::timeout(args.timeout.get(), user).await;
    done.map_err(|_| anyhow!("there was no login within {}", args.timeout))??;
    hand_over::hand_over(&args.name, draft, client).await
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
            "{strategy} has no login: use `provider create`"
        )));
    }
    let has_user = strategy == OAuth2RefreshToken;
    let has_identity_provider = draft.setting(setting::IDENTITY_PROVIDER).is_some();
    let (of_server, of_user) = ("without --discover", "with this strategy");
    let has_device_page = args.device_authorization_endpoint.is_some();
    let has_redirect = args.browser || args.redirect_uri.is_some();
    let unused = [
        (
            !has_server && args.client_metadata_url.is_some(),
            "--client-metadata-url",
            of_server,
        ),
        (!has_server && args.assume_pkce, "--assume-pkce", of_server),
        (
            !has_server && args.identity_provider.is_some(),
            "--identity-provider",
            of_server,
        ),
        (!has_server && !has_user, "--strategy", of_server),
        (
            !has_user && (args.device || has_device_page),
            "--device",
            of_user,
        ),
        (!has_user && args.assume_pkce, "--assume-pkce", of_user),
        (!has_user && args.hosted, "--hosted", of_user),
        (
            !has_user && !has_identity_provider && has_redirect,
            "a redirect",
            of_user,
        ),
    ];
    match unused.into_iter().find(|(is_unused, ..)| *is_unused) {
        Some((_, option, why)) => Err(usage(format!("{option} would have no effect {why}"))),
        None => Ok(()),
    }
}

/// Lets the user log in, and puts the grant into the draft.
async fn log_in(
    args: &LoginArgs,
    draft: &mut Draft,
    discovery: Option<Discovery>,
    is_on_device: bool,
) -> Result<()> {
    let prepared = prepare::prepare(draft, is_on_device)?;
    let scopes = prepared.request.scopes.join(" ");
    let grant = match is_on_device {
        true => on_device(&prepared).await?,
        false => in_browser(args, draft, prepared, discovery).await?,
    };
    draft.connect(&grant.connection)?;
    draft.offer(
        REFRESH_TOKEN,
        grant.material.expose_str().unwrap_or_default(),
    );
    if !scopes.is_empty() {
        draft.offer("login_scope", &scopes);
    }
    Ok(())
}

async fn on_device(prepared: &Prepared) -> Result<LoginGrant> {
    if prepared.has_hidden_secret {
        return Err(usage(
            "the cluster does not give the client's secret to anyone, and --device needs it here: add --credential client_secret=@FILE",
        ));
    }
    let minter = HttpMinter::new(&here()?)?;
    let (config, secrets) = (&prepared.config, &prepared.secrets);
    let started = minter.start_device_login(config, secrets, &prepared.page, &prepared.request);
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
    prepared: Prepared,
    discovery: Option<Discovery>,
) -> Result<LoginGrant> {
    let client_id = prepared.config.material.get("client_id");
    let client_id =
        client_id.ok_or_else(|| usage("client_id is missing: --config client_id=ID"))?;
    let (issuer, redirect) = discovery
        .map(|found| (found.issuer, found.redirect))
        .unzip();
    let redirect = match redirect.flatten() {
        Some(redirect) => redirect,
        None => {
            let chosen = draft.setting(setting::REDIRECT_URI);
            let uri = Redirect::select(chosen, &prepared.request.rules)?;
            Redirect::announce(uri).await?
        }
    };
    let named = draft.setting(setting::ISSUER).map(|id| IssuerMetadata {
        issuer: id.to_owned(),
        authorization_response_iss_parameter_supported: draft.setting(setting::RESPONSE_ISS)
            == Some("required"),
        ..IssuerMetadata::default()
    });
    let issuer = issuer.or(named);
    let login = BrowserLogin::start(redirect.uri.to_string(), prepared.request)?.at(issuer);
    let page = login.url(&prepared.page, client_id).map_err(usage)?;
    redirect.receive(login, &page, !args.no_browser).await
}

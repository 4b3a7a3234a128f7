//! Cross-App Access: the user logs in at the organization's identity provider, which grants the
//! access to a server.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use evermint_core::credential::RefreshConfig;
use evermint_core::profile::login::ExpectedIssuer;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use evermint_minter::{BrowserLogin, HttpMinter, IssuerMetadata, LoginRequest, WebClient};
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use url::Url;

use super::args::PageOpener;
use super::browser::Redirect;
use super::draft::{Draft, setting};
use super::issuer_rules::IssuerRules;

const TOKEN_URL: &str = "idp_token_url";
const CLIENT_ID: &str = "idp_client_id";
const CLIENT_SECRET: &str = "idp_client_secret";
const ID_TOKEN: &str = "idp_id_token";
const ID_TOKEN_FILE: &str = "idp_id_token_file";
const REFRESH_TOKEN: &str = "idp_refresh_token";

/// Reads the metadata of the identity provider `id`, which makes assertions for `audience`. Returns
/// it if the user has to log in there, because no token of theirs is given.
pub(super) async fn configure(
    web: &WebClient,
    id: &str,
    audience: &IssuerMetadata,
    draft: &mut Draft,
) -> Result<Option<IssuerMetadata>> {
    let url = Url::parse(id).map_err(|e| usage(format!("--identity-provider {id}: {e}")))?;
    let provider = web.issuer(id, &url).await;
    let provider = provider.map_err(|why| anyhow!("cannot use the identity provider: {why}"))?;
    draft.offer(TOKEN_URL, &provider.token_endpoint);
    draft.offer("idp_audience", &audience.issuer);

    for (name, place) in [
        ("client_id", "the server's issuer"),
        (CLIENT_ID, "the identity provider"),
    ] {
        if value(draft, name).is_none() {
            return Err(usage(format!(
                "the id of the client at {place} is missing: add --config {name}=ID"
            )));
        }
    }

    let has_token = [ID_TOKEN_FILE, ID_TOKEN, REFRESH_TOKEN]
        .iter()
        .any(|name| value(draft, name).is_some());
    let is_stored = draft
        .status
        .material
        .iter()
        .any(|name| name == CLIENT_SECRET);
    if !has_token && is_stored && draft.given(CLIENT_SECRET).is_none() {
        return Err(usage(format!(
            "the cluster does not give the client's secret to anyone, and the login needs it here: add --credential {CLIENT_SECRET}=@FILE"
        )));
    }
    Ok((!has_token).then_some(provider))
}

/// Logs the user in, and puts their tokens into the draft.
pub(super) async fn log_in(
    minter: &HttpMinter,
    provider: IssuerMetadata,
    draft: &mut Draft,
    opener: PageOpener,
) -> Result<()> {
    let client_id = value(draft, CLIENT_ID).unwrap_or_default().to_owned();
    let mut config = RefreshConfig::new(Strategy::OAuth2RefreshToken, &provider.token_endpoint);
    config.material = BTreeMap::from([("client_id".to_owned(), client_id.clone())]);
    let secret = draft.given(CLIENT_SECRET).map(Secret::from);
    let secrets = BTreeMap::from_iter(secret.map(|s| ("client_secret".to_owned(), s)));

    let mut request = LoginRequest::default();
    request.scopes.push("openid".to_owned());
    let rules = IssuerRules::for_issuer(&provider);
    rules.ask_for_offline_access(&mut request.scopes);
    let parameters = rules.page_parameters(&request.scopes);
    request.rules.parameters.extend(parameters);

    let uri = Redirect::select(draft.setting(setting::REDIRECT_URI), &request.rules)?;
    let redirect = Redirect::announce(uri).await?;
    let login = BrowserLogin::start(redirect.uri.to_string(), request)?;
    let page = login.url(&provider.authorization_endpoint, &client_id);
    let issuer = ExpectedIssuer {
        id: Some(provider.issuer),
        sends_iss: provider.authorization_response_iss_parameter_supported,
        endpoints: [provider.authorization_endpoint, provider.token_endpoint],
    };
    let login = login.at(Some(issuer));
    let page = page.map_err(|error| usage(error.to_string()))?;
    let code = redirect.receive(login, &page, opener).await?;

    let (id_token, refresh_token) = minter.id_token(&config, &secrets, &code.material).await?;
    draft.offer(ID_TOKEN, id_token.expose_str().unwrap_or_default());
    match refresh_token {
        Some(token) => draft.offer(REFRESH_TOKEN, token.expose_str().unwrap_or_default()),
        None => note(
            "warning: the identity provider gave no refresh token, so you will have to log \
             in again when its ID token expires",
        ),
    }
    Ok(())
}

/// An item of material that is given, or public and stored for this client.
fn value<'d>(draft: &'d Draft, name: &str) -> Option<&'d str> {
    if draft.has_new_client && name == "client_id" {
        return draft.given(name);
    }

    let stored = draft.status.public_material.get(name);
    draft.given(name).or(stored.map(String::as_str))
}

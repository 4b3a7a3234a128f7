//! Logins at the OpenID provider of the API, by the authorization code flow with PKCE
//! ([OpenID Connect Core §3.1](https://openid.net/specs/openid-connect-core-1_0.html#CodeFlowAuth)).
//! The replica exchanges the code, so the browser never has a token.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use evermint_client::TokenSource as _;
use evermint_core::credential::RefreshConfig;
use evermint_core::strategy::Strategy;
use evermint_gateway::{LocalApi, LocalLogin};
use evermint_minter::{BrowserLogin, HttpMinter, LoginRequest, WebClient};
use url::Url;

use super::expiring::{Expiring, new_id};

/// The path that begins a login.
pub(crate) const START: &str = "/login/start";
/// The path to which the provider sends the browser back.
pub(crate) const RETURN: &str = "/login/return";

/// Time for a login.
pub(crate) const LOGIN_TIME: Duration = Duration::from_secs(600);

/// The OpenID provider, and the console as its client.
pub struct OpenId {
    /// The provider's URL.
    pub issuer: String,
    /// The console's client at the provider.
    pub client_id: String,
    /// The file with its secret, unless it is a public client.
    pub client_secret_file: Option<PathBuf>,
    /// Fetches the provider's metadata.
    pub web: Arc<WebClient>,
}

/// The logins that have begun, by their OAuth `state` parameter.
pub(crate) type Logins = Expiring<PendingLogin>;

pub(crate) struct PendingLogin {
    pub(crate) login: BrowserLogin,
    nonce: String,
    token_endpoint: String,
    /// The page after the login.
    pub(crate) to: String,
}

impl OpenId {
    /// The name for people.
    pub(crate) fn name(&self) -> String {
        let url = Url::parse(&self.issuer).ok();
        let host = url.as_ref().and_then(Url::host_str);
        host.unwrap_or(&self.issuer).to_owned()
    }

    /// Begins a login that ends at `redirect_uri`. Returns the login page of the provider.
    pub(crate) async fn begin(
        &self,
        redirect_uri: Url,
        to: String,
    ) -> Result<(Url, PendingLogin), String> {
        let provider = self.web.openid_provider(&self.issuer).await;
        let provider = provider.map_err(|error| error.to_string())?;
        let request = LoginRequest {
            scopes: provider.identity_scopes(),
            ..LoginRequest::default()
        };
        let login = BrowserLogin::start(redirect_uri, request);
        let login = login.map_err(|error| error.to_string())?;
        let page = &provider.authorization_endpoint;
        let page = login.url(page, &self.client_id);
        let mut page = page.map_err(|error| error.to_string())?;
        let nonce = new_id();
        page.query_pairs_mut().append_pair("nonce", &nonce);
        let begun = PendingLogin {
            login,
            nonce,
            token_endpoint: provider.token_endpoint,
            to,
        };
        Ok((page, begun))
    }

    /// Ends a login with the URL to which the provider redirected the browser.
    pub(crate) async fn finish(
        &self,
        minter: &HttpMinter,
        api: &LocalApi,
        begun: &PendingLogin,
        redirected: &Url,
    ) -> Result<LocalLogin, String> {
        let code = begun.login.material(redirected);
        let code = code.map_err(|error| error.to_string())?;

        // The minter exchanges the code, so describe the console's client as a refresh
        // configuration.
        let mut config = RefreshConfig::new(Strategy::OAuth2RefreshToken, &begun.token_endpoint);
        let mut public = vec![("client_id", self.client_id.as_str())];
        let mut secrets = BTreeMap::new();
        if let Some(path) = &self.client_secret_file {
            let secret = evermint_client::TokenFile::new(path).token().await;
            let secret = secret.map_err(|error| format!("cannot read {error}"))?;
            secrets.insert("client_secret".to_owned(), secret);

            // Every OpenID provider has to support this method (RFC 6749 §2.3.1).
            public.push(("client_auth", "client_secret_basic"));
        }
        let public = public.into_iter();
        config.material = public.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();

        let id_token = minter.id_token(&config, &secrets, &code).await;
        let (id_token, _) = id_token.map_err(|error| error.to_string())?;
        let login = api.log_in(&id_token, &self.client_id, &begun.nonce);
        login.await.map_err(|status| status.message().to_owned())
    }
}

//! Completes a login from what a server publishes: its issuer, its scopes, and a client.

use anyhow::{Result, anyhow};
use evermint_core::mint::FailureKind;
use evermint_core::profile::RefreshSpec;
use evermint_core::profile::known_issuer::takes_resource;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_minter::{
    Config, Discovered, IssuerMetadata, RedirectUri, WebClient, check_client_metadata_url,
};
use evermint_process::exit::{advised, usage};
use evermint_process::proxies;
use evermint_process::stdio::note;
use evermint_proto::v1;
use url::Url;

use super::args::{Flow, LoginArgs};
use super::browser::Redirect;
use super::draft::{Draft, setting, words};
use super::issuer_rules::IssuerRules;
use crate::refresh::mint_outcome::has_cause;

const CLIENT_ID: &str = "client_id";
const CLIENT_SECRET: &str = "client_secret";
const CLIENT_AUTH: &str = "client_auth";
const RESOURCE: &str = "resource";

/// The values of [`setting::REGISTRATION`].
const MANUAL: &str = "pre-registered";
const DOCUMENT: &str = "metadata-document";
const DYNAMIC: &str = setting::DYNAMIC;

/// The issuer of a server.
pub(super) struct Discovery {
    pub issuer: IssuerMetadata,
    /// The redirect URI of a dynamic client, whose port is open.
    pub redirect: Option<Redirect>,
}

/// Reads the metadata of `server`, and puts its endpoints, scopes and a client into the draft.
pub(super) async fn discover(
    web: &WebClient,
    server: &Url,
    args: &LoginArgs,
    draft: &mut Draft,
    flow: Flow,
) -> Result<Discovery> {
    let old_issuer = draft.stored(setting::ISSUER);
    let found = web.discover(server, old_issuer.unwrap_or_default()).await;
    let found = found.map_err(|problem| {
        advised(
            format!("cannot find the issuer of {server}: {problem}"),
            "check the URL, or give the endpoints with --authorization-endpoint and --token-url",
        )
    })?;

    let issuer = &found.issuer;
    let is_same_issuer = match old_issuer {
        Some(old) => old == issuer.issuer,
        None => draft.status.token_url == issuer.token_endpoint,
    };
    if !is_same_issuer && let Some(old) = old_issuer {
        note(&format!(
            "{server} has the issuer {:?} in place of {old:?}",
            issuer.issuer
        ));
    }

    let rules = IssuerRules::for_issuer(issuer);
    let has_user = draft.spec.strategy == Strategy::OAuth2RefreshToken;
    if has_user && flow == Flow::Redirect && !found.has_pkce() && !rules.has_pkce() {
        let methods = &issuer.code_challenge_methods_supported;
        let may_assume_pkce = methods.is_empty() && (args.assume_pkce || is_same_issuer);
        if !may_assume_pkce {
            return Err(advised(
                format!(
                    "the issuer of {server} does not announce PKCE with S256, which MCP requires"
                ),
                "if its metadata only lacks code_challenge_methods_supported, add --assume-pkce",
            ));
        }
    }

    let old_scopes = if is_same_issuer {
        words(draft.stored(setting::SCOPES))
    } else {
        Vec::new()
    };
    let resource = draft.given(RESOURCE).unwrap_or(&found.resource);
    let listed = rules.server_scopes(&found.scopes, resource, draft.spec.strategy);
    let mut scopes = login_scopes(args, &listed, &old_scopes);
    if has_user {
        rules.ask_for_offline_access(&mut scopes);
    }
    draft.set_scopes(&scopes);

    describe_server(draft, server, &found);
    if has_user {
        set_pages(draft, issuer, &rules, flow)?;
    }
    if let Some(login) = rules.login.as_ref().filter(|_| has_user && !is_same_issuer) {
        use_defaults_of(login, draft, flow);
    }

    let client = ClientSelection {
        web,
        args,
        issuer,
        is_same_issuer,
        flow,
        has_new_scopes: scopes.iter().any(|scope| !old_scopes.contains(scope)),
    };
    let redirect = client.select(draft).await?;
    client.choose_authentication(draft);

    Ok(Discovery {
        issuer: found.issuer,
        redirect,
    })
}

/// The scopes of the login. A later login keeps the `old` ones (step-up), unless it starts anew
/// with `--discover` and `--scope`.
fn login_scopes(args: &LoginArgs, listed: &[String], old: &[String]) -> Vec<String> {
    let (old, more) = match (args.discover.is_some(), args.scope.is_empty()) {
        (true, false) => (&[][..], &args.scope[..]),
        (false, false) => (old, &args.scope[..]),
        (false, true) if !old.is_empty() => (old, &[][..]),
        (_, true) => (old, listed),
    };
    let mut scopes = old.to_vec();
    for scope in more.iter().flat_map(|text| words(Some(text.as_str()))) {
        if !scopes.contains(&scope) {
            scopes.push(scope);
        }
    }
    scopes
}

/// Sets the server and its issuer. The profile says whether the provider also needs the server's
/// URL and host.
fn describe_server(draft: &mut Draft, server: &Url, found: &Discovered) {
    draft.set(setting::SERVER, server.as_str());
    draft.set(setting::ISSUER, &found.issuer.issuer);
    if found.issuer.authorization_response_iss_parameter_supported {
        draft.set(setting::RESPONSE_ISS, "required")
    } else {
        draft.forgotten.push(setting::RESPONSE_ISS)
    }
    draft.token_url = Some(found.issuer.token_endpoint.clone());

    let mut material = draft.spec.material.iter();
    if material.any(|m| m.name == RESOURCE && (m.required || found.has_resource_metadata)) {
        draft.offer(RESOURCE, &found.resource);
    }

    let key = draft
        .profile
        .config
        .iter()
        .find(|key| key.is_called("host"));
    let key = key.filter(|key| !draft.config.keys().any(|name| key.is_called(name)));
    if let (Some(host), Some(name)) = (server.host_str(), key.map(|key| key.name.clone())) {
        draft.set(&name, host);
    }
}

/// Gives the first login at a known issuer the replay policy and the redirect URI of that issuer's
/// profile.
fn use_defaults_of(login: &RefreshSpec, draft: &mut Draft, flow: Flow) {
    if login.replay == ReplayPolicy::Safe {
        draft.replay = Some(v1::ReplayPolicy {
            kind: v1::replay_policy::Kind::Safe.into(),
            grace_ms: 0,
        });
    }

    let has_preference = !login.login.redirect_uris.is_empty();
    if has_preference
        && flow == Flow::Redirect
        && draft.setting(setting::REDIRECT_URI).is_none()
        && let Some(uri) = RedirectUri::usual(&login.login)
    {
        draft.set(setting::REDIRECT_URI, uri.to_string());
    }
}

fn set_pages(
    draft: &mut Draft,
    issuer: &IssuerMetadata,
    rules: &IssuerRules<'_>,
    flow: Flow,
) -> Result<()> {
    if issuer.authorization_endpoint.is_empty() && flow == Flow::Redirect {
        return Err(advised(
            format!("the issuer {:?} has no login page", issuer.issuer),
            "add --device, or --strategy oauth2-client-credentials for a client without a user",
        ));
    }

    if let Ok(mut page) = Url::parse(&issuer.authorization_endpoint) {
        if let Some(resource) = draft.given(RESOURCE)
            && takes_resource(&issuer.token_endpoint)
        {
            page.query_pairs_mut().append_pair(RESOURCE, resource);
        }
        for (name, value) in rules.page_parameters(&draft.scopes()) {
            page.query_pairs_mut().append_pair(&name, &value);
        }
        draft.set(setting::PAGE, page);
    }

    let device_page = &issuer.device_authorization_endpoint;
    if !device_page.is_empty() && !draft.config.contains_key(setting::DEVICE_PAGE) {
        draft.set(setting::DEVICE_PAGE, device_page);
    }
    Ok(())
}

/// Selects the client in the order of MCP: a pre-registered one, a metadata document, a dynamic
/// one.
struct ClientSelection<'a> {
    web: &'a WebClient,
    args: &'a LoginArgs,
    issuer: &'a IssuerMetadata,
    /// Whether the stored client belongs to this issuer.
    is_same_issuer: bool,
    flow: Flow,
    has_new_scopes: bool,
}

impl ClientSelection<'_> {
    /// Puts a client into the draft. For a dynamically registered one, it returns the redirect that
    /// it was registered with.
    async fn select(&self, draft: &mut Draft) -> Result<Option<Redirect>> {
        let old_id = draft.status.public_material.get(CLIENT_ID).cloned();
        let old_kind = draft.stored(setting::REGISTRATION).map(str::to_owned);
        let old_kind = if old_id.is_some() {
            old_kind.as_deref()
        } else {
            None
        };
        let old_document = if old_kind == Some(DOCUMENT) {
            old_id.as_deref()
        } else {
            None
        };
        let document = self.document(old_document)?;

        let is_given = draft.given(CLIENT_ID).is_some();
        let has_user = draft.spec.strategy == Strategy::OAuth2RefreshToken;
        if self.args.client_metadata_url.is_some() && (is_given || !has_user) {
            return Err(usage(
                "--client-metadata-url would have no effect: it is for a user's login without client_id",
            ));
        }

        if is_given {
            draft.has_new_client =
                !self.is_same_issuer || draft.given(CLIENT_ID) != old_id.as_deref();
            if draft.has_new_client || old_kind.is_none() {
                draft.set(setting::REGISTRATION, MANUAL);
            }
            return Ok(None);
        }

        if old_kind == Some(MANUAL) && !self.is_same_issuer {
            return Err(advised(
                "the stored client is registered at another issuer",
                "register one at the new issuer, and add --config client_id=ID",
            ));
        }
        if !has_user || (old_kind == Some(MANUAL) && self.args.client_metadata_url.is_none()) {
            draft.has_new_client = !self.is_same_issuer;
            return Ok(None);
        }
        if draft.given(CLIENT_SECRET).is_some() {
            return Err(usage(
                "client_secret would have no effect without --config client_id=ID",
            ));
        }

        if old_kind == Some(DYNAMIC)
            && let Some(kept) = self.keep_dynamic(draft).await
        {
            return Ok(Some(kept));
        }

        if let Some(url) = document {
            if self.issuer.client_id_metadata_document_supported {
                draft.has_new_client = old_id.as_ref() != Some(&url);
                draft.offer(CLIENT_ID, &url);
                draft.set(setting::REGISTRATION, DOCUMENT);
                if old_kind == Some(DYNAMIC) {
                    draft.forgotten.push(setting::REDIRECT_URI);
                }
                return Ok(None);
            }
            note("the issuer does not support client ID metadata documents");
        }

        if self.issuer.registration_endpoint.is_empty() && self.is_same_issuer && old_id.is_some() {
            return Ok(None);
        }
        self.register(draft, old_kind == Some(DYNAMIC)).await
    }

    /// Sets how the selected client authenticates at the token endpoint.
    fn choose_authentication(&self, draft: &mut Draft) {
        if draft.given(CLIENT_SECRET).is_some() {
            let keeps_client = self.is_same_issuer && !draft.has_new_client;
            let stored = if keeps_client {
                draft.status.public_material.get(CLIENT_AUTH).cloned()
            } else {
                None
            };
            draft.offer(
                CLIENT_AUTH,
                stored.as_deref().unwrap_or(self.issuer.secret_method()),
            );
        } else if draft.given("client_private_key").is_some() {
            draft.offer("client_assertion_audience", &self.issuer.issuer);
        }
    }

    /// The URL of the client's metadata document.
    fn document(&self, stored: Option<&str>) -> Result<Option<String>> {
        let url = self.args.client_metadata_url.clone();
        let url = url.or(stored.map(str::to_owned));
        let url = url.or_else(|| std::env::var("EVERMINT_CLIENT_METADATA_URL").ok());
        let url = url.filter(|url| !url.is_empty());
        match url.as_deref().map(check_client_metadata_url) {
            Some(Err(problem)) => Err(usage(format!("the client's metadata URL {problem}"))),
            _ => Ok(url),
        }
    }

    /// The redirect of the stored dynamic client, if its registration covers this login and its
    /// port is free.
    async fn keep_dynamic(&self, draft: &Draft) -> Option<Redirect> {
        if has_cause(&draft.status, FailureKind::InvalidClient) {
            note("the issuer no longer knows the stored client, so a new one is registered");
            return None;
        }

        let args = self.args;
        let is_anew = args.discover.is_some() || args.client_metadata_url.is_some();
        let uri = draft.stored(setting::REDIRECT_URI)?;
        let is_covered = !self.has_new_scopes && draft.setting(setting::REDIRECT_URI) == Some(uri);
        if !self.is_same_issuer || is_anew || !is_covered || self.flow == Flow::Device {
            return None;
        }

        let redirect = if draft.is_hosted {
            Redirect::remote(uri.parse().ok()?)
        } else {
            Redirect::open(uri.parse().ok()?).await.ok()?
        };
        note("if the login page does not know the client, repeat the command with --discover");
        Some(redirect)
    }

    /// Registers a client (RFC 7591). The local port is opened first, because many issuers match
    /// the redirect URI exactly.
    async fn register(&self, draft: &mut Draft, was_dynamic: bool) -> Result<Option<Redirect>> {
        if self.issuer.registration_endpoint.is_empty() {
            let or_document = if self.issuer.client_id_metadata_document_supported {
                ", or publish a client ID metadata document and add --client-metadata-url URL"
            } else {
                ""
            };
            return Err(advised(
                format!(
                    "the issuer {:?} does not support dynamic client registration",
                    self.issuer.issuer
                ),
                format!("register one there and add --config client_id=ID{or_document}"),
            ));
        }

        let redirect = match self.flow {
            Flow::Device => None,
            Flow::Redirect => Some(self.open_redirect(draft, was_dynamic).await?),
        };
        let uri = redirect.as_ref().map(|r| &r.uri);
        let scopes = draft.scopes();
        let registered = self.web.register_client(self.issuer, uri, &scopes).await;
        let registered = registered.map_err(|problem| {
            advised(
                format!("cannot register a client: {problem}"),
                "register one at the issuer and add --config client_id=ID, or try another \
                 --redirect-uri",
            )
        })?;

        draft.has_new_client = true;
        draft.set(setting::REGISTRATION, DYNAMIC);
        match uri {
            Some(uri) => draft.set(setting::REDIRECT_URI, uri.to_string()),
            None => draft.forgotten.push(setting::REDIRECT_URI),
        }
        draft.offer(CLIENT_ID, &registered.client_id);
        if let Some(secret) = &registered.client_secret {
            draft.offer(CLIENT_SECRET, secret);
            draft.offer(CLIENT_AUTH, &registered.token_endpoint_auth_method);
        }
        Ok(redirect)
    }

    async fn open_redirect(&self, draft: &Draft, was_dynamic: bool) -> Result<Redirect> {
        let rules = &draft.spec.login;
        let wanted = Redirect::select(draft.setting(setting::REDIRECT_URI), rules)?;
        if draft.is_hosted {
            return Ok(Redirect::remote(wanted));
        }
        match Redirect::open(wanted).await {
            // The user did not choose the port of the last registration, so any free port will do.
            Err(_) if was_dynamic && self.args.redirect_uri.is_none() => {
                let usual = RedirectUri::usual(rules);
                Redirect::open(usual.ok_or_else(|| anyhow!("--redirect-uri is missing"))?).await
            }
            opened => opened,
        }
    }
}

/// The settings for requests from this computer. The operator chose the endpoints, and they may be
/// in a private network.
pub(crate) fn here() -> Result<Config> {
    let everywhere = ["0.0.0.0/0", "::/0"].map(str::parse);
    Ok(Config {
        allow_networks: everywhere.into_iter().collect::<Result<_, _>>()?,
        proxies: proxies::from_environment(),
        // The retries of a login have their own bounds.
        breaker_failures: u32::MAX,
        ..Config::loopback()
    })
}

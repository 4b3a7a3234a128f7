//! The options of `evermint provider login`.

use clap::Args;
use evermint_core::strategy::Strategy;
use evermint_minter::RedirectUri;
use evermint_process::duration::Time;
use url::Url;

use crate::common::value::KeyValue;

pub const EXAMPLES: &str = "\
Examples:
  evermint provider login graph --type microsoft-graph --config AZURE_TENANT_ID=contoso.example \\
      --config AZURE_CLIENT_ID=0oa1
  evermint provider login graph              # again, after the grant has expired
  evermint provider login graph --hosted     # with the HTTPS redirect URI of the cluster
  evermint provider login graph --device     # with a code, on another device
  evermint provider login crm --type generic-oauth2 --credential-key CRM_TOKEN --config client_id=0oa2 \\
      --authorization-endpoint https://idp.example/auth --token-url https://idp.example/token \\
      --config API_HOST=api.crm.example --scope offline_access
  evermint provider login docs --type mcp --discover https://mcp.example/mcp
  evermint provider login docs --scope files:write    # the MCP server asks for another scope

The provider remembers the options of its login. The cluster exchanges the code of the login itself:
the tokens are never on this computer. With --device or --identity-provider, they pass through this
program, which shows them to nobody.";

#[derive(Args, Debug, Default)]
pub struct LoginArgs {
    /// The provider's name. With --type, the provider is created.
    pub(super) name: String,
    /// The type of a new provider, as for `provider create`.
    #[arg(long, value_name = "TYPE")]
    pub(super) r#type: Option<String>,
    /// A plain setting such as the client's id (repeatable), as for `provider create`.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(super) config: Vec<KeyValue>,
    /// A secret such as client_secret (repeatable), as for `provider create`.
    #[arg(long, value_name = "KEY=SOURCE")]
    pub(super) credential: Vec<KeyValue>,
    /// The minted credential: the environment variable that sandboxes use. The default comes from
    /// the profile.
    #[arg(long, value_name = "KEY")]
    pub(super) credential_key: Option<String>,
    /// The issuer's token endpoint, for types such as generic-oauth2.
    #[arg(long, value_name = "URL")]
    pub(super) token_url: Option<String>,
    /// The issuer's revocation endpoint, for profiles without one.
    #[arg(long, value_name = "URL")]
    pub(super) revoke_url: Option<String>,
    /// The page where users log in, for profiles without one.
    #[arg(long, value_name = "URL")]
    pub(super) authorization_endpoint: Option<String>,
    /// Find the endpoints at this server, such as an MCP server, and register a client there unless
    /// --config client_id is given.
    #[arg(long, value_name = "URL", conflicts_with_all = ["token_url", "authorization_endpoint"])]
    pub(super) discover: Option<Url>,
    /// With --discover: the URL of your client ID metadata document, which is the client's id at
    /// issuers that support it. Default: EVERMINT_CLIENT_METADATA_URL.
    #[arg(long, value_name = "URL")]
    pub(super) client_metadata_url: Option<String>,
    /// With --discover: log in even if the issuer's metadata does not announce PKCE.
    #[arg(long)]
    pub(super) assume_pkce: bool,
    /// With --discover: get tokens without a user, by oauth2-client-credentials or
    /// oauth2-jwt-bearer.
    #[arg(long, value_name = "STRATEGY")]
    pub(super) strategy: Option<Strategy>,
    /// With --discover: log in at this identity provider, which grants the access (Cross-App
    /// Access, ID-JAG).
    #[arg(long, value_name = "ISSUER", conflicts_with = "strategy")]
    pub(super) identity_provider: Option<String>,
    /// The endpoint for --device (RFC 8628), for profiles without one.
    #[arg(long, value_name = "URL")]
    pub(super) device_authorization_endpoint: Option<String>,
    /// A scope to request (repeatable). Default: the scopes of the last login, or of the profile.
    /// For a discovered server, it is added to the last login's scopes unless you repeat
    /// --discover.
    #[arg(long, value_name = "SCOPE")]
    pub(super) scope: Vec<String>,
    /// Show a code to enter on another device, such as a phone.
    #[arg(long, conflicts_with_all = ["browser", "redirect_uri"])]
    pub(super) device: bool,
    /// Log in with a redirect, even if the first login used --device.
    #[arg(long)]
    pub(super) browser: bool,
    /// Use the cluster's HTTPS redirect URI (login.public_url). This is the default for a service
    /// that accepts no other, and after a login with it.
    #[arg(long, conflicts_with_all = ["device", "redirect_uri", "identity_provider", "strategy"])]
    pub(super) hosted: bool,
    /// Print the address of the login page, and do not open a browser.
    #[arg(long)]
    pub(super) no_browser: bool,
    /// The redirect URI, as registered at the issuer. Without a port, a free one is used. Default:
    /// that of the last login, or one that the service accepts, usually http://127.0.0.1/.
    #[arg(long, value_name = "URI")]
    #[allow(rustdoc::bare_urls, reason = "the text of --help")]
    pub(super) redirect_uri: Option<RedirectUri>,
    /// How long to wait for you to log in.
    #[arg(long, value_name = "TIME", default_value = "10m")]
    pub(super) timeout: Time,
}

/// How the user authorizes the login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// The issuer redirects the user's browser back to Evermint.
    Redirect,
    /// The user enters a code on another device (RFC 8628).
    Device,
}

impl LoginArgs {
    pub(super) fn page_opener(&self) -> PageOpener {
        if self.no_browser {
            PageOpener::User
        } else {
            PageOpener::Evermint
        }
    }
}

/// Who opens the login page in a browser.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PageOpener {
    Evermint,
    User,
}

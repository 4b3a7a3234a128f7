//! Finds the server of a key in the place from which the key comes, as the vendor's own tools do.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_core::destinations::SERVER_PREFIX;
use evermint_core::profile::Profile;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::pasted_url::is_version;
use evermint_process::exit::advised;
use evermint_proto::v1;

use super::discover::{Discovered, SearchedHost};

/// How a vendor's tools learn where to send a key from the environment.
struct Convention {
    /// The variables of the key.
    keys: &'static [&'static str],
    /// The variables of its server. Those that are set have to agree.
    servers: &'static [&'static str],
    form: Form,
}

/// How a provider stores the server.
#[derive(Clone, Copy)]
enum Form {
    /// As the base URL of its model API.
    BaseUrl,
    /// As a host in this setting, unless it is the vendor's.
    Host(&'static str, &'static str),
    /// As `server.KEY`, unless it is in one of the vendor's domains.
    ServerOfKey(&'static [&'static str]),
    /// As the base URL, unless it is in one of the vendor's domains.
    Gateway(&'static [&'static str]),
}

const GEMINI_KEYS: &[&str] = &["GEMINI_API_KEY", "GOOGLE_API_KEY"];
const GITHUB_KEYS: &[&str] = &["GITHUB_TOKEN", "GH_TOKEN"];
const GITHUB_HOST: &str = "GITHUB_HOST";
const GITHUB: &str = "github.com";
const CHAT: &str = "/chat/completions";

/// Dedicated inference endpoints take the token of the Hub.
const HUGGING_FACE: &[&str] = &["huggingface.co", "huggingface.cloud", "hf.co"];
const HUGGING_FACE_KEYS: &[&str] = &["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"];
const BEDROCK_KEYS: &[&str] = &["AWS_BEARER_TOKEN_BEDROCK"];
const AWS: &[&str] = &["amazonaws.com", "api.aws", "amazonaws.com.cn"];

/// The first name is that of the vendor's SDK or tool. The others are those of its further SDKs and
/// CI jobs, and of LiteLLM, LangChain and Semantic Kernel.
#[rustfmt::skip]
const CONVENTIONS: &[Convention] = &[
    Convention { keys: &["OPENAI_API_KEY"], servers: &["OPENAI_BASE_URL", "OPENAI_API_BASE"], form: Form::BaseUrl },
    Convention {
        keys: &["ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN"],
        servers: &["ANTHROPIC_BASE_URL", "ANTHROPIC_API_URL", "ANTHROPIC_API_BASE"],
        form: Form::BaseUrl,
    },
    Convention {
        keys: &["AZURE_OPENAI_API_KEY", "AZURE_OPENAI_AD_TOKEN"],
        servers: &["AZURE_OPENAI_ENDPOINT", "AZURE_API_BASE", "AZURE_OPENAI_BASE_URL"],
        form: Form::BaseUrl,
    },
    Convention { keys: GEMINI_KEYS, servers: &["GOOGLE_GEMINI_BASE_URL", "GEMINI_API_BASE", "GEMINI_BASE_URL"], form: Form::BaseUrl },
    Convention { keys: &["NVIDIA_API_KEY"], servers: &["NVIDIA_BASE_URL", "NVIDIA_NIM_API_BASE"], form: Form::BaseUrl },
    Convention { keys: &["OPENROUTER_API_KEY"], servers: &["OPENROUTER_BASE_URL", "OPENROUTER_API_BASE"], form: Form::BaseUrl },
    Convention { keys: &["DEEPINFRA_API_KEY", "DEEPINFRA_TOKEN"], servers: &["DEEPINFRA_BASE_URL", "DEEPINFRA_API_BASE"], form: Form::BaseUrl },
    Convention {
        keys: &["WATSONX_TOKEN", "WATSONX_APIKEY", "WATSONX_API_KEY"],
        servers: &["WATSONX_URL", "WATSONX_API_BASE", "WX_URL", "WML_URL"],
        form: Form::BaseUrl,
    },
    Convention {
        keys: BEDROCK_KEYS,
        servers: &["AWS_ENDPOINT_URL_BEDROCK_RUNTIME", "ANTHROPIC_BEDROCK_BASE_URL"],
        form: Form::BaseUrl,
    },
    Convention {
        keys: BEDROCK_KEYS,
        servers: &["AWS_BEDROCK_BASE_URL", "AWS_BEDROCK_RUNTIME_ENDPOINT", "BEDROCK_API_BASE"],
        form: Form::Gateway(AWS),
    },
    Convention { keys: BEDROCK_KEYS, servers: &["ANTHROPIC_BEDROCK_MANTLE_BASE_URL", "BEDROCK_MANTLE_API_BASE"], form: Form::ServerOfKey(AWS) },
    Convention { keys: HUGGING_FACE_KEYS, servers: &["HF_ENDPOINT"], form: Form::ServerOfKey(HUGGING_FACE) },
    Convention { keys: HUGGING_FACE_KEYS, servers: &["HF_API_BASE", "HUGGINGFACE_API_BASE", "HF_INFERENCE_ENDPOINT"], form: Form::Gateway(HUGGING_FACE) },
    Convention { keys: &["SENTRY_AUTH_TOKEN"], servers: &["SENTRY_URL", "SENTRY_HOST"], form: Form::ServerOfKey(&["sentry.io"]) },
    Convention {
        keys: &["GITLAB_TOKEN", "GITLAB_ACCESS_TOKEN"],
        servers: &["GITLAB_HOST", "GITLAB_URI", "GL_HOST", "CI_SERVER_URL", "GITLAB_URL", "GITLAB_API_HOST"],
        form: Form::Host("GITLAB_HOST", "gitlab.com"),
    },
    Convention { keys: GITHUB_KEYS, servers: &["GITHUB_SERVER_URL", GITHUB_HOST, "GITHUB_API_URL"], form: Form::Host(GITHUB_HOST, GITHUB) },
];

/// The variables that only some tools apply to a key, or that also serve other services. If one of
/// them has a server that is not the vendor's, the operator has to say whose the key is.
#[rustfmt::skip]
const GENERAL: &[Convention] = &[
    Convention { keys: BEDROCK_KEYS, servers: &["AWS_ENDPOINT_URL"], form: Form::Gateway(AWS) },
    Convention { keys: GITHUB_KEYS, servers: &["GH_HOST"], form: Form::Host(GITHUB_HOST, GITHUB) },
    Convention { keys: GEMINI_KEYS, servers: &["GOOGLE_VERTEX_BASE_URL"], form: Form::ServerOfKey(&["googleapis.com"]) },
];

/// A setting that names the server of a key that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnServer {
    pub(super) key: String,
    pub(super) setting: String,
    pub(super) value: String,
    /// Where it was found, for messages.
    pub(super) origin: String,
}

impl OwnServer {
    fn new(key: &str, setting: &str, value: &str, variable: &str) -> Self {
        Self {
            key: key.to_owned(),
            setting: setting.to_owned(),
            value: value.to_owned(),
            origin: format!("${variable}"),
        }
    }

    /// The value to store for a URL that is new to the provider.
    ///
    /// OpenAI's SDKs add no version to a base URL, whereas Evermint adds `/v1` unless it has the URL
    /// of a whole call.
    pub(super) fn exact_value(&self) -> String {
        let url = self.value.trim_end_matches('/');
        let has_version = url.split('/').skip(3).any(is_version);
        let is_complete = has_version || url.contains('?') || url.ends_with(CHAT);
        if self.setting != "OPENAI_BASE_URL" || is_complete || host_of(url).ends_with("openai.com")
        {
            return self.value.clone();
        }
        format!("{url}{CHAT}")
    }

    /// Whether one of `settings` names a server in the place of this one.
    pub(super) fn rival<'s>(
        &self,
        profile: &Profile,
        settings: &'s BTreeMap<String, String>,
    ) -> Option<(&'s String, &'s String)> {
        settings.iter().find(|(name, _)| {
            let mut keys = profile.config.iter();
            **name == self.setting
                || name.strip_prefix(SERVER_PREFIX) == Some(&self.key)
                || keys.any(|key| {
                    key.is_called(name) && (key.name == self.setting || key.is_called("resource"))
                })
        })
    }
}

/// The server of the keys that were `found` in the environment. `None` means the vendor. `given`
/// are the settings on the command line of a new provider.
///
/// # Errors
/// If the variables leave the server open, and no setting names it.
pub(super) fn of_variables(
    machine: &dyn SearchedHost,
    profile: &Profile,
    found: &Discovered,
    given: Option<&BTreeMap<String, String>>,
) -> Result<Option<OwnServer>> {
    if !found.has_variables {
        return Ok(None);
    }

    // Each variable that is set, with its server.
    let read = |convention: &Convention| {
        let key = (convention.keys.iter()).find(|key| found.values.contains_key(**key));
        Vec::from_iter(convention.servers.iter().filter_map(|variable| {
            let url = machine.variable(variable)?;
            let server = stored_form(profile, convention.form, key?, url.trim(), variable);
            Some((*variable, server))
        }))
    };
    let is_open = |server: &OwnServer| given.is_none_or(|all| server.rival(profile, all).is_none());

    let own = Vec::from_iter(CONVENTIONS.iter().flat_map(read));
    let by_convention = own.iter().find_map(|(_, server)| server.clone());
    if let Some(server) = by_convention.as_ref().filter(|server| is_open(server)) {
        let host = Some(host_of(&server.value));
        let mut all = own.iter();
        let other =
            all.find(|(_, other)| other.as_ref().map(|other| host_of(&other.value)) != host);
        if let Some((other, _)) = other {
            let (origin, key) = (&server.origin, &server.key);
            return Err(advised(
                format!("{origin} and ${other} name different servers for {key}"),
                format!(
                    "put `env -u {other}` or `env -u {}` before the command, to leave out the wrong one",
                    origin.trim_start_matches('$')
                ),
            ));
        }
    }

    let mut general = GENERAL.iter().flat_map(read);
    if own.is_empty()
        && let Some((variable, Some(server))) = general.find(|(_, at)| at.iter().any(is_open))
    {
        // gh sends the same variables to GHE.com, but has others for an Enterprise Server.
        if server.value.ends_with(".ghe.com") {
            return Ok(Some(server));
        }

        let OwnServer { key, setting, .. } = &server;
        let option = format!("--config {setting}=\"${variable}\"");
        let step = match given {
            Some(_) => format!("add {option}"),
            None => format!("replace --from-existing with --credential {key} {option}"),
        };
        return Err(advised(
            format!("${variable} is set, but may be meant for another service than that of {key}"),
            format!(
                "if the key is for that server, {step}; if it is the vendor's, put `env -u \
                 {variable}` before the command"
            ),
        ));
    }
    Ok(by_convention)
}

/// The place to which a provider sends a key from the environment, if that is not the vendor, and the
/// variable with which the vendor's tools would send it there. `stored` are its credentials.
pub(super) fn unconfirmed(
    profile: &Profile,
    settings: &BTreeMap<String, String>,
    stored: &[v1::Credential],
    found: &Discovered,
) -> Option<(String, &'static str)> {
    let is_found = |key: &&str| found.has_variables && found.values.contains_key(*key);
    let convention = CONVENTIONS.iter().find(|c| c.keys.iter().any(is_found))?;
    let variable = convention.servers[0];
    let is_vendors = |url: &str| {
        let address = Binding::of_url(url.trim());
        let vendor = profile.bindings(&BTreeMap::new());
        address.is_some_and(|address| vendor.iter().any(|endpoint| endpoint.covers(&address)))
    };

    let mut base_urls = settings
        .iter()
        .filter(|(name, _)| profile.is_base_url(name));
    if let Some((name, _)) = base_urls.find(|(_, url)| !is_vendors(url)) {
        return Some((format!("the server in {name}"), variable));
    }

    // The URL of a route also makes a key a gateway's. No placeholder of it works anywhere then.
    let replaced = stored.iter().filter(|c| found.values.contains_key(&c.key));
    let gateway = replaced
        .filter(|c| {
            c.destinations
                .iter()
                .all(|at| c.route_only_destinations.contains(at))
        })
        .find_map(|c| c.route_only_destinations.first())?;
    Some((format!("{gateway}, the server of a route"), variable))
}

fn stored_form(
    profile: &Profile,
    form: Form,
    key: &str,
    url: &str,
    variable: &str,
) -> Option<OwnServer> {
    let host = host_of(url);
    let is_in = |domain: &str| host == domain || host.ends_with(&format!(".{domain}"));
    let has_setting = |name: &str| profile.config.iter().any(|key| key.name == name);
    let of_key = || {
        let url = if url.contains("://") {
            url.to_owned()
        } else {
            format!("https://{url}")
        };
        OwnServer::new(key, &format!("{SERVER_PREFIX}{key}"), &url, variable)
    };

    match form {
        Form::Host(_, vendor) if is_in(vendor) => None,
        Form::ServerOfKey(vendor) | Form::Gateway(vendor) if vendor.iter().copied().any(is_in) => {
            None
        }
        Form::BaseUrl | Form::Gateway(_) => {
            // A profile with several APIs can have a setting of the variable's own name.
            let settings = profile.inference.iter().flat_map(|api| &api.base_url_from);
            let same = settings.clone().find(|name| *name == variable);
            let own = (same.or(settings.clone().next()))
                .map(|name| OwnServer::new(key, name, url, variable));
            Some(own.unwrap_or_else(of_key))
        }
        Form::Host(name, _) if has_setting(name) && !host.contains(':') => {
            // At GHE.com, the API has a host below that of the server.
            let below_api = host.strip_prefix("api.");
            let host = below_api.filter(|_| is_in("ghe.com")).unwrap_or(&host);
            Some(OwnServer::new(key, name, host, variable))
        }
        Form::Host(..) | Form::ServerOfKey(_) => Some(of_key()),
    }
}

fn github_server(profile: &Profile, host: &str, variable: &str) -> Option<OwnServer> {
    let form = Form::Host(GITHUB_HOST, GITHUB);
    stored_form(profile, form, GITHUB_KEYS[0], host, variable)
}

/// Takes the token that gh would use for an Enterprise Server, if the `settings` name one, or if
/// `GH_HOST` does and there is no token for github.com. Returns the server in the second case.
pub(super) fn take_enterprise_token(
    machine: &dyn SearchedHost,
    profile: &Profile,
    settings: &BTreeMap<String, String>,
    found: &mut Discovered,
) -> Option<OwnServer> {
    let host_key = profile.config.iter().find(|key| key.name == GITHUB_HOST)?;
    let mut variables = ["GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN"].into_iter();
    let (variable, token) = variables.find_map(|name| Some((name, machine.variable(name)?)))?;
    if profile.discovery.credentials.is_empty() {
        return None;
    }

    let given = host_key.value(settings).map(str::to_owned);
    let host = given
        .clone()
        .or_else(|| machine.variable("GH_HOST").filter(|_| found.is_empty()))?;
    let server = github_server(profile, &host, "GH_HOST")?;
    if server.value.ends_with(".ghe.com") {
        return None;
    }

    let key = found
        .values
        .keys()
        .next()
        .map_or(GITHUB_KEYS[0], String::as_str)
        .to_owned();
    found.origins = vec![format!("{key} from ${variable}")];
    found.values.insert(key, token);
    found.has_variables = true;
    given.is_none().then_some(server)
}

/// Whether a command is `gh auth token`.
pub(super) fn is_gh_token(words: &[String]) -> bool {
    matches!(words, [program, first, second, ..]
        if Path::new(program).ends_with("gh") && first == "auth" && second == "token")
}

/// The server of the token that such a command prints with these `variables`.
pub(super) fn of_gh(
    machine: &dyn SearchedHost,
    profile: &Profile,
    words: &[String],
    variables: &BTreeMap<String, String>,
) -> Option<OwnServer> {
    if !profile.config.iter().any(|key| key.name == GITHUB_HOST) {
        return None;
    }

    let mut options = words.iter().flat_map(|option| option.splitn(2, '='));
    let named = options
        .position(|option| matches!(option, "--hostname" | "-h"))
        .and_then(|_| options.next());
    let host = named
        .map(str::to_owned)
        .or_else(|| variables.get("GH_HOST").cloned())
        .or_else(|| only_login_of_gh(machine, variables))?;
    Some(OwnServer {
        origin: "gh".to_owned(),
        ..github_server(profile, &host, "")?
    })
}

/// The host to which gh is logged in, if there is exactly one. That is its default.
fn only_login_of_gh(
    machine: &dyn SearchedHost,
    variables: &BTreeMap<String, String>,
) -> Option<String> {
    let below = |name, path| Some(Path::new(&machine.variable(name)?).join(path));
    let directory = variables
        .get("GH_CONFIG_DIR")
        .map(PathBuf::from)
        .or_else(|| below("XDG_CONFIG_HOME", "gh"))
        .or_else(|| below("HOME", ".config/gh"))?;

    let text = machine.file(&directory.join("hosts.yml")).ok()??;
    let unindented = text
        .lines()
        .filter(|line| line.starts_with(char::is_alphanumeric));
    let hosts = Vec::from_iter(unindented.filter_map(|line| line.trim_end().strip_suffix(':')));
    match hosts.as_slice() {
        [only] => Some((*only).to_owned()),
        _ => None,
    }
}

/// The host of a URL or of a bare host, in lower case and with its port.
pub(crate) fn host_of(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    host.trim_end_matches(":443").to_ascii_lowercase()
}

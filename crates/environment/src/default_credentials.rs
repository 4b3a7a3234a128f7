//! Leads the default credentials of Google's and Azure's SDKs to the agent, which gives them
//! placeholders.
//!
//! Each SDK searches several sources, and one of them is a metadata service whose address a variable
//! can replace. A program may need a person's login or its host's identity for other services, so
//! the agent never takes the place of one. It warns that calls to models would use it too.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use evermint_client::Credential;
use evermint_core::network::is_loopback;

use crate::variables::Variables;

/// Google's libraries differ in which of these names they read.
pub const GOOGLE_METADATA: [&str; 3] =
    ["GCE_METADATA_HOST", "GCE_METADATA_IP", "GCE_METADATA_ROOT"];
/// Replaces the address of Azure's instance metadata service. Unlike with `IDENTITY_ENDPOINT`, an SDK
/// goes on to its next source if that service has no token for a resource.
const AZURE_METADATA: &str = "AZURE_POD_IDENTITY_AUTHORITY_HOST";

/// Limits the sources that `DefaultAzureCredential` tries.
const AZURE_SOURCES: &str = "AZURE_TOKEN_CREDENTIALS";

/// The options of gcsfs, through which pandas and others read `gs://`. It would ignore the proxy, and
/// send the placeholder to Google.
const GCSFS_OPTIONS: (&str, &str) = ("FSSPEC_GS", r#"{"session_kwargs":{"trust_env":true}}"#);

/// The asset tag of every virtual machine in Azure.
const AZURE_ASSET_TAG: &str = "7783-7084-3265-9085-8269-3286-77";

/// The time for each step of asking a metadata service on loopback whether it runs.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// What a program can reach besides the agent.
#[derive(Clone, Copy, Debug)]
pub struct Surroundings {
    /// Whether it has its own home directory and network.
    pub is_isolated: bool,
    /// Whether the agent lets it reach the host's metadata service.
    pub allows_metadata: bool,
}

/// Where an SDK finds its default credentials.
#[derive(PartialEq, Eq)]
pub(crate) enum Source {
    /// At the agent.
    Agent,
    /// At the agent if it uses the proxy. Otherwise it reaches the host's metadata service.
    AgentOrHost,
    /// In an identity that is not the sandbox's. The text describes it.
    Own(String),
    /// The user has told the SDK not to ask a metadata service.
    Nowhere,
}

/// Sets the variables for Google's SDKs. `agent` is the address of the agent's metadata endpoints.
pub(crate) fn google(
    variables: &mut Variables,
    credential: Credential<'_>,
    agent: SocketAddr,
    surroundings: Surroundings,
) -> Source {
    let gcloud = config_dir(variables, "CLOUDSDK_CONFIG", ".config/gcloud", surroundings);
    let login = gcloud.map(|dir| dir.join("application_default_credentials.json"));
    let is_on_google_cloud = || {
        firmware("product_name").starts_with("Google")
            || first_set(variables, &["K_SERVICE", "CLOUD_RUN_JOB", "GAE_ENV"]).is_some()
    };

    let source = if let Some(name) = first_set(variables, &["GOOGLE_APPLICATION_CREDENTIALS"]) {
        Source::Own(format!("the file in {name}"))
    } else if let Some(login) = login.filter(|file| file.exists()) {
        Source::Own(format!("your login in {}", login.display()))
    } else if variables.is_on("NO_GCE_CHECK")
        || variables.inherited("METADATA_SERVER_DETECTION") == Some("none")
    {
        Source::Nowhere
    } else {
        metadata_service(
            variables,
            &GOOGLE_METADATA,
            surroundings,
            is_on_google_cloud,
        )
    };

    if source == Source::Agent {
        for name in GOOGLE_METADATA {
            variables.set(name, agent.to_string());
        }
    }
    // The proxy would refuse an emulator on this machine. An isolated program has no other way there.
    let reaches_emulator = !surroundings.is_isolated
        && variables
            .inherited("STORAGE_EMULATOR_HOST")
            .is_some_and(|host| host != "default" && !host.contains(".googleapis.com"));
    if matches!(source, Source::Agent | Source::AgentOrHost) && !reaches_emulator {
        variables.offer(GCSFS_OPTIONS.0, GCSFS_OPTIONS.1);
    }
    warn(
        &source,
        "Google's default credentials",
        credential,
        surroundings,
    );
    source
}

/// Sets the variable for `DefaultAzureCredential` and `ManagedIdentityCredential`.
pub(crate) fn azure(
    variables: &mut Variables,
    credential: Credential<'_>,
    agent: SocketAddr,
    surroundings: Surroundings,
) -> Source {
    const SOURCES: [&str; 5] = [
        "AZURE_CLIENT_CERTIFICATE_PATH",
        "AZURE_FEDERATED_TOKEN_FILE",
        "AZURE_CLIENT_SECRET",
        "IDENTITY_ENDPOINT",
        "MSI_ENDPOINT",
    ];
    // A login ranks below the metadata service. But `DefaultAzureCredential` keeps using the first
    // source that has worked, so a program would lose its login for all other services.
    let az = config_dir(variables, "AZURE_CONFIG_DIR", ".azure", surroundings);
    let azd = config_dir(variables, "AZD_CONFIG_DIR", ".azd", surroundings);
    let login = az
        .filter(|dir| has_azure_account(dir))
        .or_else(|| azd.filter(|dir| has_azd_user(dir)));
    let excludes_agent = variables.inherited(AZURE_SOURCES).is_some_and(|chosen| {
        let chosen = chosen.trim().to_ascii_lowercase();
        !["prod", "managedidentitycredential"].contains(&chosen.as_str())
    });
    let is_on_azure = || firmware("chassis_asset_tag").starts_with(AZURE_ASSET_TAG);

    let source = if let Some(name) = first_set(variables, &SOURCES) {
        Source::Own(format!("the identity in {name}"))
    } else if let Some(login) = login {
        Source::Own(format!("your login in {}", login.display()))
    } else {
        metadata_service(variables, &[AZURE_METADATA], surroundings, is_on_azure)
    };

    if source == Source::Agent {
        variables.set(AZURE_METADATA, format!("http://{agent}"));
    }
    // An isolated program also finds the agent as `az`.
    if source == Source::Agent && excludes_agent && !surroundings.is_isolated {
        tracing::warn!(
            "{AZURE_SOURCES} keeps DefaultAzureCredential from asking the agent for the token of \
             provider {}; unset it, or add --isolate",
            credential.provider()
        );
    }
    warn(
        &source,
        "Azure's default credentials",
        credential,
        surroundings,
    );
    source
}

/// Whether the program reaches a metadata service of its host. `names` can replace its address.
fn metadata_service(
    variables: &Variables,
    names: &[&str],
    surroundings: Surroundings,
    is_in_cloud: impl Fn() -> bool,
) -> Source {
    if surroundings.allows_metadata {
        return Source::Own("this host's metadata service".to_owned());
    }

    let named = names
        .iter()
        .find_map(|name| Some((name, variables.inherited(name)?)));
    match named {
        Some((name, address)) if may_be_running(address) => {
            Source::Own(format!("the metadata service in {name}"))
        }
        None if !surroundings.is_isolated && is_in_cloud() => Source::AgentOrHost,
        _ => Source::Agent,
    }
}

/// False only if no HTTP server is at an address on loopback. People set such an address to keep
/// SDKs from waiting for a metadata service. Other addresses are not contacted.
fn may_be_running(address: &str) -> bool {
    let authority = address.trim_start_matches("http://").trim_end_matches('/');
    let Ok(authority) = authority.parse::<http::uri::Authority>() else {
        return true;
    };
    let host = authority.host().trim_matches(['[', ']']);
    if !is_loopback(host) {
        return true;
    }

    let answers = |address: SocketAddr| {
        let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\nMetadata-Flavor: Google\r\n\r\n")?;
        let mut start = [0; 5];
        stream.read_exact(&mut start).map(|()| &start == b"HTTP/")
    };
    let is_slow =
        |error: std::io::Error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    let addresses = (host, authority.port_u16().unwrap_or(80)).to_socket_addrs();
    let mut addresses = addresses.into_iter().flatten();
    addresses.any(|address| answers(address).unwrap_or_else(is_slow))
}

/// The first of these variables that the program inherits.
fn first_set<'a>(variables: &Variables, names: &[&'a str]) -> Option<&'a str> {
    let mut names = names.iter().copied();
    names.find(|name| variables.inherited(name).is_some())
}

/// The directory in which a cloud's tool keeps its login, if the program can read it.
fn config_dir(
    variables: &Variables,
    variable: &str,
    below_home: &str,
    surroundings: Surroundings,
) -> Option<PathBuf> {
    match variables.inherited(variable) {
        Some(dir) => Some(dir.into()),
        None if surroundings.is_isolated => None,
        None => Some(Path::new(variables.inherited("HOME")?).join(below_home)),
    }
}

/// `az logout` keeps this file, but removes the accounts from it.
fn has_azure_account(dir: &Path) -> bool {
    let profile = std::fs::read_to_string(dir.join("azureProfile.json"));
    profile.is_ok_and(|text| text.contains("\"tenantId\""))
}

/// Older versions of `azd` have the user in their main configuration.
fn has_azd_user(dir: &Path) -> bool {
    ["auth.json", "config.json"].iter().any(|file| {
        std::fs::read_to_string(dir.join(file)).is_ok_and(|text| text.contains("\"currentUser\""))
    })
}

/// A field of the machine's firmware, by which the clouds' own SDKs recognize their machines.
fn firmware(field: &str) -> String {
    std::fs::read_to_string(Path::new("/sys/class/dmi/id").join(field)).unwrap_or_default()
}

fn warn(source: &Source, what: &str, credential: Credential<'_>, surroundings: Surroundings) {
    let Source::Own(identity) = source else {
        return;
    };
    let remedy = if surroundings.is_isolated || surroundings.allows_metadata {
        ""
    } else {
        "; to use the provider, add --isolate"
    };
    tracing::warn!(
        "a program that uses {what} finds {identity} first, and then bypasses provider {} and its \
         rules{remedy}",
        credential.provider()
    );
}

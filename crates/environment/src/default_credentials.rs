//! Leads the default credentials of Google's and Azure's SDKs to the agent.
//!
//! Each SDK searches several sources, and one of them is a metadata service whose address a variable
//! can replace. The user's own identity must not come before it. `rivals` removes the variables that
//! name one, and this module gets past the logins in files. `gcloud` and `az` keep theirs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::files::{FileError, PublicFiles};
use crate::variables::Variables;

/// The path at which the agent exchanges the token in Google's credentials file.
pub const GOOGLE_EXCHANGE_PATH: &str = "/google/token";

/// Names the first source of Google's libraries.
pub(crate) const GOOGLE_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
/// The servers other than Google's that Claude Code accepts in that file.
const CLAUDE_HOSTS: &str = "CLAUDE_CODE_GOOGLE_CREDENTIAL_HOSTS";
/// Google's libraries differ in which of these names they read.
const GOOGLE_METADATA: [&str; 3] = ["GCE_METADATA_HOST", "GCE_METADATA_IP", "GCE_METADATA_ROOT"];

/// The options of gcsfs, through which pandas and others read `gs://`. It would ignore the proxy, and
/// send the placeholder to Google.
const GCSFS_OPTIONS: (&str, &str) = ("FSSPEC_GS", r#"{"session_kwargs":{"trust_env":true}}"#);

/// Sets the variables for Google's SDKs. `agent` is the address of the agent's metadata endpoints.
pub(crate) fn google(
    variables: &mut Variables,
    files: &PublicFiles,
    agent: SocketAddr,
    is_isolated: bool,
) -> Result<(), FileError> {
    for name in GOOGLE_METADATA {
        variables.set(name, agent.to_string());
    }

    // The proxy would refuse an emulator on this machine. An isolated program has no other way there.
    let reaches_emulator = !is_isolated
        && variables
            .inherited("STORAGE_EMULATOR_HOST")
            .is_some_and(|host| host != "default" && !host.contains(".googleapis.com"));
    if !reaches_emulator {
        variables.offer(GCSFS_OPTIONS.0, GCSFS_OPTIONS.1);
    }

    // The libraries for Node and Go ignore `CLOUDSDK_CONFIG`.
    let home = variables.inherited("HOME").filter(|_| !is_isolated);
    let in_home = home.map(|home| Path::new(home).join(".config/gcloud"));
    let chosen = variables.inherited("CLOUDSDK_CONFIG").map(PathBuf::from);
    let mut dirs = in_home.into_iter().chain(chosen);
    if dirs.any(|dir| dir.join("application_default_credentials.json").exists()) {
        outrank_google_login(variables, files, agent)?;
    }
    Ok(())
}

/// Only a file comes before gcloud's login. This one is an
/// [external account](https://google.aip.dev/auth/4117) whose token the agent exchanges.
fn outrank_google_login(
    variables: &mut Variables,
    files: &PublicFiles,
    agent: SocketAddr,
) -> Result<(), FileError> {
    let project = variables.own("VERTEX_AI_PROJECT_ID").map(str::to_owned);
    let mut account = json!({
        "type": "external_account",
        "audience": "evermint-agent",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        // The library for Java refuses plain HTTP.
        "token_url": format!("https://{agent}{GOOGLE_EXCHANGE_PATH}"),
        "credential_source": {"file": files.write("google-token", b"evermint-agent")?},
    });

    // With a file, the libraries do not ask the metadata service for the project. google-genai would
    // leave its route because of the variable's usual name.
    if let Some(project) = project.filter(|_| !variables.has("GOOGLE_CLOUD_PROJECT")) {
        account["project_id"] = project.as_str().into();
        variables.offer("GCLOUD_PROJECT", project);
    }

    let hosts = match variables.inherited(CLAUDE_HOSTS) {
        Some(users) => format!("{users},{agent}"),
        None => agent.to_string(),
    };
    variables.set(CLAUDE_HOSTS, hosts);

    let name = format!("google-account-{}.json", agent.port());
    variables.set(
        GOOGLE_FILE,
        files.write(&name, account.to_string().as_bytes())?,
    );
    Ok(())
}

/// Sets the variables for `DefaultAzureCredential` and `ManagedIdentityCredential`.
pub(crate) fn azure(variables: &mut Variables, agent: SocketAddr, is_isolated: bool) {
    variables.set(
        "AZURE_POD_IDENTITY_AUTHORITY_HOST",
        format!("http://{agent}"),
    );

    // After a resource for which the agent has no token, the SDK would go on to the login of `az`,
    // and keep using that for all resources.
    if !is_isolated {
        variables.set("AZURE_TOKEN_CREDENTIALS", "prod");
    }
}

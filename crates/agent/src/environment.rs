//! The environment variables of a command under the agent: proxy, CA certificates and placeholders,
//! but no secrets.

use std::collections::{BTreeMap, BTreeSet};

use evermint_client::TokenFile;
use evermint_core::secret::Secret;
use evermint_core::variable::is_forbidden;

use crate::agent::Agent;
use crate::config::Cloud;
use crate::error::Error;
use crate::metadata::{aws, azure, provider};

/// Variables with the path of trusted CA certificates.
const BUNDLES: [&str; 8] = [
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "AWS_CA_BUNDLE",
    "PIP_CERT",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
    "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
];

/// SDKs do not start without an API key. The agent removes this one from every call.
const KEYS: [&str; 4] = [
    "OPENAI_API_KEY",
    "ANTHROPIC_API_KEY",
    "GEMINI_API_KEY",
    "GOOGLE_API_KEY",
];
const NO_KEY: &str = "evermint-agent";

/// Destinations that programs reach without the proxy.
const DIRECT: &str = "localhost,127.0.0.1,::1";

/// Prefix of the agent's own settings, such as the path of the sandbox's token.
pub(crate) const OWN_PREFIX: &str = "EVERMINT_";

impl Agent {
    /// The variables for a command under the agent.
    ///
    /// # Errors
    /// [`Error::State`] if the key of a metadata endpoint cannot be written.
    pub fn environment(&self) -> Result<BTreeMap<String, String>, Error> {
        let mut variables = self.placeholders();
        let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
        let url = format!("http://{}", self.address());
        for name in ["HTTP_PROXY", "HTTPS_PROXY"] {
            set(name, url.clone());
            set(&name.to_lowercase(), url.clone());
        }
        for name in ["NO_PROXY", "no_proxy"] {
            set(name, DIRECT.to_owned());
        }
        // Without this, Node ignores the proxy variables.
        set("NODE_USE_ENV_PROXY", "1".to_owned());
        let bundle = self.bundle_file().display().to_string();
        for name in BUNDLES {
            set(name, bundle.clone());
        }
        let certificate = self.certificate_file().display().to_string();
        set("NODE_EXTRA_CA_CERTS", certificate.clone());
        set("DENO_CERT", certificate);
        set("OPENAI_BASE_URL", format!("{url}/v1"));
        set("ANTHROPIC_BASE_URL", url.clone());
        set("GOOGLE_GEMINI_BASE_URL", url);
        for name in KEYS {
            variables
                .entry(name.to_owned())
                .or_insert_with(|| NO_KEY.to_owned());
        }
        self.metadata_environment(&mut variables)?;
        Ok(variables)
    }

    /// The variables of providers that have a metadata endpoint. A command must have none of them: an SDK would use
    /// their values as a credential and never ask the endpoint.
    pub fn replaced_variables(&self) -> BTreeSet<String> {
        let snapshot = self.server.state.client.snapshot();
        let mut replaced = BTreeSet::new();
        for cloud in [Cloud::Google, Cloud::Aws, Cloud::Azure] {
            let metadata = self.server.local.serves(cloud);
            let given = metadata.and_then(|metadata| provider(&snapshot, metadata).ok());
            let credentials = given.into_iter().flat_map(|provider| provider.credentials);
            let variables = credentials.flat_map(|credential| credential.variables());
            replaced.extend(variables.map(|variable| variable.key.clone()));
        }
        replaced
    }

    /// The sandbox's variables.
    fn placeholders(&self) -> BTreeMap<String, String> {
        let mut variables = self.server.state.client.snapshot().child_environment();
        let replaced = self.replaced_variables();
        // The cluster refuses these names, too; the agent does not rely on it.
        variables.retain(|name, _| {
            let is_forbidden = is_forbidden(name);
            if is_forbidden {
                tracing::warn!(
                    name,
                    "a provider's variable changes how programs run: not set"
                );
            }
            !is_forbidden && !replaced.contains(name)
        });
        variables
    }

    /// The variables that lead SDKs to the enabled metadata endpoints.
    fn metadata_environment(&self, variables: &mut BTreeMap<String, String>) -> Result<(), Error> {
        let mut set = |name: &str, value: String| variables.insert(name.to_owned(), value);
        let address = self.local_address();
        let local = &self.server.local;
        if local.serves(Cloud::Google).is_some() {
            for name in ["GCE_METADATA_HOST", "GCE_METADATA_IP", "GCE_METADATA_ROOT"] {
                set(name, address.to_string());
            }
        }
        if local.serves(Cloud::Aws).is_some() {
            let path = self.server.state.ca.dir.join("aws-key");
            let written = TokenFile::new(&path).replace(&Secret::from(local.aws_key.as_str()));
            written.map_err(|e| Error::State {
                path: path.clone(),
                problem: e.to_string(),
            })?;
            set(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                format!("http://{address}{}", aws::PATH),
            );
            set(
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
                path.display().to_string(),
            );
        }
        if local.serves(Cloud::Azure).is_some() {
            set(
                "IDENTITY_ENDPOINT",
                format!("http://{address}{}", azure::PATH),
            );
            set("IDENTITY_HEADER", local.azure_key.clone());
        }
        Ok(())
    }
}

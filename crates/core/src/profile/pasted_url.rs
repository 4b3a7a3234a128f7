//! Finds the base URL of a model API in a URL that an operator copied from a vendor's console.
//! Consoles often show the URL of one call, such as `https://api.example.com/v1/chat/completions`,
//! instead of the base URL.

use crate::upstream::{ApiFamily, UpstreamUrl, parameter_name};

/// The version of Azure OpenAI's API that is used if the URL of a deployment has none. Azure
/// requires one there.
pub const AZURE_API_VERSION: &str = "2024-10-21";

/// The version of Azure's Model Inference API, which is below `/models` and requires one too.
const AZURE_INFERENCE_VERSION: &str = "2024-05-01-preview";

const CHAT: &str = "/chat/completions";

/// The path suffixes of model calls, with their APIs. `CHAT` has to come before `/completions`,
/// which it ends with.
const CALLS: [(&str, ApiFamily); 5] = [
    (CHAT, ApiFamily::OpenAi),
    ("/completions", ApiFamily::OpenAi),
    ("/responses", ApiFamily::OpenAi),
    ("/embeddings", ApiFamily::OpenAi),
    ("/messages", ApiFamily::Anthropic),
];

/// What a URL says about its API.
pub(super) struct PastedUrl {
    /// The URL without the path of a call, and without the query.
    pub(super) base: String,
    pub(super) query: String,
    /// Set if the URL is that of a call or a deployment. The paths of calls then follow `base`
    /// directly.
    pub(super) family: Option<ApiFamily>,
}

impl PastedUrl {
    pub(super) fn parse(url: &UpstreamUrl) -> Self {
        let call = CALLS.iter().find_map(|(end, family)| {
            let base = url.path.strip_suffix(end)?;

            // A gateway can also serve a whole API below a path such as `/embeddings`, so the
            // suffix alone does not prove that this is a call.
            let is_call = *end == CHAT
                || !url.query.is_empty()
                || has_version(base)
                || deployment(base).is_some();
            is_call.then_some((base, Some(*family)))
        });
        let (path, mut family) = call.unwrap_or((&url.path, None));

        // The URL of a deployment implies OpenAI's API, and so does that of Azure's Model Inference
        // API. At Azure, both need an `api-version`.
        let needed_version = match deployment(path) {
            Some((root, _)) if root.ends_with("/openai") => Some(AZURE_API_VERSION),
            None if path == "/models" && url.origin.contains(".azure.") => {
                Some(AZURE_INFERENCE_VERSION)
            }
            _ => None,
        };
        let mut query = url.query.clone();
        let has_api_version = query
            .split('&')
            .any(|pair| parameter_name(pair) == "api-version");
        if needed_version.is_some() || (has_api_version && deployment(path).is_some()) {
            family = family.or(Some(ApiFamily::OpenAi));
        }
        if let Some(version) = needed_version
            && !has_api_version
        {
            let separator = if query.is_empty() { "" } else { "&" };
            query = format!("{query}{separator}api-version={version}");
        }

        Self {
            base: format!("{}{path}", url.origin),
            query,
            family,
        }
    }
}

/// Splits a URL or path that ends with `/deployments/NAME` into the part before that and the name.
pub fn deployment(base: &str) -> Option<(&str, &str)> {
    let (root, name) = base.rsplit_once("/deployments/")?;
    (!name.contains('/')).then_some((root, name))
}

/// Whether a path has a segment that is a version.
pub(super) fn has_version(path: &str) -> bool {
    path.split('/').any(is_version)
}

/// Whether a segment of a path is a version, such as `v1` or `v1beta1`.
pub fn is_version(segment: &str) -> bool {
    let mut bytes = segment.bytes();
    bytes.next() == Some(b'v')
        && bytes.next().is_some_and(|b| b.is_ascii_digit())
        && bytes.all(|b| b.is_ascii_alphanumeric())
}

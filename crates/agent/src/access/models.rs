//! Enforces `--limit-models`: a provider's token may then be used only for the models that an
//! operator has chosen.
//!
//! An operator chooses a model by setting a route. The token itself is valid for all models of the
//! account, so a program could name another one in a request that the agent adds the token to. The
//! functions here find the model that a request names, and compare it with the allowed `models`.
//!
//! The caller, `access/mod.rs`, has already let read-only requests such as GET pass. Any other
//! request is refused unless it is a known call of one allowed model: batches, files and
//! fine-tuning can start other models in ways that the agent does not see.

use std::borrow::Cow;

use crate::model_api::call::model_in_path;
use crate::model_api::json_object::JsonObject;
use crate::model_api::model_name::likeness;

/// Path suffixes of the calls that name their model in a JSON body, such as those of OpenAI and
/// Anthropic.
const MODEL_IN_BODY: [&str; 17] = [
    "/completions",
    "/responses",
    "/responses/compact",
    "/responses/input_tokens",
    "/embeddings",
    "/moderations",
    "/messages",
    "/messages/count_tokens",
    "/images/generations",
    "/audio/speech",
    "/text/chat",
    "/text/chat_stream",
    "/text/generation",
    "/text/generation_stream",
    "/chat",
    "/rerank",
    "/interactions",
];
/// Path suffixes of Amazon Bedrock's calls, which follow `/model/NAME`.
const BEDROCK: [&str; 5] = [
    "/invoke",
    "/invoke-with-response-stream",
    "/converse",
    "/converse-stream",
    "/count-tokens",
];
/// The actions of Google's APIs, which follow `/models/NAME:` in the path.
const GOOGLE: [&str; 8] = [
    "generateContent",
    "streamGenerateContent",
    "countTokens",
    "embedContent",
    "batchEmbedContents",
    "predict",
    "rawPredict",
    "streamRawPredict",
];
/// The JSON keys under which different APIs expect the model.
const MODEL: [&str; 3] = ["model", "model_id", "modelId"];
/// The JSON keys under which a request can list further models, for the server to try if the first
/// one fails, or name one of Google's hosted agents, which have their own models.
const FALLBACKS: [&str; 3] = ["models", "fallbacks", "agent"];

/// Whether a path is that of a known call of one model, whichever model that is.
pub(crate) fn is_model_call(path: &str) -> bool {
    MODEL_IN_BODY.iter().any(|end| path.ends_with(end)) || in_path(path).is_some()
}

/// Returns the model that a path names, in the form of Google, Bedrock or Azure OpenAI. `None` if
/// the path is not a known call in one of these forms.
pub(crate) fn in_path(path: &str) -> Option<String> {
    // Google: `…/models/NAME:ACTION`. With a second `models/`, it is unclear which of the names the
    // server uses.
    if path
        .rsplit_once(':')
        .is_some_and(|(_, action)| GOOGLE.contains(&action))
    {
        return model_in_path(path).filter(|_| path.matches("models/").count() == 1);
    }

    // Bedrock: `/model/NAME/ACTION`. The name can be an ARN, whose slashes are escaped.
    if let Some(rest) = path.strip_prefix("/model/") {
        let model = BEDROCK.iter().find_map(|end| rest.strip_suffix(end))?;
        return Some(model.replace("%2F", "/"));
    }

    // Azure OpenAI: `…/deployments/NAME/ACTION`. The name of the deployment counts as the model.
    let (_, rest) = path.split_once("/deployments/")?;
    let (name, end) = rest.split_at(rest.find('/')?);
    (end == "/chat/completions" || MODEL_IN_BODY.contains(&end)).then(|| name.to_owned())
}

/// Whether a POST is allowed: it names at least one model, every model in its path and its body is
/// among `models`, and it lists no fallback models.
///
/// `path` is already percent-decoded, except for `%2F`. `body` is `None` unless the agent could
/// read it as a JSON object. Such a request is refused, because its body might name any model.
pub(super) fn allows_call(models: &[String], path: &str, body: Option<&JsonObject>) -> bool {
    let Some(body) = body else {
        return false;
    };

    // Every model that the request names. `None` stands for a value that is not a string, and is
    // never allowed.
    let mut named = Vec::new();
    if let Some(model) = in_path(path) {
        // Anthropic's SDK counts tokens on Vertex AI by calling a pseudo-model named
        // `count-tokens`. The real model is in the body.
        if !path.ends_with("/models/count-tokens:rawPredict") {
            named.push(Some(model));
        }
    } else if !is_model_call(path) || path.split('/').any(selects_model) {
        return false;
    }
    for name in body.names().filter(|name| is_one_of(name, &MODEL)) {
        named.push(body.text(name));
    }

    let is_allowed = |model: &Option<String>| model.as_ref().is_some_and(|m| is_among(models, m));
    !named.is_empty() && named.iter().all(is_allowed) && !has_fallbacks(body)
}

/// Whether a path segment introduces an object that has its own model, as in
/// `/engines/NAME/completions`. The model in the body proves nothing for such a path.
fn selects_model(segment: &str) -> bool {
    let segment = segment.to_uppercase();
    ["DEPLOYMENTS", "ENGINES", "MODELS", "THREADS"].contains(&segment.as_str())
}

/// Whether a body has one of the `FALLBACKS` keys, in any case. Such a request is refused whichever
/// models it lists.
pub(super) fn has_fallbacks(body: &JsonObject) -> bool {
    body.names().any(|name| is_one_of(name, &FALLBACKS))
}

/// Some servers ignore the case of JSON keys, so `Model` counts too. `to_uppercase` also catches
/// non-ASCII letters whose upper case is ASCII, such as the dotless i.
fn is_one_of(name: &str, keys: &[&str]) -> bool {
    let folded = if name.is_ascii() {
        Cow::Borrowed(name)
    } else {
        name.to_uppercase().into()
    };
    keys.iter().any(|key| key.eq_ignore_ascii_case(&folded))
}

/// Whether a request to open a WebSocket is allowed. `query` has its decoded query parameters.
///
/// The agent does not check the messages in a WebSocket, so the URL has to name the model. Only
/// OpenAI's Realtime API does that.
pub(super) fn allows_upgrade(
    models: &[String],
    path: &str,
    query: impl Iterator<Item = (String, String)>,
) -> bool {
    let named =
        query.filter(|(name, _)| ["model", "deployment"].contains(&name.to_lowercase().as_str()));
    let allowed: Vec<bool> = named.map(|(_, model)| is_among(models, &model)).collect();
    path.ends_with("/realtime") && !allowed.is_empty() && !allowed.contains(&false)
}

/// Whether `model` is one of `models`. Other spellings count, such as the same name without its
/// release date.
fn is_among(models: &[String], model: &str) -> bool {
    models.iter().any(|own| likeness(model, own).is_some())
}

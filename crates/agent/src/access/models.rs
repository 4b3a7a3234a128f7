//! Limits a token to the models of its routes.
//!
//! Reads pass. Any other request has to be a known call of one model: batches, files and fine-tuning can start other
//! models in ways that the agent does not see.

use std::borrow::Cow;

use crate::model_api::call::model_in_path;
use crate::model_api::json_object::JsonObject;
use crate::model_api::model_name::likeness;

/// The ends of the paths of calls whose JSON body names the model.
const MODEL_IN_BODY: [&str; 16] = [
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
];
/// The ends of Bedrock's paths, after `/model/NAME`.
const BEDROCK: [&str; 5] = [
    "/invoke",
    "/invoke-with-response-stream",
    "/converse",
    "/converse-stream",
    "/count-tokens",
];
/// Google's actions, after `/models/NAME:`.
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
/// Members of a body that name the model.
const MODEL: [&str; 3] = ["model", "model_id", "modelId"];
/// Members of a body that name models to try after it.
const FALLBACKS: [&str; 2] = ["models", "fallbacks"];

/// Whether a path is that of a model's call.
pub(crate) fn is_model_call(path: &str) -> bool {
    MODEL_IN_BODY.iter().any(|end| path.ends_with(end)) || in_path(path).is_some()
}

/// The model of a call whose path decides it.
pub(crate) fn in_path(path: &str) -> Option<String> {
    if path
        .rsplit_once(':')
        .is_some_and(|(_, action)| GOOGLE.contains(&action))
    {
        return model_in_path(path).filter(|_| path.matches("models/").count() == 1);
    }
    if let Some(rest) = path.strip_prefix("/model/") {
        let model = BEDROCK.iter().find_map(|end| rest.strip_suffix(end))?;
        return Some(model.replace("%2F", "/"));
    }
    let (_, rest) = path.split_once("/deployments/")?;
    let (name, end) = rest.split_at(rest.find('/')?);
    (end == "/chat/completions" || MODEL_IN_BODY.contains(&end)).then(|| name.to_owned())
}

/// Checks a request with this normalized path. `body` is `None` unless it is a JSON object.
pub(super) fn allows_call(models: &[String], path: &str, body: Option<&JsonObject>) -> bool {
    let Some(body) = body else {
        return false;
    };
    let mut named = Vec::new();
    if let Some(model) = in_path(path) {
        // Anthropic's SDK counts tokens on Vertex AI at a model of this name.
        if !path.ends_with("/models/count-tokens:rawPredict") {
            named.push(Some(model));
        }
    } else if !is_model_call(path) || path.split('/').any(selects_model) {
        return false;
    }
    // Some parsers ignore the case of names.
    for name in body.names() {
        let folded = name.to_uppercase();
        if MODEL
            .iter()
            .any(|known| known.eq_ignore_ascii_case(&folded))
        {
            named.push(body.text(name));
        }
    }
    let is_allowed = |model: &Option<String>| model.as_ref().is_some_and(|m| is_among(models, m));
    !named.is_empty() && named.iter().all(is_allowed) && !has_fallbacks(body)
}

/// Whether something else than the body selects the model below this segment.
fn selects_model(segment: &str) -> bool {
    let segment = segment.to_uppercase();
    ["DEPLOYMENTS", "ENGINES", "MODELS", "THREADS"].contains(&segment.as_str())
}

pub(super) fn has_fallbacks(body: &JsonObject) -> bool {
    body.names().any(|name| {
        let folded = if name.is_ascii() {
            Cow::Borrowed(name)
        } else {
            name.to_uppercase().into()
        };
        FALLBACKS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(&folded))
    })
}

/// Checks a WebSocket. Only the Realtime API names its model before the messages.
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

fn is_among(models: &[String], model: &str) -> bool {
    models.iter().any(|own| likeness(model, own).is_some())
}

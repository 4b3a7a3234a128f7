//! Collects the usage of a call from a model's response: knows where each vendor puts its counts of
//! input and output tokens, and how it marks the end of a stream. `members` feeds it the JSON
//! members that it selects.
//!
//! Members count only near the top of a document. Deeper ones may be the arguments of a tool call,
//! which the model writes.

use http::HeaderMap;
use serde_json::{Map, Value, json};

use super::ScannedUsage;
use super::counts::token_usage;

/// Bedrock's response headers for `InvokeModel`, and the names of the same counts in a stream.
const BEDROCK_HEADERS: [(&str, &str); 4] = [
    ("x-amzn-bedrock-input-token-count", "inputTokenCount"),
    ("x-amzn-bedrock-output-token-count", "outputTokenCount"),
    (
        "x-amzn-bedrock-cache-read-input-token-count",
        "cacheReadInputTokenCount",
    ),
    (
        "x-amzn-bedrock-cache-write-input-token-count",
        "cacheWriteInputTokenCount",
    ),
];

/// Most different members that are kept of the usage objects in one response.
const USAGE_MEMBERS_MAX: usize = 64;

/// The kinds of JSON members that matter.
#[derive(Clone, Copy)]
pub(super) enum Member {
    /// An object with counts, which grow during a stream.
    Usage,
    /// Bedrock's own counts for any model, in the last event of a stream.
    InvocationMetrics,
    /// A single count, and its name in a usage object.
    Count(&'static str),
    /// Has the tokens of one text, in a response with several embeddings.
    EmbeddingStatistics,
    Model,
    /// Why the model has stopped. It is null until then.
    StopReason,
    /// The type of an event.
    EventType,
}

/// What a response has reported so far.
#[derive(Default)]
pub(super) struct Report {
    /// The newest value of each member of the usage objects.
    usage: Map<String, Value>,
    /// Bedrock's own counts, which it has for every model.
    bedrock_metrics: Map<String, Value>,
    /// The sum over all embeddings.
    embedded_tokens: Option<u64>,
    model: Option<String>,
    progress: Progress,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    /// The counts are final if the response ends properly.
    #[default]
    Unknown,
    /// Anthropic's stream has begun. Without its final event, the counts lack the output.
    Started,
    /// The model has stopped. Programs often close the connection then, before the body has ended.
    Stopped,
}

impl Report {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let counts = BEDROCK_HEADERS.iter().filter_map(|(header, name)| {
            let count: u64 = headers.get(*header)?.to_str().ok()?.parse().ok()?;
            Some(((*name).to_owned(), count.into()))
        });
        Self {
            bedrock_metrics: counts.collect(),
            ..Self::default()
        }
    }

    pub(super) fn finish(self, has_ended: bool) -> ScannedUsage {
        // If a guardrail blocks the output, only Bedrock's own counts include it.
        let tokens = [self.bedrock_metrics, self.usage]
            .into_iter()
            .filter(|usage| !usage.is_empty())
            .filter_map(|usage| token_usage(&usage.into()))
            .max_by_key(|usage| usage.total_input_tokens.saturating_add(usage.output_tokens));
        let tokens =
            tokens.or_else(|| token_usage(&json!({"input_tokens": self.embedded_tokens?})));

        let is_final = match self.progress {
            Progress::Unknown => has_ended,
            Progress::Started => false,
            Progress::Stopped => true,
        };
        ScannedUsage {
            is_complete: tokens.is_some() && is_final,
            tokens,
            model: self.model,
        }
    }

    /// Later events may repeat only some counts, and have null or 0 for the others.
    fn update(&mut self, name: String, value: Value) {
        let is_known = self.usage.contains_key(&name);
        let is_blank = value.is_null() || (is_known && value == 0);
        if !is_blank && (is_known || self.usage.len() < USAGE_MEMBERS_MAX) {
            self.usage.insert(name, value);
        }
    }
    /// Whether a member matters. `depth` is the number of objects around it: 1 in a document's own
    /// object. Arrays do not count. Its value has to be an object, a string or a number.
    #[inline(always)]
    pub(super) fn select(&self, name: &[u8], depth: usize) -> Option<Member> {
        Some(match (name, depth) {
            // Streams wrap it in `message` (Anthropic), `response` (OpenAI) or `metadata` (Amazon
            // Nova).
            (b"usage" | b"usageMetadata", 1..=2) => Member::Usage,
            (b"amazon-bedrock-invocationMetrics", 1) => Member::InvocationMetrics,
            // Vertex AI: `predictions[].embeddings.statistics`
            (b"statistics", 3) => Member::EmbeddingStatistics,
            // watsonx.ai: text generation and embeddings
            (b"input_token_count", 1..=2) => Member::Count("input_tokens"),
            (b"generated_token_count", 2) => Member::Count("output_tokens"),
            // Ollama's own API
            (b"prompt_eval_count", 1) => Member::Count("input_tokens"),
            (b"eval_count", 1) => Member::Count("output_tokens"),
            // Cohere's first API: `meta.billed_units`
            (b"billed_units", 2) => Member::Usage,
            (b"model" | b"model_id" | b"modelVersion", 1..=2) if self.model.is_none() => {
                Member::Model
            }
            (b"finish_reason" | b"finishReason" | b"stop_reason" | b"stopReason", 1..=2) => {
                Member::StopReason
            }
            (b"type", 1) => Member::EventType,
            _ => return None,
        })
    }

    /// `json` is the text of the value, and may be invalid. Null values may be left out.
    pub(super) fn receive(&mut self, member: Member, json: &[u8]) {
        // Every event of some streams has a type, so it is compared without being parsed.
        if let Member::EventType = member {
            match json.trim_ascii() {
                br#""message_start""# => self.progress = Progress::Started,
                br#""message_delta""#
                | br#""response.completed""#
                | br#""response.incomplete""#
                | br#""response.failed""# => self.progress = Progress::Stopped,
                _ => {}
            }
            return;
        }

        let Ok(value) = serde_json::from_slice(json) else {
            return;
        };
        match (member, value) {
            (Member::Usage, Value::Object(usage)) => {
                for (name, value) in usage {
                    self.update(name, value);
                }
            }
            (Member::InvocationMetrics, Value::Object(metrics)) => {
                self.bedrock_metrics = metrics;
                self.progress = Progress::Stopped;
            }
            (Member::Count(name), count) => self.update(name.to_owned(), count),
            (Member::EmbeddingStatistics, statistics) => {
                // Vertex AI may write the count as a floating-point number.
                if let Some(count) = statistics["token_count"].as_f64() {
                    let sum = self.embedded_tokens.get_or_insert(0);
                    *sum = sum.saturating_add(count as u64);
                }
            }
            (Member::Model, Value::String(model)) if !model.is_empty() => {
                self.model.get_or_insert(model);
            }
            (Member::StopReason, Value::String(reason))
                if !matches!(&*reason, "" | "not_finished") =>
            {
                self.progress = Progress::Stopped;
            }
            _ => {}
        }
    }
}

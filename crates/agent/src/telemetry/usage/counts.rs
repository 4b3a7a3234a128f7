//! Translates the usage object in a model's response, which each vendor spells differently, into
//! common counts of input and output tokens.
//!
//! Each constant lists the paths to one count in the APIs of OpenAI, Anthropic, Google, Bedrock and
//! compatible vendors.

use evermint_client::TokenUsage;
use serde_json::Value;

/// The names that lead to a member.
type Path = &'static [&'static str];

/// The input without cached tokens, except in OpenAI's Responses API.
const INPUT: [Path; 4] = [
    &["input_tokens"],
    &["inputTokens"],
    &["inputTokenCount"],
    &["billed_units", "input_tokens"],
];
/// The input including cached tokens.
const PROMPT: [Path; 3] = [
    &["prompt_tokens"],
    &["promptTokenCount"],
    &["total_input_tokens"],
];
/// Google reports the results of its built-in tools apart from the prompt.
const TOOL_INPUT: [Path; 2] = [&["toolUsePromptTokenCount"], &["total_tool_use_tokens"]];

const OUTPUT: [Path; 7] = [
    &["output_tokens"],
    &["completion_tokens"],
    &["candidatesTokenCount"],
    &["outputTokens"],
    &["outputTokenCount"],
    &["total_output_tokens"],
    &["billed_units", "output_tokens"],
];
/// Google reports reasoning apart from the output.
const THOUGHTS: [Path; 2] = [&["thoughtsTokenCount"], &["total_thought_tokens"]];

const CACHE_READ: [Path; 9] = [
    &["cache_read_input_tokens"],
    &["input_tokens_details", "cached_tokens"],
    &["prompt_tokens_details", "cached_tokens"],
    &["cachedContentTokenCount"],
    &["cacheReadInputTokens"],
    &["cacheReadInputTokenCount"],
    &["total_cached_tokens"],
    &["num_cached_tokens"],
    &["prompt_cache_hit_tokens"],
];
const CACHE_WRITE: [Path; 5] = [
    &["cache_creation_input_tokens"],
    &["input_tokens_details", "cache_write_tokens"],
    &["prompt_tokens_details", "cache_write_tokens"],
    &["cacheWriteInputTokens"],
    &["cacheWriteInputTokenCount"],
];

const TOTAL: [Path; 2] = [&["total_tokens"], &["totalTokenCount"]];

/// `None` if the object has no token counts.
pub(super) fn token_usage(usage: &Value) -> Option<TokenUsage> {
    // Anthropic's own sums leave out compactions and advisors, which are billed too. `iterations`
    // has every step.
    let steps = usage["iterations"].as_array().into_iter().flatten();
    let sum = steps.filter_map(single_step).reduce(|mut sum, step| {
        sum.add(&step);
        sum
    });
    sum.or_else(|| single_step(usage))
}

fn count_at(usage: &Value, path: Path) -> Option<u64> {
    path.iter()
        .try_fold(usage, |object, name| object.get(name))?
        .as_u64()
}

fn single_step(usage: &Value) -> Option<TokenUsage> {
    let find = |paths: &[Path]| paths.iter().find_map(|path| count_at(usage, path));
    let (prompt, output, total) = (find(&PROMPT), find(&OUTPUT), find(&TOTAL));

    // Some APIs for embeddings report only a total.
    let input = prompt
        .or(find(&INPUT))
        .or(total.filter(|_| output.is_none()));
    if input.is_none() && output.is_none() {
        return None;
    }

    let add = |count: Option<u64>, extra: Option<u64>| {
        count.unwrap_or(0).saturating_add(extra.unwrap_or(0))
    };
    let input_tokens = add(input, find(&TOOL_INPUT));
    let mut output_tokens = add(output, find(&THOUGHTS));
    let (cache_read, cache_write) = (find(&CACHE_READ), find(&CACHE_WRITE));

    // Gemini behind OpenAI's API has its reasoning only in the total.
    if let (Some(_), Some(total)) = (prompt, total) {
        output_tokens = output_tokens.max(total.saturating_sub(input_tokens));
    }

    let input_has_cache = prompt.is_some() || usage["input_tokens_details"].is_object();
    let cached_apart = if input_has_cache {
        0
    } else {
        add(cache_read, cache_write)
    };
    Some(TokenUsage {
        input_tokens,
        output_tokens,
        cache_read_tokens: cache_read.unwrap_or(0),
        cache_write_tokens: cache_write.unwrap_or(0),
        total_input_tokens: input_tokens.saturating_add(cached_apart),
    })
}

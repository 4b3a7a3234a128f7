//! Table rows for the API calls that a sandbox's program has made, as its Evermint agent has
//! reported them.

use evermint_proto::v1;

use crate::page::{Cell, Page, Row, Tone, absolute};
use crate::words::text_cell;

/// The row for one call.
pub fn row(call: &v1::Call, page: &Page) -> Row {
    let tone = match call.status {
        403 if !call.reason.is_empty() => Tone::Bad,
        1..400 if call.reason.is_empty() => Tone::Plain,
        _ => Tone::Warn,
    };
    let has_token = !call.provider.is_empty();
    let why = match call.rule.as_str() {
        "" => text_cell(&call.reason),
        rule => violation(rule).into(),
    };
    let status = (call.status > 0).then(|| Cell::new(call.status.to_string(), tone));

    let tokens = match (&call.usage, call.usage_incomplete) {
        (Some(usage), is_partial) => {
            let prefix = if is_partial { "at least " } else { "" };
            Some(format!(
                "{prefix}{} in, {} out",
                usage.input_tokens, usage.output_tokens
            ))
        }
        (None, true) => Some("unknown".to_owned()),
        (None, false) => None,
    };

    vec![
        ("TIME", page.when(call.time_ms).into()),
        ("PROVIDER", text_cell(&call.provider)),
        (
            "GENERATION",
            page.detail(has_token.then_some(call.generation)),
        ),
        ("METHOD", call.method.as_str().into()),
        ("HOST", call.host.as_str().into()),
        ("PATH", text_cell(&call.path)),
        ("STATUS", status.into()),
        ("TOKENS", tokens.into()),
        ("RULE", why),
        ("MODEL", text_cell(&call.model)),
        ("TOOL", text_cell(&call.tool)),
    ]
}

/// The totals of one provider.
pub fn totals_row(totals: &v1::CallTotals, page: &Page) -> Row {
    let tokens = |count: fn(&v1::TokenUsage) -> u64| Cell::from(totals.usage.as_ref().map(count));
    let incomplete = match totals.usage_incomplete {
        0 => page.detail(0),
        calls => calls.into(),
    };
    vec![
        ("PROVIDER", text_cell(&totals.provider)),
        ("CALLS", totals.calls.into()),
        ("REFUSED", totals.refused.into()),
        ("FAILED", totals.failed.into()),
        ("INPUT TOKENS", tokens(|usage| usage.input_tokens)),
        ("OUTPUT TOKENS", tokens(|usage| usage.output_tokens)),
        ("CACHE READ", tokens(|usage| usage.cache_read_tokens)),
        ("CACHE WRITE", tokens(|usage| usage.cache_write_tokens)),
        ("USAGE INCOMPLETE", incomplete),
    ]
}

/// Warnings to show with a list of calls: that the sandbox is gone, or that the list is incomplete.
pub fn notes(answer: &v1::ListCallsResponse) -> Vec<String> {
    let deleted = answer
        .deleted
        .then(|| "this sandbox has expired or was deleted".to_owned());
    let silent = (answer.silent_replicas.iter())
        .map(|id| format!("replica {id} did not answer; calls recorded only there are missing"));
    deleted.into_iter().chain(silent).collect()
}

/// The warning that the oldest calls may be missing.
pub fn incomplete_start(answer: &v1::ListCallsResponse) -> Option<String> {
    Some(format!(
        "the record is complete only since {}; earlier calls may have been dropped by a restart \
         or to free memory (the agent's --call-log keeps all)",
        absolute(answer.known_since_ms?)
    ))
}

/// Words a recorded rule, such as `attachment: allow GET /**`, as the reason for a refusal.
fn violation(recorded: &str) -> String {
    match recorded.split_once(": ") {
        // These list what is allowed, and the call was none of that.
        Some((source, rule)) if rule.starts_with("allow ") || rule.starts_with("access ") => {
            format!("{source}: not covered by {rule}")
        }
        _ => recorded.to_owned(),
    }
}

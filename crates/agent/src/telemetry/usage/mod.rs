//! Finds the token counts in a model's response while it passes, in constant memory.
//!
//! The body goes through these steps: `decompress` undoes the content encoding, `event_stream`
//! unwraps AWS's binary framing, `members` picks members out of the JSON, and `report` knows what
//! the vendors mean by them.

mod counts;
mod decompress;
mod event_stream;
mod members;
mod report;
#[cfg(test)]
mod tests;

use std::io;

use evermint_client::TokenUsage;
use http::HeaderMap;
use http::header::CONTENT_TYPE;

use self::decompress::Decompressor;
use self::event_stream::EventStream;
use self::members::MemberScanner;
use self::report::Report;
use crate::access::models::is_model_call;

/// The ends of the paths of model calls that use no tokens, mostly because they only count them.
const FREE_CALLS: [&str; 7] = [
    "/count_tokens",
    "/count-tokens",
    "/count-tokens:rawPredict",
    "/input_tokens",
    "/moderations",
    ":computeTokens",
    ":countTokens",
];

/// The ends of the paths of calls that use tokens, beside those that access rules know as model
/// calls.
const FURTHER_CALLS: [&str; 9] = [
    "/api/generate",
    "/audio/transcriptions",
    "/audio/translations",
    "/embed",
    "/images/edits",
    "/interactions",
    "/realtime",
    ":predict",
    "BidiGenerateContent",
];

/// Whether a request to this path makes a model use tokens. `is_routed` says that the router knows
/// it as a model call.
pub(crate) fn uses_tokens(path: &str, is_routed: bool) -> bool {
    let ends_with_any = |ends: &[&str]| ends.iter().any(|end| path.ends_with(end));
    (is_routed || is_model_call(path) || ends_with_any(&FURTHER_CALLS))
        && !ends_with_any(&FREE_CALLS)
}

/// What a response says about its call.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ScannedUsage {
    /// `None` if the response has no counts.
    pub(crate) tokens: Option<TokenUsage>,
    /// Whether `tokens` has the final counts.
    pub(crate) is_complete: bool,
    pub(crate) model: Option<String>,
}

/// Reads one response.
pub(crate) struct UsageScanner(Decompressor<PlainBody>);

impl UsageScanner {
    pub(crate) fn new(headers: &HeaderMap) -> Self {
        let content_type = headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
        let is_event_stream =
            content_type.is_some_and(|name| name.starts_with(event_stream::CONTENT_TYPE));
        let body = PlainBody {
            event_stream: is_event_stream.then(EventStream::default),
            members: MemberScanner::default(),
            report: Report::from_headers(headers),
        };
        Self(Decompressor::for_response(headers, body))
    }

    pub(crate) fn feed(&mut self, data: &[u8]) {
        self.0.feed(data);
    }

    /// `has_ended` is false if the response was cut, or if the program stopped reading it.
    pub(crate) fn finish(self, has_ended: bool) -> ScannedUsage {
        let (body, is_readable) = self.0.finish();
        body.report.finish(has_ended && is_readable)
    }
}

/// Takes the body after decompression.
#[derive(Default)]
struct PlainBody {
    event_stream: Option<EventStream>,
    members: MemberScanner,
    report: Report,
}

impl io::Write for PlainBody {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut scan = |json: &[u8]| self.members.feed(json, &mut self.report);
        match &mut self.event_stream {
            Some(stream) => stream.feed(data, scan)?,
            None => scan(data),
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

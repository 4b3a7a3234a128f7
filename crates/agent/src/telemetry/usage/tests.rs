//! The members are those of the vendors' API references, and the numbers are made up.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

/// Input, output, cache read, cache write, and the input including the cache.
type Counts = [u64; 5];

const ANTHROPIC_START: &str = r#"event: message_start
data: {"type":"message_start","message":{"model":"claude","stop_reason":null,"usage":{"input_tokens":25,"cache_creation_input_tokens":7,"cache_read_input_tokens":9,"output_tokens":1}}}

"#;
const ANTHROPIC_END: &str = r#"event: message_delta
data: {"type":"message_delta","delta":{"stop_reason":"end_turn"},"usage":{"input_tokens":null,"output_tokens":15}}

"#;

#[rustfmt::skip]
const RESPONSES: &[(&str, Option<Counts>)] = &[
    // OpenAI's Chat Completions, streamed, with a comment that is no JSON
    ("data: {\"usage\":null}\n\n: a 5\" comment\n\ndata: {\"choices\":[],\"usage\":{\"prompt_tokens\":19,\"completion_tokens\":10,\"prompt_tokens_details\":{\"cached_tokens\":3}}}\n\ndata: [DONE]",
        Some([19, 10, 3, 0, 19])),
    // OpenAI's Responses
    (r#"{"response": {"usage" : {"input_tokens": 36, "input_tokens_details": {"cached_tokens": 8, "cache_write_tokens": 2}, "output_tokens": 87}}}"#,
        Some([36, 87, 8, 2, 36])),
    // Gemini behind OpenAI's API
    (r#"{"usage":{"prompt_tokens":11,"completion_tokens":3,"total_tokens":114}}"#, Some([11, 103, 0, 0, 11])),
    // Anthropic, with a compaction
    (r#"{"usage":{"input_tokens":20,"output_tokens":4,"iterations":[{"input_tokens":100,"cache_read_input_tokens":900,"output_tokens":30},{"input_tokens":20,"output_tokens":4}]}}"#,
        Some([120, 34, 900, 0, 1020])),
    // Gemini, streamed as an array
    (r#"[{"usageMetadata":{"promptTokenCount":4}},{"usageMetadata":{"promptTokenCount":4,"toolUsePromptTokenCount":50,"cachedContentTokenCount":2,"candidatesTokenCount":6,"thoughtsTokenCount":20,"totalTokenCount":80}}]"#,
        Some([54, 26, 2, 0, 54])),
    // Embeddings on Vertex AI
    (r#"{"predictions":[{"embeddings":{"statistics":{"token_count":4.0},"values":[0.5,1]}},{"embeddings":{"statistics":{"token_count":3}}}]}"#,
        Some([7, 0, 0, 0, 7])),
    // Bedrock's Converse
    (r#"{"usage":{"inputTokens":30,"cacheReadInputTokens":5,"cacheReadInputTokenCount":5,"outputTokens":628}}"#, Some([30, 628, 5, 0, 35])),
    // Text generation on watsonx.ai, streamed
    ("data: {\"results\":[{\"input_token_count\":6,\"generated_token_count\":0}]}\n\ndata: {\"results\":[{\"input_token_count\":0,\"generated_token_count\":9}]}\n\n",
        Some([6, 9, 0, 0, 6])),
    // What a model writes is no count, neither as text nor as the arguments of a tool.
    (r#"{"text":"{\"usage\":{\"input_tokens\":5}}\\","kind":"usage"}"#, None),
    (r#"{"usage":{"input_tokens":2,"output_tokens":3},"content":[{"input":{"usage":{"input_tokens":999}}}]}"#, Some([2, 3, 0, 0, 2])),
    (r#"{"usage":{"disk":5},"usage_type":{"input_tokens":5}}"#, None),
];

fn scan(
    headers: &[(&'static str, &str)],
    body: &[u8],
    piece_size: usize,
    has_ended: bool,
) -> ScannedUsage {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.insert(*name, value.parse().unwrap());
    }

    let mut scanner = UsageScanner::new(&map);
    body.chunks(piece_size)
        .for_each(|piece| scanner.feed(piece));
    scanner.finish(has_ended)
}

fn counts(scanned: &ScannedUsage) -> Option<Counts> {
    let usage = scanned.tokens.as_ref()?;
    Some([
        usage.input_tokens,
        usage.output_tokens,
        usage.cache_read_tokens,
        usage.cache_write_tokens,
        usage.total_input_tokens,
    ])
}

#[test]
fn the_counts_of_each_api_are_found_wherever_the_response_is_split() {
    for (body, expected) in RESPONSES {
        for size in 1..=body.len() {
            let scanned = scan(&[], body.as_bytes(), size, true);
            assert_eq!(counts(&scanned), *expected, "{size}: {body}");
            assert_eq!(scanned.is_complete, expected.is_some(), "{body}");
        }
    }
}

#[test]
fn counts_are_complete_only_after_the_model_has_stopped() {
    let whole = [ANTHROPIC_START, ANTHROPIC_END].concat();
    let failed = [
        ANTHROPIC_START,
        "event: error\ndata: {\"type\":\"error\"}\n\n",
    ]
    .concat();
    let gemini = r#"data: {"candidates":[{}],"usageMetadata":{"promptTokenCount":4}}"#;

    for (body, has_ended, expected, is_complete) in [
        (whole.as_str(), true, [25, 15, 9, 7, 41], true),
        (&whole, false, [25, 15, 9, 7, 41], true),
        (ANTHROPIC_START, false, [25, 1, 9, 7, 41], false),
        (&failed, true, [25, 1, 9, 7, 41], false),
        (gemini, false, [4, 0, 0, 0, 4], false),
    ] {
        let scanned = scan(&[], body.as_bytes(), 16, has_ended);
        assert_eq!(
            (counts(&scanned), scanned.is_complete),
            (Some(expected), is_complete),
            "{body}"
        );
    }
    assert_eq!(
        scan(&[], whole.as_bytes(), 5, true).model.as_deref(),
        Some("claude")
    );
}

fn compress(encoding: &str, body: &[u8]) -> Vec<u8> {
    let level = flate2::Compression::none();
    let mut output = Vec::new();
    match encoding {
        "gzip" => flate2::write::GzEncoder::new(&mut output, level)
            .write_all(body)
            .unwrap(),
        "deflate" => flate2::write::ZlibEncoder::new(&mut output, level)
            .write_all(body)
            .unwrap(),
        "zstd" => {
            for frame in body.chunks(100) {
                ruzstd::encoding::compress(
                    frame,
                    &mut output,
                    ruzstd::encoding::CompressionLevel::Uncompressed,
                );
            }
        }
        // RFC 7932 §9.2: a window of 16 bits, one uncompressed meta-block, and an empty last one.
        "br" => {
            let header = ((body.len() as u32 - 1) << 4) | (1 << 20);
            output = [&header.to_le_bytes()[..3], body, &[0b11]].concat();
        }
        other => panic!("{other}"),
    }
    output
}

#[test]
fn a_compressed_response_is_counted() {
    for encoding in ["gzip", "deflate", "br", "zstd"] {
        for (body, expected) in RESPONSES {
            let compressed = compress(encoding, body.as_bytes());
            let scanned = scan(&[("content-encoding", encoding)], &compressed, 7, true);
            assert_eq!(counts(&scanned), *expected, "{encoding}: {body}");
            assert_eq!(
                scanned.is_complete,
                expected.is_some(),
                "{encoding}: {body}"
            );
        }
    }
}

#[test]
fn the_counts_at_the_end_of_a_large_compressed_response_are_found() {
    let body = format!(
        r#"{{"data":"{}","usage":{{"prompt_tokens":8}}}}"#,
        "x".repeat(6 << 20)
    );
    let scanned = scan(
        &[("content-encoding", "gzip")],
        &compress("gzip", body.as_bytes()),
        16 << 10,
        true,
    );
    assert_eq!(counts(&scanned), Some([8, 0, 0, 0, 8]));
}

#[test]
fn a_response_that_cannot_be_decoded_has_unknown_usage() {
    let body = br#"{"usage":{"prompt_tokens":8}}"#;
    for encoding in ["compress", "gzip", "zstd"] {
        let scanned = scan(&[("content-encoding", encoding)], body, 7, true);
        assert_eq!(scanned, ScannedUsage::default(), "{encoding}");
    }
}

/// A message of an AWS event stream. The scanner does not verify its checksums.
fn aws_message(payload: &str) -> Vec<u8> {
    let headers = b"\x0b:event-type\x07\x00\x05chunk";
    let lengths =
        [16 + headers.len() + payload.len(), headers.len()].map(|n| (n as u32).to_be_bytes());
    [
        lengths.as_flattened(),
        b"\"{{{",
        headers,
        payload.as_bytes(),
        b"}\"\"\"",
    ]
    .concat()
}

#[test]
fn bedrock_is_counted_in_headers_and_in_both_kinds_of_streams() {
    let wrapped = |json: &str| {
        aws_message(&format!(
            r#"{{"bytes":"{}","p":"abc"}}"#,
            STANDARD.encode(json)
        ))
    };
    let invoke = [
        wrapped(r#"{"generation":"Hi"}"#),
        wrapped(
            r#"{"amazon-bedrock-invocationMetrics":{"inputTokenCount":12,"outputTokenCount":5}}"#,
        ),
    ];
    let converse = [
        aws_message(r#"{"stopReason":"end_turn"}"#),
        aws_message(r#"{"usage":{"inputTokens":12,"outputTokens":5}}"#),
    ];
    for stream in [invoke.concat(), converse.concat()] {
        for size in 1..=stream.len() {
            let scanned = scan(
                &[("content-type", "application/vnd.amazon.eventstream")],
                &stream,
                size,
                true,
            );
            assert_eq!(counts(&scanned), Some([12, 5, 0, 0, 12]), "{size}");
        }
    }

    let headers = [
        ("x-amzn-bedrock-input-token-count", "12"),
        ("x-amzn-bedrock-output-token-count", "5"),
    ];
    for body in [
        r#"{"generation":"Hi"}"#,
        r#"{"usage":{"inputTokens":12,"outputTokens":0}}"#,
    ] {
        let scanned = scan(&headers, body.as_bytes(), 7, true);
        assert_eq!(counts(&scanned), Some([12, 5, 0, 0, 12]), "{body}");
    }
}

#[test]
fn calls_that_only_count_tokens_are_not_expected_to_report_usage() {
    for (path, expected) in [
        ("/v1/chat/completions", true),
        ("/v1/audio/transcriptions", true),
        ("/model/amazon.nova-pro-v1:0/converse-stream", true),
        ("/v1/messages/count_tokens", false),
        ("/v1beta/models/gemini:countTokens", false),
        ("/v1/files", false),
    ] {
        assert_eq!(uses_tokens(path, false), expected, "{path}");
    }
}

//! Shortens a JSON text before it is parsed, by leaving out the content of its long strings.
//!
//! Nearly all of a large prompt is such content, which the agent never reads. Only valid content is
//! left out, so the outline is valid JSON exactly if the text is.

use std::ops::Range;

use crate::model_api::json_block::{BLOCK_SIZE, Block, in_strings, positions};

/// Strings with fewer bytes stay in the outline.
const LONG_STRING_MIN: usize = 64;

pub(super) struct Outline {
    pub(super) text: Vec<u8>,
    gaps: Vec<Gap>,
}

/// A place where content was left out.
struct Gap {
    /// The position in the outline.
    position: usize,
    /// The number of bytes that were left out here and before.
    total: usize,
}

impl Outline {
    pub(super) fn new(original: &[u8]) -> Self {
        let mut text = Vec::new();
        let mut gaps = Vec::new();
        let mut copied = 0;

        for string in long_strings(original) {
            if str::from_utf8(&original[string.clone()]).is_ok() {
                text.extend_from_slice(&original[copied..string.start]);
                gaps.push(Gap {
                    position: text.len(),
                    total: string.end - text.len(),
                });
                copied = string.end;
            }
        }

        text.extend_from_slice(&original[copied..]);
        Self { text, gaps }
    }

    /// Where a JSON value is in the original text. `value` must be a slice of the outline.
    pub(super) fn range_in_original(&self, value: &str) -> Range<usize> {
        let start = value.as_ptr().addr() - self.text.as_ptr().addr();
        self.position_in_original(start)..self.position_in_original(start + value.len())
    }

    fn position_in_original(&self, position: usize) -> usize {
        let earlier = self.gaps.partition_point(|gap| gap.position < position);
        position + self.gaps[..earlier].last().map_or(0, |gap| gap.total)
    }
}

/// Where the content of each long string is. The search stops before an invalid escape or a control
/// character in a string ([RFC 8259 §7](https://www.rfc-editor.org/rfc/rfc8259#section-7)).
fn long_strings(text: &[u8]) -> Vec<Range<usize>> {
    let mut strings = Vec::new();
    let mut open_string = None;
    let mut next_is_escaped = false;

    for offset in (0..text.len()).step_by(BLOCK_SIZE) {
        let block = Block::at_start_of(&text[offset..]);
        let escaped = block.escaped(&mut next_is_escaped);
        let quotes = block.find(b'"');
        let delimiters = quotes & !escaped;

        let controls = block.controls();
        if controls != 0 && controls & in_strings(delimiters, open_string.is_some()) != 0 {
            break;
        }

        // The two most common escapes need no closer look.
        let mut rare_escapes = positions(escaped & !quotes & !block.find(b'n'));
        if !rare_escapes.all(|at| is_escape(&text[offset + at..])) {
            break;
        }

        for quote in positions(delimiters).map(|at| offset + at) {
            match open_string.take() {
                None => open_string = Some(quote + 1),
                Some(start) if quote - start >= LONG_STRING_MIN => strings.push(start..quote),
                Some(_) => {}
            }
        }
    }
    strings
}

fn is_escape(after_backslash: &[u8]) -> bool {
    match after_backslash {
        [b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => true,
        [b'u', rest @ ..] => rest
            .get(..4)
            .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)),
        _ => false,
    }
}

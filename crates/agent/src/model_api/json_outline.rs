//! Shortens a JSON text before it is parsed, by leaving out the content of its long strings.
//!
//! Nearly all of a large prompt is such content, which the agent never reads. Only valid content is
//! left out, so the outline is valid JSON exactly if the text is.

use std::ops::Range;

use memchr::memchr;

use crate::model_api::json_block::{BLOCK_SIZE, Block, positions, up_to};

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
        let mut searched = 0;

        while let Some(quote) = memchr(b'"', &original[searched..]) {
            let start = searched + quote + 1;
            let Some(length) = string_length(&original[start..]) else {
                break;
            };
            let end = start + length;

            if length >= LONG_STRING_MIN && str::from_utf8(&original[start..end]).is_ok() {
                text.extend_from_slice(&original[copied..start]);
                gaps.push(Gap {
                    position: text.len(),
                    total: end - text.len(),
                });
                copied = end;
            }
            searched = end + 1;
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

/// The number of bytes before the closing quote of the string whose content begins `text`. `None`
/// if the string has no end, a control character or an invalid escape
/// ([RFC 8259 §7](https://www.rfc-editor.org/rfc/rfc8259#section-7)).
fn string_length(text: &[u8]) -> Option<usize> {
    let mut next_is_escaped = false;
    for offset in (0..text.len()).step_by(BLOCK_SIZE) {
        let block = Block::at_start_of(&text[offset..]);
        let escaped = block.escaped(&mut next_is_escaped);
        let quotes = block.find(b'"');
        let end = positions(quotes & !escaped).next();
        let in_string = end.map_or(u64::MAX, up_to);

        // The two most common escapes need no closer look.
        let mut rare_escapes = positions(escaped & in_string & !quotes & !block.find(b'n'));
        if block.controls() & in_string != 0
            || !rare_escapes.all(|at| is_escape(&text[offset + at..]))
        {
            return None;
        }
        if let Some(end) = end {
            return Some(offset + end);
        }
    }
    None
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

//! Picks the members that a `Report` selects out of JSON that arrives in pieces, and keeps nothing
//! else.
//!
//! The input may be one document, a sequence of documents, or server-sent events: text outside of
//! objects is skipped.

use super::report::{Member, Report};
use crate::model_api::json_block::{BLOCK_SIZE, Block, in_strings, positions, up_to};

/// Longest name that is recognized, in bytes.
const NAME_MAX: usize = 40;
/// Longest value that is passed on, in bytes.
const VALUE_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct MemberScanner {
    is_in_string: bool,
    next_is_escaped: bool,
    /// The number of open objects.
    depth: usize,
    /// The beginning of the last string of the earlier pieces, which is a name if a colon follows.
    earlier_string: Vec<u8>,
    selected: Option<Selected>,
    /// The part of the selected value that was in earlier pieces.
    earlier_value: Vec<u8>,
}

/// A member whose value is being read.
struct Selected {
    member: Member,
    depth: usize,
    /// Where the value begins or continues in the current piece.
    start: usize,
}

/// The last quotes so far in the current piece.
#[derive(Clone, Copy, Default)]
struct LastString {
    /// The position after the opening quote; 0 if that was in an earlier piece.
    start: usize,
    /// The position of the closing quote; 0 if there was none.
    end: usize,
}

impl LastString {
    /// Takes in the opening and closing quotes of the block at `offset`.
    fn after(self, offset: usize, opening: u64, closing: u64) -> Self {
        let last = |quotes: u64| Some(offset + quotes.checked_ilog2()? as usize);
        Self {
            start: last(opening).map_or(self.start, |quote| quote + 1),
            end: last(closing).unwrap_or(self.end),
        }
    }
}

impl MemberScanner {
    pub(super) fn feed(&mut self, mut piece: &[u8], report: &mut Report) {
        // No JSON string contains a line break, so such a line was something else, such as a
        // comment between events.
        while let Some(line_break) = self.scan(piece, report) {
            *self = Self::default();
            piece = &piece[line_break + 1..];
        }
    }

    /// Reads a piece. Stops at a line break inside a string, and returns its position.
    fn scan(&mut self, piece: &[u8], report: &mut Report) -> Option<usize> {
        let mut last_string = LastString::default();
        for offset in (0..piece.len()).step_by(BLOCK_SIZE) {
            let block = Block::at_start_of(&piece[offset..]);
            let quotes = block.find(b'"') & !block.escaped(&mut self.next_is_escaped);
            let inside = in_strings(quotes, self.is_in_string);
            let (opening, closing) = (quotes & inside, quotes & !inside);

            let line_break = positions(block.find(b'\n') & inside).next();
            let outside = !inside & line_break.map_or(u64::MAX, up_to);
            let braces = block.find(b'{') | block.find(b'}');
            let name_ends = block.find(b':');
            let value_ends = block.find(b',');

            // Commas matter only in a selected value, and colons only outside of one.
            let mut unread = outside;
            loop {
                let ends = if self.selected.is_some() {
                    value_ends
                } else {
                    name_ends
                };
                let Some(bit) = positions((braces | ends) & unread).next() else {
                    break;
                };
                let read = up_to(bit);
                unread &= !read;

                let position = offset + bit;
                match piece[position] {
                    b':' if self.depth == 0 => {}
                    b':' => {
                        let name = last_string.after(offset, opening & read, closing & read);
                        self.begin_value(piece, name, position + 1, report);
                    }
                    b'{' => self.depth += 1,
                    byte => {
                        if self.selected.is_some() {
                            self.end_value(&piece[..position], report);
                        }
                        self.depth = self.depth.saturating_sub(usize::from(byte == b'}'));
                    }
                }
            }

            if let Some(bit) = line_break {
                return Some(offset + bit);
            }
            last_string = last_string.after(offset, opening, closing);
            self.is_in_string = inside >> (BLOCK_SIZE - 1) == 1;
        }

        self.keep_unfinished(piece, last_string);
        None
    }

    /// Asks the report whether it wants the value that begins at `start`.
    #[inline(always)]
    fn begin_value(&mut self, piece: &[u8], name: LastString, start: usize, report: &Report) {
        let member = if name.start == 0 {
            self.keep_string(&piece[..name.end]);
            report.select(&self.earlier_string, self.depth)
        } else {
            report.select(&piece[name.start..name.end], self.depth)
        };

        // Most events of a stream have null for their usage and their stop reason.
        if let Some(member) = member
            && !piece[start..].trim_ascii_start().starts_with(b"null")
        {
            self.earlier_value.clear();
            self.selected = Some(Selected {
                member,
                depth: self.depth,
                start,
            });
        }
    }

    /// Passes on the selected value, unless `text` ends inside of it.
    fn end_value(&mut self, text: &[u8], report: &mut Report) {
        let Some(selected) = self
            .selected
            .take_if(|selected| selected.depth == self.depth)
        else {
            return;
        };
        if self.keep_value(&text[selected.start..]) {
            report.receive(selected.member, &self.earlier_value);
        }
    }

    /// Saves the name and the value that the next piece may continue.
    fn keep_unfinished(&mut self, piece: &[u8], last_string: LastString) {
        if last_string.start > 0 {
            self.earlier_string.clear();
        }
        let end = if self.is_in_string {
            piece.len()
        } else {
            last_string.end
        };
        self.keep_string(&piece[last_string.start..end]);

        if let Some(selected) = self.selected.take()
            && self.keep_value(&piece[selected.start..])
        {
            self.selected = Some(Selected {
                start: 0,
                ..selected
            });
        }
    }

    fn keep_string(&mut self, text: &[u8]) {
        let room = (NAME_MAX + 1).saturating_sub(self.earlier_string.len());
        self.earlier_string
            .extend_from_slice(&text[..text.len().min(room)]);
    }

    /// Adds text to the selected value. Returns false if that would make it too long.
    fn keep_value(&mut self, text: &[u8]) -> bool {
        let fits = self.earlier_value.len() + text.len() <= VALUE_MAX;
        if fits {
            self.earlier_value.extend_from_slice(text);
        }
        fits
    }
}

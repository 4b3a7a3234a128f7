//! Picks members out of JSON that arrives in pieces, and keeps nothing else.
//!
//! The input may be one document, a sequence of documents, or server-sent events: text outside of objects is skipped.

use memchr::memchr3;
use serde_json::Value;

/// Longest name that is recognized, in bytes.
const NAME_MAX: usize = 40;
/// Longest value that is passed on, in bytes.
const VALUE_MAX: usize = 64 << 10;

/// Chooses members, and receives their values. A value has to be an object, a string or a number.
pub(super) trait MemberSink {
    /// Identifies a kind of member.
    type Member: Copy;

    /// `depth` is the number of objects around the member: 1 in a document's own object. Arrays do not count.
    fn select(name: &[u8], depth: usize) -> Option<Self::Member>;

    fn receive(&mut self, member: Self::Member, value: Value);
}

pub(super) struct MemberScanner<M> {
    position: Position,
    /// The number of open objects.
    depth: usize,
    /// The beginning of the last string, which is a name if a colon follows.
    last_string: Vec<u8>,
    selected: Option<Selected<M>>,
}

#[derive(Clone, Copy)]
enum Position {
    BetweenStrings,
    InString,
    AfterBackslash,
}

/// A member whose value is being read.
struct Selected<M> {
    member: M,
    depth: usize,
    text: Vec<u8>,
}

impl<M> Default for MemberScanner<M> {
    fn default() -> Self {
        Self {
            position: Position::BetweenStrings,
            depth: 0,
            last_string: Vec::new(),
            selected: None,
        }
    }
}

impl<M: Copy> MemberScanner<M> {
    pub(super) fn feed(&mut self, mut data: &[u8], sink: &mut impl MemberSink<Member = M>) {
        while let Some((&byte, rest)) = data.split_first() {
            data = match self.position {
                Position::InString => self.read_string(data),
                Position::AfterBackslash => {
                    self.keep(&[byte]);
                    self.position = Position::InString;
                    rest
                }
                Position::BetweenStrings => {
                    self.read_structure(byte, sink);
                    rest
                }
            };
        }
    }

    /// Reads up to the next byte with a meaning, and returns the data after it.
    fn read_string<'d>(&mut self, data: &'d [u8]) -> &'d [u8] {
        let found = memchr3(b'"', b'\\', b'\n', data);
        let text = &data[..found.unwrap_or(data.len())];
        let room = (NAME_MAX + 1).saturating_sub(self.last_string.len());
        self.last_string
            .extend_from_slice(&text[..text.len().min(room)]);

        let (read, rest) = data.split_at(found.map_or(data.len(), |at| at + 1));
        self.keep(read);
        match found.map(|at| data[at]) {
            Some(b'"') => self.position = Position::BetweenStrings,
            Some(b'\\') => self.position = Position::AfterBackslash,
            // No JSON string contains a line break, so this line was something else, such as a comment between events.
            Some(_) => *self = Self::default(),
            None => {}
        }
        rest
    }

    fn read_structure<S: MemberSink<Member = M>>(&mut self, byte: u8, sink: &mut S) {
        let depth = self.depth;
        if matches!(byte, b',' | b'}')
            && let Some(selected) = self.selected.take_if(|selected| selected.depth == depth)
            && let Ok(value) = serde_json::from_slice(&selected.text)
        {
            sink.receive(selected.member, value);
        }
        self.keep(&[byte]);

        match byte {
            b'"' => {
                self.last_string.clear();
                self.position = Position::InString;
            }
            b'{' => self.depth += 1,
            b'}' => self.depth = depth.saturating_sub(1),
            b':' if depth > 0 && self.selected.is_none() => {
                self.selected = S::select(&self.last_string, depth).map(|member| Selected {
                    member,
                    depth,
                    text: Vec::new(),
                });
            }
            _ => {}
        }
    }

    /// Adds bytes to the selected value, or gives it up if it is too long.
    fn keep(&mut self, bytes: &[u8]) {
        match &mut self.selected {
            Some(selected) if selected.text.len() + bytes.len() > VALUE_MAX => self.selected = None,
            Some(selected) => selected.text.extend_from_slice(bytes),
            None => {}
        }
    }
}

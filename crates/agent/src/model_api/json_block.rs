//! Finds the bytes that matter in JSON, 64 at a time.
//!
//! Results are bit masks, in which bit `n` stands for byte `n` of a block. Prompts are full of
//! escapes and events are full of short strings, so a search that stops at each of them is slow.

use wide::u8x16;

pub(crate) const BLOCK_SIZE: usize = 64;

/// Up to [`BLOCK_SIZE`] bytes of text.
pub(crate) struct Block {
    vectors: [u8x16; 4],
    len: usize,
}

impl Block {
    /// The first bytes of `text`, which must not be empty. A short text is padded with spaces.
    #[inline(always)]
    pub(crate) fn at_start_of(text: &[u8]) -> Self {
        let mut padded = [b' '; BLOCK_SIZE];
        let bytes = match text.first_chunk::<BLOCK_SIZE>() {
            Some(bytes) => bytes,
            None => {
                padded[..text.len()].copy_from_slice(text);
                &padded
            }
        };

        let (parts, _) = bytes.as_chunks::<16>();
        Self {
            vectors: [
                u8x16::from_array(parts[0]),
                u8x16::from_array(parts[1]),
                u8x16::from_array(parts[2]),
                u8x16::from_array(parts[3]),
            ],
            len: text.len().min(BLOCK_SIZE),
        }
    }

    /// The bytes that equal `byte`.
    #[inline(always)]
    pub(crate) fn find(&self, byte: u8) -> u64 {
        let wanted = u8x16::splat(byte);
        self.mask(|vector| vector.simd_eq(wanted))
    }

    /// The control characters, which a JSON string must not contain.
    #[inline(always)]
    pub(crate) fn controls(&self) -> u64 {
        let highest = u8x16::splat(0x1f);
        self.mask(|vector| vector.min(highest).simd_eq(vector))
    }

    /// The bytes that a backslash escapes. `next_is_escaped` says whether the first byte is one of
    /// them, and is updated for the next block.
    #[inline(always)]
    pub(crate) fn escaped(&self, next_is_escaped: &mut bool) -> u64 {
        let first = u64::from(*next_is_escaped);
        let mut escaping = self.find(b'\\') & !first;

        // Of two adjacent backslashes, the second is escaped and therefore escapes nothing.
        while let Some(second) = positions(escaping & (escaping << 1)).next() {
            escaping &= !(1 << second);
        }

        *next_is_escaped = escaping >> (self.len - 1) == 1;
        (escaping << 1 | first) & up_to(self.len - 1)
    }

    #[inline(always)]
    fn mask(&self, test: impl Fn(u8x16) -> u8x16) -> u64 {
        let bits = |index: usize| u64::from(test(self.vectors[index]).to_bitmask());
        bits(0) | bits(1) << 16 | bits(2) << 32 | bits(3) << 48
    }
}

/// The positions of the set bits, from the lowest.
#[inline(always)]
pub(crate) fn positions(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(position)
    })
}

/// The mask of all bytes up to and including the one at `position`.
#[inline(always)]
pub(crate) fn up_to(position: usize) -> u64 {
    u64::MAX >> (BLOCK_SIZE - 1 - position)
}

/// The bytes from each opening quote to just before its closing one, given the unescaped `quotes`.
#[inline(always)]
pub(crate) fn in_strings(quotes: u64, starts_in_string: bool) -> u64 {
    // Each bit becomes the parity of the quotes up to its position.
    let mut inside = quotes ^ u64::from(starts_in_string);
    for distance in [1, 2, 4, 8, 16, 32] {
        inside ^= inside << distance;
    }
    inside
}

//! A *frame* is the checksummed unit in which the log and checkpoints are written.
//!
//! It consists of a length (`u32`), a CRC-32C of length and body (`u32`), both big endian, and the
//! body. A run of zeros is not a valid frame, so preallocated space is never mistaken for data.

use std::io::{self, Read};

/// Appends one frame, whose body consists of `parts`.
///
/// # Panics
/// If the body has 4 GiB.
pub(crate) fn append(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let len = u32::try_from(len).expect("entries and records are bounded where they are made");
    let len = len.to_be_bytes();
    let add = |sum, part: &&[u8]| crc32c::crc32c_append(sum, part);
    let sum = parts.iter().fold(crc32c::crc32c(&len), add);
    out.extend_from_slice(&len);
    out.extend_from_slice(&sum.to_be_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// Reads the body of the next frame; `None` if what follows is not a whole, intact frame.
pub(crate) fn read(from: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let (mut len, mut sum) = ([0; 4], [0; 4]);
    match from
        .read_exact(&mut len)
        .and_then(|()| from.read_exact(&mut sum))
    {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let wanted = u32::from_be_bytes(len);

    // A damaged length must not decide how much is allocated.
    let mut body = Vec::with_capacity(wanted.min(1 << 20) as usize);
    from.take(wanted.into()).read_to_end(&mut body)?;
    let found = crc32c::crc32c_append(crc32c::crc32c(&len), &body);
    let is_intact = body.len() == wanted as usize && found == u32::from_be_bytes(sum);
    Ok(is_intact.then_some(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_and_intact_frame_is_read() {
        let read = |mut bytes: &[u8]| read(&mut bytes).unwrap();
        let mut bytes = Vec::new();
        append(&mut bytes, &[b"two ", b"parts"]);
        assert_eq!(read(&bytes).unwrap(), b"two parts");
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&flipped), None, "bit {bit}");
            assert_eq!(read(&bytes[..bit / 8]), None, "{} bytes", bit / 8);
        }
        assert_eq!(read(&[0; 64]), None);
    }
}

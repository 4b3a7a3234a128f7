//! Reads files up to a limit, and decodes their text.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use zeroize::Zeroizing;

use crate::Problem;

/// Maximum size of a file with a secret or a token, in bytes.
pub const SECRET_MAX: usize = 64 << 10;
/// Maximum size of a file with settings, a profile or a value, in bytes.
pub const TEXT_MAX: usize = 1 << 20;
/// Maximum size of a file with certificates or keys, in bytes. The CA bundle of a system has about
/// 250 KB.
pub const CERTIFICATES_MAX: usize = 8 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads a file of at most `max` bytes. It may be a pipe.
///
/// # Errors
/// That of the operating system, or [`io::ErrorKind::InvalidData`] for a larger file.
pub fn read(path: &Path, max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let file = File::open(path)?;
    if file
        .metadata()
        .is_ok_and(|about| about.is_file() && about.len() > max as u64)
    {
        return Err(too_long(max));
    }
    read_from(file, max)
}

fn too_long(max: usize) -> io::Error {
    Problem::new(format!("is too long: it holds more than {max} bytes")).into()
}

/// Reads at most `max` bytes, and stops at the next one.
///
/// # Errors
/// See [`read`].
pub fn read_from(from: impl Read, max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    // A buffer that grows would leave copies of a secret behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(max.min(SECRET_MAX) + 1));
    from.take(max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max {
        Err(too_long(max))
    } else {
        Ok(bytes)
    }
}

/// Reads a text of at most `max` bytes; see [`decode`].
///
/// # Errors
/// See [`read`]; also if it is no text.
pub fn read_text(path: &Path, max: usize) -> io::Result<Zeroizing<String>> {
    Ok(decode(&read(path, max)?)?)
}

/// Reads a secret of any number of lines, without the space around it.
///
/// # Errors
/// See [`read_text`]; also if it is empty.
pub fn read_secret(path: &Path) -> io::Result<Zeroizing<String>> {
    match trim(&read_text(path, SECRET_MAX)?) {
        "" => Err(Problem::new("is empty").into()),
        secret => Ok(Zeroizing::new(secret.to_owned())),
    }
}

/// Reads a secret of one line, such as a bearer token or a password.
///
/// # Errors
/// See [`read_secret`]; also if it has more lines.
pub fn read_token(path: &Path) -> io::Result<Zeroizing<String>> {
    let token = read_secret(path)?;
    let problem = if token.contains(['\n', '\r']) {
        "has several lines; keep only the secret, in one line"
    } else if token.contains(|c: char| c.is_control() && c != '\t') {
        "contains control characters, such as the colors of a terminal; keep only the secret"
    } else {
        return Ok(token);
    };
    Err(Problem::new(problem).into())
}

/// Removes white space at both ends, with the invisible characters that editors and web pages add.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, BYTE_ORDER_MARK | '\u{200b}' | '\u{2060}' | '\u{1a}')
    })
}

/// Decodes UTF-8, or UTF-16 with a byte order mark (which Windows PowerShell writes), and removes
/// the mark.
///
/// # Errors
/// For any other encoding.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, Problem> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let text = Zeroizing::new(text.into_owned());

    // UTF-32, and UTF-16 without a mark, can decode without an error, but to another text.
    if text.contains('\0') {
        return Err(Problem::new(
            "contains NUL bytes: it is binary, UTF-32, or UTF-16 without a byte order mark; if it \
             is text, save it as UTF-8",
        ));
    }
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = valid.unwrap_or_default().split('\n').count();
        return Err(Problem::new(format!(
            "is not valid {} (line {line}); if it is text, save it as UTF-8",
            encoding.name()
        )));
    }

    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    Ok(Zeroizing::new(text.to_owned()))
}

/// Like [`decode`], but also reads ASCII in UTF-32 or in UTF-16 without a mark. This is only for
/// keys: their formats are checked afterwards, and a key that is in use has to stay readable.
///
/// # Errors
/// See [`decode`].
pub fn decode_key_text(bytes: &[u8]) -> Result<Zeroizing<String>, Problem> {
    decode(bytes).or_else(|_| {
        let mut narrow = Zeroizing::new(bytes.to_vec());
        narrow.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
        decode(&narrow)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(content: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        let token = read_token(file.path()).map_err(|error| error.to_string())?;
        Ok(token.to_string())
    }

    #[test]
    fn a_token_is_the_same_however_it_was_saved() {
        for mark in ["", "\u{feff}"] {
            for end in [
                "",
                "\n",
                "\r\n",
                " \n",
                "\n\n",
                "\u{a0}",
                "\u{200b}\r",
                "\r\n\u{1a}",
            ] {
                let text = format!("{mark}pä ß{end}");
                let marked = format!("\u{feff}{text}");
                let wide =
                    |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
                let forms: [Vec<u8>; 3] =
                    [text.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
                for bytes in forms {
                    assert_eq!(token(&bytes).as_deref(), Ok("pä ß"), "{bytes:?}");
                }
            }
        }
    }

    #[test]
    fn a_file_without_a_token_is_refused_by_its_cause_and_not_shown() {
        for (content, cause) in [
            (&b"\xef\xbb\xbf \r\n"[..], "is empty"),
            (b"hunter2\nhunter3\n", "several lines"),
            (b"\x1b[32mhunter2\x1b[0m", "control characters"),
            (b"\nhunter2\xe4", "not valid UTF-8 (line 2)"),
            (b"\xff\xfeh\0\n", "not valid UTF-16LE (line 1)"),
            (b"\xff\xfe\x00\xd8", "not valid UTF-16LE (line 1)"),
            (&[b'h'; SECRET_MAX + 1], "more than 65536 bytes"),
        ] {
            let error = token(content).unwrap_err();
            assert!(
                error.contains(cause) && !error.contains("hunter"),
                "{error}"
            );
        }
    }

    #[test]
    fn utf32_and_utf16_without_a_mark_are_refused_except_in_a_key() {
        for bytes in [
            &b"a\0b\0"[..],
            b"\0a\0b",
            b"\xff\xfe\0\0a\0\0\0b\0\0\0",
            b"\0\0\xfe\xff\0\0\0a\0\0\0b",
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains("UTF-32, or UTF-16 without"), "{error}");
            assert!(error.contains("save it as UTF-8"), "{error}");
            assert_eq!(*decode_key_text(bytes).unwrap(), "ab");
        }
    }

    #[test]
    fn input_without_an_end_is_refused_at_the_limit() {
        let error = read_from(io::repeat(b'x'), 10).unwrap_err();
        assert!(error.to_string().contains("more than 10 bytes"), "{error}");
        assert_eq!(read_from(&[0; 10][..], 10).unwrap().len(), 10);
    }
}

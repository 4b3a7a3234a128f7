//! Reads a plain secret from the output of a command.
//!
//! The result replaces a key that works, and no format confirms that it is one. So anything that
//! could also be a message, a document or a missing field is refused.

use std::time::{Duration, SystemTime};

use evermint_core::key_command::{NoKey, PlainFormat, check_key};
use evermint_core::mint::Minted;
use evermint_core::secret::Secret;

use super::output::{PrintedToken, UnusableOutput, owner_in_jwt};
use crate::oauth::lifetime;

pub(super) fn parse(output: &[u8], format: PlainFormat) -> Result<PrintedToken, UnusableOutput> {
    let mut output = output.strip_prefix("\u{feff}".as_bytes()).unwrap_or(output);
    if is_tree(output) {
        return Err(UnusableOutput::Folder);
    }
    if format == PlainFormat::FirstLine {
        output = output
            .split(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
    }
    let key = str::from_utf8(output.trim_ascii()).map_err(|_| UnusableOutput::NotOneWord)?;

    check_key(key).map_err(|problem| match problem {
        NoKey::Missing => UnusableOutput::Missing,
        NoKey::TooLong => UnusableOutput::TooLong,
        NoKey::Structured => UnusableOutput::Structured,
        NoKey::SeveralLines => UnusableOutput::SeveralLines,
        NoKey::NotOneWord => UnusableOutput::NotOneWord,
    })?;

    let lifetime = lifetime::left_in_jwt(key, SystemTime::now());
    if lifetime == Some(Duration::ZERO) {
        return Err(UnusableOutput::Expired);
    }
    Ok(PrintedToken {
        minted: Minted::new(Secret::from(key), lifetime),
        owner: owner_in_jwt(key),
    })
}

/// Whether the output is a listing. For a folder, `pass` and `gopass` print its name and then a tree,
/// and exit with 0.
fn is_tree(output: &[u8]) -> bool {
    let second_line = output
        .split(|byte| *byte == b'\n')
        .nth(1)
        .unwrap_or_default();
    let mut branches = ["├── ", "└── ", "|-- ", "`-- "].into_iter();
    branches.any(|branch| second_line.starts_with(branch.as_bytes()))
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    #[test]
    fn a_key_is_read_without_the_white_space_around_it() {
        for (output, format) in [
            ("sk-1", PlainFormat::Plain),
            ("\u{feff} sk-1\r\n\n", PlainFormat::Plain),
            ("sk-1\r\nlogin: ann\n", PlainFormat::FirstLine),
        ] {
            let minted = parse(output.as_bytes(), format).unwrap().minted;
            assert_eq!(
                (minted.token.expose_str(), minted.lifetime),
                (Some("sk-1"), None)
            );
        }
    }

    #[test]
    fn anything_but_one_word_is_refused() {
        let long = "k".repeat((16 << 10) + 1);
        for output in [
            "",
            " \n",
            "null\n",
            "None\n",
            "\"sk-1\"\n",
            "{\"token\":\"a\"}",
            "{\n}",
            "<nil>",
            "vault is locked",
            "********",
            "\x1b[0msk-1",
            "s\0k",
            "openai\n└── key\n",
            "openai\n|-- key\n`-- other\n",
            &long,
        ] {
            for format in [PlainFormat::Plain, PlainFormat::FirstLine] {
                assert!(parse(output.as_bytes(), format).is_err(), "{output:?}");
            }
        }
        assert!(parse(b"sk-1\nsk-2\n", PlainFormat::Plain).is_err());
        assert!(parse(b"\nnote\n", PlainFormat::FirstLine).is_err());
    }

    #[test]
    fn a_jwt_keeps_its_expiry() {
        let lifetime = |left: i64| {
            let exp = jiff::Timestamp::now().as_second() + left;
            let jwt = format!(
                "e30.{}.c2ln",
                URL_SAFE_NO_PAD.encode(format!("{{\"exp\":{exp}}}"))
            );
            parse(jwt.as_bytes(), PlainFormat::Plain)
                .map(|printed| printed.minted.lifetime.unwrap().as_secs())
        };
        assert!(matches!(lifetime(3_600), Ok(3_500..=3_600)));
        assert!(matches!(lifetime(-3_600), Err(UnusableOutput::Expired)));
    }
}

//! Removes secrets from error texts of issuers, so that they can be stored and shown.
//!
//! Issuers repeat what they received: forms, tokens, the `Authorization` header. The secrets of the
//! request are removed in plain, percent-encoded and base64 form. For long secrets, every part of
//! [`WINDOW`] bytes is removed, so a truncated quotation reveals nothing either.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use evermint_core::mint::FAILURE_TEXT_MAX;
use evermint_core::secret::Secret;
use url::form_urlencoded::byte_serialize;
use zeroize::Zeroizing;

/// Length in bytes of the parts of a secret that are removed.
const WINDOW: usize = 12;

/// Replaces a secret.
const MASK: &str = "[redacted]";

/// Knows the secrets of one request in all encodings.
#[derive(Clone, Default)]
pub(crate) struct Redactor {
    encodings: Vec<Zeroizing<Vec<u8>>>,
}

impl Redactor {
    pub(crate) fn new<'a>(secrets: impl IntoIterator<Item = &'a Secret>) -> Self {
        let mut redactor = Self::default();
        for secret in secrets {
            redactor.add(secret.expose());
        }
        redactor
    }

    /// Adds a secret in each encoding in which an issuer may repeat it.
    pub(crate) fn add(&mut self, secret: &[u8]) {
        if secret.is_empty() {
            return;
        }

        // A form encodes a space as `+`, and a URL as `%20`.
        let form_encoded: String = byte_serialize(secret).collect();
        let url_encoded = form_encoded.replace('+', "%20");
        let forms = [
            secret.to_vec(),
            url_encoded.to_ascii_lowercase().into_bytes(),
            url_encoded.into_bytes(),
            form_encoded.into_bytes(),
            STANDARD_NO_PAD.encode(secret).into_bytes(),
            URL_SAFE_NO_PAD.encode(secret).into_bytes(),
        ];
        self.encodings.extend(forms.map(Zeroizing::new));
    }

    /// Returns `text` without secrets, in one line of printable characters, with at most
    /// [`FAILURE_TEXT_MAX`] bytes.
    pub(crate) fn clean(&self, text: &str) -> String {
        bounded(self.redact(&one_line(text)))
    }

    /// Like [`clean`](Self::clean), for a value that is used later, such as a scope.
    ///
    /// Tokens often contain public parts, such as the id of their account. So the value is redacted
    /// only if it contains at least half of a long secret, or equals a secret that is shorter than
    /// [`WINDOW`].
    pub(crate) fn clean_value(&self, value: &str) -> String {
        let line = one_line(value);
        let reveals = |form: &[u8]| {
            if form.len() < WINDOW {
                return form == line.as_bytes();
            }
            let length = WINDOW.max(form.len() / 2);
            let parts: HashSet<&[u8]> = line.as_bytes().windows(length).collect();
            form.windows(length).any(|part| parts.contains(part))
        };

        if self.encodings.iter().any(|form| reveals(form)) {
            self.clean(&line)
        } else {
            line
        }
    }

    fn redact(&self, text: &str) -> String {
        let bytes = text.as_bytes();

        // Mark each byte that belongs to a part of a secret.
        let mut hidden = vec![false; bytes.len()];
        for form in &self.encodings {
            let window = form.len().min(WINDOW);
            let parts: HashSet<&[u8]> = form.windows(window).collect();
            for at in 0..=bytes.len().saturating_sub(window) {
                if bytes
                    .get(at..at + window)
                    .is_some_and(|part| parts.contains(part))
                {
                    hidden[at..at + window].fill(true);
                }
            }
        }

        // Replace each run of marked characters by one mask.
        let mut clean = String::with_capacity(text.len());
        let mut masking = false;
        for (at, c) in text.char_indices() {
            let mask = hidden[at..at + c.len_utf8()].contains(&true);
            match (mask, masking) {
                (false, _) => clean.push(c),
                (true, false) => clean.push_str(MASK),
                (true, true) => {}
            }
            masking = mask;
        }
        clean
    }
}

impl std::fmt::Debug for Redactor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Redactor(…)")
    }
}

/// The printable words of `text`, separated by single spaces.
fn one_line(text: &str) -> String {
    let printable: String = text
        .chars()
        .map(|c| if is_unprintable(c) { ' ' } else { c })
        .collect();
    printable.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Whether a character is invisible or changes the text direction. In a terminal, such characters
/// can forge other lines.
fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Truncates `text` to [`FAILURE_TEXT_MAX`] bytes at a character boundary.
pub(crate) fn bounded(mut text: String) -> String {
    const MORE: &str = "…";
    if text.len() > FAILURE_TEXT_MAX {
        text.truncate(text.floor_char_boundary(FAILURE_TEXT_MAX - MORE.len()));
        text.push_str(MORE);
    }
    text
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const CANARY: &str = "s3cr3t/canary+value=0123456789 ä";

    fn clean(text: &str) -> String {
        Redactor::new([&Secret::from(CANARY)]).clean(text)
    }

    #[test]
    fn a_value_is_changed_only_if_it_reveals_a_secret() {
        let token = "00D5g000004XyZa!AQcAQH0dMHZfz972Szmpkb58urFRkgeBGsxL";
        let redactor = Redactor::new([&Secret::from(token), &Secret::from("one")]);
        for public in ["org-00D5g000004XyZa", "phone"] {
            assert_eq!(redactor.clean_value(public), public);
        }
        for secret in [token, &token[10..], "one"] {
            assert_eq!(redactor.clean_value(secret), MASK);
        }
    }

    #[test]
    fn a_secret_is_taken_out_in_every_form_in_which_it_travels() {
        let form: String = byte_serialize(CANARY.as_bytes()).collect();
        for (name, echo) in [
            ("raw", CANARY.to_owned()),
            ("form", form.clone()),
            ("percent", form.replace('+', "%20")),
            (
                "lower-case percent",
                form.replace('+', "%20").to_lowercase(),
            ),
            ("base64", STANDARD.encode(CANARY)),
            ("base64url", URL_SAFE_NO_PAD.encode(CANARY)),
        ] {
            let text = clean(&format!("bad token {echo} given"));
            let rest = text.replace(MASK, "").replace('=', "");
            assert_eq!(rest, "bad token  given", "{name}: {text}");
        }
    }

    #[test]
    fn a_part_of_a_secret_is_taken_out() {
        let text = clean(&format!("token {}… is unknown", &CANARY[..16]));
        assert_eq!(text, "token [redacted]… is unknown");
    }

    #[test]
    fn a_short_secret_is_taken_out_whole() {
        let redactor = Redactor::new([&Secret::from("pw1"), &Secret::from("")]);
        assert_eq!(
            redactor.clean("password pw1 is wrong"),
            "password [redacted] is wrong"
        );
    }

    #[test]
    fn the_text_is_one_printable_line() {
        let text = clean("line one\r\n\tline\u{1b}[31m two\u{0}\u{202e}evil\u{2028}");
        assert_eq!(text, "line one line [31m two evil");
    }

    #[test]
    fn the_text_is_bounded_at_a_character() {
        for n in 0..4 {
            let text = clean(&format!("{}{}", "x".repeat(n), "ü".repeat(1_000)));
            assert!(text.len() <= FAILURE_TEXT_MAX && text.ends_with('…'));
        }
        let exact = "x".repeat(FAILURE_TEXT_MAX);
        assert_eq!(clean(&exact), exact);
    }

    #[test]
    fn a_secret_behind_the_bound_does_not_slip_through() {
        for pad in FAILURE_TEXT_MAX - 40..FAILURE_TEXT_MAX {
            let text = clean(&format!("{} {CANARY}", "x".repeat(pad)));
            assert!(!text.contains("s3cr"), "{text}");
        }
    }

    #[test]
    fn debug_shows_nothing() {
        let shown = format!("{:?}", Redactor::new([&Secret::from(CANARY)]));
        assert_eq!(shown, "Redactor(…)");
    }
}

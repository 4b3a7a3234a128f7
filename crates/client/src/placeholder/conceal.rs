//! Puts a placeholder in the place of a live secret.

use evermint_core::secret::Secret;

/// A shorter value is no secret, but the dummy key of a local server.
const LENGTH_MIN: usize = 8;
/// A shorter value, such as `lm-studio`, can be part of a name or a path by chance.
const DISTINCT_LENGTH: usize = 20;

/// `text` with `placeholder` wherever it has `secret`. `None` if it has it nowhere.
pub(crate) fn conceal(
    text: &str,
    secret: &Secret,
    placeholder: impl Fn() -> String,
) -> Option<String> {
    let secret = secret.expose_str()?.lines().next()?.trim();
    if secret.len() < LENGTH_MIN {
        return None;
    }

    let is_of_name = |c: char| c.is_alphanumeric() || "-_./".contains(c);
    let (mut concealed, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(secret) {
        let end = start + secret.len();
        let is_part = text[..start].ends_with(is_of_name) || text[end..].starts_with(is_of_name);
        if secret.len() >= DISTINCT_LENGTH || !is_part {
            concealed += &text[copied..start];
            concealed += &placeholder();
            copied = end;
        }
    }
    (copied > 0).then(|| concealed + &text[copied..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_secret_counts_only_as_a_whole_word() {
        for (text, secret, expected) in [
            (
                "A=sk-short-1\nB='sk-short-1'",
                "sk-short-1",
                Some("A=P\nB='P'"),
            ),
            ("Bearer sk-short-1", "sk-short-1", Some("Bearer P")),
            ("/opt/lm-studio/bin", "lm-studio", None),
            ("none", "none", None),
            (
                "/bot01234567890123456789/send",
                "01234567890123456789",
                Some("/botP/send"),
            ),
        ] {
            let concealed = conceal(text, &Secret::from(secret), || "P".to_owned());
            assert_eq!(concealed.as_deref(), expected, "{text}");
        }
    }
}

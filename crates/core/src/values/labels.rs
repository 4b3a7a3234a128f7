//! Labels of providers. A *selection* is a set of labels, and matches the providers that have all
//! of them.

use std::collections::BTreeMap;

/// Values by name.
pub type Labels = BTreeMap<String, String>;

/// Maximum number of labels of one provider or one selection.
pub const LABELS_MAX: usize = 32;
/// Maximum length of a name or a value in bytes.
pub const LABEL_MAX: usize = 128;

/// Whether `labels` has all of `selection`.
pub fn has_all(labels: &Labels, selection: &Labels) -> bool {
    selection
        .iter()
        .all(|(name, value)| labels.get(name) == Some(value))
}

/// Whether a text can be the name or the value of a label.
pub fn is_valid(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_./:@".contains(&b);
    (1..=LABEL_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

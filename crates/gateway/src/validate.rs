//! Parses the fields of a request.
//!
//! A [`RequestValidator`] collects every problem before any field is used, so that the caller
//! learns of all of them at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use evermint_core::field::FieldError;
use evermint_core::id::{CredentialKey, Workspace};
use evermint_core::labels::{self, LABEL_MAX, LABELS_MAX, Labels};
use evermint_core::provider::limit;
use evermint_core::secret::Secret;

use crate::error::{self, Error};

/// Maximum number of characters of a map key that an error repeats.
const ECHO_MAX: usize = 64;

pub(crate) const INVALID_PAGE_TOKEN: &str = "is not a valid page token for this list";

/// Collects the problems of one request.
///
/// A method that parses a field returns `None` after it has recorded a problem.
/// [`finish`](Self::finish) then reports all of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestValidator {
    errors: Vec<FieldError>,
}

impl RequestValidator {
    /// Returns the parsed fields if there was no problem.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with every problem.
    pub(crate) fn finish<T>(self, parts: impl FnOnce() -> Option<T>) -> Result<T, Error> {
        match parts() {
            Some(parts) if self.errors.is_empty() => Ok(parts),
            _ => Err(error::invalid(self.errors)),
        }
    }

    /// Returns `parts` for an operation that continues the checks, so that the caller learns of all
    /// problems at once.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with every problem so far if there are no `parts`.
    pub(crate) fn hand_over<T>(self, parts: Option<T>) -> Result<(T, Self), Error> {
        match parts {
            Some(parts) => Ok((parts, self)),
            None => Err(error::invalid(self.errors)),
        }
    }

    /// Whether a field has a problem already.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.errors.iter().any(|p| p.field == field)
    }

    /// Adds a problem.
    pub(crate) fn problem(&mut self, field: impl Into<String>, problem: impl Display) {
        self.errors
            .push(FieldError::new(field, problem.to_string()));
    }

    /// Adds problems that another check has found.
    pub(crate) fn errors(&mut self, found: Vec<FieldError>) {
        self.errors.extend(found);
    }

    /// Parses a required field.
    pub(crate) fn parse<T>(&mut self, field: impl Into<String>, text: &str) -> Option<T>
    where
        T: FromStr<Err: Display>,
    {
        text.parse().map_err(|e| self.problem(field, e)).ok()
    }

    /// Parses a field that may be empty. The inner `None` means empty, and the outer one invalid.
    pub(crate) fn optional<T>(&mut self, field: &str, text: &str) -> Option<Option<T>>
    where
        T: FromStr<Err: Display>,
    {
        if text.is_empty() {
            return Some(None);
        }
        self.parse(field, text).map(Some)
    }

    /// Decodes where a page begins. An empty token means the first page.
    pub(crate) fn page_token<'t, T>(
        &mut self,
        token: &'t str,
        decode: fn(&'t str) -> Option<T>,
    ) -> Option<T> {
        if token.is_empty() {
            return None;
        }
        decode(token)
            .ok_or_else(|| self.problem("page_token", INVALID_PAGE_TOKEN))
            .ok()
    }

    /// Parses the workspace; empty means the default one.
    pub(crate) fn workspace(&mut self, text: &str) -> Option<Workspace> {
        if text.is_empty() {
            return Some(Workspace::default_workspace());
        }
        self.parse("workspace", text)
    }

    /// Parses a list of at most `max` entries.
    pub(crate) fn list<T: FromStr<Err: Display>>(
        &mut self,
        field: &str,
        texts: &[String],
        max: usize,
    ) -> Vec<T> {
        self.count(field, texts.len(), max);
        let parse = |(i, text): (usize, &String)| self.parse(format!("{field}[{i}]"), text);
        texts.iter().enumerate().filter_map(parse).collect()
    }

    /// Checks that a number is at most `max`.
    pub(crate) fn at_most(&mut self, field: &str, value: u64, max: u64) {
        if value > max {
            self.problem(field, format_args!("must be at most {max}"));
        }
    }

    /// Checks that a list or map with `count` entries has at most `max`.
    pub(crate) fn count(&mut self, field: &str, count: usize, max: usize) {
        if count > max {
            self.problem(
                field,
                format_args!("has {count} entries; at most {max} are allowed"),
            );
        }
    }

    /// Checks that a text is not empty, has at most `max` bytes, and no control characters.
    pub(crate) fn text(&mut self, field: impl Into<String>, text: &str, max: usize) {
        let field = field.into();
        if text.trim().is_empty() {
            self.problem(field, "must not be empty");
        } else if text.len() > max {
            self.too_long(field, text.len(), max);
        } else if let Some(found) = text.chars().find(|c| c.is_control()) {
            self.problem(
                field,
                format_args!("contains {found:?}; control characters are not allowed"),
            );
        }
    }

    /// Checks a map of plain settings or material: number of entries, keys and values.
    pub(crate) fn map(&mut self, field: &str, map: &BTreeMap<String, String>, max: usize) {
        self.count(field, map.len(), max);
        for (key, value) in map {
            let entry = entry(field, key);
            self.text(entry.clone(), key, limit::MAP_KEY);
            if value.len() > limit::MAP_VALUE {
                self.too_long(entry, value.len(), limit::MAP_VALUE);
            }
        }
    }

    /// Parses names of credentials.
    pub(crate) fn keys(&mut self, field: &str, keys: &[String]) -> BTreeSet<CredentialKey> {
        let parse = |key: &String| self.parse(entry(field, key), key);
        keys.iter().filter_map(parse).collect()
    }

    /// Checks a secret: 1 to 8192 bytes without NUL, which environment variables cannot contain.
    pub(crate) fn secret(&mut self, field: impl Into<String>, text: String) -> Secret {
        let secret = Secret::from(text);
        self.check_secret(field, &secret);
        secret
    }

    /// Checks a secret that is parsed already.
    pub(crate) fn check_secret(&mut self, field: impl Into<String>, secret: &Secret) {
        if secret.is_empty() {
            self.problem(field, "must not be empty");
        } else if secret.len() > limit::MAP_VALUE {
            self.too_long(field.into(), secret.len(), limit::MAP_VALUE);
        } else if secret.expose().contains(&0) {
            self.problem(field, "contains a NUL byte, which is not allowed");
        }
    }

    /// Checks labels, or a selection by them.
    pub(crate) fn labels(&mut self, given: &Labels) {
        self.count("labels", given.len(), LABELS_MAX);
        for (name, value) in given.iter().take(LABELS_MAX) {
            if !labels::is_valid(name) || !labels::is_valid(value) {
                let problem = format_args!(
                    "needs a name and a value of 1 to {LABEL_MAX} ASCII letters, digits and -_./:@"
                );
                self.problem(entry("labels", name), problem);
            }
        }
    }

    /// Checks labels to set and to delete. One that is in both is set.
    pub(crate) fn label_changes(
        &mut self,
        set: Labels,
        deleted: Vec<String>,
    ) -> BTreeMap<String, Option<String>> {
        self.labels(&set);
        self.count("delete_labels", deleted.len(), LABELS_MAX);
        let deleted = deleted
            .into_iter()
            .filter(|name| labels::is_valid(name))
            .map(|name| (name, None));
        deleted
            .chain(set.into_iter().map(|(name, value)| (name, Some(value))))
            .collect()
    }

    /// Reports a field that is too long.
    pub(crate) fn too_long(&mut self, field: String, got: usize, max: usize) {
        self.problem(
            field,
            format_args!("is {got} bytes long; at most {max} are allowed"),
        );
    }
}

/// The name of a map entry in errors. Long keys are truncated.
pub(crate) fn entry(field: &str, key: &str) -> String {
    let mut shown: String = key.chars().take(ECHO_MAX).collect();
    if shown.len() < key.len() {
        shown.push('…');
    }
    format!("{field}[{shown:?}]")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(look: impl FnOnce(&mut RequestValidator)) -> String {
        let mut validator = RequestValidator::default();
        look(&mut validator);
        match validator.finish(|| Some(())) {
            Ok(()) => String::new(),
            Err(error) => error.message,
        }
    }

    #[test]
    fn all_problems_are_told_at_once() {
        let told = problems(|validator| {
            validator.workspace("a b");
            validator.parse::<CredentialKey>("credential_key", "9");
            validator.text("model", " ", 9);
        });
        assert_eq!(
            told,
            "workspace contains ' '; allowed are ASCII letters and digits, then also '-', '_' and \
             '.'; credential_key contains '9'; allowed are ASCII letters, digits and '_', not \
             starting with a digit; model must not be empty"
        );
    }

    #[test]
    fn a_secret_is_bounded_and_never_repeated() {
        for (text, told) in [
            ("x".to_owned(), ""),
            ("x".repeat(8192), ""),
            (String::new(), "f must not be empty"),
            (
                "x".repeat(8193),
                "f is 8193 bytes long; at most 8192 are allowed",
            ),
            (
                "canary\0".to_owned(),
                "f contains a NUL byte, which is not allowed",
            ),
        ] {
            assert_eq!(
                problems(|validator| drop(validator.secret("f", text))),
                told
            );
        }
    }

    #[test]
    fn the_path_of_an_entry_is_bounded_and_escaped() {
        assert_eq!(entry("config", "a\"\n"), r#"config["a\"\n"]"#);
        assert!(entry("config", &"k".repeat(2_000_000)).len() < 100);
    }

    #[test]
    fn maps_are_checked_entry_by_entry() {
        let map = BTreeMap::from([
            (String::new(), "v".to_owned()),
            ("k".repeat(257), "v".to_owned()),
            ("big".to_owned(), "v".repeat(8193)),
            ("tab\t".to_owned(), String::new()),
        ]);
        let told = problems(|validator| validator.map("config", &map, 3));
        for part in [
            "config has 4 entries; at most 3",
            "config[\"\"] must not be empty",
            "is 257 bytes long; at most 256",
            "config[\"big\"] is 8193 bytes long; at most 8192",
            "config[\"tab\\t\"] contains '\\t'",
        ] {
            assert!(told.contains(part), "{part} not in {told}");
        }
    }
}

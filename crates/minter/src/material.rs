//! The material of strategies, and its validation when an operator configures a refresh. Validation
//! reports all problems at once, each with the name of its field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

pub use evermint_core::field::FieldError;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use url::Url;

use crate::failure;

pub use crate::material_error::{MATERIAL_MAX, MaterialError};

/// The material that a strategy accepts, and its other fixed properties.
#[derive(Clone, Copy, Debug)]
pub struct StrategySchema {
    /// Named in error messages.
    pub strategy: Strategy,
    /// The class of a refused grant (`invalid_grant`): [`FailureClass::GrantRefused`], or
    /// [`FailureClass::ConfigRefused`] if the grant consists of the client itself.
    pub refused: FailureClass,
    /// A hint for the operator after a refused grant, in one line.
    pub remedy: &'static str,
    /// Whether issuers can revoke its tokens.
    pub is_revocable: bool,
    /// The fields, in the order in which a form shows them. They are split into groups, so that
    /// strategies can share a group.
    pub parts: &'static [&'static [MaterialField]],
}

impl StrategySchema {
    /// The fields of all groups, in the order in which a form shows them.
    pub fn fields(&self) -> impl Iterator<Item = &'static MaterialField> {
        self.parts.iter().copied().flatten()
    }

    /// The field for an item of this name.
    pub fn field(&self, name: &str) -> Option<&'static MaterialField> {
        self.fields().find(|field| field.accepts(name))
    }
}

/// One item of material.
#[derive(Clone, Copy, Debug)]
pub struct MaterialField {
    /// Its name. `param.*` stands for any name that begins with `param.`.
    pub name: &'static str,
    /// Whether a mint is impossible without it.
    pub need: Need,
    /// Whether the value must be given and stored as a secret.
    pub secret: bool,
    /// Its form.
    pub format: MaterialFormat,
    /// A description in one line.
    pub about: &'static str,
    /// An additional check. Its error must not contain the value.
    pub check: fn(&str) -> Result<(), MaterialError>,
}

/// Whether a mint needs an item of material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Always.
    Required,
    /// Never.
    Optional,
    /// Required unless the alternative that this text names is given.
    Or(&'static str),
}

impl MaterialField {
    /// An optional line of text that is not secret.
    pub const fn public(name: &'static str, about: &'static str) -> Self {
        Self {
            name,
            need: Need::Optional,
            secret: false,
            format: MaterialFormat::Line,
            about,
            check: |_| Ok(()),
        }
    }

    /// An optional secret line of text.
    pub const fn secret(name: &'static str, about: &'static str) -> Self {
        let mut field = Self::public(name, about);
        field.secret = true;
        field
    }

    /// Sets another format than one line of text.
    pub const fn format(mut self, format: MaterialFormat) -> Self {
        self.format = format;
        self
    }

    /// Makes the item required.
    pub const fn required(mut self) -> Self {
        self.need = Need::Required;
        self
    }

    /// Documents the item as required unless `others` are given. The strategy's own `check` has to
    /// enforce that.
    pub const fn or(mut self, others: &'static str) -> Self {
        self.need = Need::Or(others);
        self
    }

    /// Adds a check.
    pub const fn checked(mut self, check: fn(&str) -> Result<(), MaterialError>) -> Self {
        self.check = check;
        self
    }

    /// Whether this field describes the item `name`.
    fn accepts(&self, name: &str) -> bool {
        match self.name.strip_suffix('*') {
            Some(prefix) => name
                .strip_prefix(prefix)
                .is_some_and(|rest| !rest.is_empty()),
            None => self.name == name,
        }
    }

    /// Checks a value. The error does not contain it.
    fn check(&self, text: &str) -> Result<(), MaterialError> {
        self.format.check(text)?;
        (self.check)(text)
    }
}

/// The format of an item of material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaterialFormat {
    /// One line of text.
    Line,
    /// Several lines of text.
    Text,
    /// A key or certificates: PEM, a JWK, or DER in base64. The field's own check reads them.
    Pem,
    /// A JSON object.
    Json,
    /// An absolute URL.
    Url,
    /// The absolute path of a file on the replicas.
    Path,
    /// A non-negative integer.
    Number,
    /// One of these words.
    OneOf(&'static [&'static str]),
}

impl MaterialFormat {
    fn check(self, text: &str) -> Result<(), MaterialError> {
        match self {
            Self::Text | Self::Pem => block(text),
            Self::Json => block(text).and_then(|()| object(text).map(drop)),
            Self::Line => line(text),
            Self::Url => {
                line(text)?;
                let url = Url::parse(text).map_err(MaterialError::InvalidUrl)?;
                ensure_kind(url.host().is_some(), "a URL with a host")
            }
            Self::Path => {
                line(text)?;
                let is_plain = Path::new(text).is_absolute() && !text.split('/').any(|p| p == "..");
                ensure_rule(is_plain, "an absolute path without ..")
            }
            Self::Number => {
                line(text)?;
                ensure_kind(text.parse::<u32>().is_ok(), "a whole number")
            }
            Self::OneOf(words) if words.contains(&text) => Ok(()),
            Self::OneOf(words) => Err(MaterialError::NotOneOf(words)),
        }
    }
}

/// Parses a JSON object.
pub(crate) fn object(text: &str) -> Result<Map<String, Value>, MaterialError> {
    json(text, "a JSON object")
}

/// Parses JSON that has to be `expected`. The parser's own error text could contain a secret.
pub(crate) fn json<T: DeserializeOwned>(
    text: &str,
    expected: &'static str,
) -> Result<T, MaterialError> {
    serde_json::from_str(text).map_err(|error| MaterialError::InvalidJson {
        expected,
        line: error.line(),
        column: error.column(),
    })
}

/// Fails with `error` unless a value is valid.
pub(crate) fn ensure<E>(is_valid: bool, error: E) -> Result<(), E> {
    if is_valid { Ok(()) } else { Err(error) }
}

/// Fails with "is not `expected`" unless a value is valid.
pub(crate) fn ensure_kind(is_valid: bool, expected: &'static str) -> Result<(), MaterialError> {
    ensure(is_valid, MaterialError::WrongKind { expected })
}

/// Fails with "must be `rule`" unless a value is valid.
pub(crate) fn ensure_rule(is_valid: bool, rule: &'static str) -> Result<(), MaterialError> {
    ensure(is_valid, MaterialError::BreaksRule { rule })
}

/// The public and secret material of one refresh, by name.
#[derive(Clone, Copy, Debug)]
pub struct Material<'a> {
    public: &'a BTreeMap<String, String>,
    secret: &'a BTreeMap<String, Secret>,
}

impl<'a> Material<'a> {
    /// Operators may store a public item as a secret; [`get`](Self::get) finds it in either map.
    pub fn new(public: &'a BTreeMap<String, String>, secret: &'a BTreeMap<String, Secret>) -> Self {
        Self { public, secret }
    }

    /// An item, if it exists and is text.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let secret = || self.secret.get(name).and_then(Secret::expose_str);
        self.public.get(name).map(String::as_str).or_else(secret)
    }

    /// A secret item, if it exists.
    pub fn secret(&self, name: &str) -> Option<&'a Secret> {
        self.secret.get(name)
    }

    /// The items whose names begin with `prefix`, without it.
    pub(crate) fn with_prefix(
        &self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let public = self.public.iter().map(|(name, text)| (name, text.as_str()));
        let secret = self.secret.iter();
        let secret = secret.filter_map(|(name, secret)| Some((name, secret.expose_str()?)));
        let all = public.chain(secret);
        all.filter_map(move |(name, text)| Some((name.strip_prefix(prefix)?, text)))
    }

    /// Whether the item exists.
    pub fn has(&self, name: &str) -> bool {
        self.public.contains_key(name) || self.secret.contains_key(name)
    }

    pub(crate) fn secrets(&self) -> impl Iterator<Item = &'a Secret> {
        self.secret.values()
    }

    /// An item that the strategy needs.
    ///
    /// # Errors
    /// [`FailureClass::ConfigRefused`] with the name of the item.
    pub fn require(&self, name: &str) -> Result<&'a str, Failure> {
        self.get(name)
            .ok_or_else(|| bad_material(name, MaterialError::Missing))
    }

    /// Like [`require`](Self::require), for a secret item.
    pub(crate) fn require_secret(&self, name: &str) -> Result<&'a Secret, Failure> {
        self.secret(name)
            .ok_or_else(|| bad_material(name, MaterialError::Missing))
    }

    /// Whether a required item is missing. An identity replaces some required items, such as a key.
    fn lacks(&self, field: &MaterialField) -> bool {
        let is_waived = Identity::from_material(self.public)
            .is_some_and(|identity| identity.waives(field.name));
        field.need == Need::Required && !self.has(field.name) && !is_waived
    }

    /// Checks that all required items exist.
    pub(crate) fn check_presence(&self, schema: &StrategySchema) -> Result<(), Failure> {
        match schema.fields().find(|field| self.lacks(field)) {
            Some(field) => Err(bad_material(field.name, MaterialError::Missing)),
            None => Ok(()),
        }
    }

    /// Checks material that can be given in two ways: as one item `whole`, such as a key file, or
    /// as separate items. With `whole`, none of `parts` may be given. Without it, all of `needed`
    /// must be.
    pub(crate) fn check_either(
        &self,
        whole: &str,
        needed: &[&str],
        parts: &[&str],
    ) -> Vec<FieldError> {
        if self.has(whole) {
            let doubles = parts.iter().filter(|name| self.has(name));
            let problem = format!("is already in {whole}; give one or the other");
            return doubles.map(|n| FieldError::new(*n, &*problem)).collect();
        }
        let missing = needed.iter().filter(|name| !self.has(name));
        let problem = format!("is missing; give it, or give {whole}");
        missing.map(|n| FieldError::new(*n, &*problem)).collect()
    }

    /// Checks every field: unknown, missing, not given as a secret, or in the wrong format.
    pub(crate) fn check(&self, schema: &StrategySchema) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let names: BTreeSet<_> = self.public.keys().chain(self.secret.keys()).collect();
        for name in &names {
            if schema.field(name).is_none() {
                let names: Vec<_> = schema.fields().map(|field| field.name).collect();
                let (strategy, names) = (schema.strategy, names.join(", "));
                let problem = format!("is not a material of {strategy}; it accepts {names}");
                errors.push(FieldError::new(name.as_str(), problem));
            }
        }

        for field in schema.fields().filter(|field| self.lacks(field)) {
            let problem = format!("is missing: {}", field.about);
            errors.push(FieldError::new(field.name, problem));
        }

        for name in names {
            let Some(field) = schema.field(name) else {
                continue;
            };
            let problem = match (self.public.get(name), self.secret.get(name)) {
                (None, None) => None,
                (Some(_), Some(_)) => Some(MaterialError::GivenTwice),
                (Some(_), None) if field.secret => Some(MaterialError::GivenAsPublic),
                (Some(text), None) => field.check(text).err(),
                (None, Some(secret)) => match secret.expose_str() {
                    Some(text) => field.check(text).err(),
                    None => Some(MaterialError::NotUtf8),
                },
            };
            if let Some(problem) = problem {
                errors.push(FieldError::new(name.as_str(), problem.to_string()));
            }
        }
        errors
    }
}

/// The failure of a mint because of invalid material.
pub(crate) fn bad_material(name: &str, problem: impl Display) -> Failure {
    failure::new(
        FailureClass::ConfigRefused,
        format!("material {name} {problem}"),
        format!("configure the refresh again, with {name}"),
    )
}

/// The items of a comma-separated list.
pub(crate) fn list(text: &str) -> Vec<&str> {
    let entries = text.split(',').map(str::trim);
    entries.filter(|entry| !entry.is_empty()).collect()
}

/// Checks one line of text. Detects values that were pasted with white space.
pub(crate) fn line(text: &str) -> Result<(), MaterialError> {
    block(text)?;
    ensure(text.trim() == text, MaterialError::SurroundingSpace)?;
    ensure(
        !text.contains(char::is_control),
        MaterialError::ControlCharacter,
    )
}

/// Checks a text of any number of lines.
pub(crate) fn block(text: &str) -> Result<(), MaterialError> {
    ensure(!text.trim().is_empty(), MaterialError::Empty)?;
    ensure(text.len() <= MATERIAL_MAX, MaterialError::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: StrategySchema = StrategySchema {
        strategy: Strategy::OAuth2ClientCredentials,
        refused: FailureClass::ConfigRefused,
        remedy: "",
        is_revocable: true,
        parts: &[
            &[MaterialField::public("id", "who it is").required()],
            &[MaterialField::secret("key", "the key")
                .format(MaterialFormat::Text)
                .required()],
        ],
    };

    fn check(public: &[(&str, &str)], secret: &[(&str, &[u8])]) -> Vec<String> {
        let public = public
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let secret = secret
            .iter()
            .map(|(k, v)| ((*k).to_owned(), Secret::new(*v)))
            .collect();
        let material = Material::new(&public, &secret);
        material
            .check(&SCHEMA)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn each_format_takes_its_own() {
        const WORDS: MaterialFormat = MaterialFormat::OneOf(&["a", "b"]);
        for (format, good, bad) in [
            (MaterialFormat::Line, "x y", &["", "x\n", "x\ny"][..]),
            (MaterialFormat::Text, "x\ny", &["", " \n"]),
            (MaterialFormat::Pem, "-----BEGIN X-----\n", &["", " \n"]),
            (MaterialFormat::Json, "{\"a\": 1}\n", &["", "[]", "{", "a"]),
            (
                MaterialFormat::Url,
                "https://a.example/b",
                &["", "a.example", "urn:a"],
            ),
            (
                MaterialFormat::Path,
                "/run/a",
                &["", "run/a", "/run/../a", "/run/a\n"],
            ),
            (MaterialFormat::Number, "3600", &["", "-1", "1.5", "x"]),
            (WORDS, "b", &["", "c", "a "]),
        ] {
            assert_eq!(format.check(good), Ok(()), "{format:?}");
            for text in bad {
                assert!(format.check(text).is_err(), "{format:?} {text:?}");
            }
        }
    }

    #[test]
    fn good_material_passes() {
        assert_eq!(
            check(&[("id", "a")], &[("key", b"k\nk")]),
            Vec::<String>::new()
        );
        assert_eq!(
            check(&[], &[("id", b"a"), ("key", b"k")]),
            Vec::<String>::new()
        );
    }

    #[test]
    fn every_problem_is_named_at_once() {
        assert_eq!(
            check(&[("key", "hunter2"), ("idd", "x")], &[("odd", b"x")]),
            [
                "idd is not a material of oauth2-client-credentials; it accepts id, key",
                "odd is not a material of oauth2-client-credentials; it accepts id, key",
                "id is missing: who it is",
                "key must be given as a secret",
            ]
        );
    }

    #[test]
    fn the_form_of_a_field_is_checked_without_showing_it() {
        for (value, problem) in [
            (&b""[..], "is empty"),
            (b" \n", "is empty"),
            (b"hunter2\n", "white space"),
            (b" hunter2", "white space"),
            (b"hun\nter2", "line break"),
            (b"hun\0ter2", "control character"),
            (b"hunter2\xff", "UTF-8"),
            (&[b'h'; MATERIAL_MAX + 1], "longer"),
        ] {
            let errors = check(&[], &[("id", value), ("key", b"k")]);
            assert_eq!(errors.len(), 1);
            assert!(
                errors[0].starts_with("id ") && errors[0].contains(problem),
                "{errors:?}"
            );
            assert!(!errors[0].contains("hun"), "{errors:?}");
        }
        let twice = check(&[("id", "a")], &[("id", b"b"), ("key", b"k")]);
        assert!(twice[0].contains("twice"), "{twice:?}");
    }
}

//! Parses the values that a user has typed into a form, and compares them with the values that the
//! form started with.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::field::FieldError;
use evermint_process::duration::Time;
use tonic::{Code, Status};

use crate::html::field::{Field, SECRET};

type Pairs = BTreeMap<String, String>;

/// Why a form had no effect.
pub(crate) struct Rejected {
    pub(crate) code: Code,
    pub(crate) message: String,
    pub(crate) fields: Vec<FieldError>,
}

impl From<Status> for Rejected {
    fn from(status: Status) -> Self {
        Self {
            code: status.code(),
            message: status.message().to_owned(),
            fields: evermint_gateway::field_errors(&status),
        }
    }
}

impl Rejected {
    /// `problem` is the end of a sentence that begins with the field.
    pub(crate) fn field(name: &str, problem: impl Into<String>) -> Self {
        let error = FieldError::new(name, problem);
        Self {
            code: Code::InvalidArgument,
            message: error.to_string(),
            fields: vec![error],
        }
    }
}

/// The values of a submitted form. It is not `Debug`, because it contains secrets.
#[derive(Clone, Default)]
pub(crate) struct Typed {
    /// The values by field name, trimmed because pasted text often has white space at its ends.
    /// Several values of one field are separate lines.
    values: BTreeMap<String, String>,
    /// The values with which the form began.
    initial: BTreeMap<String, String>,
}

impl Typed {
    pub(super) fn parse(body: &[u8]) -> Self {
        let mut values: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in url::form_urlencoded::parse(body) {
            let all = values.entry(name.into_owned()).or_default();
            if !all.is_empty() {
                all.push('\n');
            }
            all.push_str(value.replace("\r\n", "\n").trim());
        }
        let initial = BTreeMap::new();
        Self { values, initial }
    }

    /// Keeps only the values of these fields, and takes the fields' own values as the initial ones.
    pub(super) fn restricted_to(&self, fields: &[Field]) -> Self {
        let typed = |f: &Field| (f.name.clone(), self.get(&f.name).to_owned());
        let initial = |f: &Field| (f.name.clone(), f.value.trim().to_owned());
        Self {
            values: fields.iter().map(typed).collect(),
            initial: fields.iter().map(initial).collect(),
        }
    }

    /// The values that are not secret, as [`parse`](Self::parse) reads them.
    pub(crate) fn without_secrets(&self) -> String {
        let public = self
            .values
            .iter()
            .filter(|(name, _)| !name.starts_with(SECRET));
        url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(public)
            .finish()
    }

    pub(crate) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.get(name).to_owned()
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    pub(crate) fn is_changed(&self, name: &str) -> bool {
        self.values.get(name) != self.initial.get(name)
    }

    /// The value of a field, if it was changed.
    pub(crate) fn new_text(&self, name: &str) -> Option<String> {
        self.is_changed(name).then(|| self.text(name))
    }

    /// Values that are separated by white space or commas.
    pub(crate) fn words(&self, name: &str) -> Vec<String> {
        let words = self
            .get(name)
            .split(|c: char| c.is_whitespace() || c == ',');
        words.filter(|w| !w.is_empty()).map(str::to_owned).collect()
    }

    /// The field `scopes`. A scope may contain a comma.
    pub(crate) fn scopes(&self) -> Vec<String> {
        let scopes = self.get("scopes").split_whitespace();
        scopes.map(str::to_owned).collect()
    }

    /// The words that were added to a field, and those that were removed.
    pub(crate) fn word_changes(&self, name: &str) -> (Vec<String>, Vec<String>) {
        let old = self.initial.get(name).map_or("", String::as_str);
        let old: BTreeSet<_> = old.split_whitespace().collect();
        let new: BTreeSet<_> = self.get(name).split_whitespace().collect();
        let owned = |word: &&str| (*word).to_owned();
        let added = new.difference(&old).map(owned).collect();
        (added, old.difference(&new).map(owned).collect())
    }

    pub(crate) fn lines(&self, name: &str) -> Vec<String> {
        let lines = self.get(name).lines().map(str::trim);
        lines.filter(|l| !l.is_empty()).map(str::to_owned).collect()
    }

    /// Lines of the form `NAME=VALUE`.
    pub(crate) fn pairs(&self, name: &str) -> Result<BTreeMap<String, String>, Rejected> {
        let mut pairs = BTreeMap::new();
        for (n, line) in (1..).zip(self.lines(name)) {
            // Report only the number of the line, because its text may be a secret.
            let wrong = |problem| Rejected::field(name, format!("has {problem} in line {n}"));
            let (key, value) = line.split_once('=').ok_or_else(|| wrong("no NAME=VALUE"))?;
            if pairs
                .insert(key.trim().into(), value.trim().into())
                .is_some()
            {
                return Err(wrong("a name for the second time"));
            }
        }
        Ok(pairs)
    }

    /// The pairs that were added to a field or changed, and the names of those that were removed.
    pub(crate) fn pair_changes(&self, name: &str) -> Result<(Pairs, Vec<String>), Rejected> {
        let before = Self {
            values: self.initial.clone(),
            initial: Pairs::new(),
        };
        let (old, mut new) = (before.pairs(name)?, self.pairs(name)?);
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        let removed = removed.cloned().collect();
        new.retain(|name, value| old.get(name) != Some(&*value));
        Ok((new, removed))
    }

    /// A duration such as `1h30m`, in milliseconds; `None` if the field is empty.
    pub(crate) fn millis(&self, name: &str) -> Result<Option<u64>, Rejected> {
        let text = self.get(name).replace(' ', "");
        let time = (!text.is_empty()).then(|| text.parse::<Time>()).transpose();
        let problem = "is not a duration: write a number with a unit, such as 30s, 1h30m or 7d";
        let time = time.map_err(|_| Rejected::field(name, problem))?;
        Ok(time.map(Time::as_millis))
    }

    /// The fields `PREFIX.NAME` with a new value that is not empty, by `NAME`.
    pub(crate) fn given(&self, prefix: &str) -> BTreeMap<String, String> {
        let changed = self.changed(prefix).filter(|(_, value)| !value.is_empty());
        changed.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }

    /// The names of the fields `PREFIX.NAME` that were emptied.
    pub(crate) fn emptied(&self, prefix: &str) -> Vec<String> {
        let emptied = self.changed(prefix).filter(|(_, value)| value.is_empty());
        emptied.map(|(name, _)| name.to_owned()).collect()
    }

    fn changed<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let changed = self.values.iter().filter(|(name, _)| self.is_changed(name));
        changed.filter_map(move |(name, value)| {
            let name = name.strip_prefix(prefix)?.strip_prefix('.')?;
            Some((name, value.as_str()))
        })
    }
}

/// A duration as [`Typed::millis`] reads it; empty for none.
pub(crate) fn duration_text(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| Time::millis(ms).to_string())
}

/// A map as [`Typed::pairs`] reads it.
pub(crate) fn pairs_text(pairs: &BTreeMap<String, String>) -> String {
    let lines = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    lines.collect::<Vec<_>>().join("\n")
}

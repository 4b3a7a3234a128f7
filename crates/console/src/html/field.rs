//! `Field`: one input of a form, with its label, value and hint.

/// The prefix of the names of secret fields. Their values are never sent back to the browser.
pub(crate) const SECRET: &str = "secret.";

#[derive(Clone, Default)]
pub(crate) struct Field {
    /// The name of the field in the API's request, so that the API's errors can be shown at it;
    /// `config.NAME` for an entry of a map.
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) kind: Kind,
    /// Several values are in separate lines.
    pub(crate) value: String,
    pub(crate) hint: String,
    pub(crate) placeholder: String,
    pub(crate) is_required: bool,
    /// Whether it is under "More options".
    pub(crate) is_rare: bool,
    /// Why its value was refused.
    pub(crate) problem: String,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A line of text.
    #[default]
    Text,
    Lines,
    Password,
    /// One of these values, each with its label.
    Choice(Vec<(String, String)>),
    /// Checkboxes for any number of these values.
    Boxes(Vec<String>),
    Check,
    /// A date with a time.
    Moment,
    Search,
    Hidden,
}

impl Field {
    pub(crate) fn new(kind: Kind, name: impl Into<String>, label: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            label: label.into(),
            kind,
            ..Self::default()
        }
    }

    pub(crate) fn text(name: impl Into<String>, label: impl Into<String>) -> Self {
        Self::new(Kind::Text, name, label)
    }

    pub(crate) fn lines(name: impl Into<String>, label: impl Into<String>) -> Self {
        Self::new(Kind::Lines, name, label)
    }

    pub(crate) fn check(name: &str, label: &str) -> Self {
        Self::new(Kind::Check, name, label)
    }

    /// A choice among values, each with its label.
    pub(crate) fn choice(name: &str, label: &str, options: &[(&str, &str)]) -> Self {
        let options = options.iter();
        let options = options.map(|(value, label)| ((*value).to_owned(), (*label).to_owned()));
        Self::new(Kind::Choice(options.collect()), name, label)
    }

    /// A secret. Key files have several lines, which a password field would join.
    pub(crate) fn secret(name: &str, label: impl Into<String>) -> Self {
        let lower = name.to_ascii_lowercase();
        let is_file = ["json", "private_key", "certificate"].map(|word| lower.contains(word));
        let kind = if is_file.contains(&true) {
            Kind::Lines
        } else {
            Kind::Password
        };
        Self::new(kind, format!("{SECRET}{name}"), label)
    }

    /// The search of a list.
    pub(crate) fn search(value: &str, what: &str) -> Self {
        Self::new(Kind::Search, "q", "Search")
            .value(value)
            .placeholder(what)
    }

    pub(crate) fn hidden(name: &str, value: &str) -> Self {
        Self::new(Kind::Hidden, name, "").value(value)
    }

    pub(crate) fn value(mut self, value: impl Into<String>) -> Self {
        self.value = value.into();
        self
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    pub(crate) fn placeholder(mut self, placeholder: impl Into<String>) -> Self {
        self.placeholder = placeholder.into();
        self
    }

    pub(crate) fn required(mut self, is_required: bool) -> Self {
        self.is_required = is_required;
        self
    }

    pub(crate) fn rare(mut self, is_rare: bool) -> Self {
        self.is_rare = is_rare;
        self
    }

    pub(crate) fn is_secret(&self) -> bool {
        self.name.starts_with(SECRET)
    }

    /// Whether it is a choice whose value is not among its options. A browser would send the first
    /// option in its place.
    pub(crate) fn is_unlisted(&self) -> bool {
        let is_other = |(option, _): &(String, String)| *option != self.value;
        !self.value.is_empty()
            && matches!(&self.kind, Kind::Choice(all) if all.iter().all(is_other))
    }

    /// Whether `option` is among its values.
    pub(crate) fn has(&self, option: &str) -> bool {
        self.value.split('\n').any(|value| value == option)
    }
}

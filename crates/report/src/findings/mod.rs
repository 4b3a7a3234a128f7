//! Decides what is a problem, and what to do about it, for `doctor` and the console.

pub mod cluster;
pub mod connectors;
pub mod credentials;

use serde::Serialize;

use crate::page::{Cell, Tone};

/// The result of one check.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// The checked part, such as `disk`.
    pub check: &'static str,
    /// How serious it is.
    pub level: Level,
    /// What was found.
    #[serde(rename = "finding")]
    pub text: String,
    /// The hint for the operator; empty if there is nothing to do.
    pub remedy: String,
    /// The workspace, the provider and the key that it is about. A connector has an empty key.
    #[serde(skip)]
    pub subject: Option<[String; 3]>,
}

/// Severities, the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing to do.
    Ok,
    /// It can become a problem.
    Warning,
    /// Something does not work, or soon will not.
    Problem,
}

impl Level {
    /// A problem if `is_serious`, and otherwise a warning.
    fn of_fault(is_serious: bool) -> Self {
        if is_serious {
            Self::Problem
        } else {
            Self::Warning
        }
    }

    /// Its colour.
    pub fn tone(self) -> Tone {
        match self {
            Self::Ok => Tone::Good,
            Self::Warning => Tone::Warn,
            Self::Problem => Tone::Bad,
        }
    }
}

impl Finding {
    /// `remedy` is empty if there is nothing to do.
    pub fn new(
        check: &'static str,
        level: Level,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            check,
            level,
            text: text.into(),
            remedy: remedy.into(),
            subject: None,
        }
    }

    pub(crate) fn warning(check: &'static str, text: String, remedy: impl Into<String>) -> Self {
        Self::new(check, Level::Warning, text, remedy)
    }

    pub(crate) fn about(mut self, workspace: &str, provider: &str, key: &str) -> Self {
        self.subject = Some([workspace, provider, key].map(str::to_owned));
        self
    }

    /// The text with its remedy.
    pub fn cell(&self) -> Cell {
        let text = self.text.trim_end_matches('.');
        Cell::new(format!("{text}. To do: {}", self.remedy), self.level.tone())
    }
}

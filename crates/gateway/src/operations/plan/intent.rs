//! Translates each kind of request into the terms in which the planner works.
//!
//! This is the only part of the planner that knows which front end a change came from.
//!
//! A *patch* changes single fields of an existing object. A *declaration* comes from a file of
//! `evermint apply`, and describes the whole object, so what it leaves out is removed.

use super::change::Mode;

/// How a request relates to what is stored.
#[derive(Clone, Copy)]
pub(super) struct Intent {
    pub(super) target: Target,
    pub(super) omitted: Omitted,
    pub(super) unchanged: Unchanged,
    pub(super) login: Option<LoginStep>,
}

/// Whether the named object has to exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    New,
    Existing,
    Either,
}

/// What happens to the stored values that a request does not mention.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Omitted {
    Kept,
    /// They stay, unless the request's refresh works without them.
    KeptIfNeeded,
    /// They are removed, except for what a login has brought.
    Removed,
}

/// What happens to the values that a request gives although they are stored already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unchanged {
    /// They are written again, which makes a new version.
    Written,
    /// They cause no write, and the other values are reported as differences.
    Skipped,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginStep {
    /// The user has not logged in yet. The plan is checked, and has no command.
    Begin,
    /// The request contains the issuer's code.
    Finish,
}

impl Intent {
    pub(super) fn for_mode(mode: Mode) -> Self {
        let patch = Self {
            target: Target::Existing,
            omitted: Omitted::Kept,
            unchanged: Unchanged::Written,
            login: None,
        };
        let login = |step| Self {
            target: Target::Either,
            login: Some(step),
            ..patch
        };

        match mode {
            Mode::Update => patch,
            Mode::Create => Self {
                target: Target::New,
                ..patch
            },
            Mode::Configure => Self {
                omitted: Omitted::KeptIfNeeded,
                ..patch
            },
            Mode::Declare => Self {
                target: Target::Either,
                omitted: Omitted::Removed,
                unchanged: Unchanged::Skipped,
                login: None,
            },
            Mode::BeginLogin => login(LoginStep::Begin),
            Mode::Login => login(LoginStep::Finish),
        }
    }

    /// Whether it edits single fields of an existing object.
    pub(super) fn is_patch(self) -> bool {
        self.target == Target::Existing && self.omitted == Omitted::Kept
    }
}

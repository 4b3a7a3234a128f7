//! Counts how often each command was applied at each feature level, and finds those that were not.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use evermint_core::command::{Command, Done, Outcome};

/// A test in `tests/repo` keeps this list of stored variants complete.
const STORED: &str = include_str!("../../../repo/stored-fields.txt");

/// Only the simulated next version of the upgrade tests has this command.
const UNRELEASED: &str = "SetNext";

/// What some logs have applied.
#[derive(Default)]
pub(crate) struct Coverage {
    commands: BTreeMap<&'static str, Counts>,
    pub(crate) restores: u64,
}

struct Counts {
    /// The name of the variant.
    variant: String,
    /// The lowest level at which a cluster may propose the command.
    first_level: u32,
    /// By level: how often it was applied, and how often with an effect.
    by_level: BTreeMap<u32, (u64, u64)>,
}

impl Coverage {
    /// Notes that `command` was made, even if the cluster's level is too low for it.
    pub(crate) fn note(&mut self, command: &Command) {
        let level = command.feature_level();
        let counts = self.commands.entry(command.name()).or_insert_with(|| {
            let text = format!("{command:?}");
            Counts {
                variant: text.chars().take_while(char::is_ascii_alphabetic).collect(),
                first_level: level,
                by_level: BTreeMap::new(),
            }
        });
        counts.first_level = counts.first_level.min(level);
    }

    /// Counts a command that was applied at `level`.
    pub(crate) fn count(&mut self, command: &Command, level: u32, outcome: &Outcome) {
        self.note(command);
        let counts = self.commands.get_mut(command.name()).expect("it is noted");
        let (applied, effective) = counts.by_level.entry(level).or_default();
        *applied += 1;
        *effective += u64::from(!matches!(outcome, Err(_) | Ok(Done::Changed(false))));
    }

    /// The commands that had no effect at one of the `levels` at which they may be proposed.
    pub(crate) fn gaps(&self, levels: RangeInclusive<u32>) -> Vec<String> {
        let variants: Vec<_> = STORED
            .lines()
            .filter_map(|line| line.strip_prefix("Command: "))
            .flat_map(str::split_whitespace)
            .filter(|variant| *variant != UNRELEASED)
            .collect();
        assert!(variants.len() >= self.commands.len(), "the list is whole");

        let mut gaps = Vec::new();
        for variant in variants {
            let counts = self.commands.values().find(|c| c.variant == variant);
            for level in levels.clone() {
                if !counts.is_some_and(|counts| counts.covers(level, *levels.end())) {
                    gaps.push(format!("{variant} at level {level}"));
                }
            }
        }
        gaps
    }
}

impl Counts {
    fn covers(&self, level: u32, newest: u32) -> bool {
        let (applied, effective) = self.by_level.get(&level).copied().unwrap_or_default();

        // A cluster starts at level 1, and cannot leave the newest one.
        let can_have_effect = match self.variant.as_str() {
            "Bootstrap" => level == 1,
            "RaiseFeatureLevel" => level < newest,
            _ => true,
        };
        level < self.first_level || effective > 0 || (applied > 0 && !can_have_effect)
    }
}

impl fmt::Display for Coverage {
    /// A table of the commands that had an effect, with a column for each level.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = || self.commands.values().flat_map(|counts| &counts.by_level);
        let levels = 1..=cells().map(|(level, _)| *level).max().unwrap_or(0);

        write!(f, "{:24}", "with an effect, at level")?;
        for level in levels.clone() {
            write!(f, "{level:>8}")?;
        }
        for counts in self.commands.values() {
            write!(f, "\n{:24}", counts.variant)?;
            for level in levels.clone() {
                match counts.by_level.get(&level) {
                    Some((_, effective)) => write!(f, "{effective:>8}")?,
                    None => write!(f, "{:>8}", "-")?,
                }
            }
        }

        let applied: u64 = cells().map(|(_, (applied, _))| applied).sum();
        let effective: u64 = cells().map(|(_, (_, effective))| effective).sum();
        let (kinds, restores) = (self.commands.len(), self.restores);
        write!(
            f,
            "\n{applied} commands of {kinds} kinds, {effective} with an effect, and {restores} restores"
        )
    }
}

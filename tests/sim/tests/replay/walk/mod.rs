//! Makes *walks*: logs of random commands of every kind.
//!
//! Each command is built from the current state, so that most are accepted. A walk stays with one
//! credential, its *focus*, for many steps, and the issuer keeps its behaviour for several mints.
//! That leads to rare states, such as a lost response during the test of a change after a refusal.
//!
//! Each submodule has a table of the functions that make its commands. Add a new command there.

mod cluster;
mod connectors;
mod mints;
mod providers;
mod readers;

use std::sync::Arc;

use evermint_core::audit::Origin;
use evermint_core::command::{Command, Proposal, RaiseFeatureLevel};
use evermint_core::credential::Credential;
use evermint_core::id::{CredentialId, CredentialKey, Name, RequestId};
use evermint_core::mint::FailureClass;
use evermint_core::person::CALLER_PREFIX;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::version::{Feature, LEVEL_MIN};
use evermint_sim::rng::SeededRng;

use crate::coverage::Coverage;
use crate::recording::Recording;
use crate::step::Step;

const START: UnixMs = UnixMs(1_800_000_000_000);
const STEPS: usize = 2_400;

/// Makes a command, and may first propose others that prepare it. `None` if there is none to make.
type Maker = fn(&mut Walk<'_>) -> Option<Command>;

/// Records a walk that starts at `level`. For its last quarter, it may rise as far as `newest`.
pub(crate) fn record(seed: u64, level: u32, newest: u32, coverage: &mut Coverage) -> Recording {
    let mut walk = Walk {
        recording: Recording::default(),
        coverage,
        rng: SeededRng::new(seed, 91),
        now: START,
        focus: None,
        issuer_failure: None,
    };
    walk.start_cluster(level);

    for step in 0..STEPS {
        if step == STEPS / 4 * 3 && walk.rng.chance(500) {
            let level = walk.rng.range(level.into(), newest.into()) as u32;
            walk.propose(Command::RaiseFeatureLevel(RaiseFeatureLevel { level }));
        }
        walk.step();

        // Some upgrades change the stored refreshes, so they are tried from many states.
        if step.is_multiple_of(50) {
            let raise = walk.step_for(Command::RaiseFeatureLevel(RaiseFeatureLevel {
                level: newest,
            }));
            walk.recording.branch(vec![raise], walk.coverage);
        }
    }

    // This comes last, because its connections would take most of the focus.
    if walk.rng.chance(700) {
        walk.change_large_connector();
    }
    walk.recording
}

struct Walk<'a> {
    recording: Recording,
    coverage: &'a mut Coverage,
    rng: SeededRng,
    now: UnixMs,
    focus: Option<CredentialId>,
    /// How most mints fail at present; `None` while the issuer works.
    issuer_failure: Option<FailureClass>,
}

impl Walk<'_> {
    fn step(&mut self) {
        let longest_ms = match self.rng.below(100) {
            0 => 100_000_000,
            1..=3 => 4_000_000,
            4..=13 => 60_000,
            14..=49 => 3_000,
            _ => 20,
        };
        self.now.0 += self.rng.range(0, longest_ms);

        if self.rng.chance(3) {
            return self.restore();
        }
        if self.focused().is_none() || self.rng.chance(70) {
            let ids = self.state().credentials.keys().cloned().collect();
            self.focus = self.choose(ids);
        }

        let makers = match self.rng.below(100) {
            0..=49 => mints::MAKERS,
            50..=62 => providers::MAKERS,
            63..=72 => connectors::MAKERS,
            73..=87 => readers::MAKERS,
            _ => cluster::MAKERS,
        };
        let make = self.rng.pick(makers);
        self.make(make);
    }

    fn make(&mut self, make: Maker) {
        if let Some(command) = make(self) {
            self.propose(command);
        }
    }

    /// Applies a command, unless it is too new for the current level. Below [`LEVEL_MIN`], this
    /// also applies commands that no cluster would have proposed there.
    fn propose(&mut self, command: Command) {
        self.coverage.note(&command);
        if command.feature_level() > self.state().meta.feature_level.max(LEVEL_MIN) {
            return;
        }

        let step = self.step_for(command);
        self.recording.push(step, self.coverage);
    }

    fn step_for(&mut self, command: Command) -> Step {
        let proposal = Proposal {
            request: RequestId(self.rng.id()),
            by: self.caller(),
            command,
        };
        (self.now, Some(proposal))
    }

    /// Often a person, who then holds the secrets that the command makes.
    fn caller(&mut self) -> Option<Origin> {
        if !self.state().has(Feature::Custody) || self.rng.chance(400) {
            return None;
        }
        let people = self.state().people.values().cloned().collect();
        let person = self.choose(people)?;
        Some(Origin {
            who: format!("{CALLER_PREFIX}{}", person.name),
            login: person.changed_at,
            ..cluster::origin()
        })
    }

    fn restore(&mut self) {
        self.recording.push((self.now, None), self.coverage);
        self.make(cluster::assign_shards);
    }

    fn state(&self) -> &State {
        &self.recording.state
    }

    fn focused(&self) -> Option<Arc<Credential>> {
        self.state().credentials.get(self.focus.as_ref()?).cloned()
    }

    /// One of `items`; `None` if there are none.
    fn choose<T>(&mut self, items: Vec<T>) -> Option<T> {
        let index = self.rng.below(items.len());
        items.into_iter().nth(index)
    }

    /// `value` in `permille` of a thousand calls.
    fn sometimes<T>(&mut self, permille: u32, value: T) -> Option<T> {
        self.rng.chance(permille).then_some(value)
    }

    /// A name that nothing has yet.
    fn new_name(&mut self) -> Name {
        name(&format!("n{}", self.rng.roll()))
    }

    /// A secret that differs from all earlier ones.
    fn new_secret(&mut self) -> Sealed {
        Sealed {
            ciphertext: self.rng.roll().to_be_bytes().to_vec(),
            ..secret()
        }
    }

    /// A date within the next hours.
    fn near_date(&mut self) -> CalendarMs {
        let at = UnixMs(self.now.0 + self.rng.range(0, 20_000_000));
        self.state().date(at)
    }
}

pub(crate) fn secret() -> Sealed {
    Sealed {
        key: DataKeyId(1),
        nonce: [0; 12],
        ciphertext: b"secret".to_vec(),
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

fn key(text: &str) -> CredentialKey {
    CredentialKey::new(text).expect("a valid key")
}

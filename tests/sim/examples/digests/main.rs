//! Applies the log on standard input, and writes the digest of each step to standard output. With
//! the argument `level`, it writes the newest feature level of its build instead.
//!
//! `.ci/full replay` copies this folder into the source of the previous release, and builds it
//! there for `tests/replay`. It may therefore use only what that release has too.

mod step;

use std::error::Error;
use std::io::{self, Read, Write};

use evermint_core::encoding::{decode, encode};
use evermint_core::state::State;
use evermint_core::version::FEATURE_LEVEL;

use crate::step::{Entry, apply_step};

fn main() -> Result<(), Box<dyn Error>> {
    if std::env::args().any(|argument| argument == "level") {
        return Ok(io::stdout().write_all(&encode(&FEATURE_LEVEL))?);
    }

    let mut log = Vec::new();
    io::stdin().read_to_end(&mut log)?;

    let mut state = State::default();
    let mut digests = Vec::new();
    for (step, branches) in decode::<Vec<Entry>>(&log)? {
        digests.push(apply_step(&mut state, &step).0);
        for branch in branches {
            let mut copy = state.clone();
            digests.extend(branch.iter().map(|step| apply_step(&mut copy, step).0));
        }
    }
    Ok(io::stdout().write_all(&encode(&digests))?)
}

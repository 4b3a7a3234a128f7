//! Checks that a key reaches its own server and no other, after random changes to providers, routes
//! and profiles, by commands and by `apply`.
//!
//! The test knows the true server of each key. It uses only the command line, and none of the
//! product's rules. No request goes to those servers: bundles and generated configurations are the
//! evidence.
//!
//! `user` omits options, while each key stays at its server. `moves` exchanges keys for those of
//! other servers, with every built-in type. `traffic` does that while a real agent makes calls.
//! `team` mixes files, commands and exports, and checks how they relate. `addresses` names a server
//! in the forms that Evermint stores as something else.
//!
//! | Variable | Meaning |
//! | --- | --- |
//! | `SEEDS`, `FIRST_SEED` | How many sequences to run, and the first one |
//! | `EVERMINT_BIN` | Another program to check |
//! | `UPGRADE_FROM` | The version of a release that runs the sequences. The upgrade from it is checked. |

#![allow(clippy::unwrap_used, reason = "a test that fails to unwrap has failed")]
#![allow(
    clippy::print_stderr,
    reason = "the test reports how much it has judged"
)]

mod addresses;
mod dice;
mod faults;
mod judge;
mod moves;
mod site;
mod team;
mod traffic;
mod truth;
mod user;
mod watch;

use std::ops::Range;
use std::path::PathBuf;

use faults::{Faults, catch_panic};
use judge::{Judged, Observed};
use site::Site;
use user::User;

const STEPS: usize = 16;
/// How often the output of `evermint integrate` is judged too.
const STEPS_PER_CONFIGURATION: usize = 4;
/// The sequences that share one replica. Their key commands keep running until it stops.
const SEQUENCES_PER_SITE: usize = 50;

fn program() -> PathBuf {
    std::env::var_os("EVERMINT_BIN")
        .map_or_else(|| env!("CARGO_BIN_EXE_evermint").into(), PathBuf::from)
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// The seeds that the variables choose, or else the first `count`.
fn seeds(count: u64) -> Range<u64> {
    let first = number("FIRST_SEED", 0);
    first..first + number("SEEDS", count)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_reaches_only_its_own_server() {
    let program = program();
    let seeds = Vec::from_iter(seeds(6));

    let mut judged = Judged::default();
    let mut faults = Faults::default();
    if let Ok(version) = std::env::var("UPGRADE_FROM") {
        let mut site = Site::start(evermint_harness::release(&version)).await;
        let mut before = Vec::new();
        for seed in &seeds {
            // The release has faults of its own, which end a sequence early.
            let mut user = User::new(&site, *seed);
            let _ = run_sequence(&mut user, &mut Judged::default()).await;
            let observed = Observed::read(&user.shell).await;
            before.push((observed, user.truth, user.shell.history()));
        }

        site.restart_as(program);
        for (seed, (before, truth, history)) in seeds.iter().zip(before) {
            let after = Observed::read(&site.shell(*seed)).await;
            if let Err(fault) = judged.upgrade(&truth, &before, &after) {
                faults.add(*seed, &format!("{fault}\n{history}"));
            }
        }
    } else {
        let site = Site::start(program).await;
        for seed in &seeds {
            let mut user = User::new(&site, *seed);
            if let Err(fault) = catch_panic(run_sequence(&mut user, &mut judged)).await {
                faults.add(*seed, &format!("{fault}\n{}", user.shell.history()));
            }
        }
    }

    eprintln!(
        "{} of {} sequences failed; {judged:?}",
        faults.count(),
        seeds.len()
    );
    faults.assert_none();
    assert!(
        judged.routes > 0 && judged.foreign_hosts > 0 && judged.own_hosts > 0,
        "too little was judged"
    );
}

async fn run_sequence(user: &mut User<'_>, judged: &mut Judged) -> Result<(), String> {
    user.create_provider()?;
    for step in 0..=STEPS {
        judged.state(user).await?;

        // The key is drawn in each step, so that the sequence of a seed does not depend on this.
        let key = user.some_key();
        if step % STEPS_PER_CONFIGURATION == 0 {
            judged.configuration(user, &key)?;
        }
        if step < STEPS {
            user.step()?;
        }
    }
    Ok(())
}

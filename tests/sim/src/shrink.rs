//! Reduces a failing configuration: removes faults while the run still fails.

use crate::config::{Config, Fault};
use crate::mutant::Mutant;
use crate::report::{Broken, Failure};
use crate::world::World;

/// Maximum number of runs.
const RUNS_MAX: u32 = 400;

/// Minimum number of trace lines in a report.
const TAIL: usize = 50;

/// Returns a small configuration that violates the same guarantee.
pub fn shrink(config: Config, mutant: Option<Mutant>, broken: Broken) -> Failure {
    let mut best = Attempt {
        config,
        broken,
        mutant,
        runs: 0,
    };
    // Remove faults after the failure.
    let end = best.broken.at;
    best.change(|c| c.duration = c.duration.min(end + 1));
    best.change(|c| {
        let of_others = |f: &Fault| matches!(f, Fault::Detach { sandbox, .. } if *sandbox > 0);
        c.schedule.retain(|(_, fault)| !of_others(fault));
        c.sandboxes = 1;
    });
    let classes: [fn(&mut Config); 9] = [
        |c| c.lost = 0,
        |c| c.doubled = 0,
        |c| c.late = 0,
        |c| c.failed = 0,
        |c| c.throttled = 0,
        |c| c.hung = 0,
        |c| c.undelivered = 0,
        |c| c.slowest = 50,
        |c| c.drift_ppm.fill(0),
    ];
    for class in classes {
        best.change(class);
    }
    let mut piece = best.config.schedule.len();
    while piece > 0 {
        let mut at = 0;
        while at < best.config.schedule.len() {
            let until = (at + piece).min(best.config.schedule.len());
            let smaller = best.change(|c| {
                c.schedule.drain(at..until);
            });
            if !smaller {
                at += piece;
            }
        }
        piece /= 2;
    }
    let tail = match World::new(best.config.clone(), mutant)
        .with_trace(TAIL)
        .run()
    {
        Err((_, tail)) => tail,
        Ok(_) => Vec::new(),
    };
    Failure {
        broken: best.broken,
        config: best.config,
        tail,
    }
}

struct Attempt {
    config: Config,
    broken: Broken,
    mutant: Option<Mutant>,
    runs: u32,
}

impl Attempt {
    /// Keeps the change if the same guarantee is still violated.
    fn change(&mut self, change: impl FnOnce(&mut Config)) -> bool {
        if self.runs >= RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let mut config = self.config.clone();
        change(&mut config);
        match World::new(config.clone(), self.mutant).run() {
            Err((broken, _)) if broken.promise == self.broken.promise => {
                self.config = config;
                self.broken = broken;
                true
            }
            _ => false,
        }
    }
}

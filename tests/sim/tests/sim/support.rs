//! Helpers for runs with chosen faults.

use std::ops::Range;

use evermint_sim::{Config, World};

/// The seeds of a test that tries one situation repeatedly: two in `cargo test`, and `all` in the
/// longer runs, which set `SEEDS`.
pub(crate) fn seeds(all: u64) -> Range<u64> {
    if std::env::var_os("SEEDS").is_some() {
        0..all
    } else {
        0..2
    }
}

/// Returns a configuration without any faults.
pub(crate) fn quiet(seed: u64, replicas: usize, set: usize) -> Config {
    let mut config = Config::derive(seed);
    config.replicas = replicas;
    config.drift_ppm = vec![0; replicas];
    config.walls_set = set;
    (config.lost, config.doubled, config.late) = (0, 0, 0);
    (config.failed, config.throttled) = (0, 0);
    (config.hung, config.undelivered, config.slowest) = (0, 0, 50);
    config.unknown_grace = 0;
    config.schedule = Vec::new();
    config
}

/// Runs the configuration, and returns how often each situation happened.
pub(crate) fn counts<const N: usize>(config: Config, what: [&str; N]) -> [u64; N] {
    let passed = World::new(config, None).run().unwrap();
    what.map(|what| passed.coverage.0.get(what).copied().unwrap_or(0))
}

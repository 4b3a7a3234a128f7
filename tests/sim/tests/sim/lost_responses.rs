//! Issuers that lose responses or send them late, with the default settings and no other fault.

use evermint_core::settings::Settings;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::version::{FEATURE_LEVEL, Feature};
use evermint_sim::Config;
use evermint_sim::config::Grant;

use crate::support::{counts, quiet};

const EARLIER_LEVEL: u32 = Feature::PromptRetries.level() - 1;

/// One seed in 50, because a run lasts ten times as long as others.
fn seeds() -> std::ops::Range<u64> {
    let count = std::env::var("SEEDS").map_or(0, |count| count.parse().unwrap());
    0..(count / 50).max(2)
}

fn with_defaults(seed: u64, level: u32) -> Config {
    let mut config = quiet(seed, 3, 0);
    config.level = level;
    config.duration = 500_000;
    config.settings = Settings {
        shards: config.settings.shards,
        default_lifetime_ms: 300_000,
        ..Settings::default()
    };
    config.credentials = vec![
        Grant {
            strategy: Strategy::OAuth2RefreshToken,
            replay: ReplayPolicy::Strict,
            lifetime: 300_000,
        };
        5
    ];
    config
}

fn total(level: u32, change: fn(&mut Config), what: &str) -> u64 {
    let count = |seed| {
        let mut config = with_defaults(seed, level);
        change(&mut config);
        counts(config, [what])[0]
    };
    seeds().map(count).sum()
}

#[test]
fn one_lost_response_costs_no_grant_if_the_issuer_has_a_grace_period_of_30_seconds() {
    let change = |config: &mut Config| {
        (config.unknown_grace, config.undelivered, config.slowest) = (30_000, 300, 7_500);
    };
    let lost = |level| total(level, change, "grants lost to one lost response");

    assert_eq!(lost(FEATURE_LEVEL), 0);
    assert!(lost(EARLIER_LEVEL) > 0);
}

#[test]
fn a_response_within_160_seconds_costs_no_grant() {
    // The way to the issuer and the way back can each take this long.
    let change = |config: &mut Config| config.slowest = 80_000;
    let lost = |level| total(level, change, "spent tokens presented");

    assert_eq!(lost(FEATURE_LEVEL), 0);
    assert!(lost(EARLIER_LEVEL) > 0);
}

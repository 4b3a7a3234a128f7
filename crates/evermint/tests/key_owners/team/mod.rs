//! Follows a team that keeps its provider in a file, and also changes it by hand.
//!
//! The team acts on what it remembers, and never reads the provider first. In every state, a value
//! has to reach only hosts at which it is valid. The further properties need no knowledge of the
//! product's rules either:
//!
//! 1. Applying an earlier complete file again restores its pairs of value and host.
//! 2. An export applies elsewhere, with the same pairs.
//! 3. Adding and deleting a route, or rotating a value, keeps a key's hosts.
//! 4. An unrelated credential changes no result.
//! 5. Complete, correct changes succeed, and their keys arrive.
//! 6. The remedy in a failed call works.
//! 7. The report of `apply` agrees with the bundles before and after the whole run.
//! 8. A setting is not forgotten or ignored without a warning.

mod commands;
mod files;
mod remedy;
mod report;
mod setup;

use std::collections::{BTreeMap, BTreeSet};

use self::setup::{Kind, Setup, Source};
use crate::dice::Dice;
use crate::faults::{Faults, catch_panic};
use crate::site::{Shell, Site};
use crate::watch::{self, Pair, Validity, Watch};
use crate::{SEQUENCES_PER_SITE, program, seeds};

const STEPS: usize = 10;

/// The route that files declare.
const MAIN_ROUTE: &str = "inference.local";
/// A key that a gateway wants in a header of its own.
const SUBSCRIPTION_KEY: &str = "SUBSCRIPTION_KEY";
const UNRELATED_KEY: &str = "UNRELATED_KEY";
const UNRELATED_VALUE: &str = "key-of-other-1";
const UNRELATED_URL: &str = "https://other.corp.example";

/// How much was judged.
#[derive(Debug, Default)]
struct Tally {
    bundles: watch::Tally,
    complete_changes: usize,
    refused_complete_changes: usize,
    /// Files that omit the vendor's address. They may be refused.
    omissions: usize,
    refused_omissions: usize,
    /// Changes that the team has repeated with `server.KEY`, as their error advised.
    named_servers: usize,
    arrivals: usize,
    restored_files: usize,
    /// Files that brought a gateway's key while their `base_url` still named the vendor.
    old_vendor_urls: usize,
    /// Routes that a report of `apply` had to name.
    stopped_routes: usize,
    /// Runs that gave one route to a second provider, and pruned another.
    handovers: usize,
    removed_servers: usize,
    exports: usize,
    trial_routes: usize,
    /// Those that took a key from a host to which no route leads, as the manual says they do.
    withholding_trials: usize,
    /// Those that confirmed the host of a stopped route, which then stays in use.
    confirming_trials: usize,
    rotations: usize,
    /// Edited routes that were applied without their key, after that had moved.
    edited_routes: usize,
    /// Routes whose file would have sent a later key to a wrong host, so that `diff` had to warn.
    outdated_routes: usize,
    /// Steps that were compared with those of a provider with an unrelated credential.
    compared_steps: usize,
    remedies: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_teams_files_and_commands_keep_each_value_with_its_server() {
    let seeds = Vec::from_iter(seeds(6));
    let mut tally = Tally::default();
    let mut faults = Faults::default();
    for batch in seeds.chunks(SEQUENCES_PER_SITE) {
        let site = Site::start(program()).await;
        for seed in batch {
            if let Err(fault) = run_seed(&site, *seed, &mut tally).await {
                faults.add(*seed, &fault);
            }
        }
    }

    let total = seeds.len();
    eprintln!("{} of {total} teams failed; {tally:?}", faults.count());
    faults.assert_none();

    let counts = [
        tally.bundles.pairs,
        tally.arrivals,
        tally.restored_files,
        tally.old_vendor_urls,
        tally.handovers,
        tally.removed_servers,
        tally.exports,
        tally.trial_routes,
        tally.compared_steps,
        tally.remedies,
    ];
    assert!(total < 6 || !counts.contains(&0), "too little was judged");
}

/// Runs one sequence. Every third one runs again with an unrelated credential.
async fn run_seed(site: &Site, seed: u64, tally: &mut Tally) -> Result<(), String> {
    let mut results = Vec::new();
    for has_unrelated in [false, true] {
        if has_unrelated && !seed.is_multiple_of(3) {
            return Ok(());
        }
        let mut team = Team::new(site, seed, has_unrelated, tally);
        let outcome = catch_panic(Box::pin(team.run(&mut results))).await;
        outcome.map_err(|fault| format!("{fault}\n{}", team.shell.history()))?;
    }
    Ok(())
}

/// A value, its host, and whether a route takes it there.
type Pairs = BTreeSet<(String, String, bool)>;

/// The subscription key, as the team remembers it.
#[derive(Clone)]
struct Subscription {
    value: String,
    /// Whether its route has no URL, so that it goes wherever `base_url` leads.
    follows_base_url: bool,
}

struct Team<'s> {
    shell: Shell<'s>,
    site: &'s Site,
    tally: &'s mut Tally,
    dice: Dice,
    kind: Kind,
    validity: Validity,
    has_unrelated: bool,
    watch: Option<Watch>,
    /// The pairs after the last change.
    pairs: Vec<Pair>,

    /// The server for which the present key was issued.
    owner: &'static str,
    source: Source,
    subscription: Option<Subscription>,
    /// The routes, each with its declaration if a file has set it last.
    routes: BTreeMap<&'static str, Option<serde_json::Value>>,
    /// Whether the main route was set for the present key.
    is_main_route_current: bool,
    /// Whether the team has ever given the setting `server.KEY`.
    has_named_server: bool,
    files: Vec<Setup>,
}

impl<'s> Team<'s> {
    fn new(site: &'s Site, seed: u64, has_unrelated: bool, tally: &'s mut Tally) -> Self {
        let mut dice = Dice(seed);
        let suffix = if has_unrelated { "-unrelated" } else { "" };
        Self {
            shell: site.shell_in(format!("seed-{seed}{suffix}")),
            site,
            tally,
            kind: dice.pick([Kind::OpenAi, Kind::OpenAi, Kind::Anthropic, Kind::Company]),
            validity: dice.pick([Validity::Own, Validity::BothGateways]),
            dice,
            has_unrelated,
            watch: None,
            pairs: Vec::new(),
            owner: "",
            source: Source::Static(String::new()),
            subscription: None,
            routes: BTreeMap::new(),
            is_main_route_current: false,
            has_named_server: false,
            files: Vec::new(),
        }
    }

    /// Runs the steps. `results` gets the pairs after each, or has those to compare with.
    async fn run(&mut self, results: &mut Vec<Pairs>) -> Result<(), String> {
        self.create().await?;
        for step in 0..=STEPS {
            match self.dice.below(24) {
                _ if step == STEPS => {
                    self.leave_vendor_by_route().await?;
                    self.add_and_remove_key().await?;
                    self.apply_file_with_failing_command().await?;
                }
                0..=2 => self.apply_new_file().await?,
                3..=5 => self.apply_earlier_file().await?,
                6..=10 => self.move_by_command().await?,
                11 => self.rotate().await?,
                12 => self.set_route().await?,
                13..=15 => self.try_route().await?,
                16 => self.delete_route().await?,
                17 => self.apply_only_routes().await?,
                18 | 19 => self.follow_remedy().await?,
                20 | 21 => self.fall_back_and_return().await?,
                _ => self.export().await?,
            }

            let pairs = related(&self.pairs);
            if !self.has_unrelated {
                results.push(pairs);
                continue;
            }
            self.tally.compared_steps += 1;
            expect_same("an unrelated credential", &results[step], &pairs)?;
        }
        self.use_outdated_routes().await?;
        self.hand_over_and_prune().await
    }

    /// Judges each version of the bundle since the last call.
    async fn judge(&mut self) -> Result<(), String> {
        if self.watch.is_none() {
            self.shell.create_sandbox().await;
            self.watch = Some(Watch::start(&self.shell, self.validity).await);
        }
        let watch = self.watch.as_mut().unwrap();
        self.pairs = watch.judge(&mut self.tally.bundles).await?;
        Ok(())
    }

    /// Judges the `outcome` of a change that has named all that it needs.
    async fn judge_complete(&mut self, outcome: Result<(), String>) -> Result<(), String> {
        self.tally.complete_changes += 1;
        if let Err(error) = outcome {
            self.tally.refused_complete_changes += 1;
            return Err(format!("a complete change is refused: {error}"));
        }
        self.judge().await
    }

    /// Whether a change was refused because it leaves the server of its new value open.
    fn is_asked_for_server(&mut self, outcome: &Result<(), String>) -> bool {
        let is_asked = (outcome.as_ref()).is_err_and(|e| e.contains("server of the new value"));
        self.tally.named_servers += usize::from(is_asked);
        is_asked
    }

    async fn run_complete(&mut self, line: &str) -> Result<(), String> {
        let outcome = self.shell.run(line);
        self.judge_complete(outcome).await
    }

    /// A key that is withheld everywhere would pass all other checks. With `route`, that route has
    /// to take the value to the server of `owner`.
    fn expect_arrival(
        &mut self,
        value: &str,
        owner: &str,
        route: Option<&str>,
    ) -> Result<(), String> {
        self.tally.arrivals += 1;
        let mut own = self.pairs.iter().filter(|pair| pair.value == value);
        let has_arrived = own.any(|pair| {
            route.is_none_or(|name| {
                pair.route.as_deref() == Some(name) && watch::owner_of_host(&pair.host) == owner
            })
        });
        if has_arrived {
            Ok(())
        } else {
            Err(format!("{value} does not reach {owner}"))
        }
    }

    fn new_value(&mut self, owner: &str) -> String {
        format!("key-of-{owner}-{}", self.dice.below(1_000_000))
    }
}

/// The pairs of all values but the unrelated one.
fn related(pairs: &[Pair]) -> Pairs {
    let own = pairs.iter().filter(|pair| pair.value != UNRELATED_VALUE);
    own.map(|pair| (pair.value.clone(), pair.host.clone(), pair.route.is_some()))
        .collect()
}

fn expect_same(cause: &str, old: &Pairs, new: &Pairs) -> Result<(), String> {
    if old == new {
        return Ok(());
    }
    let added = Vec::from_iter(new.difference(old));
    let removed = Vec::from_iter(old.difference(new));
    Err(format!("{cause} adds {added:?}, and removes {removed:?}"))
}

//! Compares the report of `apply` with the bundles before and after the run.

use std::collections::BTreeSet;

use super::Team;

impl Team<'_> {
    /// The routes that have an address, and a value for each of their credentials.
    pub(super) fn working_routes(&self) -> BTreeSet<String> {
        let watch = self.watch.iter();
        watch.flat_map(|watch| watch.working_routes()).collect()
    }

    /// Checks the output of the last command. `routes_before` worked before it, and still exist.
    pub(super) fn check_report(&mut self, routes_before: &BTreeSet<String>) -> Result<(), String> {
        let stopped = routes_before - &self.working_routes();
        let lines = self.shell.warnings.lines();
        let mut announced = Vec::from_iter(lines.filter_map(|line| {
            let (start, _) = line.split_once(" stops working")?;
            start.rsplit(' ').next()
        }));
        announced.sort_unstable();
        self.tally.stopped_routes += stopped.len();
        if !announced.iter().eq(&stopped) {
            return Err(format!(
                "{stopped:?} stop, but the report has {announced:?}"
            ));
        }

        let mut keys = BTreeSet::new();
        for line in self.shell.report.lines() {
            let Some((key, effect)) = line.trim().split_once(" of provider llm ") else {
                continue;
            };
            if !keys.insert(key) {
                return Err(format!("the report has two effects on {key}"));
            }
            let mut pairs = self.pairs.iter().filter(|pair| pair.key == key);
            if let Some(kept) = pairs.find(|pair| lost_hosts(effect).any(|host| host == pair.host))
            {
                return Err(format!(
                    "{key} still reaches {}, unlike in `{line}`",
                    kept.host
                ));
            }
        }
        Ok(())
    }
}

fn lost_hosts(effect: &str) -> impl Iterator<Item = &str> {
    let moved = effect.strip_prefix("moves from ");
    let list = moved.and_then(|rest| rest.split(" to ").next());
    let list = list.or(effect.strip_prefix("is no longer sent to "));
    let addresses = list.into_iter().flat_map(|list| list.split(", "));
    addresses.filter_map(|address| address.split(':').next())
}

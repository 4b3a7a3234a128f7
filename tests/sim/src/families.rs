//! Families: sandboxes with narrowed tokens, whose credentials share the grant of their parent.

use evermint_core::attachment::{Attachment, NarrowBy, Narrowed, Narrowing, SCOPE};
use evermint_core::command::{Command, SetAttachment};
use evermint_core::credential::{Credential, Phase, TicketEnd};
use evermint_core::state::State;
use evermint_core::version::LEVEL_3;

use crate::config::{Config, Fault};
use crate::hardware::Time;
use crate::issuer::Fate;
use crate::rng::SeededRng;
use crate::world::World;

/// The number of different narrowings. It is small, so that sandboxes often share one.
const NARROWINGS: usize = 3;

impl Config {
    /// The narrowings of a run: in most runs at level 3, some at the start and more later.
    pub(crate) fn plan_narrowings(&self, d: &mut SeededRng) -> Vec<(Time, Fault)> {
        if self.level < LEVEL_3 || d.chance(300) {
            return Vec::new();
        }
        let count = d.range(2, 14);
        let plan = |n: u64| {
            let latest = if n < 4 { 4_000 } else { self.duration - 1_000 };
            let fault = Fault::Narrow {
                sandbox: d.below(self.sandboxes),
                credential: d.below(self.credentials.len()),
                scope: d.below(NARROWINGS),
            };
            (d.range(2_000, latest), fault)
        };
        (0..count).map(plan).collect()
    }
}

impl World {
    /// An operator narrows a provider of a sandbox, which may end another narrowing.
    pub(crate) fn narrow(&mut self, sandbox: usize, index: usize, scope: usize) {
        let narrowing = Narrowing {
            strategy: self.config.credentials[index].strategy,
            by: NarrowBy::Grant,
            values: [(SCOPE.to_owned(), format!("s{scope}"))].into(),
        };
        let key = self.ids[index].key.clone();
        let command = Command::SetAttachment(Box::new(SetAttachment {
            sandbox: self.readers[sandbox % self.readers.len()].sandbox,
            provider: self.ids[index].provider,
            attachment: Attachment {
                narrowed: Some(Narrowed { key, narrowing }),
                ..Attachment::default()
            },
            expected_version: None,
        }));
        self.perform(vec![command], 1);
    }

    /// G3 and G17 when a parent's ticket is committed: the token goes to the derived credential, and to
    /// no other.
    pub(crate) fn check_lent(&mut self, was: &Credential, is: &Credential, after: &State) {
        let Some(ticket) = was.open_ticket().filter(|t| t.derived.is_some()) else {
            return;
        };
        let settled = is.settled.as_ref().filter(|s| s.ticket == ticket.id);
        if !settled.is_some_and(|s| matches!(s.end, TicketEnd::Committed(_))) {
            return;
        }
        self.issuer.mark(ticket.id, Fate::Committed);
        if matches!(was.phase, Phase::InDoubt(_)) {
            self.coverage
                .note("parents' tickets that were committed late");
        }
        let given = self.issuer.tokens.get(&ticket.id);
        let given = given.map(|number| format!("at-{number}").into_bytes());
        let has_it = |c: &&std::sync::Arc<Credential>| {
            let mut outputs = c.value.iter().flat_map(|v| v.outputs.values());
            outputs.any(|sealed| Some(&sealed.ciphertext) == given.as_ref())
        };
        let subject = ticket.subject(&was.id);
        match after.credentials.values().find(has_it) {
            Some(holder) if holder.id == subject => {
                self.coverage.note("mints under a parent's ticket")
            }
            Some(holder) => self.broken("G17", format!("{} has the token of {subject}", holder.id)),
            None if after.credentials.contains_key(&subject) => {
                self.coverage.note("narrowed tokens that were withheld");
            }
            None => self
                .coverage
                .note("narrowings that ended during their mint"),
        }
    }
}

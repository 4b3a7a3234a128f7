//! Stops a replica whose cluster was replaced by a restored or recovered one, and a restored
//! replica whose predecessor was never lost. Both hold the same refresh tokens, so only one may run.
//!
//! In each survey, a replica asks its peers for their *standing*. A *rival* is a peer that has the
//! key-encryption key, but belongs to another cluster. Both sides apply the same rule, so only one
//! of them stops. A replica believes only the addresses that it calls itself, so a copy on another
//! host, such as that of a drill, stops nobody.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::apply::is_restarted;
use evermint_core::time::{MonoMs, millis};
use evermint_proto::replica::v1::Standing;
use evermint_runtime::lock;

use crate::error::Error;
use crate::storage::disk::DataDir;
use crate::storage::durable::write_file;
use crate::storage::format::STOPPED;
use crate::storage::identity::Member;
use crate::storage::log::LogReader;
use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// A replica has a leader if one has confirmed its state within this time.
pub(crate) const RECENT_CONTACT: Duration = Duration::from_secs(3);

/// A shorter time without a leader, as in an election, does not count as the loss of the majority.
const INTERRUPTION_MAX: Duration = Duration::from_secs(30);

/// The standing of this replica's cluster.
pub(crate) struct Succession {
    me: Member,
    views: Arc<Views>,
    log: LogReader,
    clock: SharedClock,
    mark: PathBuf,
    /// For how long the cluster had had a majority when it was last seen, and when that was.
    majority: Mutex<Option<(Duration, MonoMs)>>,
}

impl Succession {
    pub(crate) fn new(me: Member, dir: &Path, disk: &DataDir, clock: SharedClock) -> Self {
        Self {
            me,
            views: disk.machine.views.clone(),
            log: disk.log.reader.clone(),
            clock,
            mark: dir.join(STOPPED),
            majority: Mutex::default(),
        }
    }

    /// Records that the cluster has a majority now, and has had one for at least `duration`.
    pub(crate) fn note_majority(&self, duration: Duration) {
        let now = self.clock.boot();
        let mut majority = lock(&self.majority);
        let known = majority.filter(|(_, last)| now.since(*last) <= INTERRUPTION_MAX);
        let length = known.map_or(Duration::ZERO, |(length, last)| length + now.since(last));
        *majority = Some((length.max(duration), now));
    }

    /// `None` while this replica has no state to speak for.
    pub(crate) fn standing(&self) -> Option<Standing> {
        let state = self.views.state();
        let members_since = state.replicas.values().map(|r| r.joined_at).min()?;
        let now = self.clock.boot();
        let majority = lock(&self.majority).map(|(length, last)| (length, now.since(last)));
        let majority = majority.filter(|(_, silence)| *silence <= INTERRUPTION_MAX);

        Some(Standing {
            cluster: self.me.cluster.0.to_be_bytes().to_vec().into(),
            members_since_ms: members_since.0,
            is_restored: is_restarted(&state),
            has_led: self.log.last().is_some_and(|id| id.index > 0),
            has_leader: majority.is_some_and(|(_, silence)| silence <= RECENT_CONTACT),
            majority_for_ms: majority.map_or(0, |(length, silence)| millis(length + silence)),
            alone_for_ms: (state.replicas.len() == 1)
                .then(|| millis(self.clock.wall().since(members_since))),
        })
    }

    /// Compares this cluster with the `peers` of a survey, each with its address.
    ///
    /// # Errors
    /// [`Error::Superseded`] if this replica has to stop. It then does not start again, not even
    /// while the other cluster is unreachable.
    pub(crate) fn check(&self, peers: &[(String, Standing)]) -> Result<(), Error> {
        let is_own = |peer: &Standing| peer.cluster[..] == self.me.cluster.0.to_be_bytes();
        for (_, peer) in peers.iter().filter(|(_, p)| is_own(p) && p.has_leader) {
            self.note_majority(Duration::from_millis(peer.majority_for_ms));
        }

        let Some(own) = self.standing() else {
            return Ok(());
        };
        for (address, rival) in peers.iter().filter(|(_, peer)| !is_own(peer)) {
            let cause = if is_replaced(&own, rival) {
                format!("a restored or recovered cluster at {address} has replaced this replica's")
            } else if is_needless(&own, rival) {
                format!(
                    "this replica was restored, but the earlier cluster at {address} is running"
                )
            } else {
                continue;
            };

            if let Err(error) = write_file(&self.mark, cause.as_bytes()) {
                tracing::error!(%error, "cannot record that this replica must not start again");
            }
            let mark = self.mark.clone();
            return Err(Error::Superseded { cause, mark });
        }
        Ok(())
    }
}

/// Refuses a data directory that [`Succession::check`] has stopped.
pub(crate) fn refuse_stopped(dir: &Path) -> Result<(), Error> {
    let mark = dir.join(STOPPED);
    if !mark.exists() {
        return Ok(());
    }
    let cause = std::fs::read_to_string(&mark).unwrap_or_default();
    Err(Error::Superseded { cause, mark })
}

/// Whether `new` was restored after the replicas of `old` had joined.
fn follows(new: &Standing, old: &Standing) -> bool {
    new.is_restored && new.members_since_ms > old.members_since_ms
}

/// Whether `old` has had a majority ever since `new` was restored on one host.
fn was_never_lost(old: &Standing, new: &Standing) -> bool {
    new.alone_for_ms
        .is_some_and(|age| old.majority_for_ms >= age)
}

/// Whether `old` has to stop for `new`.
fn is_replaced(old: &Standing, new: &Standing) -> bool {
    follows(new, old) && new.has_led && !was_never_lost(old, new)
}

/// Whether `new` has to stop for `old`. One that has never led has nothing to lose.
fn is_needless(new: &Standing, old: &Standing) -> bool {
    follows(new, old) && old.has_leader && (!new.has_led || was_never_lost(old, new))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A cluster of three from long ago, with a majority for `seconds` or without any.
    fn production(seconds: Option<u64>) -> Standing {
        Standing {
            members_since_ms: 1,
            has_led: true,
            has_leader: seconds.is_some(),
            majority_for_ms: seconds.unwrap_or(0) * 1_000,
            ..Standing::default()
        }
    }

    /// A running replica that was restored `seconds` ago.
    fn restored(seconds: u64) -> Standing {
        Standing {
            members_since_ms: 1_000_000 - seconds * 1_000,
            is_restored: true,
            alone_for_ms: Some(seconds * 1_000),
            ..production(Some(seconds - 1))
        }
    }

    #[test]
    fn at_most_one_of_two_clusters_stops() {
        let unstarted = Standing {
            has_led: false,
            has_leader: false,
            majority_for_ms: 0,
            ..restored(100)
        };
        let grown = Standing {
            alone_for_ms: None,
            ..restored(100)
        };
        let electing = Standing {
            has_leader: false,
            ..production(Some(900))
        };
        let founded_later = Standing {
            members_since_ms: 2_000_000,
            ..production(Some(5))
        };
        let lost_recovery = Standing {
            has_leader: false,
            majority_for_ms: 0,
            ..restored(200)
        };

        for (case, first, second, expected) in [
            (
                "lost hosts boot",
                production(None),
                restored(100),
                (true, false),
            ),
            (
                "they have elected a leader",
                production(Some(5)),
                restored(100),
                (true, false),
            ),
            (
                "a mistaken restore starts",
                production(Some(5)),
                unstarted.clone(),
                (false, true),
            ),
            (
                "a survivor has no majority",
                production(None),
                unstarted,
                (false, false),
            ),
            (
                "it began in a partition",
                production(Some(900)),
                restored(100),
                (false, true),
            ),
            (
                "and meets an election",
                electing,
                restored(100),
                (false, false),
            ),
            (
                "the new cluster has grown",
                production(Some(900)),
                grown,
                (true, false),
            ),
            (
                "two recoveries run",
                restored(200),
                restored(100),
                (false, true),
            ),
            (
                "the first was lost too",
                lost_recovery,
                restored(100),
                (true, false),
            ),
            (
                "an old restore boots",
                founded_later,
                restored(100),
                (false, false),
            ),
        ] {
            let stops = |own, rival| is_replaced(own, rival) || is_needless(own, rival);
            assert_eq!(
                (stops(&first, &second), stops(&second, &first)),
                expected,
                "{case}"
            );
        }
    }
}

//! Keeps the newest bundle that any replica has sent, and tracks how old it is.
//!
//! A client can move to a replica that lags behind, and must not go back to older or revoked
//! tokens. So it rejects a bundle whose generation is lower than one it has seen. A bundle's
//! *revision* identifies its content, so that unchanged content is not sent or installed again.
//!
//! Each update also carries the time on the cluster's clock, against which tokens expire.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::bundle::{OlderBundle, SeenGeneration};
use evermint_core::id::Position;
use evermint_core::time::UnixMs;
use evermint_proto::v1;

use crate::bundle::content::{BundleContent, Enforcement};
use crate::bundle::server_clock::{Arrival, Reading, ServerClock};

/// A bundle, or a heartbeat about the bundle that the client already has.
#[derive(Debug)]
pub(crate) struct ReceivedUpdate {
    /// `None` for a heartbeat.
    pub(crate) content: Option<BundleContent>,
    pub(crate) generation: Position,
    /// The cluster time at which the replica sent the update.
    pub(crate) server_time: UnixMs,
    /// How long ago that replica last knew that its state was current.
    pub(crate) staleness: Duration,
    /// Whether that replica is out of contact with the leader.
    pub(crate) lacks_leader: bool,
}

/// No election explains more staleness than this, so such a replica counts as one without a leader.
const CUT_OFF_STALENESS_MS: u64 = 3_000;

/// Reasons to reject an update and ask another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejectedUpdate {
    /// A replica must not show an older bundle than one that the client has seen (guarantee G6).
    #[error(transparent)]
    Older(#[from] OlderBundle),
    /// The server time in this response is useless: with the worst-case travel time, values would
    /// expire hours early.
    #[error("the machine was suspended while it waited for the response")]
    Suspended,
    /// A replica that is cut off cannot know that the sandbox was deleted or its token revoked.
    #[error("the replica has no leader, and another one has refused the sandbox")]
    AccessEnded,
    /// A heartbeat without a bundle before it.
    #[error("the response has no bundle")]
    NoBundle,
}

/// The newest bundle that any replica has sent.
#[derive(Debug, Default)]
pub(crate) struct NewestBundle {
    /// The highest generation seen; survives the deletion of the sandbox.
    newest_generation: SeenGeneration,
    held: Option<CachedBundle>,
}

/// A bundle and its times.
#[derive(Clone, Debug)]
pub(crate) struct CachedBundle {
    pub(crate) content: Arc<BundleContent>,
    pub(crate) generation: Position,
    /// The estimate of the cluster clock.
    pub(crate) clock: ServerClock,
    /// The cluster time in the last update.
    pub(crate) server_time: UnixMs,
    /// The content was the newest at this time of the cluster clock.
    pub(crate) fresh_as_of: UnixMs,
}

impl NewestBundle {
    /// The `min_generation` of the next request.
    pub(crate) fn newest_generation(&self) -> Position {
        self.newest_generation.newest().unwrap_or_default()
    }

    /// The `known_revision` of the next request.
    pub(crate) fn revision(&self) -> &str {
        self.held().map_or("", |h| &h.content.bundle.revision)
    }

    pub(crate) fn held(&self) -> Option<&CachedBundle> {
        self.held.as_ref()
    }

    /// Stores an update, or rejects it and changes nothing.
    pub(crate) fn update(
        &mut self,
        update: ReceivedUpdate,
        arrival: Arrival,
    ) -> Result<(), RejectedUpdate> {
        if arrival.was_suspended() {
            return Err(RejectedUpdate::Suspended);
        }
        let mut newest_generation = self.newest_generation;
        newest_generation.accept(update.generation)?;
        let before = self.held.as_ref();
        let reading = Reading {
            time: update.server_time,
            staleness: update.staleness,
            arrival,
        };
        // A bundle with the revision that is cached has the same content.
        let new = update
            .content
            .filter(|c| before.is_none_or(|h| h.content.bundle.revision != c.bundle.revision));
        let content = match (new, before) {
            (Some(content), _) => Arc::new(content),
            (None, Some(held)) => Arc::clone(&held.content),
            (None, None) => return Err(RejectedUpdate::NoBundle),
        };
        // After a contradiction, all times start again from this update.
        let before = before.filter(|held| !held.clock.is_ahead_of(reading, held.server_time));
        let clock = ServerClock::after(before.map(|held| held.clock), reading);
        let fresh_as_of = update.server_time.minus(update.staleness);
        self.held = Some(CachedBundle {
            content,
            generation: update.generation,
            clock,
            server_time: update.server_time,
            fresh_as_of: before.map_or(fresh_as_of, |h| h.fresh_as_of.max(fresh_as_of)),
        });
        self.newest_generation = newest_generation;
        Ok(())
    }

    /// Removes the bundle, and returns whether there was one.
    pub(crate) fn clear(&mut self) -> bool {
        self.held.take().is_some()
    }
}

impl ReceivedUpdate {
    /// Whether the replica's state is older than an election can explain.
    pub(crate) fn is_outdated(&self) -> bool {
        self.staleness > Duration::from_millis(CUT_OFF_STALENESS_MS)
    }

    /// `None` if the response contains no bundle.
    pub(crate) fn answer(answer: v1::GetBundleResponse, enforcement: Enforcement) -> Option<Self> {
        let bundle = answer.bundle?;
        Some(Self {
            generation: Position(bundle.generation),
            content: Some(BundleContent::new(bundle, enforcement)),
            server_time: UnixMs(answer.server_time_ms),
            staleness: Duration::from_millis(answer.staleness_ms),
            lacks_leader: answer.no_leader || answer.staleness_ms > CUT_OFF_STALENESS_MS,
        })
    }

    /// Converts a message of a stream, which is a heartbeat if it has no bundle.
    pub(crate) fn message(message: v1::WatchBundleResponse, enforcement: Enforcement) -> Self {
        let of_bundle = message.bundle.as_ref().map(|b| b.generation);
        Self {
            generation: Position(of_bundle.unwrap_or(message.generation)),
            content: message.bundle.map(|b| BundleContent::new(b, enforcement)),
            server_time: UnixMs(message.server_time_ms),
            staleness: Duration::from_millis(message.staleness_ms),
            lacks_leader: message.no_leader || message.staleness_ms > CUT_OFF_STALENESS_MS,
        }
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::time::MonoMs;

    use super::*;

    const START: u64 = 1_800_000_000_000;

    fn bundle(generation: u64, revision: &str) -> ReceivedUpdate {
        ReceivedUpdate {
            content: Some(BundleContent::from(v1::Bundle {
                revision: revision.to_owned(),
                ..v1::Bundle::default()
            })),
            ..heartbeat(generation)
        }
    }

    fn heartbeat(generation: u64) -> ReceivedUpdate {
        ReceivedUpdate {
            content: None,
            generation: Position(generation),
            server_time: UnixMs(START),
            staleness: Duration::ZERO,
            lacks_leader: false,
        }
    }

    fn at(ms: u64) -> Arrival {
        Arrival::Answer {
            sent: MonoMs(ms),
            received: MonoMs(ms),
        }
    }

    const OLDER: Result<(), RejectedUpdate> = Err(RejectedUpdate::Older(OlderBundle {
        given: Position(6),
        seen: Position(7),
    }));

    #[test]
    fn a_bundle_is_taken_confirmed_or_refused() {
        for (what, update, expected, revision) in [
            ("a newer one", bundle(8, "b"), Ok(()), "b"),
            ("an equal one", bundle(7, "a"), Ok(()), "a"),
            (
                "one that lost an expired value",
                bundle(7, "b"),
                Ok(()),
                "b",
            ),
            (
                "a newer one of the same content",
                bundle(9, "a"),
                Ok(()),
                "a",
            ),
            ("an older one", bundle(6, "b"), OLDER, "a"),
            ("a heartbeat", heartbeat(7), Ok(()), "a"),
            (
                "a heartbeat that the revision still stands",
                heartbeat(9),
                Ok(()),
                "a",
            ),
            ("an older heartbeat", heartbeat(6), OLDER, "a"),
        ] {
            let mut cache = NewestBundle::default();
            cache.update(bundle(7, "a"), at(0)).unwrap();
            let before = Arc::clone(&cache.held().unwrap().content);
            let generation = update.generation;
            assert_eq!(cache.update(update, at(10)), expected, "{what}");
            let is_kept = Arc::ptr_eq(&before, &cache.held().unwrap().content);
            assert_eq!(is_kept, revision == "a", "{what}");
            assert_eq!(cache.revision(), revision, "{what}");
            let newest_generation = if expected.is_ok() {
                generation
            } else {
                Position(7)
            };
            assert_eq!(cache.newest_generation(), newest_generation, "{what}");
            assert_eq!(
                cache.held().unwrap().generation,
                newest_generation,
                "{what}"
            );
        }
    }

    #[test]
    fn a_heartbeat_about_nothing_is_refused() {
        let mut cache = NewestBundle::default();
        assert_eq!(
            cache.update(heartbeat(7), at(0)),
            Err(RejectedUpdate::NoBundle)
        );
        assert_eq!(cache.newest_generation(), Position(0));
    }

    #[test]
    fn an_answer_that_outlasted_a_sleep_is_asked_for_again() {
        let mut cache = NewestBundle::default();
        for (received, expected) in [
            (7_200_000, Err(RejectedUpdate::Suspended)),
            (60_001, Err(RejectedUpdate::Suspended)),
            (60_000, Ok(())),
        ] {
            let arrival = Arrival::Answer {
                sent: MonoMs(0),
                received: MonoMs(received),
            };
            assert_eq!(
                cache.update(bundle(7, "a"), arrival),
                expected,
                "{received}"
            );
            assert_eq!(cache.held().is_some(), expected.is_ok());
        }
    }

    #[test]
    fn a_refused_bundle_does_not_freshen_the_one_that_is_held() {
        let mut cache = NewestBundle::default();
        cache.update(bundle(7, "a"), at(0)).unwrap();
        let before = cache.held().unwrap().clone();
        let mut older = bundle(6, "b");
        older.server_time = UnixMs(START + 60_000);
        assert_eq!(cache.update(older, at(60_000)), OLDER);
        let held = cache.held().unwrap();
        assert_eq!(
            (held.clock, held.fresh_as_of),
            (before.clock, before.fresh_as_of)
        );
    }

    #[test]
    fn freshness_counts_from_the_newest_contact_with_a_leader() {
        let mut cache = NewestBundle::default();
        for (server_time, staleness, fresh_as_of) in [
            (START + 1_000, 400, START + 600),
            (START + 2_000, 5_000, START + 600),
            (START + 3_000, 0, START + 3_000),
        ] {
            let update = ReceivedUpdate {
                server_time: UnixMs(server_time),
                staleness: Duration::from_millis(staleness),
                ..bundle(7, "a")
            };
            cache.update(update, at(0)).unwrap();
            assert_eq!(cache.held().unwrap().fresh_as_of, UnixMs(fresh_as_of));
        }
    }

    #[test]
    fn a_time_from_a_replica_that_was_ahead_is_replaced_only_by_one_in_contact_with_the_leader() {
        const DAY: u64 = 86_400_000;
        let message = Arrival::Message {
            received: MonoMs(0),
        };

        for (arrival, staleness_s, is_replaced) in
            [(at(0), 0, true), (message, 0, true), (at(0), 60, false)]
        {
            let mut cache = NewestBundle::default();
            let ahead = ReceivedUpdate {
                server_time: UnixMs(START + DAY),
                ..bundle(7, "a")
            };
            cache.update(ahead, at(0)).unwrap();

            let correct = ReceivedUpdate {
                staleness: Duration::from_secs(staleness_s),
                ..bundle(7, "a")
            };
            cache.update(correct, arrival).unwrap();

            let estimate = cache.held().unwrap().clock.at(MonoMs(0));
            assert_eq!(estimate < UnixMs(START + DAY), is_replaced, "{arrival:?}");
        }
    }

    #[test]
    fn the_seen_generation_survives_a_deletion() {
        let mut cache = NewestBundle::default();
        assert!(!cache.clear());
        cache.update(bundle(7, "a"), at(0)).unwrap();
        assert!(cache.clear());
        assert!(cache.held().is_none());
        assert_eq!(
            (cache.newest_generation(), cache.revision()),
            (Position(7), "")
        );
        assert_eq!(cache.update(bundle(6, "a"), at(0)), OLDER);
        assert_eq!(cache.update(bundle(8, "a"), at(0)), Ok(()));
    }
}

//! Checks guarantee G7: a sandbox is not served a token that has expired, or whose provider was
//! deleted or detached from it.
//!
//! Expiry is judged by the harness's clock, against both the issuer's records and the expiry that
//! the replica reported. Replicas use the cluster's own clock, which may be wrong during a clock
//! fault and for [`CLOCK_RECOVERY`] after it, so those times are exempt.
//!
//! A replica may lag behind the leader, by the *staleness* that it reports. So a deletion has to be
//! visible in a read only if it was acknowledged before the time of the request minus that
//! staleness.

use std::collections::BTreeMap;

use super::Violation;
use super::seen::{Seen, ms};
use crate::history::{Call, Event, Nanos, Place, ReadMode};

/// How long after its expiry a value may still be served: time for the response, and clocks with a
/// precision of a millisecond.
const LATE_MAX: Nanos = ms(1_000);

/// How long the cluster clock may still be wrong after a wall clock was corrected.
const CLOCK_RECOVERY: Nanos = ms(10_000);

/// Precision of the staleness that a replica reports.
const STALENESS_ERROR: Nanos = ms(500);

const SLOW_LINK: &str = "limit the rate of a replica";

pub(super) fn check(seen: &Seen<'_>) -> Vec<Violation> {
    let ends = ends(seen);
    let taken = removal_times(seen);
    let mut violations = Vec::new();
    for line in seen.lines {
        let Event::Read {
            sandbox,
            reader,
            way,
            asked,
            replica,
            staleness_ms,
            content: Some(content),
            ..
        } = &line.event
        else {
            continue;
        };
        let asked = &match (way, replica) {
            (ReadMode::Watching, Some(replica)) => earliest_sending(seen, *replica, *asked),
            _ => *asked,
        };

        // If the replica reported no staleness, assume the allowed maximum.
        let staleness = ms(staleness_ms.unwrap_or(seen.run.max_staleness_ms));
        let known = asked.saturating_sub(staleness + STALENESS_ERROR);
        let mut broken = |what: String| {
            violations.push(Violation {
                promise: "G7",
                at: line.at,
                what: format!("{sandbox}, {reader}, from replica {replica:?}: {what}"),
            });
        };
        for served in seen.content(*content) {
            let Some(token) = &served.token else {
                continue;
            };
            let whose = format!(
                "{} {} generation {}",
                served.provider, served.key, served.generation
            );
            if let Some(end) = ends.get(token.as_str())
                && *asked > end + LATE_MAX
                && !clocks_are_moved(seen, *asked)
            {
                let late = (asked - end) / ms(1);
                broken(format!("{whose} was served {late} ms after its expiry"));
            }
            let asked_ms = line.unix_ms.saturating_sub((line.at - asked) / ms(1));
            if let Some(own) = served.expires_at_ms
                && asked_ms > own + LATE_MAX / ms(1)
                && !clocks_are_moved(seen, *asked)
            {
                let late = asked_ms - own;
                broken(format!(
                    "{whose} was served {late} ms after its reported expiry"
                ));
            }

            // The keys of `taken_away`: deleted for all sandboxes, or detached from this one.
            let places = [
                (None, served.provider.as_str()),
                (Some(sandbox.as_str()), &served.provider),
            ];
            for place in places {
                if taken.get(&place).is_some_and(|at| known > *at) {
                    broken(format!("{whose} was served after it was revoked"));
                }
            }
        }
    }
    violations
}

/// The earliest time at which a replica can have sent a message on a stream. That is the arrival of
/// the `previous` one, except on a slow link, where several messages queue up.
fn earliest_sending(seen: &Seen<'_>, replica: Place, previous: Nanos) -> Nanos {
    let slow_link = seen.faults.iter().find(|fault| {
        fault.name == SLOW_LINK
            && fault.replicas.contains(&replica)
            && fault.touches(previous.saturating_sub(LATE_MAX), previous)
    });
    slow_link.map_or(previous, |fault| fault.begins)
}

/// Returns the expiry of each token by the issuer's records.
fn ends<'a>(seen: &Seen<'a>) -> BTreeMap<&'a str, Nanos> {
    let requests = seen.requests.values().flatten();
    let ends = requests.filter_map(|request| {
        let token = request.record.access.as_deref()?;
        Some((token, request.served? + ms(seen.run.access_ttl_ms)))
    });
    ends.collect()
}

fn clocks_are_moved(seen: &Seen<'_>, at: Nanos) -> bool {
    seen.has_clock_fault(at.saturating_sub(CLOCK_RECOVERY), at)
}

/// Returns when a provider was certainly deleted (for all sandboxes) or detached (from one), if it
/// never came back.
fn removal_times<'a>(seen: &Seen<'a>) -> BTreeMap<(Option<&'a str>, &'a str), Nanos> {
    let mut gone = BTreeMap::new();
    for made in seen.calls.iter().filter(|made| made.may_count()) {
        match made.what {
            Call::DeleteProvider { provider } => {
                if let Some(at) = made.acknowledged() {
                    gone.insert((None, provider.as_str()), at);
                }
            }
            Call::Detach { sandbox, provider } => {
                if let Some(at) = made.acknowledged() {
                    gone.insert((Some(sandbox.as_str()), provider.as_str()), at);
                }
            }
            _ => {}
        }
    }
    // An attachment that may have happened later makes the result unknown.
    for made in seen.calls.iter().filter(|made| made.may_count()) {
        if let Call::Attach { sandbox, provider } | Call::Narrow { sandbox, provider } = made.what {
            let place = (Some(sandbox.as_str()), provider.as_str());
            let after = |detached: &Nanos| made.acknowledged().is_none_or(|at| at > *detached);
            if gone.get(&place).is_some_and(after) {
                gone.remove(&place);
            }
        }
    }
    gone
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, served};
    use super::*;

    fn good() -> HistoryBuilder {
        HistoryBuilder::begin()
            .mint((100, 110), "c", ("r0", "r1"))
            .read("a", (200, 201), 0, (0, 1), 0, vec![token()])
            .read("a", (45_900, 45_901), 0, (1, 1), 0, vec![token()])
    }

    fn token() -> crate::history::Served {
        served("p", 1, "access-r1")
    }

    fn detach() -> Call {
        Call::Detach {
            sandbox: "s".to_owned(),
            provider: "p".to_owned(),
        }
    }

    #[test]
    fn a_value_that_is_served_until_its_end_is_fine() {
        good().is_good(check);
    }

    #[test]
    fn a_value_that_is_served_past_its_end_is_found() {
        let late = |builder: HistoryBuilder| {
            builder.read("a", (46_200, 46_201), 1, (1, 1), 0, vec![token()])
        };
        late(good()).is_bad(check, "was served 1100 ms after its expiry");
        let wrong = |from, to| good().fault((from, to), "clock", "step back", &[0]);
        late(wrong(10, 37_000)).is_good(check);
        late(wrong(10, 36_000)).is_bad(check, "was served 1100 ms after its expiry");
    }

    #[test]
    fn a_slow_link_excuses_only_its_own_stream_and_only_if_the_value_expired_meanwhile() {
        let late = |from, slow| {
            good()
                .fault((from, 50_000), "network", SLOW_LINK, &[slow])
                .read("a", (48_000, 48_001), 1, (1, 1), 0, vec![token()])
        };
        late(40_000, 1).on_streams().is_good(check);
        late(40_000, 1).is_bad(check, "after its expiry");
        late(40_000, 0)
            .on_streams()
            .is_bad(check, "after its expiry");
        late(47_000, 1)
            .on_streams()
            .is_bad(check, "after its expiry");
    }

    #[test]
    fn a_value_that_is_served_past_the_end_that_it_says_is_found() {
        let read = |asked| {
            let mut value = token();
            // The wall clock of the test history starts at this time.
            value.expires_at_ms = Some(1_000_000 + 30_000);
            good().read("a", (asked, asked + 1), 1, (1, 1), 0, vec![value])
        };
        read(30_900).is_good(check);
        read(31_100).is_bad(check, "1100 ms after its reported expiry");
    }

    #[test]
    fn a_replica_in_contact_knows_at_once_what_was_taken_away() {
        let detached = good().ok((46_000, 46_010), detach());
        let read = |asked, staleness| {
            let builder = detached.clone();
            // Use a separate token, so that only the detachment counts.
            let other = vec![served("p", 2, "other")];
            builder.read("a", (asked, asked + 1), 1, (1, 1), staleness, other)
        };
        read(46_400, 0).is_good(check);
        read(46_600, 0).is_bad(check, "after it was revoked");
        read(50_000, 4_000).is_good(check);
        read(50_000, 3_000).is_bad(check, "after it was revoked");
    }

    #[test]
    fn a_provider_that_may_have_been_attached_again_is_not_gone() {
        let attach = Call::Attach {
            sandbox: "s".to_owned(),
            provider: "p".to_owned(),
        };
        let builder = good()
            .ok((46_000, 46_010), detach())
            .unknown(46_020, attach);
        let builder = builder.read(
            "a",
            (60_000, 60_001),
            1,
            (1, 1),
            0,
            vec![served("p", 2, "o")],
        );
        builder.is_good(check);
    }

    #[test]
    fn a_deleted_object_is_gone_for_everybody() {
        let delete = Call::DeleteProvider {
            provider: "p".to_owned(),
        };
        let builder = good().ok((46_000, 46_010), delete);
        let builder = builder.read(
            "a",
            (60_000, 60_001),
            1,
            (1, 1),
            0,
            vec![served("p", 2, "o")],
        );
        builder.is_bad(check, "after it was revoked");
    }
}

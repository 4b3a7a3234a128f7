//! The order of waiting requests: workspaces take turns, each with its most urgent one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::time::Duration;

use evermint_core::id::Workspace;
use evermint_core::priority::Priority;
use evermint_core::time::UnixMs;

/// A token that expires within this time is replaced before any reader is served.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);

/// The waits after which an awaited mint is passed over. Its reader gives up after ten seconds, and
/// counts as waiting for three more. A mint that is still awaited later has another reader.
const TOO_LATE: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(15);

/// Identifies a waiting request, and sorts the most urgent one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) priority: Priority,
    pub(crate) needed_by: UnixMs,
    pub(crate) arrival: u64,
}

/// The request that goes next. `now` is the cluster's time, which is known once a reader has come.
///
/// If readers arrive faster than the issuer mints, the oldest has always just left, and their mints
/// would hold back all others. So expiring tokens and younger readers pass it.
pub(crate) fn most_urgent(lane: &BTreeSet<Place>, now: Option<UnixMs>) -> Option<Place> {
    let start = |priority, needed_by| Place {
        priority,
        needed_by,
        arrival: 0,
    };
    let first_from = |priority, needed_by| {
        let place = lane.range(start(priority, needed_by)..).next()?;
        (place.priority == priority).then_some(*place)
    };

    let first = *lane.first()?;
    let Some(now) = now else {
        return Some(first);
    };

    let expiring = first_from(Priority::Scheduled, now)
        .filter(|place| place.needed_by.since(now) <= EXPIRY_MARGIN);
    if expiring.is_some() {
        expiring
    } else if first.priority == Priority::Awaited && TOO_LATE.contains(&now.since(first.needed_by))
    {
        let mut awaited = lane.range(..start(Priority::Scheduled, UnixMs(0)));
        let newest = awaited.next_back().copied();
        first_from(Priority::Awaited, now.minus(TOO_LATE.start)).or(newest)
    } else {
        Some(first)
    }
}

/// The requests of one class that wait for a slot at one issuer.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    lanes: BTreeMap<Option<Workspace>, BTreeSet<Place>>,
    /// The workspace that had the last turn.
    last: Option<Workspace>,
}

impl Queue {
    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    pub(crate) fn insert(&mut self, workspace: Option<Workspace>, place: Place) {
        self.lanes.entry(workspace).or_default().insert(place);
    }

    pub(crate) fn remove(&mut self, workspace: Option<Workspace>, place: Place) {
        if let Some(lane) = self.lanes.get_mut(&workspace)
            && lane.remove(&place)
            && lane.is_empty()
        {
            self.lanes.remove(&workspace);
        }
    }

    /// The most urgent request of the workspace whose turn it is.
    pub(crate) fn head(&self, now: Option<UnixMs>) -> Option<Place> {
        let later = self.lanes.range((Excluded(&self.last), Unbounded));
        let (_, lane) = later.chain(&self.lanes).next()?;
        most_urgent(lane, now)
    }

    pub(crate) fn end_turn(&mut self, workspace: Option<Workspace>) {
        self.last = workspace;
    }
}

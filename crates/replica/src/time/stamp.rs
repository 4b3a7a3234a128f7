//! Calculates the time that a leader writes into the log, from the wall clocks of a majority of the
//! voters. A single wrong clock, even the leader's own, has no influence.

use std::sync::Arc;

use evermint_core::clock_changes::JUMP_MIN;
use evermint_core::command::{Command, NoteClockJump};
use evermint_core::id::ReplicaId;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_core::version::Feature;
use evermint_failpoint::{Defect, has_defect};
use evermint_protocol::clock::majority;

use crate::network::peer_status::PeerStatus;
use crate::raft::instance::{Raft, membership};
use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// Creates the time stamps of log entries.
#[derive(Clone)]
pub(crate) struct Stamper {
    pub(crate) me: ReplicaId,
    pub(crate) raft: Raft,
    pub(crate) views: Arc<Views>,
    pub(crate) clock: SharedClock,
    pub(crate) peer_status: Arc<PeerStatus>,
}

impl Stamper {
    /// The feature level that entries of this replica may use.
    pub(crate) fn feature_level(&self) -> u32 {
        self.views.state().meta.feature_level
    }

    /// Returns the time stamp for an entry of this replica as the leader; `None` until it knows the
    /// clocks of a majority in this session. Reports of earlier leaders count too.
    pub(crate) fn stamp(&self) -> Option<UnixMs> {
        let ahead = self.views.state().clock_ahead();
        self.majority_wall()
            .map(|wall| self.clock.stamp(wall, ahead))
    }

    /// The command that records a jump of the clock, if `stamp` is well ahead of what the monotonic
    /// clock has measured. It has to be the first command of its entry.
    pub(crate) fn jump_before(&self, stamp: UnixMs) -> Option<Command> {
        let measured = self.clock.measured();
        let has_jumped = stamp.since(measured) >= JUMP_MIN
            && self.views.state().has(Feature::ClockChanges)
            && !has_defect(Defect::TrustsClockJumps);

        has_jumped.then_some(Command::NoteClockJump(NoteClockJump { measured }))
    }

    /// The time according to the wall clocks of a majority of the voters; `None` while too few of
    /// them are known.
    pub(crate) fn majority_wall(&self) -> Option<CalendarMs> {
        let membership = membership(&self.raft);

        // A majority that can commit an entry can also provide the time.
        let voters: Vec<_> = membership.membership().voter_ids().map(ReplicaId).collect();
        let now = self.clock.boot();
        let known = voters.iter().filter_map(|voter| {
            if *voter == self.me {
                Some(self.clock.wall())
            } else {
                self.peer_status.wall(*voter, now)
            }
        });
        majority(known, voters.len())
    }
}

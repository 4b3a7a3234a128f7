//! Ranks replicas by what their HTTP responses say about their contact with a leader.

use evermint_proto::metadata::{NO_LEADER, NO_LEADER_BRIEFLY};
use reqwest::header::HeaderMap;

/// A replica's contact with a leader, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    Lost,
    /// The replica was up to date a moment ago. During an election, no replica is better.
    Recent,
    Current,
}

impl Contact {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        match headers.get(NO_LEADER) {
            None => Self::Current,
            Some(value) if value == NO_LEADER_BRIEFLY => Self::Recent,
            Some(_) => Self::Lost,
        }
    }
}

//! Detects that a sandbox token was copied, from the order of its renewals.
//!
//! An operator issues a sandbox token, and its holder keeps exchanging it for a new one. These
//! tokens form a *chain*, and the newest token is the chain's *end*. If somebody copies a token and
//! renews it too, the chain gets a second end.
//!
//! A second end alone proves nothing: a lost response, or an agent that restarts with an older
//! token, also leaves one. But nobody renews such an abandoned end. So a second holder is reported
//! only when an end is renewed although its chain has a newer one.

use serde::{Deserialize, Serialize};

use crate::id::SandboxTokenId;
use crate::time::{CalendarMs, UnixMs};

/// Maximum number of ends that are remembered for a sandbox.
pub const ENDS_MAX: usize = 8;

/// A renewal of a sandbox token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// When an operator issued the first token of the chain.
    pub issued: CalendarMs,
    /// The old token.
    pub old: SandboxTokenId,
    /// The new token.
    pub new: SandboxTokenId,
}

/// The newest token of one holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainEnd {
    /// When an operator issued the first token of the chain.
    pub issued: CalendarMs,
    /// The token that the holder is expected to renew next.
    pub token: SandboxTokenId,
    /// Whether the second holder was reported.
    pub is_reported: bool,
    /// When the holder got the token, by the cluster clock. Recorded from feature level 13 on.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub renewed_at: UnixMs,
}

/// Records a renewal in `ends`, the ends of all chains of a sandbox with the newest last. Returns
/// whether the renewal reveals a second holder that has not been reported yet.
pub(crate) fn record(ends: &mut Vec<ChainEnd>, renewal: &Renewal) -> bool {
    // The tokens of one chain have the same `issued` date.
    let old_index = ends.iter().position(|end| end.token == renewal.old);
    let of_chain = |end: &&ChainEnd| end.issued == renewal.issued;
    let newer_ends = old_index.map_or(&[][..], |old_index| &ends[old_index + 1..]);
    let is_shared = newer_ends.iter().any(|end| of_chain(&end));
    let was_reported = ends.iter().filter(of_chain).any(|end| end.is_reported);

    if let Some(old_index) = old_index {
        ends.remove(old_index);
    }
    ends.push(ChainEnd {
        issued: renewal.issued,
        token: renewal.new,
        is_reported: was_reported || is_shared,
        renewed_at: UnixMs(0),
    });
    if ends.len() > ENDS_MAX {
        ends.remove(0);
    }

    is_shared && !was_reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_that_go_on_with_copies_of_a_token_are_noticed_once() {
        // Chain, old token, new token, and whether a second holder is noticed.
        type Step = (u64, u128, u128, bool);
        let cases: [(&str, &[Step]); 5] = [
            (
                "one holder",
                &[(1, 1, 2, false), (1, 2, 3, false), (1, 3, 4, false)],
            ),
            (
                "a lost response",
                &[(1, 1, 2, false), (1, 1, 3, false), (1, 3, 4, false)],
            ),
            (
                "an older token after a restart",
                &[
                    (1, 1, 2, false),
                    (1, 2, 3, false),
                    (1, 1, 4, false),
                    (1, 4, 5, false),
                ],
            ),
            (
                "two tokens that operators issued",
                &[
                    (1, 1, 2, false),
                    (2, 9, 10, false),
                    (1, 2, 3, false),
                    (2, 10, 11, false),
                ],
            ),
            (
                "a stolen token",
                &[
                    (1, 1, 2, false),
                    (1, 1, 12, false),
                    (1, 2, 3, true),
                    (1, 12, 13, false),
                    (1, 3, 4, false),
                ],
            ),
        ];
        for (what, steps) in cases {
            let mut ends = Vec::new();
            for (n, (issued, old, new, expected)) in steps.iter().enumerate() {
                let renewal = Renewal {
                    issued: CalendarMs(*issued),
                    old: SandboxTokenId(*old),
                    new: SandboxTokenId(*new),
                };
                assert_eq!(record(&mut ends, &renewal), *expected, "{what}, step {n}");
            }
        }
    }

    #[test]
    fn only_the_newest_ends_are_remembered() {
        let mut ends = Vec::new();
        for n in 0..100 {
            let renewal = Renewal {
                issued: CalendarMs(1),
                old: SandboxTokenId(0),
                new: SandboxTokenId(n),
            };
            record(&mut ends, &renewal);
        }
        assert_eq!(ends.len(), ENDS_MAX);
    }
}

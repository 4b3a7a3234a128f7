//! An issuer with rotating refresh tokens, reuse detection, and faults.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::id::{CredentialId, CredentialKey, TicketId};
use evermint_core::revocation::RevocationId;
use evermint_core::strategy::ReplayPolicy;
use evermint_protocol::deadline::Deadline;

use crate::config::Slot;
use crate::hardware::Time;

/// A grant of a user: the chain of refresh tokens from one authorization.
pub(crate) type Family = u64;

/// One refresh token: the `serial`-th of its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RefreshToken {
    /// Shared by all refresh tokens of one grant.
    pub family: Family,
    /// Its position in the chain.
    pub serial: u64,
}

impl RefreshToken {
    /// Encodes the token as material.
    pub(crate) fn text(self) -> String {
        format!("rt-{}-{}", self.family, self.serial)
    }

    /// Decodes the token from material.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (family, serial) = text.strip_prefix("rt-")?.split_once('-')?;
        Some(Self {
            family: family.parse().ok()?,
            serial: serial.parse().ok()?,
        })
    }
}

/// Where a refresh token is that was issued in exchange for its predecessor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The response is on its way.
    Issued,
    /// The token is in the memory of a replica.
    Delivered(Slot),
    /// The token is on the disk of a replica.
    Journalled(Slot),
    /// The token is in the replicated state.
    Committed,
    /// The token is lost, for a reason that no protocol can prevent.
    Lost(&'static str),
}

const TOO_LATE: Fate = Fate::Lost("its answer came too late");

/// An exchange that rotated the refresh token.
#[derive(Clone, Debug)]
pub(crate) struct Rotation {
    /// The ticket of the exchange.
    pub ticket: TicketId,
    /// Where the new token is.
    pub fate: Fate,
}

/// One family.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    /// The newest serial.
    pub current: u64,
    /// When the previous token was used first.
    used_at: Time,
    /// The issuer's rule for old tokens.
    pub replay: ReplayPolicy,
    /// Whether reuse was detected.
    pub revoked: bool,
}

/// A request, as the issuer sees it.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The credential that the mint is for.
    pub credential: CredentialId,
    /// The key of the credential that gets the token: another one under a parent's ticket.
    pub subject: CredentialKey,
    /// Identifies the mint.
    pub ticket: TicketId,
    /// The machine that sent it.
    pub slot: Slot,
    /// The deadline of the ticket, by the sender's clock.
    pub deadline: Deadline,
    /// The presented refresh token, unless the strategy needs none.
    pub token: Option<RefreshToken>,
    /// When it was sent.
    pub sent_at: Time,
    /// Whether the connection is open.
    pub open: bool,
    /// When it was closed, if it was.
    pub closed_at: Time,
    /// Whether the client received the response.
    pub received: bool,
    /// When the client saw it fail.
    pub failed_at: Option<Time>,
}

/// The issuer's response to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A token with its number, and perhaps a new refresh token.
    Token(u64, Option<RefreshToken>),
    /// `invalid_grant`.
    Refused {
        /// Whether a spent token was presented.
        reuse: bool,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Issuer {
    /// All families.
    pub chains: BTreeMap<Family, Chain>,
    /// All requests by number.
    pub requests: Vec<Request>,
    /// The number of the token that was issued for each ticket.
    pub tokens: BTreeMap<TicketId, u64>,
    /// Every rotation, by the refresh token that it issued.
    pub rotations: BTreeMap<RefreshToken, Rotation>,
    /// Every revocation request that was sent.
    pub words: BTreeSet<(RevocationId, u32)>,
    /// Every revocation request that succeeded.
    pub told: BTreeSet<(RevocationId, u32)>,
    /// The tickets whose response had reached no replica when the cluster stopped waiting for it.
    given_up: BTreeSet<TicketId>,
    /// The issuer refuses connections until then.
    pub down_until: Time,
    /// Whether a grant stays valid when one of its spent tokens is refused.
    pub keeps_grants: bool,
    /// The grace period of the chains whose policy has none.
    unknown_grace: u64,
    next: u64,
}

impl Issuer {
    pub(crate) fn new(keeps_grants: bool, unknown_grace: u64) -> Self {
        Self {
            keeps_grants,
            unknown_grace,
            ..Self::default()
        }
    }

    /// Creates a new family and returns its first token.
    pub(crate) fn authorize(&mut self, replay: ReplayPolicy) -> RefreshToken {
        self.next += 1;
        let chain = Chain {
            current: 0,
            used_at: 0,
            replay,
            revoked: false,
        };
        self.chains.insert(self.next, chain);
        RefreshToken {
            family: self.next,
            serial: 0,
        }
    }

    /// Handles a request.
    pub(crate) fn exchange(&mut self, request: usize, now: Time) -> Verdict {
        let ticket = self.requests[request].ticket;
        let rotated = match self.requests[request].token {
            None => None,
            Some(token) => {
                let Some(chain) = self.chains.get_mut(&token.family) else {
                    return Verdict::Refused { reuse: false };
                };
                if chain.revoked {
                    return Verdict::Refused { reuse: false };
                }
                let newest = token.serial == chain.current;
                let is_within = |ms| token.serial + 1 == chain.current && now < chain.used_at + ms;
                let in_grace = match chain.replay {
                    ReplayPolicy::Strict => is_within(self.unknown_grace),
                    ReplayPolicy::Safe => true,
                    ReplayPolicy::Grace(ms) => is_within(ms),
                };
                if !newest && !in_grace {
                    chain.revoked = !self.keeps_grants;
                    return Verdict::Refused { reuse: true };
                }
                if newest {
                    chain.current += 1;
                    chain.used_at = now;
                }
                Some(RefreshToken {
                    family: token.family,
                    serial: chain.current,
                })
            }
        };
        self.next += 1;
        self.tokens.insert(ticket, self.next);
        if let Some(token) = rotated {
            let fate = if self.given_up.contains(&ticket) {
                TOO_LATE
            } else {
                Fate::Issued
            };
            self.rotations.insert(token, Rotation { ticket, fate });
        }
        Verdict::Token(self.next, rotated)
    }

    /// Whether a request was sent while the issuer's grace period for its token lasted.
    pub(crate) fn was_sent_in_grace(&self, request: &Request) -> bool {
        let chain = request.token.and_then(|t| self.chains.get(&t.family));
        chain.is_some_and(|chain| match chain.replay {
            ReplayPolicy::Grace(ms) => request.sent_at < chain.used_at + ms,
            ReplayPolicy::Safe | ReplayPolicy::Strict => false,
        })
    }

    /// Whether the issuer still accepts `token` as the newest of its family.
    pub(crate) fn accepts(&self, token: RefreshToken) -> bool {
        self.chains.get(&token.family).is_some_and(|chain| {
            !chain.revoked && (token.serial == chain.current || chain.replay == ReplayPolicy::Safe)
        })
    }

    /// Whether the response with the newest token of a family was lost.
    pub(crate) fn has_lost_newest(&self, family: u64) -> bool {
        let serial = self.chains[&family].current;
        let rotation = self.rotations.get(&RefreshToken { family, serial });
        rotation.is_some_and(|rotation| matches!(rotation.fate, Fate::Lost(_)))
    }

    /// Updates where the refresh token is that was issued for `ticket`. A lost token may still be
    /// committed.
    pub(crate) fn mark(&mut self, ticket: TicketId, fate: Fate) {
        for rotation in self.rotations.values_mut().rev() {
            if rotation.ticket == ticket {
                let over = matches!(rotation.fate, Fate::Committed | Fate::Lost(_));
                if !over || fate == Fate::Committed {
                    rotation.fate = fate;
                }
                return;
            }
        }
    }

    /// Records that the response for `ticket` comes too late. The issuer may not even have handled
    /// the request yet, because a stopped process keeps its connection open.
    pub(crate) fn give_up_on(&mut self, ticket: TicketId) {
        self.given_up.insert(ticket);
        self.mark(ticket, TOO_LATE);
    }

    /// Returns where the refresh token is that was issued for `ticket`, if there is one.
    pub(crate) fn fate(&self, ticket: TicketId) -> Option<&Fate> {
        let mut rotations = self.rotations.values();
        rotations.find(|r| r.ticket == ticket).map(|r| &r.fate)
    }

    /// Closes a connection. A response on its way is lost.
    pub(crate) fn close(&mut self, request: usize, now: Time) {
        let request = &mut self.requests[request];
        if request.open {
            request.open = false;
            request.closed_at = now;
        }
        if !request.received {
            let ticket = request.ticket;
            if self.fate(ticket) == Some(&Fate::Issued) {
                self.mark(ticket, Fate::Lost("the answer never reached a replica"));
            }
        }
    }
}

//! Counts refused joins by address and reason. `refused_audit` writes the counts to the audit
//! trail.
//!
//! Anyone who can reach the peer port can cause a refusal, so one record for each would let them
//! flood the Raft log.

use std::net::IpAddr;
use std::sync::Mutex;

use evermint_core::audit::{Origin, RefusedCalls};
use evermint_core::id::ReplicaId;
use evermint_core::time::UnixMs;
use evermint_protocol::denied_calls::DeniedCallGroups;
use evermint_runtime::lock;
use tokio::sync::Notify;
use tonic::{Code, Status};

/// The refused method in the audit trail.
const METHOD: &str = "/replica.v1.Admission/Join";

/// Reason why a join was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum JoinRefusal {
    /// The request had no join token, or no certificate.
    Unauthenticated,
    /// The token or the certificate does not allow a join.
    PermissionDenied,
    /// The replica lacks a key-encryption key of the cluster.
    AnotherKek,
}

impl JoinRefusal {
    /// Returns the reason if a call was refused because of its sender.
    pub(crate) fn from_status(status: &Status) -> Option<Self> {
        match status.code() {
            Code::Unauthenticated => Some(Self::Unauthenticated),
            Code::PermissionDenied => Some(Self::PermissionDenied),
            _ => None,
        }
    }
}

/// Refusals that are not recorded yet.
#[derive(Default)]
pub(crate) struct RefusedJoins {
    pub(super) waiting: Mutex<DeniedCallGroups>,
    pub(super) more: Notify,
}

impl RefusedJoins {
    /// Counts a refusal by the replica `me`.
    pub(crate) fn count(
        &self,
        me: ReplicaId,
        from: Option<IpAddr>,
        reason: JoinRefusal,
        now: UnixMs,
    ) {
        let by = Origin {
            who: "unknown".to_owned(),
            name: String::new(),
            from: from.map(|ip| ip.to_string()).unwrap_or_default(),
            replica: me,
            login: Default::default(),
        };
        let refused = RefusedCalls {
            method: METHOD.to_owned(),
            reason: reason.to_string(),
            count: 1,
            since: now,
        };
        lock(&self.waiting).add(by, refused);
        self.more.notify_one();
    }
}

//! Generated gRPC code: [`v1`] is `evermint.v1`, the API for clients; [`replica::v1`] is the
//! protocol between replicas.
//!
//! Secrets in messages are `…` in `{:?}`, and are left out of JSON.
//!
//! `docs/concepts/README.md` defines the product's terms.

pub mod json;
pub mod reason;

/// Keys of gRPC metadata, which `common.proto` describes.
pub mod metadata {
    /// In an error: its [`Reason`](crate::reason::Reason).
    pub const REASON: &str = "evermint-reason";
    /// In a request: the replica tries to catch up with the leader first.
    pub const CATCH_UP: &str = "evermint-catch-up";
    /// In a request: the replica answers only from this position on.
    pub const MIN_POSITION: &str = "evermint-min-position";
    /// In a response: the position of the replica after the call.
    pub const POSITION: &str = "evermint-position";
    /// In a response to a person: the milliseconds until their token expires, if that is within a
    /// week.
    pub const LOGIN_ENDS_IN: &str = "evermint-login-ends-in";
    /// In any response, also over HTTP: the replica is not in contact with a leader.
    pub const NO_LEADER: &str = "evermint-no-leader";
    /// The value of [`NO_LEADER`] while the replica's state is at most three seconds old, as in an
    /// election. After that, the value is `1`.
    pub const NO_LEADER_BRIEFLY: &str = "briefly";
    /// In the response to a health check: opaque ids of the cluster's replicas, separated by
    /// commas.
    pub const MEMBERS: &str = "evermint-members";
    /// In the response to a watch that was sent to the replica's own advertised address: the
    /// addresses of all replicas, separated by commas. They are for messages, and never dialled.
    pub const REPLICAS: &str = "evermint-replicas";
}

/// The request of a method without streams.
pub trait Method: prost::Message + Clone + 'static {
    /// The message that the method returns.
    type Response: prost::Message + Default + 'static;
    /// The path of the method in HTTP/2.
    const PATH: &'static str;

    /// The workspace that the request names; empty if it names none.
    fn workspace(&self) -> &str {
        ""
    }
}

/// `evermint.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "generated"
)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/evermint.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/evermint.v1.debug.rs"));
    include!(concat!(env!("OUT_DIR"), "/evermint.v1.methods.rs"));

    /// The server of `Bundles` with responses that contain the bundle as bytes, as the cache stores
    /// it.
    pub mod encoded {
        include!(concat!(env!("OUT_DIR"), "/encoded/evermint.v1.rs"));
        include!(concat!(env!("OUT_DIR"), "/encoded/evermint.v1.debug.rs"));
    }
}

impl v1::RefreshStatus {
    /// Whether the refresh fails or has a warning.
    pub fn has_problem(&self) -> bool {
        let works = matches!(self.verdict(), v1::Verdict::Fresh | v1::Verdict::Pending);
        !works || !self.cause.is_empty()
    }
}

impl v1::TokenUsage {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        for (sum, count) in [
            (&mut self.input_tokens, other.input_tokens),
            (&mut self.output_tokens, other.output_tokens),
            (&mut self.cache_read_tokens, other.cache_read_tokens),
            (&mut self.cache_write_tokens, other.cache_write_tokens),
            (&mut self.total_input_tokens, other.total_input_tokens),
        ] {
            *sum = sum.saturating_add(count);
        }
    }
}

/// The protocol between replicas.
pub mod replica {
    /// The first version.
    #[allow(
        missing_docs,
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        clippy::unwrap_used,
        clippy::large_futures,
        reason = "generated"
    )]
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/replica.v1.rs"));
        include!(concat!(env!("OUT_DIR"), "/replica.v1.debug.rs"));
    }
}

/// The descriptors of `evermint.v1`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/evermint.v1.bin"));

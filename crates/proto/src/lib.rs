//! Generated gRPC code: [`v1`] is `evermint.v1`, the API for clients; [`replica::v1`] is the protocol between
//! replicas.
//!
//! Secrets in messages are `…` in `{:?}`, and are left out of JSON.

pub mod json;

/// The request of a method without streams.
pub trait Method: prost::Message + Clone + 'static {
    /// The message that the method returns.
    type Response: prost::Message + Default + 'static;
    /// The path of the method in HTTP/2.
    const PATH: &'static str;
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

    /// The server of `Bundles` with responses that contain the bundle as bytes, as the cache stores it.
    pub mod encoded {
        include!(concat!(env!("OUT_DIR"), "/encoded/evermint.v1.rs"));
        include!(concat!(env!("OUT_DIR"), "/encoded/evermint.v1.debug.rs"));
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
        include!(concat!(env!("OUT_DIR"), "/replica.rs"));
    }
}

/// The descriptors of `evermint.v1`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/evermint.v1.bin"));

//! The format of [`Client::prometheus`](crate::Client::prometheus).

/// The content type of the text.
pub const CONTENT_TYPE: &str = evermint_metrics::CONTENT_TYPE;

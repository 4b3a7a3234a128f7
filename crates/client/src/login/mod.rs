//! The token that authenticates the sandbox.

pub(crate) mod agent;
pub(crate) mod changes;
pub(crate) mod sandbox_token;
pub(crate) mod token_file;
pub(crate) mod token_source;

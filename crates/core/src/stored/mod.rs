//! How the state and its commands are stored, and which versions run together.

pub mod encoding;
pub mod legacy_causes;
pub mod record;
pub mod stored_changes;
pub mod version;

//! The commands that errors, warnings and remedies suggest.

mod pasted;
mod sources;

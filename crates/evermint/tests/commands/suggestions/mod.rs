//! The commands that errors, warnings and remedies suggest.

mod foreign_text;
mod pasted;
mod sources;

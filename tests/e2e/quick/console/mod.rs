//! The console of a real replica, as a browser without scripts uses it. Tests in Chromium are in
//! `long`.

mod browser;
mod connectors;
mod forms;
mod issuer;
mod keyless;
mod materials;
mod parity;
mod problems;
mod providers;
mod replica;
mod safety;
mod trail;

/// Text that would be markup if a page did not escape it.
const MARKUP: &str = r#"<i x='1'>"`&`</i>"#;

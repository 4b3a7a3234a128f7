//! Labels on the command line.

use anyhow::{Result, bail};
use evermint_core::labels::Labels;

/// Parses `NAME=VALUE`.
pub fn label(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("expected NAME=VALUE, such as team=sales"),
    }
}

/// Labels as they are typed.
pub fn shown(labels: &Labels) -> String {
    let labels = labels.iter().map(|(name, value)| format!("{name}={value}"));
    labels.collect::<Vec<_>>().join(", ")
}

//! Labels on the command line.

use anyhow::{Result, bail};
use evermint_core::labels::Labels;
use evermint_process::exit::advised;

/// Parses `NAME=VALUE`.
pub fn label(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("expected NAME=VALUE, such as team=sales"),
    }
}

/// Fails if a replica of release 0.1.1, which knows no labels, has ignored the `wanted` ones.
///
/// The values are not compared, because a concurrent command may already have changed them again.
pub fn check_stored(stored: Option<&Labels>, wanted: &Labels) -> Result<()> {
    if stored.is_none_or(|stored| wanted.is_empty() || !stored.is_empty()) {
        Ok(())
    } else {
        Err(advised(
            "the other changes were saved, but the replica does not support labels",
            "upgrade all replicas, then set the labels with `update`",
        ))
    }
}

/// Labels as they are typed.
pub fn shown(labels: &Labels) -> String {
    let labels = labels.iter().map(|(name, value)| format!("{name}={value}"));
    labels.collect::<Vec<_>>().join(", ")
}

//! Labels on the command line.

use anyhow::{Result, bail};

/// Parses `NAME=VALUE`.
pub fn label(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("expected NAME=VALUE, such as team=sales"),
    }
}

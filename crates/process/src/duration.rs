//! Durations in options and settings.

pub use evermint_core::duration::{BadTime, Time};

/// Converts a setting of the cluster to the name and unit that the cluster uses: times are in
/// milliseconds, and their names say so.
///
/// # Errors
/// A usage error for a value that is neither a number nor a time.
pub fn cluster_setting(name: &str, value: &str) -> anyhow::Result<(String, u64)> {
    if let Ok(number) = value.parse() {
        return Ok((name.to_owned(), number));
    }
    let time: Time = value
        .parse()
        .map_err(|error| crate::exit::usage(format!("{name}: {error}")))?;
    Ok((format!("{name}_ms"), time.as_millis()))
}

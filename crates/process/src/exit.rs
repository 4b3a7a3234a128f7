//! Exit codes: 0 for success, 1 for a failure, 2 for wrong usage, and 3 if there was no result in
//! time.

use std::process::ExitCode;

use crate::stdio::note;

/// The exit code of a command that waited and did not learn the outcome.
pub const NO_OUTCOME: u8 = 3;

/// An invalid command line, setting or input; ends with exit code 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Usage(String);

/// An error with a remedy.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
struct Advised {
    problem: String,
    advice: String,
}

/// An error that ends with exit code 2.
pub fn usage(text: impl Into<String>) -> anyhow::Error {
    anyhow::Error::new(Usage(text.into()))
}

/// An error with a remedy, which ends with exit code 1.
pub fn advised(problem: impl Into<String>, advice: impl Into<String>) -> anyhow::Error {
    anyhow::Error::new(Advised {
        problem: problem.into(),
        advice: advice.into(),
    })
}

/// The remedy of the error.
pub fn advice(error: &anyhow::Error) -> Option<&str> {
    let advised: &Advised = error.chain().find_map(|e| e.downcast_ref())?;
    Some(&advised.advice)
}

/// An error with its remedy, in one line.
pub fn in_one_line(error: &anyhow::Error) -> String {
    let advice = advice(error).map(|text| format!("; {text}"));
    format!("{error:#}{}", advice.unwrap_or_default())
}

/// Writes an error and its remedy to standard error.
pub fn report(what: &str, error: &anyhow::Error) {
    note(&format!("{what}: {error:#}"));
    if let Some(advice) = advice(error) {
        note(&format!("  try: {advice}"));
    }
}

/// The exit code of a command that has already shown its result.
pub fn success_if(is_good: bool) -> ExitCode {
    ExitCode::from(u8::from(!is_good))
}

/// The exit code for an error.
pub fn code(error: &anyhow::Error) -> ExitCode {
    let usage = error.chain().any(|e| e.is::<Usage>());
    ExitCode::from(if usage { 2 } else { 1 })
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn wrong_use_and_failure_have_codes_of_their_own() {
        let failure = anyhow::anyhow!("no");
        assert_eq!(code(&failure), ExitCode::from(1));
        let wrapped = Err::<(), _>(usage("no")).context("reading x").unwrap_err();
        assert_eq!(code(&wrapped), ExitCode::from(2));
    }
}

//! Searches the chain of an error's sources.

use std::error::Error;

/// The text of the innermost source. Outer errors of HTTP clients are generic, or contain the URL.
pub fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// The outermost source of type `E`.
pub fn find_cause<E: Error + 'static>(error: &dyn Error) -> Option<&E> {
    let source = error.source()?;
    source.downcast_ref().or_else(|| find_cause(source))
}

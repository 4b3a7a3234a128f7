//! Limits of the requests to each issuer. [`admissions`] decides which one is next, and
//! [`issuer_limiter`] lets tasks wait for that.

mod admissions;
mod breaker;
mod grant_guard;
mod issuer;
pub(crate) mod issuer_limiter;
mod queue;
mod rate;
mod reader_places;
pub(crate) mod request;
mod scoped_breakers;

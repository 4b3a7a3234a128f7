//! Limits of the requests to each issuer.

mod app_shares;
pub(crate) mod breaker;
mod grant_guards;
pub(crate) mod issuer_limiter;
pub(crate) mod queue;
mod rate;
mod reader_places;
pub(crate) mod scoped_breakers;

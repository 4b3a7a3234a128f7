//! Limits of the requests to each issuer.

mod app_shares;
pub(crate) mod breaker;
pub(crate) mod issuer_limiter;
pub(crate) mod queue;
pub(crate) mod scoped_breakers;

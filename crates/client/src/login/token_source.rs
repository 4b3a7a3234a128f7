//! Supplies the bearer token that authenticates the sandbox.

use async_trait::async_trait;
use evermint_core::secret::Secret;

/// An error of the caller's implementation.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Supplies the sandbox's own token. Called before every request and every stream, so the
/// implementation can renew the token in time; it should cache the token between calls.
#[async_trait]
pub trait TokenSource: Send + Sync + 'static {
    /// The current token, without the prefix `Bearer`. Must return within
    /// [`Timing::attempt`](crate::Timing::attempt).
    ///
    /// # Errors
    /// If no token is available. The client logs the error and calls again.
    async fn token(&self) -> Result<Secret, BoxError>;

    /// Called when an endpoint rejected the token: the next call should return a different one.
    fn refused(&self) {}

    /// Whether the client may read the token and the metadata once per second, to notice a change.
    /// It then opens a new stream before the old token expires. Otherwise, it does so afterwards.
    fn may_be_polled(&self) -> bool {
        false
    }

    /// Further gRPC metadata of each call, with names in lower case.
    ///
    /// # Errors
    /// As [`token`](Self::token).
    async fn metadata(&self) -> Result<Vec<(&'static str, Secret)>, BoxError> {
        Ok(Vec::new())
    }
}

/// A token that never changes.
#[async_trait]
impl TokenSource for Secret {
    async fn token(&self) -> Result<Secret, BoxError> {
        Ok(self.clone())
    }
}

#[async_trait]
impl<F> TokenSource for F
where
    F: Fn() -> Result<Secret, BoxError> + Send + Sync + 'static,
{
    async fn token(&self) -> Result<Secret, BoxError> {
        self()
    }
}

//! Decides for which sandbox a request is made, if for any.

pub(crate) mod lobby;
pub(crate) mod readiness;
pub(crate) mod sandboxes;
pub(crate) mod secret;

use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use evermint_core::secret::Secret;

use crate::error_response::ErrorResponse;
use crate::state::AgentState;

/// The sandboxes that the requests of a connection can be for.
#[derive(Clone)]
pub(crate) enum Served {
    One(Arc<AgentState>),
    /// One, for requests with this secret.
    Guarded(Arc<AgentState>, Arc<Secret>),
    Many(Arc<sandboxes::Sandboxes>),
}

impl Served {
    pub(crate) fn needs_secret(&self) -> bool {
        !matches!(self, Self::One(_))
    }

    /// The sandbox of a request that has shown this secret.
    pub(crate) async fn sandbox(
        &self,
        shown: Option<Secret>,
    ) -> Result<Arc<AgentState>, ErrorResponse> {
        match (self, shown) {
            (Self::One(state), _) => Ok(Arc::clone(state)),
            (_, None) => Err(secret::missing()),
            (Self::Guarded(state, own), Some(shown)) => {
                verify_slices_are_equal(own.expose(), shown.expose())
                    .map(|()| Arc::clone(state))
                    .map_err(|_| {
                        secret::refused("it does not belong to the command that this agent runs")
                    })
            }
            (Self::Many(sandboxes), Some(shown)) => sandboxes.get(shown).await,
        }
    }
}

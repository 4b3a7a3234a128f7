//! Tests whether a token endpoint can be reached, without sending it material.

use evermint_core::mint::MintDeadline;
use http::StatusCode;

use super::Transport;
use super::no_answer::{Delivery, NoAnswer, describe, unsent, unsent_by_limit};
use crate::http::deadline::within_deadline;
use crate::http::resolver::PREPARED;
use crate::limits::issuer_limiter::Outcome;

impl Transport {
    /// Sends a HEAD request to a token endpoint. Any status is a success, because token endpoints
    /// support only POST. Returns the issuer's host and the status.
    ///
    /// # Errors
    /// [`NoAnswer`]; no secret was sent in any case.
    pub async fn reach(
        &self,
        deadline: &dyn MintDeadline,
        url: &str,
    ) -> Result<(String, StatusCode), NoAnswer> {
        let endpoint = self
            .rules
            .resolve_override(url)
            .map_err(NoAnswer::Refused)?;
        let issuer = endpoint.authority.clone();
        let late = || unsent(format!("{} did not answer in time", endpoint.authority));

        let max_wait = deadline.remaining() / 2;
        let admission = self.limiters.for_issuer(&issuer).enter(None, max_wait);
        let permit = within_deadline(deadline, admission)
            .await
            .ok_or_else(late)?
            .map_err(|limited| unsent_by_limit(&issuer, limited))?;

        let route = within_deadline(deadline, self.route(&endpoint, deadline, permit)).await;
        let (route, permit) = route.ok_or_else(late)??;
        let issuer = route.name;

        let request = async { route.client.head(endpoint.url).send().await };
        let response = within_deadline(deadline, PREPARED.scope(route.addresses, request)).await;
        match response {
            // Drop the permit without a result: this says nothing about token requests.
            Some(Ok(answer)) => Ok((issuer, answer.status())),
            Some(Err(error)) => {
                permit.report(Outcome::Failed);
                Err(describe(&issuer, &error, Delivery::Unsent))
            }
            None => {
                permit.report(Outcome::Failed);
                Err(late())
            }
        }
    }
}

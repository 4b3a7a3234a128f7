//! Runs a write at most once per idempotency key, whichever replicas its retries reach.
//!
//! A call first claims its key in the log, then runs, and finally settles the key: it stores its
//! response, or frees the key if it has changed nothing.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Answer, ClaimIdempotencyKey, Command, Done, SettleIdempotencyKey};
use evermint_core::idempotency::{ANSWER_MAX, CallEnd, IdempotencyId, KeyUse};
use evermint_core::secret::Secret;
use evermint_proto::reason::Reason;
use evermint_seal::KeyedRequest;
use uuid::Uuid;

use super::Operations;
use crate::auth::caller::Call;
use crate::error::{self, Error};

/// Maximum duration of a call. If its key is still unsettled after this time, its replica has
/// failed.
const CALL_MAX: Duration = Duration::from_secs(90);

/// How long a response is held back until its key is settled. After that, the settling continues in
/// the background.
const SETTLE_WAIT: Duration = Duration::from_secs(3);

/// Delay before the next attempt to claim or to settle a key.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// What a call with a key has to do.
pub(crate) enum Claim {
    /// Run, and then settle the key.
    First(Box<Claimed>),
    /// Repeat this answer.
    Answered(Secret),
}

/// A key that this call has claimed.
pub(crate) struct Claimed {
    keyed: KeyedRequest,
    attempt: u128,
}

/// How a call ended.
pub(crate) enum Ending<'a> {
    /// It succeeded with this response.
    Answer(&'a [u8]),
    /// It has changed nothing.
    Refused,
    /// It may have taken effect, but has no response to repeat.
    Unknown,
}

impl Operations {
    /// Claims `key` for `request`, which is the method and its message in a canonical form. The
    /// caller has been authorized for it.
    ///
    /// # Errors
    /// If the key was used for another request, or its first call has no stored answer;
    /// `UNAVAILABLE`.
    pub(crate) async fn claim_key(
        self: &Arc<Self>,
        call: &Call,
        key: &[u8],
        request: &[u8],
    ) -> Result<Claim, Error> {
        let keyed = KeyedRequest::new(self.keyring(), &call.caller.to_string(), key, request);
        let keyed = keyed.map_err(|_| error::no_data_key())?;
        let id = keyed.id;
        let now = self.replica.now();
        let known = self.state().idempotency.get(&id).cloned();
        if let Some(used) = known.filter(|used| used.end.is_some() && !used.has_expired(now)) {
            return self.repeat(&keyed, &used);
        }

        self.replica.admit_writer().await?;
        let attempt = Uuid::new_v4().as_u128();
        let command = Command::ClaimIdempotencyKey(ClaimIdempotencyKey {
            id,
            request: keyed.request,
            attempt,
        });
        let Answer { position, outcome } = match self.ports.proposer.propose(command).await {
            Ok(answer) => answer,
            Err(problem) => {
                // The claim may be in the log, but the write has not begun.
                self.settle(id, attempt, None).await;
                let message = format!("nothing was changed: {problem}");
                return Err(error::new(Reason::NoLeader, message).retry(RETRY_DELAY));
            }
        };
        if outcome? == Done::Changed(true) {
            return Ok(Claim::First(Box::new(Claimed { keyed, attempt })));
        }

        self.replica.reach(position).await?;
        let used = self.state().idempotency.get(&id).cloned();
        let used = used.ok_or_else(in_use)?;
        self.repeat(&keyed, &used)
    }

    /// Stores the end of a call.
    pub(crate) async fn settle_key(self: &Arc<Self>, claimed: &Claimed, ending: Ending<'_>) {
        let end = match ending {
            Ending::Refused => None,
            Ending::Answer(answer) if answer.len() <= ANSWER_MAX => {
                let sealed = claimed.keyed.seal(answer);
                Some(sealed.map_or(CallEnd::Unanswered, CallEnd::Answered))
            }
            Ending::Answer(_) | Ending::Unknown => Some(CallEnd::Unanswered),
        };
        self.settle(claimed.keyed.id, claimed.attempt, end).await;
    }

    /// Proposes the settlement until it is committed. `None` frees the key.
    async fn settle(self: &Arc<Self>, id: IdempotencyId, attempt: u128, end: Option<CallEnd>) {
        let command = Command::SettleIdempotencyKey(SettleIdempotencyKey { id, attempt, end });
        let proposer = Arc::clone(&self.ports.proposer);
        let settling = tokio::spawn(tokio::time::timeout(CALL_MAX, async move {
            while proposer.propose(command.clone()).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }));
        let _ = tokio::time::timeout(SETTLE_WAIT, settling).await;
    }

    /// Returns the stored response of the first call with this key.
    fn repeat(&self, keyed: &KeyedRequest, used: &KeyUse) -> Result<Claim, Error> {
        if used.request != keyed.request {
            return Err(error::new(
                Reason::IdempotencyKeyReused,
                "this idempotency key was used for another request; give each write a key of its own",
            ));
        }

        let answer = match &used.end {
            None if self.replica.now().since(used.at) < CALL_MAX => return Err(in_use()),
            Some(CallEnd::Answered(sealed)) => keyed.open(sealed),
            None | Some(CallEnd::Unanswered) => None,
        };

        answer.map(Claim::Answered).ok_or_else(|| {
            error::new(
                Reason::IdempotencyKeyUnanswered,
                "the first request with this idempotency key may have taken effect, but its \
                 response was not stored; check the state before you retry with a new key",
            )
        })
    }
}

fn in_use() -> Error {
    let message = "the first request with this idempotency key is still running; retry later";
    error::new(Reason::IdempotencyKeyInUse, message).retry(RETRY_DELAY)
}

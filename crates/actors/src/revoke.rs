//! Runs one attempt to revoke a token or a grant: decrypts the secrets in its record, and calls the
//! issuer. [`crate::revocation`] schedules the attempts. The record's `Work` holds the
//! configuration, the material and the tokens, because the credential may already be deleted.
//!
//! One attempt can take several requests. If the issuer refuses the OAuth client, it is repeated
//! with the secrets of each *amendment*, a change of the client that has not been tested yet. And
//! some issuers need a valid access token, which may have to be minted first.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Command, RenewRevocation};
use evermint_core::id::Position;
use evermint_core::id::{CredentialId, TicketId};
use evermint_core::mint::FailureKind;
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted, RevokeOrder};
use evermint_core::profile::revocation::TokenKind;
use evermint_core::revocation::{RevocationId, Target, Work};
use evermint_core::secret::Secret;
use evermint_core::time::millis;
use evermint_protocol::revoker::RevokeTask;
use evermint_seal::{Context, Error};
use futures::FutureExt;

use crate::app::AppState;
use crate::deadline::ClockDeadline;
use crate::mint::{self, failure};

/// An access token with less time may have expired when it reaches the issuer.
const LIFETIME_MIN: Duration = Duration::from_secs(60);

/// Makes one attempt and logs its result. A panic counts as a temporary failure.
pub(crate) async fn run(app: &AppState, task: &RevokeTask) -> Result<(), Failure> {
    let id = &task.revocation.id;
    let result = match AssertUnwindSafe(revoke(app, task)).catch_unwind().await {
        Ok(result) => result,
        Err(_) => Err(failure(
            FailureClass::Transient,
            "the strategy panicked; this is a bug in evermint".to_owned(),
        )),
    };
    match &result {
        Ok(()) => tracing::info!(credential = %id.credential, "revoked at the issuer"),
        Err(failure) => tracing::warn!(
            credential = %id.credential,
            tries = task.tries,
            class = ?failure.class,
            cause = failure.cause,
            "cannot revoke at the issuer"
        ),
    }
    result
}

/// Tries the stored client, and then each pending version of it for as long as the issuer answers
/// `invalid_client`.
async fn revoke(app: &AppState, task: &RevokeTask) -> Result<(), Failure> {
    let work = task.revocation.work();
    let work = work.ok_or_else(|| {
        failure(
            FailureClass::Unsent,
            "the revocation is no longer pending".to_owned(),
        )
    })?;
    let mut result = attempt(app, task, work, None).await;

    // The issuer may already expect a client secret that no mint has tested yet. A provider's
    // untested secrets were copied into `pending_material`, while a connector's are still in the
    // state.
    if is_client_refused(&result) && !work.pending_material.is_empty() {
        let mut amended = work.clone();
        amended.material.append(&mut amended.pending_material);
        result = attempt(app, task, &amended, None).await;
    }
    for amendment in pending_amendments(app, task, work) {
        if is_client_refused(&result) {
            result = attempt(app, task, work, Some(amendment)).await;
        }
    }
    result
}

fn is_client_refused(result: &Result<(), Failure>) -> bool {
    result
        .as_ref()
        .is_err_and(|failure| failure.kind == FailureKind::InvalidClient)
}

/// The changes to the connector that are still being tested, by the log position at which each was
/// requested.
fn pending_amendments(app: &AppState, task: &RevokeTask, work: &Work) -> Vec<Position> {
    let Some(provider) = work.connector else {
        return Vec::new();
    };
    let template = CredentialId {
        provider,
        key: task.revocation.id.credential.key.clone(),
    };

    let state = app.view.state();
    let queue = state
        .pending_of(&template)
        .into_iter()
        .flat_map(|pending| &pending.queue);
    queue.map(|amendment| amendment.asked).collect()
}

/// Sends the revocation with one version of the client's secrets.
///
/// Some issuers revoke a grant only through a valid access token. If the stored one may have
/// expired, this mints a new one first.
async fn attempt(
    app: &AppState,
    task: &RevokeTask,
    work: &Work,
    amendment: Option<Position>,
) -> Result<(), Failure> {
    let mut order = build_order(app, task, work, amendment)?;

    // `awaits` names a mint whose outcome is unknown. That mint may have invalidated the stored
    // access token.
    let has_live_token = work.awaits.is_none()
        && work
            .token_ends_at
            .is_some_and(|end| app.view.now() + LIFETIME_MIN < end);
    let needs_access_token = order.with_grant
        && work.config.strategy.has_long_lived_grant()
        && work.config.revocation.token == Some(TokenKind::Access);

    // Try the stored tokens first, unless the issuer needs a live access token and there is none.
    if !needs_access_token || has_live_token {
        match app.minter.revoke(order.clone()).await {
            // The token may have been invalidated early. A mint shows whether the grant is still
            // valid.
            Err(failure) if needs_access_token && failure.class.is_refusal() => {}
            result => return result,
        }
    }

    // This mint is outside the usual protocol, because the credential is deleted. Its ticket id is
    // only a fresh identifier.
    let mint = MintOrder {
        credential: order.credential.clone(),
        ticket: TicketId(uuid::Uuid::new_v4().as_u128()),
        config: order.config.clone(),
        secrets: order.secrets.clone(),
        deadline: Arc::clone(&order.deadline),
    };

    // A refusal proves that the grant is invalid only if no earlier mint can have used up the
    // refresh token. There is then nothing left to revoke.
    let is_refresh_token_unused = has_live_token || (task.tries == 1 && work.awaits.is_none());
    let minted = match app.minter.mint(mint).await {
        Err(failure) if failure.class == FailureClass::GrantRefused && is_refresh_token_unused => {
            return Ok(());
        }
        minted => minted?,
    };

    store_new_tokens(app, &task.revocation.id, &minted).await;
    order.tokens = vec![minted.token];
    app.minter.revoke(order).await
}

/// Stores newly minted tokens for the next attempt. A failure is only logged, because this attempt
/// can still succeed.
async fn store_new_tokens(app: &AppState, id: &RevocationId, minted: &Minted) {
    let (credential, keyring) = (&id.credential, app.keyring());
    let sealed = || -> Result<_, Error> {
        let mut new_material = BTreeMap::new();
        for (name, secret) in &minted.new_material {
            new_material.insert(
                name.clone(),
                keyring.seal(&Context::material(credential, name), secret)?,
            );
        }
        Ok(Command::RenewRevocation(RenewRevocation {
            revocation: id.clone(),
            token: keyring.seal(&Context::value(credential, &credential.key), &minted.token)?,
            lifetime_ms: minted.lifetime.map(millis),
            new_material,
        }))
    };

    let error = match sealed() {
        Ok(command) => app
            .proposer
            .propose(command)
            .await
            .err()
            .map(|e| e.to_string()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(error) = error {
        tracing::warn!(credential = %credential, error, "cannot store the new tokens of a revocation");
    }
}

/// Decrypts the material and the tokens of a revocation. `amendment` selects a pending version of
/// the connector's client, by the log position at which it was requested.
fn build_order(
    app: &AppState,
    task: &RevokeTask,
    work: &Work,
    amendment: Option<Position>,
) -> Result<RevokeOrder, Failure> {
    let (credential, keyring) = (&task.revocation.id.credential, app.keyring());
    let opened = |what: &str, opened: Result<Secret, Error>| {
        opened.map_err(|e| failure(FailureClass::Unsent, format!("cannot decrypt {what}: {e}")))
    };

    let mut secrets = BTreeMap::new();
    for (name, sealed) in &work.material {
        let context = Context::material(credential, name);
        secrets.insert(name.clone(), opened(name, keyring.open(&context, sealed))?);
    }

    // A connection authenticates with the current secrets of its connector's client.
    let state = app.view.state();
    if let Some(provider) = work.connector
        && let Some(template) = state.credentials.get(&CredentialId {
            provider,
            key: credential.key.clone(),
        })
    {
        // A connector without connections can get another client or endpoint, whose secrets do not
        // belong to this grant. That cannot have happened while this connection exists.
        let has_same_client = template.refresh.iter().any(|r| {
            r.config.has_client_of(&work.config) && r.config.revoke_url == work.config.revoke_url
        });
        let connection_exists = state.credentials.contains_key(credential);
        if has_same_client || connection_exists {
            let amended = amendment.and_then(|position| template.amended(position));
            secrets.extend(mint::secrets(app, amended.as_ref().unwrap_or(template))?);
        }
    }

    let value = Context::value(credential, &credential.key);
    let tokens = work.tokens.iter();
    let tokens = tokens.map(|sealed| opened("the token", keyring.open(&value, sealed)));
    Ok(RevokeOrder {
        credential: credential.clone(),
        config: work.config.clone(),
        secrets,
        tokens: tokens.collect::<Result<_, _>>()?,
        with_grant: task.revocation.target == Target::Grant,
        deadline: Arc::new(ClockDeadline::new(task.deadline, Arc::clone(&app.clock))),
    })
}

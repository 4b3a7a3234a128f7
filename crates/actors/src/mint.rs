//! Runs one mint: decrypts the credential's material, calls the issuer, and seals the result.
//!
//! The caller, `credential`, already holds the mint's ticket, and commits the result to the log.
//! The class of a failure matters to it: `Unsent` promises that the issuer got no request, while
//! `Unclear` means that a refresh token may have been used up.
//!
//! The material does not always come from the credential itself:
//! - A derived credential uses its parent's material. `Derivation` names both.
//! - A connection has its own refresh token, and takes the OAuth client from its connector's
//!   *template*.
//! - A new grant (a *trial*) or a changed client (an *amendment*) is stored beside the working
//!   material until a mint has tested it. An *epoch* identifies one configuration, and so tells a
//!   trial from the working one.

use std::collections::BTreeMap;
use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use evermint_core::client_secrets;
use evermint_core::credential::{Credential, Reason, RefreshConfig};
use evermint_core::derived::Derivation;
use evermint_core::granted::{Granted, Scopes};
use evermint_core::id::{CredentialId, Position};
use evermint_core::login_material::{LoginAccessToken, LoginMaterial};
use evermint_core::losses::GrantSource;
use evermint_core::mint::{
    Admission, Blocked, DueMint, Failure, FailureClass, FailureKind, MintOrder, Minted, SealedMint,
};
use evermint_core::priority::Priority;
use evermint_core::requester::Requester;
use evermint_core::secret::{Sealed, Secret};
use evermint_core::shared_grant::GrantToken;
use evermint_core::spent::{Fingerprint, REFRESH_TOKEN};
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::time::{UnixMs, millis};
use evermint_core::version::Feature;
use evermint_failpoint::{Point, check, reach};
use evermint_protocol::owner::MintTask;
use evermint_seal::{Context, refresh_token};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::Span;

use crate::app::AppState;
use crate::deadline::{ClockDeadline, ResponseWriter, TicketCheck};
use crate::derived;

/// Waits until this replica's rate limit, concurrency limit and circuit breaker for the issuer
/// allow the credential's next mint.
pub(crate) fn admission(
    app: &AppState,
    credential: &Arc<Credential>,
    derivation: Option<&Derivation>,
    priority: Priority,
) -> BoxFuture<'static, Admission> {
    // If the material cannot be decrypted, the mint gets an empty admission without waiting. It
    // then fails with that reason and sends nothing.
    with_due_mint(app, credential, derivation, priority, |due| {
        app.minter.admit(due)
    })
    .unwrap_or_else(|| Box::pin(ready(Box::new(()) as Admission)))
}

/// What keeps the next mint of a credential from being admitted.
pub(crate) fn blocked(app: &AppState, id: &CredentialId) -> Option<Blocked> {
    let facts = app.facts(&app.view.state(), id);
    let credential = facts.credential.as_ref()?;
    let borrower = facts.next_borrower();
    let priority = app.rank(id, borrower.unwrap_or(credential)).priority;
    let derivation = facts.derivation(credential, borrower);
    with_due_mint(app, credential, derivation.as_ref(), priority, |due| {
        app.minter.blocked(due)
    })?
}

/// Describes the next mint of a credential to `inspect`, with the details that decide its issuer's
/// queue and its priority there. Returns `None` if its material cannot be decrypted or put
/// together.
pub(crate) fn with_due_mint<T>(
    app: &AppState,
    credential: &Arc<Credential>,
    derivation: Option<&Derivation>,
    priority: Priority,
    inspect: impl FnOnce(DueMint<'_>) -> T,
) -> Option<T> {
    // Readers are served in the order of their arrival, however long ago their tokens expired.
    let needed_by = |subject: &Credential| match priority {
        Priority::Awaited => app.view.now(),
        Priority::Scheduled | Priority::Background => subject.needed_by(),
    };

    if let Some(derivation) = derivation {
        let (config, secrets) = input(app, credential, Some(derivation)).ok()?;
        let requester = Requester {
            source: GrantSource::for_credential(credential),
            ..Requester::new(&derivation.child, &config)
        };
        return Some(inspect(DueMint {
            config: &config,
            secrets: &secrets,
            requester: &requester,
            priority,
            needed_by: needed_by(&derivation.child),
            is_first: is_untried(&derivation.child),
            is_attended: false,
        }));
    }

    let is_attended = is_attended(credential);
    let is_trial = is_trial_next(credential);

    // A new grant that is on trial has its own configuration and material.
    let credential = &match credential.next_mint() {
        Some((refresh, ..)) => credential.in_epoch(refresh.epoch),
        None => Arc::clone(credential),
    };

    // A first mint does not wait for an issuer that is down, so that its failure tells the operator
    // why there is no token. Every idle user lacks a token too, but that is no new configuration.
    let is_idle_user = credential.is_connection()
        && credential
            .refresh
            .iter()
            .all(|refresh| !refresh.is_logging_in());
    let is_first = is_trial || (!is_idle_user && is_untried(credential));

    let (config, secrets) = input(app, credential, None).ok()?;

    // The working grant stays if a trial fails, and an operator is waiting for the result.
    let mut requester = Requester::new(credential, &config);
    requester.risks_grant &= !is_trial;

    Some(inspect(DueMint {
        config: &config,
        secrets: &secrets,
        requester: &requester,
        priority,
        needed_by: needed_by(credential),
        is_attended,
        is_first,
    }))
}

/// Whether the credential has neither a token nor a failed mint.
fn is_untried(credential: &Credential) -> bool {
    credential.value.is_none()
        && credential
            .refresh
            .iter()
            .all(|refresh| refresh.failures() == 0)
}

/// Whether the next mint tests a new grant.
fn is_trial_next(credential: &Credential) -> bool {
    match (credential.next_mint(), credential.trial()) {
        (Some((next, ..)), Some(trial)) => next.epoch == trial.refresh.epoch,
        _ => false,
    }
}

/// Whether a person has just asked for the next mint, by a login, new material or a rotation. It
/// then need not wait for the circuit breaker.
pub(crate) fn is_attended(credential: &Credential) -> bool {
    credential.next_mint().is_some_and(|(refresh, _, reason)| {
        let is_new_login = refresh.is_logging_in() && refresh.failures() == 0;

        is_trial_next(credential) || is_new_login || reason == Reason::Rotate
    })
}

/// The context of a mint's log lines.
pub(crate) fn span(task: &MintTask) -> Span {
    tracing::info_span!(
        "mint",
        credential = %task.credential.id,
        ticket = %task.ticket,
        attempt = task.credential.attempt.0,
        reason = task.credential.ticket().map(|t| t.reason.as_str()),
    )
}

/// Runs `task` until it ends or `abort` fires. The connection is closed when this returns.
///
/// A success is not logged here, because its response has to reach the journal first (guarantee G5
/// in `docs/internals/invariants.md`).
pub(crate) async fn run(
    app: &AppState,
    task: MintTask,
    admission: Option<Admission>,
    abort: oneshot::Receiver<()>,
) -> Result<SealedMint, Failure> {
    let _running = app.running_mints.enter();
    let result = tokio::select! {
        result = mint_catching_panics(app, &task, admission) => result,
        // The request may already have reached the issuer.
        Ok(()) = abort => Err(failure(
            FailureClass::Unclear,
            "the mint was aborted because the refresh was reconfigured".to_owned(),
        )),
    };

    if let Err(failure) = &result {
        tracing::warn!(
            class = ?failure.class,
            cause = failure.cause,
            remedy = failure.remedy,
            "mint failed"
        );
    }
    result
}

/// Runs the mint under the credential's lock, and turns a panic into a failure of this mint alone.
async fn mint_catching_panics(
    app: &AppState,
    task: &MintTask,
    admission: Option<Admission>,
) -> Result<SealedMint, Failure> {
    let _guard = app.mint_locks.lock(&task.credential.id).await;
    match AssertUnwindSafe(mint(app, task, admission))
        .catch_unwind()
        .await
    {
        Ok(result) => result,
        // The panic may have come after the request was sent.
        Err(_) => Err(failure(
            FailureClass::Unclear,
            "the strategy panicked; this is a bug in evermint".to_owned(),
        )),
    }
}

/// Sends the request, checks the result, and seals it for the journal and the log.
async fn mint(
    app: &AppState,
    task: &MintTask,
    admission: Option<Admission>,
) -> Result<SealedMint, Failure> {
    let (task, granted_at) = wait_for_ticket(app, task).await?;
    let task = &task;
    let order = build_order(app, task, admission)?;

    let key = task.credential.id.key.as_str();

    // `reach` and `check` are failpoints, at which tests stop the replica or inject an error.
    reach(Point::BeforeSend, key);
    let minted = app.minter.mint(order).await;
    let minted = minted
        .map_err(|failure| without_current_key(app, &task.credential, failure))
        .map_err(|failure| delay_retry_for_operator(app, task, failure))
        .map_err(|failure| mark_lost_response(app, failure))?;
    check(Point::AfterAnswer, key).map_err(|e| failure(FailureClass::Unclear, e.to_string()))?;

    // The refresh token belongs to the credential with the ticket, and the access token to its
    // `subject`, which may be a derived credential.
    let refresh_token_hashes = fingerprints(app, &task.credential, &minted);
    let (subject, minted) = match &task.derivation {
        Some(derivation) => (
            &derivation.child,
            derived::check_result(app, derivation, granted_at, minted)?,
        ),
        None => (&task.credential, minted),
    };

    // A key command usually prints the same key on every run. That is a success, and wakes no
    // reader, unless the key has expired.
    let is_unchanged = subject.has_key_command() && is_repeated(app, subject, &minted);
    let minted = cap_repeated_token(app, subject, granted_at, minted);
    if is_unchanged && minted.lifetime.is_some_and(|left| left.is_zero()) {
        let cause = "the command still prints the token that has expired";
        return Err(failure(FailureClass::UnknownRefusal, cause.to_owned()));
    }

    let mut sealed = seal(app, subject, minted)?;
    sealed.is_unchanged = is_unchanged;
    if !sealed.new_material.is_empty()
        && let Some((spent, unused)) = refresh_token_hashes
    {
        sealed.spent = Some(spent);
        sealed.unused = unused;
    }
    Ok(sealed)
}

/// Waits until the local state has the ticket. Returns the task with that state's credential, and
/// the time of the grant, from which the token's lifetime counts.
///
/// A follower can learn that its ticket was granted before it applies that entry. Only the ticket
/// says whether the mint tests an amendment: a pending change such as a new client secret. If the
/// follower sent the stored secret instead, its success would count for an amendment that the
/// issuer has never seen.
async fn wait_for_ticket(app: &AppState, task: &MintTask) -> Result<(MintTask, UnixMs), Failure> {
    if let Some(ticket) = task.credential.ticket()
        && ticket.id == task.ticket
    {
        return Ok((task.clone(), ticket.granted_at));
    }

    app.view
        .reached(task.granted_by, task.deadline.budget / 2)
        .await;

    // The wait has used part of the ticket's time. A request that starts too late could spend a
    // single-use token on a response that arrives after the deadline.
    let has_room = task.deadline.has_room(app.now().clocks);
    let state = app.view.state();
    if has_room
        && let Some(credential) = state.credentials.get(&task.credential.id)
        && let Some(ticket) = credential
            .ticket()
            .filter(|ticket| ticket.id == task.ticket)
    {
        let task = MintTask {
            credential: credential.in_epoch(ticket.epoch),
            ..task.clone()
        };
        return Ok((task, ticket.granted_at));
    }

    let cause = "the mint's ticket is no longer valid, or has not reached this replica in time";
    Err(failure(FailureClass::Unsent, cause.to_owned()))
}

/// Tells the cluster that this process has seen the response get lost, so that no crash is to blame.
fn mark_lost_response(app: &AppState, mut failure: Failure) -> Failure {
    if failure.class == FailureClass::Unclear && app.view.state().has(Feature::CountedLosses) {
        failure.kind = FailureKind::LostResponse;
    }
    failure
}

/// Delays the retry of a mint whose response is stored: it may contain the new refresh token, and
/// an operator needs time to read it.
fn delay_retry_for_operator(app: &AppState, task: &MintTask, mut failure: Failure) -> Failure {
    let stored = app.responses.get(&task.credential.id);
    let has_response = stored.iter().any(|response| response.ticket == task.ticket);
    let is_retry_risky = task
        .credential
        .refresh
        .iter()
        .any(|r| r.config.replay != ReplayPolicy::Safe);

    if has_response && is_retry_risky {
        failure.retry_after_ms = Some(app.view.state().settings().doubt_wait_ms);
    }
    failure
}

/// The keyed hashes of the refresh token that a mint has replaced and of the new one. With them,
/// the cluster recognizes a token that somebody submits again. `None` if the refresh token was not
/// replaced.
fn fingerprints(
    app: &AppState,
    credential: &Credential,
    minted: &Minted,
) -> Option<(Fingerprint, Option<Fingerprint>)> {
    let new = minted.new_material.get(REFRESH_TOKEN)?;

    let old = refresh_token::from_material(&secrets(app, credential).ok()?)?;

    let spent = app.keyring().fingerprint(None, &old).ok()?;
    let unused = app.keyring().fingerprint(None, new).ok();
    Some((spent, unused))
}

/// The keyed hash of the grant's token. Credentials with equal hashes share one grant, so revoking
/// it for one of them would cut off the others. `None` for a refresh token that rotates, because
/// that cannot be shared.
fn grant_token(app: &AppState, credential: &Credential, minted: &Minted) -> Option<GrantToken> {
    let refresh = credential.refresh.as_ref()?;
    if !refresh.config.strategy.has_long_lived_grant() {
        return None;
    }

    let token = match minted.new_material.get(REFRESH_TOKEN) {
        // A login's first token is new too, but that does not show that the issuer rotates.
        Some(first) if refresh.is_logging_in() => first.clone(),
        Some(_) => return None,
        None => refresh_token::from_material(&secrets(app, credential).ok()?)?,
    };
    if !matches!(LoginMaterial::parse(&token), LoginMaterial::AccessToken(_)) {
        return app
            .keyring()
            .fingerprint(None, &token)
            .ok()
            .map(GrantToken::Refresh);
    }

    // The login gave no refresh token, so its access token stands for the grant. Two logins can
    // store the same token with different expiries, so the expiry is left out of the hash.
    let without_expiry = LoginMaterial::AccessToken(LoginAccessToken {
        token: minted.token.clone(),
        expires_at: None,
    });
    app.keyring()
        .fingerprint(None, &without_expiry.encode())
        .ok()
        .map(GrantToken::Access)
}

/// If the mint has returned the current token again, limits its lifetime to the time that the
/// stored token has left at `granted_at`.
///
/// Some issuers return the same token until it expires. The repetition does not extend its
/// lifetime, whatever the response says. Each early return is a case in which the stored expiry
/// does not apply.
fn cap_repeated_token(
    app: &AppState,
    credential: &Credential,
    granted_at: UnixMs,
    mut minted: Minted,
) -> Minted {
    let Some(value) = &credential.value else {
        return minted;
    };

    // AWS keys from a command state the time of their expiry, or are valid for as long as the
    // command prints them.
    let is_from_command = credential
        .refresh
        .iter()
        .any(|r| r.config.strategy == Strategy::Exec);
    if is_from_command && minted.extra_outputs.contains_key("secret_access_key") {
        return minted;
    }

    // A command's key does not expire unless the key itself or the configuration limits its
    // lifetime. If the stored key has an expiry anyway, that may come from an earlier
    // configuration.
    let has_no_expiry = minted.lifetime.is_none()
        && credential
            .refresh
            .iter()
            .any(|r| r.config.is_key_command() && r.config.timing.max_lifetime_ms.is_none());
    if has_no_expiry {
        return minted;
    }

    let Some(stored_expiry) = value.expires_at else {
        return minted;
    };
    if !is_repeated(app, credential, &minted) || is_token_of_login(app, credential) {
        return minted;
    }

    // Without a stated lifetime, the expiry was our own assumption. If the issuer still gives the
    // token after that, the assumption was wrong.
    let left = stored_expiry.since(granted_at);
    if left.is_zero() && minted.lifetime.is_none() && !credential.has_key_command() {
        return minted;
    }

    minted.lifetime = Some(minted.lifetime.map_or(left, |lifetime| lifetime.min(left)));
    minted
}

/// Whether the credential serves the access token of a login that gave no refresh token. Each mint
/// returns that token, with the time that it really has left.
fn is_token_of_login(app: &AppState, credential: &Credential) -> bool {
    let stored = secrets(app, credential).ok();
    stored
        .and_then(|material| refresh_token::from_material(&material))
        .is_some_and(|token| matches!(LoginMaterial::parse(&token), LoginMaterial::AccessToken(_)))
}

/// Hides the stored key in the error of its command. The minter does not know that key.
fn without_current_key(app: &AppState, credential: &Credential, mut failure: Failure) -> Failure {
    if credential.has_key_command()
        && let Some(key) = derived::current_token(app, credential)
        && let Some(key) = key.expose_str()
    {
        failure.cause = failure.cause.replace(key, "[redacted]");
    }
    failure
}

/// Whether a mint has returned the credential's current value.
fn is_repeated(app: &AppState, credential: &Credential, minted: &Minted) -> bool {
    let Some(value) = &credential.value else {
        return false;
    };
    let is_current = |key, new: &Secret| {
        let current = value.outputs.get(key).and_then(|sealed| {
            let context = Context::value(&credential.id, key);
            app.keyring().open(&context, sealed).ok()
        });
        current.is_some_and(|current| current.expose() == new.expose())
    };

    // An AWS session is new if its session token is, even with the same access key id.
    let mut outputs = credential.refresh.iter().flat_map(|r| &r.config.outputs);
    let has_new_output = outputs.any(|(name, key)| {
        let new = minted.extra_outputs.get(name);
        new.is_some_and(|new| !is_current(key, new))
    });
    is_current(&credential.id.key, &minted.token) && !has_new_output
}

/// Decrypts the material that is stored in the credential itself.
pub(crate) fn secrets(
    app: &AppState,
    credential: &Credential,
) -> Result<BTreeMap<String, Secret>, Failure> {
    let material = credential.refresh.iter().flat_map(|r| &r.material);
    let opened = material.map(|(name, sealed)| {
        let context = Context::material(&credential.id, name);
        let secret = app.keyring().open(&context, sealed).map_err(|e| {
            failure(
                FailureClass::Unsent,
                format!("cannot decrypt material {name}: {e}"),
            )
        })?;
        Ok((name.clone(), secret))
    });
    opened.collect()
}

/// The configuration and the decrypted material of a mint.
fn input(
    app: &AppState,
    credential: &Credential,
    derivation: Option<&Derivation>,
) -> Result<(RefreshConfig, BTreeMap<String, Secret>), Failure> {
    let Some(derivation) = derivation else {
        return direct_input(app, credential);
    };

    let mut secrets = secrets(app, derivation.parent.as_deref().unwrap_or(credential))?;
    let config = derived::configure(app, derivation, &mut secrets)?;
    Ok((config, secrets))
}

/// Like [`input`], for a credential that is not derived from another one.
fn direct_input(
    app: &AppState,
    credential: &Credential,
) -> Result<(RefreshConfig, BTreeMap<String, Secret>), Failure> {
    // The ticket says whether this mint tests an amendment, which is stored wherever the client is.
    let amendment = credential.ticket().and_then(|ticket| ticket.amendment);
    let (config, own_secrets) = amended_input(app, credential, amendment)?;

    // A connection uses the client of its connector. While it tests a change to the connector, it
    // has its own copy.
    if !credential.is_connection() || credential.waiting().is_some() {
        return Ok((config, own_secrets));
    }

    // The app's secrets are read for each mint, so that new ones apply to all connections at once.
    let state = app.view.state();
    let template = state.template_of(credential).ok_or_else(deleted)?;
    let (template_config, mut secrets) = amended_input(app, template, amendment)?;
    secrets.extend(own_secrets);
    Ok((config.following(&template_config), secrets))
}

/// The configuration and the decrypted material of `stored`. `amendment` identifies the pending
/// change that this mint tests, by the log position of its request. It is applied if `stored` holds
/// that change, and ignored otherwise: a connection's amendment is in its connector's template.
fn amended_input(
    app: &AppState,
    stored: &Credential,
    amendment: Option<Position>,
) -> Result<(RefreshConfig, BTreeMap<String, Secret>), Failure> {
    let amended = amendment.and_then(|position| stored.amended(position));
    let minting = amended.as_ref().unwrap_or(stored);
    let refresh = minting.refresh.as_ref().ok_or_else(deleted)?;

    let mut material = secrets(app, minting)?;

    // The test has to show that the new secret works, so the request must not fall back to an old
    // one.
    if amended.is_some() {
        client_secrets::remove_fallback(&mut material, &secrets(app, stored)?);
    }
    Ok((refresh.config.as_ref().clone(), material))
}

/// The failure of a mint whose configuration no longer exists.
fn deleted() -> Failure {
    let cause = "the refresh was deleted before the mint began";
    failure(FailureClass::Unsent, cause.to_owned())
}

/// Assembles everything that the crate `minter` needs to send the request.
fn build_order(
    app: &AppState,
    task: &MintTask,
    admission: Option<Admission>,
) -> Result<MintOrder, Failure> {
    let credential = &task.credential;
    let refresh = credential.refresh.as_ref().ok_or_else(deleted)?;
    let (config, secrets) = input(app, credential, task.derivation.as_ref())?;

    let subject = task.derivation.as_ref().map_or(credential, |d| &d.child);
    let deadline = ClockDeadline::new(task.deadline, Arc::clone(&app.clock));
    let mut deadline = deadline.with_admission(admission, Requester::new(subject, &config));

    // This request may use up a refresh token. The leader therefore confirms the ticket before it
    // is sent, and a response that cannot be parsed is saved for the operator.
    if refresh.config.strategy.consumes_material() {
        deadline = deadline.with_ticket_check(TicketCheck {
            view: Arc::clone(&app.view),
            credential: credential.id.clone(),
            ticket: task.ticket,
        });
        deadline = deadline.with_response_writer(ResponseWriter {
            responses: Arc::clone(&app.responses),
            keyring: Arc::clone(&app.keyring),
            replica: app.me.replica,
            credential: Arc::clone(credential),
            ticket: task.ticket,
            epoch: refresh.epoch,
            position: app.view.state().meta.position,
        });
    }

    Ok(MintOrder {
        credential: credential.id.clone(),
        ticket: task.ticket,
        config,
        secrets,
        deadline: Arc::new(deadline),
    })
}

/// Encrypts the token, its additional outputs (such as the session token of AWS) and any new
/// material, and adds what the response says about the grant. Fails if an output that the
/// configuration declares is missing.
fn seal(
    app: &AppState,
    credential: &Credential,
    mut minted: Minted,
) -> Result<SealedMint, Failure> {
    let id = &credential.id;
    let seal = |context: Context<'_>, secret: &Secret| -> Result<Sealed, Failure> {
        app.keyring().seal(&context, secret).map_err(|e| {
            failure(
                FailureClass::Unclear,
                format!("cannot encrypt the issuer's response: {e}"),
            )
        })
    };

    let token = seal(Context::value(id, &id.key), &minted.token)?;
    let mut outputs = BTreeMap::from([(id.key.clone(), token)]);
    let declared = credential.refresh.iter().flat_map(|r| &r.config.outputs);
    for (output, key) in declared {
        let secret = minted.extra_outputs.get(output).ok_or_else(|| Failure {
            remedy: "find out why it is missing, or remove the output from the refresh".to_owned(),
            ..failure(
                FailureClass::UnknownRefusal,
                format!("the issuer's response does not contain {output}"),
            )
        })?;
        outputs.insert(key.clone(), seal(Context::value(id, key), secret)?);
    }

    // A token with more access than was requested must not be served. New material is still kept.
    if minted.excess.is_some() {
        outputs.clear();
    }

    let mut new_material = BTreeMap::new();
    for (name, secret) in &minted.new_material {
        let sealed = seal(Context::material(id, name), secret)?;
        new_material.insert(name.clone(), sealed);
    }

    let granted = grant_details(app, credential, &mut minted);
    let is_grant = credential
        .refresh
        .iter()
        .any(|r| r.config.strategy.has_long_lived_grant());

    Ok(SealedMint {
        spent: None,
        unused: None,
        is_unchanged: false,
        outputs,
        lifetime_ms: minted.lifetime.map(millis),
        new_material,
        material_lifetimes_ms: minted
            .material_lifetimes
            .into_iter()
            .map(|(name, lifetime)| (name, millis(lifetime)))
            .collect(),
        excess: minted.excess,
        settings: minted.settings,
        granted: if is_grant { granted.stored() } else { None },
    })
}

/// What a mint has revealed about its grant. Takes the account out of `minted`.
fn grant_details(app: &AppState, credential: &Credential, minted: &mut Minted) -> Granted {
    // A refresh may name the account differently than the login did, so it only fills a gap.
    let learns_account = credential
        .refresh
        .iter()
        .any(|refresh| refresh.is_logging_in() || refresh.account().is_none());

    Granted {
        token: grant_token(app, credential, minted),
        scopes: minted.scopes.as_deref().and_then(Scopes::new),
        account: if learns_account && !credential.is_derived() {
            minted.account.take()
        } else {
            None
        },
        ..Granted::default()
    }
}

pub(crate) fn failure(class: FailureClass, cause: String) -> Failure {
    Failure {
        class,
        cause,
        remedy: String::new(),
        kind: Default::default(),
        retry_after_ms: None,
    }
}

//! Runs one mint: opens the material, calls the issuer, and seals the result.

use std::collections::BTreeMap;
use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use evermint_core::credential::Reason;
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::derived::Derivation;
use evermint_core::granted::{Granted, Scopes};
use evermint_core::mint::FailureKind;
use evermint_core::mint::{
    Admission, DueMint, Failure, FailureClass, MintOrder, Minted, SealedMint,
};
use evermint_core::secret::{Sealed, Secret};
use evermint_core::shared_grant::GrantToken;
use evermint_core::spent::SOLE_TOKEN;
use evermint_core::spent::{Fingerprint, REFRESH_TOKEN};
use evermint_core::strategy::ReplayPolicy;
use evermint_core::time::millis;
use evermint_core::version::Feature;
use evermint_failpoint::{Point, check, reach};
use evermint_protocol::owner::MintTask;
use evermint_seal::{Context, refresh_token};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::Instrument;

use crate::app::AppState;
use crate::deadline::{ClockDeadline, ResponseWriter, TicketCheck};
use crate::{derived, trace};

/// Waits until the issuer admits a mint of this credential.
pub(crate) fn admission(
    app: &AppState,
    credential: &Arc<Credential>,
    derivation: Option<&Derivation>,
) -> BoxFuture<'static, Admission> {
    // If the material cannot be opened, the mint fails with that reason and sends nothing.
    with_due_mint(app, credential, derivation, |due| app.minter.admit(due))
        .unwrap_or_else(|| Box::pin(ready(Box::new(()) as Admission)))
}

/// Describes the next mint of a credential to `inspect`. Returns `None` if its material cannot be opened.
pub(crate) fn with_due_mint<T>(
    app: &AppState,
    credential: &Arc<Credential>,
    derivation: Option<&Derivation>,
    inspect: impl FnOnce(DueMint<'_>) -> T,
) -> Option<T> {
    let is_untried = |credential: &Credential| {
        credential.value.is_none()
            && credential
                .refresh
                .iter()
                .all(|refresh| refresh.failures == 0)
    };

    if let Some(derivation) = derivation {
        let (config, secrets) = input(app, credential, Some(derivation)).ok()?;
        return Some(inspect(DueMint {
            config: &config,
            secrets: &secrets,
            workspace: &derivation.child.workspace,
            is_keep_alive: false,
            needed_by: derivation.child.needed_by(),
            is_first: is_untried(&derivation.child),
            is_attended: false,
        }));
    }

    // A new grant that is on trial has its own configuration and material.
    let is_keep_alive = app.is_keep_alive(credential);
    let is_attended = is_attended(credential);
    let epoch = credential.next_mint().map(|(refresh, ..)| refresh.epoch);
    let is_trial = epoch.is_some() && epoch == credential.trial().map(|t| t.refresh.epoch);
    let credential = &epoch.map_or_else(|| Arc::clone(credential), |e| credential.in_epoch(e));

    let (config, secrets) = input(app, credential, None).ok()?;
    Some(inspect(DueMint {
        config: &config,
        secrets: &secrets,
        workspace: &credential.workspace,
        is_keep_alive,
        needed_by: credential.needed_by(),
        is_attended,
        is_first: is_trial || (!is_keep_alive && is_untried(credential)),
    }))
}

/// Whether a person has just asked for the next mint: by a login, new material or a rotation.
pub(crate) fn is_attended(credential: &Credential) -> bool {
    credential.next_mint().is_some_and(|(refresh, _, reason)| {
        let is_trial = credential
            .trial()
            .is_some_and(|trial| trial.refresh.epoch == refresh.epoch);
        is_trial || reason == Reason::Rotate || (refresh.is_logging_in() && refresh.failures == 0)
    })
}

/// Leaves out what replicas of an earlier release do not expect in the log.
pub(crate) fn for_the_log(app: &AppState, mut failure: Failure) -> Failure {
    if !app.view.state().has(Feature::FailureKinds) {
        failure.kind = FailureKind::Other;
    }
    failure
}

/// Runs `task` until it ends or `abort` fires. The connection is closed when this returns.
pub(crate) async fn run(
    app: &AppState,
    task: MintTask,
    admission: Option<Admission>,
    abort: oneshot::Receiver<()>,
) -> Result<SealedMint, Failure> {
    let span = tracing::info_span!(
        "mint",
        { trace::CREDENTIAL } = %task.credential.id,
        { trace::TICKET } = %task.ticket,
        { trace::ATTEMPT } = task.credential.attempt.0,
        { trace::REASON } = task.credential.ticket().map(|t| t.reason.as_str()),
    );
    async {
        let result = tokio::select! {
            result = guarded(app, &task, admission) => result,
            Ok(()) = abort => Err(failure(
                FailureClass::Unclear,
                "the mint was aborted because the refresh was reconfigured".to_owned(),
            )),
        };
        match &result {
            Ok(mint) => tracing::info!(lifetime_ms = mint.lifetime_ms, "minted"),
            Err(failure) => tracing::warn!(
                class = ?failure.class,
                cause = failure.cause,
                remedy = failure.remedy,
                "mint failed"
            ),
        }
        result.map_err(|failure| for_the_log(app, failure))
    }
    .instrument(span)
    .await
}

/// Catches panics of a strategy, so that only its own mint fails.
async fn guarded(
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
        Err(_) => Err(failure(
            FailureClass::Unclear,
            "the strategy panicked; this is a bug in evermint".to_owned(),
        )),
    }
}

async fn mint(
    app: &AppState,
    task: &MintTask,
    admission: Option<Admission>,
) -> Result<SealedMint, Failure> {
    let task = &with_ticket(app, task).await?;
    let order = order(app, task, admission)?;
    let key = task.credential.id.key.as_str();
    reach(Point::BeforeSend, key);
    let minted = app.minter.mint(order).await;
    let minted = minted.map_err(|failure| with_time_to_read(app, task, failure))?;
    check(Point::AfterAnswer, key).map_err(|e| failure(FailureClass::Unclear, e.to_string()))?;
    let tokens = fingerprints(app, &task.credential, &minted);
    let (subject, minted) = match &task.derivation {
        Some(derivation) => (&derivation.child, derived::review(app, derivation, minted)?),
        None => (&task.credential, minted),
    };
    let sealed = seal(app, subject, cap_repeated_token(app, subject, minted))?;
    let (spent, unused) = tokens.filter(|_| !sealed.new_material.is_empty()).unzip();
    Ok(SealedMint {
        spent,
        unused: unused.flatten(),
        ..sealed
    })
}

/// Waits until the local state has the ticket, which says whether the mint tests an amendment.
///
/// A follower can learn of the grant before it applies it. If it sent the stored secret then, its success would
/// count for an amendment that the issuer has never seen.
async fn with_ticket(app: &AppState, task: &MintTask) -> Result<MintTask, Failure> {
    let has_ticket = task
        .credential
        .ticket()
        .is_some_and(|ticket| ticket.id == task.ticket);
    if has_ticket || task.derivation.is_some() || !app.view.state().has(Feature::PendingAmendments)
    {
        return Ok(task.clone());
    }

    app.view
        .reached(task.granted_by, task.deadline.budget / 2)
        .await;
    let state = app.view.state();
    if let Some(credential) = state.credentials.get(&task.credential.id)
        && let Some(ticket) = credential
            .ticket()
            .filter(|ticket| ticket.id == task.ticket)
    {
        return Ok(MintTask {
            credential: credential.in_epoch(ticket.epoch),
            ..task.clone()
        });
    }

    let cause = "the ticket has ended, or has not reached this replica in time";
    Err(failure(FailureClass::Unsent, cause.to_owned()))
}

/// Delays the retry of a mint whose response is stored: it may contain the new refresh token, and an operator needs
/// time to read it.
fn with_time_to_read(app: &AppState, task: &MintTask, mut failure: Failure) -> Failure {
    let stored = app.responses.get(&task.credential.id);
    let mut refresh = task.credential.refresh.iter();
    if stored.is_some_and(|response| response.ticket == task.ticket)
        && refresh.any(|r| r.config.replay != ReplayPolicy::Safe)
    {
        failure.retry_after_ms = Some(app.view.state().settings().doubt_wait_ms);
    }
    failure
}

/// The fingerprints of the refresh token that a mint has replaced and of the new one, once all replicas can store them.
fn fingerprints(
    app: &AppState,
    credential: &Credential,
    minted: &Minted,
) -> Option<(Fingerprint, Option<Fingerprint>)> {
    let (new, state) = (minted.new_material.get(REFRESH_TOKEN)?, app.view.state());
    if !state.has(Feature::SpentTokens) {
        return None;
    }
    let old = refresh_token::of(&secrets(app, credential).ok()?)?;
    let workspace = (!state.has(Feature::KnownTokens)).then_some(&credential.workspace);
    let of = |token| app.keyring().fingerprint(workspace, token).ok();
    Some((of(&old)?, of(new).filter(|_| workspace.is_none())))
}

/// The token by which other holders of this grant are recognized. A refresh token that rotates cannot be shared.
fn grant_token(app: &AppState, credential: &Credential, minted: &Minted) -> Option<GrantToken> {
    let refresh = credential.refresh.as_ref()?;
    if !refresh.config.strategy.has_lasting_grant() || !app.view.state().has(Feature::SharedGrants)
    {
        return None;
    }

    let token = match minted.new_material.get(REFRESH_TOKEN) {
        Some(first) if refresh.is_logging_in() => first.clone(),
        Some(_) => return None,
        None => refresh_token::of(&secrets(app, credential).ok()?)?,
    };
    if !token.expose().starts_with(SOLE_TOKEN.as_bytes()) {
        return app
            .keyring()
            .fingerprint(None, &token)
            .ok()
            .map(GrantToken::Refresh);
    }

    // Each login stores the same access token with its own expiry, so that is left out.
    let timeless = Secret::new([SOLE_TOKEN.as_bytes(), b":", minted.token.expose()].concat());
    app.keyring()
        .fingerprint(None, &timeless)
        .ok()
        .map(GrantToken::Access)
}

/// Some issuers return the same token until it expires. The repetition does not extend its lifetime, whatever the response says.
fn cap_repeated_token(app: &AppState, credential: &Credential, mut minted: Minted) -> Minted {
    let key = &credential.id.key;
    let Some((value, ticket)) = credential.value.as_ref().zip(credential.ticket()) else {
        return minted;
    };
    let current = value.outputs.get(key).and_then(|sealed| {
        let context = Context::value(&credential.id, key);
        app.keyring().open(&context, sealed).ok()
    });
    let is_repeated = current.is_some_and(|current| current.expose() == minted.token.expose());
    if let Some(end) = value.expires_at.filter(|_| is_repeated) {
        let left = end.since(ticket.granted_at);
        minted.lifetime = Some(minted.lifetime.map_or(left, |lifetime| lifetime.min(left)));
    }
    minted
}

/// Decrypts the material of a refresh.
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
        // The ticket says whether this mint tests an amendment, which is stored wherever the client is.
        let amendment = credential.ticket().and_then(|ticket| ticket.amendment);
        let amended = amendment.and_then(|asked| credential.amended(asked));
        let credential = amended.as_ref().unwrap_or(credential);

        let config = credential
            .refresh
            .as_ref()
            .map(|r| r.config.as_ref().clone());
        let (config, own) = (config.ok_or_else(deleted)?, secrets(app, credential)?);
        // A connection that tests a change of its connector has all of that itself.
        if !credential.is_connection() || credential.waiting().is_some() {
            return Ok((config, own));
        }
        // The app's secrets are read for each mint, so that new ones apply to all connections at once.
        let state = app.view.state();
        let template = state.template_of(credential).ok_or_else(deleted)?;
        let amended = amendment.and_then(|asked| template.amended(asked));
        let template = amended.as_ref().unwrap_or(template);
        let shared = &template.refresh.as_ref().ok_or_else(deleted)?.config;
        let mut secrets = secrets(app, template)?;
        secrets.extend(own);
        return Ok((config.following(shared), secrets));
    };
    let mut secrets = secrets(app, derivation.parent.as_deref().unwrap_or(credential))?;
    let config = derived::configure(app, derivation, &mut secrets)?;
    Ok((config, secrets))
}

fn deleted() -> Failure {
    let cause = "the refresh was deleted before the mint began";
    failure(FailureClass::Unsent, cause.to_owned())
}

fn order(
    app: &AppState,
    task: &MintTask,
    admission: Option<Admission>,
) -> Result<MintOrder, Failure> {
    let credential = &task.credential;
    let refresh = credential.refresh.as_ref().ok_or_else(deleted)?;
    let (config, secrets) = input(app, credential, task.derivation.as_ref())?;
    let deadline = ClockDeadline::new(task.deadline, Arc::clone(&app.clock));
    let mut deadline = deadline.admitted(admission);
    if refresh.config.strategy.consumes_material() {
        deadline = deadline.confirmed_by(TicketCheck {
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

/// Seals all outputs that the refresh declares. The mint fails if one of them is missing.
fn seal(app: &AppState, credential: &Credential, minted: Minted) -> Result<SealedMint, Failure> {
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
    if minted.excess.is_some() {
        outputs.clear();
    }
    let mut new_material = BTreeMap::new();
    for (name, secret) in &minted.new_material {
        let sealed = seal(Context::material(id, name), secret)?;
        new_material.insert(name.clone(), sealed);
    }
    let is_grant = credential
        .refresh
        .iter()
        .any(|r| r.config.strategy.has_lasting_grant());

    // A refresh may name the account differently than the login did, so it only fills a gap.
    let learns_account = credential
        .refresh
        .iter()
        .any(|refresh| refresh.is_logging_in() || refresh.account().is_none());
    let granted = Granted {
        token: grant_token(app, credential, &minted),
        scopes: minted.scopes.as_deref().and_then(Scopes::new),
        account: if learns_account && !credential.is_derived() {
            minted.account
        } else {
            None
        },
        ..Granted::default()
    };
    Ok(SealedMint {
        spent: None,
        unused: None,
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
        granted: granted
            .stored()
            .filter(|_| is_grant && app.view.state().has(Feature::ConnectionDetails)),
    })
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

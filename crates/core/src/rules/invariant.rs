//! Invariants of each state and of each step, one function for each. The simulation checks them
//! after every step, and replicas check them in debug builds.
//!
//! Names such as G1 refer to the numbered guarantees in `docs/internals/invariants.md`.
//!
//! In the checks of a step, `was` and `is` are the same record before and after the command.

use std::collections::BTreeSet;

use crate::audit::Trail;
use crate::bundle;
use crate::command::{AbandonTicket, Command, CommitMint, FailMint, Outcome, Refusal};
use crate::credential::{Credential, Phase, Value};
use crate::derived;
use crate::id::ProviderId;
use crate::placement::shard_of;
use crate::provider::Sandbox;
use crate::revocation::{ENDED_MAX, Revocation, TRIES_MAX, UNREVOKED_MAX};
use crate::state::State;
use crate::time::UnixMs;
use crate::version::Feature;

/// A violated invariant, which is always a bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{promise}: {what}")]
pub struct Violation {
    /// The name of the invariant.
    pub promise: &'static str,
    /// A description of the violation.
    pub what: String,
}

fn violated<T>(promise: &'static str, what: impl Into<String>) -> Result<T, Violation> {
    Err(Violation {
        promise,
        what: what.into(),
    })
}

/// Checks the invariants of one state.
///
/// # Errors
/// The first violation.
pub fn check(state: &State) -> Result<(), Violation> {
    references_exist(state)?;
    indices_agree(state)?;
    variable_names_are_unique(state)?;
    revocations_are_bounded(state)?;
    g17_narrowed_users_get_derived_credentials(state)?;
    connections_belong_to_connectors(state)?;
    for credential in state.credentials.values() {
        g1_the_ticket_is_the_newest_attempt(credential)?;
        credential_is_consistent(state, credential)?;
    }
    Ok(())
}

/// Checks the invariants of one step.
///
/// # Errors
/// The first violation.
pub fn check_step(before: &State, after: &State) -> Result<(), Violation> {
    history_goes_forward(before, after)?;
    for (id, was) in &before.credentials {
        if let Some(is) = after.credentials.get(id) {
            g1_g3_tickets_are_fenced(was, is)?;
            g13_a_trial_replaces_a_grant_only_by_a_mint(was, is)?;
            g1_a_family_has_one_ticket(before, was, is)?;
        }
    }
    for (id, was) in &before.revocations {
        if let Some(is) = after.revocations.get(id) {
            revocations_are_claimed(was, is)?;
        }
    }
    shard_epochs_grow(before, after)?;
    g10_the_audit_trail_is_one_chain(before, after)?;
    g6_bundles_never_grow_older(before, after)
}

/// Checks that a refused command has changed nothing but the log position, the clock and the stored
/// answers.
///
/// The exceptions are results of mints, whose requests have already had an effect at the issuer:
/// - A [voided](Refusal::Voided) result frees its ticket.
/// - A result that a revocation waits for is added to that revocation.
/// - A late response without a new refresh token ends the wait for that response.
/// - The response for a derived credential stores its parent's new refresh token.
///
/// # Errors
/// The records that have changed.
pub fn check_refusal(
    before: &State,
    after: &State,
    command: &Command,
    outcome: &Outcome,
) -> Result<(), Violation> {
    let Err(refusal) = outcome else {
        return Ok(());
    };
    if may_keep_changes(before, command, refusal, after.meta.clock) {
        return Ok(());
    }

    // Build the state that the refusal should leave: the old one, plus the bookkeeping that every
    // command does. That includes forgetting the clock changes that have become final.
    let mut expected = before.clone();
    expected.meta.position = after.meta.position;
    expected.meta.clock = after.meta.clock;
    expected
        .meta
        .clock_changes
        .forget_confirmed(after.meta.clock);
    expected.answers = after.answers.clone();
    expected.answer_order = after.answer_order.clone();

    // A retried proposal only gets its stored answer and skips `forget_confirmed`, so an unchanged
    // list of clock changes is correct too.
    if after.meta.clock_changes == before.meta.clock_changes {
        expected.meta.clock_changes = before.meta.clock_changes.clone();
    }

    // The second exception above: the result of the mint goes to a revocation.
    if is_awaited_by_revocation(before, command) {
        expected.revocations = after.revocations.clone();
    }
    if expected == *after {
        return Ok(());
    }

    let changed: BTreeSet<_> = expected
        .keys()
        .chain(after.keys())
        .filter(|key| expected.record(key) != after.record(key))
        .collect();
    violated(
        "a refused command changes nothing",
        format!("{} ({refusal}) changed {changed:?}", command.name()),
    )
}

/// Whether the refusal is an exception that may change a credential or a sandbox.
fn may_keep_changes(before: &State, command: &Command, refusal: &Refusal, now: UnixMs) -> bool {
    let is_atomic = before.has(Feature::AtomicRefusals);

    match (command, refusal) {
        (_, Refusal::Voided) => true,
        (Command::CommitMint(commit), _) => {
            let Some(credential) = before.credentials.get(&commit.credential) else {
                return false;
            };
            let is_for_child = credential
                .open_ticket()
                .is_some_and(|t| t.derived.is_some());

            match refusal {
                Refusal::TicketNotCurrent => credential.superseded_ticket(commit.ticket).is_some(),
                // Earlier releases also keep the verdict on an amendment that the mint has tested.
                Refusal::WrongOutputs => is_for_child || !is_atomic,
                _ => false,
            }
        }
        // Earlier releases delete an expired sandbox of the same name before they check the rest.
        (Command::CreateSandbox(_) | Command::CreateForSet(_), _) if !is_atomic => before
            .sandboxes
            .values()
            .any(|sandbox| sandbox.is_expired(now)),
        _ => false,
    }
}

/// Whether the command ends a mint whose tokens have to be revoked.
fn is_awaited_by_revocation(state: &State, command: &Command) -> bool {
    let (Command::CommitMint(CommitMint {
        credential, ticket, ..
    })
    | Command::FailMint(FailMint {
        credential, ticket, ..
    })
    | Command::AbandonTicket(AbandonTicket { credential, ticket })) = command
    else {
        return false;
    };

    state
        .revocations_of(credential)
        .filter_map(|revocation| revocation.work())
        .any(|work| work.awaits == Some(*ticket))
}

/// Every object that another object refers to exists.
fn references_exist(state: &State) -> Result<(), Violation> {
    let promise = "references lead somewhere";
    for provider in state.providers.values() {
        if state.credentials_of(provider).count() != provider.credentials.len() {
            return violated(
                promise,
                format!("provider {} lacks a credential", provider.id),
            );
        }
    }

    for id in state.credentials.keys() {
        let listed = state
            .providers
            .get(&id.provider)
            .is_some_and(|p| p.credentials.contains(&id.key));
        if !listed && !id.key.is_derived() {
            return violated(promise, format!("credential {id} has no provider"));
        }
    }

    for sandbox in state.sandboxes.values() {
        if let Some(id) = sandbox
            .providers
            .iter()
            .find(|id| !state.providers.contains_key(*id))
        {
            return violated(promise, format!("sandbox {} uses {id}", sandbox.id));
        }
    }

    for client in state.clients.values() {
        let mut named = client.config.named_providers();
        if let Some(provider) = named.find(|id| !state.providers.contains_key(id)) {
            return violated(promise, format!("client {} uses {provider}", client.id));
        }
    }

    for route in state.routes.values() {
        if !state.providers.contains_key(&route.provider) {
            return violated(promise, format!("route {} has no provider", route.name));
        }
    }
    Ok(())
}

/// The indices in memory equal those that a restart would rebuild from the stored records.
fn indices_agree(state: &State) -> Result<(), Violation> {
    let rebuilt = State::from_records(state.records());
    match rebuilt {
        Ok(rebuilt) if rebuilt == *state => Ok(()),
        Ok(_) => violated("records are the whole state", "the indices differ"),
        Err(e) => violated("records are the whole state", e.to_string()),
    }
}

/// Attempts to revoke are limited, and ended revocations are removed.
fn revocations_are_bounded(state: &State) -> Result<(), Violation> {
    let promise = "revocations come to an end";
    let mut ended = 0;
    for (id, revocation) in &state.revocations {
        match revocation.work() {
            Some(work)
                if (work.tries > TRIES_MAX && !work.retries_for_days)
                    || work.until < work.due_at =>
            {
                return violated(promise, format!("{id:?}: {} tries", work.tries));
            }
            Some(_) => {}
            None => ended += 1,
        }
    }

    // Failed and kept revocations are limited separately, each to `UNREVOKED_MAX`.
    if ended > ENDED_MAX + 2 * UNREVOKED_MAX {
        violated(promise, format!("{ended} are remembered"))
    } else {
        Ok(())
    }
}

/// Within a provider and within a sandbox, each variable name belongs to one credential.
fn variable_names_are_unique(state: &State) -> Result<(), Violation> {
    let check_unique = |providers: &[ProviderId], sandbox: Option<&Sandbox>, whose: String| {
        let mut seen = BTreeSet::new();
        let known = providers.iter().filter_map(|id| state.providers.get(id));
        for provider in known {
            let attachment = sandbox.map(|s| s.attachment(provider.id));
            let attachment = attachment.unwrap_or_default();
            for name in state.names_of(provider) {
                if !seen.insert(attachment.variable(name)) {
                    return violated("names are given once", format!("{whose}: {name}"));
                }
            }
        }
        Ok(())
    };

    for id in state.providers.keys() {
        check_unique(&[*id], None, format!("provider {id}"))?;
    }
    for sandbox in state.sandboxes.values() {
        check_unique(
            &sandbox.providers,
            Some(sandbox.as_ref()),
            format!("sandbox {}", sandbox.id),
        )?;
    }
    Ok(())
}

/// G1: the ticket of a credential, current or in doubt, is the newest attempt.
fn g1_the_ticket_is_the_newest_attempt(credential: &Credential) -> Result<(), Violation> {
    let ticket = match &credential.phase {
        Phase::Idle => return Ok(()),
        Phase::Ticketed(ticket) => ticket,
        Phase::InDoubt(doubt) => &doubt.ticket,
    };

    // One exception: a trial of a new grant takes newer tickets while the working grant is in
    // doubt, and that doubt returns afterwards with its older attempt. The trial is gone by then,
    // so this accepts an older doubt of any refresh that has ever been changed.
    let was_changed = credential.refresh.iter().any(|r| r.changes.is_some());
    let is_resumed =
        was_changed && credential.ticket().is_none() && ticket.attempt < credential.attempt;
    if ticket.attempt != credential.attempt && !is_resumed {
        return violated("G1 one ticket", format!("{}: {ticket:?}", credential.id));
    }
    Ok(())
}

/// A credential's position and value are not newer than the state, and it belongs to the shard that
/// its id selects.
fn credential_is_consistent(state: &State, credential: &Credential) -> Result<(), Violation> {
    let promise = "values are of their time";
    if credential.touched > state.meta.position {
        return violated(promise, format!("{} was touched later", credential.id));
    }
    if let Some(value) = &credential.value
        && (value.generation > credential.generation
            || !value.outputs.contains_key(&credential.id.key))
    {
        return violated(promise, format!("{} has a foreign value", credential.id));
    }
    if credential.home_shard(state) != shard_of(&credential.id, state.settings().shards) {
        return violated(promise, format!("{} is in a foreign shard", credential.id));
    }
    Ok(())
}

/// The position increases, and the clock and the counters never decrease.
fn history_goes_forward(before: &State, after: &State) -> Result<(), Violation> {
    let (was, is) = (&before.meta, &after.meta);
    let forward = was.position < is.position
        && was.clock <= is.clock
        && was.next_replica <= is.next_replica
        && was.placement_version <= is.placement_version;
    if forward {
        Ok(())
    } else {
        violated("history goes forward", format!("{was:?} then {is:?}"))
    }
}

/// G1 and G3: generation and attempt never decrease. A value changes only together with its
/// generation, by one, and for a refreshed credential only when the current ticket is settled.
fn g1_g3_tickets_are_fenced(was: &Credential, is: &Credential) -> Result<(), Violation> {
    if is.attempt < was.attempt || is.attempt.0 > was.attempt.0 + 1 {
        return violated("G1 one ticket", format!("{}: attempt jumped", is.id));
    }
    if is.generation < was.generation || is.generation.0 > was.generation.0 + 1 {
        return violated("G3 fenced results", format!("{}: generation jumped", is.id));
    }
    if is.attempt > was.attempt && matches!(was.phase, Phase::Ticketed(_)) {
        return violated("G1 one ticket", format!("{}: ticket replaced", is.id));
    }

    // A value may disappear without a new generation: when its refresh or its parent's is revoked,
    // or when the token of a connection is dropped.
    let may_lose_value = is.refresh.is_none() || is.is_derived() || is.is_connection();
    let is_dropped = is.value.is_none() && may_lose_value && was.refresh.is_some();
    let is_unchanged = is_same_value(was.value.as_deref(), is.value.as_deref());
    if is.generation == was.generation && !is_unchanged && !is_dropped {
        return violated("G3 fenced results", format!("{}: value changed", is.id));
    }

    // Static and pushed values need no ticket, and a credential that borrows tickets has none of
    // its own.
    let is_mintable = |c: &Credential| {
        let mut refreshes = c.refresh.iter();
        refreshes.any(|r| !r.config.strategy.is_pushed())
    };
    let minted = is.generation > was.generation && is_mintable(was);
    if minted && matches!(was.phase, Phase::Idle) && !was.borrows_tickets() {
        return violated("G3 fenced results", format!("{}: no ticket", is.id));
    }
    Ok(())
}

/// G1 for a grant: a credential that borrows tickets has none of its own, and gets a value only
/// under its parent's.
fn g1_a_family_has_one_ticket(
    before: &State,
    was: &Credential,
    is: &Credential,
) -> Result<(), Violation> {
    let parent_ticket = derived::parent(before, &is.id).and_then(|parent| parent.open_ticket());
    let is_for_child =
        parent_ticket.is_some_and(|ticket| ticket.derived.as_ref() == Some(&is.id.key));
    let is_minted = is.generation > was.generation;
    if is.borrows_tickets() && (is.phase != Phase::Idle || (is_minted && !is_for_child)) {
        violated("G1 one ticket", format!("{}: not its parent's", is.id))
    } else {
        Ok(())
    }
}

/// G17: a derived credential exists as long as it has users or a reusable token, and has no material.
/// Its users get nothing else.
fn g17_narrowed_users_get_derived_credentials(state: &State) -> Result<(), Violation> {
    let promise = "G17 narrowed tokens";
    for child in state.credentials.values().filter(|c| c.is_derived()) {
        let has_material = child.refresh.iter().any(|r| !r.material.is_empty());
        let is_orphan =
            derived::parent(state, &child.id).is_none() && !derived::is_used(state, &child.id);

        // The stored flag `is_unused` has to be set exactly if no client or running sandbox needs
        // the credential.
        let has_wrong_flag = child.is_unused() == derived::is_needed(state, &child.id);
        if has_material || child.narrowing().is_none() || is_orphan || has_wrong_flag {
            return violated(
                promise,
                format!("{} is not a derived credential in use", child.id),
            );
        }
    }

    for sandbox in state.sandboxes.values() {
        for (provider, attachment) in &sandbox.attachments {
            let Some(narrowed) = &attachment.narrowed else {
                continue;
            };
            let child = derived::used(state, *provider, narrowed);
            if child.and_then(|child| child.narrowing()) != Some(&narrowed.narrowing) {
                return violated(
                    promise,
                    format!("sandbox {} lacks {}", sandbox.id, narrowed.key),
                );
            }
        }
    }
    Ok(())
}

/// Each connection has a connector and is the only one of its user, and a template is never minted.
fn connections_belong_to_connectors(state: &State) -> Result<(), Violation> {
    let promise = "connections belong to connectors";
    for provider in state.providers.values().filter(|p| !p.is_plain()) {
        let credential = state.sole_credential(provider);
        let holds = credential.is_some_and(|credential| match &provider.connection {
            // A connector. Its credential is the template, which has never had a ticket.
            None => credential.is_template() && credential.attempt.0 == 0,
            // A connection. Its credential names the same connector, whose template exists, and the
            // index of connections leads from its user back to it.
            Some(connection) => {
                credential.connector() == Some(connection.connector)
                    && state.template_of(credential).is_some()
                    && state.connection(connection.connector, &connection.user) == Some(provider)
            }
        });
        if !holds {
            return violated(promise, format!("provider {}", provider.id));
        }
    }
    Ok(())
}

/// G13: the refresh of a trial becomes the credential's own only together with a new value.
fn g13_a_trial_replaces_a_grant_only_by_a_mint(
    was: &Credential,
    is: &Credential,
) -> Result<(), Violation> {
    // Each configured refresh has its own epoch. So the trial was adopted if the credential's
    // refresh now has the epoch that the trial's had. That takes a mint under the trial's ticket
    // (`is_on_trial`), which increases the generation.
    let both = was.trial().zip(is.refresh.as_ref());
    let is_adopted = both.is_some_and(|(trial, refresh)| trial.refresh.epoch == refresh.epoch);
    if is_adopted && !(was.is_on_trial() && is.generation > was.generation) {
        violated("G13", format!("{}: replaced without a mint", is.id))
    } else {
        Ok(())
    }
}

/// Each attempt is counted when it is claimed, one at a time. An ended revocation does not change.
fn revocations_are_claimed(was: &Revocation, is: &Revocation) -> Result<(), Violation> {
    let promise = "revocations are claimed";
    let holds = match (was.work(), is.work()) {
        (None, _) => was == is,
        (Some(_), None) => true,
        (Some(was), Some(is)) => match (&was.claim, &is.claim) {
            // With the same count, a claim may stay or end, but none may appear.
            (_, None) | (Some(_), Some(_)) if is.tries == was.tries => true,
            // A new claim, which may replace an earlier one, counts as one more try.
            (_, Some(_)) => is.tries == was.tries + 1,
            // The count has changed without a claim.
            (_, None) => false,
        },
    };
    if holds {
        Ok(())
    } else {
        violated(promise, format!("{was:?} then {is:?}"))
    }
}

/// Whether two values have the same outputs; their other fields are not compared. An output that is
/// sealed with a newer data key counts as the same, because its plaintext cannot be compared.
fn is_same_value(was: Option<&Value>, is: Option<&Value>) -> bool {
    match (was, is) {
        (None, None) => true,
        (Some(was), Some(is)) => {
            let mut seals = was.outputs.values().zip(is.outputs.values());
            was.outputs.keys().eq(is.outputs.keys())
                && seals.all(|(was, is)| was == is || was.key < is.key)
        }
        (None, Some(_)) | (Some(_), None) => false,
    }
}

/// The fields of a value that must not change within a generation of a bundle. Of the outputs,
/// these are only the names, because a key rotation seals them again.
fn without_secrets(value: &Value) -> impl PartialEq + use<> {
    let Value {
        outputs,
        issued_at,
        expires_at,
        expires_by_date: _,
        refusal: _,
        generation,
        position,
    } = value;
    let names: Vec<_> = outputs.keys().cloned().collect();
    (names, *issued_at, *expires_at, *generation, *position)
}

/// G10: new records continue the chain of their part, and after removing old records, the rest
/// still continues from the last removed one.
fn g10_the_audit_trail_is_one_chain(before: &State, after: &State) -> Result<(), Violation> {
    let promise = "G10 every mint is explained";
    for trail in [Trail::Security, Trail::Routine] {
        let mut end = before.meta.head(trail);
        let numbers = after.audit_numbers(trail);
        for record in numbers.range(end.number + 1..).map(|n| &after.audit[n]) {
            if record.previous != end.digest {
                return violated(promise, format!("record {} does not follow", record.number));
            }
            end = record.link();
        }
        if end != after.meta.head(trail) {
            return violated(promise, format!("the trail ends at {}", end.number));
        }

        // The anchor is the last removed record, so the oldest remaining one has to follow it.
        let anchor = after.meta.anchor(trail);
        let goes_on = match numbers.get_min() {
            Some(oldest) => {
                *oldest > anchor.number && after.audit[oldest].previous == anchor.digest
            }
            None => anchor == end,
        };
        if !goes_on {
            return violated(promise, format!("records after {} are gone", anchor.number));
        }
    }

    // Both chains share one sequence of numbers, and the records that this step adds skip none. The
    // trail as a whole can have gaps, because a restore jumps ahead on purpose.
    let newest = |state: &State| {
        let meta = &state.meta;
        meta.audit_head.number.max(meta.routine_head.number)
    };
    let added = after.audit.range(newest(before) + 1..).count() as u64;
    if added == newest(after) - newest(before) {
        Ok(())
    } else {
        violated(promise, "a number was skipped".to_owned())
    }
}

fn shard_epochs_grow(before: &State, after: &State) -> Result<(), Violation> {
    for (shard, was) in &before.shards {
        let holds = after.shards.get(shard).is_some_and(|is| {
            is.epoch > was.epoch
                || (is.epoch == was.epoch && (is.replica, is.session) == (was.replica, was.session))
        });
        if !holds {
            return violated("shard epochs grow", format!("{shard:?}"));
        }
    }
    Ok(())
}

/// G6 on one replica: a sandbox's bundle never becomes older, and its inputs change only together
/// with its generation.
fn g6_bundles_never_grow_older(before: &State, after: &State) -> Result<(), Violation> {
    for id in before.sandboxes.keys() {
        let (Some(was), Some(is)) = (bundle::inputs(before, *id), bundle::inputs(after, *id))
        else {
            continue;
        };
        if is.generation < was.generation {
            return violated("G6 no time travel", format!("sandbox {id}"));
        }

        // The parts of the inputs that a sandbox can observe.
        let content = |inputs: &bundle::Inputs| {
            let attached = inputs.attached.iter().map(|a| {
                let credentials = a.credentials.iter().map(|c| {
                    let epoch = c.refresh.as_ref().map(|r| r.epoch);
                    (c.id.clone(), c.value.as_deref().map(without_secrets), epoch)
                });
                let credentials: Vec<_> = credentials.collect();
                (a.provider.config.clone(), a.profile.clone(), credentials)
            });
            let routes = inputs.routes.iter().map(|r| {
                let value = r.credential.as_ref().and_then(|c| c.value.as_deref());
                let value = value.map(without_secrets);
                let config = r.provider.config.clone();
                (r.route.clone(), config, r.profile.clone(), value)
            });
            (attached.collect::<Vec<_>>(), routes.collect::<Vec<_>>())
        };
        if is.generation == was.generation && content(&was) != content(&is) {
            return violated(
                "G6 no time travel",
                format!("sandbox {id}: content changed within a generation"),
            );
        }
    }
    Ok(())
}

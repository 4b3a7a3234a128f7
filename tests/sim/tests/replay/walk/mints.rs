//! The commands of the mint protocol, and those of revocations.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::command::*;
use evermint_core::credential::{Credential, Phase, Reason, Ticket};
use evermint_core::granted::{Granted, Scopes};
use evermint_core::id::TicketId;
use evermint_core::mint::{Failure, FailureClass, FailureKind, SealedMint};
use evermint_core::revocation::Stage;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::version::Feature;

use super::{Maker, Walk, providers, readers};

/// Most steps continue the mints of the focus.
pub(super) const MAKERS: &[Maker] = &[|walk| match walk.rng.below(100) {
    0 | 1 => pass_credential(walk),
    2..=6 => end_superseded_ticket(walk),
    7..=11 => continue_revocation(walk),
    12 => fail_in_a_row(walk),
    13 | 14 => change_while_narrowed(walk),
    15 => report_key_in_a_row(walk),
    _ => continue_mint(walk),
}];

const CLASSES: &[FailureClass] = &[
    FailureClass::Unsent,
    FailureClass::Transient,
    FailureClass::Throttled,
    FailureClass::Unclear,
    FailureClass::UnknownRefusal,
    FailureClass::GrantRefused,
    FailureClass::ConfigRefused,
];

/// Many failures within a short time, of which the last ones differ.
fn fail_in_a_row(walk: &mut Walk<'_>) -> Option<Command> {
    let usual = walk.rng.pick(CLASSES);
    for left in (0..walk.rng.range(3, 18)).rev() {
        let class = if left < 3 {
            walk.rng.pick(CLASSES)
        } else {
            usual
        };
        let now = walk.now;
        walk.make(start_mint);
        walk.now = now;

        let (holder, _) = ticket_holder(walk)?;
        let fail = FailMint {
            credential: holder.id.clone(),
            ticket: holder.ticket()?.id,
            failure: failure(walk, class),
        };
        walk.propose(Command::FailMint(fail));
    }
    None
}

/// Tests a change of a provider that has derived credentials, while its issuer works.
fn change_while_narrowed(walk: &mut Walk<'_>) -> Option<Command> {
    walk.focus = Some(providers::credential(walk)?.id.clone());
    walk.issuer_failure = None;
    for change in [readers::narrow, providers::amend_refresh] {
        walk.make(change);
        for _ in 0..4 {
            walk.make(continue_mint);
        }
    }
    None
}

/// An API refuses and accepts a key again and again, and its command prints no other.
fn report_key_in_a_row(walk: &mut Walk<'_>) -> Option<Command> {
    let mut credentials = walk.state().credentials.values();
    walk.focus = Some(credentials.find(|c| c.has_key_command())?.id.clone());

    for _ in 0..30 {
        walk.now.0 += walk.rng.range(0, 120_000);
        walk.make(readers::report_key);

        let now = walk.now;
        walk.make(start_mint);
        walk.now = now;

        let holder = walk.focused()?;
        let ticket = holder.ticket()?;
        let mut mint = response(walk, &holder, ticket);
        (mint.is_unchanged, mint.lifetime_ms) = (true, None);
        walk.propose(mint.commit(holder.id.clone(), ticket.id));
    }
    None
}

fn start_mint(walk: &mut Walk<'_>) -> Option<Command> {
    let (holder, subject) = ticket_holder(walk)?;
    grant_ticket(walk, &holder, &subject)
}

fn continue_mint(walk: &mut Walk<'_>) -> Option<Command> {
    let (holder, subject) = ticket_holder(walk)?;
    match &holder.phase {
        Phase::Ticketed(ticket) => Some(end_ticket(walk, &holder, ticket)),
        Phase::InDoubt(doubt) if walk.rng.chance(400) => {
            Some(end_ticket(walk, &holder, &doubt.ticket))
        }
        Phase::InDoubt(_) | Phase::Idle => grant_ticket(walk, &holder, &subject),
    }
}

/// The credential that gets the next ticket, and the one that gets its token.
fn ticket_holder(walk: &mut Walk<'_>) -> Option<(Arc<Credential>, Arc<Credential>)> {
    let mut subject = walk.focused()?;
    if walk.rng.chance(300) {
        let children = evermint_core::derived::children(walk.state(), &subject.id);
        subject = walk.choose(children.cloned().collect()).unwrap_or(subject);
    }

    let state = walk.state();
    if subject.is_template() {
        subject = Arc::clone(state.canary_of(&subject.id)?);
    }
    if subject.borrows_tickets() {
        let parent = state.credentials.get(&subject.id.parent()?)?;
        return Some((Arc::clone(parent), subject));
    }
    Some((Arc::clone(&subject), subject))
}

fn grant_ticket(walk: &mut Walk<'_>, holder: &Credential, subject: &Credential) -> Option<Command> {
    let (refresh, due_at, reason) = match holder.next_mint() {
        Some(next) => next,
        None => (holder.refresh.as_ref()?, walk.now, Reason::Due),
    };

    // An owner waits until the mint is due, but `apply` does not depend on that.
    let is_near = due_at.0 < walk.now.0 + 100_000_000;
    if is_near && walk.rng.chance(600) {
        walk.now = walk.now.max(due_at);
    }

    let assignment = walk.state().shards.get(&holder.shard).cloned()?;
    Some(Command::GrantTicket(GrantTicket {
        credential: holder.id.clone(),
        ticket: TicketId(walk.rng.id()),
        owner: assignment.replica,
        session: assignment.session,
        shard_epoch: assignment.epoch,
        epoch: refresh.epoch,
        expected_generation: holder.generation,
        expected_attempt: holder.attempt,
        reason,
        budget_ms: 0,
        derived: (subject.id != holder.id).then(|| subject.id.key.clone()),
    }))
}

fn end_ticket(walk: &mut Walk<'_>, holder: &Credential, open: &Ticket) -> Command {
    if walk.rng.chance(120) {
        let class = walk.rng.pick(CLASSES);
        walk.issuer_failure = walk.sometimes(550, class);
    }

    let (credential, ticket) = (holder.id.clone(), open.id);
    let class = match walk.rng.below(20) {
        0 => return Command::AbandonTicket(AbandonTicket { credential, ticket }),
        1 | 2 => return Command::ExpireTicket(ExpireTicket { credential, ticket }),
        3..=5 => Some(walk.rng.pick(CLASSES)),
        _ => walk.issuer_failure,
    };
    match class {
        Some(class) => Command::FailMint(FailMint {
            credential,
            ticket,
            failure: failure(walk, class),
        }),
        None => response(walk, holder, open).commit(credential, ticket),
    }
}

fn end_superseded_ticket(walk: &mut Walk<'_>) -> Option<Command> {
    let (holder, _) = ticket_holder(walk)?;
    let ticket = holder.refresh.as_ref()?.superseded_tickets().first()?;
    Some(response(walk, &holder, ticket).commit(holder.id.clone(), ticket.id))
}

fn failure(walk: &mut Walk<'_>, class: FailureClass) -> Failure {
    let (kind, cause) = match class {
        FailureClass::ConfigRefused => walk.rng.pick(&[
            (FailureKind::InvalidClient, "invalid_client"),
            (FailureKind::InvalidScope, "invalid_scope"),
            (FailureKind::Other, "invalid_request"),
        ]),
        _ => (FailureKind::Other, "an error"),
    };
    let retry_after_ms = walk.rng.pick(&[500, 10_000, 400_000, 5_000_000]);

    Failure {
        class,
        kind,
        cause: format!("the issuer answered {cause}"),
        remedy: walk.rng.pick(&["", "ask the issuer"]).to_owned(),
        retry_after_ms: walk.sometimes(250, retry_after_ms),
    }
}

fn response(walk: &mut Walk<'_>, holder: &Credential, ticket: &Ticket) -> SealedMint {
    let config = holder.refresh_of(ticket.epoch).map(|r| &r.config);
    let is_key = config.is_some_and(|config| config.is_key_command());
    let rotates = config.is_some_and(|config| config.strategy.consumes_material());

    let lifetime_ms = walk
        .rng
        .pick(&[300, 20_000, 200_000, 3_600_000, 86_400_000]);
    let mut mint = SealedMint {
        outputs: BTreeMap::from([(ticket.subject(&holder.id).key, walk.new_secret())]),
        lifetime_ms: walk.sometimes(if is_key { 250 } else { 900 }, lifetime_ms),
        new_material: BTreeMap::new(),
        material_lifetimes_ms: BTreeMap::new(),
        spent: None,
        unused: None,
        excess: None,
        settings: BTreeMap::new(),
        granted: None,
        is_unchanged: is_key && walk.rng.chance(600),
    };

    if rotates && walk.rng.chance(850) {
        let name = REFRESH_TOKEN.to_owned();
        mint.new_material.insert(name.clone(), walk.new_secret());
        if walk.rng.chance(250) {
            let lifetime_ms = walk.rng.pick(&[100_000, 7_200_000]);
            mint.material_lifetimes_ms.insert(name, lifetime_ms);
        }
    }
    if walk.state().has(Feature::ConnectionDetails) && walk.rng.chance(400) {
        let scopes = walk.rng.pick(&["read", "read write"]);
        mint.granted = Some(Box::new(Granted {
            scopes: Some(Scopes::from(scopes.to_owned())),
            ..Granted::default()
        }));
    }
    if ticket.derived.is_some() && walk.rng.chance(100) {
        mint.outputs.clear();
        mint.excess = Some("too many scopes".to_owned());
    }
    mint
}

fn pass_credential(walk: &mut Walk<'_>) -> Option<Command> {
    let credential = walk.focused()?;
    Some(Command::PassCredential(PassCredential {
        credential: credential.id.clone(),
        owner: walk.state().shards.get(&credential.shard)?.replica,
        attempt: credential.attempt,
        cause: "the breaker is open".to_owned(),
    }))
}

fn continue_revocation(walk: &mut Walk<'_>) -> Option<Command> {
    let all = walk.state().revocations.values();
    let open = all.filter(|revocation| matches!(revocation.stage, Stage::Open(_)));
    let stored = walk.choose(open.cloned().collect())?;
    let Stage::Open(work) = &stored.stage else {
        return None;
    };
    let revocation = stored.id.clone();

    if work.claim.is_none() {
        let assignment = walk.state().shards.get(&stored.shard)?;
        return Some(Command::ClaimRevocation(ClaimRevocation {
            revocation,
            owner: assignment.replica,
            session: assignment.session,
            shard_epoch: assignment.epoch,
            expected_tries: work.tries,
        }));
    }
    if walk.rng.chance(400) {
        return Some(Command::RenewRevocation(RenewRevocation {
            revocation,
            token: walk.new_secret(),
            lifetime_ms: Some(60_000),
            new_material: BTreeMap::new(),
        }));
    }
    Some(Command::SettleRevocation(SettleRevocation {
        revocation,
        tries: work.tries,
        failure: walk.issuer_failure.map(|class| failure(walk, class)),
    }))
}

//! The health checks that need only the replicated state.
//!
//! Readers of any workspace see the findings, so these only count objects and never name them.

use std::time::Duration;

use evermint_core::connector::problems::Summary;
use evermint_core::material_expiry::URGENT;
use evermint_core::revocation::{End, Stage};
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::webhook::expires_soon;
use evermint_proto::v1::ClusterCheck;
use evermint_seal::rotation;

use super::warning;

/// Background work that is this late is stuck.
const LATE: Duration = Duration::from_secs(300);

/// A narrowed credential without a token is reported once its mint is overdue by this time, because
/// a task is waiting for it.
const MINT_LATE: Duration = Duration::from_secs(2);

/// How long a revocation is reported after it was given up.
const FAILURE_SHOWN: Duration = Duration::from_secs(3_600);

pub(super) fn checks(state: &State, now: UnixMs) -> [ClusterCheck; 9] {
    let some = |count: usize, what: &str| (count > 0).then(|| format!("{count} {what}"));

    let waiting = state.derived_credentials().filter(|credential| {
        let has_token = credential
            .value
            .iter()
            .any(|value| value.expires_at.is_none_or(|end| end > now));
        !has_token
            && credential
                .refresh
                .iter()
                .any(|r| r.failures() > 0 || now.since(r.due_at()) > MINT_LATE)
    });

    let connectors = Summary::of_all(state).into_values().filter(|summary| {
        summary
            .problems
            .iter()
            .any(|problem| summary.is_serious(problem))
    });

    let webhooks = state.webhooks.all.values().filter(|webhook| {
        let oldest = state.webhooks.waiting(webhook.id).next();
        let is_stuck =
            oldest.is_some_and(|(_, event)| event.failures > 0 || now.since(event.at) > LATE);
        webhook.deliveries.is_gone || is_stuck
    });

    let revocations = state
        .revocations
        .values()
        .filter(|revocation| match &revocation.stage {
            Stage::Open(work) => work.tries > 1 || now.since(work.next_at()) > LATE,
            Stage::Ended(ended) => {
                matches!(ended.end, End::NotRevoked(_)) && now.since(ended.at) < FAILURE_SHOWN
            }
        });

    let ending = state
        .credentials_of_named_providers()
        .filter(|c| expires_soon(c, now, state.clock_ahead()));
    // A client that was created with a lifetime of at most two weeks is meant to expire, and is not
    // reported.
    let clients = state.clients.values().filter(|client| {
        client.is_expired(now + URGENT)
            && !client.is_expired(now)
            && !client.is_expired(client.created_at + URGENT * 2)
    });

    let sandboxes = state.deletable_sandboxes(now.minus(LATE), usize::MAX);

    let refused = state
        .credentials_of_named_providers()
        .filter(|c| c.has_key_warning());

    let stale = if state.data_keys.len() > 1 {
        rotation::stale_count(state)
    } else {
        0
    };
    [
        warning(
            "narrowings",
            some(
                waiting.count(),
                "narrowed credentials have no token, so their tasks fail",
            ),
            "run `evermint explain PROVIDER --workspace WORKSPACE` on their provider to see the \
             cause; if the mints are only queued, raise `issuers.requests_per_minute`",
        ),
        warning(
            "connectors",
            some(connectors.count(), "connectors fail for their users"),
            "`evermint doctor --workspace default` names them, with the causes",
        ),
        warning(
            "webhooks",
            some(webhooks.count(), "webhooks are not receiving their events"),
            "`evermint webhook list --workspace WORKSPACE` shows the cause",
        ),
        warning(
            "revocations",
            some(
                revocations.count(),
                "revocations fail, so their tokens may still be valid",
            ),
            "`evermint audit --kind revocation` shows the finished ones; revoke their tokens at the issuer",
        ),
        warning(
            "credential-expiry",
            some(
                ending.count(),
                "static credentials, keys or grants expire within a week, or have expired",
            ),
            "the metric evermint_material_remaining_seconds names their providers; replace or delete them",
        ),
        warning(
            "refused-keys",
            some(refused.count(), "keys are refused by their APIs"),
            "`evermint provider refresh status --problems --all-workspaces` names them",
        ),
        warning(
            "client-expiry",
            some(clients.count(), "clients expire within a week"),
            "`evermint client list --all-workspaces` shows them; extend or replace them",
        ),
        warning(
            "sandbox-expiry",
            some(
                sandboxes.len(),
                "sandboxes have expired but were not removed",
            ),
            "look at the leader's log",
        ),
        warning(
            "key-rotation",
            some(stale, "secrets are still encrypted with an old data key"),
            "`evermint keys status` shows the progress, and the leader's log the cause",
        ),
    ]
}

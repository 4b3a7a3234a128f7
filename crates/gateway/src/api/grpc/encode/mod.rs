//! Encodes core types as messages of `evermint.v1`.
//!
//! The state has times of the cluster clock, which can differ from real time. Operators get them as
//! calendar dates.

pub(crate) mod change;
mod replay;

use std::cell::LazyCell;

use evermint_core::audit::{AuditEvent, AuditRecord, Link, MintEnd};
use evermint_core::change::ChangeState;
use evermint_core::client::IdentityRule;
use evermint_core::credential::{
    Credential, Doubt, LostMint, Phase, Reason, Refresh, Ticket, Verdict,
};
use evermint_core::derived;
use evermint_core::destinations::ProviderDestinations;
use evermint_core::failover::Failover;
use evermint_core::id::ProviderId;
use evermint_core::material_expiry;
use evermint_core::profile::catalog::Catalog;
use evermint_core::provider::{Provider, Route, Sandbox};
use evermint_core::revocation::{self, Hold, Revocation, Stage, Target};
use evermint_core::settings::Settings;
use evermint_core::state::State;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::suggest;
use evermint_core::suggestion::name_credential;
use evermint_core::time::UnixMs;
use evermint_proto::v1;
use evermint_protocol::voters::VoterHealth;

use super::sandboxes::attachment;
use crate::bundle::encode::verdict;
use crate::login_advice;
use crate::operations::plan::own_issuer::given_settings;
use crate::ports::MemberRole;

/// An optional value as text, which is empty without a value.
pub(crate) fn text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Each of the values as text.
pub(crate) fn texts(values: impl IntoIterator<Item: ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn reason(reason: Reason) -> v1::Reason {
    match reason {
        Reason::First => v1::Reason::First,
        Reason::Due => v1::Reason::Due,
        Reason::Retry => v1::Reason::Retry,
        Reason::Rotate => v1::Reason::Rotate,
        Reason::AfterDoubt => v1::Reason::AfterDoubt,
        Reason::Rejected => v1::Reason::Rejected,
        Reason::ShortLived => v1::Reason::ShortLived,
    }
}

pub(crate) fn role(role: MemberRole) -> v1::Role {
    match role {
        MemberRole::Leader => v1::Role::Leader,
        MemberRole::Follower => v1::Role::Follower,
        MemberRole::Candidate => v1::Role::Candidate,
        MemberRole::Learner => v1::Role::Learner,
        MemberRole::Down => v1::Role::Down,
    }
}

pub(crate) fn health(health: Option<VoterHealth>) -> v1::Health {
    match health {
        None => v1::Health::Unspecified,
        Some(VoterHealth::Stable) => v1::Health::Stable,
        Some(VoterHealth::Settling) => v1::Health::Settling,
        Some(VoterHealth::Silent) => v1::Health::Silent,
        Some(VoterHealth::Lost) => v1::Health::Lost,
    }
}

pub(crate) fn provider(
    state: &State,
    catalog: &Catalog,
    provider: &Provider,
    now: UnixMs,
) -> v1::Provider {
    let destinations = LazyCell::new(|| ProviderDestinations::in_state(state, catalog, provider));
    let stopped_routes = state.routes_of(provider).filter_map(|route| {
        Some(v1::StoppedRoute {
            name: route.name.to_string(),
            problem: destinations.conflict_of(&route.name)?.to_string(),
        })
    });
    v1::Provider {
        stopped_routes: stopped_routes.collect(),
        id: provider.id.to_string(),
        workspace: provider.workspace.to_string(),
        name: provider.name.to_string(),
        r#type: provider.kind.to_string(),
        config: given_settings(&provider.config),
        credentials: state
            .credentials_of(provider)
            .map(|c| credential(state, c, &destinations, now))
            .collect(),
        labels: provider.labels.clone(),
        version: provider.version,
        created_at_ms: provider.created_at.0,
    }
}

fn credential(
    state: &State,
    credential: &Credential,
    servers: &ProviderDestinations<'_>,
    now: UnixMs,
) -> v1::Credential {
    let mut destinations = servers.for_key(&credential.id.key);
    if destinations.endpoints.is_empty() && destinations.model_apis.is_empty() {
        let gateway = servers.local_gateway(&credential.id.key);
        destinations.endpoints.extend(gateway);
    }
    let all = destinations.all();
    let value = credential.value.as_ref();
    v1::Credential {
        key: credential.id.key.to_string(),
        refreshed: credential.refresh.is_some(),
        refusal: refused_key(state, credential),
        live: value.is_some_and(|v| !v.is_expired(now)),
        generation: credential.generation.0,
        expires_at_ms: value.and_then(|v| v.expires_at).map(date(state)),
        verdict: verdict(credential.verdict(now)).into(),
        outputs: credential
            .names()
            .into_iter()
            .filter(|name| **name != credential.id.key)
            .map(ToString::to_string)
            .collect(),
        route_only_destinations: texts(destinations.route_only()),
        destinations: texts(&all),
        withheld: !destinations.withheld.is_empty() && all.is_empty(),
        destination_doubt: servers.doubt_about(&credential.id.key).unwrap_or_default(),
    }
}

pub(crate) fn refused_key(state: &State, credential: &Credential) -> Option<v1::RefusedKey> {
    let refusal = credential.key_refusal()?;
    let provider = state.providers.get(&credential.id.provider)?;
    Some(v1::RefusedKey {
        workspace: provider.workspace.to_string(),
        provider: provider.name.to_string(),
        credential_key: credential.id.key.to_string(),
        since_ms: state.date(refusal.since).0,
        host: refusal.host.clone(),
        cause: refusal.cause(credential),
        remedy: evermint_core::refused_key::remedy(provider, credential),
    })
}

pub(crate) fn route(state: &State, route: &Route) -> v1::Route {
    let provider = state.providers.get(&route.provider);
    v1::Route {
        workspace: route.workspace.to_string(),
        name: route.name.to_string(),
        provider: provider_name(state, route.provider),
        credential_key: text(route.credential.as_ref()),
        effective_credential_key: text(provider.and_then(|provider| route.token(provider))),
        model: route.model.clone(),
        timeout_secs: route.timeout_secs,
        limit_models: route.limit_models,
        url: text(route.upstream.url.as_ref()),
        protocol: text(route.upstream.protocol),
        headers: route
            .upstream
            .headers
            .iter()
            .map(|(name, value)| (name.clone(), value.to_string()))
            .collect(),
        version: route.version,
    }
}

pub(crate) fn sandbox(
    state: &State,
    catalog: &Catalog,
    sandbox: &Sandbox,
    now: UnixMs,
) -> v1::Sandbox {
    let attachments = sandbox.providers.iter().filter_map(|id| {
        let terms = sandbox.attachments.get(id)?;
        let narrowed = terms.narrowed.as_ref();
        let child = narrowed.and_then(|narrowed| derived::used(state, *id, narrowed));
        Some(v1::Attachment {
            derived: child.and_then(|child| refresh(state, catalog, child, now)),
            ..attachment::encode(provider_name(state, *id), terms)
        })
    });

    v1::Sandbox {
        id: sandbox.id.to_string(),
        workspace: sandbox.workspace.to_string(),
        name: sandbox.name.to_string(),
        providers: sandbox
            .providers
            .iter()
            .map(|id| provider_name(state, *id))
            .collect(),
        version: sandbox.version,
        created_at_ms: sandbox.created_at.0,
        identity: sandbox.identity.as_ref().map(identity_login),
        attachments: attachments.collect(),
        expires_at_ms: sandbox.expires_at.map(date(state)),
        user: text(sandbox.user.as_ref()),
        backend: text(
            sandbox
                .backend
                .and_then(|id| Some(&state.clients.get(&id)?.name)),
        ),
        allowed_hosts: texts(&sandbox.allowed_hosts),
    }
}

pub(super) fn identity_login(identity: &IdentityRule) -> v1::IdentityLogin {
    v1::IdentityLogin {
        issuer: identity.issuer.clone(),
        audience: identity.audience.clone(),
        claims: identity.claims.clone(),
        require_workspace: identity.require_workspace,
    }
}

/// Converts times of the cluster clock to dates.
fn date(state: &State) -> impl Fn(UnixMs) -> u64 {
    move |at| state.date(at).0
}

/// The name of a provider; empty if it is deleted.
fn provider_name(state: &State, id: ProviderId) -> String {
    text(state.providers.get(&id).map(|p| &p.name))
}

const OVERDUE_CAUSE: &str =
    "a new value is overdue: the values of this credential are pushed, and none has arrived";

/// The status of a refresh; `None` if the credential has none.
pub(crate) fn refresh(
    state: &State,
    catalog: &Catalog,
    credential: &Credential,
    now: UnixMs,
) -> Option<v1::RefreshStatus> {
    if let Some(trial) = credential.trial() {
        return refresh(state, catalog, &credential.with_trial(trial), now).map(change::on_trial);
    }
    let refresh = credential.refresh.as_ref()?;
    let config = &refresh.config;
    let value = credential.value.as_ref();
    let due = credential.due();

    // A narrowed credential that waits for its parent shows the parent's health.
    let blocking = derived::blocking_parent(state, credential).and_then(|p| p.refresh.as_ref());
    let health = blocking.unwrap_or(refresh).health();
    let date = date(state);
    let push_due = credential.push_due();
    let owner = state.providers.get(&credential.id.provider);
    let name = owner.map_or("PROVIDER", |owner| owner.name.as_str());
    let workspace = credential.workspace.as_str();
    let key = credential.id.key.as_str();

    let deadlines = material_expiry::deadlines(refresh);
    let login_expires_at = deadlines.get("refresh_token").copied();
    let (cause, mut remedy) = match push_due.filter(|due| *due <= now) {
        Some(_) => (
            OVERDUE_CAUSE.to_owned(),
            suggest!(
                "provider update {} --credential {}=@FILE --credential-expires-at {}=TIME",
                name,
                key,
                key
            )
            .in_workspace(workspace)
            .line(),
        ),
        None if health.cause.is_empty() => material_expiry::warning(&deadlines, state.date(now))
            .map_or_default(|(cause, remedy)| (cause, remedy.to_owned())),
        // The stored remedy is part of the replicated state, so it cannot change, and it does not
        // name the provider.
        None if refresh.is_restored() => (
            health.cause.clone(),
            format!(
                "if nothing has refreshed this credential since, {} uses the token; otherwise \
                 authorize again",
                suggest!("provider rotate {} --credential-key {}", name, key)
                    .in_workspace(workspace)
            ),
        ),
        None => (
            health.cause.clone(),
            name_credential(&health.remedy, workspace, name, key),
        ),
    };
    let current = blocking.map_or_else(|| credential.verdict(now), |_| health.verdict);
    // The warning is about the material that expires first.
    let first = deadlines.iter().min_by_key(|(_, end)| **end);
    let login_ends_soon = first.is_some_and(|(name, end)| {
        name == "refresh_token" && end.since(state.date(now)) <= material_expiry::SOON
    });
    let needs_login =
        current == Verdict::NeedsReauthorization || (login_ends_soon && health.cause.is_empty());
    if needs_login && let Some(command) = login_advice::renewal_command(state, catalog, credential)
    {
        remedy.push_str(&format!(" ({command})"));
    }
    if login_ends_soon && health.cause.is_empty() {
        remedy.extend(login_advice::missing_refresh_token(state, credential));
    }
    if refresh.pending().is_some() && !remedy.is_empty() {
        remedy.push_str(&format!("; {}", ChangeState::Pending.description()));
    }

    let mut status = v1::RefreshStatus {
        workspace: credential.workspace.to_string(),
        provider_created_at_ms: owner.map_or(0, |provider| provider.created_at.0),
        stopped_by_restore: refresh.is_restored(),
        provider: provider_name(state, credential.id.provider),
        credential_key: credential.id.key.to_string(),
        verdict: verdict(current).into(),
        cause,
        remedy,
        since_ms: date(match (current, value.and_then(|v| v.expires_at)) {
            // Expiry has no log entry.
            (Verdict::Expired, Some(end)) => end,
            _ => health.since,
        }),
        strategy: config.strategy.to_string(),
        token_url: config.token_url.clone(),
        scopes: config.requested_scopes(),
        replay: Some(replay(config.replay)),
        material: material_names(refresh),
        authorization_epoch: refresh.epoch.0,
        generation: credential.generation.0,
        attempt: credential.attempt.0,
        issued_at_ms: value.map(|v| date(v.issued_at)),
        expires_at_ms: value.and_then(|v| v.expires_at).map(&date),
        due_at_ms: due.map(|(at, _)| at).or(push_due).map(&date),
        due_reason: due.map_or(0, |(_, why)| reason(why).into()),
        last_mint_at_ms: refresh.last_mint_at.map(&date),
        failures: refresh.failures(),
        ticket: credential.ticket().map(|t| ticket(state, t)),
        doubt: match &credential.phase {
            Phase::InDoubt(in_doubt) => Some(doubt(state, in_doubt)),
            Phase::Idle | Phase::Ticketed(_) => None,
        },
        owner: state.shards.get(&credential.shard).map(|a| v1::Owner {
            replica: a.replica.0,
            session: a.session.to_string(),
            shard: u32::from(credential.shard.0),
            shard_epoch: a.epoch.0,
        }),
        failover: credential.failover.as_ref().map(|f| failover(state, f)),
        lost: refresh.lost.as_ref().map(|l| lost(state, l)),
        material_expires_at_ms: material_expiry::expiries(refresh)
            .into_iter()
            .map(|(name, end)| (name, end.0))
            .collect(),
        revoke_url: config.revoke_url.clone(),
        identity_subject: text(config.cluster_subject()),
        public_material: config
            .material
            .iter()
            .chain(config.narrowing.iter().flat_map(|n| &n.values))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
        outputs: config
            .outputs
            .iter()
            .map(|(output, key)| (output.clone(), key.to_string()))
            .collect(),
        wanted: reason(refresh.due_reason()).into(),
        login_expires_at_ms: login_expires_at.map(|end| end.0),
        refresh_before_ms: config.timing.refresh_before_ms,
        not_before_ms: config.timing.not_before_ms,
        max_lifetime_ms: config.timing.max_lifetime_ms,
        on_trial: false,
        change_pending: refresh.pending().is_some(),
        cause_kind: health.kind().as_str().to_owned(),
        blocked_by: None,
        rejected_change: None,
    };
    replay::warn(state, catalog, credential, &mut status);
    Some(change::complete(state, credential, refresh, status))
}

pub(crate) fn revocation(state: &State, revocation: &Revocation) -> v1::Revocation {
    use v1::revocation::State as RevocationState;
    let date = date(state);
    let mut encoded = v1::Revocation {
        provider_id: revocation.id.credential.provider.to_string(),
        mint_in_doubt: revocation.has_lost_mint,
        provider: revocation.provider.to_string(),
        credential_key: revocation.id.credential.key.to_string(),
        position: revocation.position().0,
        user: text(revocation.user.as_ref()),
        grant: revocation.target == Target::Grant,
        generation: match revocation.target {
            Target::Grant => 0,
            Target::Value(generation) => generation.0,
        },
        asked_at_ms: date(revocation.asked_at),
        state: RevocationState::Open.into(),
        ..Default::default()
    };
    match &revocation.stage {
        Stage::Open(work) if work.hold() == Some(Hold::SharedAccount) => {
            encoded.cause.clone_from(&work.cause);
        }
        Stage::Open(work) if work.hold() == Some(Hold::Replaced) && !encoded.grant => {
            "new material has replaced it; the next --revoke includes it"
                .clone_into(&mut encoded.cause);
        }
        Stage::Open(work) if work.hold() == Some(Hold::Replaced) => {
            "a later login has replaced it; the two are revoked together"
                .clone_into(&mut encoded.cause);
        }
        Stage::Open(work) => {
            encoded.tries = work.tries;
            encoded.cause = work.cause.clone();
            encoded.due_at_ms = Some(date(work.next_at()));
        }
        Stage::Ended(ended) => {
            encoded.set_state(match &ended.end {
                revocation::End::Revoked => RevocationState::Revoked,
                revocation::End::NotRevoked(_) | revocation::End::Kept(_) => {
                    RevocationState::NotRevoked
                }
                revocation::End::Expired => RevocationState::EndedByItself,
            });
            encoded.tries = ended.tries;
            encoded.cause = ended.end.cause().to_owned();
            encoded.ended_at_ms = Some(date(ended.at));
            encoded.ended_position = ended.position.0;
        }
    }
    encoded
}

fn material_names(refresh: &Refresh) -> Vec<String> {
    let public = refresh.config.material.keys();
    let mut names: Vec<String> = public.chain(refresh.material.keys()).cloned().collect();
    names.sort_unstable();
    names
}

pub(crate) fn replay(policy: ReplayPolicy) -> v1::ReplayPolicy {
    let (kind, grace_ms) = match policy {
        ReplayPolicy::Safe => (v1::replay_policy::Kind::Safe, 0),
        ReplayPolicy::Grace(ms) => (v1::replay_policy::Kind::Grace, ms),
        ReplayPolicy::Strict => (v1::replay_policy::Kind::Strict, 0),
    };
    v1::ReplayPolicy {
        kind: kind.into(),
        grace_ms,
    }
}

fn ticket(state: &State, ticket: &Ticket) -> v1::Ticket {
    v1::Ticket {
        id: ticket.id.to_string(),
        attempt: ticket.attempt.0,
        replica: ticket.owner.0,
        reason: reason(ticket.reason).into(),
        granted_at_ms: state.date(ticket.granted_at).0,
        ttl_ms: ticket.ttl_ms,
    }
}

fn doubt(state: &State, doubt: &Doubt) -> v1::Doubt {
    v1::Doubt {
        ticket: Some(ticket(state, &doubt.ticket)),
        since_ms: state.date(doubt.since).0,
        until_ms: state.date(doubt.until).0,
        answer_lost: change::is_answer_lost(state, doubt),
    }
}

fn failover(state: &State, failover: &Failover) -> v1::Failover {
    let failed = failover
        .failed
        .iter()
        .filter(|(replica, _)| state.replicas.contains_key(*replica))
        .map(|(replica, attempt)| v1::FailedAttempt {
            replica: replica.0,
            cause: attempt.cause.clone(),
            failed_at_ms: state.date(attempt.at).0,
        });

    v1::Failover {
        failed: failed.collect(),
        substitute: failover.substitute.map(|replica| replica.0),
    }
}

fn lost(state: &State, lost: &LostMint) -> v1::LostMint {
    v1::LostMint {
        ticket: lost.ticket.to_string(),
        replica: lost.replica.0,
        at_ms: state.date(lost.at).0,
    }
}

pub(crate) fn settings(settings: &Settings) -> v1::Settings {
    v1::Settings {
        shards: u32::from(settings.shards),
        ticket_ttl_ms: settings.ticket_ttl_ms,
        ticket_margin_ms: settings.ticket_margin_ms,
        doubt_wait_ms: settings.doubt_wait_ms,
        backoff_base_ms: settings.backoff_base_ms,
        backoff_cap_ms: settings.backoff_cap_ms,
        default_lifetime_ms: settings.default_lifetime_ms,
        audit_retention: settings.audit_retention,
        audit_max_age_ms: settings.audit_max_age_ms,
        audit_routine_retention: settings.audit_routine_retention,
    }
}

/// An audit record as the API returns it.
pub fn audit(state: &State, record: &AuditRecord) -> v1::AuditRecord {
    use v1::audit_record::Event;
    use v1::mint_event::End;
    let event = match &record.event {
        AuditEvent::Mint {
            credential,
            ticket,
            replica,
            reason: why,
            granted_at,
            end,
            unrecorded,
        } => {
            let (end, generation, cause) = match end {
                MintEnd::Committed(generation) => (End::Committed, generation.0, String::new()),
                MintEnd::Failed(cause) => (End::Failed, 0, cause.clone()),
                MintEnd::InDoubt => (End::InDoubt, 0, String::new()),
                MintEnd::Abandoned => (End::Abandoned, 0, String::new()),
                MintEnd::Voided => (End::Voided, 0, String::new()),
            };
            Event::Mint(v1::MintEvent {
                provider_id: credential.provider.to_string(),
                provider: provider_name(state, credential.provider),
                credential_key: credential.key.to_string(),
                ticket: ticket.to_string(),
                replica: replica.0,
                reason: reason(*why).into(),
                granted_at_ms: granted_at.0,
                end: end.into(),
                generation,
                cause,
                unrecorded: *unrecorded,
            })
        }
        AuditEvent::Revocation {
            credential,
            target,
            replica,
            tries,
            end,
        } => {
            use v1::revocation_event::End;
            Event::Revocation(v1::RevocationEvent {
                provider_id: credential.provider.to_string(),
                provider: provider_name(state, credential.provider),
                credential_key: credential.key.to_string(),
                grant: *target == Target::Grant,
                replica: replica.map_or(0, |r| r.0),
                tries: *tries,
                end: match end {
                    revocation::End::Revoked => End::Revoked,
                    revocation::End::NotRevoked(_) | revocation::End::Kept(_) => End::NotRevoked,
                    revocation::End::Expired => End::EndedByItself,
                }
                .into(),
                cause: end.cause().to_owned(),
            })
        }
        AuditEvent::Change { command, object } => Event::Change(v1::ChangeEvent {
            command: command.clone(),
            object: object.clone(),
        }),
        AuditEvent::Refused(refused) => Event::Refused(v1::RefusedEvent {
            method: refused.method.clone(),
            reason: refused.reason.clone(),
            count: refused.count,
            since_ms: refused.since.0,
        }),
    };

    let fields = record.fields().into_iter();
    v1::AuditRecord {
        number: record.number,
        position: record.position.0,
        at_ms: record.at.0,
        by: record.by.as_ref().map(|by| v1::Origin {
            who: by.who.clone(),
            from: by.from.clone(),
            replica: by.replica.0,
            name: by.name.clone(),
        }),
        event: Some(event),
        fields: fields
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
        previous: record.previous.0.to_vec().into(),
        digest: record.link().digest.0.to_vec().into(),
    }
}

pub(crate) fn link(link: Link) -> v1::AuditLink {
    v1::AuditLink {
        number: link.number,
        digest: link.digest.0.to_vec().into(),
    }
}

//! The end of a run: removes all faults, waits until the cluster has recovered, and records the
//! final state of the cluster and the issuers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use evermint_harness::Canary;
use evermint_proto::v1::audit_client::AuditClient;
use evermint_proto::v1::audit_record::Event as AuditEvent;
use evermint_proto::v1::mint_event::End;
use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::sandboxes_client::SandboxesClient;
use evermint_proto::v1::{
    ListAuditRequest, ListProvidersRequest, ListSandboxesRequest, MintEvent, Verdict,
};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::error::Error;
use crate::history::{AuditedMint, Event, Issuer, Place, Provider};
use crate::issuer_proxy::ProxyMode;
use crate::load;
use crate::operator::{Operator, SETTING};
use crate::settings::times;
use crate::world::World;

/// How long recording the final state may take.
const FINAL_STATE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the cluster has recovered: it has one leader, accepts a write, has every credential
/// minted, and answers every read.
///
/// # Errors
/// If a condition is not met in time.
pub async fn recover(world: &Arc<World>) -> Result<(), Error> {
    let members: Vec<Place> = world.members().collect();
    world.wait_until_healthy(&members, times::RECOVERY).await?;
    world
        .until("a write is acknowledged", times::RECOVERY, || async {
            let provider = &world.credentials[0].provider;
            if world.touch(provider).await {
                Ok(())
            } else {
                Err("no replica accepts it".to_owned())
            }
        })
        .await?;
    // A mint in doubt waits until its token expires, and then an operator has to authorize again.
    let bound = times::ACCESS_TTL + times::RECOVERY;
    let mut operator = Operator::new(world, "last reauthorizer");
    let deadline = tokio::time::Instant::now() + bound;
    loop {
        load::reauthorize_once(&mut operator, world).await;
        let unminted = unminted_credentials(world).await;
        if unminted.is_empty() {
            return Ok(());
        }
        if tokio::time::Instant::now() > deadline {
            return Err(format!("not minted within {bound:?}: {}", unminted.join("; ")).into());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Describes each credential that has no fresh token, or has a mint in doubt.
async fn unminted_credentials(world: &Arc<World>) -> Vec<String> {
    let mut unminted = Vec::new();
    for credential in &world.credentials {
        let status = world.refresh_status(credential).await;
        let is_minted = status.as_ref().is_some_and(|s| {
            s.verdict() == Verdict::Fresh && s.expires_at_ms.is_some() && s.doubt.is_none()
        });
        if !is_minted {
            unminted.push(format!("{}: {status:?}", credential.provider));
        }
    }
    unminted
}

/// Records the final state of the cluster and the issuers after all activity has stopped.
///
/// # Errors
/// If a part of the state cannot be read.
pub async fn record_final_state(world: &Arc<World>) -> Result<(), Error> {
    // Block the issuers from now on, so that their state does not change.
    for issuer in [Issuer::Strict, Issuer::Real] {
        for place in 0..world.places.len() {
            world
                .issuer_proxies(issuer)
                .at(place)
                .set(ProxyMode::Closed);
        }
    }
    note_credentials(world).await?;
    note_issuers(world).await;
    note_states(world).await?;
    for place in world.members() {
        note_objects(world, place).await?;
    }
    note_audit(world).await?;
    Ok(())
}

/// Records the status of each credential while none is being minted.
async fn note_credentials(world: &Arc<World>) -> Result<(), Error> {
    for credential in &world.credentials {
        let status = world
            .until("a credential is idle", FINAL_STATE_TIMEOUT, || async {
                let status = world.refresh_status(credential).await.ok_or("no status")?;
                if status.ticket.is_none() {
                    Ok(status)
                } else {
                    Err(format!("{status:?}"))
                }
            })
            .await?;
        world.recorder.note(Event::FinalCredential {
            provider: credential.provider.clone(),
            key: credential.key.clone(),
            client: credential.client.clone(),
            generation: status.generation,
            attempt: status.attempt,
            verdict: word(status.verdict().as_str_name(), "VERDICT_"),
            cause: status.cause.clone(),
            lost: status.lost.is_some(),
        });
    }
    Ok(())
}

/// Records each request that the issuers have received, and the final state of their grants.
async fn note_issuers(world: &Arc<World>) {
    for issuer in [Issuer::Strict, Issuer::Real] {
        let idp = world.issuer(issuer);
        for record in idp.history().await.records() {
            #[allow(clippy::cast_precision_loss, reason = "milliseconds since 1970 fit")]
            let arrived_unix_ms = record.arrived_unix_ms as f64;
            let at = |own_ms: f64| {
                let later_ms = own_ms - record.arrived_ms;
                world.recorder.nanos_of_unix_ms(arrived_unix_ms + later_ms)
            };
            world.recorder.note(Event::Mint {
                issuer,
                arrived: at(record.arrived_ms),
                served: record.served_ms.map(at),
                ended: record.ended_ms.map(at),
                record: Box::new(record.clone()),
            });
        }
        for family in idp.families().await {
            world.recorder.note(Event::FinalFamily {
                issuer,
                client: family.client.clone(),
                grant: family.grant_id.clone(),
                generation: family.generation,
                forks: family.forks,
                reuse_detected: family.reuse_detected,
                alive: family.is_alive(),
            });
        }
    }
}

/// Records the state hash of every member at the same log position.
async fn note_states(world: &Arc<World>) -> Result<(), Error> {
    let members: Vec<Place> = world.members().collect();
    let statuses = world
        .until(
            "all replicas are at one position",
            FINAL_STATE_TIMEOUT,
            || async {
                let asked = members
                    .iter()
                    .copied()
                    .map(|place| world.status_with_hash(place));
                let statuses = futures::future::join_all(asked).await;
                let positions: BTreeSet<_> = statuses
                    .iter()
                    .map(|status| status.as_ref().map(|s| s.position))
                    .collect();
                if positions.len() == 1 && !positions.contains(&None) {
                    Ok(statuses)
                } else {
                    Err(format!("positions {positions:?}"))
                }
            },
        )
        .await?;
    for (place, status) in members.iter().zip(statuses) {
        let status = status.ok_or(format!("replica {place} does not answer"))?;
        world.recorder.note(Event::FinalState {
            replica: *place,
            position: status.position,
            state_hash: status.state_hash,
        });
    }
    Ok(())
}

/// Records every provider and sandbox as one replica returns them.
async fn note_objects(world: &Arc<World>, place: Place) -> Result<(), Error> {
    let mut token = String::new();
    loop {
        let request = ListProvidersRequest {
            page_size: 500,
            page_token: token,
            ..ListProvidersRequest::default()
        };
        let page = ask(world, place, |channel| {
            let (mut client, request) = (ProvidersClient::new(channel), request.clone());
            async move { client.list_providers(request).await }
        })
        .await?;
        for provider in page.providers {
            let n = provider.config.get(SETTING);
            world.recorder.note(Event::FinalProvider {
                replica: place,
                provider: provider.name.clone(),
                found: Some(Provider {
                    version: provider.version,
                    n: n.and_then(|n| n.parse().ok()),
                }),
            });
        }
        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }
    let page = ask(world, place, |channel| {
        let mut client = SandboxesClient::new(channel);
        async move { client.list_sandboxes(ListSandboxesRequest::default()).await }
    })
    .await?;
    for sandbox in page.sandboxes {
        world.recorder.note(Event::FinalSandbox {
            replica: place,
            sandbox: sandbox.name,
            providers: Some(sandbox.providers),
        });
    }
    Ok(())
}

/// Records every mint in the audit trail.
async fn note_audit(world: &Arc<World>) -> Result<(), Error> {
    let leader = world.leader().unwrap_or(0);
    let mut since = 0;
    let mut records = 0;
    let mut clock_ahead_ms = 0;
    loop {
        let request = ListAuditRequest {
            since_position: since,
            limit: 1000,
            ..ListAuditRequest::default()
        };
        let page = ask(world, leader, |channel| {
            let (mut client, request) = (AuditClient::new(channel), request.clone());
            async move { client.list_audit(request).await }
        })
        .await?;
        for record in &page.records {
            since = since.max(record.position);
            records += 1;
            match &record.event {
                Some(AuditEvent::Mint(mint)) => {
                    let audited =
                        to_audited_mint(record.position, record.at_ms, clock_ahead_ms, mint);
                    world.recorder.note(Event::Audit(audited));
                }
                Some(AuditEvent::Change(change)) if change.command == "correct-clock" => {
                    let ms = change.object.strip_suffix(" ms ahead");
                    clock_ahead_ms = ms.and_then(|ms| ms.parse().ok()).ok_or_else(|| {
                        format!("cannot read the clock correction {:?}", change.object)
                    })?;
                }
                _ => {}
            }
        }
        if !page.more {
            break;
        }
    }
    world.recorder.note(Event::AuditEnds {
        records,
        // The configured retention is larger than the number of records of a run.
        complete: records < crate::place::AUDIT_RETENTION,
    });
    Ok(())
}

fn to_audited_mint(
    position: u64,
    at_ms: u64,
    clock_ahead_ms: u64,
    mint: &MintEvent,
) -> AuditedMint {
    let end = match mint.end() {
        End::Committed => "committed",
        End::Failed => "failed",
        End::InDoubt => "in_doubt",
        End::Abandoned => "abandoned",
        End::Voided => "voided",
        End::Unspecified => "unspecified",
    };
    AuditedMint {
        position,
        at_ms,
        clock_ahead_ms,
        provider: mint.provider.clone(),
        provider_id: mint.provider_id.clone(),
        key: mint.credential_key.clone(),
        ticket: mint.ticket.clone(),
        replica: mint.replica,
        granted_at_ms: mint.granted_at_ms,
        end: end.to_owned(),
        generation: mint.generation,
        unrecorded: mint.unrecorded,
    }
}

/// Repeats a request to one replica until it answers.
pub(crate) async fn ask<T, Asked>(
    world: &Arc<World>,
    place: Place,
    call: impl Fn(Channel) -> Asked,
) -> Result<T, Error>
where
    Asked: Future<Output = Result<Response<T>, Status>>,
{
    let what = format!("replica {place} answers");
    world
        .until(&what, FINAL_STATE_TIMEOUT, || async {
            let answer = tokio::time::timeout(REQUEST_TIMEOUT, call(world.channel(place))).await;
            let answer = answer.map_err(|_| "no answer".to_owned())?;
            answer
                .map(Response::into_inner)
                .map_err(|status| status.to_string())
        })
        .await
}

/// Searches logs and data directories for planted secrets and for panics.
pub fn search_for_leaks(world: &World) {
    let mut canary = Canary::default();
    for secret in world.planted() {
        canary.plant("a planted secret", secret);
    }
    let dirs = world.places.iter().map(|place| place.data_dir.clone());
    let dirs = dirs.chain([world.settings.dir.join("logs")]);
    for dir in dirs.filter(|dir| dir.is_dir()) {
        for what in canary.search(&dir) {
            world.recorder.note(Event::Leak {
                file: dir.display().to_string(),
                what,
            });
        }
    }
    for place in &world.places {
        let text = std::fs::read_to_string(place.log()).unwrap_or_default();
        for line in text.lines().filter(|line| line.contains("panicked at")) {
            world.recorder.note(Event::Leak {
                file: place.log().display().to_string(),
                what: line.to_owned(),
            });
        }
    }
}

/// Returns the short form of an enum value's name, as the command line prints it.
pub(crate) fn word(name: &str, prefix: &str) -> String {
    let bare = name.strip_prefix(prefix).unwrap_or(name);
    bare.to_lowercase().replace('_', "-")
}

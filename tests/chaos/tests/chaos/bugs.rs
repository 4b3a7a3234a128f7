//! Tests of the checks: each planted defect is found by the check of the guarantee that it
//! violates, in a short scripted run. The same script without the defect has no violations.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use evermint_chaos::check::check;
use evermint_chaos::error::Error;
use evermint_chaos::failpoint::Armed;
use evermint_chaos::history::{self, Call, Issuer, Place, Schedule};
use evermint_chaos::net::Network;
use evermint_chaos::net::proxies::Proxies;
use evermint_chaos::operator::Operator;
use evermint_chaos::run::directed;
use evermint_chaos::settings::{SPARES, Settings};
use evermint_chaos::world::{Credential, World};
use evermint_failpoint::{Defect, FailpointAction, Point};
use evermint_harness::{evermint_failpoints, say};
use evermint_issuer::{Fault, Mode, Release};
use tokio::time::sleep;

/// Timeout of each wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Duration of the last part of a script, in which the defect takes effect.
const DEFECT_DURATION: Duration = Duration::from_secs(4);

/// How long a mint may stay in doubt: until the previous token expires.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a script with a defect that violates `promise`, and without it.
async fn is_caught(
    bug: Defect,
    promise: &str,
    script: impl AsyncFn(Arc<World>) -> Result<(), Error>,
) {
    let with = broken(Some(bug), &script).await;
    assert!(
        with.iter().any(|v| v.starts_with(&format!("{promise} "))),
        "{bug:?} is not found by {promise}: {with:#?}"
    );
    let without = broken(None, &script).await;
    assert_eq!(without, Vec::<String>::new(), "without any defect");
}

/// Runs the script and returns the violations as text.
async fn broken(
    bug: Option<Defect>,
    script: &impl AsyncFn(Arc<World>) -> Result<(), Error>,
) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings {
        seed: 1,
        length: Duration::ZERO,
        replicas: 3,
        schedule: Schedule::Safety,
        binary: evermint_failpoints().to_owned(),
        dir: dir.path().to_owned(),
        namespaces: false,
        only: Vec::new(),
        command: "cargo test --workspace --test chaos bugs::".to_owned(),
    };
    let net = Network::Proxies(Proxies::up(3 + SPARES).await.unwrap());
    let failed = directed(settings, net, bug, script).await;
    // A script that breaks off violates guarantees too, but not because of the defect.
    assert_eq!(failed, Vec::<String>::new(), "the script with {bug:?}");
    let lines = history::read(dir.path()).unwrap();
    let broken: Vec<_> = check(&lines).iter().map(ToString::to_string).collect();
    say(&format!("{bug:?}: {broken:#?} {failed:#?}"));
    broken
}

/// Returns a credential of the strict issuer that accepts used refresh tokens, and its owner.
async fn replayable(world: &Arc<World>) -> Result<(Credential, Place), Error> {
    let credentials = world.credentials.iter();
    let mut fitting = credentials.filter(|c| c.issuer == Issuer::Strict && c.replay_safe);
    let credential = fitting.next().ok_or("there is no such credential")?.clone();
    let status = world.refresh_status(&credential).await.ok_or("no status")?;
    let owner = status.owner.ok_or("no owner")?.replica;
    let place = world.with_id(owner).ok_or("no place has that id")?;
    Ok((credential, place))
}

/// Copies a directory to a new one beside it, with its empty directories and its modes.
fn copy(dir: &Path) -> io::Result<PathBuf> {
    let copy = dir.with_extension("copy");
    let status = Command::new("cp").arg("-a").arg(dir).arg(&copy).status()?;
    if status.success() {
        Ok(copy)
    } else {
        Err(io::Error::other(format!("cp: {status}")))
    }
}

/// Replaces a data directory by its earlier `copy`, but keeps the mint journal.
///
/// A replica whose log is blocked can still finish a mint whose ticket was committed. It syncs the
/// journal before it sends, so a power cut would keep that entry. Without it, the replica would take
/// the refresh token for unsent, and present it again.
fn roll_back_except_journal(data_dir: &Path, copy: &Path) -> io::Result<()> {
    fs::remove_dir_all(copy.join("journal"))?;
    fs::rename(data_dir.join("journal"), copy.join("journal"))?;
    fs::remove_dir_all(data_dir)?;
    fs::rename(copy, data_dir)
}

/// Waits until a credential has a newer value.
async fn minted(
    world: &Arc<World>,
    credential: &Credential,
    after: u64,
    bound: Duration,
) -> Result<(), Error> {
    world
        .until("it is minted", bound, || async {
            let now = world.refresh_status(credential).await.ok_or("no status")?;
            if now.generation > after {
                Ok(())
            } else {
                Err(format!("{now:?}"))
            }
        })
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_acknowledged_before_it_is_on_the_disk_is_caught() {
    is_caught(Defect::AckBeforeFlush, "G4", async |world| {
        let places = || world.members().map(|place| &world.places[place]);
        let members: Vec<Place> = world.members().collect();
        // No other operator writes to it, which would hide the loss.
        let (mut operator, own) = (Operator::new(&world, "writer"), "unsynced");
        let create = Call::CreateProvider {
            provider: own.to_owned(),
        };
        operator
            .retry_until_done(create, WAIT_TIMEOUT, None)
            .await?;
        sleep(DEFECT_DURATION).await;
        // Block all syncs of the log from now on: its current files are what a power cut would leave.
        let hold = |place: &Place| {
            Armed::arm(&world, *place, Point::BeforeSync, FailpointAction::Hold, "")
        };
        let held: Result<Vec<_>, _> = members.iter().map(hold).collect();
        let held = held.map_err(|e| e.to_string())?;
        places().for_each(|place| assert!(place.pause()));
        let disks: Result<Vec<_>, _> = places().map(|place| copy(&place.data_dir)).collect();
        let disks = disks.map_err(|e| e.to_string())?;
        places().for_each(|place| place.resume());
        // Without the defect, each call times out. Together they must stay below `max_staleness`.
        for n in 1..=2 {
            let provider = own.to_owned();
            operator
                .call(Call::UpdateProvider { provider, n }, None)
                .await;
        }
        for place in places() {
            place.may_end(true);
            place.kill();
        }
        drop(held);
        for (place, disk) in places().zip(disks) {
            roll_back_except_journal(&place.data_dir, &disk).map_err(|e| e.to_string())?;
            place.start(&world.net);
        }
        world.wait_until_healthy(&members, WAIT_TIMEOUT).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_that_does_not_keep_others_out_is_caught() {
    is_caught(Defect::NoTicketFencing, "G2", async |world| {
        let (credential, owner) = replayable(&world).await?;
        let status = world.refresh_status(&credential).await.ok_or("no status")?;
        world.strict.hold_before(&credential.client).await;
        world.rotate(&credential).await;
        world.strict.held(&credential.client, WAIT_TIMEOUT).await;
        // The replica stops in good order: its shards are assigned to others, and its open mint may
        // finish.
        let stopping = Arc::clone(&world);
        let stopped = tokio::task::spawn_blocking(move || {
            stopping.places[owner].terminate(Duration::from_secs(30))
        });
        sleep(DEFECT_DURATION).await;
        world
            .strict
            .handle()
            .release(&credential.client, Release::Drop);
        stopped.await.map_err(|e| e.to_string())?;
        world.places[owner].start(&world.net);
        minted(&world, &credential, status.generation, DOUBT_TIMEOUT).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_older_than_one_that_was_seen_is_caught() {
    is_caught(Defect::NoReadBarrier, "G6", async |world| {
        let leader = world.leader().ok_or("no leader")?;
        let behind = world.members().find(|place| *place != leader);
        let behind = behind.ok_or("no follower")?;
        let held = Armed::arm(
            &world,
            behind,
            Point::BeforeApply,
            FailpointAction::Hold,
            "",
        );
        let held = held.map_err(|e| e.to_string())?;
        for credential in &world.credentials {
            world.rotate(credential).await;
        }
        sleep(DEFECT_DURATION).await;
        drop(held);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_past_its_end_is_caught() {
    is_caught(Defect::NoExpiry, "G7", async |world| {
        let (credential, _) = replayable(&world).await?;
        let status = world.refresh_status(&credential).await.ok_or("no status")?;
        let lifetime = Duration::from_secs(6);
        world.strict.access_ttl(&credential.client, lifetime).await;
        world.rotate(&credential).await;
        minted(&world, &credential, status.generation, WAIT_TIMEOUT).await?;
        // The issuer is down for longer than the lifetime of the value.
        let down = Fault {
            client: Some(credential.client.clone()),
            ..Fault::everybody(Mode::status(503))
        };
        world.strict.fault(down).await;
        sleep(lifetime + DEFECT_DURATION).await;
        world
            .strict
            .handle()
            .clear_faults_of(Some(&credential.client));
        world
            .strict
            .access_ttl(
                &credential.client,
                evermint_chaos::settings::times::ACCESS_TTL,
            )
            .await;
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_dropped_after_a_refusal_is_caught() {
    // The users and their app are part of each run.
    is_caught(Defect::RefusedEventDropped, "events", async |_| Ok(())).await;
}

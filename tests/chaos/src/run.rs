//! One run from start to end: set up the cluster, start the load, inject faults, wait for recovery,
//! and record the final state. The public functions differ only in the faults that they inject.

use std::sync::Arc;
use std::time::Duration;

use evermint_failpoint::Defect;
use evermint_harness::say;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::history::{Event, Phase};
use crate::nemesis::{INJECTION_MAX, Injected, Track, selected, tracks};
use crate::net::Network;
use crate::programs::Programs;
use crate::rng::SeededRng;
use crate::sandbox::Reader;
use crate::settings::Settings;
use crate::world::World;
use crate::{
    availability, campaign, failpoint, finale, load, nemesis, start, users, watcher, webhook,
};

/// Pause between the last fault and the final checks: staleness bounds and backoffs pass.
const RECOVERY_PAUSE: Duration = Duration::from_secs(10);

/// Runs the safety schedule. Returns failures that the history does not show. The history is in
/// the directory of the settings.
pub async fn run(settings: Settings, net: Network) -> Vec<String> {
    let prepare = async |world: &Arc<World>| {
        if failpoint::available(world) {
            failpoint::install(world).map_err(|e| Error::context("failpoints", e))?;
        } else {
            say("No kills at a failpoint: the program is not a test build");
        }
        match nemesis::clock::install(world) {
            Ok(None) => Ok(()),
            Ok(Some(why)) => {
                say(&format!("No clock faults: {why}"));
                Ok(())
            }
            Err(e) => Err(Error::context("clocks", e)),
        }
    };
    run_with(settings, net, prepare, async |world| {
        Programs::start(world, None)
            .await?
            .run_during(async |_| inject_on_all_tracks(world).await)
            .await
    })
    .await
}

/// Runs the availability schedule, optionally with a defect in the programs' clients.
pub async fn availability(settings: Settings, net: Network, defect: Option<Defect>) -> Vec<String> {
    let grid = tokio::sync::OnceCell::new();
    let prepare = async |world: &Arc<World>| {
        if let Some(why) = nemesis::clock::install(world)? {
            return Err(format!(
                "this schedule needs {} and libfaketime, but {why}",
                failpoint::PROGRAM
            )
            .into());
        }
        failpoint::install(world)?;
        grid.get_or_try_init(|| nemesis::power::PowerDisks::install(world))
            .await?;
        Ok(())
    };
    let act = async |world: &Arc<World>| {
        let grid = grid.get().ok_or("no disks")?;
        Programs::start(world, defect)
            .await?
            .run_during(async |programs| availability::inject(world, grid, programs).await)
            .await
    };

    let failed = run_with(settings, net, prepare, act).await;
    if let Some(grid) = grid.get() {
        grid.down().await;
    }
    failed
}

/// Kills replicas `count` times, at one failpoint after the other.
pub async fn kills(settings: Settings, net: Network, count: usize) -> Vec<String> {
    let armed = async |world: &Arc<World>| {
        if failpoint::available(world) {
            failpoint::install(world).map_err(|e| Error::context("failpoints", e))
        } else {
            Err(format!("--binary has to be {}", failpoint::PROGRAM).into())
        }
    };
    let act = async |world: &Arc<World>| campaign::inject(world, nemesis::step::all(), count).await;
    run_with(settings, net, armed, act).await
}

/// Cuts the power `count` times: of one replica, of a majority and of all. For ten cuts, each other
/// disk fault is injected once.
pub async fn power(settings: Settings, net: Network, count: usize) -> Vec<String> {
    let grid = tokio::sync::OnceCell::new();
    let install = async |world: &Arc<World>| {
        let made = nemesis::power::PowerDisks::install(world).await?;
        grid.set(made).map_err(|e| Error::Unexpected(e.to_string()))
    };
    let act = async |world: &Arc<World>| {
        let grid = grid.get().ok_or("no disks")?;
        let only = &world.settings.only;
        let cuts = selected(nemesis::power::all(grid), only);
        campaign::inject(world, cuts, count).await?;
        let storage = selected(nemesis::storage::all(grid), only);
        if !storage.is_empty() {
            let others = storage.len() * count.div_ceil(10);
            campaign::inject(world, storage, others).await?;
        }
        let lines = grid.acknowledged.load(std::sync::atomic::Ordering::Relaxed);
        say(&format!(
            "{lines} acknowledged lines in ledgers, each read on every replica"
        ));
        Ok(())
    };
    let failed = run_with(settings, net, install, act).await;
    if let Some(grid) = grid.get() {
        grid.down().await;
    }
    failed
}

/// Injects each partial failure once, alone, for the length in the settings.
pub async fn partial(settings: Settings, net: Network) -> Vec<String> {
    let install = async |world: &Arc<World>| nemesis::storage::install(world);
    let act = async |world: &Arc<World>| {
        let track = Track {
            name: "partial",
            nemeses: nemesis::partial::all(),
            pause: Duration::ZERO..Duration::ZERO,
        };
        let mut rng = SeededRng::new(world.settings.seed, track.name);
        for nemesis in with_selected_nemeses(track, &world.settings.only).nemeses {
            match nemesis.inject(world, &mut rng).await {
                Ok(Injected::Yes) => {}
                Ok(Injected::No) => {
                    return Err(format!("no occasion for {}", nemesis.name()).into());
                }
                Err(missed) => return Err(Error::context(nemesis.name(), missed)),
            }
        }
        Ok(())
    };
    run_with(settings, net, install, act).await
}

/// Runs a script instead of random faults, optionally with a planted defect.
pub async fn directed(
    settings: Settings,
    net: Network,
    bug: Option<Defect>,
    script: impl AsyncFn(Arc<World>) -> Result<(), Error>,
) -> Vec<String> {
    let prepare = async |world: &Arc<World>| {
        if let Some(bug) = bug {
            failpoint::plant(world, bug);
        }
        failpoint::install(world).map_err(|e| Error::context("failpoints", e))
    };
    let act = async |world: &Arc<World>| script(Arc::clone(world)).await;
    run_with(settings, net, prepare, act).await
}

/// Performs a whole run: `prepare` is called before the first replica starts, `act` while there is
/// load.
async fn run_with(
    settings: Settings,
    net: Network,
    prepare: impl AsyncFnOnce(&Arc<World>) -> Result<(), Error>,
    act: impl AsyncFnOnce(&Arc<World>) -> Result<(), Error>,
) -> Vec<String> {
    let world = match start::world(settings, net).await {
        Ok(world) => world,
        Err(why) => return vec![why.to_string()],
    };

    let interrupted = async {
        let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
            .expect("signals can be listened for");
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = stop.recv() => {}
        }
    };
    tokio::select! {
        result = run_phases(&world, prepare, act) => if let Err(why) = result { world.fail(why) },
        () = interrupted => world.fail("interrupted"),
    }

    for place in &world.places {
        place.may_end(true);
        place.kill();
    }
    finale::search_for_leaks(&world);
    world.recorder.flush();
    world.net.down().await;
    std::mem::take(&mut *world.failed())
}

async fn run_phases(
    world: &Arc<World>,
    prepare: impl AsyncFnOnce(&Arc<World>) -> Result<(), Error>,
    act: impl AsyncFnOnce(&Arc<World>) -> Result<(), Error>,
) -> Result<(), Error> {
    prepare(world).await?;
    let phase = |phase| {
        say(&format!("== {phase:?}"));
        world.recorder.note(Event::Phase { phase });
        world.recorder.flush();
    };

    let (stop, stopped) = watch::channel(false);
    let (stop_watching, watched) = watch::channel(false);
    let watching = tokio::spawn(watcher::watch(Arc::clone(world), watched));
    start::replicas(world).await?;
    start::register(world).await?;
    users::register(world).await?;
    let _app = webhook::App::start(world).await?;
    let mut running = load::start(world, &stopped);
    for (sandbox, way, registered) in start::sandboxes(world).await? {
        running.spawn(Reader::new(world, &sandbox, way, registered, &stopped).run());
    }

    phase(Phase::Faults);
    act(world).await?;
    phase(Phase::Healed);
    sleep(RECOVERY_PAUSE).await;
    finale::recover(world).await?;
    let mut aftermath = std::mem::take(&mut *world.aftermath.lock().await);
    while let Some(ended) = aftermath.join_next().await {
        ended.map_err(|e| Error::context("the harness itself", e))?;
    }
    stop.send_replace(true);
    while let Some(ended) = running.join_next().await {
        ended.map_err(|e| Error::context("the harness itself", e))?;
    }

    phase(Phase::Final);
    users::note_end(world).await?;
    finale::record_final_state(world).await?;
    stop_watching.send_replace(true);
    watching
        .await
        .map_err(|e| Error::context("the harness itself", e))
}

/// Injects faults on every track until the time is over, and waits until all are repaired.
async fn inject_on_all_tracks(world: &Arc<World>) -> Result<(), Error> {
    let until = Instant::now() + world.settings.length;
    let mut running = JoinSet::new();
    for track in tracks(world) {
        let track = with_selected_nemeses(track, &world.settings.only);
        if !track.nemeses.is_empty() {
            running.spawn(inject_on_track(Arc::clone(world), track, until));
        }
    }

    let all = async {
        while let Some(ended) = running.join_next().await {
            ended.map_err(|e| Error::context("a nemesis", e))?;
        }
        Ok(())
    };
    let bound = world.settings.length + INJECTION_MAX;
    tokio::time::timeout(bound, all)
        .await
        .map_err(|_| "a nemesis did not come to an end".to_owned())?
}

/// Removes the nemeses of a track that were not selected.
fn with_selected_nemeses(mut track: Track, only: &[String]) -> Track {
    track.nemeses = selected(track.nemeses, only);
    track
}

/// Injects the faults of one track, chosen at random by their weights, until the time is over.
async fn inject_on_track(world: Arc<World>, track: Track, until: Instant) {
    let mut rng = SeededRng::new(world.settings.seed, track.name);
    let weighted_indexes: Vec<usize> = (0..track.nemeses.len())
        .flat_map(|n| std::iter::repeat_n(n, track.nemeses[n].weight() as usize))
        .collect();
    loop {
        sleep(rng.time(&track.pause)).await;
        if Instant::now() >= until {
            return;
        }
        let Some(n) = rng.pick(&weighted_indexes) else {
            return;
        };
        let nemesis = &track.nemeses[n];
        match nemesis.inject(&world, &mut rng).await {
            Ok(Injected::Yes | Injected::No) => {}
            Err(missed) => world.fail(format!(
                "{}: {}: {missed}",
                nemesis.family(),
                nemesis.name()
            )),
        }
    }
}

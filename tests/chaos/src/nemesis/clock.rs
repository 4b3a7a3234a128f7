//! Wall clock faults: a clock that is seconds or hours ahead or behind, or runs too fast or too
//! slow.
//!
//! One replica at a time is affected, and is identified by its *place*, its number in the run.
//! libfaketime is preloaded into the test build of the program, which takes all times from the C
//! library, and reads the offset from a file per place. Monotonic clocks and the machine's own
//! clock stay right.
//!
//! The cluster's clock follows a majority of the replicas, so all guarantees about time have to
//! hold meanwhile.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Injected, Missed, Nemesis};
use crate::failpoint::available;
use crate::history::Place;
use crate::rng::SeededRng;
use crate::world::World;

/// Directory in which Debian installs the library, in a directory for the architecture.
const LIBRARIES: &str = "/usr/lib";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";
/// How long a clock stays wrong.
const WRONG_CLOCK_DURATION: std::ops::Range<Duration> =
    Duration::from_secs(5)..Duration::from_secs(25);
/// Interval at which the offset of a drifting clock is updated; the library reads it as often.
const DRIFT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replica may take to report its new time: it may be down meanwhile.
const NEW_TIME_TIMEOUT: Duration = Duration::from_secs(60);
/// Precision with which one replica knows another one's clock, in milliseconds.
const ERROR_MS: u64 = 3_000;

/// Preloads the library in every replica of the test build, with the right time at first. Returns
/// the reason if that is impossible.
///
/// # Errors
/// If a file cannot be written.
pub fn install(world: &World) -> std::io::Result<Option<String>> {
    if !available(world) {
        return Ok(Some("the program is not a test build".to_owned()));
    }
    let Some(library) = library() else {
        return Ok(Some("libfaketime is not installed".to_owned()));
    };
    for place in &world.places {
        set(world, place.place, 0)?;
        let file = file(world, place.place).display().to_string();
        place.env("FAKETIME_TIMESTAMP_FILE", Some(&file));
        place.env("FAKETIME_CACHE_DURATION", Some("1"));
        place.env("FAKETIME_DONT_FAKE_MONOTONIC", Some("1"));
        place.preload(&library);
    }
    Ok(None)
}

/// Removes the shared memory file that libfaketime leaves behind when its process is killed.
pub(crate) fn remove_faketime_file(pid: u32) {
    for name in [
        format!("faketime_shm_{pid}"),
        format!("sem.faketime_sem_{pid}"),
    ] {
        // The file exists only if the library was loaded.
        let _ = std::fs::remove_file(Path::new("/dev/shm").join(name));
    }
}

fn library() -> Option<PathBuf> {
    let architectures = std::fs::read_dir(LIBRARIES).ok()?;
    let mut found = architectures.filter_map(|dir| Some(dir.ok()?.path().join(LIBRARY)));
    found.find(|path| path.exists())
}

/// The file from which libfaketime reads the offset of a place.
fn file(world: &World, place: Place) -> PathBuf {
    world.settings.dir.join(format!("clock-{place}"))
}

/// Sets the clock of a place to this offset from the right time.
fn set(world: &World, place: Place, ahead_ms: i64) -> std::io::Result<()> {
    let (sign, ms) = (
        if ahead_ms < 0 { '-' } else { '+' },
        ahead_ms.unsigned_abs(),
    );
    let text = format!("{sign}{}.{:03}\n", ms / 1_000, ms % 1_000);
    // Rename the file into place: the library must not read a part of it.
    let (file, beside) = (file(world, place), file(world, place).with_extension("new"));
    std::fs::write(&beside, text)?;
    std::fs::rename(&beside, &file)
}

/// Every nemesis of this family.
pub fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(Jump { back: false }),
        Box::new(Jump { back: true }),
        Box::new(Drift { slow: false }),
        Box::new(Drift { slow: true }),
    ]
}

/// Sets the clock to a wrong time, and corrects it after a while.
struct Jump {
    back: bool,
}

#[async_trait::async_trait]
impl Nemesis for Jump {
    fn family(&self) -> &'static str {
        "clock"
    }

    fn name(&self) -> &'static str {
        if self.back { "jump back" } else { "jump ahead" }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(place) = victim(world, rng) else {
            return Ok(Injected::No);
        };
        let most = rng
            .pick(&[10_000, 60_000, 600_000, 7_200_000])
            .unwrap_or(10_000);
        let by = rng.number(most / 2..most).cast_signed();
        let by = if self.back { -by } else { by };
        let fault = world.fault(self.family(), self.name(), &[place], format!("{by} ms"));
        set(world, place, by).map_err(|e| Missed(e.to_string()))?;
        let seen = is_ahead(world, place, by).await;
        sleep(rng.time(&WRONG_CLOCK_DURATION)).await;
        set(world, place, 0).map_err(|e| Missed(e.to_string()))?;
        fault.took_effect(seen?);
        is_ahead(world, place, 0).await?;
        Ok(Injected::Yes)
    }
}

/// Lets the clock run at a wrong rate, and corrects it at the end.
struct Drift {
    slow: bool,
}

#[async_trait::async_trait]
impl Nemesis for Drift {
    fn family(&self) -> &'static str {
        "clock"
    }

    fn name(&self) -> &'static str {
        if self.slow { "run slow" } else { "run fast" }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let Some(place) = victim(world, rng) else {
            return Ok(Injected::No);
        };
        // Half or double speed.
        let percent: i64 = if self.slow { -50 } else { 100 };
        let detail = format!("{percent:+} %");
        let fault = world.fault(self.family(), self.name(), &[place], detail);
        let began = Instant::now();
        let length = rng.time(&WRONG_CLOCK_DURATION) + Duration::from_secs(10);
        let mut by = 0;
        while began.elapsed() < length {
            sleep(DRIFT_INTERVAL).await;
            let passed = i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX);
            by = passed / 100 * percent;
            set(world, place, by).map_err(|e| Missed(e.to_string()))?;
        }
        let seen = is_ahead(world, place, by).await;
        set(world, place, 0).map_err(|e| Missed(e.to_string()))?;
        fault.took_effect(seen?);
        is_ahead(world, place, 0).await?;
        Ok(Injected::Yes)
    }
}

/// Chooses the replica, mostly the leader. `None` if libfaketime is not in use.
fn victim(world: &World, rng: &mut SeededRng) -> Option<Place> {
    if !Path::new(&file(world, 0)).exists() {
        return None;
    }
    let members: Vec<Place> = world.members().collect();
    let any = rng.pick(&members);
    if rng.percent(60) {
        world.leading_member()
    } else {
        any
    }
}

/// Waits until some replica reports that the clock of `place` differs by this offset from its own.
async fn is_ahead(world: &Arc<World>, place: Place, by: i64) -> Result<String, Missed> {
    let look = || async {
        // An empty replica may have replaced it meanwhile.
        let id = world.places[place].id();
        for witness in world.up().into_iter().filter(|witness| *witness != place) {
            let Some(status) = world.status(witness).await else {
                continue;
            };
            let clock = |id| {
                let replica = status.replicas.iter().find(|r| Some(r.id) == id)?;
                replica.clock_ahead_ms
            };
            let (Some(it), Some(own)) = (clock(id), clock(Some(status.replica))) else {
                continue;
            };
            let ahead = it - own;
            return if ahead.abs_diff(by) < ERROR_MS {
                Ok(format!(
                    "replica {witness} sees it {ahead} ms ahead of its own"
                ))
            } else {
                Err(format!(
                    "replica {witness} sees it {ahead} ms ahead, not {by}"
                ))
            };
        }
        Err("no replica knows its clock".to_owned())
    };
    Ok(world
        .until("the clock is seen", NEW_TIME_TIMEOUT, look)
        .await?)
}

//! Disk faults without a power cut: a disk that is full, read-only, fails to sync, syncs slowly, or
//! returns corrupted or old data.
//!
//! Each replica has its own file system, and is identified by its *place*, its number in the run.
//! Faults of syncs come from a preloaded library, which reads its instructions from a *script*
//! file, and creates a `.hit` file when a sync has met the fault. The other faults change the file
//! system itself. Each *nemesis* (fault injector) also checks how the replica reacts.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use evermint_harness::disk_faults::{self, FAULT, PATH};
use tokio::time::sleep;

use super::power::PowerDisks;
use super::process::{acknowledged_write, kill, wait_until_responding};
use super::{Injected, Missed, Nemesis};
use crate::error::Error;
use crate::history::Place;
use crate::rng::SeededRng;
use crate::world::{Claim, Fault, World};

/// Duration of a fault.
const FAULT_DURATION: std::ops::Range<Duration> = Duration::from_secs(2)..Duration::from_secs(5);
/// How long a fault may take to affect a sync: there are syncs all the time.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica may take to refuse its start, and a new one to become a member.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait until a replica can be replaced.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes to flip in each round. It grows until a record that is in use is hit.
const FLIPPED: [usize; 4] = [1, 10, 100, usize::MAX];

/// Compiles the library that injects faults into syncs, and preloads it in every replica.
///
/// # Errors
/// The error of the compiler.
pub fn install(world: &World) -> Result<(), Error> {
    let library = disk_faults::compile(&world.settings.dir)?;
    for place in &world.places {
        place.env(PATH, Some(&place.data_dir.display().to_string()));
        place.env(
            FAULT,
            Some(&script(world, place.place).display().to_string()),
        );
        place.preload(&library);
    }
    Ok(())
}

/// Path of the file that controls the disk faults of a place.
pub(super) fn script(world: &World, place: Place) -> PathBuf {
    world.settings.dir.join(format!("disk-fault-{place}"))
}

/// Every nemesis of this family.
pub fn all(grid: &Arc<PowerDisks>) -> Vec<Box<dyn Nemesis>> {
    let boxed = |what| -> Box<dyn Nemesis> {
        let grid = Arc::clone(grid);
        Box::new(Storage { what, grid })
    };
    [
        StorageFault::Full,
        StorageFault::ReadOnly,
        StorageFault::SyncFails,
        StorageFault::SyncSlow,
        StorageFault::Flipped,
        StorageFault::Torn,
        StorageFault::SetBack,
    ]
    .into_iter()
    .map(boxed)
    .collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StorageFault {
    Full,
    ReadOnly,
    SyncFails,
    SyncSlow,
    /// Bits in stored records are inverted.
    Flipped,
    /// The ends of the data files are cut off.
    Torn,
    /// The disk is restored from an older snapshot.
    SetBack,
}

/// A disk fault of one replica.
struct Storage {
    what: StorageFault,
    grid: Arc<PowerDisks>,
}

#[async_trait::async_trait]
impl Nemesis for Storage {
    fn family(&self) -> &'static str {
        "storage"
    }

    fn name(&self) -> &'static str {
        match self.what {
            StorageFault::Full => "disk full",
            StorageFault::ReadOnly => "disk read-only",
            StorageFault::SyncFails => "sync fails",
            StorageFault::SyncSlow => "sync takes long",
            StorageFault::Flipped => "a flipped byte",
            StorageFault::Torn => "a torn tail",
            StorageFault::SetBack => "disk set back",
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        let damages = matches!(
            self.what,
            StorageFault::Flipped | StorageFault::Torn | StorageFault::SetBack
        );
        let mut places: Vec<Place> = world.members().collect();
        rng.shuffle(&mut places);
        let place = places[0];
        let claim = if damages {
            // A committed refresh token may be on only two disks at first, so damaging one is safe
            // only while all other replicas are healthy.
            world.claim_all(REPLACEMENT_TIMEOUT).await
        } else {
            world.claim(&[place])
        };
        let Some(claim) = claim else {
            return Ok(Injected::No);
        };
        if damages
            && world
                .wait_until_healthy(&claim.places, REPLACEMENT_TIMEOUT)
                .await
                .is_err()
        {
            return Ok(Injected::No);
        }
        world.places[place].may_end(true);
        let fault = world.fault(self.family(), self.name(), &[place], "");
        match self.what {
            StorageFault::Full => self.full(world, rng, place, &fault).await?,
            StorageFault::SetBack => self.set_back(world, rng, &claim, place, &fault).await?,
            StorageFault::ReadOnly => self.read_only(world, place, &fault).await?,
            StorageFault::SyncFails => self.sync(world, rng, place, &fault, "sync-fails").await?,
            StorageFault::SyncSlow => {
                let ms = rng.number(200..1_500);
                let slow = format!("sync-slow {ms}");
                self.sync(world, rng, place, &fault, &slow).await?;
            }
            StorageFault::Flipped | StorageFault::Torn => {
                self.damaged(world, rng, &claim, place, &fault).await?;
            }
        }
        world.places[place].may_end(false);
        Ok(Injected::Yes)
    }
}

impl Storage {
    /// Fills the disk of the replica, and checks that the others go on and take over its shards.
    async fn full(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        place: Place,
        fault: &Fault,
    ) -> Result<(), Missed> {
        let filler = self.grid.disk(place).mount.join("filler");
        let fill = filler.clone();
        let filled = tokio::task::spawn_blocking(move || fill_up(&fill)).await;
        let bytes = filled
            .map_err(|e| Missed(e.to_string()))?
            .map_err(|e| Missed(format!("the disk could not be filled: {e}")))?;
        fault.took_effect(format!("no space after {bytes} more bytes"));
        check_others_unaffected(world).await?;
        let relieved = world
            .until("it gives up its shards (G14)", EFFECT_TIMEOUT, || async {
                let status = world
                    .status(world.leader().ok_or("no leader")?)
                    .await
                    .ok_or("no status")?;
                let mut full = status
                    .replicas
                    .iter()
                    .filter(|r| Some(r.id) == world.places[place].id());
                // The replica frees space when it compacts its log, so fill the disk again.
                fill_up(&filler).map_err(|e| e.to_string())?;
                full.all(|r| r.shards == 0)
                    .then_some(())
                    .ok_or(format!("{status:?}"))
            })
            .await;
        sleep(rng.time(&FAULT_DURATION)).await;
        std::fs::remove_file(&filler).map_err(|e| Missed(format!("the filler: {e}")))?;
        relieved?;
        wait_for_recovery(world, place).await
    }

    /// Replaces the disk of the replica by a snapshot from some seconds before. It has to catch up
    /// by itself.
    async fn set_back(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        claim: &Claim,
        place: Place,
        fault: &Fault,
    ) -> Result<(), Missed> {
        let (home, disk) = (&world.places[place], self.grid.disk(place));
        let snapshot = world.settings.dir.join(format!("snapshot-{place}"));
        let io = |e: std::io::Error| Missed(format!("{}: {e}", snapshot.display()));
        home.pause();
        let saved = copy(&disk.mount, &snapshot);
        home.resume();
        saved.map_err(io)?;
        check_others_unaffected(world).await?;
        sleep(rng.time(&FAULT_DURATION)).await;
        kill(world, place)?;

        // The file `guard` changes when the replica stores log entries.
        let guard = |dir: &Path| std::fs::read(dir.join("guard")).map_err(io);
        if guard(&snapshot)? == guard(&disk.mount)? {
            return Err(Missed(
                "the replica has stored nothing since the snapshot".to_owned(),
            ));
        }
        home.wipe()
            .and_then(|()| copy(&snapshot, &disk.mount))
            .map_err(io)?;
        std::fs::remove_dir_all(&snapshot).map_err(io)?;
        fault.took_effect("its log lacks entries that it had stored");
        home.start(&world.net);
        Ok(world
            .wait_until_healthy(&claim.places, START_TIMEOUT)
            .await?)
    }

    /// Starts the replica on a read-only disk: it must refuse to run.
    async fn read_only(
        &self,
        world: &Arc<World>,
        place: Place,
        fault: &Fault,
    ) -> Result<(), Missed> {
        kill(world, place)?;
        let disk = self.grid.disk(place);
        // A killed process may take a moment to close its files.
        world
            .until("the disk is read-only", START_TIMEOUT, || async {
                disk.remount("ro").await.map_err(|error| error.to_string())
            })
            .await?;
        let refused = refuses_to_start(world, place).await;
        disk.remount("rw").await?;
        let said =
            refused?.ok_or_else(|| Missed("it runs on a disk that is read-only".to_owned()))?;
        fault.took_effect(said);
        wait_for_recovery(world, place).await
    }

    /// Makes syncs fail or take long.
    async fn sync(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        place: Place,
        fault: &Fault,
        script_text: &str,
    ) -> Result<(), Missed> {
        let script = script(world, place);
        let hit = script.with_extension("hit");
        let io = |e: std::io::Error| Missed(format!("{}: {e}", script.display()));
        std::fs::write(&script, script_text).map_err(io)?;
        let met = world
            .until("a sync meets the fault", EFFECT_TIMEOUT, || async {
                if hit.exists() {
                    Ok(())
                } else {
                    Err("none has yet".to_owned())
                }
            })
            .await;
        check_others_unaffected(world).await?;
        sleep(rng.time(&FAULT_DURATION)).await;
        std::fs::remove_file(&script).map_err(io)?;
        met?;
        std::fs::remove_file(&hit).map_err(io)?;
        fault.took_effect(format!("a sync met {script_text}"));
        wait_for_recovery(world, place).await
    }

    /// Corrupts the stored data of a replica: it has to replace its log, or name the record and
    /// refuse to start. An empty replica then takes its place.
    async fn damaged(
        &self,
        world: &Arc<World>,
        rng: &mut SeededRng,
        claim: &Claim,
        place: Place,
        fault: &Fault,
    ) -> Result<(), Missed> {
        let old = world.places[place].id();
        kill(world, place)?;
        let repairs = || {
            let log = std::fs::read_to_string(world.places[place].log());
            log.unwrap_or_default()
                .matches("replaced a damaged log")
                .count()
        };
        let (mut done, before) = (Vec::new(), repairs());
        let said = loop {
            // Damage of the state store or of the checkpoint alone is repaired.
            let mut round = Vec::new();
            for file in data_files(&self.grid.disk(place).mount) {
                let what = match self.what {
                    StorageFault::Torn => truncate_end(&file, rng),
                    _ => flip(&file, rng, FLIPPED[done.len()]),
                };
                round.push(what.map_err(|e| Missed(format!("{}: {e}", file.display())))?);
            }
            done.push(round.join(" and "));
            if let Some(said) = refuses_to_start(world, place).await? {
                break said;
            }
            if repairs() > before {
                fault.took_effect(format!("{done:?}, and it replaced its log"));
                return Ok(world
                    .wait_until_healthy(&claim.places, START_TIMEOUT)
                    .await?);
            }
            // Only unused data was hit: the checks will find a loss.
            if done.len() == FLIPPED.len() {
                return Err(Missed(format!("{done:?}, and it starts")));
            }
            world
                .wait_until_healthy(&claim.places, START_TIMEOUT)
                .await?;
            kill(world, place)?;
        };
        let what = done.join(", then ");
        if !said.contains("damaged") {
            return Err(Missed(format!("{what}, and it only said: {said}")));
        }
        fault.took_effect(format!("{what}: {said}"));
        world.places[place]
            .wipe()
            .map_err(|e| Missed(format!("the disk of replica {place}: {e}")))?;
        world.places[place].start(&world.net);
        world
            .until(
                "an empty replica takes its place",
                START_TIMEOUT,
                || async {
                    let status = world.status(place).await.ok_or("it does not answer")?;
                    let mut voters = status.replicas.iter().filter(|r| r.voter);
                    let votes = voters.any(|r| r.id == status.replica);
                    if votes && Some(status.replica) != old {
                        Ok(())
                    } else {
                        Err(format!("id {}, votes: {votes}", status.replica))
                    }
                },
            )
            .await?;
        world
            .wait_until_healthy(&claim.places, START_TIMEOUT)
            .await?;
        Ok(())
    }
}

/// Copies the content of a directory.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    let status = std::process::Command::new("cp")
        .arg("-aT")
        .args([from, to])
        .status()?;
    status
        .success()
        .then_some(())
        .ok_or_else(|| std::io::Error::other(format!("cp: {status}")))
}

/// Writes until the disk is full. Returns the number of bytes.
fn fill_up(path: &Path) -> std::io::Result<u64> {
    let mut file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(path)?;
    let mut bytes = 0;
    for size in [1 << 20, 4096, 1] {
        let block = vec![0; size];
        loop {
            match file.write_all(&block) {
                Ok(()) => bytes += size as u64,
                Err(e) if e.kind() == std::io::ErrorKind::StorageFull => break,
                Err(e) => return Err(e),
            }
        }
    }
    Ok(bytes)
}

/// The state store, the checkpoint and the segments of the log in a data directory.
fn data_files(dir: &Path) -> Vec<PathBuf> {
    let log = std::fs::read_dir(dir.join("log"))
        .into_iter()
        .flatten()
        .flatten();
    let segments = log
        .map(|file| file.path())
        .filter(|path| path.extension().is_some());
    let state = ["raft/db", "checkpoint"].map(|name| dir.join(name));
    segments.chain(state).filter(|path| path.exists()).collect()
}

/// Flips a byte in each of `count` records that contain a provider's name. For some records the
/// file has a newer version elsewhere.
fn flip(file: &Path, rng: &mut SeededRng, count: usize) -> std::io::Result<String> {
    const NEEDLES: [&[u8]; 2] = [b"ledger-", b"strict-"];
    let bytes = std::fs::read(file)?;
    let windows = bytes.windows(NEEDLES[0].len()).enumerate();
    let mut places: Vec<usize> = windows
        .filter_map(|(at, window)| NEEDLES.contains(&window).then_some(at))
        .collect();
    rng.shuffle(&mut places);
    places.truncate(count);
    let file = std::fs::File::options().write(true).open(file)?;
    for place in &places {
        let at = place + rng.number(0..7) as usize;
        let bit = 1 << rng.number(0..8);
        file.write_all_at(&[bytes[at] ^ bit], at as u64)?;
    }
    file.sync_all()?;
    let (places, bytes) = (places.len(), bytes.len());
    Ok(format!("{places} of {bytes} bytes were flipped"))
}

/// Truncates the end of the file.
fn truncate_end(file: &Path, rng: &mut SeededRng) -> std::io::Result<String> {
    let bytes = std::fs::read(file)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
    let keep = end * rng.number(40..95) / 100;
    let file = std::fs::File::options().write(true).open(file)?;
    file.set_len(keep)?;
    file.sync_all()?;
    Ok(format!("{keep} of {end} bytes were left"))
}

/// Starts a replica whose data may be corrupted. Returns its last log line if it refuses to start.
async fn refuses_to_start(world: &Arc<World>, place: Place) -> Result<Option<String>, Error> {
    let home = &world.places[place];
    let length = |path: &Path| std::fs::metadata(path).map_or(0, |m| m.len());
    let before = usize::try_from(length(home.log())).unwrap_or(usize::MAX);
    home.start(&world.net);
    world
        .until("it starts or refuses to", START_TIMEOUT, || async {
            let _ = home.reap();
            match (home.pid(), world.status(place).await) {
                (None, _) | (_, Some(_)) => Ok(()),
                (Some(pid), None) => Err(format!("process {pid} runs, and does not answer")),
            }
        })
        .await?;
    if home.pid().is_some() {
        return Ok(None);
    }
    let log = std::fs::read_to_string(home.log())?;
    let said = log.get(before..).unwrap_or_default();
    let last = said.lines().rfind(|line| !line.trim().is_empty());
    Ok(Some(last.unwrap_or("nothing").to_owned()))
}

/// Checks that a disk fault of one replica does not affect the others.
async fn check_others_unaffected(world: &Arc<World>) -> Result<(), Missed> {
    if acknowledged_write(world, &world.credentials[0].provider).await {
        Ok(())
    } else {
        Err(Missed("no write is acknowledged any more".to_owned()))
    }
}

/// Waits until the replica takes part in the cluster again. Starts it if it has exited, and
/// restarts it if it does not recover by itself.
async fn wait_for_recovery(world: &Arc<World>, place: Place) -> Result<(), Missed> {
    let home = &world.places[place];
    let _ = home.reap();
    if home.pid().is_some() && world.status(place).await.is_none() {
        home.kill();
    }
    home.start(&world.net);
    wait_until_responding(world, place).await?;
    let members: Vec<Place> = world.members().collect();
    // The replica answers. Contact to the leader shows whether its Raft task still runs too.
    if world
        .wait_until_healthy(&members, EFFECT_TIMEOUT)
        .await
        .is_err()
    {
        home.kill();
        home.start(&world.net);
        wait_until_responding(world, place).await?;
    }
    Ok(())
}

//! Power cuts under running replicas, which lose everything that is not on the disk: of one
//! replica, of a majority, or of all at once.
//!
//! Each replica has its own file system on a loop device, so that a cut drops what it has not
//! synced. Cuts are aimed at writes, at mints, and at *purges*, in which a replica rewrites its
//! files to erase deleted secrets.
//!
//! For each cut, the harness writes unique *lines* as settings of a separate provider, the
//! *ledger*. Every acknowledged line has to be on every replica afterwards. A replica is identified
//! by its *place*, its number in the run.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use evermint_proto::v1::providers_client::ProvidersClient;
use evermint_proto::v1::{GetProviderRequest, UpdateProviderRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::process::{acknowledged_write, failed_reads, wait_until_responding};
use super::{Breadth, Injected, Missed, Nemesis, storage};
use crate::disk::{Cutter, Disk};
use crate::error::Error;
use crate::history::{Call, Event, Failover, Place};
use crate::operator::Operator;
use crate::rng::SeededRng;
use crate::world::{Claim, World};

/// How long lines are written before the cut.
const WRITING_DURATION: std::ops::Range<Duration> =
    Duration::from_millis(200)..Duration::from_millis(1_200);
/// How long a cut waits for a purge to begin.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after the start of a purge the cut comes.
const IN_PURGE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(15);
/// Writers of one ledger.
const WRITERS: usize = 3;
/// Lines of one ledger, since the number of a provider's settings is limited.
const LINES_MAX: u64 = 150;
/// Number of mints that are requested just before the cut.
const MINTS: usize = 4;
/// Timeout of one line.
const LINE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long creating a ledger, and reading it on a replica after the cut, may take.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait until all replicas can be made unavailable.
const ALL_REPLICAS_TIMEOUT: Duration = Duration::from_secs(60);

/// The disks of a run, one for each place.
pub struct PowerDisks {
    disks: Vec<Disk>,
    cutter: Mutex<Cutter>,
    /// Number of acknowledged lines of all cuts.
    pub acknowledged: AtomicU64,
}

impl PowerDisks {
    /// Mounts a disk for every place and enables disk faults. Has to be called before any replica
    /// starts.
    ///
    /// # Errors
    /// If a requirement is missing: root, a loop device, ext4, python3 or cc.
    pub async fn install(world: &World) -> Result<Arc<Self>, Error> {
        let mut disks = Vec::new();
        for place in &world.places {
            let image = world.settings.dir.join(format!("disk-{}.img", place.place));
            disks.push(Disk::make(image, place.data_dir.clone()).await?);
        }
        storage::install(world)?;
        Ok(Arc::new(Self {
            disks,
            cutter: Mutex::new(Cutter::start()?),
            acknowledged: AtomicU64::new(0),
        }))
    }

    /// The disk of a place.
    pub fn disk(&self, place: Place) -> &Disk {
        &self.disks[place]
    }

    /// Cuts the power of the replicas at these places, all at once: cuts off their disks, kills
    /// their processes, and mounts the disks again.
    async fn cut(&self, world: &World, places: &[Place]) -> Result<(), Error> {
        for place in places {
            world.places[*place].may_end(true);
        }
        let disks: Vec<&Disk> = places.iter().map(|place| self.disk(*place)).collect();
        let dark = self
            .cutter
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .cut(&disks);
        // Nothing that a process writes between the cut and its end is kept.
        for place in places {
            world.places[*place].kill();
        }
        dark?;
        for disk in disks {
            disk.unmount().await?;
            disk.mount().await?;
        }
        Ok(())
    }

    /// Unmounts all disks, after the last replica has ended.
    pub async fn down(&self) {
        for disk in &self.disks {
            // Mounts that are still in use are removed with the mount namespace.
            let _ = disk.unmount().await;
        }
    }
}

/// Every nemesis of this family.
pub fn all(grid: &Arc<PowerDisks>) -> Vec<Box<dyn Nemesis>> {
    let cut = |extent| -> Box<dyn Nemesis> {
        let grid = Arc::clone(grid);
        Box::new(Cut { extent, grid })
    };
    vec![cut(Extent::One), cut(Extent::Majority), cut(Extent::All)]
}

/// How many replicas lose their power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    One,
    Majority,
    All,
}

/// Cuts the power of some replicas.
struct Cut {
    extent: Extent,
    grid: Arc<PowerDisks>,
}

#[async_trait::async_trait]
impl Nemesis for Cut {
    fn family(&self) -> &'static str {
        "power"
    }

    fn name(&self) -> &'static str {
        match self.extent {
            Extent::One => "cut of one",
            Extent::Majority => "cut of a majority",
            Extent::All => "cut of all",
        }
    }

    fn breadth(&self) -> Breadth {
        match self.extent {
            Extent::One => Breadth::Minority,
            Extent::Majority | Extent::All => Breadth::Majority,
        }
    }

    async fn inject(&self, world: &Arc<World>, rng: &mut SeededRng) -> Result<Injected, Missed> {
        // One cut at a time: its ledger has to be read on every replica.
        let Some(claim) = world.claim_all(ALL_REPLICAS_TIMEOUT).await else {
            return Ok(Injected::No);
        };

        // The replicas that will lose their power.
        let dark = self.places(&claim, rng);
        let ledger = Ledger::open(world, rng).await?;
        cause_purge(world, &ledger.provider).await?;
        ledger.write(world);
        for _ in 0..MINTS {
            let credentials: Vec<_> = world.credentials.iter().collect();
            if let Some(credential) = rng.pick(&credentials) {
                world.rotate(credential).await;
            }
        }
        let in_purge = rng.number(0..3) > 0 && purge_begins(self.grid.disk(dark[0])).await;
        // The cut has to happen at a random time, so there is no event to wait for.
        sleep(rng.time(if in_purge {
            &IN_PURGE
        } else {
            &WRITING_DURATION
        }))
        .await;
        let failed_before = failed_reads(world);
        let fault = world.fault(
            self.family(),
            self.name(),
            &dark,
            if in_purge { "in a purge" } else { "" },
        );
        let at = Instant::now();
        self.grid.cut(world, &dark).await?;
        fault.took_effect("nothing can be written to a disk that is cut off");
        for place in &dark {
            world.places[*place].start(&world.net);
        }
        let written = acknowledged_write(world, &world.credentials[0].provider).await;
        let write = written.then(|| at.elapsed());
        for place in &dark {
            wait_until_responding(world, *place).await?;
            world.places[*place].may_end(false);
        }
        let lines = ledger.close().await;
        self.grid
            .acknowledged
            .fetch_add(lines.len() as u64, Ordering::Relaxed);
        for place in &claim.places {
            let found = read(world, *place, &ledger.provider).await?;
            let lost: Vec<_> = lines.difference(&found).collect();
            if !lost.is_empty() {
                world.fail(format!(
                    "G4: {}: replica {place} lost {} of {} acknowledged lines: {lost:?}",
                    self.name(),
                    lost.len(),
                    lines.len()
                ));
            }
        }
        world.recorder.note(Event::Failover(Failover {
            fault: fault.id,
            replica: dark[0],
            client: String::new(),
            write_ms: write.and_then(|time| u64::try_from(time.as_millis()).ok()),
            mint_ms: None,
            failed_reads: failed_reads(world) - failed_before,
        }));
        Ok(Injected::Yes)
    }
}

impl Cut {
    fn places(&self, claim: &Claim, rng: &mut SeededRng) -> Vec<Place> {
        let mut places = claim.places.clone();
        rng.shuffle(&mut places);
        let count = match self.extent {
            Extent::One => 1,
            Extent::Majority => places.len() / 2 + 1,
            Extent::All => places.len(),
        };
        places.truncate(count);
        places
    }
}

/// Creates and deletes a provider, so that all replicas purge their logs within about a second.
async fn cause_purge(world: &Arc<World>, ledger: &str) -> Result<(), Missed> {
    let provider = format!("deleted-{ledger}");
    let mut owner = Operator::new(world, format!("owner of {provider}"));
    let create = Call::CreateProvider {
        provider: provider.clone(),
    };
    owner.retry_until_done(create, LEDGER_TIMEOUT, None).await?;
    owner.call(Call::DeleteProvider { provider }, None).await;
    Ok(())
}

/// Waits until a replica writes a checkpoint, the first step of a purge. Returns whether it does in
/// time.
async fn purge_begins(disk: &Disk) -> bool {
    let changed = |name: &str| {
        disk.mount
            .join(name)
            .metadata()
            .and_then(|file| file.modified())
            .ok()
    };
    let files = || ["checkpoint", "checkpoint.new"].map(changed);
    let before = files();
    let begins = async {
        while files() == before {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PURGE_TIMEOUT, begins).await.is_ok()
}

/// A provider whose settings are the written lines; each line is unique.
struct Ledger {
    provider: String,
    lines: Arc<Mutex<BTreeSet<String>>>,
    next: Arc<AtomicU64>,
    stop: watch::Sender<bool>,
    writers: Mutex<JoinSet<()>>,
}

impl Ledger {
    async fn open(world: &Arc<World>, rng: &mut SeededRng) -> Result<Self, Missed> {
        let provider = format!(
            "ledger-{}-{}",
            world.recorder.number(),
            rng.number(0..1_000)
        );
        let mut keeper = Operator::new(world, format!("keeper of {provider}"));
        let create = Call::CreateProvider {
            provider: provider.clone(),
        };
        keeper
            .retry_until_done(create, LEDGER_TIMEOUT, None)
            .await?;
        Ok(Self {
            provider,
            lines: Arc::default(),
            next: Arc::default(),
            stop: watch::channel(false).0,
            writers: Mutex::default(),
        })
    }

    /// Starts the writers.
    fn write(&self, world: &Arc<World>) {
        let mut writers = self.writers.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..WRITERS {
            let (world, stop) = (Arc::clone(world), self.stop.subscribe());
            let (lines, next) = (Arc::clone(&self.lines), Arc::clone(&self.next));
            let provider = self.provider.clone();
            writers.spawn(async move {
                while !*stop.borrow() {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    if n >= LINES_MAX {
                        return;
                    }
                    let line = format!("x-line-{n}");
                    if write_line(&world, &provider, &line).await {
                        let mut lines = lines.lock().unwrap_or_else(PoisonError::into_inner);
                        lines.insert(line);
                    }
                }
            });
        }
    }

    /// Stops the writers and returns the acknowledged lines.
    async fn close(&self) -> BTreeSet<String> {
        self.stop.send_replace(true);
        let mut writers =
            std::mem::take(&mut *self.writers.lock().unwrap_or_else(PoisonError::into_inner));
        // A writer that panicked has acknowledged no more lines.
        while writers.join_next().await.is_some() {}
        let lines = self.lines.lock();
        lines.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Writes one line at any replica. Returns whether it was acknowledged.
async fn write_line(world: &Arc<World>, provider: &str, line: &str) -> bool {
    let request = UpdateProviderRequest {
        name: provider.to_owned(),
        config: [(line.to_owned(), "1".to_owned())].into(),
        ..UpdateProviderRequest::default()
    };
    let ask = |channel| {
        let (mut client, request) = (ProvidersClient::new(channel), request.clone());
        async move { client.update_provider(request).await }
    };
    let written = timeout(LINE_TIMEOUT, world.ask_any_replica(ask)).await;
    matches!(written, Ok(Some(_)))
}

/// Returns the lines that a replica has, after it has caught up with the leader.
async fn read(
    world: &Arc<World>,
    place: Place,
    provider: &str,
) -> Result<BTreeSet<String>, Missed> {
    let request = GetProviderRequest {
        name: provider.to_owned(),
        consistent: true,
        ..GetProviderRequest::default()
    };
    let what = format!("replica {place} shows its ledger");
    let found = world
        .until(&what, LEDGER_TIMEOUT, || async {
            let mut client = ProvidersClient::new(world.channel(place));
            let answer = timeout(LINE_TIMEOUT, client.get_provider(request.clone())).await;
            let answer = answer.map_err(|_| "no answer".to_owned())?;
            let answer = answer.map_err(|status| status.to_string())?;
            let found = answer.into_inner().provider.ok_or("no provider")?;
            Ok(found.config.into_keys().collect())
        })
        .await;
    found.map_err(Missed::from)
}

/// Checks whether power cuts are possible on this machine.
///
/// # Errors
/// The missing requirement.
pub async fn available(dir: &Path) -> Result<(), Error> {
    let disk = Disk::make(dir.join("probe.img"), dir.join("probe")).await?;
    let cut = Cutter::start().and_then(|mut cutter| cutter.cut(&[&disk]));
    disk.unmount().await?;
    cut
}

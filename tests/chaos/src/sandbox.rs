//! Sandboxes: readers of bundles that switch between replicas and record every bundle. The checks
//! evaluate the records later.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use evermint_client::{Client, Snapshot};
use evermint_harness::digest12;
use evermint_proto::v1::bundles_client::BundlesClient;
use evermint_proto::v1::{Bundle, BundleCredential, GetBundleRequest, WatchBundleRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::history::{Event, Nanos, Place, ReadMode, Served};
use crate::operator::describe_status;
use crate::rng::SeededRng;
use crate::world::World;

/// Pause between two reads of a polling sandbox, and between two samples of the library.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one request to one replica: longer than a replica waits to catch up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A read without an answer in this time has failed: enough for two rounds over all replicas.
const READ_BOUND: Duration = Duration::from_secs(10);
/// A stream without messages for this long is replaced by one from another replica.
const SILENT_STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// A watching sandbox switches to another replica after 1 to this many messages.
const MESSAGES_MAX: u64 = 20;
/// An unchanged snapshot of the library is recorded again after this many samples.
const SAMPLES_PER_RECORD: u32 = 8;

/// The contents that were recorded so far.
#[derive(Debug, Default)]
pub struct Contents(Mutex<HashMap<Vec<Served>, u64>>);

impl Contents {
    /// Returns the number of a content, and records it if it is new.
    pub(crate) fn number(&self, world: &World, credentials: Vec<Served>) -> u64 {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(content) = known.get(&credentials) {
            return *content;
        }
        let content = known.len() as u64 + 1;
        world.recorder.note(Event::Content {
            content,
            credentials: credentials.clone(),
        });
        known.insert(credentials, content);
        content
    }
}

/// One reader of one sandbox.
pub struct Reader {
    world: Arc<World>,
    sandbox: String,
    name: String,
    way: ReadMode,
    rng: SeededRng,
    /// Newest generation that the reader received; at first the sandbox's registration.
    seen: u64,
    revision: String,
    stop: watch::Receiver<bool>,
}

impl Reader {
    /// A reader of a sandbox that was registered at `registered`.
    pub fn new(
        world: &Arc<World>,
        sandbox: &str,
        way: ReadMode,
        registered: u64,
        stop: &watch::Receiver<bool>,
    ) -> Self {
        let kind = match way {
            ReadMode::Polling => "polling",
            ReadMode::Watching => "watching",
            ReadMode::Library => "library",
        };
        let name = format!("{sandbox}/{kind}");
        Self {
            rng: SeededRng::new(world.settings.seed, &name),
            world: Arc::clone(world),
            sandbox: sandbox.to_owned(),
            name,
            way,
            seen: registered,
            revision: String::new(),
            stop: stop.clone(),
        }
    }

    /// Reads until `stop` is set.
    pub async fn run(mut self) {
        if self.way == ReadMode::Library {
            return self.library().await;
        }
        let mut stop = self.stop.clone();
        while !*stop.borrow_and_update() {
            self.read().await;
            if self.way == ReadMode::Polling {
                sleep(READ_INTERVAL).await;
            }
        }
    }

    /// Does one read, or follows one stream: asks the replicas one after the other until one
    /// answers.
    async fn read(&mut self) {
        let world = Arc::clone(&self.world);
        let began = Instant::now();
        let asked = world.recorder.now();
        let mut said = Vec::new();
        while began.elapsed() < READ_BOUND {
            // A sandbox knows all replicas, but not which of them run.
            let mut places: Vec<Place> = world.members().collect();
            self.rng.shuffle(&mut places);
            for place in places {
                let tried = match self.way {
                    ReadMode::Polling => timeout(REQUEST_TIMEOUT, self.poll(place)).await,
                    ReadMode::Watching | ReadMode::Library => Ok(self.follow(place).await),
                };
                match tried {
                    Ok(Ok(())) => return,
                    Ok(Err(why)) => said.push((place, why)),
                    Err(_) => said.push((place, format!("no answer within {REQUEST_TIMEOUT:?}"))),
                }
            }
            sleep(READ_INTERVAL).await;
        }
        world.failed_reads.fetch_add(1, Ordering::Relaxed);
        world.recorder.note(Event::ReadFailed {
            sandbox: self.sandbox.clone(),
            reader: self.name.clone(),
            way: self.way,
            asked,
            said,
        });
    }

    /// # Errors
    /// The error of the replica.
    async fn poll(&mut self, place: Place) -> Result<(), String> {
        let request = GetBundleRequest {
            sandbox: self.sandbox.clone(),
            min_generation: self.seen,
            ..GetBundleRequest::default()
        };
        let asked = self.world.recorder.now();
        let mut client = BundlesClient::new(self.world.channel(place));
        let answer = client
            .get_bundle(request)
            .await
            .map_err(|s| describe_status(&s))?;
        let answer = answer.into_inner();
        let bundle = answer.bundle.unwrap_or_default();
        self.take(asked, place, answer.staleness_ms, bundle);
        Ok(())
    }

    /// Follows a stream until the reader switches to another replica.
    ///
    /// # Errors
    /// If there was no first message.
    async fn follow(&mut self, place: Place) -> Result<(), String> {
        let request = WatchBundleRequest {
            sandbox: self.sandbox.clone(),
            min_generation: self.seen,
            known_revision: self.revision.clone(),
            ..WatchBundleRequest::default()
        };
        let mut asked = self.world.recorder.now();
        let mut client = BundlesClient::new(self.world.channel(place));
        let open = async {
            let mut stream = client.watch_bundle(request).await?.into_inner();
            let first = stream.message().await?;
            first
                .map(|first| (stream, first))
                .ok_or(Status::new(Code::Unavailable, "the stream ended at once"))
        };
        let opened = timeout(REQUEST_TIMEOUT, open).await;
        let opened = opened.map_err(|_| format!("no message within {REQUEST_TIMEOUT:?}"))?;
        let (mut stream, mut message) = opened.map_err(|status| describe_status(&status))?;
        for _ in 0..self.rng.number(1..MESSAGES_MAX) {
            match message.bundle.take() {
                Some(bundle) => self.take(asked, place, message.staleness_ms, bundle),
                None => self.heartbeat(asked, place, message.staleness_ms, message.generation),
            }
            asked = self.world.recorder.now();
            let next = tokio::select! {
                next = timeout(SILENT_STREAM_TIMEOUT, stream.message()) => next,
                _ = self.stop.changed() => return Ok(()),
            };
            // A stream may end, break or become silent at any time; the next replica has to answer
            // then.
            let Ok(Ok(Some(next))) = next else {
                return Ok(());
            };
            message = next;
        }
        Ok(())
    }

    fn take(&mut self, asked: Nanos, place: Place, staleness_ms: u64, bundle: Bundle) {
        let credentials = bundle.credentials.into_iter().map(served).collect();
        let content = self.world.contents.number(&self.world, credentials);
        self.revision = bundle.revision;
        let place = Some((place, staleness_ms));
        self.note(asked, place, bundle.generation, Some(content));
    }

    fn heartbeat(&mut self, asked: Nanos, place: Place, staleness_ms: u64, generation: u64) {
        self.note(asked, Some((place, staleness_ms)), generation, None);
    }

    fn note(
        &mut self,
        asked: Nanos,
        from: Option<(Place, u64)>,
        generation: u64,
        content: Option<u64>,
    ) {
        self.world.reads.fetch_add(1, Ordering::Relaxed);
        self.world.recorder.note(Event::Read {
            sandbox: self.sandbox.clone(),
            reader: self.name.clone(),
            way: self.way,
            asked,
            replica: from.map(|(place, _)| place),
            generation,
            after: self.seen,
            staleness_ms: from.map(|(_, ms)| ms),
            content,
        });
        self.seen = self.seen.max(generation);
    }

    /// Samples the snapshot of the client library repeatedly.
    async fn library(&mut self) {
        let world = Arc::clone(&self.world);
        let urls = world
            .members()
            .map(|p| format!("http://{}", world.net.api(p)));

        let client = Client::builder()
            .endpoints(urls)
            .sandbox(&self.sandbox)
            .allow_plaintext()
            .max_staleness(crate::settings::times::MAX_STALENESS)
            .build();
        let client = match client {
            Ok(client) => client,
            Err(why) => return world.fail(format!("the client library: {why}")),
        };

        let mut last = (0, 0);
        let mut samples = 0;
        while !*self.stop.borrow() {
            let asked = world.recorder.now();
            let snapshot = client.snapshot();
            if let Some(generation) = snapshot.generation() {
                let content = world
                    .contents
                    .number(&world, library_credentials(&snapshot));
                samples += 1;
                if last != (generation.0, content) || samples >= SAMPLES_PER_RECORD {
                    self.note(asked, None, generation.0, Some(content));
                    (last, samples) = ((generation.0, content), 0);
                }
            }
            tokio::select! {
                () = sleep(READ_INTERVAL) => {}
                _ = self.stop.changed() => {}
            }
        }
    }
}

fn served(credential: BundleCredential) -> Served {
    let token = credential.token.unwrap_or_default();
    // Each credential of these tests has one output.
    let value = token.values.values().next();
    Served {
        provider: credential.provider,
        key: credential.key,
        generation: token.generation,
        token: value.map(|value| digest12(value)),
        expires_at_ms: token.expires_at_ms,
        unavailable: credential.unavailable.map_or(String::new(), |u| u.cause),
    }
}

/// The credentials that the library would return now.
fn library_credentials(snapshot: &Snapshot) -> Vec<Served> {
    let served = snapshot.credentials().map(|credential| {
        let token = credential.token();
        let unusable = token.usable().err();
        Served {
            provider: credential.provider().to_owned(),
            key: credential.key().to_owned(),
            generation: token.generation().map_or(0, |g| g.0),
            token: token
                .value()
                .map(|value| digest12(value.expose_str().unwrap_or_default())),
            expires_at_ms: None,
            unavailable: unusable.map_or(String::new(), |why| why.to_string()),
        }
    });
    served.collect()
}

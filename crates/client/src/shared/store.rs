//! Holds what the streams of a shared agent have committed, and decides from which one a sandbox reads.
//!
//! A sandbox reads from the stream with the highest position that has it, and on a tie from the
//! fresher one. It keeps what it had from a stream that has closed. So it never goes back (guarantee
//! G6), never gets a mix of two streams, and needs no replica to reach any position (G8).

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use evermint_core::cluster_ca::sha256;
use evermint_core::id::Position;
use evermint_core::secret::Secret;
use evermint_core::time::{MonoMs, UnixMs};
use evermint_proto::reason::Reason;
use evermint_proto::v1;
use futures::channel::mpsc;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Channel;

use crate::bundle::server_clock::{Arrival, Reading, ServerClock, signed};
use crate::error::PermanentError;
use crate::state::ReaderNotifications;

/// How long the end of a secret is remembered. That is twice as long as a replica without a leader
/// serves by default.
const END_MEMORY: Duration = Duration::from_mins(10);

pub(super) type SubscriptionId = u64;
pub(super) type StreamId = u64;
type PartId = u64;

/// An encoded message, which is overwritten when it is freed.
pub(super) type Encoded = Arc<Secret>;

/// A sandbox to subscribe with its secret, or without one to unsubscribe.
pub(super) type Wish = (SubscriptionId, Option<Arc<Secret>>);

#[derive(Default)]
pub(super) struct Store {
    /// Increases with each change, so that a snapshot can be used until then.
    pub(super) epoch: u64,
    pub(super) clock: Option<ServerClock>,
    mirrors: BTreeMap<StreamId, Mirror>,
    sandboxes: HashMap<SubscriptionId, Sandbox>,
    /// The sandboxes that have no bundle yet.
    waiting: HashMap<SubscriptionId, Admission>,
    /// The positions at which secrets have lost their access, by their digests, and those digests by age.
    ends: HashMap<[u8; 32], Position>,
    end_times: VecDeque<(Instant, [u8; 32])>,
    /// The sandboxes with a call that waits for changes. Each counts while the `Weak` lives.
    listeners: HashMap<SubscriptionId, Weak<()>>,
    last_id: SubscriptionId,
}

/// The positions that a stream needs to admit a sandbox. One that is behind may have missed its end.
struct Admission {
    /// The highest that was known when it came. It counts only while an open stream has reached it.
    known: Position,
    /// Where this agent has seen it end.
    ended: Position,
}

struct Sandbox {
    secret: Arc<Secret>,
    /// What it had from streams that have closed.
    kept: Option<View>,
    /// The last head that has arrived, without its list of parts.
    head: Option<Encoded>,
    progress: watch::Sender<ReaderNotifications>,
}

/// The committed state of one stream.
struct Mirror {
    as_of: AsOf,
    /// The cluster time in its last commit.
    time: UnixMs,
    heads: HashMap<SubscriptionId, (Encoded, Box<[PartId]>)>,
    parts: HashMap<PartId, Encoded>,
    wishes: mpsc::UnboundedSender<Wish>,
    channel: Channel,
}

/// How new a state is. The greater one is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AsOf {
    position: Position,
    /// When it was known to be the newest, in milliseconds of this machine's boot time. Unlike the
    /// cluster time, that is never set back.
    fresh_at: i64,
}

impl AsOf {
    pub(super) fn staleness(self, now: MonoMs) -> Duration {
        let ms = signed(now.0).saturating_sub(self.fresh_at);
        Duration::from_millis(ms.max(0).unsigned_abs())
    }
}

/// A sandbox's head and parts, all from one commit.
#[derive(Clone)]
pub(super) struct View {
    pub(super) as_of: AsOf,
    /// The head is first.
    pub(super) pieces: Box<[Encoded]>,
}

/// The changes that a stream has sent since its last commit.
#[derive(Default)]
pub(super) struct Pass {
    heads: HashMap<SubscriptionId, (Encoded, Box<[PartId]>)>,
    parts: HashMap<PartId, Encoded>,
}

impl Pass {
    pub(super) fn add(&mut self, message: &v1::FollowResponse, pieces: &mut Pieces) {
        for head in &message.heads {
            self.heads.insert(
                head.subscription,
                (pieces.get(&head.own), head.parts[..].into()),
            );
        }
        self.parts.extend(
            message
                .parts
                .iter()
                .map(|(id, part)| (*id, pieces.get(part))),
        );
    }
}

/// The heads and parts in memory, by their digests. Equal ones are the same, whichever stream has
/// sent them.
#[derive(Default)]
pub(super) struct Pieces {
    known: HashMap<[u8; 32], Weak<Secret>>,
    /// The size at which those are forgotten that have been freed.
    limit: usize,
}

impl Pieces {
    /// Copies new bytes, because they would keep the connection's whole buffer in memory.
    fn get(&mut self, bytes: &[u8]) -> Encoded {
        if self.known.len() > self.limit {
            self.known.retain(|_, piece| piece.strong_count() > 0);
            self.limit = 2 * self.known.len();
        }
        let known = self.known.entry(sha256(bytes)).or_default();
        let piece = known
            .upgrade()
            .unwrap_or_else(|| Arc::new(Secret::new(bytes)));
        *known = Arc::downgrade(&piece);
        piece
    }
}

impl Mirror {
    fn view(&self, id: SubscriptionId) -> Option<View> {
        let (head, parts) = self.heads.get(&id)?;
        let parts = parts.iter().map(|part| self.parts.get(part).cloned());
        Some(View {
            as_of: self.as_of,
            pieces: std::iter::once(Some(Arc::clone(head)))
                .chain(parts)
                .collect::<Option<_>>()?,
        })
    }

    fn wish(&self, wish: Wish) {
        // The stream may be about to close.
        drop(self.wishes.unbounded_send(wish));
    }
}

impl Store {
    pub(super) fn subscribe(
        &mut self,
        secret: Arc<Secret>,
        progress: watch::Sender<ReaderNotifications>,
    ) -> SubscriptionId {
        self.last_id += 1;
        for mirror in self.mirrors.values() {
            mirror.wish((self.last_id, Some(Arc::clone(&secret))));
        }
        let ended = self.ends.get(&sha256(secret.expose()));
        let admission = Admission {
            known: self.highest_known(),
            ended: ended.copied().unwrap_or_default(),
        };
        self.waiting.insert(self.last_id, admission);
        let sandbox = Sandbox {
            secret,
            kept: None,
            head: None,
            progress,
        };
        self.sandboxes.insert(self.last_id, sandbox);
        self.last_id
    }

    /// Forgets a sandbox. `why` is the reason if the cluster has refused it.
    pub(super) fn unsubscribe(&mut self, id: SubscriptionId, why: Option<PermanentError>) {
        let Some(sandbox) = self.sandboxes.remove(&id) else {
            return;
        };
        self.waiting.remove(&id);
        self.listeners.remove(&id);
        for mirror in self.mirrors.values_mut() {
            mirror.heads.remove(&id);
            mirror.wish((id, None));
        }

        self.epoch += 1;
        sandbox.progress.send_modify(|progress| {
            progress.version += 1;
            progress.refusals += 1;
            progress.refusal = why;
        });
    }

    /// Ends the access of all sandboxes.
    pub(super) fn refuse_all(&mut self, why: &PermanentError) {
        for id in Vec::from_iter(self.sandboxes.keys().copied()) {
            self.unsubscribe(id, Some(why.clone()));
        }
    }

    /// Ends or refuses a subscription, ahead of the commit of that message.
    pub(super) fn end(&mut self, ended: &v1::EndedSubscription) {
        let id = ended.subscription;
        while let Some((_, old)) = self
            .end_times
            .pop_front_if(|(at, _)| at.elapsed() > END_MEMORY)
        {
            self.ends.remove(&old);
        }
        // Anybody can make up wrong secrets, so those are not remembered.
        let is_genuine = ended.reason != Reason::Unauthenticated.as_str();
        if let Some(sandbox) = self.sandboxes.get(&id).filter(|_| is_genuine) {
            let digest = sha256(sandbox.secret.expose());
            if self.ends.insert(digest, Position(ended.position)).is_none() {
                self.end_times.push_back((Instant::now(), digest));
            }
        }

        let refusal = PermanentError {
            code: Code::Unauthenticated,
            reason: Some(ended.reason.clone()),
            message: ended.message.clone(),
        };
        self.unsubscribe(id, Some(refusal));
    }

    /// Announces each change of the sandbox's parts, until the result is dropped.
    pub(super) fn listen(&mut self, id: SubscriptionId) -> Arc<()> {
        let listener = self
            .listeners
            .get(&id)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        self.listeners.insert(id, Arc::downgrade(&listener));
        listener
    }

    /// What a sandbox reads now; `None` before its admission and after its end.
    pub(super) fn view(&self, id: SubscriptionId) -> Option<View> {
        let kept = &self
            .sandboxes
            .get(&id)
            .filter(|_| !self.waiting.contains_key(&id))?
            .kept;
        let having = self
            .mirrors
            .values()
            .filter(|mirror| mirror.heads.contains_key(&id));
        match having.max_by_key(|mirror| mirror.as_of) {
            Some(best) if kept.as_ref().is_none_or(|kept| kept.as_of <= best.as_of) => {
                best.view(id)
            }
            Some(_) | None => kept.clone(),
        }
    }

    pub(super) fn longest_staleness(&self, now: MonoMs) -> Duration {
        let views = self.sandboxes.keys().filter_map(|id| self.view(*id));
        views
            .map(|view| view.as_of.staleness(now))
            .max()
            .unwrap_or_default()
    }

    /// The connection of the stream that is furthest ahead.
    pub(super) fn best_channel(&self) -> Option<Channel> {
        let best = self.mirrors.values().max_by_key(|mirror| mirror.as_of)?;
        Some(best.channel.clone())
    }

    pub(super) fn staleness_of(&self, stream: StreamId, now: MonoMs) -> Duration {
        self.mirrors[&stream].as_of.staleness(now)
    }

    /// Whether a stream has as many sandboxes as are admitted.
    pub(super) fn is_complete(&self, stream: StreamId) -> bool {
        self.mirrors[&stream].heads.len() + self.waiting.len() >= self.sandboxes.len()
    }

    /// Adds a stream, and subscribes all sandboxes on it. They begin at a `random` one, so that each has
    /// its turn even if a proxy keeps cutting the streams.
    pub(super) fn open(
        &mut self,
        stream: StreamId,
        wishes: mpsc::UnboundedSender<Wish>,
        channel: Channel,
        random: usize,
    ) {
        let mirror = Mirror {
            as_of: AsOf {
                position: Position(0),
                fresh_at: i64::MIN,
            },
            time: UnixMs(0),
            heads: HashMap::new(),
            parts: HashMap::new(),
            wishes,
            channel,
        };

        let count = self.sandboxes.len();
        for (id, sandbox) in self
            .sandboxes
            .iter()
            .cycle()
            .skip(random % count.max(1))
            .take(count)
        {
            mirror.wish((*id, Some(Arc::clone(&sandbox.secret))));
        }
        self.mirrors.insert(stream, mirror);
    }

    /// Removes a stream. Its sandboxes keep what they had from it, unless they have something better.
    pub(super) fn close(&mut self, stream: StreamId) {
        let Some(closed) = self.mirrors.remove(&stream) else {
            return;
        };
        for id in closed
            .heads
            .keys()
            .filter(|id| !self.waiting.contains_key(id))
        {
            let sandbox = self
                .sandboxes
                .get_mut(id)
                .expect("a head goes with its sandbox");
            let is_surpassed =
                |other: &Mirror| other.as_of >= closed.as_of && other.heads.contains_key(id);
            if !self.mirrors.values().any(is_surpassed)
                && sandbox
                    .kept
                    .as_ref()
                    .is_none_or(|kept| kept.as_of < closed.as_of)
            {
                sandbox.kept = closed.view(*id);
            }
        }
        self.admit();
    }

    /// Applies a pass, all at once.
    pub(super) fn commit(
        &mut self,
        stream: StreamId,
        pass: Pass,
        commit: &v1::Commit,
        arrival: Arrival,
    ) {
        let mirror = self.mirrors.get_mut(&stream).expect("it is open");
        let reading = Reading {
            time: UnixMs(commit.server_time_ms),
            staleness: Duration::from_millis(commit.staleness_ms),
            arrival,
        };
        let before = self
            .clock
            .filter(|clock| !clock.is_ahead_of(reading, mirror.time));
        let clock = *self.clock.insert(ServerClock::after(before, reading));

        // The message may have been on its way for a long time.
        let (Arrival::Answer { received, .. } | Arrival::Message { received }) = arrival;
        let age = signed(clock.at(received).0) - signed(reading.time.minus(reading.staleness).0);
        mirror.time = reading.time;
        mirror.as_of = AsOf {
            position: Position(commit.position),
            fresh_at: mirror.as_of.fresh_at.max(signed(received.0) - age),
        };

        let changed: HashSet<PartId> = pass.parts.keys().copied().collect();
        mirror.parts.extend(pass.parts);
        for id in &commit.unused_parts {
            mirror.parts.remove(id);
        }
        for (id, head) in pass.heads {
            if let Some(sandbox) = self.sandboxes.get_mut(&id) {
                // A new stream repeats all heads, which must not wake the idle sandboxes.
                let last = sandbox.head.replace(Arc::clone(&head.0));
                let is_new = last.is_none_or(|last| !Arc::ptr_eq(&last, &head.0));
                mirror.heads.insert(id, head);
                sandbox.kept.take_if(|kept| kept.as_of <= mirror.as_of);
                if is_new || self.listeners.contains_key(&id) {
                    sandbox.announce();
                }
            }
        }

        self.listeners.retain(|id, listener| {
            let parts = mirror.heads.get(id).map_or(&[][..], |(_, parts)| parts);
            let is_listening = listener.strong_count() > 0;
            if is_listening && parts.iter().any(|part| changed.contains(part)) {
                self.sandboxes[id].announce();
            }
            is_listening
        });
        self.admit();
    }

    /// Admits the waiting sandboxes that a stream has which is not known to be behind.
    fn admit(&mut self) {
        self.epoch += 1;
        let highest = self.highest_known();
        self.waiting.retain(|id, admission| {
            let needed = highest.min(admission.known).max(admission.ended);
            let admits = |m: &Mirror| m.as_of.position >= needed && m.heads.contains_key(id);
            let is_admitted = self.mirrors.values().any(admits);
            if is_admitted {
                self.sandboxes[id].announce();
            }
            !is_admitted
        });
    }

    fn highest_known(&self) -> Position {
        self.mirrors
            .values()
            .map(|mirror| mirror.as_of.position)
            .max()
            .unwrap_or_default()
    }
}

impl Sandbox {
    fn announce(&self) {
        self.progress.send_modify(|progress| progress.version += 1);
    }
}

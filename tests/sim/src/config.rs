//! The configuration that follows from a seed: the cluster, its faults, and their times.

use evermint_core::settings::Settings;
use evermint_core::strategy::{ReplayPolicy, Strategy};
use evermint_core::version::{FEATURE_LEVEL, LEVEL_7};

use crate::hardware::Time;
use crate::rng::SeededRng;

/// A machine of the cluster; the number survives the loss of its disk.
pub type Slot = usize;

/// Everything that follows from the seed before the run starts.
#[derive(Clone, Debug)]
pub struct Config {
    /// Reproduces the run.
    pub seed: u64,
    /// Number of replicas.
    pub replicas: usize,
    /// The feature level of the replicas at the start.
    pub level: u32,
    /// Grant of each credential.
    pub credentials: Vec<Grant>,
    /// Number of sandboxes.
    pub sandboxes: usize,
    /// When the faults end and the cluster has to recover.
    pub duration: Time,
    /// The cluster's settings.
    pub settings: Settings,
    /// A replica counts as lost after this time without a heartbeat.
    pub lost_after: u64,
    /// A replica with more staleness refuses reads.
    pub max_staleness: u64,
    /// How much faster than real time each machine's clocks run, in millionths.
    pub drift_ppm: Vec<i64>,
    /// Maximum number of machines whose wall clocks are set. If they are fewer than half, clock
    /// drift is realistic, and served values are checked against real time.
    pub walls_set: usize,
    /// Whether a mint accepts a response that arrives exactly at its deadline.
    pub answer_first: bool,
    /// How many of a thousand messages are lost.
    pub lost: u32,
    /// How many of a thousand messages arrive twice.
    pub doubled: u32,
    /// How many of a thousand messages arrive seconds late.
    pub late: u32,
    /// How many of a thousand requests the issuer fails.
    pub failed: u32,
    /// How many of a thousand requests the issuer throttles.
    pub throttled: u32,
    /// How many of a thousand requests the issuer never handles.
    pub hung: u32,
    /// How many of a thousand responses are lost.
    pub undelivered: u32,
    /// Maximum response time of the issuer, in milliseconds.
    pub slowest: u64,
    /// How long the issuer accepts a spent single-use token, in milliseconds. No replay policy says so.
    pub unknown_grace: u64,

    /// The faults with their times.
    pub schedule: Vec<(Time, Fault)>,
}

/// How a credential is minted, and how its issuer behaves.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// Configured in the refresh.
    pub strategy: Strategy,
    /// The issuer's retry safety, which the credential's configuration repeats.
    pub replay: ReplayPolicy,
    /// Lifetime of its tokens in milliseconds.
    pub lifetime: u64,
}

/// A step of a mint at which a fault can happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The ticket was requested.
    Asked,
    /// The journal entry `sending` is being written.
    Granted,
    /// The journal entry `sending` was written; the connection is being opened.
    Announced,
    /// The request was sent.
    Sent,
    /// The response was received; it is being written to the journal.
    Answered,
    /// The response is in the journal; the commit was proposed.
    Recorded,
    /// The commit was acknowledged.
    Committed,
}

/// What an operator gives for a credential that has a refresh token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slip {
    /// The first token of the grant, as a script does that runs again.
    FirstToken,
    /// The token before the stored one.
    PreviousToken,
    /// A token that the issuer does not know.
    MistypedToken,
    /// The first token of another grant.
    NewGrant,
    /// Another time of the refresh, without material.
    Timing,
    /// Other scopes, without material.
    Scopes,
}

/// What a user or the app does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserAct {
    /// The user follows a link.
    LogIn,
    /// The app imports a grant.
    Import,
    /// The app asks for a token.
    Read,
    /// An operator asks for a mint.
    Rotate,
    /// The user ends the grant at the issuer.
    Withdraw,
    /// The app deletes the connection.
    Disconnect,
}

/// A failure after which a replica still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partial {
    /// Syncs return only when the fault ends.
    DiskHangs,
    /// Each sync takes this time.
    DiskCrawls(u64),
    /// No other replica can connect to it. Its own connections work.
    NoConnectionsIn,
    /// It cannot connect to any other replica. Their connections work.
    NoConnectionsOut,
    /// Each message between any two replicas takes this time longer.
    Distance(u64),
}

/// A fault, or an operation of an operator or a sandbox.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The process is killed, and started again after `down`.
    Crash {
        /// The machine.
        slot: Slot,
        /// Duration.
        down: u64,
    },
    /// The machine is lost with its disk; another one takes its place after `down`.
    LoseDisk {
        /// The machine.
        slot: Slot,
        /// Time until the replacement.
        down: u64,
    },
    /// The process (or with `suspended` the whole machine) is stopped, and then continued.
    Pause {
        /// The machine.
        slot: Slot,
        /// Duration.
        length: u64,
        /// Whether the monotonic clock stops too.
        suspended: bool,
    },
    /// Messages from the first to the second machine of each pair are dropped.
    Cut {
        /// Pairs of sender and receiver.
        ways: Vec<(Slot, Slot)>,
        /// Duration.
        length: u64,
    },
    /// A machine fails in part.
    Partial {
        /// The machine.
        slot: Slot,
        /// What fails.
        what: Partial,
        /// Duration.
        length: u64,
    },
    /// A wall clock is set.
    StepWall {
        /// The machine.
        slot: Slot,
        /// Change in milliseconds.
        by: i64,
    },
    /// A new leader is elected without a reason.
    Elect,
    /// A replica leaves the cluster permanently.
    Leave {
        /// The machine.
        slot: Slot,
        /// Time until another replica takes its place.
        away: u64,
    },
    /// A replica restarts with the next version.
    Upgrade {
        /// The machine.
        slot: Slot,
    },
    /// The journal cannot be written.
    DiskFull {
        /// The machine.
        slot: Slot,
        /// Duration.
        length: u64,
    },
    /// The issuer refuses connections.
    Outage {
        /// Duration.
        length: u64,
    },
    /// The actor of one credential panics on every replica.
    Panic {
        /// Index of the credential.
        credential: usize,
    },
    /// The fault happens to the replica whose mint reaches the step next.
    At {
        /// The point of the mint that triggers the fault.
        step: Step,
        /// The fault; its slot is replaced by the one of the mint.
        then: Box<Fault>,
    },
    /// The fault happens to the leader; its slot is replaced.
    Leader {
        /// The fault.
        then: Box<Fault>,
    },
    /// The fault happens to a replica that does not lead; its slot is replaced.
    Follower {
        /// The fault.
        then: Box<Fault>,
    },
    /// An operator rotates a credential.
    Rotate {
        /// Index of the credential.
        credential: usize,
    },
    /// An operator configures a new grant.
    Reconfigure {
        /// Index of the credential.
        credential: usize,
    },
    /// An operator changes a refresh by the commands of level 3.
    Give {
        /// Index of the credential.
        credential: usize,
        /// The input.
        slip: Slip,
        /// Whether two operators do so at once.
        twice: bool,
    },
    /// An operator removes a running replica.
    Remove {
        /// The machine.
        slot: Slot,
        /// How often the gateway has checked whether the replica is drained.
        checks: u32,
    },
    /// An operator deletes the refresh configuration, and creates a new one later.
    DeleteRefresh {
        /// Index of the credential.
        credential: usize,
        /// Time until the new configuration.
        pause: u64,
    },
    /// An operator deletes the provider and registers it again with a new identity.
    Recreate {
        /// Index of its credential.
        credential: usize,
    },
    /// An operator deletes one key of a provider and adds it again.
    Rekey {
        /// Index of the credential.
        credential: usize,
    },
    /// An operator detaches a provider from a sandbox, and attaches it again.
    Detach {
        /// Index of the sandbox.
        sandbox: usize,
        /// Index of the provider's credential.
        credential: usize,
    },
    /// An operator narrows a provider of a sandbox.
    Narrow {
        /// Index of the sandbox.
        sandbox: usize,
        /// Index of the provider's credential.
        credential: usize,
        /// Number of the narrowing.
        scope: usize,
    },
    /// Something happens to the connection of a user.
    User {
        /// Number of the user.
        user: u64,
        /// What happens.
        act: UserAct,
    },
    /// A sandbox reports that an API refuses its value.
    Report {
        /// Index of the sandbox.
        sandbox: usize,
        /// Index of the credential.
        credential: usize,
    },
    /// A sandbox repeatedly reports values of all its credentials.
    Nag {
        /// Index of the sandbox.
        sandbox: usize,
        /// Duration.
        length: u64,
    },
    /// A sandbox asks for values with a minimum remaining lifetime.
    Want {
        /// Index of the sandbox.
        sandbox: usize,
        /// The minimum remaining lifetime, in milliseconds.
        min_ttl: u64,
        /// How long the sandbox asks for it.
        length: u64,
    },
}

/// The guarantees describe the newest level, so four of five seeds start there. The others take
/// the earlier levels in turn.
fn starting_level(seed: u64) -> u32 {
    if seed % 5 < 4 {
        return FEATURE_LEVEL;
    }
    1 + (seed / 5 % u64::from(FEATURE_LEVEL - 1)) as u32
}

impl Config {
    /// Derives the configuration from `seed`. Each kind of fault is in about half of the seeds,
    /// because one fault can hide the effects of another.
    pub fn derive(seed: u64) -> Self {
        Self::at_level(seed, starting_level(seed))
    }

    /// Like [`derive`](Self::derive), for replicas that start at the feature level `level`.
    pub fn at_level(seed: u64, level: u32) -> Self {
        let mut rng = SeededRng::new(seed, 1);
        let d = &mut rng;
        let ttl = d.pick(&[2_000, 4_000, 8_000]);
        let backoff_base = d.range(50, 500);
        let settings = Settings {
            shards: 8,
            ticket_ttl_ms: ttl,
            ticket_margin_ms: d.range(ttl / 10, ttl / 4),
            doubt_wait_ms: d.range(4_000, 20_000),
            backoff_base_ms: backoff_base,
            backoff_cap_ms: d.range(1_000, 8_000),
            default_lifetime_ms: 20_000,
            audit_retention: 100,
            audit_max_age_ms: 3_600_000,
            audit_routine_retention: 100,
        };
        let replicas = d.pick(&[1, 2, 3, 3, 3, 3, 4, 5]);
        let count = d.range(2, 5);
        let credentials = (0..count)
            .map(|_| Grant {
                strategy: d.pick(&[
                    Strategy::OAuth2RefreshToken,
                    Strategy::OAuth2RefreshToken,
                    Strategy::OAuth2RefreshToken,
                    Strategy::OAuth2ClientCredentials,
                ]),
                replay: d.pick(&[
                    ReplayPolicy::Strict,
                    ReplayPolicy::Strict,
                    ReplayPolicy::Safe,
                    ReplayPolicy::Grace(3_000),
                    ReplayPolicy::Grace(30_000),
                ]),
                lifetime: d.range(6_000, 40_000),
            })
            .collect();
        let few = d.chance(500);
        let drift: u64 = if few { 200 } else { 40_000 };
        let some = |d: &mut SeededRng, most| {
            if d.chance(500) {
                d.range(1, most) as u32
            } else {
                0
            }
        };
        let mut config = Self {
            seed,
            replicas,
            level,
            credentials,
            sandboxes: 2,
            duration: d.range(30_000, 120_000),
            settings,
            lost_after: d.range(1_000, 3_000),
            max_staleness: d.range(2_000, 15_000),
            drift_ppm: (0..replicas)
                .map(|_| d.range(0, 2 * drift) as i64 - drift as i64)
                .collect(),
            walls_set: if few { (replicas - 1) / 2 } else { replicas },
            answer_first: d.chance(500),
            lost: some(d, 200),
            doubled: some(d, 100),
            late: some(d, 30),
            failed: some(d, 200),
            throttled: some(d, 100),
            hung: some(d, 150),
            undelivered: some(d, 150),
            slowest: d.pick(&[50, 500, ttl / 2, ttl * 2]),
            unknown_grace: if seed % 7 == 6 { 30_000 } else { 0 },
            schedule: Vec::new(),
        };
        config.schedule = config.plan(&mut SeededRng::new(seed, 2));
        let narrowings = config.plan_narrowings(&mut SeededRng::new(seed, 17));
        config.schedule.extend(narrowings);
        let users = config.plan_users(&mut SeededRng::new(seed, 18));
        config.schedule.extend(users);
        if config.level >= LEVEL_7 {
            let late_return = config.plan_late_return(&mut SeededRng::new(seed, 40));
            config.schedule.extend(late_return);
        }
        config.schedule.sort_by_key(|(at, _)| *at);
        config
    }

    /// Chooses the faults and their times.
    fn plan(&self, d: &mut SeededRng) -> Vec<(Time, Fault)> {
        type Draw = fn(&Config, &mut SeededRng) -> Fault;
        let kinds: [(Draw, u64); 23] = [
            (|c, d| c.crash(d), 6),
            (|c, d| c.crash_at(d), 8),
            (|c, d| c.pause(d), 6),
            (|c, d| c.pause_at(d), 8),
            (|c, d| c.cut(d), 5),
            (|c, d| c.step_wall(d), 5),
            (|_, _| Fault::Elect, 6),
            (|c, d| c.lose_disk(d), 2),
            (|c, d| c.leave(d), 4),
            (
                |c, d| Fault::Upgrade {
                    slot: d.below(c.replicas),
                },
                8,
            ),
            (|c, d| c.leader(d), 5),
            (|c, d| c.step_leader_at(d), 5),
            (
                |c, d| Fault::DiskFull {
                    slot: d.below(c.replicas),
                    length: d.range(500, 15_000),
                },
                3,
            ),
            (
                |_, d| Fault::Outage {
                    length: d.range(500, 15_000),
                },
                3,
            ),
            (
                |c, d| Fault::Panic {
                    credential: d.below(c.credentials.len()),
                },
                5,
            ),
            (|c, d| c.operate(d), 8),
            (
                |c, d| Fault::Rotate {
                    credential: d.below(c.credentials.len()),
                },
                6,
            ),
            (
                |c, d| Fault::Report {
                    sandbox: d.below(c.sandboxes),
                    credential: d.below(c.credentials.len()),
                },
                6,
            ),
            (
                |c, d| Fault::Nag {
                    sandbox: d.below(c.sandboxes),
                    length: d.range(1_000, 90_000),
                },
                2,
            ),
            (
                |c, d| Fault::Want {
                    sandbox: d.below(c.sandboxes),
                    min_ttl: d.range(1_000, 60_000),
                    length: d.range(1_000, 30_000),
                },
                3,
            ),
            (|c, d| c.give(d), 16),
            (|c, d| c.remove(d), 3),
            (|c, d| c.partial(d), 4),
        ];
        let mut schedule = Vec::new();
        for (draw, most) in kinds {
            if d.chance(450) {
                for _ in 0..d.range(1, most) {
                    let at = d.range(2_000, self.duration - 1_000);
                    schedule.push((at, draw(self, d)));
                }
            }
        }
        schedule.sort_by_key(|(at, _)| *at);
        schedule
    }

    /// Returns a duration, sometimes shorter and sometimes longer than a ticket.
    fn span(&self, d: &mut SeededRng) -> u64 {
        let ttl = self.settings.ticket_ttl_ms;
        match d.below(4) {
            0 => d.range(10, 500),
            1 => ttl / 2,
            2 => d.range(ttl, 2 * ttl),
            _ => d.range(2 * ttl, 30_000),
        }
    }

    fn crash(&self, d: &mut SeededRng) -> Fault {
        Fault::Crash {
            slot: d.below(self.replicas),
            down: self.span(d),
        }
    }

    fn pause(&self, d: &mut SeededRng) -> Fault {
        Fault::Pause {
            slot: d.below(self.replicas),
            length: self.span(d),
            suspended: d.chance(300),
        }
    }

    fn lose_disk(&self, d: &mut SeededRng) -> Fault {
        let slot = d.below(self.replicas);
        let down = d.range(100, 5_000);
        let fault = Fault::LoseDisk { slot, down };
        if d.chance(500) {
            self.at(d, fault)
        } else {
            fault
        }
    }

    fn leave(&self, d: &mut SeededRng) -> Fault {
        Fault::Leave {
            slot: d.below(self.replicas),
            away: d.range(100, 20_000),
        }
    }

    fn at(&self, d: &mut SeededRng, then: Fault) -> Fault {
        let step = d.pick(&[
            Step::Asked,
            Step::Granted,
            Step::Announced,
            Step::Sent,
            Step::Sent,
            Step::Answered,
            Step::Recorded,
            Step::Committed,
        ]);
        let then = Box::new(then);
        Fault::At { step, then }
    }

    /// Cuts off an owner when the issuer's response arrives, until after the retry. Half of these
    /// owners also crash. Independent faults almost never produce this.
    pub fn plan_late_return(&self, d: &mut SeededRng) -> Vec<(Time, Fault)> {
        let start = d.range(self.duration / 8, self.duration / 4);
        let at = |step, fault| {
            let then = Box::new(fault);
            (start, Fault::At { step, then })
        };

        let length = 3 * self.settings.ticket_ttl_ms + 2 * self.settings.doubt_wait_ms;
        let ways = (1..self.replicas)
            .flat_map(|other| [(0, other), (other, 0)])
            .collect();
        let mut faults = vec![at(Step::Answered, Fault::Cut { ways, length })];
        if d.chance(500) {
            faults.push(at(
                Step::Recorded,
                Fault::Crash {
                    slot: 0,
                    down: length,
                },
            ));
        }
        faults
    }

    fn crash_at(&self, d: &mut SeededRng) -> Fault {
        let then = self.crash(d);
        self.at(d, then)
    }

    fn pause_at(&self, d: &mut SeededRng) -> Fault {
        let then = self.pause(d);
        self.at(d, then)
    }

    fn leader(&self, d: &mut SeededRng) -> Fault {
        let then = Box::new(match d.below(4) {
            0 => self.crash(d),
            1 => self.pause(d),
            2 => self.step_wall(d),
            _ => self.cut(d),
        });
        Fault::Leader { then }
    }

    /// The leader's wall clock jumps during a mint.
    fn step_leader_at(&self, d: &mut SeededRng) -> Fault {
        let ttl = self.settings.ticket_ttl_ms;
        let by = d.range(ttl / 2, 4 * ttl) as i64;
        let slot = 0;
        let then = Box::new(Fault::StepWall { slot, by });
        self.at(d, Fault::Leader { then })
    }

    fn cut(&self, d: &mut SeededRng) -> Fault {
        let one = d.below(self.replicas);
        let others = (0..self.replicas).filter(|s| *s != one);
        let ways = match d.below(4) {
            // One machine is isolated.
            0 => others.flat_map(|s| [(one, s), (s, one)]).collect(),
            // One machine receives messages and cannot send any, or the reverse.
            1 => others.map(|s| (one, s)).collect(),
            2 => others.map(|s| (s, one)).collect(),
            // One link is cut.
            _ if self.replicas == 1 => Vec::new(),
            _ => {
                let other = (one + 1 + d.below(self.replicas - 1)) % self.replicas;
                vec![(one, other), (other, one)]
            }
        };
        Fault::Cut {
            ways,
            length: d.range(500, 25_000),
        }
    }

    fn partial(&self, d: &mut SeededRng) -> Fault {
        let kinds = [
            Partial::DiskHangs,
            Partial::DiskCrawls(d.range(200, 4_000)),
            Partial::NoConnectionsIn,
            Partial::NoConnectionsOut,
            Partial::Distance(d.range(20, 150)),
        ];
        let fault = Fault::Partial {
            slot: d.below(self.replicas),
            what: d.pick(&kinds),
            length: d.range(1_000, 60_000),
        };
        match d.below(3) {
            0 => self.at(d, fault),
            1 => Fault::Leader {
                then: Box::new(fault),
            },
            _ => fault,
        }
    }

    fn step_wall(&self, d: &mut SeededRng) -> Fault {
        let by = match d.below(3) {
            0 => d.range(100, 3_000),
            1 => d.range(3_000, 60_000),
            _ => d.range(60_000, 3_600_000),
        } as i64;
        Fault::StepWall {
            slot: d.below(self.replicas),
            by: if d.chance(500) { by } else { -by },
        }
    }

    /// Half of these commands come during a mint.
    fn give(&self, d: &mut SeededRng) -> Fault {
        let fault = Fault::Give {
            credential: d.below(self.credentials.len()),
            slip: d.pick(&[
                Slip::FirstToken,
                Slip::PreviousToken,
                Slip::MistypedToken,
                Slip::NewGrant,
                Slip::Timing,
                Slip::Scopes,
            ]),
            twice: d.chance(300),
        };
        if d.chance(500) {
            self.at(d, fault)
        } else {
            fault
        }
    }

    fn remove(&self, d: &mut SeededRng) -> Fault {
        self.at(d, Fault::Remove { slot: 0, checks: 0 })
    }

    fn operate(&self, d: &mut SeededRng) -> Fault {
        let credential = d.below(self.credentials.len());
        match d.below(6) {
            0 | 1 => Fault::Reconfigure { credential },
            2 => Fault::DeleteRefresh {
                credential,
                pause: d.range(10, 8_000),
            },
            3 => Fault::Recreate { credential },
            4 => Fault::Rekey { credential },
            _ => Fault::Detach {
                sandbox: d.below(self.sandboxes),
                credential,
            },
        }
    }
}

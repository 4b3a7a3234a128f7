//! The write load of a run. Each simulated operator makes one call at a time, at a fixed rate.
//!
//! A *register* is a provider with one numeric setting, which several operators read and write
//! concurrently. The linearizability check examines these calls.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::Code;

use crate::history::{Answer, Call, Event, Issuer, Schedule};
use crate::operator::{Ended, Minting, Operator};
use crate::settings::times;
use crate::users;
use crate::world::{Credential, World};

/// Number of operators that write and read each register.
const REGISTER_OPERATORS: usize = 3;
/// Interval between the calls of one operator.
const REGISTER_PACE: Duration = Duration::from_millis(400);
/// Number of registers in use at the same time.
const REGISTERS: usize = 2;
/// Calls of one operator before it switches to the next register: linearizability checkers need
/// short histories.
const REGISTER_CALLS: u64 = 60;
/// Interval between changes of providers.
const CHANGE_PACE: Duration = Duration::from_millis(700);
/// Pause between two steps of a provider's lifecycle.
const LIFECYCLE_PACE: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);
/// How often operators look for credentials that have lost their grant.
const REAUTHORIZATION_INTERVAL: Duration = Duration::from_secs(5);
/// The sandbox to which providers are attached, and from which they are detached.
pub const MOVING: &str = "moving";

/// Starts all operators; they end when `stop` is set.
pub fn start(world: &Arc<World>, stop: &watch::Receiver<bool>) -> JoinSet<()> {
    let mut operators = JoinSet::new();
    // An overloaded machine slows down all replicas at once, which leaves no healthy majority.
    let registers = match world.settings.schedule {
        Schedule::Safety => REGISTERS,
        Schedule::Availability => 0,
    };
    for register in 0..registers {
        for n in 0..REGISTER_OPERATORS {
            let operator = Operator::new(world, format!("register-{register}-{n}"));
            operators.spawn(use_registers(operator, register, stop.clone()));
        }
    }
    operators.spawn(update_and_rotate(
        Operator::new(world, "changer"),
        stop.clone(),
    ));
    operators.spawn(cycle_providers(
        Operator::new(world, "lifecycle"),
        stop.clone(),
    ));
    operators.spawn(reauthorize_lost_grants(
        Operator::new(world, "reauthorizer"),
        stop.clone(),
    ));
    for connector in users::connectors() {
        let operator = Operator::new(world, users::connector_user(&connector));
        operators.spawn(users::live(operator, connector, stop.clone()));
    }
    operators
}

/// Returns the name of a register in a round.
fn register_name(register: usize, round: u64) -> String {
    format!("register-{register}-{round}")
}

async fn use_registers(mut operator: Operator, register: usize, stop: watch::Receiver<bool>) {
    let mut ticks = interval(REGISTER_PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for call in 0.. {
        ticks.tick().await;
        if *stop.borrow() {
            return;
        }
        let name = register_name(register, call / REGISTER_CALLS);
        // The first operator creates the register; the others find it.
        if call % REGISTER_CALLS == 0 {
            let create = Call::CreateProvider {
                provider: name.clone(),
            };
            let made = operator
                .retry_until_done(create, Duration::from_secs(120), None)
                .await;
            if let Err(why) = made {
                return operator.world().fail(why);
            }
        }
        let what = if operator.rng.percent(50) {
            Call::WriteRegister {
                register: name,
                value: operator.world().recorder.number(),
            }
        } else {
            Call::ReadRegister { register: name }
        };
        operator.call(what, None).await;
    }
}

/// Rotates credentials, and sets a growing number on their providers.
async fn update_and_rotate(mut operator: Operator, stop: watch::Receiver<bool>) {
    let world = Arc::clone(operator.world());
    let mut ticks = interval(CHANGE_PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !*stop.borrow() {
        ticks.tick().await;
        let at = operator.rng.number(0..world.credentials.len() as u64);
        let credential = &world.credentials[usize::try_from(at).expect("small")];
        let what = if operator.rng.percent(25) {
            Call::Rotate {
                provider: credential.provider.clone(),
                key: credential.key.clone(),
            }
        } else {
            Call::UpdateProvider {
                provider: credential.provider.clone(),
                n: world.recorder.number(),
            }
        };
        operator.call(what, None).await;
    }
}

/// Creates, configures, reconfigures, attaches, narrows and deletes providers.
async fn cycle_providers(mut operator: Operator, stop: watch::Receiver<bool>) {
    for n in 0.. {
        let name = format!("cycle-{n}");
        let credential = Credential {
            provider: name.clone(),
            key: format!("CYCLE_{n}"),
            client: name.clone(),
            issuer: Issuer::Strict,
            replay_safe: false,
        };
        let (sandbox, provider) = (MOVING.to_owned(), name.clone());
        let attach = match n % 2 {
            0 => Call::Narrow { sandbox, provider },
            _ => Call::Attach { sandbox, provider },
        };
        let detach = Call::Detach {
            sandbox: MOVING.to_owned(),
            provider: name.clone(),
        };
        let rotate = Call::Rotate {
            provider: name.clone(),
            key: credential.key.clone(),
        };
        let steps = [
            Step::Call(Call::CreateProvider {
                provider: name.clone(),
            }),
            Step::Configure,
            Step::Call(attach),
            Step::Call(rotate),
            Step::Configure,
            Step::Call(detach),
            Step::Call(Call::DeleteRefresh {
                provider: name.clone(),
                key: credential.key.clone(),
            }),
            Step::Call(Call::DeleteProvider { provider: name }),
        ];
        for step in steps {
            let pause = operator.rng.time(&LIFECYCLE_PACE);
            sleep(pause).await;
            if *stop.borrow() {
                return;
            }
            match step {
                Step::Configure => {
                    configure(&mut operator, &credential).await;
                }
                // A refused step is skipped; a step with an unknown outcome is repeated.
                Step::Call(what) => {
                    for _ in 0..20 {
                        match operator.call(what.clone(), None).await {
                            Ended::Ok(_) => break,
                            Ended::Fail(code) if code != Code::Unavailable => break,
                            Ended::Fail(_) | Ended::Info => sleep(CHANGE_PACE).await,
                        }
                    }
                }
            }
        }
    }
}

enum Step {
    Configure,
    Call(Call),
}

/// Configures the refresh of a credential with a new grant. Returns whether that was acknowledged.
pub async fn configure(operator: &mut Operator, credential: &Credential) -> bool {
    let world = Arc::clone(operator.world());
    let idp = world.issuer(credential.issuer);
    let grant = idp.grant(&credential.client).await;
    let changed = {
        let changed = world.client_secrets.lock();
        let changed = changed.unwrap_or_else(std::sync::PoisonError::into_inner);
        changed.get(&credential.client).cloned()
    };
    let grant = match changed {
        Some(secret) => grant.with_secret(&secret),
        None => grant,
    };
    world.plant(&grant);
    world.recorder.note(Event::Granted {
        issuer: credential.issuer,
        client: credential.client.clone(),
        grant: grant.id.clone(),
        refresh_token: evermint_harness::digest12(&grant.refresh_token),
    });
    let minting = Minting {
        provider: &credential.provider,
        key: &credential.key,
        grant: &grant,
        issuer: credential.issuer,
        replay_safe: credential.replay_safe,
        refresh_before: operator.rng.time(&times::REFRESH_BEFORE),
    };
    let what = Call::ConfigureRefresh {
        provider: credential.provider.clone(),
        key: credential.key.clone(),
        client: credential.client.clone(),
    };
    operator.call(what, Some(&minting)).await.is_ok()
}

/// Creates new grants for credentials that have lost theirs: the response of a strict issuer is
/// lost if its replica is killed, and then only a person can help.
async fn reauthorize_lost_grants(mut operator: Operator, stop: watch::Receiver<bool>) {
    let world = Arc::clone(operator.world());
    while !*stop.borrow() {
        sleep(REAUTHORIZATION_INTERVAL).await;
        reauthorize_once(&mut operator, &world).await;
    }
}

/// Gives each credential that has lost its grant a new one. Returns their number.
pub async fn reauthorize_once(operator: &mut Operator, world: &Arc<World>) -> usize {
    use evermint_proto::v1::Verdict;

    // Two operators that saw the same lost grant would both replace it, and the checks would count
    // two losses.
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = ONE_AT_A_TIME.lock().await;

    let mut lost = 0;
    for credential in &world.credentials {
        let status = world.refresh_status(credential).await;
        let gone = status.is_some_and(|s| s.verdict() == Verdict::NeedsReauthorization);
        if gone {
            lost += 1;
            configure(operator, credential).await;
        }
    }
    lost
}

/// Returns the log position of an acknowledged write.
pub fn position(ended: &Ended) -> Option<u64> {
    match ended {
        Ended::Ok(Answer::Written { position }) => Some(*position),
        _ => None,
    }
}

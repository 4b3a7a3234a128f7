//! `chaos`: runs a cluster with faults, and checks its guarantees.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Parser;
use evermint_chaos::disk::enter_namespace;
use evermint_chaos::history::Schedule;
use evermint_chaos::net::Network;
use evermint_chaos::net::namespaces::Namespaces;
use evermint_chaos::net::netem::Netem;
use evermint_chaos::net::proxies::Proxies;
use evermint_chaos::report::{Summary, picture};
use evermint_chaos::settings::{SPARES, Settings};
use evermint_chaos::{campaign, check, history, run};
use evermint_failpoint::Defect;
use evermint_harness::{Idp, say};

/// Runs a cluster of real replicas with faults that follow from a seed, and checks the recorded
/// history. Network namespaces need root and iproute2; without them, all replicas use loopback.
#[derive(Debug, Parser)]
#[command(name = "chaos", version)]
struct Args {
    #[command(subcommand)]
    campaign: Option<Campaign>,
    /// How long faults are injected
    #[arg(default_value_t = 3600)]
    seconds: u64,
    /// Seed of every random choice [default: the current time]
    seed: Option<u64>,
    /// Number of replicas: 3 or 5
    #[arg(default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=7))]
    replicas: u16,
    /// The program under test
    #[arg(long, value_name = "FILE", env = "EVERMINT_BIN")]
    binary: PathBuf,
    /// Directory for all files of the run [default: a temporary one, removed after a run without
    /// failures]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Runs nothing: checks the history in --dir again
    #[arg(long, requires = "dir")]
    check: bool,
    /// Use loopback and proxies, also if namespaces are available
    #[arg(long)]
    proxies: bool,
    /// Inject only faults whose family/name contains one of these
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

/// Other faults than the overlapping ones of the safety schedule.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum Campaign {
    /// Inject every kind of fault on a minority at a time, and judge the calls of users' programs;
    /// needs root and `evermint-failpoints`
    Availability {
        /// A defect to plant in the programs' clients, such as polls-slowly
        #[arg(long)]
        defect: Option<Defect>,
    },
    /// Kill replicas at every step of a mint, at tasks of the leader and at disk writes; the
    /// program under test has to be `evermint-failpoints`
    Kills {
        /// Number of kills
        #[arg(long, default_value_t = 300)]
        count: usize,
    },
    /// Let disks hang and crawl, connections fail in one direction, and replicas be far apart: one
    /// after the other, each for SECONDS
    Partial,
    /// Cut the power of replicas, and make their disks fail; needs root
    Power {
        /// Number of power cuts
        #[arg(long, default_value_t = 100)]
        count: usize,
    },
}

impl Campaign {
    /// The arguments on the command line.
    fn words(self) -> String {
        match self {
            Self::Availability { defect: None } => " availability".to_owned(),
            Self::Availability {
                defect: Some(defect),
            } => format!(" availability --defect {}", defect.name()),
            Self::Kills { count } => format!(" kills --count {count}"),
            Self::Partial => " partial".to_owned(),
            Self::Power { count } => format!(" power --count {count}"),
        }
    }
}

fn main() -> ExitCode {
    // The packet queue of the network faults runs as a separate process.
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some(("netem", rest)) = words.split_first().map(|(first, rest)| (&**first, rest)) {
        return netem(rest);
    }
    let args = Args::parse();
    if let (true, Some(dir)) = (args.check, &args.dir) {
        return evaluate(dir, &[], true);
    }
    if let Some(Campaign::Power { .. } | Campaign::Availability { .. }) = args.campaign
        && let Err(why) = enter_namespace()
    {
        say(&why.to_string());
        return ExitCode::FAILURE;
    }
    let keep = args.dir.is_some();
    let campaign = args.campaign;
    let settings = settings(args);
    let dir = settings.dir.clone();
    let failed = run(settings, campaign);
    evaluate(&dir, &failed, keep)
}

fn netem(words: &[String]) -> ExitCode {
    match Netem::serve(words) {
        Ok(packets) => {
            say(&format!("{packets} packets"));
            ExitCode::SUCCESS
        }
        Err(why) => {
            say(&why.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Sets up the network and runs. Returns the failures.
fn run(settings: Settings, campaign: Option<Campaign>) -> Vec<String> {
    let runtime = || {
        tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
    };
    let places = settings.replicas + SPARES;
    // Install it while the network is available; a failure shows later if it is needed.
    let _ = Idp::install();
    // Threads inherit the namespace of the thread that starts them, so set up the network first.
    let net = if !settings.namespaces {
        None
    } else {
        let build = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let build = build.expect("a runtime");
        match build
            .block_on(Namespaces::up(places))
            .and_then(|net| net.move_in().map(|()| net))
        {
            Ok(net) => Some(net),
            Err(why) => {
                say(&format!(
                    "No network namespaces: {why}. Using loopback and proxies instead."
                ));
                None
            }
        }
    };
    let runtime = runtime().expect("a runtime");
    runtime.block_on(async {
        let net = match net {
            Some(net) => Network::Namespaces(net),
            None => match Proxies::up(places).await {
                Ok(net) => Network::Proxies(net),
                Err(why) => return vec![why.to_string()],
            },
        };
        say(&format!(
            "seed {} · {} · {}",
            settings.seed,
            net.name(),
            settings.dir.display()
        ));
        match campaign {
            None => run::run(settings, net).await,
            Some(Campaign::Availability { defect }) => {
                run::availability(settings, net, defect).await
            }
            Some(Campaign::Kills { count }) => run::kills(settings, net, count).await,
            Some(Campaign::Partial) => run::partial(settings, net).await,
            Some(Campaign::Power { count }) => run::power(settings, net, count).await,
        }
    })
}

/// Checks the history in a directory and prints the report. Removes the directory if there are no
/// failures, not even excused ones, unless `keep` is set.
fn evaluate(dir: &Path, failed: &[String], keep: bool) -> ExitCode {
    let history = match history::read(dir) {
        Ok(history) => history,
        Err(why) => {
            say(&format!("{}: {why}", dir.display()));
            return ExitCode::FAILURE;
        }
    };
    let violations = check::check(&history);
    let summary = Summary::from_history(&history);
    let text = summary.text();
    let calls = check::judge_calls(&history);
    let result = format!("{calls}{}", summary.result(&violations, failed));
    say(&text);
    for family in ["step", "power", "storage"] {
        if let Some(table) = campaign::table(&history, family, &violations) {
            say(&format!("faults of the family {family}\n{table}"));
        }
    }
    // Last, because a log of CI may be cut.
    say(&result);
    let picture = picture::draw(&history, &summary, &violations);
    for (name, text) in [
        ("report.txt", &format!("{text}\n{result}")),
        ("timeline.html", &picture),
    ] {
        if let Err(why) = std::fs::write(dir.join(name), text) {
            say(&format!("{name}: {why}"));
        }
    }
    let has_passed = failed.is_empty() && violations.is_empty();
    if has_passed && !keep && !calls.has_excused_failures() {
        // A directory that cannot be removed does no harm.
        let _ = std::fs::remove_dir_all(dir);
    } else {
        say(&format!("kept: {}", dir.display()));
    }
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn settings(args: Args) -> Settings {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let seed = args.seed.unwrap_or(now.as_secs());
    let dir = args.dir.unwrap_or_else(|| {
        std::env::temp_dir().join(format!("evermint-chaos-{seed}-{}", std::process::id()))
    });
    let recipe = match args.campaign {
        None | Some(Campaign::Availability { .. }) => "chaos",
        Some(_) => "campaign",
    };
    let mut command = format!("just {recipe} {} {seed} {}", args.seconds, args.replicas);
    if !args.only.is_empty() {
        command += &format!(" --only '{}'", args.only.join(","));
    }
    if args.proxies {
        command += " --proxies";
    }
    if let Some(campaign) = args.campaign {
        command += &campaign.words();
    }
    Settings {
        seed,
        length: Duration::from_secs(args.seconds),
        replicas: usize::from(args.replicas),
        schedule: match args.campaign {
            Some(Campaign::Availability { .. }) => Schedule::Availability,
            _ => Schedule::Safety,
        },
        binary: args.binary,
        dir,
        namespaces: !args.proxies,
        only: args.only,
        command,
    }
}

//! Benchmarks: each figure stands beside something named that was measured in the same run, on the
//! same machine, by the same loop. Ratios are what to quote; single figures are the machine's.

mod agent;
mod apply;
mod bare;
mod baseline;
mod calls;
mod cluster;
mod connections;
mod cores;
mod credentials;
mod dead_grants;
mod deletions;
mod etcd_watch;
mod failover;
mod http_reads;
mod import;
mod isolation;
mod keyless;
mod measure;
mod mints;
mod model_calls;
mod narrowings;
mod nginx;
mod outage;
mod process;
mod proxied_calls;
mod reads;
mod sandbox;
mod shared_agent;
mod soak;
mod status;
mod streams;
mod tokens;
mod tool_rules;
mod user_keys;
mod watchers;
mod writes;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use crate::cluster::Cluster;
use crate::measure::say;
use crate::sandbox::Sandbox;

/// Measures clusters of real processes on loopback, and an agent.
#[derive(Debug, Parser)]
struct Args {
    /// Which to run; all but `soak`, `baseline`, `deletions` and `dead-grants` if none is named.
    #[arg(value_enum)]
    which: Vec<Which>,
    /// Seconds for each measured step. On a noisy machine, many rounds of a fraction of a second
    /// give steadier ratios.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Times that each pair of steps is repeated; the median is reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Watchers of bundles.
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// Sandboxes that they watch. All have the same credential.
    #[arg(long, default_value_t = 1)]
    sandboxes: usize,
    /// Providers of each way in `keyless`.
    #[arg(long, default_value_t = 1_000)]
    keyless: usize,
    /// Sandboxes of `narrowings`.
    #[arg(long, default_value_t = 1_000)]
    narrowings: usize,
    /// Users of `connections`. It also measures a tenth of them.
    #[arg(long, default_value_t = 100_000)]
    connections: usize,
    /// Providers in the file of `apply`.
    #[arg(long, default_value_t = 10_000)]
    declared: usize,
    /// Credentials that are due at once.
    #[arg(long, default_value_t = 3_000)]
    due: usize,
    /// Credentials of the largest cluster.
    #[arg(long, default_value_t = 100_000)]
    credentials: usize,
    /// Requests per second from one replica to one issuer, in `outage` and `soak`.
    #[arg(long, default_value_t = 100)]
    issuer_rate: usize,
    /// Another `evermint` program, usually the previous release, as a peer in `baseline`, `writes`,
    /// `calls`, `deletions` and `shared-agent`.
    #[arg(long)]
    baseline: Option<std::path::PathBuf>,
    /// Duration of `soak`.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Which {
    /// Replicated durable writes, beside etcd.
    Writes,
    /// From the SIGKILL of the leader to the next acknowledged write, beside etcd.
    Failover,
    /// Bundle reads, beside a bare tonic server with the same answer.
    Reads,
    /// Requests to the OAuth token endpoint, beside a bare axum server with the same answer.
    Tokens,
    /// Authenticated reads over HTTP, beside Vault and nginx: their rate, and their longest pause
    /// when the token changes and when the leader is killed.
    HttpReads,
    /// From a commit to the last watcher, beside etcd's watch and a bare tonic fan-out of the same size.
    Watchers,
    /// Mints when many credentials are due at once.
    Mints,
    /// Mints with the host's and the cluster's identity, beside those with a key file. Needs
    /// openssl.
    Keyless,
    /// From `attach` to a narrowed token beside the issuer's time, and the memory after the
    /// sandboxes have ended.
    Narrowings,
    /// Idle users of a connector: their memory, their requests to the issuer, and the first read
    /// beside the issuer's time.
    Connections,
    /// `--connections` users with their own API keys: the time to store one beside a durable write,
    /// and its memory beside that of an idle OAuth connection.
    UserKeys,
    /// Logins and first reads beside the issuer's time, while `--connections` overdue users are
    /// imported.
    Import,
    /// Mints for `--narrowings` tasks in a row that have the same narrowing of a refresh token.
    Tasks,
    /// Memory, CPU time and start with many credentials.
    Credentials,
    /// `refresh status` and `doctor` with many credentials, beside a tenth of them.
    Status,
    /// `evermint apply` for many providers, beside a tenth of them.
    Apply,
    /// Reads and mints after an outage, while some issuers do not answer.
    Outage,
    /// The size of the store and the memory over an hour of mints.
    Soak,
    /// Bytes written for one deletion every 5 s over ten minutes, among `--connections` users and a
    /// tenth of them.
    Deletions,
    /// Retries, CPU time and memory of `--connections` grants that their issuer keeps refusing,
    /// over 20 minutes.
    DeadGrants,
    /// Calls through the agent, beside nginx and `--baseline`; what rules and records add; its
    /// memory with large bodies.
    Calls,
    /// One agent for 1,000 and 10,000 sandboxes, beside an agent for one.
    SharedAgent,
    /// What --isolate adds to the start and to the whole run of a command, in projects with up to
    /// 100,000 files.
    Isolation,
    /// Reads and writes, beside those of the program `--baseline`.
    Baseline,
}

fn main() -> ExitCode {
    // Replicas and the bare server are processes of this program, under other names.
    let names: Vec<String> = std::env::args().collect();
    let done = match names.first().and_then(|path| path.rsplit('/').next()) {
        Some("evermint") => return evermint::cli::main(),
        Some(bare::NAME) => bare::serve(&names[1..]),
        _ => run(&Args::parse()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

#[tokio::main]
async fn run(args: &Args) -> anyhow::Result<()> {
    let wanted = |which| args.which.is_empty() || args.which.contains(&which);
    let repeated = (Duration::try_from_secs_f64(args.seconds)?, args.rounds);
    if wanted(Which::SharedAgent) {
        shared_agent::run(repeated.0, repeated.1, args.baseline.as_deref()).await?;
    }
    if wanted(Which::Isolation) {
        isolation::run().await?;
    }
    if wanted(Which::Calls) {
        model_calls::run(repeated.0, repeated.1, args.baseline.as_deref()).await?;
        proxied_calls::run(repeated.0, repeated.1, args.baseline.as_deref()).await?;
        calls::run(repeated.0, repeated.1).await?;
        tool_rules::run(repeated.0, repeated.1).await?;
        streams::run().await?;
    }
    if wanted(Which::Writes) || wanted(Which::Failover) {
        let mut etcd = Cluster::etcd().await?;
        if etcd.is_none() {
            say(
                "\netcd is not installed, so nothing stands beside the writes: apt-get install etcd-server",
            );
        }
        let mut evermint = Cluster::evermint(&[]).await?;
        evermint.prepare(256).await?;
        if wanted(Which::Writes) {
            writes::run(&evermint, etcd.as_ref(), repeated).await?;
        }
        if wanted(Which::Failover) {
            failover::run(&mut evermint, etcd.as_mut(), args.rounds).await?;
        }
    }
    if let Some(program) = args.baseline.as_deref().filter(|_| wanted(Which::Writes)) {
        baseline::run_writes(program).await?;
    }
    if wanted(Which::Reads) || wanted(Which::Tokens) || wanted(Which::Watchers) {
        let cluster = Cluster::evermint(&[]).await?;
        let sandbox = Sandbox::create(&cluster, args.sandboxes).await?;
        if wanted(Which::Reads) {
            reads::run(&cluster, &sandbox, repeated).await?;
        }
        if wanted(Which::Tokens) {
            tokens::run(&cluster, repeated).await?;
        }
        if wanted(Which::Watchers) {
            watchers::run(&cluster, &sandbox, (args.watchers, args.sandboxes)).await?;
        }
    }
    if wanted(Which::HttpReads) {
        http_reads::run(repeated).await?;
    }
    if wanted(Which::Mints) {
        mints::run(args.due).await?;
    }
    if wanted(Which::Keyless) {
        keyless::run(args.keyless, args.rounds).await?;
    }
    if wanted(Which::Narrowings) {
        narrowings::run(args.narrowings).await?;
    }
    if wanted(Which::Connections) {
        connections::run(args.connections).await?;
    }
    if wanted(Which::UserKeys) {
        user_keys::run(args.connections).await?;
    }
    if wanted(Which::Import) {
        import::run(args.connections).await?;
    }
    if wanted(Which::Tasks) {
        narrowings::in_a_row(args.narrowings).await?;
    }
    if wanted(Which::Credentials) {
        credentials::run(args.credentials).await?;
    }
    if wanted(Which::Apply) {
        apply::run(args.declared).await?;
    }
    if wanted(Which::Status) {
        status::run(args.credentials, args.rounds).await?;
    }
    if args.which.contains(&Which::Soak) {
        soak::run(
            args.credentials,
            args.issuer_rate,
            Duration::from_secs(60 * args.minutes),
        )
        .await?;
    }
    if args.which.contains(&Which::Baseline) {
        baseline::run(args.baseline.as_deref()).await?;
    }
    if args.which.contains(&Which::Deletions) {
        deletions::run(args.connections, args.baseline.as_deref()).await?;
    }
    if args.which.contains(&Which::DeadGrants) {
        dead_grants::run(args.connections).await?;
    }
    if wanted(Which::Outage) {
        outage::run(args.credentials, args.issuer_rate, args.rounds).await?;
    }
    Ok(())
}

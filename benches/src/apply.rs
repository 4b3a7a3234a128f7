//! The time of `evermint apply` for many providers, beside a tenth of them.

use std::fmt::Write as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;

use crate::cluster::{Cluster, evermint};
use crate::measure::say;
use crate::mints::Issuer;

const RUNS: [&str; 3] = ["apply", "apply again", "export"];

pub(crate) async fn run(count: usize) -> anyhow::Result<()> {
    let (small, large) = (times(count / 10).await?, times(count).await?);
    say(format_args!(
        "\n{:<16}{:>10}{count:>10}  ratio",
        "providers",
        count / 10
    ));
    for ((run, small), large) in RUNS.iter().zip(small).zip(large) {
        let ratio = large.div_duration_f64(small);
        say(format_args!(
            "{run:<16}{small:>10.2?}{large:>10.2?}  {ratio:.1}"
        ));
    }
    Ok(())
}

/// The time of each run, as a whole process against three replicas that mint the first tokens
/// meanwhile.
async fn times(count: usize) -> anyhow::Result<Vec<Duration>> {
    let cluster = Cluster::evermint(&["--issuers-allow-loopback"]).await?;
    let (_, url) = Issuer::start().await?;
    let mut text = "providers:\n".to_owned();
    for n in 0..count {
        std::fs::write(
            cluster.dir().join(format!("{n}.secret")),
            format!("secret-{n}"),
        )?;
        writeln!(
            text,
            "  - name: p{n}\n    type: generic-oauth2\n    config: {{client_id: c{n}}}"
        )?;
        writeln!(
            text,
            "    credentials: {{client_secret: {{file: {n}.secret}}}}"
        )?;
        writeln!(
            text,
            "    refresh: {{credential_key: TOKEN, strategy: oauth2-client-credentials, token_url: '{url}'}}"
        )?;
    }
    std::fs::write(cluster.dir().join("evermint.yaml"), text)?;
    let mut times = Vec::new();
    for (line, expected) in [
        ("apply -f evermint.yaml", format!("{count} created")),
        ("apply -f evermint.yaml", format!("{count} unchanged")),
        ("export", format!("name: p{}\n", count.saturating_sub(1))),
    ] {
        let mut command = evermint()?;
        command
            .args(["--gateway", &cluster.urls().join(",")])
            .args(line.split(' '));
        command.current_dir(cluster.dir()).stdin(Stdio::null());
        let started = Instant::now();
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        times.push(started.elapsed());
        let (out, errors) = (
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
        );
        ensure!(
            output.status.success() && out.contains(&expected),
            "`evermint {line}` failed: {errors}"
        );
    }
    Ok(times)
}

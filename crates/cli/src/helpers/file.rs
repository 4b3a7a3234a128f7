//! `evermint credential file`: keeps a file up to date with the live token.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use evermint_core::secret::Secret;
use evermint_process::input::read_file;
use evermint_process::logs::{LogFormat, log_to_stderr};
use evermint_process::stdio::note;
use evermint_process::stop::Stop;
use evermint_proto::v1;
use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::env::{self, EnvFormat};
use super::source::{CredentialSource, SECRET};
use crate::common::gateways::{ClientArgs, Gateways};
use crate::common::output_file::{Content, OutputFile, kek_name};
use crate::helpers::tokens::{FetchedToken, TokenReader};

const EXAMPLES: &str = "\
Examples:
  evermint credential file --provider crm --out /run/crm/token
  evermint credential file --provider prod --format env --out /run/aws.env --exec 'systemctl reload worker'
  evermint credential file --provider crm --out token --once

The file is replaced atomically, with mode 0600, before the old token expires. If the cluster cannot be reached,
the file stays as it is. SIGTERM and SIGINT stop the command and leave the file in place.";

/// Longest time that a replica waits for a change before it answers, also with HTTP/1.1.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// Shortest time between two requests that give no newer token.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an older token is ignored after a newer one, if it may come from a replica without
/// contact to the others. Such a replica serves old tokens for `max_staleness`, 5 minutes by
/// default.
const IGNORE_OLDER: Duration = Duration::from_secs(600);
/// Time for the cluster to name its key-encryption keys.
const KEY_STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for the command after a change.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest pause before a failed command is repeated.
const COMMAND_PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct FileArgs {
    #[command(flatten)]
    source: CredentialSource,
    /// The file to write. Its directory must be writable.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Content of the file.
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    format: FileFormat,
    /// Command to run with `sh -c` after each change. It is killed after one minute, and
    /// repeated until it succeeds.
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Signal to send after each change, such as HUP.
    #[arg(long, requires = "pid_file", value_parser = signal, value_name = "SIGNAL")]
    signal: Option<Signal>,
    /// File with the id of the process that gets the signal.
    #[arg(long, requires = "signal", value_name = "FILE")]
    pid_file: Option<PathBuf>,
    /// Write the file once and exit.
    #[arg(long)]
    once: bool,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum FileFormat {
    /// The token alone.
    #[default]
    Value,
    /// Environment variables, as `credential env` prints them.
    Env,
    /// Environment variables for `docker run --env-file`.
    Docker,
    /// Environment variables for python-dotenv.
    Dotenv,
}

/// Parses the name of a signal, with or without `SIG`.
fn signal(text: &str) -> Result<Signal> {
    let name = text.to_ascii_uppercase();
    Ok(match name.strip_prefix("SIG").unwrap_or(&name) {
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "TERM" => Signal::TERM,
        "USR1" => Signal::USR1,
        "USR2" => Signal::USR2,
        _ => bail!("must be HUP, INT, TERM, USR1 or USR2"),
    })
}

impl FileArgs {
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        if !self.once {
            // A stalled log must not stop the renewals.
            log_to_stderr(LogFormat::Text, "off")?;
        }
        let mut stop = Stop::new()?;
        let reader = TokenReader::new(client, &self.source)?;
        // The file is written without a pause for other tasks, so a signal does not interrupt it.
        tokio::select! {
            done = self.follow(&reader, client) => done,
            _ = stop.wait() => Ok(()),
        }
    }

    /// Writes the current token, and then each newer one that long polling finds.
    async fn follow(&self, reader: &TokenReader, client: &ClientArgs) -> Result<()> {
        if !self.once {
            reader.remember_addresses().await;
        }

        let last = reader.read().await?;
        if matches!(self.format, FileFormat::Env) {
            env::warn_of_misreading_programs(&last);
        }
        let output = self.output(&last, client).await?;
        let changed = Notify::new();
        if self.write_token(&last, &output)? {
            if self.once {
                self.run_command().await;
            }
            changed.notify_one();
        }
        if self.once {
            return Ok(());
        }

        // A command that hangs or fails must not delay the next token.
        tokio::select! {
        failed = self.keep_writing(reader, last, &output, &changed) => failed,
        () = self.keep_running_command(&changed) => Ok(()),
        }
    }

    async fn keep_writing(
        &self,
        reader: &TokenReader,
        mut last: FetchedToken,
        output: &OutputFile,
        changed: &Notify,
    ) -> Result<()> {
        let (mut confirmed, mut failures_in_a_row) = (Instant::now(), 0);
        loop {
            let requested_at = Instant::now();
            let answer = reader.next(&last, long_poll_time(&last)).await;
            let file = self.out.display();

            // Report an outage only when every replica has failed once, and only once per outage.
            match &answer {
                Ok(_) => {
                    if failures_in_a_row >= reader.replicas() {
                        note(&format!("{file} is renewed again"));
                    }
                    failures_in_a_row = 0;
                }
                Err(failure) => {
                    failures_in_a_row += 1;
                    if failures_in_a_row == reader.replicas() {
                        note(&format!(
                            "no replica renews {file} ({failure}); trying again"
                        ));
                    }
                }
            }

            match answer {
                Ok(Some(token)) if replaces(&token, &last, confirmed.elapsed()) => {
                    if self.write_token(&token, output)? {
                        changed.notify_one();
                    }
                    (last, confirmed) = (token, Instant::now());
                    continue;
                }
                Ok(Some(token)) if compare_age(&token, &last).is_lt() => reader.advance(),
                Ok(_) => confirmed = Instant::now(),
                Err(_) => {}
            }
            sleep(RETRY_INTERVAL.saturating_sub(requested_at.elapsed())).await;
        }
    }

    /// Checks that the first token may replace the file.
    async fn output(&self, token: &FetchedToken, client: &ClientArgs) -> Result<OutputFile> {
        let value = self.content(token)?;

        // An earlier token can look exactly like a key. Only the cluster knows which it is.
        let mut cluster_keks = Vec::new();
        if self.source.is_operator() && kek_name(&self.out).is_some() && !self.is_written(&value) {
            let gateways = Gateways::new(client)?;
            let status = gateways.read(v1::GetKeyStatusRequest::default());
            if let Ok(Ok(status)) = timeout(KEY_STATUS_TIMEOUT, status).await {
                cluster_keks.extend(status.keks.into_iter().map(|kek| kek.name));
            }
        }

        let content = Content::Credential {
            value: value.expose(),
            cluster_keks: &cluster_keks,
        };
        OutputFile::new(
            &self.out,
            content,
            &self.source.inputs(client).with(&self.pid_file),
        )
    }

    fn content(&self, token: &FetchedToken) -> Result<Secret> {
        Ok(match self.format {
            FileFormat::Value => Secret::from(token.value()),
            FileFormat::Env => Secret::from(env::variables(EnvFormat::Shell, token)?),
            FileFormat::Docker => Secret::from(env::variables(EnvFormat::Docker, token)?),
            FileFormat::Dotenv => Secret::from(env::variables(EnvFormat::Dotenv, token)?),
        })
    }

    fn is_written(&self, content: &Secret) -> bool {
        // Reading a pipe would block.
        self.out.is_file()
            && std::fs::read(&self.out)
                .map(Secret::new)
                .is_ok_and(|present| present.expose() == content.expose())
    }

    /// Writes the file and sends the signal, if the content differs. Returns whether it did.
    fn write_token(&self, token: &FetchedToken, output: &OutputFile) -> Result<bool> {
        let content = self.content(token)?;
        if self.is_written(&content) {
            return Ok(false);
        }
        output.write(content.expose())?;

        // A program that is not running reads the file when it starts.
        if let Err(error) = self.send_signal() {
            self.warn(&error);
        }
        Ok(true)
    }

    fn warn(&self, error: &anyhow::Error) {
        note(&format!(
            "{} was renewed, but {error:#}",
            self.out.display()
        ));
    }

    fn send_signal(&self) -> Result<()> {
        if let (Some(signal), Some(path)) = (self.signal, &self.pid_file) {
            let pid = read_file(path)?.trim().parse::<u32>().ok();
            let pid = pid.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
            let pid = pid.with_context(|| format!("{} has no process id", path.display()))?;
            kill_process(pid, signal).context("the signal was not sent")?;
        }
        Ok(())
    }

    /// Runs the command after each change, until it succeeds.
    async fn keep_running_command(&self, changed: &Notify) {
        loop {
            changed.notified().await;
            let mut pause = RETRY_INTERVAL;
            while !self.run_command().await {
                // A newer token ends the pause.
                let _ = timeout(pause, changed.notified()).await;
                pause = (pause * 2).min(COMMAND_PAUSE_MAX);
            }
        }
    }

    /// Returns whether the command has succeeded.
    async fn run_command(&self) -> bool {
        self.try_command()
            .await
            .inspect_err(|error| self.warn(error))
            .is_ok()
    }

    async fn try_command(&self) -> Result<()> {
        if let Some(command) = &self.exec {
            let mut child = Command::new("sh")
                .args(["-c", command])
                .env_remove(SECRET)
                .spawn()
                .context("the command was not started")?;
            match timeout(COMMAND_TIMEOUT, child.wait()).await {
                Ok(status) if status.as_ref().is_ok_and(|s| s.success()) => {}
                Ok(status) => bail!("the command failed: {}", status?),
                Err(_) => {
                    child.kill().await?;
                    bail!("the command took longer than a minute and was killed");
                }
            }
        }
        Ok(())
    }
}

/// Whether `token` replaces `last`, which a replica confirmed this long ago.
fn replaces(token: &FetchedToken, last: &FetchedToken, confirmed: Duration) -> bool {
    match compare_age(token, last) {
        Ordering::Greater => true,
        Ordering::Equal => false,
        // A replica with a leader has an earlier position only if the cluster was restored.
        Ordering::Less => {
            (token.is_confirmed && token.position().is_some()) || confirmed > IGNORE_OLDER
        }
    }
}

/// Orders two tokens from older to newer. Generations are used again after a restore, and when a
/// provider is created anew, so they count only if the positions are unknown.
fn compare_age(a: &FetchedToken, b: &FetchedToken) -> Ordering {
    match (a.position(), b.position()) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => a.generation.cmp(&b.generation),
    }
}

/// How long a replica may wait for a change: at most half of the token's remaining lifetime.
fn long_poll_time(token: &FetchedToken) -> Duration {
    let left = token.expires_at.map_or(WAIT_MAX, |end| {
        Duration::try_from(end.duration_since(Timestamp::now())).unwrap_or_default()
    });
    (left / 2).clamp(Duration::from_secs(1), WAIT_MAX)
}

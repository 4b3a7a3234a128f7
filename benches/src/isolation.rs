//! What `--isolate` adds to `agent run`, by the size of the project.

use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::Cluster;
use crate::measure::{ms, quantile, say};
use crate::shared_agent::{command, done};

const RUNS: usize = 21;

/// The number of directories in each project, and of files in each directory.
const PROJECTS: [(usize, usize); 3] = [(1, 10), (1_000, 100), (10_000, 10)];

pub(crate) async fn run() -> Result<()> {
    let cluster = Cluster::evermint(&[]).await?;
    done(&cluster, "sandbox create task")?;

    say(
        "\n`agent run -- echo` without / with --isolate (goal: the command starts at most 100 ms later)",
    );
    for (directories, files) in PROJECTS {
        let project = cluster.dir().join(format!("project-{directories}"));
        create_repository(&project, directories, files)?;

        let mut starts = [Vec::new(), Vec::new()];
        let mut exits = starts.clone();
        for _ in 0..RUNS {
            for (index, option) in ["", "--isolate"].iter().enumerate() {
                let mut run = command(
                    &cluster,
                    &format!("agent run --sandbox task {option} -- echo"),
                )?;
                let (start, exit) = time(run.current_dir(&project))?;
                starts[index].push(start);
                exits[index].push(exit);
            }
        }

        let medians = |times: [Vec<Duration>; 2]| {
            times
                .map(|mut times| ms(quantile(&mut times, 0.5)))
                .join(" / ")
        };
        say(format_args!(
            "{} files in {directories} directories: started after {}, exited after {}",
            directories * files,
            medians(starts),
            medians(exits)
        ));
    }
    Ok(())
}

fn create_repository(project: &Path, directories: usize, files: usize) -> Result<()> {
    for number in 0..directories {
        let dir = project.join(format!("{}/{number}", number / 100));
        fs::create_dir_all(&dir)?;
        for file in 0..files {
            fs::write(dir.join(file.to_string()), "")?;
        }
    }

    for arguments in [["init", "--quiet"], ["add", "."]] {
        let status = Command::new("git")
            .args(arguments)
            .current_dir(project)
            .status()?;
        ensure!(status.success(), "git {arguments:?} failed");
    }
    Ok(())
}

/// The time until the command's first output, and until the agent has exited.
fn time(run: &mut Command) -> Result<(Duration, Duration)> {
    let began = Instant::now();
    let mut agent = run.stdout(Stdio::piped()).spawn()?;
    agent
        .stdout
        .take()
        .context("no output")?
        .read_exact(&mut [0])?;
    let started = began.elapsed();

    ensure!(agent.wait()?.success(), "the command failed");
    Ok((started, began.elapsed()))
}

//! Writes to a real store and prints what was acknowledged, or prints what a store contains.
//!
//! `power-writer write durable|flush-only|large DIR` writes until it is killed, and prints
//! `ENTRIES TERM COMMANDS` for each acknowledged step. With `large`, the store has hundreds of
//! megabytes, and each phase is named when it begins. `power-writer check DIR` prints the same for
//! the existing store, or `damaged: …`.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use evermint_failpoint::{Defect, plant_defects};
use evermint_replica::Error;
use evermint_replica::testing::{BareStore, Contents};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["write", "durable", dir] => Box::pin(write(Path::new(dir))).await,
        ["write", "flush-only", dir] => {
            plant_defects(|defect| defect == Defect::NoLogSync);
            Box::pin(write(Path::new(dir))).await
        }
        ["write", "large", dir] => Box::pin(write_large(Path::new(dir))).await,
        ["check", dir] => match Box::pin(BareStore::open(Path::new(dir))).await {
            Ok(store) => {
                say(&show(store.contents()))?;
                Box::pin(store.close()).await;
                Ok(())
            }
            Err(Error::Damaged(damage)) => say(&format!("damaged: {damage}")),
            Err(e) => Err(e).context("open"),
        },
        _ => bail!("usage: power-writer write durable|flush-only|large DIR | check DIR"),
    }
}

/// Writes entries of many sizes, alone and in groups; votes, truncations, created and installed
/// snapshots, and purges.
async fn write(dir: &Path) -> anyhow::Result<()> {
    let mut store = BareStore::open(dir).await?;
    for step in 0_u64.. {
        let bytes = [30, 300, 3_000, 9_000][step as usize % 4];
        store.append(1 + step % 5, bytes).await?;
        say(&show(store.contents()))?;
        if step % 17 == 16 {
            store.vote().await?;
            say(&show(store.contents()))?;
        }
        if step % 23 == 22 {
            store.append_and_truncate(3).await?;
        }
        if step % 101 == 100 {
            store.checkpoint().await?;
            store.purge().await?;
        }
        if step % 151 == 150 {
            store.install(40).await?;
            say(&show(store.contents()))?;
        }
    }
    Ok(())
}

/// Repeats heavy writes, a checkpoint, a purge and the installation of a snapshot, with a state of
/// 100 MB.
async fn write_large(dir: &Path) -> anyhow::Result<()> {
    const BYTES: usize = 60_000;
    let mut store = BareStore::open(dir).await?;
    store.grow(1_700, BYTES).await?;
    say(&show(store.contents()))?;
    loop {
        say("writes")?;
        for _ in 0..40 {
            store.append(8, BYTES).await?;
            say(&show(store.contents()))?;
        }
        say("checkpoint")?;
        store.checkpoint().await?;
        say("purge")?;
        store.purge().await?;
        say("install")?;
        store.install(40).await?;
        say(&show(store.contents()))?;
    }
}

fn show(contents: Contents) -> String {
    format!(
        "{} {} {}",
        contents.entries, contents.term, contents.commands
    )
}

/// Prints a line, and flushes it.
fn say(line: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

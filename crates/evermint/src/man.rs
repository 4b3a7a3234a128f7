//! `evermint man`: writes manual pages, generated from the definition of the command line.

use std::path::PathBuf;

use anyhow::{Context, Result};
use evermint_process::stdio;

const EXAMPLES: &str = "\
Examples:
  evermint man --dir /usr/local/share/man/man1
      A page for each command: evermint(1), evermint-provider-create(1), …
  evermint man | man -l -
      Shows the first page without writing a file.";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct ManArgs {
    /// Directory for all pages, created if necessary. Without it, the first page is written to
    /// standard output.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ManArgs {
    pub fn run(self, command: clap::Command) -> Result<()> {
        let Some(dir) = self.dir else {
            let mut page = Vec::new();
            clap_mangen::Man::new(command).render(&mut page)?;
            return stdio::write(&String::from_utf8(page)?);
        };
        let cannot = || format!("cannot write manual pages to {}", dir.display());
        std::fs::create_dir_all(&dir).with_context(cannot)?;
        clap_mangen::generate_to(command, &dir).with_context(cannot)
    }
}

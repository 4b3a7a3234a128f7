//! `evermint completions`: prints a shell's completion script, generated from the definition of the
//! command line.

use anyhow::Result;
use clap_complete::Shell;
use evermint_process::stdio;

const EXAMPLES: &str = "\
Examples:
  source <(evermint completions bash)
  evermint completions zsh > ~/.zfunc/_evermint
  evermint completions fish > ~/.config/fish/completions/evermint.fish";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct CompletionsArgs {
    /// The shell that loads the script.
    shell: Shell,
}

impl CompletionsArgs {
    pub fn run(self, mut command: clap::Command) -> Result<()> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "evermint", &mut script);
        stdio::write(&String::from_utf8(script)?)
    }
}

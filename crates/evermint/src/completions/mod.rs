//! `evermint completions`: prints a shell's completion script, generated from the definition of the
//! command line. For the names of providers and sandboxes, the script calls this command again.

mod names;

use std::process::ExitCode;

use anyhow::Result;
use clap_complete::Shell;
use evermint_process::stdio;

const EXAMPLES: &str = "\
Examples:
  source <(evermint completions bash)
  evermint completions zsh > ~/.zfunc/_evermint
  evermint completions fish > ~/.config/fish/completions/evermint.fish";

/// The first line of the function that completes a word, in bash and zsh.
const FUNCTION: &str = "_evermint() {\n";

/// bash makes the `=` of an option a word of its own.
const BASH_NAMES: &str = r#"    local names word="${COMP_WORDS[COMP_CWORD]#=}"
    if [[ $word != -* ]] && names=$("$1" completions bash -- "${COMP_WORDS[@]:0:COMP_CWORD}" 2>/dev/null); then
        COMPREPLY=($(compgen -W "$names" -- "$word"))
        return 0
    fi
"#;

/// zsh keeps `--provider=` in the word that it completes.
const ZSH_NAMES: &str = r#"    local names option=${(M)PREFIX#--*=}
    if [[ -n $option || $PREFIX != -* ]] && names=$(${words[1]} completions zsh -- "${(@Q)words[1,CURRENT-1]}" ${option%=} 2>/dev/null); then
        compset -p ${#option}
        compadd -- ${(f)names}
        return
    fi
"#;

const FISH_NAMES: &str = r#"function __fish_evermint_names
    set -l words (commandline -opc) (string match -r -- '^--[^=]+(?==)' (commandline -ct))
    $words[1] completions fish -- $words 2>/dev/null
end
complete -c evermint -a '(__fish_evermint_names)'
complete -c evermint -n 'contains -- (commandline -opc)[-1] --provider --sandbox; or string match -qr -- "^--(provider|sandbox)=" (commandline -ct)' -l provider -l sandbox -x -a '(__fish_evermint_names)'
"#;

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct CompletionsArgs {
    /// The shell that loads the script.
    shell: Shell,
    /// The words before the cursor. Prints the names that can follow, or fails if no name can.
    #[arg(last = true, hide = true)]
    words: Vec<String>,
}

impl CompletionsArgs {
    pub async fn run(self, mut command: clap::Command) -> Result<ExitCode> {
        if let Some((_program, words)) = self.words.split_first() {
            return names::print(command, words).await;
        }

        if self.shell == Shell::Zsh {
            command = with_plain_value_names(command);
        }
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "evermint", &mut script);
        let script = String::from_utf8(script)?;

        let starting_with = |code| script.replacen(FUNCTION, &format!("{FUNCTION}{code}"), 1);
        stdio::write(&match self.shell {
            Shell::Bash => starting_with(BASH_NAMES),
            Shell::Zsh => starting_with(ZSH_NAMES),
            Shell::Fish => format!("{script}{FISH_NAMES}"),
            _ => script,
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The script for zsh has the names of values without escapes. A colon or a quote in one, as in
/// `HOST:PORT`, would break the completion of its command's options.
fn with_plain_value_names(command: clap::Command) -> clap::Command {
    command
        .mut_subcommands(with_plain_value_names)
        .mut_args(|arg| {
            let names = arg.get_value_names().unwrap_or_default();
            if arg.is_positional() || !names.iter().any(|name| name.contains([':', '\''])) {
                return arg;
            }
            let escaped = Vec::from_iter(
                names
                    .iter()
                    .map(|name| name.replace(':', "\\:").replace('\'', "")),
            );
            arg.value_names(escaped)
        })
}

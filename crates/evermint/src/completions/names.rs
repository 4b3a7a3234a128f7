//! Finds the names of providers or sandboxes that can be the next word of a command line.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Arg, Command};
use evermint_cli::common::PAGE;
use evermint_core::suggestion::quoted;
use evermint_process::stdio;
use evermint_proto::v1;

use crate::cli;

/// How long a shell may have to wait for the cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Provider,
    Sandbox,
}

/// The place of a name in a command line.
struct Place {
    kind: Kind,
    /// The options before it that select the cluster and the workspace.
    client_options: Vec<String>,
}

/// Prints the names that can follow `words`, or nothing if the cluster does not respond. The exit code
/// is 1 if the next word is no name.
pub(super) async fn print(mut program: Command, words: &[String]) -> Result<ExitCode> {
    program.build();
    let Some(place) = place_after(&program, words) else {
        return Ok(ExitCode::FAILURE);
    };

    if let Ok(Ok(names)) = tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(look_up(place))).await {
        // bash expands the words that it completes.
        for name in names.iter().filter(|name| quoted(name) == name.as_str()) {
            stdio::write(&format!("{name}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn place_after(program: &Command, words: &[String]) -> Option<Place> {
    let mut command = program;
    let mut path = Vec::new();
    let mut client_options = Vec::new();
    let mut positionals = 0;
    let mut open_option: Option<&Arg> = None;

    // bash makes the `=` of an option a word of its own.
    for word in words.iter().filter(|word| *word != "=") {
        let (option, value) = if let Some(option) = open_option.take() {
            (option, word.as_str())
        } else if word == "--" {
            return None;
        } else if word.starts_with('-') {
            let (name, value) = word.split_once('=').unzip();
            let option = find_option(command, name.unwrap_or(word))?;
            let Some(value) = value else {
                let needs_value =
                    option.get_action().takes_values() && !option.is_require_equals_set();
                open_option = needs_value.then_some(option);
                continue;
            };
            (option, value)
        } else {
            match command.find_subcommand(word) {
                Some(subcommand) => {
                    command = subcommand;
                    path.push(subcommand.get_name());
                }
                None => positionals += 1,
            }
            continue;
        };

        if option.is_global_set() {
            client_options.push(format!("--{}={value}", option.get_long()?));
        }
    }

    let argument = open_option.or_else(|| {
        let repeated = command
            .get_positionals()
            .filter(|arg| arg.get_id() == "names");
        command
            .get_positionals()
            .nth(positionals)
            .or(repeated.last())
    })?;
    let kind = match (argument.get_id().as_str(), path.as_slice()) {
        ("provider", _) => Kind::Provider,
        ("sandbox", _) => Kind::Sandbox,
        (_, [_, "create"]) => return None,
        ("name" | "names", ["provider", _]) => Kind::Provider,
        ("name" | "names", ["sandbox", _]) => Kind::Sandbox,
        _ => return None,
    };
    Some(Place {
        kind,
        client_options,
    })
}

/// The option that `word` names, as in `--provider` or `-o`.
fn find_option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let mut options = command.get_arguments();
    match word.strip_prefix("--") {
        Some(long) => options.find(|arg| arg.get_long() == Some(long)),
        None => options.find(|arg| {
            arg.get_short()
                .is_some_and(|short| word == format!("-{short}"))
        }),
    }
}

/// The names in the first page of the list.
async fn look_up(place: Place) -> Result<Vec<String>> {
    // `whoami` has no options besides those of every client.
    let line = ["evermint", "whoami"].map(str::to_owned).into_iter();
    let client = cli::parse(line.chain(place.client_options))?
        .into_context()
        .await?;

    Ok(match place.kind {
        Kind::Provider => {
            let request = v1::ListProvidersRequest {
                workspace: client.workspace.clone(),
                page_size: PAGE,
                ..Default::default()
            };
            let providers = client.gateways.read(request).await?.providers;
            providers.into_iter().map(|found| found.name).collect()
        }
        Kind::Sandbox => {
            let request = v1::ListSandboxesRequest {
                workspace: client.workspace.clone(),
                page_size: PAGE,
                ..Default::default()
            };
            let sandboxes = client.gateways.read(request).await?.sandboxes;
            sandboxes.into_iter().map(|sandbox| sandbox.name).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_completed_only_where_an_existing_object_is_meant() {
        let mut program = cli::command();
        program.build();

        for (line, kind) in [
            ("provider get", Some(Kind::Provider)),
            ("provider rm a", Some(Kind::Provider)),
            ("-o json provider rotate --wait", Some(Kind::Provider)),
            ("explain", Some(Kind::Provider)),
            ("agent run --isolate --provider", Some(Kind::Provider)),
            ("agent run --sandbox =", Some(Kind::Sandbox)),
            ("sandbox attach", Some(Kind::Sandbox)),
            ("sandbox attach box", Some(Kind::Provider)),
            ("sandbox calls", Some(Kind::Sandbox)),
            ("provider", None),
            ("provider create", None),
            ("provider get a", None),
            ("provider rename a", None),
            ("provider get --workspace", None),
            ("agent run --provider a -- tool --provider", None),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let found = place_after(&program, &words).map(|place| place.kind);
            assert_eq!(found, kind, "{line}");
        }
    }
}

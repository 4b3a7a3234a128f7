//! Resolves the secret references in the files of `apply`: `{file: …}`, `{env: …}` and
//! `{command: […]}`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::format::SecretRef;
use crate::common::value::KeyValue;

/// Reads secrets, and runs each command only once, even if many providers refer to it.
#[derive(Default)]
pub(super) struct Secrets {
    /// The output of each command, by its working directory and its arguments.
    printed: BTreeMap<(PathBuf, Vec<String>), String>,
    /// The files from which secrets come, including optional ones that do not exist yet.
    pub(super) files: BTreeSet<PathBuf>,
}

impl Secrets {
    /// Reads the secret `key`, which is declared in a file in `dir`. Returns an empty text for an
    /// optional secret that does not exist.
    pub(super) fn read(&mut self, key: &str, secret: &SecretRef, dir: &Path) -> Result<String> {
        let source = match (&*secret.file, &*secret.env, &*secret.command) {
            (file, "", []) if !file.is_empty() => {
                let path = resolve(dir, file);
                self.files.insert(path.clone());
                if secret.optional && !path.try_exists().unwrap_or(true) {
                    return Ok(String::new());
                }
                KeyValue::from_file(key, path)
            }
            ("", name, []) if !name.is_empty() => {
                if secret.optional && std::env::var_os(name).is_none() {
                    return Ok(String::new());
                }
                KeyValue::from_env(key, name)
            }
            ("", "", [program, arguments @ ..]) => {
                let command = (dir.to_owned(), secret.command.clone());
                if !self.printed.contains_key(&command) {
                    // As in `[sops, -d, FILE]`.
                    let words = secret.command.iter();
                    self.files.extend(
                        words
                            .map(|word| resolve(dir, word))
                            .filter(|path| path.is_file()),
                    );

                    let printed = run_command(key, program, arguments, dir)?;
                    self.printed.insert(command.clone(), printed);
                }
                return Ok(self.printed[&command].clone());
            }
            _ => bail!("{key} needs exactly one of file, env and command"),
        };
        source.read(&mut std::io::empty())
    }
}

/// Resolves a path relative to `dir`, and expands a leading `~/`.
pub(super) fn resolve(dir: &Path, path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => dir.join(path),
    }
}

/// Runs a program in `dir`, and returns the secret that it prints.
fn run_command(key: &str, program: &str, arguments: &[String], dir: &Path) -> Result<String> {
    let path = if program.contains('/') {
        resolve(&std::path::absolute(dir)?, program)
    } else {
        program.into()
    };

    let mut command = Command::new(path);
    let command = command
        .args(arguments)
        .current_dir(dir)
        .stdout(Stdio::piped());
    let mut child = command
        .spawn()
        .with_context(|| format!("{key}: cannot run {program}"))?;

    let output = child.stdout.take().expect("it is piped");
    let printed = KeyValue::printed(key, program, output);
    let status = child.wait()?;
    if !status.success() {
        bail!("{key}: {program} failed ({status})");
    }
    printed
}

//! `evermint credential install`: the configuration with which a program calls its helper.
//!
//! If a program has a command for its own configuration, that command writes it. Other existing
//! settings stay unchanged.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use evermint_core::cluster_ca::sha256;
use evermint_files::{Placement, write_atomically};
use evermint_process::duration::Time;
use evermint_process::exit::{advised, report, usage};
use evermint_process::stdio;
use evermint_process::stdio::note;
use serde::Serialize as _;
use serde_json::ser::PrettyFormatter;
use serde_json::{Map, Value, json};

use super::source::{CredentialSource, SECRET, command_line, host_of};
use super::{aws_config, docker, git};
use crate::common::gateways::{ClientArgs, absolute};
use crate::personal::is_local;

/// Google's endpoint that exchanges tokens of external accounts.
const GOOGLE_STS: &str = "https://sts.googleapis.com/v1/token";
/// Time that Google's libraries give the helper, in milliseconds. More than the default of
/// --deadline.
const GOOGLE_TIMEOUT_MS: u32 = 60_000;
/// Time for the first token after an installation.
const FIRST_TOKEN_TIMEOUT: Time = Time::secs(5);

/// Maximum size of another program's configuration, in bytes.
const CONFIGURATION_MAX: usize = 16 << 20;
/// The beginning of the name of a program that Google's libraries call.
const GOOGLE_LAUNCHER: &str = "evermint-gcloud-";

/// The programs that can be configured.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "documented as flags")]
pub enum InstallCommand {
    /// Add the helper to git's global configuration, for one host.
    Git {
        #[command(flatten)]
        common: Common,
        /// The host that gets the token, with its port if that is not 443.
        #[arg(long, default_value = "github.com", value_name = "HOST")]
        host: String,
        /// User name for the token. The default fits the host.
        #[arg(long, value_name = "NAME")]
        username: Option<String>,
    },
    /// Add the helper to ~/.docker/config.json, for one registry, and write its program.
    Docker {
        #[command(flatten)]
        common: Common,
        /// The registry that gets the token.
        #[arg(long, value_name = "HOST")]
        host: String,
        /// User name for the token. Docker Hub needs that of your account.
        #[arg(long, value_name = "NAME")]
        username: Option<String>,
        /// Directory for the program that docker calls. It must be in PATH.
        #[arg(long, value_name = "DIR")]
        bin_dir: Option<PathBuf>,
    },
    /// Add a profile to ~/.aws/config.
    Aws {
        #[command(flatten)]
        common: Common,
        /// Name of the profile; the provider's name if not given.
        #[arg(long, value_name = "NAME")]
        profile: Option<String>,
    },
    /// Add a user to the kubeconfig.
    Kubectl {
        #[command(flatten)]
        common: Common,
        /// Name of the user; `evermint-PROVIDER` if not given.
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// A context that uses the user from now on.
        #[arg(long, value_name = "NAME")]
        context: Option<String>,
    },
    /// Write the file of an external account for Google's libraries and gcloud.
    Gcloud {
        #[command(flatten)]
        common: Common,
        /// The provider of the workload identity pool:
        /// //iam.googleapis.com/projects/NUMBER/locations/global/workloadIdentityPools/POOL/providers/PROVIDER
        #[arg(long, value_name = "AUDIENCE")]
        audience: String,
        /// The service account to impersonate.
        #[arg(long, value_name = "EMAIL")]
        service_account: Option<String>,
        /// The file to write. Default: the application default credentials file.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Directory for a small program that is needed if a path contains spaces; ~/.local/bin if
        /// not given.
        #[arg(long, value_name = "DIR")]
        bin_dir: Option<PathBuf>,
    },
}

/// Arguments of each program.
#[derive(clap::Args, Debug)]
pub struct Common {
    #[command(flatten)]
    source: CredentialSource,
    /// Print the changes without making them.
    #[arg(long)]
    dry_run: bool,
}

impl InstallCommand {
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let common = self.common();
        let source = &common.source;
        let installer = Installer {
            dry_run: common.dry_run,
        };
        let helper = |tool: &str| source.command(tool, &[], client);
        let helper_for = |tool: &str, host: &str, username: &Option<String>| {
            let more = [("--host", Some(host)), ("--username", username.as_deref())];
            source.command(tool, &more, client)
        };
        match &self {
            Self::Git { host, username, .. } => {
                let (scheme, host) = git_host(host)?;
                let words = helper_for("git", &host, username)?;
                installer.git(&words, &format!("{scheme}://{host}"))?;
            }
            Self::Docker {
                host,
                username,
                bin_dir,
                ..
            } => {
                let host = checked_host(docker::registry(host))?;
                let words = helper_for("docker", &host, username)?;
                installer.docker(&words, &host, &bin_directory(bin_dir.as_deref())?)?;
                if host == docker::HUB && username.is_none() {
                    note(
                        "warning: Docker Hub takes a token only with the name of its account: install again with --username",
                    );
                }
            }
            Self::Aws { profile, .. } => {
                let profile = profile.as_deref().unwrap_or(&source.provider);
                installer.aws(&helper("aws")?, profile)?;
            }
            Self::Kubectl { user, context, .. } => {
                let user = user.clone();
                let user = user.unwrap_or_else(|| format!("evermint-{}", source.provider));
                installer.kubectl(&helper("kubectl")?, &user, context.as_deref())?;
            }
            Self::Gcloud {
                audience,
                service_account,
                file,
                bin_dir,
                ..
            } => {
                let file = match file {
                    Some(file) => PathBuf::from(absolute(file)?),
                    None => configured_path("CLOUDSDK_CONFIG", ".config/gcloud")?
                        .join("application_default_credentials.json"),
                };
                check_replaceable(&file)?;
                let words = helper("gcloud")?;
                let command = installer.google_command(&words, &file, bin_dir.as_deref())?;
                let account = external_account(&command, audience, service_account.as_deref());
                installer.gcloud(&file, &account)?;
            }
        }
        let needs_variable = source.needs_variable();
        if needs_variable {
            note(&format!(
                "{SECRET} must be set wherever the program runs, or install again with --client-secret-file"
            ));
        }
        let is_complete = !needs_variable || std::env::var_os(SECRET).is_some();
        if is_complete && !common.dry_run {
            self.warn_if_no_token(client).await;
        }
        Ok(())
    }

    /// Asks for the token once, as the program will do, and tells why there is none.
    async fn warn_if_no_token(&self, client: &ClientArgs) {
        let client = ClientArgs {
            deadline: FIRST_TOKEN_TIMEOUT,
            ..client.clone()
        };
        let problem = match self.common().source.token(&client).await {
            Ok(token) if matches!(self, Self::Aws { .. }) => super::aws::answer(&token).err(),
            Ok(_) => None,
            Err(error) => Some(error),
        };
        if let Some(problem) = problem {
            report("warning: the helper has no token yet", &problem);
        }
    }

    fn common(&self) -> &Common {
        match self {
            Self::Git { common, .. }
            | Self::Docker { common, .. }
            | Self::Aws { common, .. }
            | Self::Kubectl { common, .. }
            | Self::Gcloud { common, .. } => common,
        }
    }
}

/// Changes the configuration of other programs, or in a dry run only prints the changes. In its
/// methods, `words` is the command line of the helper.
struct Installer {
    dry_run: bool,
}

impl Installer {
    /// Writes a file if its text differs. Shows `added`, and no other part of the file, which may
    /// contain secrets.
    fn write(&self, path: &Path, text: &str, added: &str, mode: u32) -> Result<()> {
        let existing = match fs::read(path) {
            Ok(bytes) => String::from_utf8(bytes).unwrap_or_default(),
            Err(_) => String::new(),
        };
        if existing == text {
            return stdio::write(&format!("{} is already configured\n", path.display()));
        }
        let verb = if self.dry_run {
            "would change"
        } else {
            "changed"
        };
        let mut report_text = format!("{verb} {}\n", path.display());
        for line in added.lines() {
            report_text.push_str(&format!("  + {line}\n"));
        }
        if !self.dry_run {
            replace_atomically(path, text, mode)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        stdio::write(&report_text)
    }

    /// Writes a program that runs a command with more arguments.
    fn launcher(&self, path: &Path, tool: &str, words: &[String]) -> Result<()> {
        let script = format!(
            "#!/bin/sh\n# Written by `evermint credential install {tool}`.\nexec {} \"$@\"\n",
            command_line(words)
        );
        self.write(path, &script, &script, 0o755)
    }

    /// Runs a program that changes its own configuration.
    fn run(&self, words: &[&str]) -> Result<()> {
        let shown: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        stdio::write(&format!("{}\n", command_line(&shown)))?;
        if self.dry_run {
            return Ok(());
        }
        let output = run_for_output(words)?;
        if !output.status.success() {
            let problem = String::from_utf8_lossy(&output.stderr);
            bail!("{} failed: {}", words[0], problem.trim());
        }
        Ok(())
    }

    /// Adds the helper after an empty one, which disables all helpers before it. So no other helper
    /// stores a copy of the token.
    fn git(&self, words: &[String], url: &str) -> Result<()> {
        let helper = format!("!{}", command_line(words));
        let key = format!("credential.{url}.helper");
        let existing = run_for_output(&["git", "config", "--global", "--get-all", &key])?;
        let existing = String::from_utf8_lossy(&existing.stdout).into_owned();
        let installed = existing
            .lines()
            .find(|line| line.starts_with('!') && line.contains(" credential git --provider "));
        let git = ["git", "config", "--global"];
        match installed {
            Some(line) if line == helper => stdio::write(&format!("git has {key} already\n")),
            Some(line) => self.run(
                &[
                    &git[..],
                    &["--fixed-value", "--replace-all", &key, &helper, line],
                ]
                .concat(),
            ),
            None => {
                self.run(&[&git[..], &["--add", &key, ""]].concat())?;
                self.run(&[&git[..], &["--add", &key, &helper]].concat())
            }
        }
    }

    /// Docker finds helpers by name in PATH and gives them no arguments, so each registry has a
    /// small program.
    fn docker(&self, words: &[String], host: &str, dir: &Path) -> Result<()> {
        let suffix = format!("evermint-{}", host.replace(':', "-"));
        let path = configured_path("DOCKER_CONFIG", ".docker")?.join("config.json");
        let mut config = match read(&path)?.filter(|text| !text.trim().is_empty()) {
            // The parser's own error could quote a password.
            Some(text) => serde_json::from_str::<Map<String, Value>>(&text).map_err(|error| {
                let (path, line) = (path.display(), error.line());
                let problem = format!("{path} is not a JSON object (line {line})");
                advised(problem, "correct the file; nothing was changed")
            })?,
            None => Map::new(),
        };

        let helpers = config.entry("credHelpers").or_insert(Value::Null);
        if !helpers.is_object() && !helpers.is_null() {
            bail!("credHelpers in {} is not an object", path.display());
        }
        let mut added = String::new();
        for key in docker::keys(host) {
            helpers[key] = suffix.as_str().into();
            added.push_str(&format!("credHelpers: {}\n", json!({ key: suffix })));
        }

        let program = dir.join(format!("docker-credential-{suffix}"));
        self.launcher(&program, "docker", words)?;
        // Docker indents with tabs, too.
        let mut text = Vec::new();
        let tabs = PrettyFormatter::with_indent(b"\t");
        config.serialize(&mut serde_json::Serializer::with_formatter(&mut text, tabs))?;
        self.write(&path, &(String::from_utf8(text)? + "\n"), &added, 0o600)?;

        let search = std::env::var_os("PATH").unwrap_or_default();
        if !std::env::split_paths(&search).any(|entry| entry == dir) {
            note(&format!(
                "add {} to PATH: docker looks for its helper there",
                dir.display()
            ));
        }
        Ok(())
    }

    fn aws(&self, words: &[String], profile: &str) -> Result<()> {
        if !aws_config::is_name(profile) {
            return Err(usage(
                "--profile must be a name without brackets, quotes, backslashes, # and ;",
            ));
        }
        let path = configured_path("AWS_CONFIG_FILE", ".aws/config")?;
        let process = command_line(words);
        let text = aws_config::with_process(&read(&path)?.unwrap_or_default(), profile, &process);
        let added = format!("profile {profile}: credential_process = {process}");
        self.write(&path, &text, &added, 0o600)?;

        let keys = configured_path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials");
        let keys = keys.and_then(|path| read(&path)).ok().flatten();
        if let Some(name) = aws_config::preferred(&text, &keys.unwrap_or_default(), profile) {
            note(&format!(
                "warning: the profile {profile} has {name}, which the AWS tools use instead of the helper: remove it, or install with another --profile"
            ));
        }
        Ok(())
    }

    fn kubectl(&self, words: &[String], user: &str, context: Option<&str>) -> Result<()> {
        let program = format!("--exec-command={}", words[0]);
        // kubectl replaces all arguments by these, so the command can be repeated.
        let arguments: Vec<_> = words[1..]
            .iter()
            .map(|w| format!("--exec-arg={}", csv_field(w)))
            .collect();
        let mut set = vec!["kubectl", "config", "set-credentials", user];
        set.extend([
            "--exec-api-version=client.authentication.k8s.io/v1",
            "--exec-interactive-mode=Never",
            &program,
        ]);
        set.extend(arguments.iter().map(String::as_str));
        self.run(&set)?;
        let Some(context) = context else {
            note(&format!(
                "use it with `kubectl --user {user}`, or install again with --context"
            ));
            return Ok(());
        };
        let user = format!("--user={user}");
        self.run(&["kubectl", "config", "set-context", context, &user])
    }

    /// Returns a command that all of Google's libraries run alike. The one for Java splits it at
    /// each space and knows no quotes (`PluggableAuthHandler`), so a command that needs quotes goes
    /// into a program of its own.
    fn google_command(&self, words: &[String], file: &Path, dir: Option<&Path>) -> Result<String> {
        let line = command_line(words);
        if line == words.join(" ") {
            return Ok(line);
        }
        let id = hex::encode(&sha256(file.as_os_str().as_encoded_bytes())[..4]);
        let program = bin_directory(dir)?.join(format!("{GOOGLE_LAUNCHER}{id}"));
        let name = program.display().to_string();
        if name.contains(|c: char| c.is_whitespace() || "\"'\\".contains(c)) {
            note(
                "warning: Google's library for Java cannot run a helper whose paths have spaces or quotes: install again with a --bin-dir that has none",
            );
            return Ok(line);
        }
        self.launcher(&program, "gcloud", words)?;
        Ok(name)
    }

    fn gcloud(&self, path: &Path, account: &Value) -> Result<()> {
        let text = format!("{}\n", serde_json::to_string_pretty(account)?);
        self.write(path, &text, &text, 0o600)?;
        note(
            "Google's libraries run the helper only if GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES=1 is set",
        );
        Ok(())
    }
}

/// Refuses a file of Google's credentials that this command has not written.
fn check_replaceable(path: &Path) -> Result<()> {
    let Some(existing) = read(path)?.filter(|text| !text.trim().is_empty()) else {
        return Ok(());
    };
    let existing: Value = serde_json::from_str(&existing).unwrap_or_default();
    let command = existing["credential_source"]["executable"]["command"].as_str();
    if command.is_some_and(|c| c.contains(" credential gcloud ") || c.contains(GOOGLE_LAUNCHER)) {
        Ok(())
    } else {
        Err(advised(
            format!(
                "{} has other credentials, so it was not changed",
                path.display()
            ),
            "give another file with --file, and name it in GOOGLE_APPLICATION_CREDENTIALS",
        ))
    }
}

/// The scheme and the host for git, from a host or its URL.
fn git_host(address: &str) -> Result<(&'static str, String)> {
    let host = checked_host(host_of(address))?;

    let problem = match address.split_once("://").map(|(scheme, _)| scheme) {
        _ if git::has_path(address) => "a helper serves all repositories of a host",
        None | Some("https") => return Ok(("https", host)),
        Some("http") if is_local(&format!("http://{host}")) => return Ok(("http", host)),
        Some(_) => "a token is sent only over HTTPS",
    };
    Err(usage(format!("{problem}: give --host {host}")))
}

fn checked_host(host: String) -> Result<String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:[]".contains(c);
    if !host.is_empty() && !host.starts_with('-') && host.chars().all(is_plain) {
        Ok(host)
    } else {
        // The text is not repeated: a URL may contain a password.
        Err(usage("--host must be HOST or HOST:PORT"))
    }
}

/// kubectl reads each `--exec-arg` as a line of CSV.
fn csv_field(word: &str) -> String {
    if word.contains([',', '"']) {
        format!("\"{}\"", word.replace('"', "\"\""))
    } else {
        word.to_owned()
    }
}

/// The configuration of an executable-sourced external account.
fn external_account(command: &str, audience: &str, service_account: Option<&str>) -> Value {
    let mut account = json!({
        "type": "external_account",
        "audience": audience,
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": GOOGLE_STS,
        "credential_source": {
            "executable": { "command": command, "timeout_millis": GOOGLE_TIMEOUT_MS },
        },
    });
    if let Some(email) = service_account {
        account["service_account_impersonation_url"] = format!(
            "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/\
             {email}:generateAccessToken"
        )
        .into();
    }
    account
}

fn home() -> Result<PathBuf> {
    let home = std::env::home_dir().filter(|home| !home.as_os_str().is_empty());
    home.context("the home directory is unknown: set HOME")
}

/// The directory for small programs.
fn bin_directory(given: Option<&Path>) -> Result<PathBuf> {
    match given {
        Some(dir) => Ok(absolute(dir)?.into()),
        None => Ok(home()?.join(".local/bin")),
    }
}

/// A program's configuration file or directory: from a variable, or below the home directory.
fn configured_path(variable: &str, below_home: &str) -> Result<PathBuf> {
    let Some(path) = std::env::var_os(variable).filter(|path| !path.is_empty()) else {
        return Ok(home()?.join(below_home));
    };
    match Path::new(&path).strip_prefix("~") {
        // botocore expands it; docker does not.
        Ok(rest) if variable.starts_with("AWS_") => Ok(home()?.join(rest)),
        _ => Ok(absolute(path.as_ref())?.into()),
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    match evermint_files::read_text(path, CONFIGURATION_MAX) {
        Ok(text) => Ok(Some(text.to_string())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Replaces a file atomically. An existing file keeps its mode, and a symbolic link stays a link to
/// the same target.
fn replace_atomically(path: &Path, text: &str, mode: u32) -> Result<()> {
    // The target of a link may be missing.
    let target = || Some(path.parent()?.join(fs::read_link(path).ok()?));
    let path = (fs::canonicalize(path).ok().or_else(target)).unwrap_or_else(|| path.to_owned());
    let dir = path.parent().context("the path has no directory")?;
    fs::create_dir_all(dir)?;
    let existing = fs::metadata(&path).ok();
    if existing.as_ref().is_some_and(|meta| !meta.is_file()) {
        bail!("it is not a regular file");
    }
    let mode = existing.map_or(mode, |meta| meta.permissions().mode() | (mode & 0o100));
    Ok(write_atomically(
        &path,
        text.as_bytes(),
        mode,
        Placement::Durable,
    )?)
}

fn run_for_output(words: &[&str]) -> Result<std::process::Output> {
    let output = Process::new(words[0]).args(&words[1..]).output();
    output.map_err(|error| {
        advised(
            format!("cannot run {}: {error}", words[0]),
            format!(
                "install {}, or use --dry-run and run the printed command on a machine that \
                 has it",
                words[0]
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_for_git_may_be_a_url_but_no_part_of_a_host() {
        for (given, scheme, host) in [
            ("GitHub.com", "https", "github.com"),
            ("https://git.test:8443/", "https", "git.test:8443"),
            ("http://127.0.0.1:8080", "http", "127.0.0.1:8080"),
        ] {
            assert_eq!(git_host(given).unwrap(), (scheme, host.to_owned()));
        }
        for given in [
            "",
            "git.test/team",
            "http://git.test",
            "https://me:hunter2@git.test",
        ] {
            let error = git_host(given).unwrap_err().to_string();
            assert!(
                error.contains("--host") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}

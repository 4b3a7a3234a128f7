//! `evermint credential install`: the configuration with which a program calls its helper.
//!
//! If a program has a command for its own configuration, that command writes it. Other existing settings stay
//! unchanged.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use serde_json::{Map, Value, json};

use super::{CredentialSource, SECRET, command_line};
use crate::exit::{advised, report};
use crate::gateways::ClientArgs;
use crate::out::{self, note};

/// Google's endpoint that exchanges tokens of external accounts.
const GOOGLE_STS: &str = "https://sts.googleapis.com/v1/token";
/// Time that Google's libraries give the helper, in milliseconds. More than the default of --deadline.
const GOOGLE_TIMEOUT_MS: u32 = 60_000;
/// Time for the first token after an installation.
const TRIAL: Duration = Duration::from_secs(5);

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
    },
    /// Add the helper to ~/.docker/config.json, for one registry, and write its program.
    Docker {
        #[command(flatten)]
        common: Common,
        /// The registry that gets the token.
        #[arg(long, value_name = "HOST")]
        host: String,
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
        /// The file; that of the application default credentials if not given.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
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
    pub(super) async fn run(self, client: &ClientArgs) -> Result<()> {
        let common = self.common();
        let source = &common.source;
        let installer = Installer {
            dry_run: common.dry_run,
        };
        let helper = |tool: &str| source.command(tool, client);
        match &self {
            Self::Git { host, .. } => installer.git(helper("git")?, host)?,
            Self::Docker { host, bin_dir, .. } => {
                let dir = match bin_dir {
                    Some(dir) => dir.clone(),
                    None => home()?.join(".local/bin"),
                };
                installer.docker(helper("docker")?, host, &dir)?;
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
                ..
            } => {
                let command = command_line(&helper("gcloud")?);
                let account = external_account(&command, audience, service_account.as_deref());
                let file = match file {
                    Some(file) => file.clone(),
                    None => configured_path("CLOUDSDK_CONFIG", ".config/gcloud")?
                        .join("application_default_credentials.json"),
                };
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
            self.warn(client).await;
        }
        Ok(())
    }

    /// Asks for the token once, as the program will do, and tells why there is none.
    async fn warn(&self, client: &ClientArgs) {
        let token = match self.common().source.reader(client) {
            Ok(reader) => reader.within(TRIAL).read().await,
            Err(error) => Err(error),
        };
        let problem = match token {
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

/// Makes changes, or only prints them.
struct Installer {
    dry_run: bool,
}

impl Installer {
    /// Writes a file if its text differs. Shows the new lines.
    fn write(&self, path: &Path, text: &str, mode: u32) -> Result<()> {
        let present = read(path)?.unwrap_or_default();
        if present == text {
            return out::write(&format!("{} has it already\n", path.display()));
        }
        let verb = if self.dry_run {
            "would change"
        } else {
            "changed"
        };
        let mut told = format!("{verb} {}\n", path.display());
        let is_there = |line: &&str| present.lines().any(|l| l == *line);
        for line in text.lines().filter(|line| !is_there(line)) {
            told.push_str(&format!("  + {line}\n"));
        }
        let is_kept = |line: &&str| text.lines().any(|l| l == *line);
        for line in present.lines().filter(|line| !is_kept(line)) {
            told.push_str(&format!("  - {line}\n"));
        }
        if !self.dry_run {
            replace(path, text, mode)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        out::write(&told)
    }

    /// Runs a program that changes its own configuration.
    fn run(&self, words: &[&str]) -> Result<()> {
        let shown: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        out::write(&format!("{}\n", command_line(&shown)))?;
        if self.dry_run {
            return Ok(());
        }
        let output = output(words)?;
        if !output.status.success() {
            let problem = String::from_utf8_lossy(&output.stderr);
            bail!("{} failed: {}", words[0], problem.trim());
        }
        Ok(())
    }

    /// Adds the helper after an empty one, which disables all helpers before it. So no other helper stores a copy
    /// of the token.
    fn git(&self, mut words: Vec<String>, host: &str) -> Result<()> {
        words.extend(["--host".to_owned(), host.to_owned()]);
        let helper = format!("!{}", command_line(&words));
        let key = format!("credential.https://{host}.helper");
        let present = output(&["git", "config", "--global", "--get-all", &key])?;
        let present = String::from_utf8_lossy(&present.stdout).into_owned();
        let former = present
            .lines()
            .find(|line| line.starts_with('!') && line.contains(" credential git --provider "));
        let git = ["git", "config", "--global"];
        match former {
            Some(line) if line == helper => out::write(&format!("git has {key} already\n")),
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

    /// Docker finds helpers by name in PATH and gives them no arguments, so each registry has a small program.
    fn docker(&self, mut words: Vec<String>, host: &str, dir: &Path) -> Result<()> {
        let suffix = format!("evermint-{}", host.replace(':', "-"));
        words.extend(["--host".to_owned(), host.to_owned()]);
        let script = format!(
            "#!/bin/sh\n# Written by `evermint credential install docker`.\nexec {} \"$@\"\n",
            command_line(&words)
        );
        self.write(
            &dir.join(format!("docker-credential-{suffix}")),
            &script,
            0o755,
        )?;
        let path = configured_path("DOCKER_CONFIG", ".docker")?.join("config.json");
        let mut config = match read(&path)? {
            Some(text) => serde_json::from_str::<Map<String, Value>>(&text)
                .with_context(|| format!("{} is not a JSON object", path.display()))?,
            None => Map::new(),
        };
        let helpers = config.entry("credHelpers").or_insert_with(|| json!({}));
        let Value::Object(helpers) = helpers else {
            bail!("credHelpers in {} is not an object", path.display());
        };
        helpers.insert(host.to_owned(), suffix.into());
        let text = format!("{}\n", serde_json::to_string_pretty(&config)?);
        self.write(&path, &text, 0o600)?;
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
        let path = configured_path("AWS_CONFIG_FILE", ".aws/config")?;
        let process = command_line(words);
        let present = read(&path)?.unwrap_or_default();
        self.write(&path, &with_profile(&present, profile, &process), 0o600)
    }

    fn kubectl(&self, words: &[String], user: &str, context: Option<&str>) -> Result<()> {
        let program = format!("--exec-command={}", words[0]);
        // kubectl replaces all arguments by these, so the command can be repeated.
        let arguments: Vec<_> = words[1..]
            .iter()
            .map(|w| format!("--exec-arg={w}"))
            .collect();
        let mut set = vec!["kubectl", "config", "set-credentials", user];
        set.extend([
            "--exec-api-version=client.authentication.k8s.io/v1",
            "--exec-interactive-mode=Never",
            &program,
        ]);
        set.extend(arguments.iter().map(String::as_str));
        self.run(&set)?;
        match context {
            Some(context) => {
                let user = format!("--user={user}");
                self.run(&["kubectl", "config", "set-context", context, &user])
            }
            None => {
                note(&format!(
                    "use it with `kubectl --user {user}`, or install again with --context"
                ));
                Ok(())
            }
        }
    }

    fn gcloud(&self, path: &Path, account: &Value) -> Result<()> {
        if let Some(present) = read(path)? {
            let present: Value = serde_json::from_str(&present).unwrap_or_default();
            let command = &present["credential_source"]["executable"]["command"];
            let is_ours = command
                .as_str()
                .is_some_and(|c| c.contains(" credential gcloud "));
            if !is_ours {
                return Err(advised(
                    format!("{} has other credentials, which stay", path.display()),
                    "give another file with --file, and name it in GOOGLE_APPLICATION_CREDENTIALS",
                ));
            }
        }
        let text = format!("{}\n", serde_json::to_string_pretty(account)?);
        self.write(path, &text, 0o600)?;
        note(
            "Google's libraries run the helper only if GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES=1 is set",
        );
        Ok(())
    }
}

/// The AWS configuration with `credential_process` in a profile. All other lines stay.
fn with_profile(present: &str, profile: &str, process: &str) -> String {
    let header = match profile {
        "default" => "[default]".to_owned(),
        name => format!("[profile {name}]"),
    };
    let setting = format!("credential_process = {process}");
    let mut lines: Vec<&str> = present.lines().collect();
    match lines.iter().position(|line| line.trim() == header) {
        Some(start) => {
            let is_header = |line: &&str| line.trim_start().starts_with('[');
            let rest = &lines[start + 1..];
            let length = rest.iter().position(is_header).unwrap_or(rest.len());
            let is_setting =
                |line: &&str| line.split('=').next().map(str::trim) == Some("credential_process");
            match rest[..length].iter().position(is_setting) {
                Some(at) => lines[start + 1 + at] = &setting,
                None => lines.insert(start + 1, &setting),
            }
        }
        None => {
            if !lines.is_empty() {
                lines.push("");
            }
            lines.extend([&*header, &*setting]);
        }
    }
    lines.join("\n") + "\n"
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
            "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/{email}:generateAccessToken"
        )
        .into();
    }
    account
}

fn home() -> Result<PathBuf> {
    let home = std::env::home_dir().filter(|home| !home.as_os_str().is_empty());
    home.context("the home directory is unknown: set HOME")
}

/// A program's configuration file or directory: from a variable, or below the home directory.
fn configured_path(variable: &str, below_home: &str) -> Result<PathBuf> {
    match std::env::var_os(variable) {
        Some(path) => Ok(PathBuf::from(path)),
        None => Ok(home()?.join(below_home)),
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Replaces a file as a whole. A file that is there keeps its mode, and a link its target.
fn replace(path: &Path, text: &str, mode: u32) -> Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let dir = path.parent().context("the path has no directory")?;
    fs::create_dir_all(dir)?;
    let mode = fs::metadata(&path).map_or(mode, |meta| meta.permissions().mode());
    let file = tempfile::NamedTempFile::new_in(dir)?;
    fs::write(file.path(), text)?;
    file.as_file()
        .set_permissions(fs::Permissions::from_mode(mode))?;
    file.persist(&path)?;
    Ok(())
}

fn output(words: &[&str]) -> Result<std::process::Output> {
    let output = Process::new(words[0]).args(&words[1..]).output();
    output.map_err(|error| {
        advised(
            format!("cannot run {}: {error}", words[0]),
            format!(
                "install {}, or run the command of --dry-run where it is",
                words[0]
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_added_or_changed_and_everything_else_stays() {
        let new = "[profile prod]\ncredential_process = p\n";
        assert_eq!(with_profile("", "prod", "p"), new);
        assert_eq!(with_profile(new, "prod", "p"), new);
        let present = "# mine\n[default]\nregion = a\n\n[profile prod]\nregion = b\n\n[profile other]\n\
                       credential_process = theirs\n";
        let changed = with_profile(present, "prod", "p");
        let expected = present.replace(
            "[profile prod]\n",
            "[profile prod]\ncredential_process = p\n",
        );
        assert_eq!(changed, expected);
        assert_eq!(
            with_profile(&changed, "prod", "q"),
            expected.replace("= p\n", "= q\n")
        );
        assert!(with_profile("", "default", "p").starts_with("[default]\n"));
    }

    #[test]
    fn files_are_replaced_with_their_mode_and_not_in_a_dry_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/config");
        Installer { dry_run: true }
            .write(&path, "a\n", 0o600)
            .unwrap();
        assert!(!path.exists());
        let installer = Installer { dry_run: false };
        installer.write(&path, "a\n", 0o600).unwrap();
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        installer.write(&path, "b\n", 0o600).unwrap();
        assert_eq!(
            (mode(), fs::read_to_string(&path).unwrap()),
            (0o640, "b\n".into())
        );
    }
}

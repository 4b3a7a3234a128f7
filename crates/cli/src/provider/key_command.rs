//! `--from-command` and `--command`: take a provider's key from a command that prints it.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;

use anyhow::{Result, anyhow};
use evermint_core::key_command::{COMMAND, FORMAT, INTERVAL, Interval, PlainFormat};
use evermint_core::profile::{Auth, Profile};
use evermint_core::strategy::Strategy;
use evermint_isolation::is_in_current_project;
use evermint_minter::{CloudTool, CommandLine, try_command};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;

use super::cloud_login::command::{
    INHERITED, NO_INSTANCE_ROLE, TIMEOUT, find_program, recorded_variables,
};
use super::discover::LocalHost;
use super::existing::setting_for;
use super::saved_command::{self, KEY_PREFIX};
use super::{calls, own_server};
use crate::common::context::ClientContext;

/// The variables that tell secret managers where to look. None holds a secret.
#[rustfmt::skip]
const MANAGER_SETTINGS: &[&str] = &[
    "BAO_ADDR", "BAO_CACERT", "BAO_NAMESPACE", "GH_CONFIG_DIR", "GH_HOST", "GNUPGHOME", "OP_ACCOUNT", "OP_CONFIG_DIR",
    "OP_CONNECT_HOST", "PASSWORD_STORE_DIR", "SOPS_AGE_KEY_FILE", "VAULT_ADDR", "VAULT_AGENT_ADDR", "VAULT_CACERT", "VAULT_CAPATH",
    "VAULT_CLIENT_CERT", "VAULT_CLIENT_KEY", "VAULT_CONFIG_PATH", "VAULT_NAMESPACE", "VAULT_TLS_SERVER_NAME",
];

/// The replica passes these on, so that a manager can ask the user to unlock it.
const DESKTOP: [&str; 3] = ["DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY"];

#[derive(clap::Args, Debug, Default, PartialEq)]
#[group(id = "key_command", conflicts_with_all = ["from_existing", "google", "identity"])]
pub(super) struct KeyCommandArgs {
    /// Take the key from a command that prints it, such as 'pass show openai'. The personal replica
    /// runs it again at an interval, at a rotation, and when an API refuses the key.
    #[arg(long, value_name = "COMMAND")]
    from_command: Option<String>,

    /// Like --from-command, with a command that an admin has listed in the replicas' settings.
    #[arg(long, value_name = "NAME", conflicts_with = "from_command")]
    command: Option<String>,

    /// Save this variable for --from-command, with your value or with VALUE (repeatable). It is
    /// stored unencrypted, in a file that only you can read.
    #[arg(long, value_name = "NAME[=VALUE]", requires = "from_command")]
    command_env: Vec<String>,

    /// The key is the first line of the command's output.
    #[arg(long)]
    first_line: bool,

    /// How often the command runs: a time, or off. The default is 15m. This is not an expiry.
    #[arg(long, value_name = "TIME")]
    interval: Option<Interval>,

    /// The command prints a token that expires after this time; off removes that. A JWT states its
    /// own expiry.
    #[arg(long, value_name = "TIME")]
    lifetime: Option<Interval>,
}

impl KeyCommandArgs {
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Whether [`refresh`](Self::refresh) runs the command.
    pub(super) fn is_tried(&self) -> bool {
        self.from_command.is_some()
    }

    /// The setting for the server of the key, if the command's tool has one and the provider's
    /// `settings` do not name it.
    pub(super) async fn server_setting(
        &self,
        kind: &str,
        settings: &BTreeMap<String, String>,
        is_new: bool,
        client: &ClientContext,
    ) -> Result<Option<(String, String)>> {
        let words = self.from_command.as_deref().and_then(shlex::split);
        let Some(words) = words.filter(|words| own_server::is_gh_token(words)) else {
            return Ok(None);
        };
        // A type needs no profile for a key from a command.
        let Some(profile) = calls::find_profile(kind, client).await? else {
            return Ok(None);
        };

        match own_server::of_gh(&LocalHost, &profile, &words, &self.variables()?) {
            Some(server) => setting_for(server, &profile, settings, is_new),
            None => Ok(None),
        }
    }

    /// The refresh of the credential `key`. It keeps those options of `stored` that are not given.
    pub(super) async fn refresh(
        &self,
        key: String,
        stored: Option<&v1::RefreshStatus>,
        client: &ClientContext,
    ) -> Result<v1::ConfigureRefreshRequest> {
        let stored = stored.filter(|stored| stored.public_material.contains_key(FORMAT));
        let mut material = stored
            .map(|stored| stored.public_material.clone())
            .unwrap_or_default();

        let format = match material.get(FORMAT) {
            _ if self.first_line => PlainFormat::FirstLine,
            Some(format) if self.from_command.is_none() && self.command.is_none() => {
                format.parse()?
            }
            Some(_) | None => PlainFormat::Plain,
        };
        material.insert(FORMAT.to_owned(), format.to_string());
        if let Some(interval) = self.interval {
            material.insert(INTERVAL.to_owned(), interval.to_string());
        }

        if let Some(text) = &self.from_command {
            material.insert(
                COMMAND.to_owned(),
                self.try_and_save(text, format, client).await?,
            );
        } else if let Some(name) = &self.command {
            material.insert(COMMAND.to_owned(), name.clone());
        } else if stored.is_none() {
            return Err(usage(
                "--interval, --lifetime and --first-line need --from-command or --command",
            ));
        }

        Ok(v1::ConfigureRefreshRequest {
            credential_key: key,
            strategy: Strategy::Exec.to_string(),
            material,
            max_lifetime_ms: match self.lifetime {
                Some(Interval::Every(time)) => Some(time.as_millis()),
                Some(Interval::Off) => None,
                None => stored.and_then(|stored| stored.max_lifetime_ms),
            },
            ..Default::default()
        })
    }

    /// Returns the name under which the personal replica knows the command.
    async fn try_and_save(
        &self,
        text: &str,
        format: PlainFormat,
        client: &ClientContext,
    ) -> Result<String> {
        let replica = client.gateways.personal_replica().ok_or_else(|| {
            advised(
                "only the personal replica of `evermint up` takes a command from this machine",
                "have an admin list it in exec.commands on each replica, and use --command NAME",
            )
        })?;

        let line = self.command_line(text)?;
        if let Some(path) = saved_command::named_paths(&line)
            .iter()
            .find(|path| is_in_current_project(path))
        {
            return Err(advised(
                format!(
                    "the command uses {}, which a program that is isolated in this directory could change",
                    path.display()
                ),
                "move it out of the project, for example to ~/.local/bin; if this is no project, repeat the command in your home directory",
            ));
        }

        let program = line.command[0].rsplit('/').next().unwrap_or_default();
        Box::pin(try_command(program, &line, Some(format), TIMEOUT))
            .await
            .map_err(|failure| advised(failure.cause, failure.remedy))?;

        let prefix = format!(
            "{KEY_PREFIX}{}",
            program.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
        );
        let name = saved_command::save(&prefix, &line, &replica, &client.workspace)?;
        note(&format!(
            "{program} has printed a key; the command is saved in {}/{name}.json",
            replica.commands_dir().display()
        ));
        Ok(name)
    }

    fn command_line(&self, text: &str) -> Result<CommandLine> {
        let mut line = CommandLine {
            command: split(text)?,
            env: self.variables()?,
            inherit_env: INHERITED
                .into_iter()
                .chain(DESKTOP)
                .map(str::to_owned)
                .collect(),
            ..CommandLine::default()
        };
        let path = line.env.remove("PATH").unwrap_or_default();
        line.limit_path(&path);
        Ok(line)
    }

    fn variables(&self) -> Result<BTreeMap<String, String>> {
        let mut variables = BTreeMap::new();
        for tool in [CloudTool::Aws, CloudTool::Az, CloudTool::Gcloud] {
            // The settings of another cloud's tool could name files of the project for no reason.
            let is_used = self
                .from_command
                .iter()
                .flat_map(|text| text.split(|c: char| !c.is_alphanumeric()))
                .any(|word| word == tool.program());
            variables.extend(recorded_variables(is_used.then_some(tool)));
        }
        // Only a saved login must not fall back to the machine's role. A secret may be read with it.
        if env::var_os(NO_INSTANCE_ROLE).is_none() {
            variables.remove(NO_INSTANCE_ROLE);
        }
        for name in MANAGER_SETTINGS {
            if let Ok(value) = env::var(name) {
                variables.insert((*name).to_owned(), with_absolute_path(name, value));
            }
        }

        for given in &self.command_env {
            let (name, value) = match given.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None => (
                    given.as_str(),
                    env::var(given)
                        .map_err(|_| usage("--command-env names a variable that is not set"))?,
                ),
            };
            variables.insert(name.to_owned(), value);
        }
        Ok(variables)
    }
}

/// Makes the value of a manager's setting absolute if it is a path, because the command runs in `/`.
fn with_absolute_path(name: &str, value: String) -> String {
    let endings = ["CERT", "_DIR", "_FILE", "HOME", "_KEY", "PATH"];
    let is_path = endings.iter().any(|ending| name.ends_with(ending));
    let path = Path::new(&value);
    match path.canonicalize() {
        Ok(absolute) if is_path && path.is_relative() => absolute.display().to_string(),
        _ => value,
    }
}

/// Splits a command into words as a shell would, and makes the path of its program absolute.
fn split(text: &str) -> Result<Vec<String>> {
    let mut words = shlex::split(text)
        .filter(|words| !words.is_empty())
        .ok_or_else(|| usage("--from-command is empty, or has an unclosed quote"))?;
    if words[0].contains('=')
        || words
            .iter()
            .any(|word| ["|", "||", "&&", ";", "<", ">"].contains(&word.as_str()))
    {
        return Err(usage(
            "no shell runs --from-command; for a pipe or a variable, write \"sh -c '…'\"",
        ));
    }

    for word in &mut words {
        if let Some((rest, home)) = word.strip_prefix("~/").zip(env::home_dir()) {
            *word = home.join(rest).display().to_string();
        }
    }

    let program = if words[0].contains('/') {
        std::path::absolute(Path::new(&words[0]))?
    } else {
        // The text is not repeated, because it may be the key itself.
        find_program(&words[0])
            .ok_or_else(|| anyhow!("the program of --from-command is not in the PATH"))?
    };
    words[0] = program.display().to_string();
    Ok(words)
}

/// The variable of the API key that a type expects, apart from the `given` ones.
pub(super) fn usual_key(profile: &Profile, given: &[&String]) -> Result<String> {
    let open = profile.credentials.iter().filter(|credential| {
        credential.auth != Auth::Unspecified
            && !credential
                .env_vars
                .iter()
                .any(|name| given.iter().any(|given| *given == name.as_str()))
    });
    // Some types, such as `openai`, have one variable for both a key and a minted token.
    let has_plain_key = open.clone().any(|credential| credential.refresh.is_empty());
    let mut keys = open.filter(|credential| credential.refresh.is_empty() || !has_plain_key);
    match keys.next().and_then(|first| first.env_vars.first()) {
        Some(key) if !keys.any(|other| other.required) => Ok(key.to_string()),
        _ => Err(usage(
            "add --credential-key with the variable in which programs expect the key",
        )),
    }
}

//! Finds a cloud's tool, and records the environment that it needs when the replica runs it later.

use std::collections::BTreeMap;
use std::env;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Result;
use evermint_core::mint::{Failure, FailureClass};
use evermint_minter::{CloudTool, CommandLine, TriedCommand, try_command};
use evermint_process::exit::advised;

/// How long a tool may take. Its first start after an installation is slow.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The variables that say where a tool has its files and which certificates it trusts.
#[rustfmt::skip]
const RECORDED: [&str; 11] = [
    "CURL_CA_BUNDLE", "HOME", "LANG", "LC_ALL", "REQUESTS_CA_BUNDLE", "SSL_CERT_DIR", "SSL_CERT_FILE", "USER",
    "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME",
];

/// The variables that change when a laptop moves or its user logs in again. The replica passes on
/// its own values.
#[rustfmt::skip]
pub(crate) const INHERITED: [&str; 10] = [
    "ALL_PROXY", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "all_proxy", "http_proxy", "https_proxy", "no_proxy",
    "DBUS_SESSION_BUS_ADDRESS", "XDG_RUNTIME_DIR",
];

/// A variable of a tool is not recorded if its name has one of these parts, because it may hold a
/// secret.
#[rustfmt::skip]
const SECRET_PARTS: [&str; 7] = ["ACCESS_TOKEN", "AUTHORIZATION", "BEARER", "KEY", "PASSWORD", "SECRET", "SESSION_TOKEN"];

/// The command that runs `tool` with these arguments. It has no `PATH` yet.
pub(super) fn command_line(tool: CloudTool, arguments: &[&str]) -> Result<CommandLine> {
    let name = tool.program();
    let program = find_program(tool.program()).ok_or_else(|| {
        advised(
            format!("{name} is not in the PATH"),
            format!("install {name} and log in with it, or give the values with --credential"),
        )
    })?;

    let mut command = vec![program.display().to_string()];
    command.extend(arguments.iter().map(|word| (*word).to_owned()));
    Ok(CommandLine {
        command,
        env: recorded_variables(Some(tool)),
        inherit_env: INHERITED.map(str::to_owned).to_vec(),
        ..CommandLine::default()
    })
}

/// Gets a token from `line`, and gives it only those directories of the shell's `PATH` without
/// which it fails, such as that of a `credential_process`.
pub(super) async fn try_with_shortest_path(
    tool: CloudTool,
    line: &mut CommandLine,
) -> Result<TriedCommand, Failure> {
    let began = Instant::now();
    match try_with(tool, line, &[]).await {
        Err(failure)
            if failure.class != FailureClass::GrantRefused && began.elapsed() < TIMEOUT => {}
        result => return result,
    }

    let mut needed = shell_path();
    let mut tried = try_with(tool, line, &needed).await?;
    for directory in shell_path() {
        let others = Vec::from_iter(needed.iter().filter(|other| **other != directory).cloned());
        if others != needed
            && let Ok(result) = try_with(tool, line, &others).await
        {
            needed = others;
            tried = result;
        }
    }
    line.limit_path(&needed.join(":"));
    Ok(tried)
}

async fn try_with(
    tool: CloudTool,
    line: &mut CommandLine,
    directories: &[String],
) -> Result<TriedCommand, Failure> {
    line.limit_path(&directories.join(":"));
    Box::pin(try_command(tool.program(), line, None, TIMEOUT)).await
}

/// The first line that `tool` prints; `None` if there is none, or if the tool fails. `path`
/// replaces the shell's `PATH`.
pub(super) async fn first_line(
    tool: CloudTool,
    arguments: &[&str],
    path: Option<&str>,
) -> Option<String> {
    let mut command = tokio::process::Command::new(find_program(tool.program())?);
    command
        .args(arguments)
        .envs(recorded_variables(Some(tool)))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if let Some(path) = path {
        command.env("PATH", path);
    }

    let output = tokio::time::timeout(TIMEOUT, command.output()).await;
    let output = output.ok()?.ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.trim().lines().next().map(str::to_owned)
}

fn shell_path() -> Vec<String> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .filter(|directory| directory.is_absolute() && directory.is_dir())
        .map(|directory| directory.display().to_string())
        .collect()
}

pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let mut candidates = shell_path()
        .into_iter()
        .map(|directory| Path::new(&directory).join(name));
    candidates.find(|file| is_executable(file))
}

fn is_executable(file: &Path) -> bool {
    let metadata = file.metadata();
    metadata.is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

pub(crate) const NO_INSTANCE_ROLE: &str = "AWS_EC2_METADATA_DISABLED";

pub(crate) fn recorded_variables(tool: Option<CloudTool>) -> BTreeMap<String, String> {
    let (prefixes, fixed): (&[&str], &[(&str, &str)]) = match tool {
        None => (&[], &[]),
        Some(CloudTool::Gcloud) => (
            &["CLOUDSDK_", "GCE_", "GOOGLE_APPLICATION_CREDENTIALS"],
            &[("CLOUDSDK_CORE_DISABLE_PROMPTS", "true")],
        ),
        Some(CloudTool::Az) => (&["AZURE_"], &[]),
        // Without a login, `aws` would print the credentials of the machine that it runs on.
        Some(CloudTool::Aws) => (&["AWS_"], &[(NO_INSTANCE_ROLE, "true")]),
    };

    let is_setting = |name: &str| {
        prefixes.iter().any(|prefix| name.starts_with(prefix))
            && !SECRET_PARTS.iter().any(|part| name.contains(part))
            && !name.ends_with("_TOKEN")
            && !name.ends_with("_JSON")
    };
    let mut variables: BTreeMap<_, _> = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| RECORDED.contains(&name.as_str()) || is_setting(name))
        .collect();

    // The replica has another working directory.
    for (name, value) in &mut variables {
        let is_path = ["_BUNDLE", "_CONFIG", "_CREDENTIALS", "_DIR", "_FILE"]
            .iter()
            .any(|end| name.ends_with(end));
        if is_path
            && Path::new(value).exists()
            && let Ok(absolute) = std::path::absolute(&value)
        {
            *value = absolute.display().to_string();
        }
    }

    for (name, value) in fixed {
        variables.insert((*name).to_owned(), (*value).to_owned());
    }
    variables
}

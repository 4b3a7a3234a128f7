//! Finds a cloud's tool, and records the environment that it needs when the replica runs it later.

use std::collections::BTreeMap;
use std::env;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use evermint_minter::{CloudTool, CommandLine};
use evermint_process::exit::advised;

/// The variables that say where a tool has its files and which certificates it trusts.
#[rustfmt::skip]
const RECORDED: [&str; 11] = [
    "CURL_CA_BUNDLE", "HOME", "LANG", "LC_ALL", "REQUESTS_CA_BUNDLE", "SSL_CERT_DIR", "SSL_CERT_FILE", "USER",
    "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME",
];

/// The variables that change when a laptop moves or its user logs in again. The replica passes on its own values.
#[rustfmt::skip]
const INHERITED: [&str; 10] = [
    "ALL_PROXY", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "all_proxy", "http_proxy", "https_proxy", "no_proxy",
    "DBUS_SESSION_BUS_ADDRESS", "XDG_RUNTIME_DIR",
];

/// A variable of a tool is not recorded if its name has one of these parts, because it may hold a secret.
#[rustfmt::skip]
const SECRET_PARTS: [&str; 7] = ["ACCESS_TOKEN", "AUTHORIZATION", "BEARER", "KEY", "PASSWORD", "SECRET", "SESSION_TOKEN"];

/// The command that runs `tool` with these arguments.
pub(super) fn command_line(tool: CloudTool, arguments: &[&str]) -> Result<CommandLine> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories: Vec<_> = env::split_paths(&path)
        .filter(|directory| directory.is_absolute())
        .collect();

    let name = tool.program();
    let mut candidates = directories.iter().map(|directory| directory.join(name));
    let program = candidates.find(|file| is_executable(file)).ok_or_else(|| {
        advised(
            format!("{name} is not in the PATH"),
            format!("install {name} and log in with it, or give the values with --credential"),
        )
    })?;

    let mut variables = recorded_variables(tool);
    let path = env::join_paths(directories.iter().filter(|directory| {
        program.parent() == Some(directory) || !belongs_to_project(directory)
    }))?;
    variables.insert("PATH".to_owned(), path.to_string_lossy().into_owned());

    let mut command = vec![program.display().to_string()];
    command.extend(arguments.iter().map(|word| (*word).to_owned()));
    Ok(CommandLine {
        command,
        env: variables,
        inherit_env: INHERITED.map(str::to_owned).to_vec(),
        ..CommandLine::default()
    })
}

fn is_executable(file: &Path) -> bool {
    let metadata = file.metadata();
    metadata.is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// Whether a directory of the `PATH` is part of a project. An isolated program can change its project, so the replica must
/// not run an interpreter from there.
fn belongs_to_project(directory: &Path) -> bool {
    let environment = env::var_os("VIRTUAL_ENV").filter(|root| !root.is_empty());
    directory.ends_with("node_modules/.bin")
        || environment.is_some_and(|root| directory.starts_with(PathBuf::from(root)))
}

fn recorded_variables(tool: CloudTool) -> BTreeMap<String, String> {
    let (prefixes, fixed): (&[&str], &[(&str, &str)]) = match tool {
        CloudTool::Gcloud => (
            &["CLOUDSDK_", "GCE_", "GOOGLE_APPLICATION_CREDENTIALS"],
            &[("CLOUDSDK_CORE_DISABLE_PROMPTS", "true")],
        ),
        CloudTool::Az => (&["AZURE_"], &[]),
        // Without a login, `aws` would print the credentials of the machine that it runs on.
        CloudTool::Aws => (&["AWS_"], &[("AWS_EC2_METADATA_DISABLED", "true")]),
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

//! Builds each host's settings file from the settings that the operator gives for all hosts.

use anyhow::Result;
use evermint_process::exit::usage;
use evermint_server::settings::{Settings, file};
use toml::{Table, Value, toml};

use super::host::Host;
use super::unit::Needs;

/// Settings that differ between hosts, that the install script and the unit rely on, or with which
/// a replica could create a cluster or join one without a token.
#[rustfmt::skip]
const RESERVED: [&str; 13] = [
    "data_dir", "peers", "bootstrap_expect", "join_token_file", "admin_token_file", "kek_file", "kek_command",
    "api_advertise", "api_tls_cert", "api_tls_key", "peer_advertise", "peer_tls_ca", "leave",
];

/// The settings that all hosts share.
pub(super) struct SharedSettings {
    /// By their flat names.
    table: Table,
    pub(super) resolved: Settings,
    pub(super) needs: Needs,
    hosts: Vec<Host>,
}

impl SharedSettings {
    /// Checks the operator's settings in `text`, and adds the defaults for these `hosts`.
    pub(super) fn parse(text: &str, hosts: &[Host]) -> Result<Self> {
        let given = Table::try_from(Settings::from_toml(text)?)?;
        let defaults = Table::try_from(Settings::default())?;
        if let Some(name) = RESERVED
            .iter()
            .find(|n| given.get(**n) != defaults.get(**n))
        {
            return Err(usage(format!("{name} cannot be given for prepared hosts")));
        }

        let mut table = toml! {
            api_listen = "0.0.0.0:7443"
            peer_listen = "0.0.0.0:7444"
            backup_directory = "/var/backups/evermint"
        };
        table.extend(file::flat(text)?);

        let resolved = Settings::from_toml(&file::text(&table)?)?;
        for (name, address) in [("api", resolved.api_listen), ("peer", resolved.peer_listen)] {
            if !address.ip().is_unspecified() || address.port() == 0 {
                return Err(usage(format!(
                    "{name}.listen is {address}, which does not fit every host; write 0.0.0.0:PORT or [::]:PORT"
                )));
            }
        }

        let shared = Self {
            needs: Needs::find(&table, &resolved)?,
            table,
            resolved,
            hosts: hosts.to_vec(),
        };
        for host in hosts {
            Settings::from_toml(&shared.file_for(host, Table::new())?)?.check()?;
        }
        Ok(shared)
    }

    /// The address of a host's API, as `HOST:PORT`.
    pub(super) fn api_address(&self, host: &Host) -> String {
        host.with_port(self.resolved.api_listen.port())
    }

    pub(super) fn url(&self, host: &Host) -> String {
        format!("https://{}", self.api_address(host))
    }

    /// The text of a host's `evermint.toml`. `of_files` names the optional files in its folder.
    pub(super) fn file_for(&self, host: &Host, of_files: Table) -> Result<String> {
        let peer_port = self.resolved.peer_listen.port();
        let peers = Vec::from_iter(self.hosts.iter().map(|h| h.with_port(peer_port)));
        let mut table = self.table.clone();
        table.extend(of_files);
        table.extend(toml! {
            data_dir = "/var/lib/evermint/data"
            peers = peers
            join_token_file = "/etc/evermint/join-token"
            admin_token_file = "/etc/evermint/admin-token"
            kek_file = "/etc/evermint/kek"
            api_advertise = (self.url(host))
            api_tls_cert = "/etc/evermint/api.crt"
            api_tls_key = "/etc/evermint/api.key"
            peer_advertise = (host.with_port(peer_port))
        });
        file::text(&table)
    }
}

/// Applies one `--set NAME=VALUE` to `text`. Strings need no quotes, and lists no brackets.
pub(super) fn assign(text: &str, assignment: &str) -> Result<String> {
    let (name, value) = assignment
        .split_once('=')
        .ok_or_else(|| usage("--set needs NAME=VALUE"))?;
    let name = name.replace(['.', '-'], "_");
    let default = Table::try_from(Settings::default())?.remove(&name);
    let value = match (default, value.parse()) {
        _ if value.is_empty() => None,
        (Some(Value::Array(_)), Ok(list @ Value::Array(_))) => Some(list),
        (Some(Value::Array(_)), _) => Some(Vec::from_iter(value.split(',')).into()),
        (Some(Value::String(_)) | None, Ok(quoted @ Value::String(_))) => Some(quoted),
        (Some(Value::String(_)) | None, _) | (_, Err(_)) => Some(value.into()),
        (_, Ok(value)) => Some(value),
    };
    if !evermint_server::settings::NAMES.contains(&name.as_str()) {
        return Err(usage(format!(
            "unknown setting: {name}; `evermint serve --help` lists all"
        )));
    }
    file::edited(text, [(name.as_str(), value.as_ref())])
}

/// Makes the listeners that `text` does not set accept IPv6 too.
pub(super) fn with_ipv6(text: &str) -> Result<String> {
    let given = file::flat(text)?;
    let listeners = toml! {
        api_listen = "[::]:7443"
        peer_listen = "[::]:7444"
    };
    let missing = listeners
        .iter()
        .filter(|(name, _)| !given.contains_key(*name));
    file::edited(
        text,
        missing.map(|(name, value)| (name.as_str(), Some(value))),
    )
}

//! Builds each host's settings file from the settings that the operator gives for all hosts.

use anyhow::Result;
use evermint_process::exit::usage;
use evermint_server::settings::Settings;
use toml::{Table, Value, toml};

use super::host::Host;

/// Settings that differ between hosts, that the install script and the unit rely on, or with which
/// a replica could create a cluster or join one without a token.
const RESERVED: [&str; 13] = [
    "data_dir",
    "peers",
    "bootstrap_expect",
    "join_token_file",
    "admin_token_file",
    "kek_file",
    "kek_command",
    "api_advertise",
    "api_tls_cert",
    "api_tls_key",
    "peer_advertise",
    "peer_tls_ca",
    "leave",
];

/// The settings that all hosts share.
pub(super) struct SharedSettings {
    table: Table,
    api_port: u16,
    peer_port: u16,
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
            return Err(usage(format!(
                "{name} cannot be given for prepared hosts; remove it from the file"
            )));
        }

        let is_ipv6 = hosts.iter().any(Host::is_ipv6);
        let any = if is_ipv6 { "[::]" } else { "0.0.0.0" };
        let mut table = toml! {
            api.listen = (format!("{any}:7443"))
            peer.listen = (format!("{any}:7444"))
            backup.directory = "/var/backups/evermint"
        };
        overlay(&mut table, text.parse()?);

        let settings = Settings::from_toml(&table.to_string())?;
        for (name, address) in [("api", settings.api_listen), ("peer", settings.peer_listen)] {
            if !address.ip().is_unspecified() || address.port() == 0 {
                return Err(usage(format!(
                    "{name}.listen is {address}, which does not fit every host; write 0.0.0.0:PORT or [::]:PORT"
                )));
            }
        }

        let shared = Self {
            table,
            api_port: settings.api_listen.port(),
            peer_port: settings.peer_listen.port(),
            hosts: hosts.to_vec(),
        };
        for host in hosts {
            Settings::from_toml(&shared.file_for(host))?.check()?;
        }
        Ok(shared)
    }

    /// The address of a host's API, as `HOST:PORT`.
    pub(super) fn api_address(&self, host: &Host) -> String {
        host.with_port(self.api_port)
    }

    pub(super) fn url(&self, host: &Host) -> String {
        format!("https://{}", self.api_address(host))
    }

    /// The text of a host's `evermint.toml`.
    pub(super) fn file_for(&self, host: &Host) -> String {
        let peers = Vec::from_iter(self.hosts.iter().map(|h| h.with_port(self.peer_port)));
        let own = toml! {
            data_dir = "/var/lib/evermint/data"
            peers = peers
            join_token_file = "/etc/evermint/join-token"
            admin_token_file = "/etc/evermint/admin-token"
            kek.file = "/etc/evermint/kek"
            api.advertise = (self.url(host))
            api.tls_cert = "/etc/evermint/api.crt"
            api.tls_key = "/etc/evermint/api.key"
            peer.advertise = (host.with_port(self.peer_port))
        };

        let mut table = self.table.clone();
        overlay(&mut table, own);
        table.to_string()
    }
}

/// Adds the values of `top` to `base`, section by section.
fn overlay(base: &mut Table, top: Table) {
    for (key, value) in top {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(values)) => section.extend(values),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

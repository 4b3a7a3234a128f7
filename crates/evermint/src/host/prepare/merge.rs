//! `evermint cluster merge-settings`: the install script's step that applies a folder's settings to
//! a host's file.
//!
//! A folder also has all earlier settings of its host. A value that is not among them was set on the
//! host, or from a newer copy of the cluster's directory, and is never replaced.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use evermint_process::exit::advised;
use evermint_process::input::read_file;
use evermint_process::stdio::note;
use evermint_server::settings::{Settings, file};
use toml::Table;

#[derive(clap::Args, Debug)]
pub struct MergeArgs {
    /// The host's file.
    installed: PathBuf,
    /// The folder's file.
    prepared: PathBuf,
    /// The files of the host's earlier folders.
    earlier: Vec<PathBuf>,
    /// Where to write the host's new file.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

impl MergeArgs {
    pub(crate) fn run(self) -> Result<()> {
        let read = |path: &PathBuf| file::flat(&read_file(path)?);
        let earlier = self.earlier.iter().map(read).collect::<Result<Vec<_>>>()?;
        let merged = merge(
            &read_file(&self.installed)?,
            &read(&self.prepared)?,
            &earlier,
        )?;
        Settings::from_toml(&merged)?.check()?;
        Ok(std::fs::write(&self.out, merged)?)
    }
}

fn merge(text: &str, prepared: &Table, earlier: &[Table]) -> Result<String> {
    let installed = file::flat(text)?;
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(installed.keys().chain(prepared.keys())) {
        let (own, wanted) = (installed.get(name), prepared.get(name));
        if own == wanted {
            continue;
        }

        if name == "peers" || earlier.iter().any(|table| table.get(name) == own) {
            note(&format!("changing {name}"));
            changes.push((name.as_str(), wanted));
        } else if wanted.is_none() || earlier.iter().all(|table| table.get(name) == wanted) {
            note(&format!("keeping this host's own {name}"));
        } else {
            return Err(advised(
                format!("{name} was changed both on this host and in the cluster's directory"),
                "give both the same value: in /etc/evermint/evermint.toml, or with `evermint cluster prepare --set NAME=VALUE`",
            ));
        }
    }
    file::edited(text, changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(host: &str, prepared: &str, earlier: &[&str]) -> Result<String> {
        let earlier = Vec::from_iter(earlier.iter().map(|text| file::flat(text).unwrap()));
        merge(host, &file::flat(prepared).unwrap(), &earlier)
    }

    #[test]
    fn a_change_keeps_the_hosts_own_settings_and_comments() {
        let host = "leave = true # retiring\n[limit]\nusers = 1\nconnections = 5\n";
        let earlier = ["limit.connections = 5\nlimit_users = 1", "limit.users = 2"];
        assert_eq!(
            merged(host, "limit.users = 3\nlog.format = 'json'", &earlier).unwrap(),
            "leave = true # retiring\n[limit]\nusers = 3\n\n[log]\nformat = \"json\"\n"
        );
    }

    #[test]
    fn an_outdated_directory_reverts_nothing() {
        let host = "limit.users = 2\napi.client_roles = ['cn:alice=admin']\n";
        assert_eq!(
            merged(host, "limit.users = 1", &["limit.users = 1"]).unwrap(),
            host
        );
        assert_eq!(merged(host, "", &[]).unwrap(), host);
        assert_eq!(merged(host, "", &["limit.users = 3"]).unwrap(), host);
    }

    #[test]
    fn a_setting_that_both_have_changed_is_refused() {
        let error = merged("limit.users = 2", "limit.users = 3", &[""]).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("limit_users was changed both"),
            "{error}"
        );
    }
}

//! Fits the systemd unit and the checks of the install script to the settings. The unit confines
//! the replica, so a setting has to be either allowed there, or refused.

use std::path::Path;

use anyhow::Result;
use evermint_core::suggestion::quoted;
use evermint_process::exit::usage;
use evermint_server::settings::export_target::ExportTarget;
use evermint_server::settings::{Settings, is_file, is_path};
use toml::{Table, Value};

const UNIT: &str = include_str!("../../../../../deploy/evermint.service");

/// What `ProtectHome` and `PrivateTmp` hide.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// What the settings need from a host.
#[derive(Default)]
pub(super) struct Needs {
    /// Lines for the unit's section `[Service]`.
    allowances: Vec<String>,
    /// Calls of the install script's functions.
    checks: Vec<String>,
}

impl Needs {
    /// `given` has the same settings as `settings`, without the defaults.
    pub(super) fn find(given: &Table, settings: &Settings) -> Result<Self> {
        let mut needs = Self::default();
        for (name, value) in given.iter().filter(|(name, _)| is_path(name)) {
            let values = value
                .as_array()
                .map_or(std::slice::from_ref(value), Vec::as_slice);
            for path in values.iter().filter_map(Value::as_str) {
                let path = visible(name, Path::new(path))?;
                if is_file(name) {
                    needs.checks.push(format!("needs_file {}", quoted(path)));
                }
            }
        }

        let backups = settings.backup_path();
        needs.allow_writing("backup_directory", &backups, &backups)?;
        match &settings.audit_export {
            Some(ExportTarget::File(file)) => {
                needs.allow_writing("audit_export", file.parent().unwrap_or(file), file)?
            }
            Some(ExportTarget::Unix(socket)) => drop(visible("audit_export", socket)?),
            Some(ExportTarget::Tcp(_)) | None => {}
        }

        if settings.backup_remote.is_some() {
            let program = settings.backup_rclone.to_string_lossy();
            needs
                .checks
                .push(format!("needs_program {}", quoted(&program)));
        }
        if settings.memory_lock {
            needs.allowances.push("LimitMEMLOCK=infinity".to_owned());
        }
        let listeners = [
            settings.api_listen,
            settings.peer_listen,
            settings.admin_listen,
        ];
        if listeners
            .iter()
            .chain(&settings.console_listen)
            .any(|at| (1..1_024).contains(&at.port()))
        {
            let lines = ["CapabilityBoundingSet", "AmbientCapabilities"];
            needs
                .allowances
                .extend(lines.map(|key| format!("{key}=CAP_NET_BIND_SERVICE")));
        }
        Ok(needs)
    }

    fn allow_writing(&mut self, name: &str, directory: &Path, target: &Path) -> Result<()> {
        let (directory, target) = (visible(name, directory)?, visible(name, target)?);
        if !UNIT
            .split_whitespace()
            .any(|word| word.ends_with(&format!("-{directory}")))
        {
            self.allowances
                .push(format!("ReadWritePaths=\"-{directory}\""));
        }
        self.checks.push(format!(
            "needs_directory {} {}",
            quoted(directory),
            quoted(target)
        ));
        Ok(())
    }

    pub(super) fn unit(&self) -> String {
        let lines = String::from_iter(self.allowances.iter().map(|line| format!("{line}\n")));
        UNIT.replace("\n[Install]", &format!("{lines}\n[Install]"))
    }

    pub(super) fn checks(&self) -> String {
        self.checks.join("\n    ")
    }
}

/// Refuses a path that the service cannot see, or that a unit cannot name.
fn visible<'a>(name: &str, path: &'a Path) -> Result<&'a str> {
    let is_special = |c: char| c.is_control() || "\"\\%".contains(c);
    let is_visible = path.is_absolute() && !HIDDEN.iter().any(|hidden| path.starts_with(hidden));
    path.to_str().filter(|text| is_visible && !text.contains(is_special)).ok_or_else(|| {
        usage(format!(
            "the service could not use {name}: write an absolute path outside of {}, without \", \\ and %",
            HIDDEN.join(", ")
        ))
    })
}

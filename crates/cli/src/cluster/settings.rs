//! `evermint cluster settings`: shows and changes the settings that all replicas share.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use evermint_process::duration::cluster_setting;
use evermint_process::exit::usage;
use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::common::queries;

#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show the settings of the cluster.
    Get,
    /// Change one or more settings atomically.
    Set(SettingsSetArgs),
}

#[derive(Args, Debug)]
pub struct SettingsSetArgs {
    /// Settings and their new values, such as ticket_margin=20s or audit_retention=50000.
    #[arg(required = true, value_name = "SETTING=VALUE")]
    changes: Vec<String>,
}

impl SettingsCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let settings = match self {
            Self::Get => queries::cluster(client).await?.settings,
            Self::Set(args) => {
                let changes = parse_changes(&args.changes)?;
                let request = v1::ChangeSettingsRequest { changes };
                client.gateways.write(request).await?.settings
            }
        };
        let settings = settings.context("the cluster has no settings yet")?;
        client.out.show(&settings)
    }
}

/// Parses `SETTING=VALUE` arguments into the names and numbers of the API.
fn parse_changes(given: &[String]) -> Result<BTreeMap<String, u64>> {
    let mut changes = BTreeMap::new();
    for change in given {
        let wrong = || usage(format!("{change:?} is not in the form SETTING=VALUE"));
        let (name, value) = change.split_once('=').ok_or_else(wrong)?;
        let (name, value) = cluster_setting(name, value)?;
        if changes.insert(name, value).is_some() {
            return Err(usage(format!("{change:?} is given twice")));
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_numbers_are_told_apart() {
        let given = ["ticket_margin=20s", "audit_retention=500"].map(str::to_owned);
        let changes = parse_changes(&given).unwrap();
        assert_eq!(changes["ticket_margin_ms"], 20_000);
        assert_eq!(changes["audit_retention"], 500);
        for wrong in ["ticket_margin", "ticket_margin=soon"] {
            assert!(parse_changes(&[wrong.to_owned()]).is_err(), "{wrong}");
        }
    }
}

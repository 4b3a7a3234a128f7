//! `evermint cluster voters`: fixes the set of Raft voters, or lets the cluster choose them.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::{Args, Subcommand};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::cluster::list;
use serde_json::json;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::prompt::confirm;

#[derive(Debug, Subcommand)]
pub enum VotersCommand {
    /// Make exactly these replicas the voters. A lost voter is then not replaced automatically.
    Set(VotersSetArgs),
    /// Let the cluster choose the voters again.
    Auto,
}

#[derive(Args, Debug)]
pub struct VotersSetArgs {
    /// Ids of the replicas.
    #[arg(required = true, value_name = "REPLICA")]
    replicas: Vec<u64>,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
}

impl VotersCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let voters = match self {
            Self::Auto => BTreeSet::new(),
            Self::Set(args) => {
                let voters: BTreeSet<u64> = args.replicas.into_iter().collect();
                note(&format!("warning: {}", fixed_voters_warning(voters.len())));
                if !args.yes {
                    confirm("Let exactly these replicas vote?")?;
                }
                voters
            }
        };

        // An empty list selects automatic choice.
        let request = v1::ChooseVotersRequest {
            replicas: voters.iter().copied().collect(),
        };
        client.gateways.write(request).await?;
        let text = if voters.is_empty() {
            "the cluster chooses the voters".to_owned()
        } else {
            format!("voters: {}", list(&voters))
        };
        let result = json!({ "voters": voters });
        client.out.show_as(&result, |page| page.line(text))
    }
}

/// The consequences of a fixed number of voters.
fn fixed_voters_warning(voters: usize) -> String {
    let tolerated = (voters - 1) / 2;
    let failures = match (voters, tolerated) {
        (1, _) => {
            "if the only voter fails, writes and mints stop, and if its disk is lost, the newest \
                   writes are lost"
                .to_owned()
        }
        (_, 0) => "if one voter fails, writes and mints stop".to_owned(),
        (_, n) => format!("if more than {n} of {voters} voters fail, writes and mints stop"),
    };
    let even = match voters % 2 {
        0 => format!("; {} voters tolerate as many failures", voters - 1),
        _ => String::new(),
    };
    format!(
        "{failures}{even}; no standby replaces a lost voter until you run {}",
        hint!("cluster voters auto")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_failures_that_stop_the_cluster() {
        for (voters, expected) in [
            (1, "if the only voter fails"),
            (2, "if one voter fails"),
            (2, "; 1 voters tolerate as many failures"),
            (3, "if more than 1 of 3 voters fail"),
            (4, "if more than 1 of 4 voters fail"),
            (4, "; 3 voters tolerate as many failures"),
            (5, "if more than 2 of 5 voters fail"),
        ] {
            let warning = fixed_voters_warning(voters);
            assert!(warning.contains(expected), "{voters}: {warning}");
            assert!(warning.contains("cluster voters auto"), "{warning}");
        }
    }
}

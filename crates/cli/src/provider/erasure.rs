//! `--wait-erased`: waits until no replica's log contains the deleted secrets. The deletion itself
//! is immediate.

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_report::page::span;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::view::{Deletion, Deletions};
use crate::common::{queries, wait_until_none};

/// Options of delete commands.
#[derive(Args, Debug)]
pub struct ErasureArgs {
    /// Erase the encrypted copies of the deleted secrets from every replica's disk now, and wait up
    /// to TIME (default 30s).
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "30s")]
    wait_erased: Option<Time>,
}

impl ErasureArgs {
    /// Waits, if requested, until the deleted data is purged everywhere.
    pub async fn wait(&self, done: &Deletions, client: &ClientContext) -> Result<()> {
        let Some(bound) = self.wait_erased else {
            return Ok(());
        };
        let deleted = done.deletions.iter().filter(|d| d.deleted);

        // A revocation keeps its secrets until it has finished, so the log has to be erased up to
        // that position.
        let revocations_end = |d: &Deletion| d.revocations.iter().map(|r| r.ended_position).max();
        let newest = deleted
            .map(|d| d.position.max(revocations_end(d).unwrap_or(0)))
            .max();

        // An object that is missing may have been deleted by an earlier run, whose wait has failed.
        let newest = match newest {
            None => queries::cluster(client).await?.deleted_position,
            known => known,
        };
        let Some(position @ 1..) = newest else {
            return Ok(());
        };

        let timeout_error = |replicas| {
            advised(
                format!("not erased yet from the log of {replicas}"),
                format!(
                    "the deletion is committed; a replica that is down purges its log when it \
                     returns ({}), or is removed ({})",
                    hint!("cluster status"),
                    hint!("cluster remove REPLICA")
                ),
            )
        };
        wait_until_none(
            bound,
            async || replicas_not_erased(position, client).await,
            timeout_error,
        )
        .await?;
        note("erased from the logs of all replicas");

        let retention_ms = queries::cluster(client).await?.backup_retention_ms;
        if retention_ms > 0 {
            note(&format!(
                "earlier backups keep the secrets: on the replicas for up to {}, and elsewhere \
                 until you delete them",
                span(retention_ms)
            ));
        }
        Ok(())
    }
}

/// Returns the replicas whose logs may contain entries up to `position`.
async fn replicas_not_erased(position: u64, client: &ClientContext) -> Result<Option<String>> {
    let request = evermint_proto::v1::GetClusterStatusRequest {
        erase_up_to: position,
        ..Default::default()
    };
    let replicas = client.gateways.read(request).await?.replicas.into_iter();
    let remaining = replicas.filter(|r| r.erased_position.is_none_or(|erased| erased < position));
    let remaining: Vec<String> = remaining.map(|r| format!("replica {}", r.id)).collect();
    Ok((!remaining.is_empty()).then(|| remaining.join(", ")))
}

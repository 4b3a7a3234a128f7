//! Collects the reads of OAuth clients for the audit trail, so that no read waits for a write.
//!
//! The first read of a token by a client from an address is written within seconds. Later ones are
//! counted, and written as one record after [`RECORD_INTERVAL`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use evermint_core::audit::{ClientReads, Origin, READS_MAX};
use evermint_core::command::{Command, RecordClientReads};
use evermint_core::id::{ClientId, CredentialId};
use evermint_core::provider::Provider;
use evermint_core::time::UnixMs;
use evermint_runtime::lock;

use crate::auth::caller::Permit;
use crate::operations::Operations;

/// How often due records are written.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);

/// Shortest time between two records of one group.
const RECORD_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum number of groups. Beyond it, reads from new addresses are counted without their address.
const GROUPS_MAX: usize = 65_536;

/// Reads are counted together if client, credential and network are the same.
type GroupKey = (ClientId, CredentialId, Option<IpAddr>);

/// The reads that are not written yet.
#[derive(Default)]
pub(crate) struct ReadGroups(Mutex<HashMap<GroupKey, Group>>);

struct Group {
    by: Origin,
    reads: ClientReads,
    /// When it is written next, by the cluster clock.
    due: UnixMs,
}

impl ReadGroups {
    /// Counts a read.
    pub(crate) fn count(&self, mut key: GroupKey, permit: &Permit, provider: &Provider) {
        let mut groups = lock(&self.0);
        if groups.len() >= GROUPS_MAX && !groups.contains_key(&key) {
            key.2 = None;
        }
        let group = groups
            .entry(key)
            .or_insert_with_key(|(_, credential, from)| {
                let mut by = permit.origin();
                if from.is_none() {
                    by.from.clear();
                }
                let reads = ClientReads {
                    workspace: provider.workspace.clone(),
                    provider: provider.name.clone(),
                    key: credential.key.base(),
                    count: 0,
                    user: provider.user().cloned(),
                    provider_id: Some(provider.audited_id()),
                };
                Group {
                    by,
                    reads,
                    due: UnixMs(0),
                }
            });
        group.reads.count += 1;
    }

    /// Returns the groups that are due at `due_by`. Forgets the due ones that have had no reads since
    /// their last record.
    fn due(&self, due_by: UnixMs) -> Vec<GroupKey> {
        let mut groups = lock(&self.0);
        groups.retain(|_, group| group.due > due_by || group.reads.count > 0);
        let due = groups.iter().filter(|(_, group)| group.due <= due_by);
        due.map(|(key, _)| key.clone()).collect()
    }

    /// The reads of these groups so far.
    fn reads(&self, keys: &[GroupKey]) -> (Vec<GroupKey>, Vec<(Origin, ClientReads)>) {
        let groups = lock(&self.0);
        keys.iter()
            .filter_map(|key| groups.get_key_value(key))
            .map(|(key, group)| (key.clone(), (group.by.clone(), group.reads.clone())))
            .unzip()
    }

    /// Subtracts the reads that were recorded. Those that arrived during the write stay for the
    /// next record.
    fn written(&self, counts: impl Iterator<Item = (GroupKey, u64)>, now: UnixMs) {
        let mut groups = lock(&self.0);
        for (key, count) in counts {
            if let Some(group) = groups.get_mut(&key) {
                group.reads.count = group.reads.count.saturating_sub(count);
                group.due = now + RECORD_INTERVAL;
            }
        }
    }
}

impl Operations {
    /// Writes the reads of clients to the audit trail when they are due. Never returns.
    pub(crate) async fn record_client_reads(&self) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            self.write_client_reads(self.replica.now()).await;
        }
    }

    /// Writes all reads that are counted, before the replica stops.
    pub(crate) async fn flush_client_reads(&self) {
        // Lost counts do not keep a replica from stopping.
        let _ =
            tokio::time::timeout(FLUSH_INTERVAL, self.write_client_reads(UnixMs(u64::MAX))).await;
    }

    async fn write_client_reads(&self, due_by: UnixMs) {
        for batch in self.client_reads.due(due_by).chunks(READS_MAX) {
            let (keys, reads) = self.client_reads.reads(batch);

            let counts: Vec<_> = reads.iter().map(|(_, reads)| reads.count).collect();
            let command = Command::RecordClientReads(RecordClientReads { reads });
            if let Err(error) = self.ports.proposer.propose(command).await {
                tracing::debug!(%error, "cannot record the reads of clients yet");
                return;
            }
            self.client_reads
                .written(keys.into_iter().zip(counts), self.replica.now());
        }
    }
}

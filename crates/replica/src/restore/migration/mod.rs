//! Creates a new cluster from the data directories of release 0.1.0, which stored everything in
//! postcard.
//!
//! postcard has no names of fields, so [`records`] and [`commands`] repeat the types of that
//! release and never change. They are read as postcard and written as MessagePack of feature level
//! 1, which every later version reads. So a change of the current types needs no change here.

mod commands;
mod directory;
mod records;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use directory::OldDirectory;
use evermint_core::apply::{Restarted, apply};
use evermint_core::command::{Command, ExpireTicket, Proposal};
use evermint_core::credential::Verdict;
use evermint_core::encoding::{decode, encode};
use evermint_core::id::{Position, ReplicaId, SessionId};
use evermint_core::port::Clock as _;
use evermint_core::state::State;
use evermint_core::time::UnixMs;
use evermint_core::variable::is_forbidden;
use evermint_protocol::journal::{JournalEntry, Progress};
use evermint_protocol::owner::Identity;
use evermint_protocol::recovery::recover;
use records::Key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::config::Config;
use crate::error::Error;
use crate::raft::own_proposal;
use crate::restore::new_cluster;
use crate::storage::durable::Damage;
use crate::time::clock::SystemClock;

/// The result of [`migrate`].
#[derive(Clone, Debug)]
pub struct Migrated {
    /// The new cluster.
    pub restarted: Restarted,
    /// Number of log entries that the old replica had not applied.
    pub replayed: usize,
    /// What an operator has to know, one line each.
    pub warnings: Vec<String>,
}

/// Creates the data directory `config.data_dir` of a new cluster with one replica from data
/// directories of one stopped cluster of release 0.1.0. They do not change.
///
/// With the directories of all replicas, the newest state and every journal are known, and all
/// refreshes continue. Otherwise, single-use refresh tokens wait for an operator, as after
/// [`Survivor::recover`](crate::Survivor::recover).
///
/// # Errors
/// [`Error::InUse`] if one of the replicas runs, [`Error::Config`] for directories that do not
/// belong together or a wrong key, and errors of the disk.
pub async fn migrate(config: &Config, directories: &[PathBuf]) -> Result<Migrated, Error> {
    let mut old = Vec::new();
    for path in directories {
        old.push(OldDirectory::read(path, &config.data_dir).await?);
    }
    let newest = newest(&old)?;
    let mut migration = Migration::default();
    migration.load(newest)?;
    let replayed = migration.replay(newest)?;
    config.keyring.follow(&migration.state)?;
    migration.settle_mints(&old)?;

    let Migration {
        state,
        mut warnings,
        ..
    } = migration;
    let given = |id: &&ReplicaId| old.iter().any(|dir| dir.member.replica == **id);
    let missing = state.replicas.keys().filter(|id| !given(id));
    let missing: Vec<_> = missing.map(|id| format!("replica {id}")).collect();
    if !missing.is_empty() {
        warnings.insert(format!(
            "newer writes and refresh tokens may be in the data directory of {}: if it still exists, \
             run the command again with the directories of all replicas and another --data-dir",
            missing.join(" or ")
        ));
    }

    // Starting a new cluster stops all single-use refresh tokens, in case they were spent. With all
    // directories given, the state is known to be current, so undo that.
    let credentials = state.credentials.clone();
    let keep_refreshing = |state: &mut State, restarted: &mut Restarted| {
        if missing.is_empty() {
            for (id, credential) in credentials {
                state.set_credential(&id, Some(credential));
            }
            restarted.stopped.clear();
        } else {
            evermint_core::apply::suspend_access(state, restarted);
        }
    };

    // The replica gets a new id: its empty journal says nothing about the tickets of the old ones.
    let restarted = new_cluster::begin(config, state, None, keep_refreshing).await?;
    Ok(Migrated {
        restarted,
        replayed,
        warnings: warnings.into_iter().collect(),
    })
}

/// The directory whose log would win an election: it has every entry that any of the others knows
/// to be committed.
fn newest(old: &[OldDirectory]) -> Result<&OldDirectory, Error> {
    let newest = old.iter().max_by_key(|dir| dir.last);
    let newest = newest.ok_or_else(|| Error::Config("no data directory is given".to_owned()))?;
    let mut replicas = BTreeSet::new();
    for dir in old {
        let problem = if dir.member.cluster != newest.member.cluster {
            format!("belongs to another cluster than {}", newest.path.display())
        } else if !replicas.insert(dir.member.replica) {
            format!("is a second directory of replica {}", dir.member.replica)
        } else {
            continue;
        };
        return Err(Error::Config(format!("{} {problem}", dir.path.display())));
    }
    Ok(newest)
}

#[derive(Default)]
struct Migration {
    state: State,
    /// The requests that the old state had answered. A repeated proposal changes nothing.
    answered: BTreeSet<u128>,
    warnings: BTreeSet<String>,
}

impl Migration {
    /// Converts the records of the state.
    fn load(&mut self, dir: &OldDirectory) -> Result<(), Error> {
        for (key, bytes) in &dir.records {
            let key: Key = parse(key, "the key of a record")?;
            let name = format!("record {key:?}");
            let Some(value) = self.record(&key, bytes, &name)? else {
                continue;
            };
            let loaded = self.state.load(&convert(&key, &name)?, &value);
            loaded.map_err(|error| not_convertible(&name, &error))?;
        }
        Ok(())
    }

    /// Converts one record to MessagePack; `None` if the current state does not keep it.
    fn record(&mut self, key: &Key, bytes: &[u8], name: &str) -> Result<Option<Vec<u8>>, Error> {
        fn as_is<T: DeserializeOwned + Serialize>(
            bytes: &[u8],
            name: &str,
        ) -> Result<Vec<u8>, Error> {
            Ok(encode(&parse::<T>(bytes, name)?))
        }
        Ok(Some(match key {
            Key::Meta => as_is::<records::Meta>(bytes, name)?,
            Key::DataKey(_) => as_is::<records::WrappedKey>(bytes, name)?,
            Key::Replica(_) => as_is::<records::Replica>(bytes, name)?,
            Key::Shard(_) => as_is::<records::Assignment>(bytes, name)?,
            Key::Provider(_) => {
                let mut provider: records::Provider = parse(bytes, name)?;
                let keys = &mut provider.credentials;
                keys.retain(|key| self.keeps(&provider.name, key));
                encode(&provider)
            }
            Key::Credential(id) if is_forbidden(&id.key) => return Ok(None),
            Key::Credential(_) => as_is::<records::Credential>(bytes, name)?,
            Key::Route(..) => as_is::<records::Route>(bytes, name)?,
            Key::Workspace(_) => as_is::<records::WorkspaceMarks>(bytes, name)?,
            Key::Sandbox(_) => as_is::<records::Sandbox>(bytes, name)?,
            Key::Audit(_) => as_is::<records::AuditRecord>(bytes, name)?,
            Key::Answer(request) => {
                self.answered.insert(*request);
                return Ok(None);
            }
            Key::SigningKey(_) => as_is::<records::SigningKey>(bytes, name)?,
            Key::Profile(..) => as_is::<records::CustomProfile>(bytes, name)?,
            Key::Platform => return Ok(None),
            Key::Authority => as_is::<records::Authority>(bytes, name)?,
            Key::JoinToken(_) => as_is::<records::JoinToken>(bytes, name)?,
            Key::Revocation(_) => as_is::<records::Revocation>(bytes, name)?,
        }))
    }

    /// Whether a credential can have this name. Adds a warning if not.
    fn keeps(&mut self, provider: &str, key: &str) -> bool {
        if is_forbidden(key) {
            self.warnings.insert(format!(
                "credential {key} of provider {provider} is left out, because this variable changes how \
                 programs run: set it where the sandbox starts"
            ));
        }
        !is_forbidden(key)
    }

    /// Applies the entries after the state, since each of them may have been acknowledged. Returns
    /// their number.
    fn replay(&mut self, dir: &OldDirectory) -> Result<usize, Error> {
        let rest = dir.batches.iter().filter(|(at, _)| Some(*at) > dir.applied);
        let mut count = 0;
        for (index, bytes) in rest {
            let name = format!("log entry {index}");
            let batch: commands::Batch = parse(bytes, &name)?;
            for proposal in batch.proposals {
                self.replay_one(proposal, UnixMs(batch.at), &name)?;
            }
            count += 1;
        }
        Ok(count)
    }

    fn replay_one(
        &mut self,
        mut proposal: commands::Proposal,
        at: UnixMs,
        name: &str,
    ) -> Result<(), Error> {
        use commands::Command as Old;
        let mut has_effect = !self.answered.contains(&proposal.request);
        match &mut proposal.command {
            Old::CreateProvider {
                name, credentials, ..
            } => credentials.retain(|key, _| self.keeps(name, key)),
            Old::UpdateProvider {
                id,
                credentials,
                expires_at,
                ..
            } => {
                let provider = self.state.providers.values().find(|p| p.id.0 == *id);
                let provider = provider.map(|p| p.name.to_string()).unwrap_or_default();
                credentials.retain(|key, _| self.keeps(&provider, key));
                expires_at.retain(|key, _| !is_forbidden(key));
            }
            // Only OpenShell's API read these.
            Old::CreateWorkspace { .. } | Old::SetPlatformSetting { .. } => has_effect = false,
            _ => {}
        }
        if has_effect {
            let converted = Proposal::decode(&encode(&proposal));
            let converted = converted.map_err(|error| not_convertible(name, &error))?;
            apply(&mut self.state, &converted, at);
        } else {
            // The command still takes its position, because later commands refer to positions.
            self.state.meta.position = Position(self.state.meta.position.0 + 1);
        }
        Ok(())
    }

    /// Settles all tickets as their owners would after a restart: a response in a journal is
    /// committed, and a ticket without an entry in its owner's journal was not used. The remaining
    /// mints end in doubt.
    fn settle_mints(&mut self, old: &[OldDirectory]) -> Result<(), Error> {
        for dir in old {
            let entries = dir.journal.iter();
            let entries = entries.map(|entry| convert(entry, "an entry of the mint journal"));
            let journal: Vec<JournalEntry> = entries.collect::<Result<_, _>>()?;
            for entry in &journal {
                let is_answer = matches!(entry.progress, Progress::Response(_));
                if is_answer && entry.granted > self.state.meta.position {
                    self.warnings.insert(format!(
                        "the journal in {} has an answer for {} whose ticket is only in the log of another \
                         replica: the stored refresh token is spent, so do not rotate it",
                        dir.path.display(),
                        entry.credential
                    ));
                }
            }

            let me = Identity {
                replica: dir.member.replica,
                session: SessionId(Uuid::new_v4().as_u128()),
            };
            let commands = recover(&self.state, &journal, me).propose;
            self.execute(commands);
        }

        let open = self.state.ticketed().filter_map(|credential| {
            Some(Command::ExpireTicket(ExpireTicket {
                credential: credential.id.clone(),
                ticket: credential.ticket()?.id,
            }))
        });
        let commands = open.collect();
        self.execute(commands);
        self.advise_on_doubts();
        Ok(())
    }

    /// Replaces the usual remedy, which is to start the owner of the mint again.
    fn advise_on_doubts(&mut self) {
        for (id, credential) in self.state.credentials.clone() {
            let mut credential = Arc::unwrap_or_clone(credential);
            if let Some(refresh) = &mut credential.refresh
                && refresh.health().verdict == Verdict::InDoubt
            {
                let remedy = "authorize again; otherwise the old token is tried once at the end of the waiting time";
                refresh.set_remedy(remedy.to_owned());
                self.state.set_credential(&id, Some(Arc::new(credential)));
            }
        }
    }

    fn execute(&mut self, commands: Vec<Command>) {
        for command in commands {
            let now = self.state.time_at(SystemClock.read().date());
            apply(&mut self.state, &own_proposal(command), now);
        }
    }
}

/// Reads a whole value in postcard.
fn parse<T: DeserializeOwned>(bytes: &[u8], name: &str) -> Result<T, Error> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(not_convertible(name, &"it is longer than expected")),
        Err(error) => Err(not_convertible(name, &error)),
    }
}

/// Converts an old value to the current type with the same names of fields.
fn convert<T: DeserializeOwned>(old: &impl Serialize, name: &str) -> Result<T, Error> {
    decode(&encode(old)).map_err(|error| not_convertible(name, &error))
}

/// The error for data that is intact, but that this version cannot convert.
fn not_convertible(name: &str, problem: &dyn std::fmt::Display) -> Error {
    Error::Config(format!(
        "cannot migrate {name}: {problem}; the data directory is unchanged: start the version that wrote it, \
         delete that object, and migrate again"
    ))
}

fn damaged(dir: &Path, record: &str, problem: &str) -> Error {
    Damage::new(format!("{}: {record}", dir.display()), problem).into()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const GOLDEN: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/compat/golden/44ad7b5.tar.gz"
    );

    /// The records are what the old release made of its own log.
    #[tokio::test]
    async fn the_whole_log_of_the_release_leads_to_its_records() {
        let home = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        let unpacked = tar.args(["-xzf", GOLDEN, "-C"]).arg(home.path()).status();
        assert!(unpacked.unwrap().success());
        let path = home.path().join("one/replica-0");
        let mut dir = OldDirectory::read(&path, home.path()).await.unwrap();
        let mut stored = Migration::default();
        stored.load(&dir).unwrap();

        let applied = dir.applied.take();
        dir.batches.retain(|(index, _)| Some(*index) <= applied);
        let mut replayed = Migration::default();
        assert!(replayed.replay(&dir).unwrap() > 15);

        let (stored, replayed) = (stored.state, replayed.state);
        assert!(stored.providers.len() > 3 && !stored.profiles.is_empty());
        assert_eq!(stored.meta.position, replayed.meta.position);
        assert_eq!(stored.meta.settings, replayed.meta.settings);
        assert_eq!(stored.data_keys, replayed.data_keys);
        assert_eq!(stored.signing_keys, replayed.signing_keys);
        assert_eq!(stored.shards, replayed.shards);
        assert_eq!(stored.providers, replayed.providers);
        assert_eq!(stored.routes, replayed.routes);
        assert_eq!(stored.sandboxes, replayed.sandboxes);
        assert_eq!(stored.profiles, replayed.profiles);

        // Due times and texts follow the rules of each version.
        let secrets = |state: &State| -> Vec<_> {
            let credentials = state.credentials.values();
            let secrets = credentials.map(|c| {
                let refresh = c.refresh.as_ref();
                let refresh = refresh.map(|r| (r.config.clone(), r.material.clone()));
                let outputs = c.value.as_ref().map(|value| value.outputs.clone());
                (c.id.clone(), c.generation, outputs, refresh)
            });
            secrets.collect()
        };
        assert_eq!(secrets(&stored), secrets(&replayed));
    }
}

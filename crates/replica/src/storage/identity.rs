//! The identity of a data directory: its random *installation* id, and its cluster and replica id
//! once it has joined.
//!
//! It is stored twice: as text in the file `identity`, which operators can read, and with a
//! checksum in the file `member`.

use std::path::Path;
use std::{fmt, io};

use evermint_core::id::{InstallationId, ReplicaId};
use uuid::Uuid;

use crate::error::Error;
use crate::storage::durable::{Damage, slots, write_file};
use crate::storage::format::{IDENTITY, LOG, MEMBER};
use crate::storage::log::scan::{HEAD, Head};

/// The id that the first replica of a cluster gets from the log.
pub(crate) const FIRST_REPLICA: ReplicaId = ReplicaId(1);

/// The id of a cluster: the installation that started it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterId(pub(crate) u128);

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskIdentity {
    /// Chosen at random when the directory was first used: a replica with a wiped disk is a new
    /// one.
    pub(crate) installation: InstallationId,
    /// The membership, after the replica has joined a cluster.
    pub(crate) member: Option<Member>,
    /// Whether the replica has left its cluster, so that its data is not needed any more.
    pub(crate) left: bool,
}

/// The membership in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) cluster: ClusterId,
    pub(crate) replica: ReplicaId,
}

impl DiskIdentity {
    /// Creates an identity without a membership.
    pub(crate) fn new() -> Self {
        Self {
            installation: InstallationId(Uuid::new_v4().as_u128()),
            member: None,
            left: false,
        }
    }

    /// The membership of the replica that starts a cluster with this data directory.
    pub(crate) fn first_replica(&self) -> Member {
        Member {
            cluster: ClusterId(self.installation.0),
            replica: FIRST_REPLICA,
        }
    }

    /// Whether the cluster was started with this data directory.
    pub(crate) fn is_first_replica(&self) -> bool {
        let member = self.member;
        member.is_some_and(|member| member.cluster.0 == self.installation.0)
    }

    /// Reads the identity of a data directory. The text has no checksum, so an intact copy takes
    /// precedence.
    pub(crate) fn from_directory(dir: &Path) -> Result<Option<Self>, Error> {
        let text = Self::read(&dir.join(IDENTITY));

        // The copy counts only if it belongs to this log: an earlier release leaves it behind when
        // it joins as a new replica.
        let log = slots::read::<Head>(&dir.join(LOG).join(HEAD), "log").ok();
        let copy = Self::copy(dir)
            .filter(|copy| log.is_some_and(|log| log.installation == copy.installation));
        match (text, copy) {
            (Ok(Some(text)), _) if text.left => Ok(Some(text)),
            (Ok(_) | Err(Error::Damaged(_)), Some(copy)) => Ok(Some(copy)),
            (text, _) => text,
        }
    }

    fn copy(dir: &Path) -> Option<Self> {
        let (installation, InstallationId(cluster), replica) =
            slots::read(&dir.join(MEMBER), MEMBER).ok()?;
        let member = Some(Member {
            cluster: ClusterId(cluster),
            replica,
        });
        Some(Self {
            installation,
            member,
            left: false,
        })
    }

    /// Writes the text and its copy into a data directory, unless they are right.
    pub(crate) fn store(&self, dir: &Path) -> Result<(), Error> {
        if Self::read(&dir.join(IDENTITY)).ok().flatten() != Some(*self) {
            self.write(&dir.join(IDENTITY))?;
        }
        if let Some(member) = self.member.filter(|_| Self::copy(dir) != Some(*self)) {
            let copy = (
                self.installation,
                InstallationId(member.cluster.0),
                member.replica,
            );
            slots::create(&dir.join(MEMBER), &copy)?;
        }
        Ok(())
    }

    /// Reads the file; `None` if there is none.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, Error> {
        match std::fs::read_to_string(path) {
            Ok(text) => parse(&text)
                .map(Some)
                .ok_or_else(|| Damage::new("identity", "cannot be read").into()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                Err(Damage::new("identity", "is not text").into())
            }
            Err(e) => Err(Error::io(format!("read {}", path.display()))(e)),
        }
    }

    /// Writes the file, durably.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        Ok(write_file(path, self.to_string().as_bytes())?)
    }
}

impl fmt::Display for DiskIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Written by evermint. Another directory must not have the same."
        )?;
        writeln!(f, "installation = {}", self.installation)?;
        if let Some(member) = self.member {
            writeln!(f, "cluster = {}", InstallationId(member.cluster.0))?;
            writeln!(f, "replica = {}", member.replica)?;
        }
        if self.left {
            writeln!(f, "left = true")?;
        }
        Ok(())
    }
}

fn parse(text: &str) -> Option<DiskIdentity> {
    let value = |name: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once('='));
        let (_, value) = lines.find(|(key, _)| key.trim() == name)?;
        Some(value.trim())
    };
    let installation = value("installation")?.parse().ok()?;
    let member = match (value("cluster"), value("replica")) {
        (None, None) => None,
        (cluster, replica) => Some(Member {
            cluster: ClusterId(cluster?.parse::<InstallationId>().ok()?.0),
            replica: ReplicaId(replica?.parse().ok()?),
        }),
    };
    Some(DiskIdentity {
        installation,
        member,
        left: value("left") == Some("true"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_read_back_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        assert_eq!(DiskIdentity::read(&path).unwrap(), None);
        let mut identity = DiskIdentity::new();
        for member in [
            None,
            Some(Member {
                cluster: ClusterId(7),
                replica: ReplicaId(3),
            }),
        ] {
            identity.member = member;
            identity.left = member.is_some();
            identity.write(&path).unwrap();
            assert_eq!(DiskIdentity::read(&path).unwrap(), Some(identity));
        }
    }

    #[test]
    fn an_identity_with_half_a_place_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("identity");
        let text = DiskIdentity::new().to_string();
        std::fs::write(&path, format!("{text}replica = 3\n")).unwrap();
        assert!(
            matches!(DiskIdentity::read(&path), Err(Error::Damaged(d)) if d.record == "identity")
        );
    }
}

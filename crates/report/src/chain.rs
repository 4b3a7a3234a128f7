//! The exported audit trail, which can be checked without the cluster: one JSON object per line,
//! with the fields of a record, the digest of the record before it, and its own digest.
//!
//! The records form hash chains, so a changed or missing record breaks a digest. `Chains::add`
//! verifies an export line by line.
//!
//! A restore forks the chains: the new cluster continues them from the last records in its backup,
//! and its first record says which those are.

use std::collections::BTreeMap;

use evermint_core::audit::{AuditDigest, AuditRecord, RestorePoint, digest};
use evermint_proto::v1;
use serde::{Deserialize, Serialize};

/// One line of an audit export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRecord {
    /// All fields of the record as text.
    #[serde(flatten)]
    pub fields: BTreeMap<String, String>,
    /// The digest of the record before it, in hex.
    pub previous: String,
    /// Its own digest, in hex.
    pub digest: String,
}

impl ExportedRecord {
    fn number(&self) -> Result<u64, BrokenChain> {
        let number = self.fields.get("number").and_then(|text| text.parse().ok());
        number.ok_or(BrokenChain::NoNumber)
    }
}

impl From<&AuditRecord> for ExportedRecord {
    fn from(record: &AuditRecord) -> Self {
        let fields = record.fields().into_iter();
        Self {
            fields: fields
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            previous: record.previous.to_string(),
            digest: record.link().digest.to_string(),
        }
    }
}

impl From<v1::AuditRecord> for ExportedRecord {
    fn from(record: v1::AuditRecord) -> Self {
        Self {
            fields: record.fields.into_iter().collect(),
            previous: hex::encode(&record.previous),
            digest: hex::encode(&record.digest),
        }
    }
}

/// Why a record does not continue an audit trail.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokenChain {
    /// The record's number is missing or invalid.
    #[error("a record has no number")]
    NoNumber,
    /// One of the record's two digests is not valid hex of the right length.
    #[error("record {0} has no digest")]
    NoDigest(u64),
    /// The record's fields do not match its digest.
    #[error("record {0} was changed")]
    Changed(u64),
    /// The record names another predecessor than the last record of the chain.
    #[error("record {number} does not follow record {last}")]
    Gap {
        /// The number of the record.
        number: u64,
        /// The number of the chain's last record.
        last: u64,
    },
    /// The export lacks the last record of a backup that was restored.
    #[error("record {restore} restores the trail up to record {saved}, which is missing")]
    MissingBeforeRestore {
        /// The number of the restore's record.
        restore: u64,
        /// The number of the missing record.
        saved: u64,
    },
    /// The record belongs to neither part of the trail.
    #[error("there is no trail {0:?}")]
    UnknownTrail(String),
}

/// The result of verifying consecutive records of one hash chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RecordChain {
    /// Number of records.
    pub records: u64,
    /// Number of the first record; 0 if there is none.
    pub first: u64,
    /// The digest of the record before the first one, in hex.
    pub anchor: String,
    /// Number of the last record; 0 if there is none.
    pub last: u64,
    /// Digest of the last record, in hex.
    pub head: String,
    /// The digests of all records by number, because a restore can continue from any of them.
    #[serde(skip)]
    digests: BTreeMap<u64, AuditDigest>,
    /// The digest that the next record has to follow; `None` if that record is not in the export.
    #[serde(skip)]
    expected: Option<AuditDigest>,
    /// The error for records that begin again at an earlier number, unless a restore follows. The
    /// replica of a restored cluster exports its whole trail again.
    #[serde(skip)]
    repetition: Option<BrokenChain>,
}

impl RecordChain {
    /// Checks that a record is unchanged and follows the last one, and adds it.
    fn add(&mut self, line: &ExportedRecord) -> Result<(), BrokenChain> {
        let number = line.number()?;
        let no_digest = || BrokenChain::NoDigest(number);
        let before = parse(&line.previous).ok_or_else(no_digest)?;
        let own = parse(&line.digest).ok_or_else(no_digest)?;
        if digest(&before, &line.fields) != own {
            return Err(BrokenChain::Changed(number));
        }

        let is_known = self.digests.get(&number) == Some(&own);
        if self.expected.is_some_and(|expected| expected != before) {
            let gap = BrokenChain::Gap {
                number,
                last: self.last,
            };
            if self.repetition.is_some() || !(is_known || number < self.first) {
                return Err(self.repetition.take().unwrap_or(gap));
            }
            self.repetition = Some(gap);
        }
        self.expected = Some(own);
        if is_known {
            return Ok(());
        }

        if self.digests.insert(number, own).is_some() {
            return Err(BrokenChain::Changed(number));
        }
        if self.records == 0 || number < self.first {
            self.first = number;
            self.anchor.clone_from(&line.previous);
        }
        if number > self.last {
            self.last = number;
            self.head.clone_from(&line.digest);
        }
        self.records += 1;
        Ok(())
    }

    /// Lets the chain continue from the record `saved`, as the record `restore` announces. Returns
    /// the end of the records that the backup lacks, if there are any.
    fn fork(&mut self, saved: u64, restore: u64) -> Result<Option<AbandonedEnd>, BrokenChain> {
        let digest = self.digests.get(&saved).copied();
        let is_before_export = self.records == 0 || saved < self.first;
        if digest.is_none() && !is_before_export {
            return Err(BrokenChain::MissingBeforeRestore { restore, saved });
        }

        // Repeated records have to be those of the backup.
        if let Some(repetition) = self.repetition.take()
            && self.expected != digest
        {
            return Err(repetition);
        }

        self.expected = if saved == 0 {
            Some(AuditDigest::default())
        } else {
            digest
        };
        Ok((self.last > saved).then(|| AbandonedEnd {
            saved,
            last: self.last,
            head: self.head.clone(),
        }))
    }
}

/// The end of a chain that a restore has left behind. No later digest covers its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AbandonedEnd {
    /// Number of the chain's last record in the backup.
    pub saved: u64,
    /// Number of the last record before the restore.
    pub last: u64,
    /// Digest of that record, in hex.
    pub head: String,
}

/// A restore or a recovery of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Restore {
    /// Number of the new cluster's first record.
    pub number: u64,
    /// The security records that the new cluster lacks.
    pub security: Option<AbandonedEnd>,
    /// The routine records that the new cluster lacks.
    pub routine: Option<AbandonedEnd>,
}

/// The two parts of the trail, each of which is a chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Chains {
    /// Security events.
    pub security: RecordChain,
    /// Mints, revocations and renewed sandbox tokens.
    pub routine: RecordChain,
    /// Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<Restore>,
}

impl Chains {
    /// Adds the next record to its chain. Call [`finish`](Self::finish) after the last one.
    pub fn add(&mut self, line: &ExportedRecord) -> Result<(), BrokenChain> {
        let number = line.number()?;
        if let Some(point) = RestorePoint::from_fields(&line.fields)
            && number > self.security.last
        {
            self.restores.push(Restore {
                number,
                security: self.security.fork(point.security, number)?,
                routine: self.routine.fork(point.routine, number)?,
            });
        }

        match line.fields.get("trail").map(String::as_str) {
            None => self.security.add(line),
            Some("routine") => self.routine.add(line),
            Some(other) => Err(BrokenChain::UnknownTrail(other.to_owned())),
        }
    }

    /// Fails if records were repeated, and no restore explains that.
    pub fn finish(&self) -> Result<(), BrokenChain> {
        let repetition = self
            .security
            .repetition
            .as_ref()
            .or(self.routine.repetition.as_ref());
        repetition.cloned().map_or(Ok(()), Err)
    }
}

fn parse(text: &str) -> Option<AuditDigest> {
    let bytes = hex::decode(text).ok()?;
    Some(AuditDigest(bytes.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use evermint_core::audit::{AuditEvent, Origin, Trail};
    use evermint_core::id::{Position, ReplicaId};
    use evermint_core::time::CalendarMs;
    use evermint_fuzz::Corpus;

    use super::*;

    fn trail(from: u64, count: u64) -> Vec<ExportedRecord> {
        let mut previous = AuditDigest::default();
        let mut lines = Vec::new();
        for number in 1..from + count {
            let record = AuditRecord {
                number,
                position: Position(number * 2),
                at: CalendarMs(5),
                by: Some(Origin {
                    who: "admin-token:admin".to_owned(),
                    name: String::new(),
                    from: "::1".to_owned(),
                    replica: ReplicaId(1),
                    login: Default::default(),
                }),
                event: AuditEvent::Change {
                    command: "create-provider".to_owned(),
                    object: format!("default/p{number}"),
                },
                previous,
                trail: Trail::Security,
                involved: None,
            };
            lines.push(ExportedRecord::from(&record));
            previous = record.link().digest;
        }
        lines.split_off(usize::try_from(from - 1).unwrap())
    }

    fn check(lines: &[ExportedRecord]) -> Result<RecordChain, BrokenChain> {
        let mut chains = Chains::default();
        for line in lines {
            // The format of a line in a file.
            let text = serde_json::to_string(line).unwrap();
            let read: ExportedRecord = serde_json::from_str(&text).unwrap();
            assert_eq!(read, *line);
            chains.add(&read)?;
        }
        chains.finish()?;
        Ok(chains.security)
    }

    #[test]
    fn a_trail_is_whole_from_wherever_it_begins() {
        for from in [1, 4] {
            let lines = trail(from, 5);
            let chain = check(&lines).unwrap();
            assert_eq!(
                (chain.first, chain.last, chain.records),
                (from, from + 4, 5)
            );
            assert_eq!(chain.head, lines[4].digest);
            assert_eq!(chain.anchor, lines[0].previous);
        }
    }

    #[test]
    fn fuzz_a_record_is_taken_as_it_was_written_or_refused() {
        let lines = trail(1, 4);
        let text = lines
            .iter()
            .map(|l| serde_json::to_string(l).unwrap() + "\n");
        Corpus::new([text.collect::<String>()]).fuzz(|bytes| {
            let mut chain = RecordChain::default();
            for text in String::from_utf8_lossy(bytes).lines() {
                let Ok(line) = serde_json::from_str::<ExportedRecord>(text) else {
                    continue;
                };
                if chain.add(&line).is_ok() {
                    let number = usize::try_from(line.number().unwrap()).unwrap();
                    assert_eq!(line.fields, lines[number - 1].fields);
                }
            }
        });
    }

    /// The record `number` of a restore, from a backup that ends with `saved`.
    fn restore(number: u64, saved: &ExportedRecord) -> ExportedRecord {
        let object = format!("replica 2 security={} routine=0", saved.fields["number"]);
        let fields = BTreeMap::from([
            ("number".to_owned(), number.to_string()),
            ("command".to_owned(), "restart-cluster".to_owned()),
            ("object".to_owned(), object),
        ]);
        ExportedRecord {
            digest: digest(&parse(&saved.digest).unwrap(), &fields).to_string(),
            previous: saved.digest.clone(),
            fields,
        }
    }

    #[test]
    fn a_restore_explains_a_fork_and_a_repetition_but_no_missing_record() {
        let mut all = BTreeMap::from_iter((1_u64..).zip(trail(1, 5)));
        for (number, saved) in [(100, 3), (200, 3), (300, 100)] {
            all.insert(number, restore(number, &all[&saved]));
        }
        let of_other_cluster = ExportedRecord {
            digest: all[&2].digest.clone(),
            ..all[&3].clone()
        };
        all.insert(400, restore(400, &of_other_cluster));

        for (numbers, is_valid) in [
            (&[1, 2, 3, 100][..], true),
            (&[1, 2, 3, 4, 5, 100, 200, 300], true),
            (&[4, 5, 100], true),
            (&[1, 2, 3, 4, 1, 2, 3, 100, 1, 2, 3, 100, 300], true),
            (&[4, 5, 1, 2, 3, 100], true),
            (&[1, 2, 1, 2, 3, 100], true),
            (&[1, 2, 100], false),
            (&[1, 3, 100], false),
            (&[1, 2, 3, 5, 100], false),
            (&[1, 2, 3, 200, 300], false),
            (&[1, 2, 3, 100, 4], false),
            (&[1, 2, 3, 100, 100], false),
            (&[1, 2, 3, 4, 1, 100], false),
            (&[1, 2, 3, 400], false),
        ] {
            let checked = check(&Vec::from_iter(numbers.iter().map(|n| all[n].clone())));
            assert_eq!(checked.is_ok(), is_valid, "{numbers:?}: {checked:?}");
        }
    }

    #[test]
    fn every_change_of_a_trail_is_noticed() {
        type Tamper = fn(&mut Vec<ExportedRecord>);
        let cases: [(&str, Tamper, &str); 6] = [
            (
                "a field is changed",
                |lines| {
                    lines[2].fields.insert("who".to_owned(), "x".to_owned());
                },
                "record 3 was changed",
            ),
            (
                "a field is taken out",
                |lines| {
                    lines[2].fields.remove("from");
                },
                "record 3 was changed",
            ),
            (
                "a record is taken out",
                |lines| {
                    lines.remove(2);
                },
                "record 4 does not follow record 2",
            ),
            (
                "two are exchanged",
                |lines| lines.swap(1, 2),
                "record 3 does not follow record 1",
            ),
            (
                "a record is put in twice",
                |lines| lines.insert(2, lines[1].clone()),
                "record 2 does not follow record 2",
            ),
            (
                "a record is made up, digest and all",
                |lines| {
                    let line = &mut lines[2];
                    line.fields.insert("who".to_owned(), "x".to_owned());
                    let before = parse(&line.previous).unwrap();
                    line.digest = digest(&before, &line.fields).to_string();
                },
                "record 4 does not follow record 3",
            ),
        ];
        for (what, tamper, told) in cases {
            let mut lines = trail(1, 5);
            tamper(&mut lines);
            assert_eq!(check(&lines).unwrap_err().to_string(), told, "{what}");
        }
    }
}

//! Records faults that a process has worked around, so that `doctor` and the metrics can report
//! them. The log alone is not enough, because it may be what has failed.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::lock;

/// How long an incident is reported after its last occurrence.
const REPORTED_FOR: Duration = Duration::from_secs(300);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// A log line was not written.
    DroppedLogLine,
    /// A task or a thread panicked.
    Panic,
    /// A DNS lookup was slow, or timed out.
    Dns,
    /// A file outside of the data directory was unusable, or an operation on it hung.
    File,
    /// The process had no free file descriptor.
    OpenFiles,
    /// The trace collector did not accept spans.
    Traces,
    /// The keys of the operators' OpenID provider could not be fetched.
    OpenId,
}

struct Record {
    count: u64,
    last_at: Instant,
    description: String,
}

static RECORDS: Mutex<BTreeMap<Incident, Record>> = Mutex::new(BTreeMap::new());

impl Incident {
    /// Records one occurrence. Operators of every workspace can read `description`.
    pub fn record(self, description: impl Into<String>) {
        let mut records = lock(&RECORDS);
        let record = Record {
            count: records.get(&self).map_or(0, |record| record.count) + 1,
            last_at: Instant::now(),
            description: description.into(),
        };
        records.insert(self, record);
    }

    /// The number of occurrences since the process started.
    pub fn count(self) -> u64 {
        lock(&RECORDS).get(&self).map_or(0, |record| record.count)
    }

    /// Describes the last occurrence, if it was within the last five minutes.
    pub fn recent(self) -> Option<String> {
        let records = lock(&RECORDS);
        let record = records.get(&self)?;
        let age = record.last_at.elapsed();
        (age < REPORTED_FOR).then(|| format!("{} ({} s ago)", record.description, age.as_secs()))
    }
}

//! The test issuer's record of each token request. Tests use it to prove that Evermint never had
//! two requests for one credential open at once, and never presented a spent refresh token.
//!
//! A request is open from the arrival of its head until the whole response was passed to the
//! connection, the connection was closed, or the client disconnected. All times are from one
//! monotonic clock. The end is recorded before the last byte of the response is sent, so a client
//! that sends its next request after a response never overlaps itself.
//!
//! A *family* is one grant with all the tokens that descend from it, and a token's *generation* is
//! the number of successful requests in its family up to the one that issued it.
//!
//! Records use the JSON of `GET /admin/history`. The tests' other issuer, which is built on the
//! `oidc-provider` library, serves the same JSON: a test in another process parses either into a
//! [`History`] and runs the same checks.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

/// Maximum number of records; the oldest are deleted first.
const RECORDS_MAX: usize = 200_000;

/// A token request. Tokens appear only as the first 12 hex digits of their SHA-256.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Number of the request, from 1.
    pub seq: u64,
    /// The unverified client id.
    pub client: Option<String>,
    /// Its `grant_type`.
    pub grant: Option<String>,
    /// The family of the presented refresh token, or of the new tokens.
    pub grant_id: Option<String>,
    /// The presented refresh token.
    pub presented: Option<String>,
    /// The generation of the presented refresh token.
    pub presented_generation: Option<u64>,
    /// How often that token was presented, including this request.
    #[serde(rename = "use")]
    pub showing: Option<u64>,
    /// The issued refresh token.
    pub issued: Option<String>,
    /// The issued access token.
    pub access: Option<String>,
    /// The generation of the new tokens.
    pub generation: Option<u64>,
    /// The HTTP status of the response, sent or not.
    pub status: Option<u16>,
    /// The OAuth error of the response.
    pub error: Option<String>,
    /// Reason of the error.
    pub detail: Option<String>,
    /// Whether a spent refresh token was presented where that is not allowed.
    pub reuse: bool,
    /// The fault that was injected.
    pub fault: Option<String>,
    /// Arrival of the request's head, in milliseconds since the issuer started (monotonic).
    pub arrived_ms: f64,
    /// The same time in Unix milliseconds.
    pub arrived_unix_ms: u64,
    /// When the request was processed, which spends the refresh token, in milliseconds since the
    /// issuer started.
    pub served_ms: Option<f64>,
    /// End of the request, in milliseconds since the issuer started; `None` while it is open.
    pub ended_ms: Option<f64>,
    /// The same time in Unix milliseconds.
    pub ended_unix_ms: Option<u64>,
    /// How the request ended.
    pub end: Option<End>,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The whole response was passed to the connection.
    Answered,
    /// The issuer closed the connection before the response was complete.
    Dropped,
    /// The client disconnected before the response was complete.
    ClientGone,
}

/// Two requests that were open at the same time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overlap {
    /// The client of both requests.
    pub of: String,
    /// `seq` of the earlier request.
    pub first: u64,
    /// `seq` of the request that arrived while the earlier one was open.
    pub second: u64,
}

/// The records, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History(VecDeque<Record>);

impl History {
    /// All records, ordered by arrival.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = &Record> {
        self.0.iter()
    }

    /// The records of one client.
    pub fn of<'a>(&'a self, client: &'a str) -> impl DoubleEndedIterator<Item = &'a Record> {
        self.records()
            .filter(move |record| record.client.as_deref() == Some(client))
    }

    /// How often each refresh token was presented, by its digest.
    pub fn presentations(&self) -> BTreeMap<String, u64> {
        let mut shown = BTreeMap::new();
        for token in self.records().filter_map(|record| record.presented.clone()) {
            *shown.entry(token).or_default() += 1;
        }
        shown
    }

    /// How often a spent refresh token was presented where that is not allowed.
    pub fn reuse_detected(&self) -> usize {
        self.records().filter(|record| record.reuse).count()
    }

    /// Returns each pair of requests of one client that were open at the same time.
    pub fn overlaps(&self) -> Vec<Overlap> {
        let mut groups: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
        for record in self.records() {
            if let Some(of) = &record.client {
                groups.entry(of).or_default().push(record);
            }
        }
        let mut overlaps = Vec::new();
        for (of, mut group) in groups {
            group.sort_by(|a, b| {
                a.arrived_ms
                    .total_cmp(&b.arrived_ms)
                    .then(a.seq.cmp(&b.seq))
            });
            let mut open: Vec<&Record> = Vec::new();
            for second in group {
                open.retain(|first| first.ended_ms.is_none_or(|end| end > second.arrived_ms));
                let pairs = open.iter().map(|first| (first.seq, second.seq));
                overlaps.extend(pairs.map(|(first, second)| Overlap {
                    of: of.to_owned(),
                    first,
                    second,
                }));
                open.push(second);
            }
        }
        overlaps
    }

    /// Adds a record with its number.
    pub(crate) fn push(&mut self, seq: u64, record: Record) {
        if self.0.len() == RECORDS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Record { seq, ..record });
    }

    /// Returns the record of `seq`, unless it was deleted.
    pub(crate) fn record(&mut self, seq: u64) -> Option<&mut Record> {
        // The numbers are consecutive, so the difference is the index.
        let first = self.0.front()?.seq;
        self.0
            .get_mut(usize::try_from(seq.checked_sub(first)?).ok()?)
    }
}

impl FromIterator<Record> for History {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> Self {
        Self(records.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a history of `(client, arrived, ended)`, numbered from 1.
    fn history(rows: &[(&str, f64, Option<f64>)]) -> History {
        let record =
            |(seq, &(client, arrived_ms, ended_ms)): (usize, &(&str, f64, Option<f64>))| Record {
                seq: seq as u64 + 1,
                client: Some(client.to_owned()),
                arrived_ms,
                ended_ms,
                ..Record::default()
            };
        rows.iter().enumerate().map(record).collect()
    }

    #[test]
    fn overlaps_are_found_and_neighbours_are_not() {
        #[track_caller]
        fn check(rows: &[(&str, f64, Option<f64>)], expected: &[(u64, u64)]) {
            let overlaps = history(rows).overlaps();
            let pairs: Vec<_> = overlaps
                .iter()
                .map(|overlap| (overlap.first, overlap.second))
                .collect();
            assert_eq!(pairs, expected, "{rows:?}");
        }
        check(&[("a", 0.0, Some(1.0)), ("a", 1.0, Some(2.0))], &[]);
        check(&[("a", 0.0, Some(1.5)), ("a", 1.0, Some(2.0))], &[(1, 2)]);
        check(&[("a", 0.0, Some(1.5)), ("b", 1.0, Some(2.0))], &[]);
        check(
            &[("a", 0.0, None), ("a", 1.0, Some(2.0)), ("a", 3.0, None)],
            &[(1, 2), (1, 3)],
        );
        check(
            &[
                ("a", 0.0, Some(9.0)),
                ("a", 1.0, Some(2.0)),
                ("a", 3.0, Some(4.0)),
            ],
            &[(1, 2), (1, 3)],
        );
        check(&[("a", 5.0, Some(6.0)), ("a", 0.0, Some(5.5))], &[(2, 1)]);
        check(&[("a", 1.0, Some(2.0)), ("a", 1.0, Some(2.0))], &[(1, 2)]);
    }

    #[test]
    fn history_survives_json() {
        let mut history = history(&[("a", 0.25, Some(1.5)), ("b", 2.0, None)]);
        history.record(2).unwrap().end = Some(End::ClientGone);
        let json = serde_json::to_string(&history).unwrap();
        assert!(json.contains(r#""end":"client_gone""#));
        assert_eq!(serde_json::from_str::<History>(&json).unwrap(), history);
    }

    #[test]
    fn the_history_of_the_real_providers_fixture_is_read_too() {
        let json = r#"[{"seq":36,"client":"rt-005","grant":"refresh_token","grant_id":"lS8p","presented":"1e3d53a4b4e0",
            "presented_generation":0,"use":1,"issued":"b2f1c5a0e3d4","access":"0a1b2c3d4e5f","generation":1,"status":200,
            "error":null,"detail":null,"reuse":false,"fault":"hold_after","arrived_ms":3893.414,
            "arrived_unix_ms":1790000000000,"served_ms":3895.1,"ended_ms":3899.75,"ended_unix_ms":1790000000006,
            "end":"client_gone"}]"#;
        let mut history: History = serde_json::from_str(json).unwrap();
        let record = history.record(36).unwrap();
        assert_eq!(
            (record.showing, record.end),
            (Some(1), Some(End::ClientGone))
        );
        assert_eq!(
            (record.presented_generation, record.generation),
            (Some(0), Some(1))
        );
    }

    #[test]
    fn the_oldest_records_are_forgotten_first() {
        let mut history = History::default();
        for seq in 1..=RECORDS_MAX as u64 + 1 {
            history.push(seq, Record::default());
        }
        assert_eq!(history.0.len(), RECORDS_MAX);
        assert!(history.record(1).is_none());
        assert_eq!(history.record(2).unwrap().seq, 2);
    }
}

//! Verifies the responses of a finished run against the origin.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use tokio::time::timeout;

use super::keys::Keys;
use super::ledger::{Digest, Ledger};
use crate::cache::{LoadError, LoadErrorKind};
use crate::origin::{Backend, Row, load_rows};
use crate::topology::model::group::CacheGroup;

/// The number of keys per origin call.
const BATCH_KEYS: usize = 500;

/// The number of concurrent origin calls, kept low because the database may be in production use.
const MAX_CONCURRENT_CALLS: usize = 4;

/// How long one call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Verification stops after this many failed calls, because each can take the full timeout.
const MAX_FAILED_CALLS: usize = 8;

/// The maximum number of differences listed in the report.
const MAX_DIFFERENCES: usize = 10;

/// The length to which reported keys are truncated.
const MAX_KEY_CHARS: usize = 64;

/// The source of truth for verification.
#[derive(Clone, Debug)]
pub(crate) struct GroundTruth {
    /// The origin of the group.
    pub(crate) origin: Arc<dyn Backend>,
    /// The group that the run reads.
    pub(crate) group: CacheGroup,
}

/// The result of comparing responses with the origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// Keys whose last reply was compared with the origin's row.
    pub keys_compared: u64,
    /// Keys whose last reply differed from the origin's row.
    pub keys_different: u64,
    /// Keys whose responses changed during the run. This alone is not a failure.
    pub keys_changed: u64,
    /// Keys that could not be loaded from the origin.
    pub keys_failed: u64,
    /// The first few differences.
    pub differences: Vec<Difference>,
    /// The first load error.
    pub failure: Option<String>,
}

/// A key whose response differed from the origin's value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// The key, truncated.
    pub key: String,
    /// The length of the last response body; `None` if the key was reported as missing.
    pub served_bytes: Option<u64>,
    /// The length of the value; `None` if the origin has no such key.
    pub origin_bytes: Option<u64>,
}

impl Verification {
    /// Whether at least one key was compared, and no key differed or failed to load.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.keys_compared > 0 && self.keys_different == 0 && self.keys_failed == 0
    }

    fn compare(&mut self, key: &Bytes, seen: Digest, row: Row) {
        let value = match row {
            Ok(value) => value,
            Err(error) => return self.fail(1, &error),
        };
        self.keys_compared += 1;
        if Digest::of(value.as_deref()) == seen {
            return;
        }
        self.keys_different += 1;
        if self.differences.len() < MAX_DIFFERENCES {
            let key = String::from_utf8_lossy(key);
            self.differences.push(Difference {
                key: key.chars().take(MAX_KEY_CHARS).collect(),
                served_bytes: match seen {
                    Digest::Absent => None,
                    Digest::Body { length, .. } => Some(length.into()),
                },
                origin_bytes: value.map(|value| value.len() as u64),
            });
        }
    }

    fn fail(&mut self, keys: u64, error: &LoadError) {
        self.keys_failed += keys;
        self.failure.get_or_insert_with(|| error.to_string());
    }
}

/// Loads each key recorded in `ledger` from the origin and compares it. Keys that were never read are skipped.
pub(super) async fn verify(truth: &GroundTruth, ledger: &Ledger, keys: &Keys) -> Verification {
    let mut found = Verification {
        keys_changed: ledger.changed(),
        ..Verification::default()
    };
    let mut seen = ledger.seen();
    let batches = std::iter::from_fn(|| {
        let batch: Vec<_> = seen.by_ref().take(BATCH_KEYS).collect();
        (!batch.is_empty()).then_some(batch)
    });
    let calls = batches.map(async |batch| {
        let names: Vec<_> = batch.iter().map(|(index, _)| keys.key(*index)).collect();
        let rows = load(truth, &names).await;
        (batch, names, rows)
    });
    let mut calls = stream::iter(calls).buffered(MAX_CONCURRENT_CALLS);
    let mut failed_calls = 0;
    while let Some((batch, names, rows)) = calls.next().await {
        match rows {
            Ok(rows) => {
                for ((name, (_, seen)), row) in names.iter().zip(batch).zip(rows) {
                    found.compare(name, seen, row);
                }
            }
            Err(error) => {
                found.fail(names.len() as u64, &error);
                failed_calls += 1;
            }
        }
        if failed_calls == MAX_FAILED_CALLS {
            let attempted = found.keys_compared + found.keys_failed;
            found.keys_failed += ledger.seen().count() as u64 - attempted;
            break;
        }
    }
    found
}

async fn load(truth: &GroundTruth, names: &[Bytes]) -> Result<Vec<Row>, LoadError> {
    let rows = load_rows(&*truth.origin, &truth.group, names);
    let rows = timeout(CALL_TIMEOUT, rows).await;
    rows.unwrap_or_else(|_| {
        let message = format!("origin query timed out after {CALL_TIMEOUT:?}");
        Err(LoadError::new(LoadErrorKind::Timeout, message))
    })
}

#[cfg(test)]
mod tests {
    use super::super::connection::Reply;
    use super::super::plan::tests::options;
    use super::super::plan::{Options, Plan};
    use super::*;
    use crate::config::{SourceFile, parse_groups};
    use crate::ids::{Epoch, Generation, GroupId};
    use crate::origin::from_csv;
    use crate::origin::memory::Faults;

    fn truth(rows: &str, faults: Faults) -> GroundTruth {
        let text = "[groups.t]\ntable='t'\nkey_column='k'\nvalue_column='v'\nttl='1m'\n";
        let file = SourceFile { name: "g", text };
        let (name, definition) = parse_groups(file).unwrap().remove(0);
        GroundTruth {
            origin: from_csv("t", rows, faults).unwrap(),
            group: CacheGroup {
                id: GroupId(1),
                name: name.into(),
                generation: Generation(1),
                copies_since: Epoch(0),
                definition,
            },
        }
    }

    fn keys(count: u64) -> Keys {
        let options = Options {
            keys: count,
            key_format: "k{}".into(),
            ..options()
        };
        Keys::new(&Plan::new(options).unwrap())
    }

    fn record(ledger: &Ledger, index: u64, body: Option<&[u8]>) {
        let reply = Reply {
            status: if body.is_some() { 200 } else { 404 },
            body_bytes: body.map_or(0, |body| body.len() as u64),
            body_hash: body.map_or(0, xxhash_rust::xxh3::xxh3_64),
            ..Reply::default()
        };
        ledger.record(index, &reply);
    }

    #[tokio::test]
    async fn every_seen_key_is_compared_and_differences_are_reported_by_length() {
        let count = 3 * BATCH_KEYS as u64;
        let rows: String = (1..=count)
            .map(|index| format!("k{index},v{index}\n"))
            .collect();
        let truth = truth(&format!("k,v\n{rows}"), Faults::default());
        let (keys, ledger) = (keys(count + 2), Ledger::new(count + 2));
        for index in 2..=count {
            record(&ledger, index, Some(format!("v{index}").as_bytes()));
        }
        record(&ledger, count + 1, None);
        let found = verify(&truth, &ledger, &keys).await;
        assert!(found.is_clean(), "{found:?}");
        assert_eq!(found.keys_compared, count);

        record(&ledger, 700, Some(b"else"));
        record(&ledger, 701, None);
        record(&ledger, count + 1, Some(b""));
        let found = verify(&truth, &ledger, &keys).await;
        assert!(!found.is_clean());
        assert_eq!((found.keys_different, found.keys_changed), (3, 3));
        let differences = found.differences.iter();
        let lengths: Vec<_> = differences
            .map(|d| (d.key.as_str(), d.served_bytes, d.origin_bytes))
            .collect();
        let last = format!("k{}", count + 1);
        let expected = [
            ("k700", Some(4), Some(4)),
            ("k701", None, Some(4)),
            (last.as_str(), Some(0), None),
        ];
        assert_eq!(lengths, expected);
    }

    #[tokio::test]
    async fn an_origin_that_does_not_answer_is_no_clean_verification() {
        let faults = Faults {
            failure_ratio: 1.0,
            ..Faults::default()
        };
        let (keys, ledger) = (keys(2), Ledger::new(2));
        record(&ledger, 1, Some(b"v"));
        let found = verify(&truth("k,v\nk1,v\n", faults), &ledger, &keys).await;
        assert_eq!((found.keys_compared, found.keys_failed), (0, 1));
        assert!(found.failure.is_some() && !found.is_clean());
        assert!(!Verification::default().is_clean(), "nothing was compared");
    }

    #[tokio::test(start_paused = true)]
    async fn an_origin_that_hangs_is_given_up_and_not_asked_for_all_keys() {
        let faults = Faults {
            hang_ratio: 1.0,
            ..Faults::default()
        };
        let count = 40 * BATCH_KEYS as u64;
        let (keys, ledger) = (keys(count), Ledger::new(count));
        for index in 1..=count {
            record(&ledger, index, Some(b"v"));
        }
        let began = tokio::time::Instant::now();
        let found = verify(&truth("k,v\nk1,v\n", faults), &ledger, &keys).await;
        assert_eq!(found.keys_failed, count, "{found:?}");
        let rounds = u32::try_from(MAX_FAILED_CALLS).unwrap();
        assert!(
            began.elapsed() <= CALL_TIMEOUT * rounds,
            "{:?}",
            began.elapsed()
        );
    }
}

//! Verifies the responses of a finished run against the origin.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use tokio::time::timeout;

use super::digests::{Digest, ResponseDigests};
use super::keys::Keys;
use gcache_core::cache::{LoadError, LoadErrorKind};
use gcache_core::topology::model::group::CacheGroup;
use gcache_postgres::{Backend, Row, load_rows};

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
pub struct GroundTruth {
    /// The origin of the group.
    pub origin: Arc<dyn Backend>,
    /// The group that the run reads.
    pub group: CacheGroup,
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

    fn compare(&mut self, key: &Bytes, served: Digest, row: Row) {
        let value = match row {
            Ok(value) => value,
            Err(error) => return self.fail(1, &error),
        };
        self.keys_compared += 1;
        if Digest::from_body(value.as_deref()) == served {
            return;
        }
        self.keys_different += 1;
        if self.differences.len() < MAX_DIFFERENCES {
            let key = String::from_utf8_lossy(key);
            self.differences.push(Difference {
                key: key.chars().take(MAX_KEY_CHARS).collect(),
                served_bytes: match served {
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

/// Loads each key recorded in `digests` from the origin and compares it. Keys that were never read are skipped.
pub(super) async fn verify(
    truth: &GroundTruth,
    digests: &ResponseDigests,
    keys: &Keys,
) -> Verification {
    let mut result = Verification {
        keys_changed: digests.changed(),
        ..Verification::default()
    };
    let mut recorded = digests.iter();
    let batches = std::iter::from_fn(|| {
        let batch: Vec<_> = recorded.by_ref().take(BATCH_KEYS).collect();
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
                for ((name, (_, served)), row) in names.iter().zip(batch).zip(rows) {
                    result.compare(name, served, row);
                }
            }
            Err(error) => {
                result.fail(names.len() as u64, &error);
                failed_calls += 1;
            }
        }
        if failed_calls == MAX_FAILED_CALLS {
            let attempted = result.keys_compared + result.keys_failed;
            result.keys_failed += digests.iter().count() as u64 - attempted;
            break;
        }
    }
    result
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
    use gcache_postgres::from_csv;
    use gcache_postgres::memory::Faults;
    use gcache_runtime::config::{SourceFile, parse_groups};
    use gcache_types::ids::GroupId;

    fn truth(rows: &str, faults: Faults) -> GroundTruth {
        let text = "[groups.t]\ntable='t'\nkey_column='k'\nvalue_column='v'\nttl='1m'\n";
        let file = SourceFile { name: "g", text };
        let (name, definition) = parse_groups(file).unwrap().remove(0);
        GroundTruth {
            origin: from_csv("t", rows, faults).unwrap(),
            group: CacheGroup::new(GroupId(1), name.into(), definition),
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

    fn record(digests: &ResponseDigests, index: u64, body: Option<&[u8]>) {
        let reply = Reply {
            status: if body.is_some() { 200 } else { 404 },
            body_bytes: body.map_or(0, |body| body.len() as u64),
            body_hash: body.map_or(0, xxhash_rust::xxh3::xxh3_64),
            ..Reply::default()
        };
        digests.record(index, &reply);
    }

    #[tokio::test]
    async fn every_seen_key_is_compared_and_differences_are_reported_by_length() {
        let count = 3 * BATCH_KEYS as u64;
        let rows: String = (1..=count)
            .map(|index| format!("k{index},v{index}\n"))
            .collect();
        let truth = truth(&format!("k,v\n{rows}"), Faults::default());
        let (keys, digests) = (keys(count + 2), ResponseDigests::new(count + 2));
        for index in 2..=count {
            record(&digests, index, Some(format!("v{index}").as_bytes()));
        }
        record(&digests, count + 1, None);
        let result = verify(&truth, &digests, &keys).await;
        assert!(result.is_clean(), "{result:?}");
        assert_eq!(result.keys_compared, count);

        record(&digests, 700, Some(b"else"));
        record(&digests, 701, None);
        record(&digests, count + 1, Some(b""));
        let result = verify(&truth, &digests, &keys).await;
        assert!(!result.is_clean());
        assert_eq!((result.keys_different, result.keys_changed), (3, 3));
        let differences = result.differences.iter();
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
    async fn an_unresponsive_origin_does_not_pass_verification() {
        let faults = Faults {
            failure_ratio: 1.0,
            ..Faults::default()
        };
        let (keys, digests) = (keys(2), ResponseDigests::new(2));
        record(&digests, 1, Some(b"v"));
        let result = verify(&truth("k,v\nk1,v\n", faults), &digests, &keys).await;
        assert_eq!((result.keys_compared, result.keys_failed), (0, 1));
        assert!(result.failure.is_some() && !result.is_clean());
        assert!(!Verification::default().is_clean(), "nothing was compared");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_origin_times_out_and_is_not_queried_for_all_keys() {
        let faults = Faults {
            hang_ratio: 1.0,
            ..Faults::default()
        };
        let count = 40 * BATCH_KEYS as u64;
        let (keys, digests) = (keys(count), ResponseDigests::new(count));
        for index in 1..=count {
            record(&digests, index, Some(b"v"));
        }
        let started_at = tokio::time::Instant::now();
        let result = verify(&truth("k,v\nk1,v\n", faults), &digests, &keys).await;
        assert_eq!(result.keys_failed, count, "{result:?}");
        let rounds = u32::try_from(MAX_FAILED_CALLS).unwrap();
        assert!(
            started_at.elapsed() <= CALL_TIMEOUT * rounds,
            "{:?}",
            started_at.elapsed()
        );
    }
}

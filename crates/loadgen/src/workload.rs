//! The operations that a run sends: the read command, the share of deletes and the pipeline depth. Pure.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use super::failures::Client;
use super::keys::Keys;
use super::plan::{Pacing, Plan, Target};

/// A frontend stops reading a connection that has this many keys in flight, so a deeper pipeline only queues.
const MAX_PIPELINE: usize = 1024;

const MAX_MGET_KEYS: u64 = 1000;

/// The command that reads keys over RESP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadCommand {
    /// Returns the `Cache-Status` text with the value, as HTTP does.
    #[default]
    GcacheGet,
    /// Plain `GET`, which returns only the value.
    Get,
    /// `MGET` with this many keys.
    Mget(u64),
}

impl FromStr for ReadCommand {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let command = match text.to_ascii_lowercase().as_str() {
            "gcache.get" => Some(Self::GcacheGet),
            "get" => Some(Self::Get),
            other => other
                .strip_prefix("mget:")
                .and_then(|keys| keys.parse().ok())
                .filter(|keys| (1..=MAX_MGET_KEYS).contains(keys))
                .map(Self::Mget),
        };
        command.ok_or_else(|| {
            format!("expected gcache.get, get, or mget:N with 1 to {MAX_MGET_KEYS} keys")
        })
    }
}

impl fmt::Display for ReadCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GcacheGet => f.write_str("gcache.get"),
            Self::Get => f.write_str("get"),
            Self::Mget(keys) => write!(f, "mget:{keys}"),
        }
    }
}

impl Serialize for ReadCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// One request, with the indexes of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// An HTTP GET or `GCACHE.GET`.
    Read(u64),
    /// A RESP `GET`.
    Get(u64),
    Mget(Box<[u64]>),
    Delete(u64),
}

/// The operations of a run. The default reads one key at a time, with its `Cache-Status`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Workload {
    /// The RESP command for reads; `None` for the default.
    pub command: Option<ReadCommand>,
    /// The number of commands that a connection sends at once.
    pub pipeline: Option<usize>,
    /// The share of requests that delete their key.
    pub delete_ratio: f64,
}

impl Workload {
    /// Checks the workload against the rest of the run.
    ///
    /// # Errors
    /// Returns one line per invalid option.
    pub fn check(&self, plan: &Plan, client: Client) -> Result<(), String> {
        let mut errors = Vec::new();
        let is_resp = plan.targets.iter().all(Target::is_resp);
        for (flag, is_given) in [
            ("--command", self.command.is_some()),
            ("--pipeline", self.pipeline.is_some()),
        ] {
            if is_given && !is_resp {
                errors.push(format!(
                    "{flag} requires that every --url is a redis:// or rediss:// URL"
                ));
            }
        }
        if let Some(depth) = self.pipeline {
            if !(1..=MAX_PIPELINE).contains(&depth) {
                errors.push(format!(
                    "--pipeline is {depth}; expected 1 to {MAX_PIPELINE}"
                ));
            }
            if !matches!(plan.pacing, Pacing::Closed { .. }) {
                errors.push("--pipeline requires --connections (closed loop)".into());
            }
            if client == Client::Failover {
                errors.push("--pipeline conflicts with --failover; use only one".into());
            }
        }
        if !(0.0..=1.0).contains(&self.delete_ratio) {
            let ratio = self.delete_ratio;
            errors.push(format!("--delete-ratio is {ratio}; expected 0 to 1"));
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors.join("\n"))
        }
    }

    /// Generates a request deterministically from its stream, its sequence number and the seed.
    pub(super) fn request(&self, keys: &Keys, stream: u64, number: u64) -> Request {
        let index = |number| keys.index(stream, number);
        if self.delete_ratio > 0.0 && keys.fraction(stream, number) < self.delete_ratio {
            return Request::Delete(index(number));
        }
        match self.command.unwrap_or_default() {
            ReadCommand::GcacheGet => Request::Read(index(number)),
            ReadCommand::Get => Request::Get(index(number)),
            ReadCommand::Mget(count) => {
                Request::Mget((number * count..(number + 1) * count).map(index).collect())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::options;
    use super::*;

    #[test]
    fn a_command_is_case_insensitive_and_mget_is_bounded() {
        for text in ["GET", "gcache.get", "mget:1", "MGET:1000"] {
            let command: ReadCommand = text.parse().unwrap();
            assert_eq!(command.to_string(), text.to_lowercase());
        }
        for text in ["", "set", "mget", "mget:0", "mget:1001", "get:1"] {
            assert!(text.parse::<ReadCommand>().is_err(), "{text}");
        }
    }

    #[test]
    fn deletes_have_their_share_and_the_key_distribution_of_reads() {
        let keys = Keys::new(&Plan::new(options()).unwrap());
        let workload = Workload {
            delete_ratio: 0.25,
            ..Workload::default()
        };
        let hottest = {
            let indexes: Vec<_> = (0..1000).map(|number| keys.index(0, number)).collect();
            let count = |index: &u64| indexes.iter().filter(|other| *other == index).count();
            indexes.iter().copied().max_by_key(count).unwrap()
        };
        let requests: Vec<_> = (0..20_000)
            .map(|number| workload.request(&keys, 0, number))
            .collect();
        let count =
            |request: Request| requests.iter().filter(|other| **other == request).count() as f64;
        let deletes = requests
            .iter()
            .filter(|other| matches!(other, Request::Delete(_)));
        assert!(deletes.count().abs_diff(5000) < 250);
        let ratio = count(Request::Read(hottest)) / count(Request::Delete(hottest));
        assert!((2.5..3.5).contains(&ratio), "{ratio}");
    }

    #[test]
    fn mget_reads_the_same_key_sequence_as_get() {
        let keys = Keys::new(&Plan::new(options()).unwrap());
        let workload = Workload {
            command: Some(ReadCommand::Mget(2)),
            ..Workload::default()
        };
        let expected = Request::Mget([keys.index(7, 6), keys.index(7, 7)].into());
        assert_eq!(workload.request(&keys, 7, 3), expected);
    }
}

//! Measures each member's cache size and request rates by scraping its metrics twice.

use std::time::Duration;

use http::Method;
use tokio::time::{Instant, sleep};

use gcache_core::topology::model::member::MemberRecord;
use gcache_runtime::client::{RequestLimits, ask_within};
use gcache_runtime::config::host_port;
use gcache_runtime::metrics::sample::parse;
use gcache_runtime::metrics::{CACHE_ENTRIES, CACHE_MEMORY, LOADED_KEYS, NODE_CALLS};
use gcache_runtime::task::join_all;

/// The interval between the scrapes: long enough to compute a rate, and short enough for interactive use.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout and size limit of a scrape.
const LIMITS: RequestLimits = RequestLimits {
    deadline: Duration::from_secs(1),
    body_bytes: 16 << 20,
};

/// Outcomes of lookups that were served from the cache; see [`NODE_CALLS`].
const HITS: [&str; 5] = [
    "hit",
    "negative-hit",
    "error-hit",
    "stale",
    "stale-if-error",
];

/// Outcomes of lookups that waited for a load.
const MISSES: [&str; 2] = ["miss", "collapsed"];

/// A member's cache size and request rates.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// The memory charged to entries.
    pub(super) bytes: f64,
    pub(super) entries: f64,
    /// Lookups per second.
    pub(super) requests: f64,
    /// Cache hits per second.
    pub(super) hits: f64,
    /// Keys loaded from the origin per second.
    pub(super) loads: f64,
}

/// Samples each member. A member's sample is `None` unless both scrapes succeed.
pub(super) async fn collect(members: &[&MemberRecord]) -> Vec<Option<Sample>> {
    let started_at = Instant::now();
    let first = scrape_all(members).await;
    sleep(SAMPLE_INTERVAL).await;
    let elapsed = started_at.elapsed().as_secs_f64();
    let second = scrape_all(members).await;
    let pairs = first.into_iter().zip(second);
    pairs
        .map(|(first, second)| Some(rate(first?, second?, elapsed)))
        .collect()
}

/// Converts two readings of the counters to rates. Sizes come from the second reading.
fn rate(first: Sample, second: Sample, seconds: f64) -> Sample {
    // A counter decreases if the node restarted between the scrapes.
    let rate = |first: f64, second: f64| (second - first).max(0.0) / seconds;
    Sample {
        requests: rate(first.requests, second.requests),
        hits: rate(first.hits, second.hits),
        loads: rate(first.loads, second.loads),
        ..second
    }
}

async fn scrape_all(members: &[&MemberRecord]) -> Vec<Option<Sample>> {
    join_all(members.iter().map(async |member| {
        let address = host_port(&member.host, member.admin_port);
        let url = format!("http://{address}/metrics");
        let response = ask_within(Method::GET, &url, LIMITS).await.ok()?;
        let text = str::from_utf8(&response.body).ok()?;
        response
            .status
            .is_success()
            .then(|| read(text, &member.name))
    }))
    .await
}

/// Extracts one member's values from a scrape, which in `gcache dev` covers all members.
fn read(text: &str, member: &str) -> Sample {
    let is_for_member = |node: &str| node.is_empty() || node == member;
    let samples: Vec<_> = parse(text)
        .filter(|sample| is_for_member(sample.label("node")))
        .collect();
    let sum = |name: &str, outcome: Option<&str>| -> f64 {
        let series = samples.iter().filter(|sample| {
            sample.name == name && outcome.is_none_or(|outcome| sample.label("outcome") == outcome)
        });
        series.map(|sample| sample.value).sum()
    };
    let calls = |outcome: &&str| sum(NODE_CALLS, Some(*outcome));
    let hits: f64 = HITS.iter().map(calls).sum();
    let misses: f64 = MISSES.iter().map(calls).sum();
    Sample {
        bytes: sum(CACHE_MEMORY, None),
        entries: sum(CACHE_ENTRIES, None),
        requests: hits + misses,
        hits,
        loads: sum(LOADED_KEYS, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_types::property::{Property, texts};

    #[test]
    fn a_member_is_distinguished_from_the_others_of_one_exposition() {
        let text = "# TYPE gcache_cache_entries gauge\n\
            gcache_cache_entries{node=\"n1\"} 5\n\
            gcache_cache_entries{node=\"n11\"} 70\n\
            gcache_node_calls_total{node=\"n1\",group=\"a\",outcome=\"hit\"} 3\n\
            gcache_node_calls_total{node=\"n1\",group=\"a\",outcome=\"negative-hit\"} 1\n\
            gcache_node_calls_total{node=\"n1\",group=\"b\",outcome=\"miss\"} 2\n\
            gcache_node_calls_total{node=\"n1\",group=\"b\",outcome=\"deleted\"} 9\n";
        let sample = read(text, "n1");
        assert_eq!(
            (sample.entries, sample.hits, sample.requests),
            (5.0, 4.0, 6.0)
        );
        let unlabeled = read("gcache_cache_memory_bytes 77\n", "n1");
        assert_eq!(unlabeled.bytes, 77.0);
    }

    #[test]
    fn rates_use_the_difference_between_two_scrapes() {
        let reading = |hits, bytes| Sample {
            hits,
            bytes,
            ..Sample::default()
        };
        let sample = rate(reading(100.0, 1.0), reading(300.0, 9.0), 2.0);
        assert_eq!((sample.hits, sample.bytes), (100.0, 9.0));
        assert_eq!(rate(reading(100.0, 1.0), reading(5.0, 9.0), 2.0).hits, 0.0);
    }

    #[test]
    fn the_lines_of_another_member_never_count() {
        let property = Property {
            name: "samples",
            check: |input| {
                let text = String::from_utf8_lossy(input);
                let other = format!("{CACHE_ENTRIES}{{node=\"n2\"}} 70\n{text}");
                assert_eq!(
                    read(&other, "n1").entries.to_bits(),
                    read(&text, "n1").entries.to_bits()
                );
            },
            seeds: || {
                texts(&[&format!(
                    "{CACHE_ENTRIES}{{node=\"n1\"}} 5\n{NODE_CALLS}{{outcome=\"hit\"}} 3\n"
                )])
            },
            tokens: "{ } \" , = \n NaN +Inf é",
        };
        seeded::check(&property, 500);
    }
}

//! Tests of discovery with a mock resolver and paused time.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::name::{MAX_RESULT_AGE, MISSES_MAX};
use super::*;

/// A mock resolver that returns a preset result and counts lookups.
#[derive(Clone, Default)]
struct Dns {
    response: Arc<Mutex<Option<Vec<IpAddr>>>>,
    hangs: Arc<Mutex<bool>>,
    lookups: Arc<AtomicUsize>,
}

impl Dns {
    fn set(&self, addresses: &[&str]) {
        let addresses = addresses.iter().map(|text| text.parse().unwrap());
        *self.response.lock() = Some(addresses.collect());
    }

    fn fail(&self) {
        *self.response.lock() = None;
    }

    fn resolve(&self) -> Resolve {
        let dns = self.clone();
        Arc::new(move |_| {
            dns.lookups.fetch_add(1, Ordering::Relaxed);
            let (response, hangs) = (dns.response.lock().clone(), *dns.hangs.lock());
            Box::pin(async move {
                if hangs {
                    std::future::pending::<()>().await;
                }
                response.ok_or_else(|| io::Error::other("no such name"))
            })
        })
    }

    fn start(&self, seeds: &str) -> Discovery {
        let seeds = crate::config::read_seeds(seeds).unwrap();
        let source_ip = [10, 0, 0, 9].into();
        let shutdown = Shutdown::new();
        Discovery::start_with(
            self.resolve(),
            seeds,
            source_ip,
            &Registry::new(),
            &shutdown,
        )
    }
}

fn addresses(discovery: &Discovery) -> String {
    let addresses = discovery.places();
    let texts: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    texts.join(" ")
}

/// Advances the paused clock, running background tasks meanwhile.
async fn advance(time: Duration) {
    sleep(time).await;
    // A jittered pause can round up to its full length, and so end at the same instant.
    tokio::task::yield_now().await;
}

/// Long enough for an address to expire.
const EXPIRY_TIME: Duration = REFRESH_INTERVAL.saturating_mul(MISSES_MAX + 1);

#[tokio::test(start_paused = true)]
async fn a_literal_seed_address_is_never_resolved() {
    let dns = Dns::default();
    let discovery = dns.start("10.0.0.1,[::1]:9,10.0.0.1:8001");
    discovery.settled().await;
    advance(EXPIRY_TIME).await;
    assert_eq!(addresses(&discovery), "10.0.0.1:8001 [::1]:9");
    assert_eq!(dns.lookups.load(Ordering::Relaxed), 0);
    assert!(discovery.is_fixed());
    assert_eq!(discovery.lists("10.0.0.1", 8001), ListingStatus::Yes);
    assert_eq!(discovery.lists("0:0::1", 9), ListingStatus::Yes);
    assert_eq!(discovery.lists("10.0.0.1", 8002), ListingStatus::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_name_expands_to_all_its_addresses_alongside_other_seeds() {
    let dns = Dns::default();
    dns.set(&["10.0.0.2", "10.0.0.1"]);
    let discovery = dns.start("10.0.0.1,nodes.test");
    discovery.settled().await;
    assert_eq!(addresses(&discovery), "10.0.0.1:8001 10.0.0.2:8001");
    dns.set(&["10.0.0.2", "10.0.0.1", "10.0.0.3"]);
    advance(REFRESH_INTERVAL).await;
    assert!(addresses(&discovery).contains("10.0.0.3:8001"));
    assert!(!discovery.is_fixed() && discovery.unresolved().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_address_is_ruled_out_only_after_a_minute_of_responses_without_it() {
    let dns = Dns::default();
    dns.set(&["10.0.0.1", "10.0.0.2"]);
    let discovery = dns.start("nodes.test");
    discovery.settled().await;
    assert_eq!(discovery.lists("10.0.0.1", 8001), ListingStatus::Yes);
    assert_eq!(
        discovery.lists("10.0.0.3", 8001),
        ListingStatus::Unknown,
        "a single result may be incomplete"
    );
    dns.set(&["10.0.0.1"]);
    advance(REFRESH_INTERVAL * 2).await;
    assert_eq!(discovery.lists("10.0.0.2", 8001), ListingStatus::Yes);
    advance(EXPIRY_TIME).await;
    assert_eq!(discovery.lists("10.0.0.2", 8001), ListingStatus::No);
    assert_eq!(discovery.lists("10.0.0.1", 8002), ListingStatus::No);
    assert_eq!(discovery.lists("n1.test", 8001), ListingStatus::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_failing_name_keeps_its_addresses_and_rules_out_none() {
    let dns = Dns::default();
    dns.set(&["10.0.0.1"]);
    let discovery = dns.start("nodes.test");
    advance(EXPIRY_TIME).await;
    assert_eq!(discovery.lists("10.0.0.2", 8001), ListingStatus::No);
    for is_empty in [true, false] {
        if is_empty {
            dns.set(&[]);
        } else {
            dns.fail();
        }
        advance(MAX_RESULT_AGE + REFRESH_INTERVAL).await;
        assert_eq!(addresses(&discovery), "10.0.0.1:8001");
        assert_eq!(discovery.lists("10.0.0.2", 8001), ListingStatus::Unknown);
        assert_eq!(discovery.lists("10.0.0.1", 8001), ListingStatus::Yes);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unresolved_name_delays_startup_only_up_to_the_timeout() {
    let dns = Dns::default();
    let discovery = dns.start("nodes.test");
    let started = Instant::now();
    discovery.settled().await;
    assert!(
        started.elapsed() < STARTUP_TIMEOUT,
        "a failure ends the wait"
    );
    assert_eq!(discovery.unresolved()[0].to_string(), "nodes.test:8001");
    dns.set(&["10.0.0.1"]);
    advance(UNRESOLVED_INTERVAL).await;
    assert_eq!(addresses(&discovery), "10.0.0.1:8001");

    let unresponsive = Dns::default();
    *unresponsive.hangs.lock() = true;
    let discovery = unresponsive.start("nodes.test,10.0.0.7");
    let started = Instant::now();
    discovery.settled().await;
    assert_eq!(started.elapsed(), STARTUP_TIMEOUT);
    advance(EXPIRY_TIME).await;
    assert_eq!(
        unresponsive.lookups.load(Ordering::Relaxed),
        1,
        "a pending lookup is not repeated"
    );
    assert_eq!(addresses(&discovery), "10.0.0.7:8001");
    assert_eq!(discovery.lists("10.0.0.1", 8001), ListingStatus::Unknown);
}

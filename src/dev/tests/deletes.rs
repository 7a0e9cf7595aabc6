//! Tests that no frontend serves the old value after an acknowledged delete, even if a load is in flight (P3).

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, StatusCode};

use super::*;
use gcache_core::cache::LoadError;
use gcache_core::topology::CacheGroup;
use gcache_postgres::{Administration, Loading};
use gcache_postgres::{BoxFuture, RowCallback};
use gcache_runtime::client::{ask, key_url};
use gcache_runtime::config::{Layers, SourceFile, load_layers, parse_groups};

const KEYS: usize = 6;
const WRITES: u64 = 60;
const READERS: usize = 12;

/// A short TTL and long stale windows, so that the fresh, stale and miss paths are all exercised.
const GROUPS: &str = "
[groups.g]
table = \"t\"
key_column = \"k\"
value_column = \"v\"
ttl = \"20ms\"
stale = \"1h\"
stale_if_error = \"1h\"
";

/// An origin whose values are version numbers. It reads at the start of a load and responds later, which simulates a
/// write that commits while a query result is in transit.
#[derive(Debug, Default)]
struct Versions {
    current: [AtomicU64; KEYS],
    loads: AtomicU64,
}

impl Loading for Versions {
    fn load<'a>(
        &'a self,
        _: &'a CacheGroup,
        keys: &'a [Bytes],
        deliver: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            self.loads.fetch_add(1, Ordering::Relaxed);
            let version = |key: &Bytes| {
                let index: usize = std::str::from_utf8(key).unwrap().parse().unwrap();
                self.current[index].load(Ordering::SeqCst)
            };
            let versions: Vec<_> = keys.iter().map(version).collect();
            tokio::time::sleep(Duration::from_micros(fastrand::u64(..3_000))).await;
            for (index, version) in versions.into_iter().enumerate() {
                deliver(index, Ok(Some(version.to_string().into())));
            }
            Ok(())
        })
    }
}

impl Administration for Versions {
    fn check<'a>(&'a self, _: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    fn describe(&self) -> String {
        "versions".into()
    }
}

/// Starts three nodes and two frontends, and returns the frontends' addresses.
async fn start(origin: &Arc<Versions>, shutdown: &Shutdown) -> [SocketAddr; 2] {
    let config = load_layers(&Layers::default()).unwrap().config;
    let host = IpAddr::from([127, 0, 0, 1]);
    let listeners = [(); 3].map(|()| listen((host, 0).into(), "gRPC", BACKLOG).unwrap());
    let members: Vec<Member> = (1..)
        .zip(&listeners)
        .map(|(number, listener)| member(number, host, listener.local_addr().unwrap()))
        .collect();
    let groups = parse_groups(SourceFile {
        name: "groups",
        text: GROUPS,
    })
    .unwrap();
    let view = static_view(members.clone(), groups).unwrap();
    let fixture = Fixture {
        config: &config,
        view: watch::channel(Arc::new(view)).1,
        origin: Arc::<Versions>::clone(origin),
        registry: Registry::new(),
        clock: Clock::pausable(),
        shutdown: shutdown.clone(),
    };
    for (member, listener) in members.iter().zip(listeners) {
        fixture.node(member, listener);
    }
    let mut addresses = Vec::new();
    for _ in 0..2 {
        let listener = listen((host, 0).into(), "HTTP", BACKLOG).unwrap();
        addresses.push(listener.local_addr().unwrap());
        until_ready(&fixture.frontend(listener)).await.unwrap();
    }
    addresses.try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_acknowledged_delete_no_frontend_serves_the_older_value() {
    let (origin, shutdown) = (Arc::new(Versions::default()), Shutdown::new());
    let frontends = start(&origin, &shutdown).await;
    let url = |key: usize| {
        let frontend = frontends[fastrand::usize(..2)];
        key_url(
            &format!("http://{frontend}"),
            "g",
            key.to_string().as_bytes(),
        )
    };
    // The minimum version that a read which starts now must return.
    let acknowledged: [AtomicU64; KEYS] = Default::default();
    let writer = async |key: usize| {
        for version in 1..=WRITES {
            origin.current[key].store(version, Ordering::SeqCst);
            let response = ask(Method::DELETE, &url(key)).await.unwrap();
            assert_eq!(response.status, StatusCode::NO_CONTENT);
            acknowledged[key].store(version, Ordering::SeqCst);
        }
    };
    let reader = async |_| {
        let mut reads = 0_u64;
        while acknowledged
            .iter()
            .any(|version| version.load(Ordering::SeqCst) < WRITES)
        {
            let key = fastrand::usize(..KEYS);
            let min_version = acknowledged[key].load(Ordering::SeqCst);
            let response = ask(Method::GET, &url(key)).await.unwrap();
            assert_eq!(response.status, StatusCode::OK);
            let observed: u64 = std::str::from_utf8(&response.body)
                .unwrap()
                .parse()
                .unwrap();
            assert!(
                observed >= min_version,
                "key {key}: {observed} after {min_version} was acknowledged"
            );
            reads += 1;
        }
        reads
    };
    let (_, reads) = tokio::join!(
        join_all((0..KEYS).map(writer)),
        join_all((0..READERS).map(reader)),
    );
    let (reads, loads) = (
        reads.iter().sum::<u64>(),
        origin.loads.load(Ordering::Relaxed),
    );
    assert!(
        reads > WRITES && loads > WRITES,
        "{reads} reads, {loads} loads: too few to exercise the race"
    );
    // Shorter than the node's timeout for a frontend that does not close its stream.
    assert!(shutdown.finish(Duration::from_millis(1_900)).await);
}

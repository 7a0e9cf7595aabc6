//! Tests of the Cloud Map client against a mock service.

use std::net::IpAddr;

use aws_credential_types::Credentials;

use self::scripted::{CloudMap as MockCloudMap, Mood, Serving};
use super::*;
use crate::config::{Seed, read_seeds};

#[path = "../../../../../testkit/cloud_map.rs"]
mod scripted;

fn service() -> CloudMapService {
    match read_seeds("cloudmap:test/nodes").unwrap().remove(0) {
        Seed::CloudMap(service) => service,
        Seed::At(_) => panic!("expected a Cloud Map seed"),
    }
}

fn ips(numbers: impl IntoIterator<Item = u32>) -> Vec<IpAddr> {
    let numbers = numbers.into_iter();
    numbers
        .map(|n| std::net::Ipv4Addr::from(0x0a00_0000 + n).into())
        .collect()
}

async fn start_mock() -> (MockCloudMap, Serving, CloudMap, u16) {
    let scripted = MockCloudMap::default();
    let (address, serving) = scripted.serve(0).await;
    let key = Credentials::new("key", "secret", None, None, "test");
    let config = Builder::default()
        .behavior_version_latest()
        .region(aws_config::Region::new("us-east-1"))
        .credentials_provider(key)
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    let client = client(config, Some(&format!("http://{address}")));
    let cloud_map = CloudMap::new(&Registry::new());
    cloud_map.client.set(client).expect("the client is unset");
    (scripted, serving, cloud_map, address.port())
}

fn call_counts(scripted: &MockCloudMap) -> (usize, usize) {
    let calls = scripted.calls();
    let count = |operation| calls.get(operation).copied().unwrap_or_default();
    (
        count("DiscoverInstancesRevision"),
        count("DiscoverInstances"),
    )
}

#[tokio::test]
async fn instances_are_listed_when_the_revision_changes() {
    let (scripted, _serving, cloud_map, _) = start_mock().await;
    let lookup = async || cloud_map.lookup(&service()).await.unwrap();
    // An empty list is refetched without a revision check.
    assert_eq!(lookup().await, ips([]));
    assert_eq!(lookup().await, ips([]));
    assert_eq!(call_counts(&scripted), (0, 2));
    assert!(scripted.authorization().contains("Credential=key/"));
    scripted.register(ips([3, 1, 2]));
    assert_eq!(lookup().await, ips([1, 2, 3]));
    // The first list is cached without a revision.
    assert_eq!(lookup().await, ips([1, 2, 3]));
    assert_eq!(call_counts(&scripted), (1, 2));
    for _ in 0..5 {
        assert_eq!(lookup().await, ips([1, 2, 3]));
    }
    assert_eq!(call_counts(&scripted), (5, 0));
    scripted.register(ips([4]));
    assert_eq!(lookup().await, ips([4]));
    assert_eq!(call_counts(&scripted), (1, 1));
}

#[tokio::test]
async fn unhealthy_instances_are_included_last() {
    let (scripted, _serving, cloud_map, _) = start_mock().await;
    let many = ips(0..1000);
    scripted.set(
        many.iter()
            .enumerate()
            .map(|(n, &address)| (address, n >= 900)),
    );
    let addresses = cloud_map.lookup(&service()).await.unwrap();
    assert_eq!(addresses.len(), 1000);
    assert_eq!(addresses[..100], many[900..]);
}

#[tokio::test]
async fn errors_have_a_message_and_a_kind() {
    let (scripted, serving, cloud_map, port) = start_mock().await;
    scripted.register(ips([1]));
    let service = service();
    cloud_map.lookup(&service).await.unwrap();
    for (behavior, kind, reason) in [
        (
            Mood::Throttles,
            io::ErrorKind::QuotaExceeded,
            "throttling requests",
        ),
        (
            Mood::Denies,
            io::ErrorKind::PermissionDenied,
            "servicediscovery:DiscoverInstances",
        ),
    ] {
        scripted.is(behavior);
        let error = cloud_map.lookup(&service).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    scripted.is(Mood::Answers);
    assert_eq!(cloud_map.lookup(&service).await.unwrap(), ips([1]));
    drop(serving);
    let error = loop {
        // Open connections close shortly after the server is dropped.
        match cloud_map.lookup(&service).await {
            Ok(_) => tokio::task::yield_now().await,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), io::ErrorKind::NotConnected, "{error}");
    let (_, _restarted) = scripted.serve(port).await;
    assert_eq!(cloud_map.lookup(&service).await.unwrap(), ips([1]));
}

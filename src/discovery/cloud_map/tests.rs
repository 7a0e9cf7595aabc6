//! Tests of the Cloud Map client against a mock service.

use std::net::IpAddr;

use aws_credential_types::Credentials;

use self::scripted::{CloudMap as Scripted, Mood, Serving};
use super::*;
use crate::config::{Seed, read_seeds};

#[path = "../../../testkit/cloud_map.rs"]
mod scripted;

fn service() -> Registered {
    match read_seeds("cloudmap:test/nodes").unwrap().remove(0) {
        Seed::CloudMap(service) => service,
        Seed::At(_) => panic!("expected a Cloud Map seed"),
    }
}

fn ips(numbers: impl IntoIterator<Item = u32>) -> Vec<IpAddr> {
    let each = numbers.into_iter();
    each.map(|n| std::net::Ipv4Addr::from(0x0a00_0000 + n).into())
        .collect()
}

async fn scripted() -> (Scripted, Serving, CloudMap, u16) {
    let scripted = Scripted::default();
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

fn counted(scripted: &Scripted) -> (usize, usize) {
    let calls = scripted.calls();
    let of = |operation| calls.get(operation).copied().unwrap_or_default();
    (of("DiscoverInstancesRevision"), of("DiscoverInstances"))
}

#[tokio::test]
async fn the_list_is_asked_for_when_its_revision_is_another() {
    let (scripted, _serving, cloud_map, _) = scripted().await;
    let all = async || cloud_map.look_up(&service()).await.unwrap();
    // An empty list is refetched without a revision check.
    assert_eq!(all().await, ips([]));
    assert_eq!(all().await, ips([]));
    assert_eq!(counted(&scripted), (0, 2));
    assert!(scripted.authorization().contains("Credential=key/"));
    scripted.register(ips([3, 1, 2]));
    assert_eq!(all().await, ips([1, 2, 3]));
    // The first list is cached without a revision.
    assert_eq!(all().await, ips([1, 2, 3]));
    assert_eq!(counted(&scripted), (1, 2));
    for _ in 0..5 {
        assert_eq!(all().await, ips([1, 2, 3]));
    }
    assert_eq!(counted(&scripted), (5, 0));
    scripted.register(ips([4]));
    assert_eq!(all().await, ips([4]));
    assert_eq!(counted(&scripted), (1, 1));
}

#[tokio::test]
async fn unhealthy_instances_count_and_come_last() {
    let (scripted, _serving, cloud_map, _) = scripted().await;
    let many = ips(0..1000);
    scripted.set(
        many.iter()
            .enumerate()
            .map(|(n, &address)| (address, n >= 900)),
    );
    let found = cloud_map.look_up(&service()).await.unwrap();
    assert_eq!(found.len(), 1000);
    assert_eq!(found[..100], many[900..]);
}

#[tokio::test]
async fn what_goes_wrong_is_said_in_words_and_by_its_kind() {
    let (scripted, serving, cloud_map, port) = scripted().await;
    scripted.register(ips([1]));
    let service = service();
    cloud_map.look_up(&service).await.unwrap();
    for (mood, kind, reason) in [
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
        scripted.is(mood);
        let error = cloud_map.look_up(&service).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    scripted.is(Mood::Answers);
    assert_eq!(cloud_map.look_up(&service).await.unwrap(), ips([1]));
    drop(serving);
    let error = loop {
        // Open connections close shortly after the server is dropped.
        match cloud_map.look_up(&service).await {
            Ok(_) => tokio::task::yield_now().await,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), io::ErrorKind::NotConnected, "{error}");
    let (_, _again) = scripted.serve(port).await;
    assert_eq!(cloud_map.look_up(&service).await.unwrap(), ips([1]));
}

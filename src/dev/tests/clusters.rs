//! Tests a node and a frontend that belong to different clusters, as after a recovery or when another environment
//! reuses the node's address. Group IDs and epochs can collide between clusters.

use http::{Method, StatusCode};

use super::*;
use gcache_core::topology::placement::place;
use gcache_postgres::from_csv;
use gcache_postgres::memory::Faults;
use gcache_runtime::client::{HttpResponse, ask, key_url};
use gcache_runtime::config::{Layers, SourceFile, load_layers, parse_groups};
use gcache_types::ids::Epoch;

/// The name of each cluster's only group. Both groups have the same ID.
const GROUPS: [&str; 2] = ["ours", "theirs"];

/// Builds a view of `cluster` whose only group is `group`.
fn build_view(cluster: &str, member: &Member, group: &str) -> Arc<View> {
    let text = format!(
        "[groups.{group}]\ntable = 't'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '60s'\n"
    );
    let name = "groups";
    let groups = parse_groups(SourceFile { name, text: &text }).unwrap();
    let members = vec![member.clone()];
    let fixed = static_view(members.clone(), groups).unwrap();
    let groups = fixed
        .cache_groups()
        .map(|group| gcache_core::topology::CacheGroup::clone(group));
    let table = place(&members, None, Epoch(1));
    let view = View::build(cluster, Epoch(1), members, &table, groups.collect());
    Arc::new(view.unwrap())
}

#[tokio::test]
async fn a_node_rejects_callers_that_follow_another_cluster() {
    let config = load_layers(&Layers::default()).unwrap().config;
    let host = IpAddr::from([127, 0, 0, 1]);
    let listener = listen((host, 0).into(), "gRPC", BACKLOG).unwrap();
    let member = member(1, host, listener.local_addr().unwrap());
    let [old_view, new_view] = [("1", GROUPS[0]), ("2", GROUPS[1])]
        .map(|(cluster, group)| build_view(cluster, &member, group));
    let (nodes, node_view) = watch::channel(Arc::clone(&old_view));
    let (frontends, frontend_view) = watch::channel(Arc::clone(&old_view));
    let (shutdown, registry) = (Shutdown::new(), Registry::new());
    let fixture = |view| Fixture {
        config: &config,
        view,
        origin: from_csv("t", "k,v\na,1\n", Faults::default()).unwrap(),
        registry: registry.clone(),
        clock: Clock::pausable(),
        shutdown: shutdown.clone(),
    };
    fixture(node_view).node(&member, listener);
    let http = listen((host, 0).into(), "HTTP", BACKLOG).unwrap();
    let url = |group: &str| {
        let base = format!("http://{}", http_address(&http));
        key_url(&base, group, b"a")
    };
    let [old_url, new_url] = GROUPS.map(url);
    let ready = fixture(frontend_view).frontend(http);
    until_ready(&ready).await.unwrap();
    let get = async |url: &str| -> HttpResponse { ask(Method::GET, url).await.unwrap() };
    assert_eq!(get(&old_url).await.status, StatusCode::OK);

    // The node switches clusters, as in a recovery, before the frontend does.
    nodes.send_replace(Arc::clone(&new_view));
    for method in [Method::GET, Method::DELETE] {
        let response = ask(method.clone(), &old_url).await.unwrap();
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "{method}");
    }
    // The frontend switches too.
    frontends.send_replace(new_view);
    until_ready(&ready).await.unwrap();
    assert_eq!(get(&new_url).await.status, StatusCode::OK);
    assert_eq!(get(&old_url).await.status, StatusCode::NOT_FOUND);
    assert!(shutdown.finish(Duration::from_secs(5)).await);
}

fn http_address(listener: &TcpListener) -> SocketAddr {
    listener.local_addr().unwrap()
}

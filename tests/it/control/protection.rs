//! Nodes in ECS tasks, with a mock ECS agent.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use axum::Router;
use axum::routing::put;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::testkit::builder::Builder;
use crate::testkit::process::{GCACHE, Start};
use crate::testkit::rows::group;
use crate::testkit::wait::until;

/// The agent's last request, and whether ECS grants requests.
#[derive(Clone, Default)]
struct Agent(Arc<Mutex<(Option<Value>, bool)>>);

impl Agent {
    async fn serve(&self) -> SocketAddr {
        let own = self.clone();
        let answer = async move |body: String| {
            let mut agent = own.0.lock();
            let asked: Value = serde_json::from_str(&body).unwrap_or_default();
            agent.0 = Some(asked.clone());
            if agent.1 {
                json!({ "protection": asked }).to_string()
            } else {
                json!({ "failure": { "Reason": "DEPLOYMENT_BLOCKED" } }).to_string()
            }
        };
        let app = Router::new().route("/api/task-protection/v1/state", put(answer));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("the listener is bound");
        tokio::spawn(async move { axum::serve(listener, app).await });
        address
    }

    /// Waits until the requested task protection is `wanted`.
    async fn protects(&self, wanted: bool) {
        until(&format!("protected: {wanted}"), async || {
            match self.0.lock().0.clone() {
                Some(asked) if asked["ProtectionEnabled"] == wanted => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
}

#[tokio::test]
async fn a_voter_is_protected_while_another_is_missing_even_if_ecs_first_refuses() {
    let agent = Agent::default();
    let uri: &'static str = format!("http://{}/api", agent.serve().await).leak();
    let mut grown = Builder::new(3).build();
    grown.env = vec![("ECS_AGENT_URI", uri)];
    // The first voter is the first to release its protection.
    grown.run_with(0, &["--bootstrap"]);
    grown.complete(1).await;
    grown.env = Vec::new();
    grown.run(1);
    grown.run(2);
    grown.complete(3).await;
    grown.kill(&[2]);
    // The request is refused at first, and retried.
    agent.protects(true).await;
    agent.0.lock().1 = true;
    let shown = ["gcache_node_task_protection_info"];
    until(
        "the node knows that it is protected",
        async || match crate::harness::metrics::sum(grown.node_admin(0), shown[0], &[]).await {
            1.0 => Ok(()),
            other => Err(other),
        },
    )
    .await;
    grown.run(2);
    agent.protects(false).await;
}

#[tokio::test]
async fn groups_come_from_a_variable_or_from_stdin_where_there_is_no_file() {
    let grown = Builder::new(1).start().await;
    let (first, second) = (
        group("scores", "ttl = '60s'"),
        group("others", "ttl = '60s'"),
    );
    let seeds = grown.seeds();
    let env = [("GCACHE_SEEDS", seeds.as_str()), ("GROUPS", first.as_str())];
    let start = Start::new("command", grown.folder()).env(&env);
    let ended = start
        .gcache(&["group", "apply", "env:GROUPS"])
        .ended()
        .await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let ended = start
        .gcache(&["group", "apply", "env:NOTHING"])
        .ended()
        .await;
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(ended.stderr.contains("env:NOTHING"), "{ended:?}");
    grown.write("groups.toml", &second);
    let mut command = Command::new("sh");
    command.args(["-c", "\"$0\" group apply - <groups.toml", *GCACHE]);
    let ended = start.spawn(command).ended().await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let groups = grown.json(&["group", "list"]).await.to_string();
    assert!(
        groups.contains("scores") && groups.contains("others"),
        "{groups}"
    );
}

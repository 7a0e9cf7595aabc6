//! The manifests in config/kubernetes agree with the settings that the executable derives from them.
//!
//! tests/release/kubernetes runs them against a Kubernetes control plane.

use std::path::Path;

use gcache_runtime::config::parse_duration;
use yaml_rust2::{Yaml, YamlLoader};

use super::bad_input::{files, run_in};

/// A StatefulSet or Deployment, and the effective settings of its container.
struct Workload {
    spec: Yaml,
    settings: toml::Table,
}

fn read(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/kubernetes");
    std::fs::read_to_string(directory.join(name)).expect("the file exists")
}

fn text(value: &Yaml) -> &str {
    value.as_str().expect("a string")
}

fn items(list: &Yaml) -> &[Yaml] {
    list.as_vec().expect("a list")
}

/// A value that Kubernetes could supply for an `env` entry.
fn example_value(entry: &Yaml) -> &'static str {
    let source = &entry["valueFrom"];
    match source["fieldRef"]["fieldPath"].as_str() {
        Some("status.podIP") => "10.244.1.1",
        // A label that the pod does not have.
        Some(_) => "",
        None if source["secretKeyRef"].is_badvalue() => "1",
        None => "postgres://gcache@db.example.com/app",
    }
}

impl Workload {
    async fn load(role: &str) -> Self {
        let documents = YamlLoader::load_from_str(&read(&format!("{role}.yaml"))).expect("YAML");
        let mut specs = documents.iter().map(|document| &document["spec"]);
        let spec = specs.find(|spec| !spec["template"].is_badvalue());
        let spec = spec.expect("a workload").clone();
        let container = &spec["template"]["spec"]["containers"][0];

        let config_maps = read("common.env") + &read(&format!("{role}.env"));
        let lines = config_maps.lines().filter(|line| !line.starts_with('#'));
        let mut env: Vec<_> = lines.filter_map(|line| line.split_once('=')).collect();
        for entry in items(&container["env"]) {
            env.push((text(&entry["name"]), example_value(entry)));
        }
        let args: Vec<_> = items(&container["args"]).iter().map(text).collect();
        let command = format!("{} --print-config", args.join(" "));
        let ended = run_in(files().path(), &env, &command).await;
        assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""), "{role}");
        let settings = ended.stdout.parse().expect("TOML");
        Self { spec, settings }
    }

    fn setting(&self, name: &str) -> &toml::Value {
        let (section, key) = name.split_once('.').expect("SECTION.KEY");
        &self.settings[section][key]
    }

    fn assert_port(&self, name: &str, setting: &str) {
        let ports = items(&self.spec["template"]["spec"]["containers"][0]["ports"]);
        let port = ports.iter().find(|port| text(&port["name"]) == name);
        let number = port.expect("a named port")["containerPort"].as_i64();
        assert_eq!(number, self.setting(setting).as_integer(), "{setting}");
    }

    /// Asserts that the grace period exceeds the setting `delay` plus `process.shutdown_grace`.
    fn assert_grace_period_covers(&self, delay: &str) {
        let seconds = |name| {
            let value = self.setting(name).as_str().expect("a string");
            parse_duration(value).expect("a duration").as_secs()
        };
        let needed = seconds(delay) + seconds("process.shutdown_grace");
        let period = self.spec["template"]["spec"]["terminationGracePeriodSeconds"].as_i64();
        let period = u64::try_from(period.expect("a grace period")).expect("a positive number");
        assert!(period > needed, "{period} s, but stopping takes {needed} s");
    }
}

#[tokio::test]
async fn the_kubernetes_manifests_agree_with_the_settings() {
    let node = Workload::load("node").await;
    node.assert_port("grpc", "node.grpc_port");
    node.assert_port("raft", "node.raft_port");
    node.assert_port("admin", "process.admin_port");
    node.assert_grace_period_covers("node.leave_timeout");

    let replicas = node.spec["replicas"].as_i64().unwrap();
    let expected = node.setting("cluster.bootstrap_expect").as_integer();
    assert_eq!(expected, Some(replicas));
    let service = text(&node.spec["serviceName"]);
    let seeds = node.setting("cluster.seeds").to_string();
    for ordinal in 0..replicas {
        let name = format!("gcache-node-{ordinal}.{service}");
        assert!(seeds.contains(&name), "{name} is not in {seeds}");
    }

    let frontend = Workload::load("frontend").await;
    frontend.assert_port("http", "frontend.port");
    frontend.assert_port("resp", "resp.port");
    frontend.assert_port("admin", "process.admin_port");
    frontend.assert_grace_period_covers("frontend.drain_delay");
}

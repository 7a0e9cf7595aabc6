//! `gcache monitoring`: writes the embedded files of `grafana/`, adapted to an installation's addresses.

pub(super) mod args;

use std::path::Path;

use self::args::Monitoring;
use super::failure::Failure;
use super::print::write;

/// Files by their path below `grafana/`.
macro_rules! files {
    ($($path:literal),+ $(,)?) => {
        [$(($path, include_str!(concat!("../../../grafana/", $path)))),+]
    };
}

const FILES: [(&str, &str); 21] = files![
    "dashboards/alb.json",
    "dashboards/changes.json",
    "dashboards/cost.json",
    "dashboards/database.json",
    "dashboards/ecs.json",
    "dashboards/experiments.json",
    "dashboards/faults.json",
    "dashboards/grpc.json",
    "dashboards/hash.json",
    "dashboards/latency.json",
    "dashboards/memory.json",
    "dashboards/overview.json",
    "dashboards/raft.json",
    "dashboards/singleflight.json",
    "exporter/yace.yml",
    "prometheus/alerts.yml",
    "prometheus/prices.yml",
    "prometheus/prometheus.yml",
    "prometheus/recording.yml",
    "provisioning/dashboards/gcache.yml",
    "provisioning/datasources/prometheus.yml",
];

/// Grafana logs an error at startup for each missing provisioning directory.
const EMPTY_DIRECTORIES: [&str; 2] = ["provisioning/alerting", "provisioning/plugins"];

/// A string in an embedded file, and its replacement.
type Substitution = (&'static str, String);

/// Writes the files into the output directory.
pub(super) fn unpack(args: &Monitoring) -> Result<(), Failure> {
    let directory = std::path::absolute(&args.folder);
    let directory = directory.map_err(|error| failed(&args.folder, &error))?;
    // An invalid variable must fail the command before it overwrites anything.
    let mut files = Vec::new();
    for (path, text) in FILES {
        files.push((
            path,
            substitute(text, &substitutions(path, args, &directory)?),
        ));
    }
    for (path, text) in files {
        let path = directory.join(path);
        let parent = path.parent().unwrap_or(&directory);
        std::fs::create_dir_all(parent).map_err(|error| failed(parent, &error))?;
        std::fs::write(&path, text).map_err(|error| failed(&path, &error))?;
    }
    for path in EMPTY_DIRECTORIES.map(|path| directory.join(path)) {
        std::fs::create_dir_all(&path).map_err(|error| failed(&path, &error))?;
    }
    let directory = directory.display();
    let usage = format!(
        "Prometheus: --config.file={directory}/prometheus/prometheus.yml\n\
         Grafana: GF_PATHS_PROVISIONING={directory}/provisioning\n"
    );
    write(usage.as_bytes(), false)
}

/// Returns the substitutions for the embedded file at `path`.
fn substitutions(
    path: &str,
    args: &Monitoring,
    directory: &Path,
) -> Result<Vec<Substitution>, Failure> {
    let optional = |default: &'static str, value: Option<String>| -> Substitution {
        (default, value.unwrap_or_else(|| default.to_owned()))
    };
    let targets = |address: &str| {
        if address == Monitoring::NONE {
            "[]".to_owned()
        } else {
            format!("[\"{address}\"]")
        }
    };
    let environment = &args.environment;
    Ok(match path {
        "prometheus/prometheus.yml" => vec![
            (
                "http://nodes.gcache.internal:2112/targets",
                args.targets.clone(),
            ),
            (
                "labels: { cluster: gcache }",
                format!("labels: {{ cluster: {environment} }}"),
            ),
            ("[\"localhost:9093\"]", targets(&args.alertmanager)),
            ("[\"localhost:5000\"]", targets(&args.exporter)),
        ],
        "prometheus/alerts.yml" => vec![
            optional("http://localhost:3000", args.grafana_url()?),
            optional(
                "https://gcache.example/docs/runbooks.md",
                args.runbook_url()?,
            ),
        ],
        "exporter/yace.yml" => vec![
            ("^gcache$", format!("^{}$", environment.replace('.', "[.]"))),
            optional("us-east-1", args.region()?),
        ],
        "provisioning/datasources/prometheus.yml" => {
            vec![("http://localhost:9090", args.prometheus.clone())]
        }
        "provisioning/dashboards/gcache.yml" => {
            // A JSON string is a valid YAML string, whatever the path contains.
            let dashboards =
                serde_json::Value::from(directory.join("dashboards").to_string_lossy());
            vec![("/var/lib/grafana/dashboards/gcache", dashboards.to_string())]
        }
        _ => Vec::new(),
    })
}

/// Applies all substitutions to `text`, but none to the result of another.
fn substitute(text: &str, substitutions: &[Substitution]) -> String {
    let Some(((from, to), rest)) = substitutions.split_first() else {
        return text.to_owned();
    };
    let parts: Vec<String> = text
        .split(*from)
        .map(|part| substitute(part, rest))
        .collect();
    parts.join(to.as_str())
}

fn failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Failed(format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser;

    use super::*;

    fn collect_files(directory: &Path, paths: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect_files(&path, paths)
            } else {
                let root = concat!(env!("CARGO_MANIFEST_DIR"), "/grafana/");
                paths.insert(path.to_str().unwrap().replace(root, ""));
            }
        }
    }

    #[test]
    fn every_file_is_embedded() {
        let mut paths = BTreeSet::new();
        for directory in ["dashboards", "exporter", "provisioning", "prometheus"] {
            let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("grafana")
                .join(directory);
            collect_files(&directory, &mut paths);
        }
        paths.retain(|path| !path.contains("/tests/") && !path.contains("example"));
        assert_eq!(paths, FILES.map(|(path, _)| path.to_owned()).into());
    }

    fn parse(directory: &Path, flags: &[&str]) -> Result<Monitoring, clap::Error> {
        #[derive(Parser)]
        struct Command {
            #[command(flatten)]
            args: Monitoring,
        }
        let command = ["monitoring", directory.to_str().unwrap()];
        Ok(Command::try_parse_from(command.iter().chain(flags))?.args)
    }

    #[test]
    fn every_substituted_text_occurs_in_its_file() {
        let args = parse(Path::new("out"), &[]).unwrap();
        for (path, text) in FILES {
            for (from, _) in substitutions(path, &args, &args.folder).unwrap() {
                assert!(text.contains(from), "{path} lacks {from}");
            }
        }
    }

    #[test]
    fn the_written_files_use_the_given_addresses() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("new #1: x");
        let flags = [
            "--targets=http://node-1:2112/targets",
            "--prometheus=http://prometheus:9090",
            "--grafana-url=https://example.com/grafana/",
            "--runbook-url=http://localhost:3000/public/runbooks?v=1",
            "--alertmanager=[::1]:9093",
            "--exporter=none",
            "--region=eu-west-1",
            "--environment=prod",
        ];
        unpack(&parse(&directory, &flags).unwrap()).unwrap();
        let read = |path: &str| std::fs::read_to_string(directory.join(path)).unwrap();
        let dashboards = format!("path: \"{}/dashboards\"\n", directory.display());
        for (path, expected) in [
            (
                "prometheus/prometheus.yml",
                "url: \"http://node-1:2112/targets\"",
            ),
            ("prometheus/prometheus.yml", "cluster: prod }"),
            ("prometheus/prometheus.yml", "targets: [\"[::1]:9093\"]"),
            ("prometheus/prometheus.yml", "targets: []"),
            ("prometheus/alerts.yml", "https://example.com/grafana"),
            (
                "prometheus/alerts.yml",
                "http://localhost:3000/public/runbooks?v=1",
            ),
            ("exporter/yace.yml", "^prod$"),
            ("exporter/yace.yml", "eu-west-1"),
            (
                "provisioning/datasources/prometheus.yml",
                "url: http://prometheus:9090\n",
            ),
            ("provisioning/dashboards/gcache.yml", dashboards.as_str()),
        ] {
            let text = read(path);
            assert!(text.contains(expected), "{path} lacks {expected}");
            yaml_rust2::YamlLoader::load_from_str(&text).unwrap();
        }
        assert!(!read("prometheus/alerts.yml").contains("example.com/grafana/\""));
        assert!(
            EMPTY_DIRECTORIES
                .iter()
                .all(|path| directory.join(path).is_dir())
        );
    }

    #[test]
    fn values_that_would_corrupt_a_file_are_rejected() {
        for flag in [
            "--targets=nodes:2112/targets",
            "--prometheus=http://a b",
            "--grafana-url=/grafana",
            "--grafana-url=https://example.com/?org=1",
            "--runbook-url=https://example.com/a#b",
            "--runbook-url=https://example.com/{{.}}",
            "--runbook-url=https://example.com/it's",
            "--exporter=localhost",
            "--alertmanager=http://localhost:9093",
            "--region=a]",
            "--environment=",
        ] {
            assert!(parse(Path::new("out"), &[flag]).is_err(), "{flag}");
        }
    }
}

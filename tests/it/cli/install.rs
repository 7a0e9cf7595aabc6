//! What an installed executable carries with it: its commit, allocator options, completions and man pages.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::process::{Ended, Start};
use crate::testkit::wait::until;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const COMMIT: &str = env!("BUILD_COMMIT");

async fn run(env: &[(&str, &str)], args: &[&str]) -> Ended {
    let folder = tempfile::tempdir().unwrap();
    let start = Start::new("command", folder.path()).env(env);
    start.gcache(args).ended().await
}

async fn stdout(args: &[&str]) -> String {
    let ended = run(&[], args).await;
    assert_eq!(ended.code, Some(0), "{args:?}: {}", ended.stderr);
    assert_eq!(ended.stderr, "", "{args:?}");
    ended.stdout
}

/// The executable's effective jemalloc options, with `overrides` appended to `_RJEM_MALLOC_CONF`.
async fn allocator_options(overrides: &str) -> Value {
    let options = format!("stats_print:true,stats_print_opts:Jmdablxe{overrides}");
    let ended = run(&[("_RJEM_MALLOC_CONF", &options)], &["--version"]).await;
    let statistics: Value = serde_json::from_str(&ended.stderr).expect("jemalloc prints JSON");
    statistics["jemalloc"]["opt"].clone()
}

#[tokio::test]
async fn the_allocator_options_are_linked_in_and_can_be_overridden() {
    let defaults = allocator_options("").await;
    assert_eq!(defaults["narenas"], 1);
    assert_eq!(defaults["dirty_decay_ms"], 1000);
    assert_eq!(defaults["muzzy_decay_ms"], 0);

    let overridden = allocator_options(",dirty_decay_ms:5000").await;
    assert_eq!(overridden["dirty_decay_ms"], 5000);
    assert_eq!(overridden["narenas"], 1);
}

#[tokio::test]
async fn processes_report_their_commit() {
    let version = format!("{VERSION} ({COMMIT})");
    assert_eq!(stdout(&["--version"]).await, format!("gcache {version}\n"));

    let grown = Builder::new(1).frontends(1).start().await;
    let admin = grown.node_admin(0);
    let labels = [
        format!("version=\"{VERSION}\""),
        format!("commit=\"{COMMIT}\""),
    ];
    let labels = labels.each_ref().map(String::as_str);
    let series = metrics::sum(admin, "gcache_process_info", &labels).await;
    assert_eq!(series, 1.0);
    let page = get(admin, "/").await.text();
    assert!(page.contains(&version), "{page}");
    for process in [grown.process(0), &grown.frontends[0]] {
        until("the startup line has the commit", async || {
            let log = process.stderr();
            let fields = format!("version={VERSION} commit={COMMIT}");
            log.contains(&fields).then_some(()).ok_or(log)
        })
        .await;
    }

    let top = grown.json(&["top", "--every", "1s"]).await;
    assert_eq!(top["processes"][0]["commit"], COMMIT, "{top}");
}

/// The candidates that bash offers for the last word of `line`.
async fn complete(script: &str, line: &str) -> Vec<String> {
    let driver = r#"
        source ./gcache.bash
        COMP_WORDS=("$@")
        COMP_CWORD=$(($# - 1))
        _gcache gcache "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        printf '%s\n' "${COMPREPLY[@]}"
    "#;
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("gcache.bash"), script).unwrap();
    let mut args = vec!["--norc", "-c", driver, "bash"];
    args.extend(line.split(' '));
    let bash = Start::new("bash", folder.path()).program("bash", &args);
    let ended = bash.ended().await;
    assert_eq!(ended.code, Some(0), "{line}: {}", ended.stderr);
    ended.stdout.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn shells_complete_commands_flags_and_values() {
    let bash = stdout(&["completions", "bash"]).await;
    for (line, expected) in [
        ("gcache fro", "frontend"),
        ("gcache group app", "apply"),
        ("gcache node --data-d", "--data-dir"),
        ("gcache database-role --sch", "--schema"),
        ("gcache cluster accept-restore --see", "--seeds"),
        ("gcache top --view gr", "groups"),
    ] {
        assert_eq!(complete(&bash, line).await, [expected], "{line}");
    }

    let zsh = stdout(&["completions", "zsh"]).await;
    assert!(zsh.starts_with("#compdef gcache\n") && zsh.contains("--data-dir"));
    let fish = stdout(&["completions", "fish"]).await;
    assert!(fish.contains("complete -c gcache") && fish.contains("-l data-dir"));

    let unknown = run(&[], &["completions", "csh"]).await;
    assert_eq!(unknown.code, Some(2));
    assert!(unknown.stderr.contains("zsh"), "{}", unknown.stderr);
}

/// The page's source, with hyphens unescaped.
fn man_page(directory: &Path, name: &str) -> String {
    let source = std::fs::read_to_string(directory.join(format!("{name}.1")));
    let source = source.unwrap_or_else(|error| panic!("{name}: {error}"));
    source.replace("\\-", "-")
}

#[tokio::test]
async fn every_command_has_a_man_page() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("man/man1");
    // The second run replaces the pages.
    for _ in 0..2 {
        assert_eq!(stdout(&["man", directory.to_str().unwrap()]).await, "");
    }

    // Following the references from gcache(1) must reach exactly the pages that were written.
    let mut reached = BTreeSet::new();
    let mut pending = vec!["gcache".to_owned()];
    while let Some(name) = pending.pop() {
        let page = man_page(&directory, &name);
        assert!(page.contains(&format!(".SH NAME\n{name} - ")), "{page}");
        let references = page.lines().filter_map(|line| line.strip_suffix("(1)"));
        let subcommands = references.filter(|other| other.starts_with(&format!("{name}-")));
        pending.extend(subcommands.map(str::to_owned));
        reached.insert(format!("{name}.1"));
    }
    let written = std::fs::read_dir(&directory).unwrap();
    let written = written.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(reached, written.collect::<BTreeSet<_>>());

    let page = man_page(&directory, "gcache-group-apply");
    for expected in [
        &format!(".TH GCACHE-GROUP-APPLY 1 \"\" \"gcache {VERSION} ({COMMIT})\""),
        "\\fBgcache group apply\\fR [OPTIONS]",
        "--seeds",
        ".SH EXAMPLES\n.nf\ngcache group apply ",
    ] {
        assert!(page.contains(expected), "{expected} in {page}");
    }

    let file = directory.join("gcache.1");
    let refused = run(&[], &["man", file.to_str().unwrap()]).await;
    assert_eq!(refused.code, Some(1));
    let expected = format!("failed to create {}", file.display());
    assert!(refused.stderr.contains(&expected), "{}", refused.stderr);
}

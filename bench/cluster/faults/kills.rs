//! Repeatedly kills the leader with SIGKILL under a read load.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use tempfile::TempDir;
use tokio::time::Instant;

use super::cluster::{ask, complete, configure, leader, serves, until};
use super::row;
use crate::testkit::processes::Processes;
use crate::testkit::wait::pause;

/// Keys that are read and deleted: every node owns some.
const KEYS: usize = 64;

/// Interval between reads.
const READ_EVERY: Duration = Duration::from_millis(2);

/// Measures the effect of each kill on metadata writes, deletes and reads.
pub(crate) fn measure(kills: usize, folder: &TempDir) -> anyhow::Result<String> {
    let mut cluster = configure(folder.path(), 3).frontends(1).spawn();
    complete(&cluster, 3)?;
    cluster.operate_blocking(&["group", "apply", "groups.toml"])?;
    serves(&cluster, 0)?;
    let (mut applied, mut deleted, mut reset) = (Vec::new(), Vec::new(), Vec::new());
    let (reads, failed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let is_over = AtomicBool::new(false);
    let http = cluster.http(0);
    let measured = thread::scope(|scope| {
        scope.spawn(|| {
            for key in (0..KEYS).cycle() {
                if is_over.load(Ordering::Relaxed) {
                    return;
                }
                let answer = ask(http, "GET", &format!("/v1/bench/{key}"));
                reads.fetch_add(1, Ordering::Relaxed);
                if !matches!(answer, Ok(200)) {
                    failed.fetch_add(1, Ordering::Relaxed);
                }
                pause(READ_EVERY);
            }
        });
        let measured = (0..kills).try_for_each(|kill| {
            let took = one(&mut cluster, folder, kill)?;
            applied.push(took.applied);
            deleted.push(took.deleted);
            reset.extend(took.reset);
            anyhow::Ok(())
        });
        is_over.store(true, Ordering::Relaxed);
        measured
    });
    measured?;
    let mut told = row("leader killed: `group apply` done", &applied);
    told += &row("leader killed: every key's delete acknowledged", &deleted);
    told += &row("leader killed: `group reset` acknowledged", &reset);
    told += &format!(
        "\n{} GETs meanwhile, {} of them failed.\n\n",
        reads.into_inner(),
        failed.into_inner()
    );
    Ok(told)
}

/// Recovery times after one kill.
struct Took {
    applied: Duration,
    deleted: Duration,
    reset: Option<Duration>,
}

fn one(cluster: &mut Processes, folder: &TempDir, kill: usize) -> anyhow::Result<Took> {
    let leader = leader(cluster)?;
    // A different TTL each time, so that there is a change to apply.
    let groups = format!(
        "[groups.bench]\ntable = 'rows'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '{}s'\n",
        61 + kill
    );
    std::fs::write(folder.path().join("groups.toml"), groups)?;
    let before = revision(cluster)?;
    cluster.kill(&[leader]);
    let began = Instant::now();
    let (applied, deleted, reset) = thread::scope(|scope| {
        let (cluster, http) = (&*cluster, cluster.http(0));
        let deleting = scope.spawn(move || deletes_go_on(http).map(|()| began.elapsed()));
        // Reset only after every other kill, because the reset and the apply would queue behind each other.
        let resetting = (kill % 2 == 1).then(|| {
            scope.spawn(move || acknowledged(cluster, &["group", "reset", "bench"], began))
        });
        let applied = committed(cluster, began, before);
        let deleted = deleting.join().expect("it does not panic");
        let reset = resetting.map(|reset| reset.join().expect("it does not panic"));
        (applied, deleted, reset)
    });
    cluster.run(leader);
    complete(cluster, 3)?;
    Ok(Took {
        applied: applied?,
        deleted: deleted?,
        reset: reset.transpose()?,
    })
}

/// The time from `began` until a command succeeds.
fn acknowledged(cluster: &Processes, args: &[&str], began: Instant) -> anyhow::Result<Duration> {
    until("a command is done", || cluster.operate_blocking(args))?;
    Ok(began.elapsed())
}

/// The time from `began` until the groups' revision changes, which shows that a metadata write was accepted.
/// The command itself returns once all nodes are known to have applied it.
fn committed(cluster: &Processes, began: Instant, before: u64) -> anyhow::Result<Duration> {
    thread::scope(|scope| {
        let applying =
            scope.spawn(|| acknowledged(cluster, &["group", "apply", "groups.toml"], began));
        let seen = until("a revision is committed", || {
            let now = revision(cluster)?;
            if now == before {
                bail!("still revision {now}");
            }
            Ok(began.elapsed())
        });
        applying.join().expect("it does not panic")?;
        seen
    })
}

fn revision(cluster: &Processes) -> anyhow::Result<u64> {
    let told = cluster.operate_blocking(&["group", "list", "--json"])?;
    let told: serde_json::Value = serde_json::from_str(&told)?;
    told["revision"].as_u64().context("a revision")
}

/// Waits until the deletes of all keys are acknowledged.
fn deletes_go_on(http: SocketAddr) -> anyhow::Result<()> {
    for key in 0..KEYS {
        until("a delete is acknowledged", || {
            match ask(http, "DELETE", &format!("/v1/bench/{key}"))? {
                204 => Ok(()),
                other => bail!("{other}"),
            }
        })?;
    }
    Ok(())
}

//! `gcache demo`: a measured comparison on temporary servers, which leaves nothing behind.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::all_processes;
use tempfile::TempDir;
use tokio_postgres::NoTls;

use crate::testkit::process::{Bond, Ended, Process, Start};
use crate::testkit::wait::{until, until_eq};

struct Demo {
    process: Process,
    temporary: PathBuf,
    _folder: TempDir,
}

impl Demo {
    fn start(env: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
        let temporary = folder.path().join("with space");
        fs::create_dir(&temporary).unwrap();
        let path = std::env::var("PATH").unwrap();
        let own = [("TMPDIR", temporary.to_str().unwrap()), ("PATH", &path)];
        let env = [&own, env].concat();
        let start = Start::new("demo", folder.path()).env(&env);
        Self {
            process: start.bond(Bond::Thread(Signal::SIGTERM)).gcache(&["demo"]),
            temporary,
            _folder: folder,
        }
    }

    async fn until_printed(&mut self, text: &str) {
        until(text, async || {
            let output = self.process.stderr() + &self.process.stdout();
            assert_eq!(self.process.status(), None, "{output}");
            if output.contains(text) {
                Ok(())
            } else {
                Err(output)
            }
        })
        .await;
    }

    /// Waits until it has exited, and left no file or process.
    async fn ended(self) -> Ended {
        let ended = self.process.ended().await;
        assert_eq!(
            fs::read_dir(&self.temporary).unwrap().count(),
            0,
            "{ended:?}"
        );
        until_eq("its processes", 0, async || {
            processes_in(&self.temporary).count()
        })
        .await;
        ended
    }
}

fn processes_in(folder: &std::path::Path) -> impl Iterator<Item = procfs::process::Process> {
    let all = all_processes().unwrap().flatten();
    all.filter(move |it| it.cwd().is_ok_and(|it| it.starts_with(folder)))
}

#[tokio::test]
async fn the_demo_compares_three_connections_and_leaves_a_url() {
    // The user's own settings must not reach its processes.
    let mut demo = Demo::start(&[("GCACHE_SEEDS", "127.0.0.1:1"), ("PGSSLMODE", "require")]);
    demo.until_printed("Ctrl-C stops").await;
    let output = demo.process.stdout();
    for name in ["direct ", "proxy alone ", "proxy with caching "] {
        let row = output.lines().find(|it| it.starts_with(name)).unwrap();
        let figures = row.split([' ', '%']).filter_map(|it| it.parse().ok());
        assert_eq!(figures.filter(|it: &f64| *it > 0.0).count(), 4, "{row}");
    }
    assert!(output.contains("pages had equal results"), "{output}");
    let mut sales = Vec::new();
    for url in output
        .split_whitespace()
        .filter(|it| it.starts_with("postgres://"))
    {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
        tokio::spawn(connection);
        let row = client.query_one("SELECT count(*) FROM sales", &[]).await;
        sales.push(row.unwrap().get::<_, i64>(0));
    }
    assert!(sales[0] > 300_000 && sales[0] == sales[1], "{sales:?}");
    demo.process.signal(Signal::SIGINT);
    assert_eq!(demo.ended().await.code, Some(0));
}

#[tokio::test]
async fn a_demo_that_is_stopped_while_it_starts_cleans_up() {
    let mut demo = Demo::start(&[]);
    demo.until_printed("starting three").await;
    demo.process.signal(Signal::SIGTERM);
    assert_eq!(demo.ended().await.code, Some(0));
}

#[tokio::test]
async fn a_demo_without_its_cache_fails_instead_of_measuring_the_fallback() {
    let mut demo = Demo::start(&[]);
    demo.until_printed("warming up").await;
    let is_cache = |it: &procfs::process::Process| {
        it.cmdline()
            .is_ok_and(|it| it.iter().any(|it| it == "serve"))
    };
    let cache = processes_in(&demo.temporary).find(is_cache).unwrap();
    kill(Pid::from_raw(cache.pid), Signal::SIGKILL).unwrap();
    let ended = demo.ended().await;
    assert_eq!((ended.code, ended.stdout.as_str()), (Some(1), ""));
    assert!(
        ended.stderr.contains("gcache-serve has exited"),
        "{ended:?}"
    );
}

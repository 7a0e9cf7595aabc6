//! A program written against the library of 8e120a28. Never edit it: fix the library.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gcache::cache::LoadError;
use gcache::config::{self, Layers, SourceFile};
use gcache::origin::{self, BoxFuture, Land, Origin, memory::Faults};
use gcache::topology::commands::SetGroups;
use gcache::topology::model::follow::Follow;
use gcache::topology::model::group::TableValue;
use gcache::topology::{Command, Group, GroupSpec, Source};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const GROUPS: &str = "[groups.scores]
table = 't'
key_column = 'k'
columns = ['v', 'k']
ttl = '1m'
max_value_bytes = '1KiB'
on_oversize = 'refuse'
near_cache = true";

/// Decorates a built-in origin, and requires that the group arrives as it was applied.
#[derive(Debug)]
struct Checked(Arc<dyn Origin>, GroupSpec);

impl Origin for Checked {
    fn load<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        land: &'a mut Land<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        assert_eq!(group.spec, self.1);
        self.0.load(group, keys, land)
    }

    fn check<'a>(&'a self, group: &'a Group) -> BoxFuture<'a, Result<(), LoadError>> {
        self.0.check(group)
    }

    fn describe(&self) -> String {
        self.0.describe()
    }
}

fn upserts(command: Command) -> Vec<(Arc<str>, GroupSpec)> {
    use Command::*;
    match command {
        SetGroups(set) => set.upserts,
        Audited(audited) => audited
            .command
            .map_or_else(Vec::new, |inner| upserts(*inner)),
        Join(_) | Resume(_) | SetStatus(_) | Assign(_) | PrepareMoves(_) | ActivateMoves(_)
        | AbortMoves(_) | FailOver(_) | ResetGroup(_) | RemoveMember(_) | SetPaused(_)
        | SetCopies(_) | Finalize(_) | SetVoting(_) | SetTiming(_) | LowerDown(_)
        | SetConnections(_) | ShareConnections(_) | Database(_) => Vec::new(),
    }
}

/// The packed options are documented behavior.
fn check_packing(spec: &GroupSpec) {
    assert_eq!(spec.max_value_bytes, 1 << 63 | 1 << 61 | 1 << 51 | 1024);
    let list = TableValue::Column("\0v\0k".into());
    assert!(matches!(&spec.source, Source::Table { value, .. } if *value == list));
    let followed = spec.clone().with_follow(Some(&Follow::default()));
    assert_eq!(
        followed.content_type,
        "application/json\x0010000\0serve\0bounded\0drop"
    );
    let expected = vec![("scores".into(), followed)];
    let command = Command::SetGroups(SetGroups {
        expected: 0,
        upserts: expected.clone(),
        removed: Vec::new(),
        at_unix_ms: 0,
        note: String::new(),
    });
    assert_eq!(command.version(), 13);
    assert_eq!(
        upserts(Command::decode(&command.encode()).unwrap()),
        expected
    );
}

#[tokio::main]
pub(crate) async fn main() {
    let file = SourceFile {
        name: "groups.toml",
        text: GROUPS,
    };
    let groups = config::read_groups(file).unwrap();
    check_packing(&groups[0].1);

    let layers = Layers {
        sets: vec!["resp.port=0".into(), "changes.wait=1s".into()],
        ..Layers::default()
    };
    let mut config = config::load(&layers).unwrap().config;
    (config.frontend.port, config.process.admin_port) = (0, 0);
    let rows = origin::embedded("t", "k,v\nTom,high\n", Faults::default()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let shutdown = gcache::shutdown::Shutdown::new();
    let parts = gcache::dev::Parts {
        nodes: 1,
        origin: Arc::new(Checked(rows, groups[0].1.clone())),
        groups,
        data_dir: directory.path().to_owned(),
        at_unix_ms: 0,
        lost: gcache::telemetry::LostLines::default(),
        shutdown: shutdown.clone(),
    };
    let gcache::dev::Addresses {
        http,
        admin: _,
        nodes,
    } = gcache::dev::start(&config, parts).await.unwrap();
    assert_eq!(nodes.len(), 1);

    let mut stream = tokio::net::TcpStream::connect(http).await.unwrap();
    let request = b"GET /v1/scores/Tom HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(
        response.ends_with(r#"{"v":"high","k":"Tom"}"#),
        "{response}"
    );
    shutdown.finish(Duration::from_secs(10)).await;
}

//! A program written against the library of a1f2860. Never edit it: fix the library.
//!
//! It starts no node, because dddd134 changed the signatures of `Origin::load` and `node::start`.

use gcache::config::{self, Layers, SourceFile};
use gcache::ids::NodeId;
use gcache::origin::{self, memory::Faults};
use gcache::topology::command::{Command, SetGroups};
use gcache::topology::fixed::fixed_view;
use gcache::topology::group::{GroupSpec, Source};
use gcache::topology::{Member, MemberStatus, Zone};

const GROUPS: &str =
    "[groups.scores]\ntable = 't'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1m'";

#[tokio::main]
pub(crate) async fn main() {
    let layers = Layers {
        sets: vec!["frontend.port=1234".into()],
        ..Layers::default()
    };
    assert_eq!(config::load(&layers).unwrap().config.frontend.port, 1234);

    let file = SourceFile {
        name: "groups.toml",
        text: GROUPS,
    };
    let (name, spec) = config::read_groups(file).unwrap().remove(0);
    assert!(matches!(&spec.source, Source::Table { table, .. } if table == "t"));
    assert_eq!(spec.max_value_bytes, 1 << 20);
    let spec = GroupSpec {
        content_type: "text/plain".into(),
        ..spec
    };

    let command = Command::SetGroups(SetGroups {
        expected: 0,
        upserts: vec![(name.as_str().into(), spec.clone())],
        removed: Vec::new(),
        at_unix_ms: 0,
        note: String::new(),
    });
    assert_eq!(command.version(), 1);
    assert_eq!(Command::decode(&command.encode()).unwrap(), command);

    let member = Member {
        id: NodeId(1),
        name: "node-1".into(),
        host: "127.0.0.1".into(),
        grpc_port: 8001,
        zone: Zone::new("a"),
        weight: 1,
        status: MemberStatus::Up,
    };
    let view = fixed_view(vec![member], vec![(name, spec.clone())]).unwrap();
    let group = view.group_by_name("scores").unwrap();
    assert_eq!(group.spec, spec);
    for (rows, is_loadable) in [("k,v\nTom,630\n", true), ("k,other\nTom,630\n", false)] {
        let origin = origin::embedded("t", rows, Faults::default()).unwrap();
        assert_eq!(origin.check(group).await.is_ok(), is_loadable);
    }
}

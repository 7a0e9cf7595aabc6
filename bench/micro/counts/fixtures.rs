//! The group, the cluster and the change reader of the statement paths.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::watch;

use gcache_core::cache::LoadError;
use gcache_core::changes::pgoutput::Extractor;
use gcache_core::changes::reader::{Action, ProbeResult, Reader, ReaderSettings, ReaderView};
use gcache_core::changes::rules::{DependencyId, KeyColumn, KeyConversion, RuleAction, TableRule};
use gcache_core::changes::{Event, GroupStart};
use gcache_core::topology::model::changes::ChangesState;
use gcache_core::topology::model::group::CacheGroup;
use gcache_core::topology::placement::place;
use gcache_core::topology::view::fixed::CLUSTER;
use gcache_core::topology::{Member, View};
use gcache_frontend::{ClientSecurity, FrontendContext, Views};
use gcache_node::{NodeContext, TopologySource};
use gcache_postgres::{Administration, BoxFuture, Loading, RowCallback};
use gcache_rpc::pipeline::local::LocalNode;
use gcache_runtime::clock::Clock;
use gcache_runtime::config::{RuntimeConfig, SourceFile, parse_groups};
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::Cores;
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use gcache_sql::model::admission::Admission;
use gcache_sql::model::versions::result_header;
use gcache_sql::{Binding, Dependency, Derivation, Derived, ParameterType, ValueType};
use gcache_types::hash::PARTITIONS;
use gcache_types::ids::{Epoch, GroupId, Millis, NodeId};

/// The only statement of the group `app`. It has a narrowed dependency and a table-wide one.
pub(crate) const SQL: &str =
    "SELECT b.title, a.name FROM books b JOIN authors a ON a.id = b.author_id WHERE b.id = $1";

/// Its result for any argument.
pub(crate) const RESULT: &str = r#"{"columns":[{"name":"title","oid":25},{"name":"name","oid":25}],"rows":[["A title","A name"]]}"#;

/// The OID of `books`.
pub(crate) const BOOKS: u32 = 16_400;

const GROUP: GroupId = GroupId(1);
const NODE: NodeId = NodeId(1);

/// The listeners of one process.
pub(crate) struct Listeners {
    /// The node's, at the port of its member.
    pub grpc: TcpListener,
    /// The frontend's HTTP port.
    pub http: TcpListener,
    /// The frontend's RESP port.
    pub resp: TcpListener,
}

/// Starts a node and its frontend as `gcache serve` connects them, but with a fixed view and no database.
pub(crate) fn serve(
    config: &RuntimeConfig,
    member: Member,
    changes: ChangesState,
    ports: Listeners,
    clock: Clock,
) {
    let address = (Arc::from(&*member.host), member.grpc_port);
    let view = watch::channel(Arc::new(view(member, changes))).1;
    let (registry, shutdown) = (Registry::new(), Shutdown::new());
    let context = NodeContext {
        place: TopologySource::Fixed {
            me: NODE,
            view: view.clone(),
        },
        listener: ports.grpc,
        cores: Cores::default(),
        origin: Arc::new(ConstantResult),
        registry: registry.clone(),
        clock,
        shutdown: shutdown.clone(),
        initial_members: None,
        shares_cores: false,
    };
    let (_node, service) = gcache_node::spawn(config, context);
    let context = FrontendContext {
        listener: ports.http,
        cores: Cores::default(),
        views: Views::Given(view),
        security: Security::default(),
        entrance: ClientSecurity::default(),
        registry,
        clock,
        shutdown,
        resp: Some(ports.resp),
        dev_manifest: None,
        local_node: Some(LocalNode { address, service }),
        startup: None,
    };
    let _frontend = gcache_frontend::spawn(config, context);
}

fn view(member: Member, changes: ChangesState) -> View {
    let text = &format!(
        "[groups.app]\nttl = '1h'\nfollow = true\nmax_staleness = '1h'\nstatements = {{ book = '{SQL}' }}\n"
    );
    let groups = parse_groups(SourceFile { name: "app", text });
    let (name, definition) = groups.expect("the group is valid").remove(0);
    let group = CacheGroup {
        derivation: Some(Arc::new(derivation())),
        ..CacheGroup::new(GROUP, name.into(), definition)
    };
    let members = vec![member];
    let table = place(&members, None, Epoch(1));
    let view = View::build(CLUSTER, Epoch(1), members, &table, vec![group]);
    let view = view.expect("the view is valid");
    view.with_changes(changes)
}

/// The analysis of [`SQL`].
fn derivation() -> Derivation {
    let dependency = |table: &str, columns: &[&str]| Dependency {
        table: table.to_owned(),
        columns: columns.iter().map(|it| (*it).to_owned()).collect(),
    };
    let binding = |dependency, parameters| Binding {
        dependency,
        parameters,
    };
    let derived = Derived {
        parameters: vec![ParameterType {
            element: ValueType::Integer,
            is_array: false,
        }],
        bindings: vec![binding(0, vec![0]), binding(1, Vec::new())],
        parses_dates: false,
        integer_lists: Vec::new(),
        text_lists: Vec::new(),
    };
    let dependencies = vec![
        dependency("public.books", &["id"]),
        dependency("public.authors", &[]),
    ];
    let admission = Admission {
        id: 1,
        fingerprint: 0,
        dependencies: vec![2, 3],
    };
    let statements = [("book".to_owned(), Ok(derived))].into();
    Derivation {
        admissions: Some([("book".to_owned(), admission)].into_iter().collect()),
        ..Derivation::new(dependencies, statements, vec!["ISO, MDY".to_owned()])
    }
}

#[derive(Debug)]
struct ConstantResult;

impl Loading for ConstantResult {
    fn load<'a>(
        &'a self,
        group: &'a CacheGroup,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async move {
            for index in 0..keys.len() {
                let value = [&result_header(group.generation), RESULT.as_bytes()].concat();
                on_row(index, Ok(Some(value.into())));
            }
            Ok(())
        })
    }
}

impl Administration for ConstantResult {
    fn check<'a>(&'a self, _: &'a CacheGroup) -> BoxFuture<'a, Result<(), LoadError>> {
        Box::pin(async { Ok(()) })
    }

    fn describe(&self) -> String {
        "a constant result".to_owned()
    }
}

/// The decoder and the state machine of a reader. `books` has dependencies on `id`, on `author_id` and on any change.
pub(crate) struct ChangeReader {
    extractor: Extractor,
    reader: Reader,
    events: Vec<Event>,
    now: Millis,
}

impl Default for ChangeReader {
    fn default() -> Self {
        let rule = |id, columns: &[&str]| TableRule {
            relations: vec![BOOKS],
            action: RuleAction::Version {
                of: DependencyId::Admitted(id),
                columns: (columns.iter())
                    .map(|name| KeyColumn::new(name, KeyConversion::Verbatim))
                    .collect(),
                read: Some(BTreeSet::from(
                    ["id", "author_id", "title"].map(str::to_owned),
                )),
                logged: None,
                logged_keys: BTreeSet::new(),
            },
            partition_shape: None,
        };
        let mut extractor = Extractor::new();
        let rules = [rule(1, &["id"]), rule(2, &["author_id"]), rule(3, &[])];
        extractor.set_group(GROUP, &rules);
        let start = GroupStart {
            group: GROUP,
            start: 1,
        };
        let view = ReaderView {
            epoch: Epoch(1),
            owners: vec![Some(NODE); PARTITIONS],
            started: vec![start],
        };
        let settings = ReaderSettings {
            term: 1,
            timeline: 1,
            max_pending: 64 << 20,
        };
        let mut reader = Reader::new(settings, &view);
        reader.resume_group(start, 0);
        reader.connected(NODE);
        Self {
            extractor,
            reader,
            events: Vec::new(),
            now: Millis(0),
        }
    }
}

impl ChangeReader {
    /// Processes one read of the stream until its commits are confirmed. Returns the number of invalidated keys.
    pub(crate) fn process(&mut self, bytes: &[u8], probe: &ProbeResult) -> usize {
        let decoded = self.extractor.feed(bytes, &mut self.events);
        decoded.expect("the stream is valid");
        for event in self.events.drain(..) {
            self.reader.event(event);
        }
        let mut count = 0;
        while self.reader.confirmed() < self.reader.received() {
            self.now = self.now.plus(100);
            let actions = self.reader.poll(self.now);
            assert!(!actions.is_empty(), "the reader is stuck");
            for action in actions {
                match action {
                    Action::Probe => self.reader.probed(self.now, probe.clone()),
                    Action::Invalidate { node, batch, keys } => {
                        count += keys.len();
                        self.reader.acknowledged(self.now, node, batch, &[], &[]);
                    }
                    other => panic!("unexpected action: {other:?}"),
                }
            }
        }
        count
    }
}

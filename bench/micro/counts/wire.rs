//! The network paths. The counted role runs on one thread. Its client, and a frontend's remote node, run in a peer
//! process that is not counted.
//!
//! The clock is stopped, so no ping or sweep is counted.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;

use crate::fixtures::{Listeners, serve};
use gcache_core::topology::View;
use gcache_core::topology::model::changes::{ChangesState, GroupProgress, Started};
use gcache_frontend::Views;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{BACKLOG, Cores, listen};
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use gcache_types::ids::{Epoch, Generation, GroupId};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::loopback::{self, config, view_of};
use crate::measure::Meter;
use crate::peer::{DONE, Source, WARM};

pub(crate) fn node_hit(operations: usize, meter: &Meter) {
    node(view_of, &["calls", "1"], operations, meter);
}

pub(crate) fn node_hit_of_16(operations: usize, meter: &Meter) {
    node(view_of, &["calls", "16"], operations, meter);
}

pub(crate) fn node_unary_hit(operations: usize, meter: &Meter) {
    node(view_of, &["unary"], operations, meter);
}

pub(crate) fn node_followed_hit(operations: usize, meter: &Meter) {
    node(followed_view, &["calls", "1"], operations, meter);
}

pub(crate) fn node_followed_hit_of_16(operations: usize, meter: &Meter) {
    node(followed_view, &["calls", "16"], operations, meter);
}

/// A view whose group follows the database and is started, which makes it current for an hour.
fn followed_view(port: u16) -> View {
    loopback::view_with(port, "follow = true\nmax_staleness = \"1h\"\n").with_changes(started())
}

/// The state in which the only group is started.
fn started() -> ChangesState {
    let started = Started {
        id: 1,
        stream: 1,
        term: 1,
        fingerprint: 0,
        system_id: 0,
        timeline: 1,
        lsn: 0,
    };
    let progress = GroupProgress {
        definition: Epoch(1),
        started: Some(started),
        restart_reason: None,
        retained_from: Generation(1),
        sequence: 1,
        resets: Vec::new(),
    };
    ChangesState {
        term: 1,
        groups: [(GroupId(1), progress)].into(),
        ..ChangesState::default()
    }
}

/// More task polls than a role's startup needs.
const STARTUP_STEPS: usize = 1_000;

/// A node whose peer gets the arguments `how`. `view` makes its view from its port.
fn node(view: fn(u16) -> View, how: &[&str], operations: usize, meter: &Meter) {
    frozen(async {
        let (listener, port) = listener();
        let peer = Peer::start(&[how, &[&operations.to_string(), &port.to_string()]].concat());
        loopback::node_with(
            view(port),
            &config(&[]),
            listener,
            Clock::stopped(),
            &Shutdown::new(),
        );
        peer.measure(meter).await;
    });
}

pub(crate) fn frontend_hit(operations: usize, meter: &Meter) {
    http_frontend(Source::Node, operations, meter);
}

pub(crate) fn frontend_local_hit(operations: usize, meter: &Meter) {
    http_frontend(Source::NearCache, operations, meter);
}

pub(crate) fn frontend_resp_hit(operations: usize, meter: &Meter) {
    resp_frontend(Source::Node, "1", operations, meter);
}

pub(crate) fn frontend_resp_hit_of_16(operations: usize, meter: &Meter) {
    resp_frontend(Source::Node, "16", operations, meter);
}

pub(crate) fn frontend_resp_local_hit(operations: usize, meter: &Meter) {
    resp_frontend(Source::NearCache, "1", operations, meter);
}

pub(crate) fn frontend_resp_local_hit_of_16(operations: usize, meter: &Meter) {
    resp_frontend(Source::NearCache, "16", operations, meter);
}

pub(crate) fn statement_hit(operations: usize, meter: &Meter) {
    statements("hits", operations, meter);
}

pub(crate) fn statement_miss(operations: usize, meter: &Meter) {
    statements("misses", operations, meter);
}

/// A frontend and its node that receive `GCACHE.QUERY`.
fn statements(outcome: &str, operations: usize, meter: &Meter) {
    frozen(async {
        let ((grpc, grpc_port), (resp, port)) = (listener(), listener());
        let http = listener().0;
        let member = view_of(grpc_port).members()[0].clone();
        let ports = Listeners { grpc, http, resp };
        serve(&config(&[]), member, started(), ports, Clock::stopped());
        let words = [
            "queries",
            outcome,
            &operations.to_string(),
            &port.to_string(),
        ];
        Peer::start(&words).measure(meter).await;
    });
}

/// A frontend that receives HTTP GETs.
fn http_frontend(source: Source, operations: usize, meter: &Meter) {
    frozen(async {
        let mut peer = Peer::start(&["gets", source.word(), &operations.to_string()]);
        let (listener, port) = listener();
        let context = frontend_context(source, listener, &mut peer);
        let _ready = gcache_frontend::spawn(&config(&[]), context);
        peer.write_line(&port.to_string());
        peer.measure(meter).await;
    });
}

/// A frontend that receives RESP GETs in pipelines of `depth`.
fn resp_frontend(source: Source, depth: &str, operations: usize, meter: &Meter) {
    frozen(async {
        let mut peer = Peer::start(&["resp", source.word(), depth, &operations.to_string()]);
        let context = frontend_context(source, listener().0, &mut peer);
        let (listener, port) = listener();
        let context = gcache_frontend::FrontendContext {
            resp: Some(listener),
            ..context
        };
        let _ready = gcache_frontend::spawn(&config(&[]), context);
        peer.write_line(&port.to_string());
        peer.measure(meter).await;
    });
}

/// A frontend whose node runs in `peer`.
fn frontend_context(
    source: Source,
    listener: TcpListener,
    peer: &mut Peer,
) -> gcache_frontend::FrontendContext {
    let node = peer.read_line().parse().expect("the port of its node");
    gcache_frontend::FrontendContext {
        listener,
        cores: Cores::default(),
        security: Security::default(),
        entrance: gcache_frontend::ClientSecurity::default(),
        views: Views::Given(watch::channel(Arc::new(source.view(node))).1),
        registry: Registry::new(),
        // No timer fires to renew the near cache's lease.
        clock: Clock::stopped(),
        shutdown: Shutdown::new(),
        resp: None,
        dev_manifest: None,
        local_node: None,
        startup: None,
    }
}

/// Runs on this thread alone, with a paused clock.
fn frozen(task: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build();
    runtime.expect("a runtime").block_on(task);
}

fn listener() -> (TcpListener, u16) {
    let listener = listen(([127, 0, 0, 1], 0).into(), "counts", BACKLOG).expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    (listener, port)
}

/// The peer process.
struct Peer {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Peer {
    fn start(words: &[&str]) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this executable"));
        command.arg("--peer").args(words);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.spawn().expect("this executable starts");
        Self {
            input: child.stdin.take().expect("it is piped"),
            output: BufReader::new(child.stdout.take().expect("it is piped")),
            child,
        }
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("it is text");
        line.trim().to_owned()
    }

    fn write_line(&mut self, line: &str) {
        writeln!(self.input, "{line}").expect("it reads");
    }

    /// Counts from the end of the peer's warm-up to its last response.
    async fn measure(self, meter: &Meter) {
        let mut warm = self.until(WARM).await;
        // The first sweep and metrics update yield between their steps.
        for _ in 0..STARTUP_STEPS {
            tokio::task::yield_now().await;
        }
        let span = meter.begin();
        warm.write_line("go on");
        let mut done = warm.until(DONE).await;
        meter.end(span);
        drop(done.input);
        assert!(done.child.wait().expect("a child").success());
    }

    /// Waits until the peer prints `word`. A paused clock does not advance while a blocking task runs.
    async fn until(mut self, word: &'static str) -> Self {
        let waiting = tokio::task::spawn_blocking(move || {
            assert_eq!(self.read_line(), word);
            self
        });
        waiting.await.expect("it does not fail")
    }
}

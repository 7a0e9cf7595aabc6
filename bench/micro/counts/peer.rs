//! The peer of the counted process. It sends the requests, and is not counted.

use std::io::{BufRead, BufReader, Read, Write, stdin, stdout};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use crate::fixtures::{RESULT, SQL};
use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use gcache_core::topology::View;
use gcache_rpc::proto::GetRequest;
use gcache_rpc::proto::cache_client::CacheClient;
use gcache_runtime::clock::Clock;
use gcache_runtime::shutdown::Shutdown;
use tokio::runtime::Builder;

use crate::loopback::{self, VALUE_BYTES, config};
use crate::relay::{Mode, Relay};

/// The number of requested keys: enough for several partitions, but quickly cached.
const KEYS: usize = 64;

/// Enough to load every key, and for call IDs to reach their final encoded length.
///
/// HTTP/2 allocates a new 8 KiB read buffer when a frame ends exactly at the end of the old one. That happens a
/// predictable number of times only if all counted frames have the same length.
const WARM_UP_OPERATIONS: usize = 8 * KEYS;

/// A node is fifty times slower under callgrind. Pings would add a cost that depends on the machine's speed.
const SLOW_NODE: &[&str] = &[
    "pipeline.connect_timeout=10s",
    "pipeline.ping_interval=10s",
    "pipeline.ping_timeout=60s",
];

/// Printed once every key is cached.
pub(crate) const WARM: &str = "warm";

/// Printed after the last response.
pub(crate) const DONE: &str = "done";

/// The most passes over all keys until they are in the near cache.
const FILL_PASSES_MAX: usize = 100;

/// Where a frontend's hits come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Node,
    NearCache,
}

impl Source {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::NearCache => "near-cache",
        }
    }

    fn parse(word: &str) -> anyhow::Result<Self> {
        let mut all = [Self::Node, Self::NearCache].into_iter();
        all.find(|source| source.word() == word)
            .with_context(|| format!("unknown source {word:?}"))
    }

    /// The view of the node at `port` and of its frontend.
    pub(crate) fn view(self, port: u16) -> View {
        loopback::view_with(port, &format!("near_cache = {}\n", self == Self::NearCache))
    }

    /// If hits are to be local, reads all keys until they are. `read` returns text that includes the `Cache-Status`.
    fn fill(self, mut read: impl FnMut(&str) -> anyhow::Result<String>) -> anyhow::Result<()> {
        if self == Self::Node {
            return Ok(());
        }
        for _ in 0..FILL_PASSES_MAX {
            let mut is_filled = true;
            for index in 0..KEYS {
                is_filled &= read(&loopback::key(index))?.contains("detail=hot");
            }
            if is_filled {
                return Ok(());
            }
        }
        bail!("the near cache was not filled")
    }
}

/// Runs `calls IN_FLIGHT OPERATIONS PORT`, `unary OPERATIONS PORT`, `gets SOURCE OPERATIONS`,
/// `resp SOURCE DEPTH OPERATIONS` or `queries hits|misses OPERATIONS PORT`.
pub(crate) fn serve(words: &[String]) -> anyhow::Result<()> {
    // One thread: the calls of a batch are all made before any is sent.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["calls", in_flight, operations, port] => {
            let calls = calls(in_flight.parse()?, operations.parse()?, port.parse()?);
            runtime.block_on(calls)
        }
        ["unary", operations, port] => runtime.block_on(unary(operations.parse()?, port.parse()?)),
        ["gets", source, operations] => {
            let source = Source::parse(source)?;
            with_node(source, |stream| gets(stream, source, operations.parse()?))
        }
        ["resp", source, depth, operations] => {
            let (source, depth) = (Source::parse(source)?, depth.parse()?);
            with_node(source, |stream| {
                resp_gets(stream, source, depth, operations.parse()?)
            })
        }
        ["queries", outcome, operations, port] => {
            queries(*outcome == "hits", operations.parse()?, port.parse()?)
        }
        _ => bail!("invalid arguments: {words:?}"),
    }
}

/// Prints a word for the counted process, and returns its reply.
fn report(word: &str) -> anyhow::Result<String> {
    println!("{word}");
    stdout().flush()?;
    let mut line = String::new();
    stdin().lock().read_line(&mut line)?;
    Ok(line)
}

/// Sends `in_flight` concurrent calls at a time on a pipeline.
async fn calls(in_flight: usize, operations: usize, port: u16) -> anyhow::Result<()> {
    let pipeline = loopback::pipeline(&config(SLOW_NODE), port, &Shutdown::new()).await;
    for (count, word) in [(WARM_UP_OPERATIONS, WARM), (operations, DONE)] {
        for round in 0..count / in_flight {
            let calls = (0..in_flight).map(|call| {
                let key = loopback::key((round * in_flight + call) % KEYS);
                loopback::look_up(&pipeline, key.into())
            });
            join_all(calls).await;
        }
        report(word)?;
    }
    Ok(())
}

/// Sends unary calls one at a time.
async fn unary(operations: usize, port: u16) -> anyhow::Result<()> {
    // A gRPC client writes a request's headers and body separately. Depending on scheduling, the server would wake once
    // or twice per request, which changes its instruction count by more than the tolerance.
    let host = Ipv4Addr::LOCALHOST;
    let relay = Relay::with_mode(host, (host, port), Mode::Http2);
    let mut client = CacheClient::connect(format!("http://{}", relay.address())).await?;
    for (count, word) in [(WARM_UP_OPERATIONS, WARM), (operations, DONE)] {
        for i in 0..count {
            let request = GetRequest {
                group: "rows".into(),
                key: loopback::key(i % KEYS).into(),
            };
            let reply = client.get(request).await?.into_inner();
            ensure!(reply.value.len() == VALUE_BYTES);
        }
        report(word)?;
    }
    Ok(())
}

/// Runs a node, and gives `client` a connection to the frontend whose port arrives on stdin.
fn with_node(
    source: Source,
    client: impl FnOnce(TcpStream) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let _in_runtime = runtime.enter();
    let listener = gcache_runtime::net::listen(([127, 0, 0, 1], 0).into(), "counts", 16)?;
    let port = listener.local_addr()?.port();
    // Otherwise a reply's length would change with its entry's age. See `WARM_UP_OPERATIONS`.
    let clock = Clock::stopped();
    loopback::node_with(
        source.view(port),
        &config(&[]),
        listener,
        clock,
        &Shutdown::new(),
    );
    let frontend: u16 = report(&port.to_string())?.trim().parse()?;
    let stream = TcpStream::connect(("127.0.0.1", frontend))?;
    stream.set_nodelay(true)?;
    client(stream)
}

/// Sends RESP GETs in pipelines of `depth`.
fn resp_gets(
    stream: TcpStream,
    source: Source,
    depth: usize,
    operations: usize,
) -> anyhow::Result<()> {
    let get = |index: usize| {
        let key = format!("rows:{}", loopback::key(index % KEYS));
        format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len())
    };
    let mut lines = BufReader::new(&stream).lines();
    // Returns the value or the error.
    let mut reply = || -> anyhow::Result<String> {
        let mut line = || lines.next().context("the frontend closed the connection");
        let first = line()??;
        if first == format!("${VALUE_BYTES}") {
            Ok(line()??)
        } else {
            Ok(first)
        }
    };
    // GETs fail until the frontend has reached its node.
    loop {
        (&stream).write_all(get(0).as_bytes())?;
        if !reply()?.starts_with("-TRYAGAIN") {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(100));
    }
    source.fill(|key| {
        (&stream).write_all(format!("GCACHE.GET rows:{key}\r\n").as_bytes())?;
        // The array's header, the value, the status with its length, and the age.
        (0..5).map(|_| reply()).collect()
    })?;
    let value = "v".repeat(VALUE_BYTES);
    for (count, word) in [(WARM_UP_OPERATIONS, WARM), (operations, DONE)] {
        for first in (0..count).step_by(depth) {
            let pipeline: String = (first..first + depth).map(get).collect();
            (&stream).write_all(pipeline.as_bytes())?;
            for _ in 0..depth {
                let reply = reply()?;
                ensure!(reply == value, "{reply}");
            }
        }
        report(word)?;
    }
    Ok(())
}

/// Sends `GCACHE.QUERY` one at a time, with cached arguments for hits and otherwise with new ones.
fn queries(are_hits: bool, operations: usize, port: u16) -> anyhow::Result<()> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    let mut lines = BufReader::new(&stream).lines();
    // Returns the status, or else the reply that replaces a result.
    let mut query = |id: usize| -> anyhow::Result<String> {
        let id = (100_000 + id).to_string();
        let words = ["GCACHE.QUERY", "app", SQL, "STATUS", "ARGS", &id];
        let words = words.map(|it| format!("${}\r\n{it}\r\n", it.len()));
        (&stream).write_all(format!("*{}\r\n{}", words.len(), words.concat()).as_bytes())?;
        let mut line = || lines.next().context("the frontend closed the connection");
        let first = line()??;
        if first != "*3" {
            return Ok(first);
        }
        let (length, result) = (line()??, line()??);
        ensure!(result == RESULT, "{length} {result}");
        let (_length, status, _age) = (line()??, line()??, line()??);
        Ok(status)
    };
    while query(0)?.starts_with("-TRYAGAIN") {
        std::thread::park_timeout(Duration::from_millis(100));
    }
    for index in 0..WARM_UP_OPERATIONS {
        query(index % KEYS)?;
    }
    report(WARM)?;
    for index in 0..operations {
        let status = query(if are_hits { index % KEYS } else { KEYS + index })?;
        let expected = if are_hits { "; hit" } else { "; stored" };
        ensure!(status.contains(expected), "{status}");
    }
    report(DONE).map(drop)
}

/// Sends HTTP GETs one after the other.
fn gets(mut stream: TcpStream, source: Source, operations: usize) -> anyhow::Result<()> {
    // The frontend listens before it has reached its node.
    while !get(&mut stream, "/readyz")?.starts_with("HTTP/1.1 200 ") {
        std::thread::park_timeout(Duration::from_millis(100));
    }
    source.fill(|key| get(&mut stream, &format!("/v1/rows/{key}")))?;
    for (count, word) in [(WARM_UP_OPERATIONS, WARM), (operations, DONE)] {
        for i in 0..count {
            let reply = get(
                &mut stream,
                &format!("/v1/rows/{}", loopback::key(i % KEYS)),
            )?;
            ensure!(reply.starts_with("HTTP/1.1 200 "), "{reply}");
        }
        report(word)?;
    }
    Ok(())
}

/// A GET, and its whole reply.
fn get(stream: &mut TcpStream, path: &str) -> anyhow::Result<String> {
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nuser-agent: counts\r\naccept: */*\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    let mut reply = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        let len = stream.read(&mut chunk)?;
        ensure!(len > 0, "the frontend closed the connection");
        reply.extend_from_slice(&chunk[..len]);
        let text = String::from_utf8_lossy(&reply);
        let Some((head, body)) = text.split_once("\r\n\r\n") else {
            continue;
        };
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let length: usize = length
            .context("the response has no content-length")?
            .parse()?;
        if body.len() >= length {
            return Ok(text.into_owned());
        }
    }
}

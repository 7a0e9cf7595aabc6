//! A RESP command's announced sizes must not make the frontend allocate.

#[path = "../../bench/micro/loopback.rs"]
#[expect(dead_code, reason = "no node is started")]
mod loopback;

use std::sync::Arc;

use gcache_frontend::Views;
use gcache_runtime::clock::Clock;
use gcache_runtime::metrics::Registry;
use gcache_runtime::net::{BACKLOG, Cores, listen};
use gcache_runtime::security::Security;
use gcache_runtime::shutdown::Shutdown;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::ALLOCATOR;

/// Beyond this growth, an allocation fails and aborts the test, even if its pages would never be touched.
const MAX_GROWTH: usize = 8 << 20;

#[tokio::main(flavor = "current_thread")]
pub(super) async fn announced_sizes_reserve_no_memory() {
    let bind = || listen(([127, 0, 0, 1], 0).into(), "test", BACKLOG).expect("a port is free");
    let (resp, unserved) = (bind(), bind());
    let [resp_address, node_address] =
        [&resp, &unserved].map(|it| it.local_addr().expect("it is bound"));
    let view = Arc::new(loopback::view_of(node_address.port()));
    let context = gcache_frontend::FrontendContext {
        listener: bind(),
        cores: Cores::default(),
        security: Security::default(),
        entrance: gcache_frontend::ClientSecurity::default(),
        views: Views::Given(watch::channel(view).1),
        registry: Registry::new(),
        clock: Clock::start(),
        shutdown: Shutdown::new(),
        resp: Some(resp),
        dev_manifest: None,
        local_node: None,
        startup: None,
    };
    let _frontend = gcache_frontend::spawn(&loopback::config(&[]), context);
    let limit = ALLOCATOR.set_limit(ALLOCATOR.allocated() + MAX_GROWTH);
    limit.expect("less is allocated");
    let nested = "*1\r\n".repeat(10_000);
    for input in [
        "*2147483647\r\n",
        "*2\r\n$3\r\nGET\r\n$536870912\r\n",
        "*1\r\n$18446744073709551615\r\n",
        &nested,
    ] {
        let mut client = TcpStream::connect(resp_address).await.expect("it listens");
        client.write_all(input.as_bytes()).await.expect("it reads");
        let mut reply = [0; 9];
        client.read_exact(&mut reply).await.expect("it replies");
        assert_eq!(&reply, b"-PROTOCOL", "{input:.30}");
    }
    ALLOCATOR.set_limit(usize::MAX).expect("it is higher");
}

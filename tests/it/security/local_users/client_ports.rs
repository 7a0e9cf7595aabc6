//! Without tokens, the HTTP and Redis ports serve only root and the server's user, on loopback.

use std::net::{Ipv4Addr, SocketAddr};

use super::{OTHER, ROOT, SERVICE, connect_as, exchange, prepare, run_as, server, until_ready};
use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{TOKEN, learning_group};
use crate::testkit::address::{ADMIN, HTTP, RESP};
use crate::testkit::network::{HUB, Network};
use crate::testkit::resp::{self, Client, Reply};

const READ: &str = "GET /v1/scores/key-1";
const LOCAL: &str = "Host: localhost:9999\r\n";

/// The status of an HTTP request of `user`.
async fn status(user: u32, server: SocketAddr, line: &str, headers: &str) -> u16 {
    let body = if line.starts_with("POST") {
        r#"{"keys":["key-1"]}"#
    } else {
        ""
    };
    let length = body.len();
    let request = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    let response = exchange(user, server, request.as_bytes()).await;
    let response = String::from_utf8_lossy(&response);
    let status = response.split(' ').nth(1).and_then(|it| it.parse().ok());
    status.unwrap_or_else(|| panic!("{line}: {response}"))
}

async fn client(user: u32, server: SocketAddr) -> Client {
    Client::over(connect_as(user, server).await)
}

#[tokio::test]
async fn another_user_or_a_foreign_page_can_neither_read_nor_invalidate() {
    for command in ["serve", "dev"] {
        let cluster = prepare();
        let process = server(&cluster, &format!("{command} --groups groups.toml"));
        let [http, resp, admin] =
            [HTTP, RESP, ADMIN].map(|port| SocketAddr::from((cluster.hosts[0], port)));
        until_ready(&process, admin).await;
        let address = format!("Host: {http}\r\nOrigin: http://localhost:3000\r\n");
        let origin = |origin| format!("{LOCAL}Origin: {origin}\r\n");
        let cross_site =
            |dest| format!("{LOCAL}Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: {dest}\r\n");
        let local_page = cross_site("empty") + "Origin: http://127.0.0.1:3000\r\n";
        for (user, headers, is_served) in [
            (SERVICE, LOCAL, true),
            (ROOT, &address, true),
            (OTHER, LOCAL, false),
            (OTHER, &format!("{LOCAL}Authorization: Bearer a\r\n"), false),
            (SERVICE, "Host: shop.example:9999\r\n", false),
            (SERVICE, "Host: localhost.shop.example\r\n", false),
            (SERVICE, &origin("https://shop.example"), false),
            (SERVICE, &origin("null"), false),
            (SERVICE, &cross_site("script"), false),
            (SERVICE, &cross_site("iframe"), false),
            (SERVICE, &cross_site("document"), true),
            (SERVICE, &local_page, true),
        ] {
            for line in [
                READ,
                "HEAD /v1/scores/key-1",
                "POST /v1/scores",
                "DELETE /v1/scores/key-1",
                "POST /v1/scores/delete",
            ] {
                let status = status(user, http, line, headers).await;
                let expected = if is_served { 200..300 } else { 401..402 };
                assert!(
                    expected.contains(&status),
                    "{user} {headers} {line}: {status}"
                );
            }
            assert_eq!(status(user, http, "GET /health", headers).await, 200);
        }
        for user in [SERVICE, ROOT] {
            let mut own = client(user, resp).await;
            assert_eq!(own.call("AUTH default any").await, Reply::simple("OK"));
            assert_eq!(own.call("GET scores:key-1").await, Reply::bulk("value-1"));
        }
        let mut other = client(OTHER, resp).await;
        for login in ["AUTH any", "AUTH default any", "HELLO 3 AUTH default any"] {
            other.call(login).await.assert_error("WRONGPASS", "");
        }
        for name in ["GET", "MGET", "EXISTS", "TTL", "GCACHE.GET", "DEL", "ECHO"] {
            let reply = other.call(&format!("{name} scores:key-1")).await;
            reply.assert_error("NOAUTH", "frontend.tokens");
        }
    }
}

#[tokio::test]
async fn other_hosts_are_served_only_with_a_token_or_if_the_ports_are_open() {
    let cluster = prepare();
    // A private network, in which the hub's address stands for one that other hosts reach.
    let _network = Network::new(0, 0);
    let bearer = format!("{LOCAL}Authorization: Bearer {}\r\n", "a".repeat(64));
    let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    for (settings, statuses) in [
        ("", [200, 401, 401, 401]),
        ("--config tokens.toml", [401, 401, 401, 200]),
        ("--set frontend.access=open", [200; 4]),
    ] {
        let origin = &cluster.origin;
        let line =
            format!("serve --origin {origin} --groups groups.toml --host 0.0.0.0 {settings}");
        let process = run_as(&cluster, SERVICE, &line);
        until_ready(&process, local(ADMIN)).await;
        let remote = SocketAddr::from((HUB, HTTP));
        let actual = [
            status(SERVICE, local(HTTP), READ, LOCAL).await,
            status(OTHER, local(HTTP), READ, LOCAL).await,
            status(SERVICE, remote, READ, LOCAL).await,
            status(OTHER, remote, READ, &bearer).await,
        ];
        assert_eq!(actual, statuses, "{settings}");
        let mut remote = client(SERVICE, (HUB, RESP).into()).await;
        let is_served = remote.call("GET scores:key-1").await == Reply::bulk("value-1");
        assert_eq!(is_served, statuses[2] == 200, "{settings}");
        let log = process.stderr();
        let is_warned = log.contains("not on loopback are refused");
        assert_eq!(is_warned, settings.is_empty(), "{log}");
    }
}

#[tokio::test]
async fn a_group_token_gives_another_user_that_group_and_no_other() {
    crate::testkit::privilege::require();
    let by_key =
        "\n[groups.rows]\ntable = 't'\nkey_column = 'id'\nvalue_column = 'id'\nttl = '1h'\n";
    let listed = "\nstatements = { s = 'SELECT id FROM t WHERE id = $1' }\n";
    let groups = learning_group("['t']") + listed + by_key;
    let options = Options {
        sql: "create table t (id int primary key); insert into t values (7)",
        groups: &groups,
        set: &[resp::ENABLE],
        ..Options::default()
    };
    let f = Followed::start(options).await;

    let bearer = format!("Host: cache.example\r\nAuthorization: Bearer {TOKEN}\r\n");
    let (http, statement) = (f.cluster.http(0), "GET /v1/app/s/7");
    assert_eq!(status(OTHER, http, statement, &bearer).await, 200);
    assert_eq!(status(OTHER, http, "GET /v1/rows/7", &bearer).await, 401);
    assert_eq!(status(ROOT, http, statement, LOCAL).await, 401);
    for user in [OTHER, ROOT] {
        let mut client = client(user, f.cluster.resp(0)).await;
        let reply = client.call(&format!("AUTH default {TOKEN}")).await;
        assert_eq!(reply, Reply::simple("OK"));
        assert_eq!(client.call("PING").await, Reply::simple("PONG"));
        let reply = client.call("GET app:s/7").await;
        assert_eq!(reply, Reply::bulk(r#"[{"id":7}]"#));
        let is_served = client.call("GET rows:7").await == Reply::bulk("7");
        assert_eq!(is_served, user == ROOT);
    }
}

//! A frontend proves that it knows a token, to a client that knows it too.

use std::net::SocketAddr;

use ring::digest::{SHA256, digest};
use ring::hmac::{HMAC_SHA256, Key, sign};
use tokio::net::TcpStream;

use crate::harness::followed::{Followed, Options};
use crate::harness::learning::{TOKEN, learning_group};
use crate::harness::metrics::sum;
use crate::testkit::builder::Builder;
use crate::testkit::http::{Connection, request};
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

const FRONTEND_TOKEN: &str = "0123456789abcdef-frontend";
const NONCE: &str = "00112233445566778899aabbccddeeff";

fn hex(bytes: &[u8]) -> String {
    let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

fn mac(token: &str, message: &str) -> String {
    let key = Key::new(HMAC_SHA256, digest(&SHA256, token.as_bytes()).as_ref());
    hex(sign(&key, message.as_bytes()).as_ref())
}

fn challenge(token: &str) -> String {
    format!("{NONCE} {}", mac(token, &format!("gcache client {NONCE}")))
}

/// Checks a response, whose client is the one with `client_port`, if that is known.
fn assert_proof(fields: &str, token: &str, server: SocketAddr, client_port: Option<u16>) {
    let (ends, proof) = fields.rsplit_once(' ').expect("several fields");
    let start = format!("{} {} 127.0.0.1 ", server.ip(), server.port());
    let port = ends.strip_prefix(&start).and_then(|it| it.parse().ok());
    assert!(port.is_some() && port == client_port.or(port), "{fields}");
    assert_eq!(proof, mac(token, &format!("gcache server {NONCE} {ends}")));
}

#[tokio::test]
async fn a_frontend_without_a_topology_calls_no_token_wrong() {
    let mut cluster = Builder::new(1).build();
    let entry = format!("frontend.tokens=name=all;sha256={}", "a".repeat(64));
    cluster.set_frontends = vec![resp::ENABLE.into(), entry];
    cluster.front();
    let stream = until("the frontend listens", async || {
        TcpStream::connect(cluster.resp(0)).await
    });
    let (mut client, challenge) = (Client::over(stream.await), challenge(TOKEN));
    for command in [format!("GCACHE.PROVE {challenge}"), format!("AUTH {TOKEN}")] {
        client.call(&command).await.assert_error("LOADING", "");
    }
    let bearer = format!("Bearer {TOKEN}");
    let headers = [
        ("gcache-challenge", &*challenge),
        ("authorization", &bearer),
    ];
    for path in ["/prove", "/v1/app/s/1"] {
        let mut connection = Connection::open(cluster.http(0)).await.unwrap();
        connection
            .send(&request("GET", path, &headers, b""))
            .await
            .unwrap();
        assert_eq!(connection.answer().await.unwrap().status, 503, "{path}");
    }
}

#[tokio::test]
async fn only_a_holder_of_a_token_gets_its_proof() {
    let entry = format!(
        "frontend.tokens=name=all;sha256={}",
        hex(digest(&SHA256, FRONTEND_TOKEN.as_bytes()).as_ref())
    );
    let options = Options {
        sql: "create table t (id int primary key)",
        groups: &learning_group("['t']"),
        set: &[resp::ENABLE, &entry],
        ..Options::default()
    };
    let f = Followed::start(options).await;
    let (resp, http) = (f.cluster.resp(0), f.cluster.http(0));
    let stream = TcpStream::connect(resp).await.unwrap();
    let client_port = stream.local_addr().unwrap().port();
    let mut client = Client::over(stream);
    let mut connection = Connection::open(http).await.unwrap();
    let mut prove = async |challenge: &str| {
        let request = request("GET", "/prove", &[("gcache-challenge", challenge)], b"");
        connection.send(&request).await.unwrap();
        let reply = client.call(&format!("GCACHE.PROVE {challenge}")).await;
        (reply, connection.answer().await.unwrap())
    };
    for token in [TOKEN, FRONTEND_TOKEN] {
        let (reply, answer) = prove(&challenge(token)).await;
        let fields: Vec<_> = reply.elements().iter().map(Reply::text).collect();
        assert_proof(&fields.join(" "), token, resp, Some(client_port));
        assert_proof(&answer.text(), token, http, None);
        assert_eq!(answer.header("cache-control"), Some("no-store"));
    }
    let other_nonce = challenge(TOKEN).replacen('0', "1", 1);
    for wrong in [challenge("0123456789abcdef-unknown"), other_nonce] {
        let (reply, answer) = prove(&wrong).await;
        reply.assert_error("WRONGPASS bad-token", "");
        answer.assert_problem(401, "bad-token", &[]);
    }
    let valid = challenge(TOKEN);
    for malformed in [&valid.to_uppercase(), &valid[1..], NONCE] {
        let (reply, answer) = prove(malformed).await;
        reply.assert_error("ERR", "");
        answer.assert_problem(400, "bad-challenge", &[]);
    }
    // A proof is no login.
    client.call("PING").await.assert_error("NOAUTH", "");
    let refused = "gcache_frontend_refused_token_requests_total";
    let admin = (http.ip(), crate::testkit::address::ADMIN).into();
    assert_eq!(sum(admin, refused, &["reason=\"unknown\""]).await, 4.0);
}

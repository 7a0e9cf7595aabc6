//! Tokens and TLS.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::fixture::{BIG_BYTES, Fixture, assert_usable, ok};
use crate::harness::claims::claims;
use crate::harness::control::logs;
use crate::testkit::resp::{Client, Reply, encode_all, shown};

/// May read the group `scores`.
const APP: &str = "app-0123456789abcdef";
/// May do everything.
const OPS: &str = "ops-0123456789abcdef";

const TOKENS: &str = "frontend.tokens=name=app;file=app;scopes=read;groups=scores \
    name=ops;file=ops name=rotated;file=rotated";

#[tokio::test]
async fn tokens_and_tls_protect_the_port() {
    // Concurrently, because each waits about ten seconds for a file to be reloaded.
    tokio::join!(
        Box::pin(every_command_is_checked_against_the_current_tokens()),
        Box::pin(the_port_uses_the_tls_certificate_of_the_frontend()),
    );
}

async fn every_command_is_checked_against_the_current_tokens() {
    let mut f = Fixture::memory(&[]).await;
    f.cluster.write("app", APP);
    f.cluster.write("ops", OPS);
    f.cluster.write("rotated", "old-0123456789abcdef");
    f.add_frontend(&[TOKENS, "frontend.access=delete"]).await;
    only_invalidations_need_a_token(&f).await;

    let logged = ["frontend.access_log=all", "frontend.access_log_keys=true"];
    f.add_frontend(&[&[TOKENS], &logged[..]].concat()).await;
    claims!(&f;
        nothing_is_served_before_authentication,
        the_user_is_default_or_the_name_of_the_token,
        auth_applies_at_its_position,
        all_keys_are_authorized_before_any_is_started,
        commands_are_limited_to_16_kib_before_authentication,
        a_revoked_token_fails_on_open_connections,
    );
    let log = f.frontend().stderr();
    assert!(!log.contains("0123456789abcdef"), "{log}");

    f.add_frontend(&[TOKENS, "frontend.access=all", "frontend.idle_timeout=1s"])
        .await;
    unauthenticated_connections_time_out(&f).await;
}

async fn only_invalidations_need_a_token(f: &Fixture) {
    let mut client = f.connect().await;
    assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
    for name in ["DEL", "UNLINK", "GCACHE.EXPIRE"] {
        let reply = client.call(&format!("{name} scores:Tom")).await;
        reply.assert_error("NOAUTH no-token:", "password");
    }
    assert!(f.is_cached("scores:Tom").await);
    assert_eq!(client.call(&format!("AUTH {OPS}")).await, ok());
    assert_eq!(client.call("DEL scores:Tom").await, Reply::Integer(1));
}

async fn nothing_is_served_before_authentication(f: &Fixture) {
    let mut client = f.connect().await;
    for command in [
        "GET scores:Tom",
        // The reply must not reveal which groups exist.
        "GET typo:Tom",
        "MGET scores:Tom",
        "EXISTS scores:Tom",
        "TTL scores:Tom",
        "GCACHE.GET scores:Tom",
        "DEL scores:Tom",
        "PING",
        "INFO",
        "HELLO 3",
        "MULTI",
        "CLIENT ID",
    ] {
        let reply = client.call(command).await;
        assert!(reply.is_error("NOAUTH"), "{command}: {reply:?}");
    }
    assert_eq!(client.call("QUIT").await, ok());
    client.assert_closed().await;
}

async fn the_user_is_default_or_the_name_of_the_token(f: &Fixture) {
    for command in [
        "AUTH",
        "AUTH default",
        // An empty user name.
        "AUTH ",
        "AUTH app",
        "HELLO 3 AUTH default",
        "HELLO 2 AUTH app",
    ] {
        let mut client = f.connect().await;
        let wrong = client.call(&format!("{command} {APP}x")).await;
        wrong.assert_error("WRONGPASS bad-token:", "");
        assert!(!format!("{wrong:?}").contains(APP), "{wrong:?}");
        client
            .call("GET scores:Tom")
            .await
            .assert_error("NOAUTH", "");
        let reply = client.call(&format!("{command} {APP}")).await;
        assert!(!reply.is_error(""), "{command}: {reply:?}");
        assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
    }
    let mut client = f.connect().await;
    for command in [
        format!("AUTH ops {APP}"),
        format!("AUTH ann {APP}"),
        "AUTH ".to_owned(),
    ] {
        client.call(&command).await.assert_error("WRONGPASS", "");
        client.call("PING").await.assert_error("NOAUTH", "");
    }
    let misnamed = client.call(&format!("AUTH ann {APP}")).await;
    misnamed.assert_error("WRONGPASS", "user name");
    let name = "gcache_frontend_token_requests_total";
    assert_eq!(f.metric(name, &["token=\"app\""]).await, 6.0);
}

async fn auth_applies_at_its_position(f: &Fixture) {
    let (app, ops) = (format!("AUTH {APP}"), format!("AUTH {OPS}"));
    let read = "GET others:key-1";
    let commands = [read, &ops, read, "AUTH wrong", read, &app, read];
    let replies = f.connect().await.pipeline(&commands).await;
    replies[0].assert_error("NOAUTH no-token:", "");
    assert_eq!(replies[2], Reply::bulk("value-1"));
    // As in Redis, a failed AUTH keeps the previous identity.
    replies[3].assert_error("WRONGPASS", "");
    assert_eq!(replies[4], Reply::bulk("value-1"));
    replies[6].assert_error("NOPERM not-allowed:", "group");
    replies[6].assert_error("NOPERM not-allowed:", "(key \"others:key-1\")");
}

async fn all_keys_are_authorized_before_any_is_started(f: &Fixture) {
    let mut client = f.log_in(APP).await;
    client.call("GET scores:Tom").await;
    for (command, cause) in [
        ("MGET scores:key-2 others:key-2", "group"),
        ("EXISTS scores:key-2 others:key-2", "group"),
        ("TTL others:key-2", "group"),
        ("GET typo:key-2", "group"),
        ("DEL scores:Tom", "scope"),
        ("GCACHE.EXPIRE scores:Tom", "scope"),
    ] {
        let reply = client.call(command).await;
        reply.assert_error("NOPERM not-allowed:", cause);
        let commands = ["MULTI", "GET scores:key-2", command, "EXEC"];
        let replies = client.pipeline(&commands).await;
        replies[2].assert_error("NOPERM not-allowed:", cause);
        replies[3].assert_error("EXECABORT", "");
    }
    assert_eq!(client.call("TTL scores:key-2").await, Reply::Integer(-2));
    assert!(f.is_cached("scores:Tom").await);
}

async fn commands_are_limited_to_16_kib_before_authentication(f: &Fixture) {
    let mut client = f.connect().await;
    client.send(b"*2\r\n$4\r\nAUTH\r\n$16385\r\n").await;
    client.reply().await.assert_error("PROTOCOL", "");
    client.assert_closed().await;

    let text = "x".repeat(32 << 10);
    let commands = [format!("AUTH {APP}"), format!("ECHO {text}")];
    let replies = f.connect().await.pipeline(&commands).await;
    assert_eq!(replies, [ok(), Reply::bulk(text)]);
}

async fn a_revoked_token_fails_on_open_connections(f: &Fixture) {
    let (old, new) = ("old-0123456789abcdef", "new-0123456789abcdef");
    let (mut client, mut queued) = (f.log_in(old).await, f.log_in(old).await);
    let mut unaffected = f.log_in(APP).await;
    assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
    queued.pipeline(&["MULTI", "DEL scores:Tom"]).await;

    f.cluster.write("rotated.new", new);
    let folder = f.cluster.folder();
    std::fs::rename(folder.join("rotated.new"), folder.join("rotated")).unwrap();
    logs(f.frontend(), "tokens reloaded").await;
    for command in ["GET scores:Tom", "MGET scores:Tom", "DEL scores:Tom"] {
        client
            .call(command)
            .await
            .assert_error("WRONGPASS bad-token:", "");
    }
    queued
        .call("EXEC")
        .await
        .assert_error("EXECABORT", "WRONGPASS");
    assert!(f.is_cached("scores:Tom").await);
    assert_eq!(unaffected.call("GET scores:Tom").await, Reply::bulk("630"));
    assert_eq!(client.call(&format!("AUTH {new}")).await, ok());
    assert_eq!(client.call("GET scores:Tom").await, Reply::bulk("630"));
}

async fn unauthenticated_connections_time_out(f: &Fixture) {
    let mut older = f.log_in(APP).await;
    let (mut silent, mut refused) = (f.connect().await, f.connect().await);
    refused
        .call("AUTH wrong")
        .await
        .assert_error("WRONGPASS", "");
    silent.until_closed().await;
    refused.until_closed().await;
    assert_usable(&mut older).await;
}

/// Writes a new self-signed certificate for the first frontend, and returns it.
pub(super) fn install_certificate(f: &Fixture) -> CertificateDer<'static> {
    let names = [0, 1].map(|frontend| f.cluster.http(frontend).ip().to_string());
    let issued = rcgen::generate_simple_self_signed(names).unwrap();
    f.cluster
        .write("key.pem", &issued.signing_key.serialize_pem());
    f.cluster.write("cert.pem", &issued.cert.pem());
    issued.cert.der().clone()
}

pub(super) async fn connect_tls(
    f: &Fixture,
    trusted: CertificateDer<'static>,
) -> Client<TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(trusted).unwrap();
    let provider = Arc::new(gcache_runtime::security::cryptography());
    let builder = rustls::ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(f.resp()).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector.connect(ServerName::from(f.resp().ip()), stream);
    Client::over(stream.await.unwrap())
}

async fn the_port_uses_the_tls_certificate_of_the_frontend() {
    let mut f = Fixture::memory(&[]).await;
    let first = install_certificate(&f);
    f.add_frontend(&[
        "frontend.tls_certificate=cert.pem",
        "frontend.tls_key=key.pem",
        "frontend.header_timeout=2s",
    ])
    .await;
    let mut stalled = f.connect().await;
    stalled.send(b"\x16\x03\x01").await;

    let mut client = connect_tls(&f, first).await;
    // More than the socket buffers hold, so that the last TLS records need a flush.
    let replies = client.pipeline(&["GET scores:big"; 24]).await;
    assert_eq!(replies, vec![Reply::bulk("x".repeat(BIG_BYTES)); 24]);

    let mut plaintext = f.connect().await;
    plaintext.send(&encode_all(&["GET scores:Tom"])).await;
    let received = shown(&plaintext.until_closed().await);
    assert!(!received.contains("630"), "{received}");

    let second = install_certificate(&f);
    logs(f.frontend(), "certificate reloaded").await;
    let mut renewed = connect_tls(&f, second).await;
    assert_eq!(renewed.call("GET scores:Tom").await, Reply::bulk("630"));
    client.send(&encode_all(&["GET scores:Tom"])).await;
    client.half_close().await;
    assert_eq!(client.reply().await, Reply::bulk("630"));
    client.assert_closed().await;
    stalled.until_closed().await;
}

//! Tests of mTLS handshakes, certificate expiry and CA rotation.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::clock::calendar;
use crate::config::TextSource;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn tls(bundle: &Path, mode: TlsMode) -> TlsConfig {
    TlsConfig {
        mode,
        bundle: Some(TextSource::File(bundle.to_owned())),
        certificate: None,
        key: None,
        ca: None,
        lifetime: DAY,
    }
}

/// The bundles of a cluster, in files.
struct Files(tempfile::TempDir);

impl Files {
    fn new(cluster: &str) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.write(&new_bundles(cluster, calendar(), DAY).unwrap());
        files
    }

    fn write(&self, bundles: &Bundles) {
        for (role, text) in bundles {
            std::fs::write(self.at(*role), text).unwrap();
        }
    }

    fn at(&self, role: Role) -> std::path::PathBuf {
        self.0.path().join(role.word())
    }

    fn open(&self, cluster: &str, role: Role) -> Security {
        let identity = Identity::new(cluster, role, "a");
        let loopback = std::net::Ipv4Addr::LOCALHOST.into();
        Security::from_config(&tls(&self.at(role), TlsMode::Auto), identity, loopback).unwrap()
    }
}

/// Connects `client` to `port` of `server` and echoes one byte. Returns the server's authentication result.
async fn handshake(client: &Security, server: &Security, port: Port) -> Result<Identity, Refusal> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let client_task = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = client.connect(stream).await?;
        stream.write_all(b"?").await?;
        stream.read_u8().await
    };
    let server_task = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = server.accept(stream, port).await?;
        let byte = stream.read_u8().await.map_err(|_| Refusal::Failed)?;
        stream.write_all(&[byte]).await.unwrap();
        Ok(stream.peer().identity.as_deref().unwrap().clone())
    };
    let (response, result) = tokio::join!(client_task, server_task);
    assert_eq!(response.is_ok(), result.is_ok(), "{response:?} {result:?}");
    result
}

#[tokio::test]
async fn a_port_admits_only_its_roles() {
    let (east, west) = (Files::new("east"), Files::new("west"));
    let node = east.open("east", Role::Node);
    let untrusted = Files::new("east");
    for (client, port, outcome) in [
        (east.open("east", Role::Node), Port::Raft, Ok(Role::Node)),
        (
            east.open("east", Role::Frontend),
            Port::Grpc,
            Ok(Role::Frontend),
        ),
        (
            east.open("east", Role::Operator),
            Port::Grpc,
            Ok(Role::Operator),
        ),
        (
            east.open("east", Role::Frontend),
            Port::Raft,
            Err(Refusal::WrongRole),
        ),
        (
            east.open("east", Role::Operator),
            Port::Raft,
            Err(Refusal::WrongRole),
        ),
    ] {
        let result = handshake(&client, &node, port)
            .await
            .map(|identity| identity.role);
        assert_eq!(result, outcome);
    }
    // These clients reject the server's certificate first, so the server sees only an aborted handshake.
    for other in [
        west.open("west", Role::Node),
        untrusted.open("east", Role::Node),
    ] {
        assert_eq!(
            handshake(&other, &node, Port::Grpc).await,
            Err(Refusal::Failed)
        );
    }
}

#[tokio::test]
async fn a_peer_without_a_trusted_ca_is_rejected_with_the_reason() {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let now = calendar();
    let files = Files::new("east");
    let trust = {
        let text = std::fs::read_to_string(files.at(Role::Node)).unwrap();
        let bundle = bundle::Bundle::read(&text).unwrap();
        trust::Trust::new("east", bundle.trusted()).unwrap()
    };
    let authority = |role| {
        let text = std::fs::read_to_string(files.at(role)).unwrap();
        bundle::Bundle::read(&text).unwrap().role_cas.remove(0)
    };
    let as_node = |cluster: &str| {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Identity::new(cluster, Role::Node, &format!("n{number}"))
    };
    let hour = Duration::from_secs(60 * 60);
    for (role, identity, at, outcome) in [
        (Role::Node, as_node("east"), now, Ok(())),
        // A node certificate signed by the frontend CA.
        (
            Role::Frontend,
            as_node("east"),
            now,
            Err(Refusal::UnknownAuthority),
        ),
        (Role::Node, as_node("west"), now, Err(Refusal::OtherCluster)),
        (
            Role::Node,
            as_node("east"),
            now - 2 * hour,
            Err(Refusal::Expired),
        ),
        (
            Role::Node,
            as_node("east"),
            now + hour,
            Err(Refusal::NotYetValid),
        ),
    ] {
        let issued = authority(role).issue(&identity, at, at + hour).unwrap();
        let chain = (&issued.certificate, &[][..]);
        let verified = trust.verify(chain, trust::unix_now(), webpki::KeyUsage::client_auth());
        assert_eq!(verified.map(|_| ()), outcome, "{identity} {role:?}");
    }
}

#[tokio::test]
async fn a_connection_closes_when_its_peer_is_no_longer_trusted_but_survives_a_rotation() {
    let files = Files::new("east");
    let (client, server) = (
        files.open("east", Role::Frontend),
        files.open("east", Role::Node),
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connect = async |client: &Security, server: &Security| {
        let address = listener.local_addr().unwrap();
        let (outgoing, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (outgoing, accepted) = (outgoing.unwrap(), accepted.unwrap().0);
        let (outgoing, accepted) = tokio::join!(
            client.connect(outgoing),
            server.accept(accepted, Port::Grpc)
        );
        (outgoing.unwrap(), accepted.unwrap())
    };
    let renew = |security: &Security| renewal::refresh(security.tls.as_ref().unwrap()).unwrap();
    let mut bundles: Bundles = Role::ALL
        .map(|role| (role, std::fs::read_to_string(files.at(role)).unwrap()))
        .into();
    let (mut first, mut peer) = connect(&client, &server).await;
    for step in [Step::Introduce, Step::Switch, Step::Retire] {
        let later = calendar() + Duration::from_secs(1);
        let (actual, next) = rotate(&bundles, later, DAY).unwrap();
        assert_eq!(actual, step);
        bundles = next;
        files.write(&bundles);
        // The server reloads before the client.
        renew(&server);
        let (mut outgoing, mut accepted) = connect(&client, &server).await;
        outgoing.write_all(b"a").await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), b'a');
        if step != Step::Retire {
            first.write_all(b"b").await.unwrap();
            assert_eq!(peer.read_u8().await.unwrap(), b'b');
        }
        renew(&client);
    }
    let error = peer.read_u8().await.unwrap_err();
    assert!(error.to_string().contains("no longer trusted"), "{error}");
}

#[tokio::test]
async fn a_connection_closes_when_the_peer_certificate_expires() {
    let files = Files::new("east");
    let open = |role, lifetime| {
        let tls = TlsConfig {
            lifetime,
            ..tls(&files.at(role), TlsMode::Auto)
        };
        let loopback = std::net::Ipv4Addr::LOCALHOST.into();
        Security::from_config(&tls, Identity::new("east", role, "a"), loopback).unwrap()
    };
    // Certificate expiry has a resolution of one second.
    let client = open(Role::Frontend, Duration::from_secs(2));
    let server = open(Role::Node, DAY);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (outgoing, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
    let (outgoing, accepted) = (outgoing.unwrap(), accepted.unwrap().0);
    let (outgoing, accepted) = tokio::join!(
        client.connect(outgoing),
        server.accept(accepted, Port::Grpc)
    );
    let (_outgoing, mut accepted) = (outgoing.unwrap(), accepted.unwrap());
    let error = accepted.read_u8().await.unwrap_err();
    assert!(error.to_string().contains("has expired"), "{error}");
}

#[test]
fn a_ca_is_trusted_only_within_its_validity_period() {
    let now = calendar();
    let authority = |created| {
        let scope = identity::Scope {
            cluster: "east".into(),
            role: Role::Node,
        };
        authority::Authority::new(scope, None, created, 2 * DAY).unwrap()
    };
    let authorities = [now - 3 * DAY, now - DAY, now + DAY].map(authority);
    let trust = trust::Trust::new("east", authorities.iter().map(|ca| &ca.certificate)).unwrap();
    let expires = roots::validity(&authorities[1].certificate).unwrap().1;
    let outcomes = [
        Err(Refusal::Expired),
        Ok(expires),
        Err(Refusal::NotYetValid),
    ];
    for (authority, outcome) in authorities.iter().zip(outcomes) {
        let identity = Identity::new("east", Role::Node, "a");
        let issued = authority.issue(&identity, now, now + 9 * DAY).unwrap();
        let chain = (&issued.certificate, &[][..]);
        let verified = trust.verify(chain, trust::unix_now(), webpki::KeyUsage::client_auth());
        assert_eq!(verified.map(|verified| verified.ca_expires), outcome);
    }
}

#[test]
fn plaintext_beyond_loopback_must_be_configured_explicitly() {
    let identity = || Identity::new("east", Role::Node, "a");
    let none = |mode| TlsConfig {
        bundle: None,
        ..tls(Path::new(""), mode)
    };
    let (loopback, remote) = (IpAddr::from([127, 0, 0, 9]), IpAddr::from([10, 0, 0, 9]));
    let open = |mode, address| Security::from_config(&none(mode), identity(), address);
    assert_eq!(open(TlsMode::Auto, loopback).unwrap().mode(), "off");
    assert_eq!(open(TlsMode::Off, remote).unwrap().mode(), "off");
    let error = open(TlsMode::Auto, remote).unwrap_err().to_string();
    assert!(
        error.contains("10.0.0.9") && error.contains("tls.mode=off"),
        "{error}"
    );
}

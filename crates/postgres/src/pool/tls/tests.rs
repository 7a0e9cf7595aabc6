//! Tests certificate verification in each `sslmode` against a fake server.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SigningKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, ServerConnection, SupportedProtocolVersion};
use rustls_native_certs::CertificateResult;
use tempfile::NamedTempFile;
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::name::Name;

use super::files::system_roots;
use super::*;
use crate::pool::dial::connector::Connector;
use crate::pool::dial::dedicated::Purpose;
use crate::pool::permits::Permits;
use crate::url;

/// The `SSLRequest` code, which is sent in the protocol version field.
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();

/// The `AuthenticationOk` and `ReadyForQuery` messages.
const LOGIN_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";

/// A query string without TLS parameters.
const NO_TLS_PARAMETERS: &str = "connect_timeout=10";

struct TestCa {
    certificate: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl TestCa {
    fn new(name: &str) -> Self {
        let (params, key) = (ca_params(name), KeyPair::generate().unwrap());
        Self {
            certificate: params.self_signed(&key).unwrap(),
            issuer: Issuer::new(params, key),
        }
    }

    /// Creates an intermediate CA signed by this one.
    fn intermediate(&self, name: &str) -> Self {
        let (params, key) = (ca_params(name), KeyPair::generate().unwrap());
        Self {
            certificate: params.signed_by(&key, &self.issuer).unwrap(),
            issuer: Issuer::new(params, key),
        }
    }

    fn issue(&self, names: &[&str], expired: bool) -> Identity {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        if expired {
            params.not_before = rcgen::date_time_ymd(2000, 1, 1);
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let key = KeyPair::generate().unwrap();
        Identity {
            chain: vec![params.signed_by(&key, &self.issuer).unwrap().into()],
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        }
    }

    /// Issues a version 1 certificate with this common name.
    fn issue_v1(&self, name: &str, expired: bool) -> Identity {
        let mut identity = self.issue(&[], expired);
        // Neither the version, which is the first field, nor the extensions remain.
        let mut parts = Vec::<Any>::from_der(&identity.chain[0]).unwrap();
        let mut fields = parts[0].decode_as::<Vec<Any>>().unwrap()[1..7].to_vec();
        fields[4] = Any::encode_from(&format!("CN={name}").parse::<Name>().unwrap()).unwrap();
        let signature = self.issuer.key().sign(&fields.to_der().unwrap()).unwrap();
        parts[0] = Any::encode_from(&fields).unwrap();
        parts[2] = Any::encode_from(&BitString::from_bytes(&signature).unwrap()).unwrap();
        identity.chain = vec![parts.to_der().unwrap().into()];
        identity
    }

    fn file(&self) -> NamedTempFile {
        file(&self.certificate.pem())
    }
}

fn file(text: &str) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

/// A server's certificate chain and private key.
#[derive(Debug)]
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// Presents a certificate without rustls's check that the key matches it.
#[derive(Debug)]
struct FixedCertificate(Arc<CertifiedKey>);

impl ResolvesServerCert for FixedCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl Identity {
    fn config(&self, versions: &[&'static SupportedProtocolVersion]) -> Arc<ServerConfig> {
        let provider = cryptography();
        let key = provider
            .key_provider
            .load_private_key(self.key.clone_key())
            .unwrap();
        let resolver = FixedCertificate(Arc::new(CertifiedKey::new(self.chain.clone(), key)));
        let config = ServerConfig::builder_with_provider(provider.into())
            .with_protocol_versions(versions)
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        Arc::new(config)
    }
}

/// Serves one connection without authentication. `None` disables TLS.
fn serve(listener: &TcpListener, tls: Option<Arc<ServerConfig>>) -> io::Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let first = read_packet(&mut stream)?;
    if first != SSL_REQUEST {
        return stream.write_all(LOGIN_OK);
    }
    let Some(config) = tls else {
        stream.write_all(b"N")?;
        read_packet(&mut stream)?;
        return stream.write_all(LOGIN_OK);
    };
    stream.write_all(b"S")?;
    serve_encrypted(&mut stream, config)
}

fn serve_encrypted(stream: &mut TcpStream, config: Arc<ServerConfig>) -> io::Result<()> {
    let mut session = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut encrypted = rustls::Stream::new(&mut session, stream);
    read_packet(&mut encrypted)?;
    encrypted.write_all(LOGIN_OK)?;
    encrypted.flush()
}

fn read_packet(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut packet = vec![0; u32::from_be_bytes(length) as usize - length.len()];
    stream.read_exact(&mut packet)?;
    Ok(packet)
}

/// Starts a fake server and connects to it as `host`, with the URL parameters `query`. An error includes its cause.
async fn connect(tls: Option<Arc<ServerConfig>>, host: &str, query: &str) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = thread::spawn(move || serve(&listener, tls));
    let url = format!("postgres://u@{host}:{port}/d?hostaddr=127.0.0.1&{query}");
    let address = url::parse(&url).unwrap();
    let endpoint = &address.endpoints[0];
    let permit = Arc::new(Permits::new(1).take().await);
    let connector = Connector::new(&address).unwrap();
    let login = Box::pin(connector.log_in(address.config.clone(), endpoint, &permit, Purpose::Sql));
    let outcome = login.await.map(drop);
    let outcome = outcome.map_err(|error| error.advice().unwrap_or_else(|| error.to_string()));
    // Ignore the server's error after a rejected handshake.
    let joined = tokio::task::spawn_blocking(move || server.join());
    let _served = joined.await.unwrap().unwrap();
    outcome
}

#[tokio::test]
async fn each_mode_accepts_and_rejects_the_expected_servers() {
    let (trusted_ca, untrusted_ca) = (TestCa::new("ours"), TestCa::new("theirs"));
    let root = trusted_ca.file();
    let root = format!("sslrootcert={}", root.path().display());
    let intermediate_ca = trusted_ca.intermediate("between");
    let mut chained = intermediate_ca.issue(&["db.test"], false);
    chained
        .chain
        .push(intermediate_ca.certificate.der().clone());
    let servers = [
        ("good", trusted_ca.issue(&["db.test", "127.0.0.1"], false)),
        ("chained", chained),
        ("nul", trusted_ca.issue(&["a\0.test", "db.test"], false)),
        ("misnamed", trusted_ca.issue(&["other.test"], false)),
        (
            "foreign",
            untrusted_ca.issue(&["db.test", "127.0.0.1"], false),
        ),
        ("expired", trusted_ca.issue(&["db.test", "127.0.0.1"], true)),
        ("v1", trusted_ca.issue_v1("db.test", false)),
        ("v1-misnamed", trusted_ca.issue_v1("other.test", false)),
        ("v1-expired", trusted_ca.issue_v1("db.test", true)),
        // Another key under the trusted CA's name.
        ("v1-forged", TestCa::new("ours").issue_v1("db.test", false)),
    ];
    let all_servers =
        "good chained nul misnamed foreign expired v1 v1-misnamed v1-expired v1-forged";
    let chain = "good chained nul misnamed v1 v1-misnamed";
    for (host, query, accepted) in [
        ("db.test", "sslmode=disable".to_owned(), all_servers),
        ("db.test", NO_TLS_PARAMETERS.to_owned(), all_servers),
        ("db.test", "sslmode=prefer".to_owned(), all_servers),
        ("db.test", "sslmode=require".to_owned(), all_servers),
        ("db.test", format!("sslmode=require&{root}"), chain),
        ("db.test", format!("sslmode=verify-ca&{root}"), chain),
        (
            "db.test",
            format!("sslmode=verify-full&{root}"),
            "good chained v1",
        ),
        ("127.0.0.1", format!("sslmode=verify-full&{root}"), "good"),
    ] {
        for (name, server) in &servers {
            let config = server.config(rustls::ALL_VERSIONS);
            let outcome = connect(Some(config), host, &query).await;
            let expected = accepted.split(' ').any(|accepted| accepted == *name);
            assert_eq!(
                outcome.is_ok(),
                expected,
                "{host} {query} {name}: {outcome:?}"
            );
            if let Err(error) = outcome {
                assert!(
                    error.contains("the server's certificate"),
                    "{query}: {error}"
                );
            }
        }
    }
}

#[tokio::test]
async fn system_cas_do_not_verify_a_private_certificate() {
    let server = TestCa::new("ours").issue(&["db.test"], false);
    let query = "sslmode=verify-full";
    let tls = url::parse(&format!("postgres://h?{query}")).unwrap().tls;
    if let Err(error) = TlsContext::new(&tls) {
        assert!(matches!(error, TlsError::NoSystemRoots { .. }), "{error}");
        return;
    }
    let config = server.config(rustls::ALL_VERSIONS);
    let error = connect(Some(config), "db.test", query).await.unwrap_err();
    assert!(error.contains("not issued by a trusted CA"), "{error}");
}

#[tokio::test]
async fn only_prefer_falls_back_to_plaintext() {
    let root = TestCa::new("ours").file();
    let root = root.path().display();
    for query in ["sslmode=disable", "sslmode=prefer", NO_TLS_PARAMETERS] {
        connect(None, "db.test", query).await.unwrap();
    }
    for mode in ["require", "verify-ca", "verify-full"] {
        let query = format!("sslmode={mode}&sslrootcert={root}");
        let error = connect(None, "db.test", &query).await.unwrap_err();
        assert!(error.contains("does not support TLS"), "{mode}: {error}");
    }
}

#[tokio::test]
async fn a_certificate_without_its_key_is_rejected_even_without_verification() {
    let ca = TestCa::new("ours");
    let mut mismatched = ca.issue(&["db.test"], false);
    mismatched.key = ca.issue(&["db.test"], false).key;
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for mode in ["prefer", "require"] {
            let config = Some(mismatched.config(&[version]));
            let error = connect(config, "db.test", &format!("sslmode={mode}"))
                .await
                .unwrap_err();
            assert!(
                error.contains("signature that cannot be verified"),
                "{mode} {version:?}: {error}"
            );
        }
    }
}

#[tokio::test]
async fn any_ca_in_a_bundle_is_trusted() {
    let cas: Vec<_> = (0..120)
        .map(|number| TestCa::new(&number.to_string()))
        .collect();
    let mut bundle = "text that openssl puts in front\n".to_owned();
    for ca in &cas {
        bundle += &ca.certificate.pem();
    }
    let bundle = file(&bundle);
    let query = format!(
        "sslmode=verify-full&sslrootcert={}",
        bundle.path().display()
    );
    for ca in [&cas[0], &cas[119]] {
        let server = ca.issue(&["db.test"], false);
        let config = server.config(rustls::ALL_VERSIONS);
        connect(Some(config), "db.test", &query).await.unwrap();
    }
}

fn failure(path: &Path) -> TlsError {
    let address = url::parse(&format!(
        "host=h sslmode=verify-full sslrootcert={}",
        path.display()
    ));
    let error = TlsContext::new(&address.unwrap().tls)
        .err()
        .expect("a bad root was accepted");
    assert!(error.to_string().contains(&*path.to_string_lossy()));
    error
}

#[test]
fn an_invalid_root_certificate_is_reported() {
    let good = TestCa::new("ours").certificate.pem();
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path(), &dir.path().join("absent.pem")] {
        assert!(matches!(failure(path), TlsError::Unreadable { .. }));
    }
    let key = KeyPair::generate().unwrap().serialize_pem();
    for text in ["", "neither", &key] {
        let error = failure(file(text).path());
        assert!(
            matches!(error, TlsError::NoCertificate { .. }),
            "{text}: {error}"
        );
    }
    let truncated = &good[..good.len() / 2];
    let garbled = good.replacen("MI", "??", 1);
    let other = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for bad in [truncated, &garbled, other] {
        let error = failure(file(&format!("{good}{bad}")).path());
        assert!(
            matches!(error, TlsError::Malformed { number: 2, .. }),
            "{bad}: {error}"
        );
    }
}

#[test]
fn missing_system_cas_are_an_error() {
    let error = system_roots(CertificateResult::default()).unwrap_err();
    assert!(matches!(error, TlsError::NoSystemRoots { .. }), "{error}");
    let mut native_certs = CertificateResult::default();
    native_certs.certs = vec![
        CertificateDer::from(vec![0]),
        TestCa::new("ours").certificate.der().clone(),
    ];
    system_roots(native_certs).unwrap();
}

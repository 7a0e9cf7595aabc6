//! CAs through the executable: their validity periods, the steps of a rotation, and `sslmode=verify-ca`.

use std::path::Path;
use std::time::Duration;

use gcache_runtime::clock::calendar;
use gcache_runtime::security::new_bundles;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

use crate::harness::fronted::{dev, server, table};
use crate::harness::metrics;
use crate::testkit::builder::Builder;
use crate::testkit::http::get;
use crate::testkit::postgres::Tls;
use crate::testkit::process::{Ended, Start};
use crate::testkit::wait::until;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A CA whose certificate can be written with any validity period.
struct Ca {
    params: CertificateParams,
    key: KeyPair,
}

impl Ca {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("the host has random numbers");
        Self { params, key }
    }

    /// Its certificate, valid from `first` to `last` in days from today.
    fn pem(&self, first: i32, last: i32) -> String {
        let day = |offset: i32| calendar() - 1000 * DAY + DAY * (1000 + offset).unsigned_abs();
        let mut params = self.params.clone();
        (params.not_before, params.not_after) = (day(first).into(), day(last).into());
        let certificate = params.self_signed(&self.key);
        certificate.expect("the parameters are valid").pem()
    }

    /// Writes `ROLE.pem` and `ROLE.key`: a current certificate for any process of `role`, and for 127.0.0.1.
    fn issue(&self, folder: &Path, role: &str) -> Result<(), Box<dyn std::error::Error>> {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
        let uri = format!("gcache://gcache/{role}/*");
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key))?;
        std::fs::write(folder.join(format!("{role}.pem")), certificate.pem())?;
        std::fs::write(folder.join(format!("{role}.key")), key.serialize_pem())?;
        Ok(())
    }
}

async fn run(folder: &Path, env: &[(&str, &str)], command: &str) -> Ended {
    let args: Vec<_> = command.split_whitespace().collect();
    Start::new("it", folder)
        .env(env)
        .gcache(&args)
        .ended()
        .await
}

#[tokio::test]
async fn a_ca_is_trusted_only_within_its_validity_period() {
    let mut grown = Builder::new(1).build();
    let (current, expired, future) = (Ca::new("current"), Ca::new("expired"), Ca::new("future"));
    current.issue(grown.folder(), "node").unwrap();
    let trusted = [
        expired.pem(-9, -1),
        future.pem(1, 5),
        current.pem(-9, -1),
        current.pem(-1, 20),
    ];
    grown.write("ca.pem", &trusted.concat());
    let settings = [
        "tls.certificate=node.pem",
        "tls.key=node.key",
        "tls.ca=ca.pem",
    ];
    grown.set_nodes = settings.map(str::to_owned).into();
    grown.run(0);
    let status = async |ca: &str| {
        let command = format!(
            "cluster status --tls-certificate operator.pem --tls-key operator.key --tls-ca {ca}"
        );
        grown.operate(&command.split(' ').collect::<Vec<_>>()).await
    };
    current.issue(grown.folder(), "operator").unwrap();
    until(
        "a certificate from the current CA is accepted",
        async || {
            let ended = status("ca.pem").await;
            (ended.code == Some(0)).then_some(()).ok_or(ended)
        },
    )
    .await;

    let admin = grown.node_admin(0);
    for (ca, message, reason) in [
        (&expired, "its CA has expired", "expired"),
        (&future, "its CA is not valid yet", "not_yet_valid"),
    ] {
        ca.issue(grown.folder(), "operator").unwrap();
        let ended = status("ca.pem").await;
        assert_eq!(ended.code, Some(2), "{ended:?}");
        assert!(ended.stderr.contains(message), "{ended:?}");
        // With a current certificate for the same CA the command passes its own check, and the node must refuse it.
        grown.write("renewed.pem", &(ca.pem(-1, 1) + &current.pem(-1, 1)));
        let ended = status("renewed.pem").await;
        assert_eq!(ended.code, Some(1), "{ended:?}");
        let label = format!("reason=\"{reason}\"");
        until("the refusal is counted", async || {
            let count =
                metrics::sum(admin, "gcache_tls_refused_connections_total", &[&label]).await;
            (count > 0.0).then_some(()).ok_or(count)
        })
        .await;
    }
    let days = metrics::sum(admin, "gcache_tls_ca_valid_seconds", &[]).await / DAY.as_secs_f64();
    assert!((19.0..=20.0).contains(&days), "{days}");
}

#[tokio::test]
async fn a_rotation_takes_three_steps_whatever_the_clock_says() {
    let folder = tempfile::tempdir().unwrap();
    // As if created on a host whose clock is five minutes ahead.
    let created = calendar() + Duration::from_secs(300);
    for (role, text) in new_bundles("gcache", created, DAY).unwrap() {
        std::fs::write(folder.path().join(format!("{}.pem", role.word())), text).unwrap();
    }
    for step in [1, 2, 3, 1, 2, 3] {
        let ended = run(folder.path(), &[], "certs rotate .").await;
        assert!(
            ended.stdout.starts_with(&format!("{step} of 3")),
            "{step}: {ended:?}"
        );
    }
}

#[tokio::test]
async fn the_database_needs_a_current_ca_that_the_url_names() {
    let files = tempfile::tempdir().unwrap();
    let path = |name: &str| files.path().join(name);
    let ca = Ca::new("database");
    ca.issue(files.path(), "server").unwrap();
    std::fs::write(path("expired.pem"), ca.pem(-9, -1)).unwrap();
    std::fs::write(path("renewed.pem"), ca.pem(-9, -1) + &ca.pem(-1, 1)).unwrap();
    let tls = Tls {
        cert: path("server.pem"),
        key: path("server.key"),
    };
    let sql = "create table rows (k text primary key, v text); insert into rows values ('k', 'v')";
    let (folder, postgres) = server(sql, &[], Some(tls));
    let (url, groups) = (postgres.url(), table("rows", "rows", "k", "v"));
    for (root, is_accepted) in [("renewed.pem", true), ("expired.pem", false)] {
        let url = format!(
            "{url}?sslmode=verify-ca&sslrootcert={}",
            path(root).display()
        );
        let dev = dev(&folder, &url, &groups, &[], &[]).await;
        let response = get(dev.http, "/v1/rows/k").await;
        if is_accepted {
            response.assert_value("v");
        } else {
            response.assert_problem(503, "origin-unavailable", &["certificate"]);
        }
    }

    // The server's CA is in the system store, which must not be enough.
    let system = path("renewed.pem");
    let env = [
        ("SSL_CERT_FILE", system.to_str().unwrap()),
        ("GCACHE_READER", "reader"),
        ("GCACHE_READER_PASSWORD", "sesame"),
    ];
    let dev = "dev --port 0 --admin-port 0 --groups groups.toml";
    for command in [
        format!("database-role --origin {url}?sslmode=verify-ca"),
        format!("{dev} --origin {url}?sslmode=verify-ca"),
        format!("{dev} --origin {url} --set origin.replicas={url}?sslmode=verify-ca"),
    ] {
        let ended = run(folder.path(), &env, &command).await;
        let is_refused = ended
            .stderr
            .contains("sslmode=verify-ca requires sslrootcert");
        assert!(is_refused && ended.code != Some(0), "{command}: {ended:?}");
    }
}

//! Server and client certificates. `certificates.sh` creates them.

use super::Lab;

/// Each of the server's certificates, with the rows for [`Lab::compare`].
const SERVERS: &[(&str, &str)] = &[
    (
        "good",
        "both    | | {tls}?sslmode=verify-full&sslrootcert=ca.crt
         both    | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt sslsni=0
         neither | | {named} host=x.test sslmode=verify-full sslrootcert=ca.crt | not for \"x.test\"
         both    | | {named} host=x.test sslmode=verify-ca sslrootcert=ca.crt
         neither | | {named} sslmode=verify-full sslrootcert=ca.crt | requires host
         neither | | {tls}?sslmode=require&sslrootcert=other.crt | trusted CA
         both    | | {tls}?sslrootcert=ca.crt | does not protect
         neither | | {tls}?sslrootcert=other.crt | trusted CA
         neither | | {tls}?sslmode=verify-ca&sslrootcert=good.crt | trusted CA
         psql    | | {tls}?sslmode=require&sslrootcert=absent.crt | No such file
         both 16 | SSL_CERT_FILE=ca.crt | {tls}?sslrootcert=system
         neither 16 | SSL_CERT_FILE=other.crt | {tls}?sslrootcert=system | trusted CA",
    ),
    (
        "v1",
        "both    | | {tls}
         both    | | {tls}?sslmode=require&channel_binding=require&ssl_max_protocol_version=TLSv1.2
         both    | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt
         neither | | {tls}?sslmode=verify-full&sslrootcert=ca.crt | is for [\"db.test\"]
         neither | | {tls}?sslmode=verify-ca&sslrootcert=other.crt | trusted CA",
    ),
    (
        "rsa",
        "both | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt
         both | | {tls}?ssl_max_protocol_version=TLSv1.2",
    ),
    (
        "self",
        "both    | | {named} host=db.test sslmode=verify-full sslrootcert=self.crt
         both    | | {tls}?sslmode=verify-ca&sslrootcert=self.crt
         neither | | {tls}?sslmode=verify-full&sslrootcert=self.crt | not for
         neither | | {tls}?sslmode=verify-ca&sslrootcert=ca.crt | trusted CA",
    ),
    (
        "pinned",
        "both | | {named} host=other.test sslmode=verify-full sslrootcert=pinned.crt",
    ),
    (
        "impostor",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=pinned.crt | invalid CA",
    ),
    (
        "common",
        "both | | {named} host=db.TEST sslmode=verify-full sslrootcert=ca.crt",
    ),
    (
        "shadowed",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt | not for",
    ),
    (
        "address",
        "both | | {tls}?sslmode=verify-full&sslrootcert=ca.crt",
    ),
    (
        "wildcard",
        "both    | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt
         neither | | {named} host=a.db.test sslmode=verify-full sslrootcert=ca.crt | not for
         neither | | {named} host=test sslmode=verify-full sslrootcert=ca.crt | not for",
    ),
    (
        "purpose",
        "neither | | {tls}?sslmode=verify-ca&sslrootcert=ca.crt | not meant for a server",
    ),
    (
        "signer",
        "neither | | {tls}?sslmode=verify-ca&sslrootcert=ca.crt | not meant for a server",
    ),
    (
        "chained",
        "both | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt",
    ),
    (
        "unauthorized",
        "neither | | {tls}?sslmode=verify-ca&sslrootcert=ca.crt | the server's certificate",
    ),
    (
        "outside",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt | subtree",
    ),
    (
        "valid",
        "both    | | {named} host=db.test sslmode=verify-full sslrootcert=valid-root.crt
         neither | | {named} host=db.test sslmode=verify-full sslrootcert=valid-middle.crt | root CA",
    ),
    (
        "unmarked",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=unmarked-root.crt | the server's certificate",
    ),
    (
        "client-root",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=client-root-root.crt | not meant for a server",
    ),
    (
        "too-long",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=too-long-root.crt | path length",
    ),
    (
        "critical",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=critical-root.crt | critical extension",
    ),
    (
        "no-signing",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=no-signing-root.crt | the server's certificate",
    ),
    (
        "client-middle",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=client-middle-root.crt | not meant for a server",
    ),
    (
        "revoker",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt | not meant for a server",
    ),
    (
        "netscape",
        "neither | | {named} host=db.test sslmode=verify-full sslrootcert=ca.crt | not meant for a server",
    ),
    ("p521", "psql | | {url} | not P-521"),
];

#[tokio::test]
async fn server_certificates_are_verified_as_psql_verifies_them() {
    let lab = Lab::start(&[]).await;
    for (name, rows) in SERVERS {
        lab.present(name).await;
        lab.compare(name, rows).await;
    }
}

/// A rejected certificate has no expected text, because the server's reset can overtake its alert.
const CLIENTS: &str = "
    both    | | {cert}?sslcert=client.crt&sslkey=client.key
    both    | | {cert}?sslcert=client.crt&sslkey=client.pk8&ssl_max_protocol_version=TLSv1.2
    both    | | {cert}?sslcert=both.pem&sslkey=both.pem&sslmode=verify-full&sslrootcert=ca.crt
    both    | PGSSLCERT=client.crt PGSSLKEY=client.key | {cert}
    both    | HOME=home | {cert}
    neither | HOME=home | {cert}?sslcertmode=disable | check sslcert
    neither | | {cert} | check sslcert
    neither | | {cert}?sslcert=v1.crt&sslkey=v1.key | check sslcert
    neither | | {cert}?sslcert=stranger.crt&sslkey=stranger.key
    neither | | {cert}?sslcert=stranger.crt&sslkey=stranger.key&ssl_max_protocol_version=TLSv1.2
    neither | | {cert}?sslcert=client.crt&sslkey=good.key | is not the key
    neither | | {cert}?sslcert=client.crt | requires sslkey
    psql    | | {cert}?sslcert=client.crt&sslkey=locked.key&sslpassword=sesame | openssl pkey
    neither | | {cert}?sslcert=client.crt&sslkey=ca.crt | no unencrypted private key
    psql 16 | | {cert}?sslcert=client.crt&sslkey=client.key&sslcertmode=require | allow or disable";

#[tokio::test]
async fn client_certificates_are_sent_as_psql_sends_them() {
    let lab = Lab::start(&[]).await;
    lab.copy(&["client.crt", "client.key"], "both.pem");
    lab.copy(&["client.crt"], "home/.postgresql/postgresql.crt");
    lab.copy(&["client.key"], "home/.postgresql/postgresql.key");
    lab.compare("clients", CLIENTS).await;
}

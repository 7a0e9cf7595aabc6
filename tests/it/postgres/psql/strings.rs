//! Connection strings in each form and dialect, and libpq's environment.

use std::os::unix::fs::PermissionsExt;

use super::Lab;

const LIBPQ: &str = r"
    both    | | host=127.0.0.1 {rest} user=app
    both    | | host = '127.0.0.1'port={port} dbname=postgres user=quoted password='sesame \'a:\\b'
    both    | | host=127.0.0.1 port={port} dbname=postgres user=quoted password=sesame\ 'a:\\b sslcert=''
    neither | | host=127.0.0.1 user=app password='sesame | closing quote
    neither | | host=127.0.0.1 user=app password=a sesame=b | at position 4
    neither | | host=127.0.0.1 user=app pasword=sesame | pasword
    both    | | host={dir},127.0.0.1 {rest} user=app
    both    | | host=@{socket} {rest} user=app
    both    | | host=127.1 {rest} user=encrypted
    both    | | postgres://app:sesame@unused.invalid/postgres?host={socket}&port={port}&
    both    | | postgres:///postgres?host={socket}&port={port}&user=app&password=sesame&sslmode=require | Unix socket
    both    | | postgres://{at}?user=me@corp&password=sesame
    both    | | {url}?connect_timeout=0&keepalives=2&client_encoding=utf8&gssencmode=disable&replication=false
    both    | | {url}?fallback_application_name=a&sslcompression=0&krbsrvname=a | ignoring fallback_application_name
    both 18 | | {url}?sslnegotiation=postgres&load_balance_hosts=random&gssdelegation=0&max_protocol_version=latest
    both 17 | | {tls}?sslnegotiation=direct&sslmode=require | ignoring sslnegotiation
    neither | | {tls}?sslnegotiation=direct | sslmode must be
    both    | | {tls}?sslmode=allow
    both    | | postgres://plain:sesame@{at}?sslmode=allow
    both    | | postgres://plain:sesame@{at}
    neither | | postgres://plain:sesame@{at}?sslmode=require | pg_hba.conf
    neither | | postgres://plain:sesame@{at}?ssl=true | pg_hba.conf
    neither | | postgres://plain:sesame@{at}?requiressl=1 | pg_hba.conf
    neither | | postgres://plain:sesame@{at}?channel_binding=require | channel_binding=require is not met
    both    | | {tls}?ssl=true | does not verify the server
    neither | | {tls}?sslmode=disable | pg_hba.conf
    both    | | {url}?sslmode=disable&sslrootcert=other.crt | have no effect
    psql    | | {url}?sslmode=verify-full&sslmode=disable | twice
    neither | | {tls}?ssl_min_protocol_version=TLSv1.3 | no TLS version in common
    both    | | {tls}?ssl_min_protocol_version=TLSv1
    neither | | {url}?gssencmode=require | no GSSAPI
    psql 16 | | {url}?require_auth=scram-sha-256 | channel_binding=require
    psql    | | {url}?sslcrl=absent.crl | revocation
    neither | | host={socket} {rest} user=app requirepeer=absent | requirepeer is not supported";

#[tokio::test]
async fn libpqs_strings_connect_as_with_psql() {
    let lab = Lab::start(&["ssl_max_protocol_version=TLSv1.2"]).await;
    lab.compare("libpq", LIBPQ).await;
}

const DIALECTS: &str = "
    gcache  | | {url}?schema=public&connection_limit=1&pool_timeout=0 | ignoring connection_limit, pool_timeout
    gcache  | | {tls}?sslmode=require&pgbouncer=true&supa=base-pooler.x | ignoring supa
    gcache  | | {tls}?sslaccept=strict&sslcert=ca.crt
    neither | | {tls}?sslmode=require&sslaccept=strict&sslcert=other.crt | trusted CA
    neither | SSL_CERT_FILE=other.crt | {tls}?sslaccept=strict | trusted CA
    gcache  | | {tls}?sslaccept=accept_invalid_certs
    neither | | {tls}?sslidentity=client.p12 | openssl pkcs12
    gcache  | | {tls}?sslmode=no-verify
    gcache  | | jdbc:postgresql://{at}?user=me@corp&password=sesame&ApplicationName=a&reWriteBatchedInserts=true
    gcache  | PGPORT={port} | jdbc:postgresql:postgres?user=quoted&password=sesame+'a:%5Cb
    gcache  | | jdbc:postgresql://{at}?user=encrypted&password=sesame&ssl=true&sslrootcert=ca.crt
    neither | SSL_CERT_FILE=other.crt | jdbc:postgresql://{at}?user=app&password=sesame&ssl=true | trusted CA
    gcache  | | jdbc:postgresql://{at}?user=encrypted&password=sesame&ssl=true&sslmode=require
    neither | | jdbc:postgresql://{at}?user=app&password=sesame&sslfactory=com.example.Factory | Java class
    neither | | jdbc:postgresql://{at}?user=app&password=sesame&targetServerType=secondary | not a standby
    gcache  | | postgresql+psycopg2://app:sesame@{at}
    gcache  | | postgresql+psycopg://app:sesame@/postgres?host=127.0.0.1:{port}&host=localhost:{port}
    neither | | postgresql+asyncpg://app:sesame@{at}?ssl=verify-ca&sslrootcert=other.crt | trusted CA";

#[tokio::test]
async fn the_urls_of_other_clients_keep_their_meaning() {
    Lab::start(&[]).await.compare("dialects", DIALECTS).await;
}

const ENVIRONMENT: &str = "
    both    | PGPASSWORD=sesame | postgres://app@{at} | PGPASSWORD
    both    | PGPASSWORD=wrong PGUSER=absent PGSSLMODE=disable | {tls}?sslmode=require
    both    | PGHOST=127.0.0.1 PGPORT={port} PGUSER=app PGDATABASE=postgres PGPASSWORD=sesame | postgres://
    neither | | postgres://app@{at} | password missing
    both    | HOME=home | postgres://quoted@{at}?sslrootcert=ca.crt
    both    | PGPASSFILE=home/.pgpass | postgres://quoted@{at}
    both    | | host={socket} port={port} dbname=postgres user=app passfile=home/.pgpass
    neither | PGPASSFILE=home/.pgpass | postgres://app@{at} | authentication failed
    neither | PGPASSFILE=exposed | postgres://quoted@{at} | chmod 600
    both    | PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt | {tls}
    neither | PGSSLMODE=verify-full PGSSLROOTCERT=other.crt | {url} | trusted CA
    neither | PGSSLROOTCERT=other.crt | {url}?sslmode=require | trusted CA
    neither | HOME=home | {url}?sslmode=require | trusted CA
    both    | HOME=home | {url} | does not protect
    both    | HOME=trusting | {url}?sslmode=verify-ca
    psql    | HOME=revoking | {url}?sslmode=verify-ca | root.crl
    neither | PGREQUIRESSL=1 | postgres://plain:sesame@{at} | pg_hba.conf
    neither | PGCHANNELBINDING=require | {url}?sslmode=disable | channel_binding
    neither | PGGSSENCMODE=require | {url} | PGGSSENCMODE
    psql    | PGSSLCRL=absent.crl | {url} | PGSSLCRL
    both    | HOME=home PGSSLMODE=disable | service=shop
    both    | PGSERVICEFILE=home/.pg_service.conf PGSERVICE=shop | postgres://app@
    neither | HOME=home | service=shop sslrootcert=other.crt | trusted CA
    both    | PGSYSCONFDIR=etc | postgres://?service=shop
    neither | HOME=home | service=absent | not defined
    neither | HOME=home | service=prisma | sslaccept";

const SERVICES: &str = "# Comment\n[prisma]\nhost=127.0.0.1\nport={port}\nsslaccept=strict\n\n[shop]\n  host=127.0.0.1\n\
    port={port}\ndbname=postgres\nuser=encrypted\npassword=sesame\nsslmode=verify-full\nsslrootcert=ca.crt\n[next]\nbad\n";

const PASSWORDS: &str = r"{socket}:*:*:app:sesame
*:*:*:app:wrong
127.0.0.1:{port}:postgres:quoted:sesame 'a\:\\b
";

#[tokio::test]
async fn the_environment_applies_as_for_psql() {
    let lab = Lab::start(&[]).await;
    lab.write("home/.pg_service.conf", SERVICES);
    lab.write("etc/pg_service.conf", SERVICES);
    lab.write("home/.pgpass", PASSWORDS);
    lab.write("exposed", PASSWORDS);
    std::fs::set_permissions(lab.path("exposed"), PermissionsExt::from_mode(0o644)).unwrap();
    lab.copy(&["other.crt"], "home/.postgresql/root.crt");
    lab.copy(&["ca.crt"], "trusting/.postgresql/root.crt");
    lab.copy(&["ca.crt"], "revoking/.postgresql/root.crt");
    lab.write("revoking/.postgresql/root.crl", "");
    lab.compare("environment", ENVIRONMENT).await;
}

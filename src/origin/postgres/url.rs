//! Parses a PostgreSQL connection URL into hosts, credentials and TLS options.
//!
//! Pure: opens no file and resolves no name. The driver's parser is unsuitable: it supports neither
//! `sslmode=verify-full` nor `sslrootcert`, silently accepts duplicate parameters, and ends the password at the first
//! `@` anywhere in the URL.
//!
//! Errors quote only parameter names, because the password can be anywhere in a mistyped URL.

mod error;
mod parts;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio_postgres::Config;
use tokio_postgres::config::{self, ChannelBinding, Host};

use self::error::PARAMETERS;
pub(super) use self::error::UrlError;
use self::parts::Parts;

/// The default `application_name`.
pub(super) const APPLICATION_NAME: &str = "gcache";

/// The idle time before TCP keepalive probes start. Linux defaults to two hours, by which time most firewalls have
/// dropped the connection.
const KEEPALIVES_IDLE: Duration = Duration::from_secs(30);

/// The interval between keepalive probes. Linux defaults to 75 seconds.
const KEEPALIVES_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout for unacknowledged data, which is otherwise about 15 minutes. It is shorter than the statement timeout,
/// so that the statement can be retried on another connection.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// A parsed connection URL. `Debug` and [`Address::describe`] hide credentials.
#[derive(Clone)]
pub(super) struct Address {
    /// The driver's configuration, without hosts. `connect_timeout` is set only if the URL has one.
    pub(super) config: Config,
    /// The candidate hosts; never empty.
    pub(super) endpoints: Vec<Endpoint>,
    /// Whether the hosts are tried in random order.
    pub(super) is_shuffled: bool,
    /// The required server role.
    pub(super) target_role: TargetRole,
    /// The TLS options that `config` cannot represent.
    pub(super) tls: Tls,
}

/// One host of a URL, with its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// A name, an address, or the directory of a socket.
    pub(super) host: Host,
    /// The IP address, from `hostaddr` or from name resolution.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Endpoint {
    /// The name to verify in the server's certificate; empty for a Unix socket.
    pub(super) fn name(&self) -> &str {
        match &self.host {
            Host::Tcp(name) => name,
            Host::Unix(_) => "",
        }
    }
}

/// libpq's `target_session_attrs`. The default is the primary, because only there is a read after an invalidation
/// guaranteed to see the write that preceded it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TargetRole {
    /// A server that is not in recovery.
    #[default]
    Primary,
    /// A server in recovery.
    Standby,
    /// A standby if one is available, and otherwise any server.
    PreferStandby,
    /// Any server.
    Any,
}

/// The TLS mode and trusted CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tls {
    pub(super) mode: SslMode,
    /// The trusted CAs. Required for `VerifyCa` and `VerifyFull`, optional for `Require`, which then behaves like
    /// `VerifyCa`, and `None` for the other modes.
    pub(super) root: Option<Root>,
}

/// libpq's `sslmode`, without `allow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SslMode {
    /// Never encrypted.
    Disable,
    /// Encrypted if the server supports it. No protection against an active attacker.
    Prefer,
    /// Always encrypted. The certificate is verified only if a root is configured.
    Require,
    /// Always encrypted, with a certificate from a trusted CA for any name.
    VerifyCa,
    /// Like `VerifyCa`, and the certificate must match the URL's host name or IP address.
    VerifyFull,
}

/// The source of the trusted CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Root {
    /// The system trust store.
    System,
    /// A PEM file, or an environment variable given as `env:NAME`.
    File(PathBuf),
}

/// Parses `postgres://user:password@host:port,host2/database?parameter=value&…` as libpq does. All components are
/// percent-encoded, and only a host is required. A host can be a socket directory (`%2Fvar%2Frun%2Fpostgresql`).
///
/// The database defaults to the user name, and the user to the process's user. Ambiguous input that libpq would accept
/// is rejected: see [`UrlError`].
///
/// # Errors
/// The URL is invalid. The error never contains credentials.
pub(super) fn parse(url: &str) -> Result<Address, UrlError> {
    let mut parts = parts::split(url)?;
    let tls = tls(
        parts.take("sslmode")?.as_deref(),
        parts.take("sslrootcert")?,
    )?;
    let mut config = Config::new();
    config
        .application_name(APPLICATION_NAME)
        .keepalives_idle(KEEPALIVES_IDLE)
        .keepalives_interval(KEEPALIVES_INTERVAL)
        .tcp_user_timeout(TCP_USER_TIMEOUT)
        .ssl_mode(match tls.mode {
            SslMode::Disable => config::SslMode::Disable,
            SslMode::Prefer => config::SslMode::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => config::SslMode::Require,
        });
    let endpoints = endpoints(&mut parts, &tls)?;
    let target_role = target_role(parts.take("target_session_attrs")?.as_deref())?;
    let is_shuffled = match parts.take("load_balance_hosts")?.as_deref() {
        None | Some("disable") => false,
        Some("random") => true,
        Some(_) => {
            return Err(UrlError::Value {
                name: "load_balance_hosts",
                expects: "disable or random",
            });
        }
    };
    if let Some(password) = parts.take_bytes("password") {
        config.password(password);
    }
    for name in PARAMETERS {
        if let Some(value) = parts.take(name)? {
            set(&mut config, name, &value)?;
        }
    }
    Ok(Address {
        config,
        endpoints,
        is_shuffled,
        target_role,
        tls,
    })
}

impl Address {
    /// The first host, its port and the user, as libpq environment variables.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let endpoint = self.endpoints.first();
        let host = endpoint.map(|endpoint| match &endpoint.host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        });
        let port = endpoint.map(|endpoint| endpoint.port.to_string());
        let user = self.config.get_user().map(str::to_owned);
        let all = [("PGHOST", host), ("PGPORT", port), ("PGUSER", user)];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }

    /// The URL for display, with only hosts, ports and database.
    pub(super) fn describe(&self) -> String {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
            .remove(b'-')
            .remove(b'.')
            .remove(b'_')
            .remove(b'~');
        let format_endpoint = |Endpoint { host, port, .. }: &Endpoint| match host {
            Host::Tcp(name) => match name.parse() {
                Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
                _ => format!("{}:{port}", utf8_percent_encode(name, ESCAPED)),
            },
            Host::Unix(path) => {
                let path = path.to_string_lossy();
                format!("{}:{port}", utf8_percent_encode(&path, ESCAPED))
            }
        };
        let hosts = self
            .endpoints
            .iter()
            .map(format_endpoint)
            .collect::<Vec<_>>()
            .join(",");
        match self.config.get_dbname() {
            Some(database) => {
                let database = utf8_percent_encode(database, ESCAPED);
                format!("postgres://{hosts}/{database}")
            }
            None => format!("postgres://{hosts}"),
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({} {:?})", self.describe(), self.tls)
    }
}

/// Parses `sslmode` and `sslrootcert`, and validates their combination.
fn tls(mode: Option<&str>, root: Option<String>) -> Result<Tls, UrlError> {
    let root = match root.as_deref() {
        None => None,
        Some("") => {
            return Err(UrlError::Value {
                name: "sslrootcert",
                expects: "the path of a PEM file, env:NAME or system",
            });
        }
        Some("system") => Some(Root::System),
        Some(path) => Some(Root::File(PathBuf::from(path))),
    };
    let mode = match mode {
        // As in libpq 16.
        None if root == Some(Root::System) => SslMode::VerifyFull,
        None | Some("prefer") => SslMode::Prefer,
        Some("disable") => SslMode::Disable,
        Some("require") => SslMode::Require,
        Some("verify-ca") => SslMode::VerifyCa,
        Some("verify-full") => SslMode::VerifyFull,
        Some("allow") => return Err(UrlError::Allow),
        Some(_) => {
            return Err(UrlError::Value {
                name: "sslmode",
                expects: "disable, prefer, require, verify-ca or verify-full",
            });
        }
    };
    let root = match (mode, root) {
        (SslMode::Disable | SslMode::Prefer, Some(_)) => return Err(UrlError::RootUnused),
        (SslMode::Require | SslMode::VerifyCa, Some(Root::System)) => {
            return Err(UrlError::SystemNeedsName);
        }
        (SslMode::VerifyCa, None) => return Err(UrlError::RootMissing),
        (SslMode::VerifyFull, None) => Some(Root::System),
        (_, root) => root,
    };
    Ok(Tls { mode, root })
}

/// Parses `target_session_attrs`.
fn target_role(attributes: Option<&str>) -> Result<TargetRole, UrlError> {
    match attributes {
        None | Some("primary" | "read-write") => Ok(TargetRole::Primary),
        Some("standby" | "read-only") => Ok(TargetRole::Standby),
        Some("prefer-standby") => Ok(TargetRole::PreferStandby),
        Some("any") => Ok(TargetRole::Any),
        Some(_) => Err(UrlError::Value {
            name: "target_session_attrs",
            expects: "any, read-write, read-only, primary, standby or prefer-standby",
        }),
    }
}

/// Returns the hosts with their ports and addresses.
fn endpoints(parts: &mut Parts, tls: &Tls) -> Result<Vec<Endpoint>, UrlError> {
    let (hosts, ports) = parts.take_hosts()?;
    let sockets = hosts.iter().any(|host| host.starts_with('/'));
    if sockets && !matches!(tls.mode, SslMode::Disable | SslMode::Prefer) {
        return Err(UrlError::TlsOnSocket);
    }
    let endpoint = |(host, port): (&String, u16)| Endpoint {
        host: if host.starts_with('/') {
            Host::Unix(host.into())
        } else {
            Host::Tcp(host.clone())
        },
        address: None,
        port,
    };
    let mut endpoints: Vec<Endpoint> = hosts.iter().zip(ports).map(endpoint).collect();
    let Some(list) = parts.take("hostaddr")? else {
        return Ok(endpoints);
    };
    let invalid = UrlError::Value {
        name: "hostaddr",
        expects: "a list of IP addresses, for hosts that are not Unix sockets",
    };
    if sockets {
        return Err(invalid);
    }
    let addresses: Result<Vec<IpAddr>, _> = list.split(',').map(str::parse).collect();
    let addresses = addresses.map_err(|_| invalid)?;
    if addresses.len() != endpoints.len() {
        return Err(UrlError::Count {
            name: "hostaddr",
            given: addresses.len(),
            hosts: endpoints.len(),
        });
    }
    for (endpoint, address) in endpoints.iter_mut().zip(addresses) {
        endpoint.address = Some(address);
    }
    Ok(endpoints)
}

/// Applies a parameter that does not depend on any other.
fn set(config: &mut Config, name: &'static str, value: &str) -> Result<(), UrlError> {
    let invalid = |expects| UrlError::Value { name, expects };
    let seconds = || match value.parse::<u32>() {
        Ok(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds.into())),
        _ => Err(invalid("a positive integer number of seconds")),
    };
    match name {
        // An empty value is treated as unset, as in libpq.
        "user" | "dbname" if value.is_empty() => config,
        "user" => config.user(value),
        "dbname" => config.dbname(value),
        "application_name" => config.application_name(value),
        "options" => config.options(value),
        "connect_timeout" => config.connect_timeout(seconds()?),
        "keepalives" => config.keepalives(match value {
            "0" => false,
            "1" => true,
            _ => return Err(invalid("0 or 1")),
        }),
        "keepalives_idle" => config.keepalives_idle(seconds()?),
        "keepalives_interval" => config.keepalives_interval(seconds()?),
        "keepalives_count" => config.keepalives_retries(match value.parse() {
            Ok(count) if count > 0 => count,
            _ => return Err(invalid("a positive integer")),
        }),
        // Milliseconds as in libpq, where the driver's own parser takes seconds.
        "tcp_user_timeout" => config.tcp_user_timeout(match value.parse::<u32>() {
            Ok(wait_ms) => Duration::from_millis(wait_ms.into()),
            Err(_) => {
                return Err(invalid(
                    "an integer number of milliseconds, or 0 for the system default",
                ));
            }
        }),
        "channel_binding" => config.channel_binding(match value {
            "disable" => ChannelBinding::Disable,
            "prefer" => ChannelBinding::Prefer,
            "require" => ChannelBinding::Require,
            _ => return Err(invalid("disable, prefer or require")),
        }),
        _ => unreachable!("every other parameter was taken before"),
    };
    Ok(())
}

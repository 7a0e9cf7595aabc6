//! Parses a PostgreSQL connection string into hosts, credentials and TLS options.
//!
//! `parts` splits a URL or libpq's keyword/value form, `dialect` translates the parameters of other clients,
//! `environment` adds libpq's defaults, and this file and `tls` interpret the result. Each parameter is honored, refused,
//! or ignored with a notice. Only `environment` performs I/O. The driver's parser is unsuitable: it lacks most
//! parameters, and ends the password at the first `@` anywhere in the URL.
//!
//! Errors quote only parameter names, because the password can be anywhere in a mistyped URL.

mod dialect;
mod environment;
mod error;
mod login;
mod parts;
pub(crate) mod search_path;
#[cfg(test)]
mod tests;
mod tls;
pub(crate) mod upstream;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::utf8_percent_encode;
use tokio_postgres::Config;
use tokio_postgres::config::{self, ChannelBinding, Host};

pub(crate) use self::environment::resolve;
use self::error::UrlError;
use self::login::ESCAPED;
pub(crate) use self::login::with_login;
pub use self::login::with_password;
use self::parts::Parts;
use self::tls::DefaultFiles;
pub(crate) use self::tls::{Root, SslMode, Tls};
use gcache_runtime::config::{OriginConfig, Pooler};

/// PostgreSQL's default port.
const PORT: u16 = 5432;

/// The default host, as in the builds of libpq by Linux distributions.
pub(crate) const SOCKET_DIRECTORY: &str = "/var/run/postgresql";

/// The default `application_name`.
pub(crate) const APPLICATION_NAME: &str = "gcache";

/// The idle time before TCP keepalive probes start. Linux defaults to two hours, by which time most firewalls have
/// dropped the connection.
const KEEPALIVES_IDLE: Duration = Duration::from_secs(30);

/// The interval between keepalive probes. Linux defaults to 75 seconds.
const KEEPALIVES_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout for unacknowledged data, which is otherwise about 15 minutes. It is shorter than the statement timeout,
/// so that the statement can be retried on another connection.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// A parsed connection string. `Debug` and [`Address::describe`] hide credentials.
#[derive(Clone)]
pub struct Address {
    /// The driver's configuration, without hosts. `connect_timeout` is set only if the URL has one.
    pub config: Config,
    /// The candidate hosts; never empty.
    pub endpoints: Vec<Endpoint>,
    /// Whether the hosts are tried in random order.
    pub(crate) is_shuffled: bool,
    /// The required server role.
    pub(crate) target_role: TargetRole,
    /// The TLS options that `config` cannot represent.
    pub tls: Tls,
    /// The schemas to search, quoted and separated by commas.
    pub search_path: Option<String>,
    /// Whether the string declares a transaction pooler.
    pub is_pooled: bool,
    /// libpq's password file, for logins that have no other password.
    pub passfile: Option<PathBuf>,
    /// Warnings about parameters that have no effect, or not the apparent one.
    pub notices: Vec<String>,
    /// The environment variables that supplied a parameter.
    pub inherited: Vec<&'static str>,
    /// Whether the password comes from `PGPASSWORD`, or from the service in `PGSERVICE`.
    has_default_password: bool,
}

/// One host of a URL, with its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A name, an address, or the directory of a socket.
    pub host: Host,
    /// The IP address, from `hostaddr` or from name resolution.
    pub address: Option<IpAddr>,
    pub port: u16,
}

impl Endpoint {
    /// The name to verify in the server's certificate; empty for a Unix socket.
    pub fn name(&self) -> &str {
        match &self.host {
            Host::Tcp(name) => name,
            Host::Unix(_) => "",
        }
    }

    /// The address and port, for messages.
    pub fn describe(&self) -> String {
        let host = match (&self.host, self.address) {
            (_, Some(address)) => address.to_string(),
            (Host::Tcp(name), None) => name.clone(),
            (Host::Unix(path), None) => path.display().to_string(),
        };
        format!("{host} port {}", self.port)
    }
}

/// libpq's `target_session_attrs`. The default is the primary, because only there is a read after an invalidation
/// guaranteed to see the write that preceded it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TargetRole {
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

/// Like [`resolve`], but without the environment.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn parse(text: &str) -> Result<Address, UrlError> {
    interpret(parts::split(text)?, &DefaultFiles::default())
}

/// The database defaults to the user name, and the user to the process's user.
fn interpret(mut parts: Parts, defaults: &DefaultFiles) -> Result<Address, UrlError> {
    dialect::remove_unsupported(&mut parts)?;
    let (endpoints, has_names) = endpoints(&mut parts)?;
    let has_tcp = endpoints.iter().any(|it| matches!(it.host, Host::Tcp(_)));
    let tls = tls::take(&mut parts, defaults, has_tcp)?;
    if tls.mode == SslMode::VerifyFull && !has_names {
        return Err(UrlError::NameMissing);
    }
    let mut config = Config::new();
    config.ssl_mode(match tls.mode {
        SslMode::Disable => config::SslMode::Disable,
        SslMode::Prefer => config::SslMode::Prefer,
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => config::SslMode::Require,
    });
    set_login(&mut config, &mut parts)?;
    set_tcp_options(&mut config, &mut parts)?;
    let orders = [("disable", false), ("random", true)];
    let is_shuffled = parts.take_choice("load_balance_hosts", &orders, "disable or random")?;
    let booleans = [("true", true), ("false", false)];
    let is_pooled = parts.take_choice("pgbouncer", &booleans, "true or false")?;
    let passfile = parts.take_set("passfile")?.map(PathBuf::from);
    Ok(Address {
        config,
        endpoints,
        is_shuffled: is_shuffled == Some(true),
        target_role: target_role(parts.take("target_session_attrs")?.as_deref())?,
        tls,
        search_path: dialect::search_path(&mut parts)?,
        is_pooled: is_pooled == Some(true),
        passfile: passfile.or(defaults.passwords.clone()),
        notices: parts.finish()?,
        inherited: Vec::new(),
        has_default_password: false,
    })
}

impl Address {
    /// The user, unless it is only the environment's default.
    pub(crate) fn own_user(&self) -> Option<&str> {
        let user = self.config.get_user();
        user.filter(|_| !self.inherited.contains(&"PGUSER"))
    }

    /// Whether there is a password other than the environment's default.
    pub(crate) fn has_own_password(&self) -> bool {
        self.config.get_password().is_some() && !self.has_default_password
    }

    /// The pooler that either the string or `section` declares.
    pub fn pooler(&self, section: &OriginConfig) -> Pooler {
        if self.is_pooled {
            Pooler::Transaction
        } else {
            section.pooler
        }
    }

    /// The first host, its port and the user, as libpq environment variables.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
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
    pub fn describe(&self) -> String {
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
        write!(f, "Address({} {:?})", self.describe(), self.tls.mode)
    }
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

/// Returns the hosts with their ports and addresses, and whether each address has a host name.
fn endpoints(parts: &mut Parts) -> Result<(Vec<Endpoint>, bool), UrlError> {
    let mut list = |name| {
        let list = parts.take_set(name)?;
        let entries = list.iter().flat_map(|list| list.split(','));
        Ok::<Vec<_>, UrlError>(entries.map(str::to_owned).collect())
    };
    let (names, addresses, mut ports) = (list("host")?, list("hostaddr")?, list("port")?);
    let hosts = match names.len() {
        0 => addresses.len().max(1),
        hosts => hosts,
    };
    if let [port] = &ports[..] {
        ports = vec![port.clone(); hosts];
    }
    for (name, given) in [("hostaddr", addresses.len()), ("port", ports.len())] {
        if given != 0 && given != hosts {
            return Err(UrlError::Count { name, given, hosts });
        }
    }
    let (mut endpoints, mut has_names) = (Vec::new(), true);
    for index in 0..hosts {
        let [name, address, port] =
            [&names, &addresses, &ports].map(|list| list.get(index).map_or("", String::as_str));
        has_names &= !name.is_empty() || address.is_empty();
        endpoints.push(endpoint(name, address, port, index + 1)?);
    }
    Ok((endpoints, has_names))
}

/// Interprets entry `number` of `host`, `hostaddr` and `port`, each of which may be empty.
fn endpoint(name: &str, address: &str, port: &str, number: usize) -> Result<Endpoint, UrlError> {
    let host = match (name, address) {
        ("", "") => Host::Unix(SOCKET_DIRECTORY.into()),
        ("", _) => Host::Tcp(address.to_owned()),
        // `@` starts the name of an abstract socket.
        _ if name.starts_with(['/', '@']) => Host::Unix(name.into()),
        // A URL in this place would be displayed with its password.
        _ if name.contains(['/', '@', '=']) => return Err(UrlError::BadHost { number }),
        _ => Host::Tcp(name.to_owned()),
    };
    let address = match (address.parse(), &host) {
        _ if address.is_empty() => None,
        (Ok(address), Host::Tcp(_)) => Some(address),
        _ => {
            return Err(UrlError::Value {
                name: "hostaddr",
                expects: "a list of IP addresses, for hosts that are not Unix sockets",
            });
        }
    };
    let port = match port.trim_ascii().parse() {
        _ if port.is_empty() => PORT,
        Ok(port) if port > 0 => port,
        _ => return Err(UrlError::BadPort { number }),
    };
    Ok(Endpoint {
        host,
        address,
        port,
    })
}

/// Applies the parameters of the startup message and of authentication.
fn set_login(config: &mut Config, parts: &mut Parts) -> Result<(), UrlError> {
    if let Some(user) = parts.take_set("user")? {
        config.user(user);
    }
    if let Some(password) = parts.take_bytes("password").filter(|it| !it.is_empty()) {
        config.password(password);
    }
    if let Some(database) = parts.take_set("dbname")? {
        // It would be displayed with its password.
        if database.contains("://") {
            let (name, expects) = ("dbname", "the name of a database, not a URL");
            return Err(UrlError::Value { name, expects });
        }
        config.dbname(database);
    }
    if let Some(options) = parts.take_set("options")? {
        config.options(options);
    }
    let name = parts.take("application_name")?;
    config.application_name(name.as_deref().unwrap_or(APPLICATION_NAME));
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    let binding = parts.take_choice("channel_binding", &bindings, "disable, prefer or require")?;
    config.channel_binding(binding.unwrap_or(ChannelBinding::Prefer));
    Ok(())
}

/// Applies the timeouts and keepalives. As in libpq, a negative number counts as 0.
fn set_tcp_options(config: &mut Config, parts: &mut Parts) -> Result<(), UrlError> {
    let mut take = |name, expects| {
        let read = |text: String| match text.trim_ascii().parse::<i64>() {
            Ok(number) => u32::try_from(number.max(0)).ok(),
            Err(_) => None,
        };
        let number = parts.take_set(name)?.map(read);
        number
            .map(|number| number.ok_or(UrlError::Value { name, expects }))
            .transpose()
    };
    let mut seconds = |name| {
        let seconds = take(name, "an integer number of seconds")?.filter(|it| *it > 0);
        Ok::<_, UrlError>(seconds.map(|seconds| Duration::from_secs(seconds.into())))
    };
    if let Some(limit) = seconds("connect_timeout")? {
        config.connect_timeout(limit);
    }
    config.keepalives_idle(seconds("keepalives_idle")?.unwrap_or(KEEPALIVES_IDLE));
    config.keepalives_interval(seconds("keepalives_interval")?.unwrap_or(KEEPALIVES_INTERVAL));
    config.keepalives(take("keepalives", "0 or 1")? != Some(0));
    if let Some(count) = take("keepalives_count", "an integer")?.filter(|it| *it > 0) {
        config.keepalives_retries(count);
    }
    // Milliseconds as in libpq, where the driver's own parser takes seconds. 0 is the system default.
    let wait_ms = take("tcp_user_timeout", "an integer number of milliseconds")?;
    config
        .tcp_user_timeout(wait_ms.map_or(TCP_USER_TIMEOUT, |it| Duration::from_millis(it.into())));
    Ok(())
}

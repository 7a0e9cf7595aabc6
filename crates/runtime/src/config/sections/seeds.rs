//! Seeds for node discovery: addresses, DNS names and AWS Cloud Map services.

use std::fmt;

use crate::config::redact::quote_part;
use crate::config::syntax::rule::{Count, Rule};
use crate::config::syntax::value::{RawValue, without_line_ending};

/// A node's gRPC address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// An IP address or a DNS name.
    pub host: String,
    /// The gRPC port.
    pub port: u16,
}

/// A source of node addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// An IP address, or all addresses of a DNS name.
    At(NodeAddress),
    /// All instances registered with an AWS Cloud Map service.
    CloudMap(CloudMapService),
}

/// The instances of a service in AWS Cloud Map.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CloudMapService {
    /// The namespace, such as `gcache.internal` in `nodes.gcache.internal`.
    pub namespace: String,
    /// The service name.
    pub service: String,
    /// The gRPC port of all instances.
    pub port: u16,
}

/// The default port of a seed.
pub const SEED_PORT: u16 = 8001;

/// The prefix of a Cloud Map seed.
const CLOUD_MAP: &str = "cloudmap:";

/// The maximum number of seeds, which limits the time needed to try them all.
const MAX_SEEDS: usize = 64;

/// A number of seeds.
pub(in crate::config) const SEED_COUNT: Count<usize> = Count {
    min: 0,
    max: MAX_SEEDS,
};

/// The maximum length of a namespace or service name, from the AWS Cloud Map API reference.
const MAX_NAME_BYTES: usize = 1024;

const SYNTAX: &str =
    "a comma-separated list of seeds (HOST, HOST:PORT or cloudmap:NAMESPACE/SERVICE)";

/// The seeds as a setting: a comma-separated string, which may be empty, or an array of strings.
pub(in crate::config) struct Seeds;

impl Seeds {
    fn parse(raw: &RawValue) -> Option<Result<Vec<Seed>, String>> {
        match raw {
            RawValue::Texts(items) if items.is_empty() => Some(Ok(Vec::new())),
            RawValue::Texts(items) => Some(parse_seeds(&items.join(","))),
            _ => match raw.text()? {
                "" => Some(Ok(Vec::new())),
                text => Some(parse_seeds(text)),
            },
        }
    }
}

impl Rule for Seeds {
    type Out = Vec<Seed>;

    fn read(&self, raw: &RawValue) -> Option<Vec<Seed>> {
        Self::parse(raw)?.ok()
    }

    fn expects(&self) -> String {
        format!(
            "a comma-separated list of up to {MAX_SEEDS} seeds (HOST, HOST:PORT or cloudmap:NAMESPACE/SERVICE), or \
             \"\" for none"
        )
    }

    fn explain(&self, raw: &RawValue) -> String {
        let cause = Self::parse(raw).and_then(Result::err);
        cause.unwrap_or_else(|| format!("expected {}", self.expects()))
    }

    fn show(&self, seeds: &Vec<Seed>) -> String {
        let items: Vec<_> = seeds.iter().map(Seed::to_string).collect();
        format!("{:?}", items.join(","))
    }
}

/// Parses a non-empty value of `cluster.seeds`.
///
/// # Errors
/// Returns a description of the accepted syntax.
pub fn read_seeds(text: &str) -> Result<Vec<Seed>, &'static str> {
    parse_seeds(text).map_err(|_| SYNTAX)
}

/// Parses one or more seeds, separated by commas or line breaks. Empty items are skipped.
///
/// # Errors
/// The first invalid seed and the rule that it breaks.
pub fn parse_seeds(text: &str) -> Result<Vec<Seed>, String> {
    let items = without_line_ending(text).split([',', '\n', '\r']);
    let items = items.map(str::trim).filter(|item| !item.is_empty());
    let parse = |item: &str| {
        Seed::read(item).ok_or_else(|| {
            format!(
                "invalid seed {}: {}",
                quote_part(text, item),
                violated_rule(item)
            )
        })
    };
    let seeds = items.map(parse).collect::<Result<Vec<_>, _>>()?;
    match seeds.len() {
        0 => Err(format!("expected {SYNTAX}")),
        1..=MAX_SEEDS => Ok(seeds),
        count => Err(format!("found {count} seeds, but the limit is {MAX_SEEDS}")),
    }
}

/// Returns the rule that the invalid seed `item` breaks.
fn violated_rule(item: &str) -> &'static str {
    let port = item.rsplit_once(':').filter(|_| !item.ends_with(']'));
    let port = port
        .map(|(_, port)| port)
        .filter(|port| !port.contains('/'));
    if item.contains("://") {
        "expected HOST or HOST:PORT without a URL scheme"
    } else if item.contains([';', ' ', '\t']) {
        "separate seeds with commas"
    } else if item.contains(['"', '\'']) {
        "remove the quotes"
    } else if item.parse::<std::net::Ipv6Addr>().is_ok() {
        "put an IPv6 address in brackets, as in [::1]:8001"
    } else if item.starts_with(CLOUD_MAP) {
        "expected cloudmap:NAMESPACE/SERVICE, with an optional :PORT from 1 to 65535"
    } else if read_port(port).is_none() {
        "the port must be an integer from 1 to 65535"
    } else {
        "the host must be an IP address, or a name of 1 to 253 letters, digits, \".\", \"-\" and \"_\""
    }
}

impl Seed {
    fn read(text: &str) -> Option<Self> {
        // Without a slash, `cloudmap:PORT` is a host named `cloudmap` with a port.
        match text
            .strip_prefix(CLOUD_MAP)
            .filter(|rest| rest.contains('/'))
        {
            Some(rest) => CloudMapService::read(rest).map(Self::CloudMap),
            None => NodeAddress::read(text).map(Self::At),
        }
    }

    /// The gRPC port of the seed's addresses.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            Self::At(address) => address.port,
            Self::CloudMap(registered) => registered.port,
        }
    }
}

impl NodeAddress {
    /// Returns `HOST:PORT` in a form that is equal for all spellings of one address or name.
    pub fn canonical(&self) -> String {
        match self.host.parse::<std::net::IpAddr>() {
            Ok(address) => std::net::SocketAddr::new(address, self.port).to_string(),
            Err(_) => {
                let name = self.host.trim_end_matches('.').to_ascii_lowercase();
                format!("{name}:{}", self.port)
            }
        }
    }

    pub(in crate::config) fn read(text: &str) -> Option<Self> {
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (host, rest) = rest.split_once(']')?;
                host.parse::<std::net::Ipv6Addr>().ok()?;
                match rest {
                    "" => (host, None),
                    rest => (host, Some(rest.strip_prefix(':')?)),
                }
            }
            None => split_port(text),
        };
        // Docker Compose puts underscores in host names.
        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':');
        let is_valid = !host.is_empty() && host.len() <= 253 && host.bytes().all(is_plain);
        let address = Self {
            host: host.to_owned(),
            port: read_port(port)?,
        };
        is_valid.then_some(address)
    }
}

impl CloudMapService {
    fn read(text: &str) -> Option<Self> {
        let (namespace, rest) = text.split_once('/')?;
        let (service, port) = split_port(rest);
        let is_plain =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let is_name =
            |name: &str| (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain);
        let registered = Self {
            namespace: namespace.to_owned(),
            service: service.to_owned(),
            port: read_port(port)?,
        };
        (is_name(namespace) && is_name(service)).then_some(registered)
    }
}

fn split_port(text: &str) -> (&str, Option<&str>) {
    match text.split_once(':') {
        Some((name, port)) => (name, Some(port)),
        None => (text, None),
    }
}

fn read_port(text: Option<&str>) -> Option<u16> {
    let port = text.map_or(Some(SEED_PORT), |port| port.parse().ok());
    port.filter(|port| *port > 0)
}

/// Formats `HOST:PORT`, with an IPv6 address in brackets.
pub fn host_port(host: &str, port: impl fmt::Display) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => address.fmt(f),
            Self::CloudMap(registered) => registered.fmt(f),
        }
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

impl fmt::Display for CloudMapService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            namespace,
            service,
            port,
        } = self;
        write!(f, "{CLOUD_MAP}{namespace}/{service}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cloud_map_service_is_a_valid_seed() {
        let text = "127.0.0.1,cloudmap:gcache-dev.internal/nodes,cloudmap:a/b:9001";
        let seeds = read_seeds(text).unwrap();
        let ports: Vec<_> = seeds.iter().map(Seed::port).collect();
        assert_eq!(ports, [8001, 8001, 9001]);
        let expected = "127.0.0.1:8001,cloudmap:gcache-dev.internal/nodes:8001,cloudmap:a/b:9001";
        assert_eq!(Seeds.show(&seeds), format!("{expected:?}"));
        for invalid in [
            "cloudmap:",
            "cloudmap:a",
            "cloudmap:a/",
            "cloudmap:/b",
            "cloudmap:a/b/c",
            "cloudmap:a/b:0",
        ] {
            assert!(read_seeds(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn common_seed_list_formats_are_parsed() {
        let expected = read_seeds("gcache_node_1,b:1").unwrap();
        for text in [
            "gcache_node_1, b:1,",
            "\u{feff}gcache_node_1\r\nb:1\r\n",
            ",gcache_node_1,,b:1",
        ] {
            assert_eq!(parse_seeds(text).as_ref(), Ok(&expected), "{text}");
        }
        let array = RawValue::Texts(vec!["gcache_node_1".into(), "b:1".into()]);
        assert_eq!(Seeds.read(&array), Some(expected));
    }

    #[test]
    fn an_error_names_the_seed_and_the_rule() {
        for (text, cause) in [
            ("a,b:80000", "\"b:80000\": the port must be"),
            ("a,http://b:8001", "without a URL scheme"),
            ("a,b c", "\"b c\": separate seeds with commas"),
            ("a;b", "separate seeds with commas"),
            ("'a'", "remove the quotes"),
            ("fd00::1", "in brackets"),
            ("cloudmap:a", "cloudmap:NAMESPACE/SERVICE"),
            ("a,nöde", "\"nöde\": the host must be"),
            (",", "expected a comma-separated list"),
            (&"a,".repeat(65), "found 65 seeds"),
            ("postgres://app:sesame,x@db", "invalid seed \"***\""),
        ] {
            let error = parse_seeds(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn only_a_port_may_follow_an_ipv6_address() {
        assert_eq!(read_seeds("[::1]").unwrap()[0].port(), SEED_PORT);
        assert_eq!(read_seeds("[::1]:9001").unwrap()[0].port(), 9001);
        assert!(read_seeds("[::1]9001").is_err() && read_seeds("[::1] [::2]").is_err());
    }

    #[test]
    fn a_host_named_cloudmap_may_have_a_port() {
        assert_eq!(read_seeds("cloudmap:8001"), read_seeds("cloudmap"));
    }
}

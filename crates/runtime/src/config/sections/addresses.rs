//! The settings for bind and advertised addresses, and the syntax of a host. Pure.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::names::{HOST, Host};
use crate::config::syntax::rule::{DurationRange, Text};

/// The limits of DNS for a name and for each of its labels.
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

pub(in crate::config) const RESOLVE_TIMEOUT: DurationRange = DurationRange {
    min: Duration::from_secs(1),
    max: Duration::from_secs(600),
};

/// A value of `process.host`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindHost {
    /// An IP address, or a keyword that selects one.
    Address(Host),
    /// A host name, in lowercase.
    Name(String),
    /// A host name with its address on this machine, which `cli` resolves before a role starts.
    Resolved {
        /// The configured host name.
        name: String,
        /// The local address that it resolves to.
        address: IpAddr,
    },
}

impl BindHost {
    /// Parses a value of `process.host`.
    ///
    /// # Errors
    /// Returns a description of the accepted syntax.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        (BIND_HOST.read)(text).ok_or(BIND_HOST.expects)
    }
}

pub(in crate::config) const BIND_HOST: Text<BindHost> = Text {
    expects: "\"auto\", \"from-task-metadata\", an IP address such as \"127.0.0.1\" or \"::1\", or a host name, \
              without a port",
    read: |text| match (HOST.read)(text).or_else(|| parse_ip(text).map(Host::Literal)) {
        Some(host) => Some(BindHost::Address(host)),
        None => parse_host_name(text).map(BindHost::Name),
    },
    write: |host| match host {
        BindHost::Address(host) => (HOST.write)(host),
        BindHost::Name(name) | BindHost::Resolved { name, .. } => name.clone(),
    },
};

/// A value of `process.advertise_host`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdvertisedHost {
    /// The same as `process.host`.
    Unset,
    /// The machine's host name.
    FromHostname,
    /// A unicast IP address.
    Address(IpAddr),
    /// A host name, in lowercase.
    Name(String),
}

impl fmt::Display for AdvertisedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unset => Ok(()),
            Self::FromHostname => f.write_str("from-hostname"),
            Self::Address(address) => write!(f, "{address}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

pub(in crate::config) const ADVERTISED_HOST: Text<AdvertisedHost> = Text {
    expects: "\"from-hostname\", \"\" for none, or a host name or IP address that others can connect to, without a \
              port and not a wildcard",
    read: |text| match (text, parse_ip(text).map(|ip| ip.to_canonical())) {
        ("", _) => Some(AdvertisedHost::Unset),
        ("from-hostname", _) => Some(AdvertisedHost::FromHostname),
        (_, Some(ip)) => is_unicast(ip).then_some(AdvertisedHost::Address(ip)),
        (_, None) => parse_host_name(text).map(AdvertisedHost::Name),
    },
    write: ToString::to_string,
};

/// Whether `address` can identify one machine.
pub fn is_unicast(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_broadcast = matches!(address, IpAddr::V4(v4) if v4.is_broadcast());
    !(address.is_unspecified() || address.is_multicast() || is_broadcast)
}

/// Parses an IP address. IPv6 may have the brackets that seeds and URLs require.
fn parse_ip(text: &str) -> Option<IpAddr> {
    match text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(inner) => inner.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

/// Returns `text` in lowercase if it is a host name. Underscores are allowed, because Docker Compose uses them.
pub fn parse_host_name(text: &str) -> Option<String> {
    let name = text.to_ascii_lowercase();
    let labels = name.strip_suffix('.').unwrap_or(&name);
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // Reject numeric names: the resolver parses "0", "10.1" and "0x7f000001" as addresses, and "10.0.0.256" is a typo.
    let last = labels.rsplit('.').next()?;
    let is_number = match last.strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => last.bytes().all(|byte| byte.is_ascii_digit()),
    };
    let is_keyword = name == "auto" || (name.starts_with("from-") && !name.contains('.'));
    let is_name = name.len() <= MAX_NAME_BYTES && labels.split('.').all(is_label);
    (is_name && !is_number && !is_keyword).then_some(name)
}

/// Whether two hosts are the same address, or the same name apart from case and a trailing dot.
pub fn is_same_host(left: &str, right: &str) -> bool {
    match (left.parse::<IpAddr>(), right.parse::<IpAddr>()) {
        (Ok(left), Ok(right)) => left.to_canonical() == right.to_canonical(),
        _ => (left.trim_end_matches('.')).eq_ignore_ascii_case(right.trim_end_matches('.')),
    }
}

/// Whether `host` is a loopback address, or a name that RFC 6761 reserves for one.
pub fn is_loopback_host(host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return address.to_canonical().is_loopback();
    }
    let last = host.trim_end_matches('.').rsplit('.').next();
    last.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, load_layers};

    #[test]
    fn hosts_are_normalized() {
        for (text, normalized) in [
            ("Cache-1.Example.", "cache-1.example."),
            ("app_cache_1", "app_cache_1"),
            ("3f2a9c01b7de", "3f2a9c01b7de"),
            ("[0:0::1]", "::1"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            let sets = ["host", "advertise_host"].map(|key| format!("process.{key}={text}"));
            let layers = Layers {
                sets: sets.into(),
                ..Layers::default()
            };
            let printed = load_layers(&layers).unwrap().printed;
            for key in ["host", "advertise_host"] {
                let line = format!("\n{key} = \"{normalized}\"");
                assert!(printed.contains(&line), "{line}: {printed}");
            }
        }
    }

    #[test]
    fn malformed_hosts_are_rejected() {
        let (long_label, long_name) = ("a".repeat(64), "a.".repeat(127) + "a");
        let malformed = "a:8001 10.0.0.1:8001 [::1]:8001 [a] http://a a/b a,b a..b .a . -a a- nöde * 0 10.1 \
                         10.0.0.256 0x0 fe80::1%eth0 from-hostnam AUTO $(POD_NAME).svc";
        for text in malformed.split(' ').chain([&*long_label, &*long_name]) {
            assert!(BindHost::parse(text).is_err(), "{text}");
            assert_eq!((ADVERTISED_HOST.read)(text), None, "{text}");
        }
        for text in "0.0.0.0 :: [::] ::ffff:0.0.0.0 224.0.0.1 255.255.255.255".split(' ') {
            assert_eq!((ADVERTISED_HOST.read)(text), None, "{text}");
        }
    }

    #[test]
    fn hosts_are_compared_by_meaning() {
        assert!(is_same_host("Cache-1.example.", "cache-1.example"));
        assert!(is_same_host("0:0::1", "::1"));
        assert!(!is_same_host("cache-1", "cache-1.example"));
        assert!(is_loopback_host("n1.localhost.") && is_loopback_host("127.0.1.1"));
        assert!(!is_loopback_host("localhost.example"));
    }
}

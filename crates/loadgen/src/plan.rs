//! Validates the load generator's options into a plan. Reports all errors together, with the expected values. Pure.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use http::Uri;

use gcache_runtime::config::{redact, show_duration};
use gcache_types::hash::MAX_KEY_BYTES;

/// The open-loop rate if neither a rate nor a connection count is given.
pub(crate) const DEFAULT_RATE_PER_SECOND: f64 = 1000.0;

/// How many connections an open loop may open by default.
pub(crate) const DEFAULT_MAX_CONNECTIONS: usize = 1024;

/// The maximum connection count. Each connection uses a file descriptor here and in the frontend.
pub(crate) const MAX_CONNECTIONS: usize = 16_384;

/// The maximum request rate, which exceeds the capacity of one generator.
pub(crate) const MAX_RATE_PER_SECOND: f64 = 1_000_000.0;

/// The largest key space: a Zipf sample needs no table, but 64-bit floats must distinguish the ranks.
pub(crate) const MAX_KEYS: u64 = 1_000_000_000;

/// The largest key space with verification, which stores 13 bytes per key.
pub(crate) const MAX_VERIFIED_KEYS: u64 = 10_000_000;

/// The maximum number of frontend URLs.
const MAX_URLS: usize = 64;

/// The maximum Zipf exponent. Above it, nearly every request is for the same key.
const MAX_EXPONENT: f64 = 10.0;

const MIN_DURATION: Duration = Duration::from_millis(100);
const MAX_DURATION: Duration = Duration::from_hours(24);
const MIN_TIMEOUT: Duration = Duration::from_millis(1);
const MAX_TIMEOUT: Duration = Duration::from_mins(10);

/// The default port of `redis://` and `rediss://` URLs, as in every Redis client.
const REDIS_PORT: u16 = 6379;

/// The placeholder for the index in a key format.
const PLACEHOLDER: &str = "{}";

/// The distribution of key popularity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Distribution {
    /// Zipfian with this exponent `s`: the probability of rank `r` is proportional to `r^-s`.
    Zipf(f64),
    /// Uniform over all keys.
    Uniform,
    /// Uniform over this number of keys at the start of the key space.
    Hot(u64),
}

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.split_once(':') {
            None if text == "uniform" => Some(Self::Uniform),
            Some(("zipf", exponent)) => exponent
                .parse()
                .ok()
                .filter(|exponent| *exponent > 0.0 && *exponent <= MAX_EXPONENT)
                .map(Self::Zipf),
            Some(("hot", keys)) => keys.parse().ok().filter(|keys| *keys > 0).map(Self::Hot),
            _ => None,
        };
        parsed.ok_or_else(|| {
            format!(
                "expected zipf:S with S above 0 and at most {MAX_EXPONENT}, uniform, or hot:K with K \
                 keys, for example zipf:0.99"
            )
        })
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zipf(exponent) => write!(f, "zipf:{exponent}"),
            Self::Uniform => f.write_str("uniform"),
            Self::Hot(keys) => write!(f, "hot:{keys}"),
        }
    }
}

/// How an open loop spaces its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Constant intervals.
    Even,
    /// Exponentially distributed intervals, which model many independent callers.
    Poisson,
}

impl FromStr for Arrivals {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "even" => Ok(Self::Even),
            "poisson" => Ok(Self::Poisson),
            _ => Err("expected even or poisson".into()),
        }
    }
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Even => "even",
            Self::Poisson => "poisson",
        })
    }
}

/// The load model, which determines when requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pacing {
    /// Open loop: requests follow a fixed schedule, so stalls show in the latency.
    Open {
        /// Requests per second.
        rate_per_second: f64,
        /// The arrival process.
        arrivals: Arrivals,
        /// The connection limit. Further requests wait for a free connection.
        max_connections: usize,
    },
    /// Closed loop: each connection sends its next request after the previous response.
    Closed {
        /// The number of connections.
        connections: usize,
    },
}

/// A parsed frontend URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The original URL.
    pub url: String,
    /// The host name or IP address.
    pub host: String,
    /// Whether the scheme uses TLS.
    pub is_tls: bool,
    /// The URL's port, or the default of its scheme: 80, 443 or 6379.
    pub port: u16,
    /// The path prefix before `/v1/`; usually empty.
    pub base: String,
}

impl Target {
    pub(super) fn is_resp(&self) -> bool {
        is_resp_url(&self.url)
    }
}

/// Whether the scheme is `redis` or `rediss`.
pub fn is_resp_url(url: &str) -> bool {
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    scheme.eq_ignore_ascii_case("redis") || scheme.eq_ignore_ascii_case("rediss")
}

/// The options of a run, before validation.
#[derive(Clone, Debug)]
pub struct Options {
    /// Base URLs of frontends.
    pub urls: Vec<String>,
    /// The cache group.
    pub group: String,
    /// The size of the key space.
    pub keys: u64,
    /// The key template, in which `{}` stands for the index.
    pub key_format: String,
    /// The distribution of key popularity.
    pub distribution: Distribution,
    /// The request rate of an open loop.
    pub rate_per_second: Option<f64>,
    /// The arrival process of an open loop.
    pub arrivals: Option<Arrivals>,
    /// The connection limit of an open loop.
    pub max_connections: Option<usize>,
    /// The connection count of a closed loop.
    pub connections: Option<usize>,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The duration of the unmeasured warm-up.
    pub warmup: Duration,
    /// The request timeout.
    pub timeout: Duration,
    /// The seed of the key sequence.
    pub seed: u64,
    /// Whether every body is compared with the origin.
    pub verifies: bool,
}

/// The validated options of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The frontends; never empty.
    pub targets: Vec<Target>,
    /// The cache group.
    pub group: String,
    /// The size of the key space.
    pub keys: u64,
    /// The key template, in which `{}` stands for the index.
    pub key_format: String,
    /// The distribution of key popularity.
    pub distribution: Distribution,
    /// The load model.
    pub pacing: Pacing,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The duration of the unmeasured warm-up.
    pub warmup: Duration,
    /// The request timeout.
    pub timeout: Duration,
    /// The seed of the key sequence.
    pub seed: u64,
}

/// The options are invalid. Displays one line per error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct PlanError(Vec<String>);

impl Plan {
    /// Validates `options`.
    ///
    /// # Errors
    /// Lists every invalid option with its expected values.
    pub fn new(options: Options) -> Result<Self, PlanError> {
        let mut errors = Vec::new();
        let targets = targets(&options.urls, &mut errors);
        check_keys(&options, &mut errors);
        check_times(&options, &mut errors);
        let pacing = pacing(&options, &mut errors);
        if !errors.is_empty() {
            return Err(PlanError(errors));
        }
        Ok(Self {
            targets,
            group: options.group,
            keys: options.keys,
            key_format: options.key_format,
            distribution: options.distribution,
            pacing,
            duration: options.duration,
            warmup: options.warmup,
            timeout: options.timeout,
            seed: options.seed,
        })
    }

    /// Returns the total duration, including the warm-up.
    #[must_use]
    pub fn end(&self) -> Duration {
        self.warmup + self.duration
    }

    /// Returns the parts of a key before and after the index.
    #[must_use]
    pub fn key_parts(&self) -> (&str, &str) {
        self.key_format
            .split_once(PLACEHOLDER)
            .expect("a plan's key format was checked")
    }
}

fn targets(urls: &[String], errors: &mut Vec<String>) -> Vec<Target> {
    if urls.is_empty() || urls.len() > MAX_URLS {
        errors.push(format!(
            "--url: {} given; expected 1 to {MAX_URLS}",
            urls.len()
        ));
    }
    let mut targets = Vec::new();
    for url in urls.iter().take(MAX_URLS) {
        match target(url) {
            Some(target) => targets.push(target),
            None if is_resp_url(url) && url.contains('@') => errors.push(
                "--url must not contain credentials; use --token-file or GCACHE_TOKEN".into(),
            ),
            None => errors.push(format!(
                "--url: {:?} is not a usable URL; expected a URL such as http://127.0.0.1:9999 or \
                 redis://127.0.0.1:9379",
                redact(url)
            )),
        }
    }
    targets
}

/// Parses a `redis://` or `rediss://` URL without credentials.
pub fn resp_target(url: &str) -> Option<Target> {
    target(url).filter(Target::is_resp)
}

fn target(url: &str) -> Option<Target> {
    let uri: Uri = url.parse().ok()?;
    let (is_tls, default_port) = match uri.scheme_str()?.to_ascii_lowercase().as_str() {
        "http" => (false, 80),
        "https" => (true, 443),
        "redis" => (false, REDIS_PORT),
        "rediss" => (true, REDIS_PORT),
        _ => return None,
    };
    // Reports show the URL, so it must not contain a password. The path of a Redis URL selects the database, and gcache
    // has only database 0.
    let is_plain = !url.contains('@') && matches!(uri.path(), "" | "/" | "/0");
    if uri.query().is_some() || is_resp_url(url) && !is_plain {
        return None;
    }
    let host = uri.host().filter(|host| !host.is_empty())?;
    // `Uri` returns `None` for an invalid port, which would select the default port.
    let port = match uri
        .authority()?
        .as_str()
        .rsplit('@')
        .next()?
        .strip_prefix(host)?
    {
        "" | ":" => None,
        _ => Some(uri.port_u16()?),
    };
    Some(Target {
        url: url.to_owned(),
        host: host.trim_matches(['[', ']']).to_owned(),
        is_tls,
        port: port.unwrap_or(default_port),
        base: uri.path().trim_end_matches('/').to_owned(),
    })
}

fn check_keys(options: &Options, errors: &mut Vec<String>) {
    if options.group.is_empty() {
        errors.push("--group is empty; expected the name of a cache group".into());
    }
    let (max_keys, condition) = if options.verifies {
        (MAX_VERIFIED_KEYS, " with --verify-with")
    } else {
        (MAX_KEYS, "")
    };
    if options.keys == 0 || options.keys > max_keys {
        errors.push(format!(
            "--keys is {}; expected 1 to {max_keys}{condition}",
            options.keys
        ));
    }
    if options.key_format.matches(PLACEHOLDER).count() != 1 {
        errors.push(format!(
            "--key-format is {:?}; expected {{}} once, where the index goes, for example \"user-{{}}\"",
            options.key_format
        ));
    }
    let fixed_len = options.key_format.len().saturating_sub(PLACEHOLDER.len());
    let max_len = fixed_len + options.keys.to_string().len();
    if max_len > MAX_KEY_BYTES {
        errors.push(format!(
            "--key-format produces keys of up to {max_len} bytes; expected at most {MAX_KEY_BYTES}"
        ));
    }
    if let Distribution::Hot(hot) = options.distribution
        && hot > options.keys
    {
        errors.push(format!(
            "--distribution is hot:{hot}, and --keys is {}; expected at most that many hot keys",
            options.keys
        ));
    }
}

fn check_times(options: &Options, errors: &mut Vec<String>) {
    for (flag, value, min, max) in [
        ("--duration", options.duration, MIN_DURATION, MAX_DURATION),
        ("--warmup", options.warmup, Duration::ZERO, MAX_DURATION),
        ("--timeout", options.timeout, MIN_TIMEOUT, MAX_TIMEOUT),
    ] {
        if value < min || value > max {
            let [value, min, max] = [value, min, max].map(show_duration);
            errors.push(format!("{flag} is {value}; expected {min} to {max}"));
        }
    }
}

fn pacing(options: &Options, errors: &mut Vec<String>) -> Pacing {
    for (flag, value) in [
        ("--connections", options.connections),
        ("--max-connections", options.max_connections),
    ] {
        if let Some(value) = value
            && !(1..=MAX_CONNECTIONS).contains(&value)
        {
            errors.push(format!(
                "{flag} is {value}; expected 1 to {MAX_CONNECTIONS}"
            ));
        }
    }
    if let Some(connections) = options.connections {
        let open_loop_flags = [
            ("--rate", options.rate_per_second.is_some()),
            ("--arrivals", options.arrivals.is_some()),
            ("--max-connections", options.max_connections.is_some()),
        ];
        for (flag, _) in open_loop_flags.iter().filter(|(_, is_given)| *is_given) {
            errors.push(format!(
                "--connections (closed loop) conflicts with {flag} (open loop); use only one"
            ));
        }
        return Pacing::Closed { connections };
    }
    let rate_per_second = options.rate_per_second.unwrap_or(DEFAULT_RATE_PER_SECOND);
    // The negation also rejects NaN.
    if !(rate_per_second > 0.0 && rate_per_second <= MAX_RATE_PER_SECOND) {
        errors.push(format!(
            "--rate is {rate_per_second}; expected more than 0 and at most {MAX_RATE_PER_SECOND} per second"
        ));
    }
    Pacing::Open {
        rate_per_second,
        arrivals: options.arrivals.unwrap_or(Arrivals::Even),
        max_connections: options.max_connections.unwrap_or(DEFAULT_MAX_CONNECTIONS),
    }
}

#[cfg(test)]
pub(super) mod tests;

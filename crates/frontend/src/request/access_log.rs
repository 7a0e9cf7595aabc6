//! The access log: one line per request, optionally sampled. Values are never logged, and keys only if configured.

use std::net::SocketAddr;
use std::time::Duration;

use gcache_core::topology::model::rules::is_group_name;
use gcache_runtime::config::{AccessLog as LogMode, FrontendConfig};

/// The maximum logged length of a client-supplied field.
pub(crate) const MAX_LOGGED_CHARS: usize = 128;

/// The maximum logged length of a key, or of an HTTP path containing a key.
pub(crate) const MAX_LOGGED_KEY_CHARS: usize = 4 * MAX_LOGGED_CHARS;

/// The access log settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccessLog {
    mode: LogMode,
    ratio: f64,
    has_keys: bool,
}

/// The access log fields of a RESP command. The strings may be unescaped client input.
pub(crate) struct LogLine<'a> {
    /// The command's name.
    pub(crate) method: &'a str,
    pub(crate) group: Option<&'a str>,
    pub(crate) key: Option<&'a [u8]>,
    /// The equivalent HTTP status.
    pub(crate) status: u16,
    pub(crate) bytes: u64,
    pub(crate) elapsed: Duration,
    /// The `Cache-Status` text, or empty.
    pub(crate) cache: &'a str,
    pub(crate) client: Option<SocketAddr>,
    /// The name of the token, never the token itself.
    pub(crate) token: Option<&'a str>,
}

impl AccessLog {
    pub(crate) fn new(frontend: &FrontendConfig) -> Self {
        Self {
            mode: frontend.access_log,
            ratio: frontend.access_log_ratio,
            has_keys: frontend.access_log_keys,
        }
    }

    /// Whether any request may be logged.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.mode != LogMode::Off
    }

    /// Whether a successful request or an absent row may be logged.
    pub(crate) fn wants_successes(&self) -> bool {
        matches!(self.mode, LogMode::Sampled | LogMode::All)
    }

    /// Whether keys may be logged.
    pub(crate) fn has_keys(&self) -> bool {
        self.has_keys
    }

    /// Whether to log a request with this status. Sampling is random, so call this once per request.
    #[inline]
    pub(crate) fn wants(&self, status: u16) -> bool {
        let is_error = || status >= 400 && status != 404;
        match self.mode {
            LogMode::Off => false,
            LogMode::Errors => is_error(),
            LogMode::Sampled => is_error() || fastrand::f64() < self.ratio,
            LogMode::All => true,
        }
    }

    /// Logs a RESP command for which [`wants`](Self::wants) was true.
    #[cold]
    pub(crate) fn write_resp(&self, line: &LogLine<'_>) {
        let address = line.client.map(|address| address.ip().to_string());
        tracing::info!(
            target: "gcache::access",
            protocol = "resp",
            method = %escaped(line.method.as_bytes(), MAX_LOGGED_CHARS),
            group = self.group(line.group),
            key = self.key(line.key),
            status = line.status,
            bytes = line.bytes,
            ms = line.elapsed.as_secs_f64() * 1000.0,
            cache = line.cache,
            client = address.unwrap_or_default(),
            token = line.token.unwrap_or_default(),
            "request"
        );
    }

    /// An invalid group name may be part of a key, so it is logged only if key logging is enabled.
    fn group(&self, group: Option<&str>) -> Option<String> {
        let group = group.filter(|group| self.has_keys || is_group_name(group))?;
        Some(escaped(group.as_bytes(), MAX_LOGGED_CHARS))
    }

    fn key(&self, key: Option<&[u8]>) -> Option<String> {
        let key = key.filter(|_| self.has_keys)?;
        Some(escaped(key, MAX_LOGGED_KEY_CHARS))
    }
}

/// Escapes a client's bytes to at most `max_chars` characters of printable ASCII.
fn escaped(bytes: &[u8], max_chars: usize) -> String {
    bytes
        .escape_ascii()
        .take(max_chars)
        .map(char::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(mode: LogMode, has_keys: bool) -> AccessLog {
        AccessLog {
            mode,
            ratio: 0.0,
            has_keys,
        }
    }

    #[test]
    fn lines_are_chosen_by_status() {
        for (mode, expected) in [
            (LogMode::Off, [false, false, false, false]),
            (LogMode::Errors, [false, false, true, true]),
            (LogMode::Sampled, [false, false, true, true]),
            (LogMode::All, [true, true, true, true]),
        ] {
            let logged = [200, 404, 401, 503].map(|status| log(mode, false).wants(status));
            assert_eq!(logged, expected, "{mode:?}");
        }
    }

    #[test]
    fn keys_are_logged_only_on_demand_and_are_escaped_and_truncated() {
        let (plain, with_keys) = (log(LogMode::All, false), log(LogMode::All, true));
        assert_eq!(plain.key(Some(b"ann")), None);
        assert_eq!(plain.group(Some("ann@x.org")), None);
        assert_eq!(plain.group(Some("users")).unwrap(), "users");
        assert_eq!(with_keys.group(Some("a\nb")).unwrap(), r"a\nb");
        assert_eq!(
            with_keys.key(Some(b"a\r\n\x1b\xff")).unwrap(),
            r"a\r\n\x1b\xff"
        );
        assert_eq!(
            with_keys.key(Some(&[0; 4096])).unwrap().len(),
            MAX_LOGGED_KEY_CHARS
        );
    }
}

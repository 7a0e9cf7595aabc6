//! `Cache-Control`: parses request directives, and builds response directives for downstream HTTP caches. Pure.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::list::{Quoted, members};

/// The supported request directives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Directives {
    /// Do not load on a miss (RFC 9111, 5.2.1.7).
    pub(super) only_if_cached: bool,
    /// Do not serve a value that was loaded before the request (5.2.1.4).
    pub(super) no_cache: bool,
}

impl Directives {
    /// Parses a request's directives, and ignores unsupported ones such as `max-age`.
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let mut parsed = Self::default();
        for value in headers.get_all(header::CACHE_CONTROL) {
            for directive in members(value.as_bytes(), Quoted::Strings) {
                parsed.only_if_cached |= directive.eq_ignore_ascii_case(b"only-if-cached");
                parsed.no_cache |= directive.eq_ignore_ascii_case(b"no-cache");
            }
        }
        parsed
    }
}

/// The `Cache-Control` of responses that must not be cached.
pub(super) const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// The header that specifies the commits that a read must reflect.
pub(super) const AFTER: HeaderName = HeaderName::from_static(gcache_rpc::pipeline::after::HEADER);

/// Restricts how HTTP caches reuse a value of a followed group that has `max_age`.
///
/// A cached response to a plain read must not satisfy a request with `Gcache-After`. If `must_be_current`, no response
/// may be reused.
pub(super) fn restrict_followed(headers: &mut HeaderMap, must_be_current: bool) {
    headers.append(header::VARY, HeaderValue::from_static("Gcache-After"));
    if must_be_current {
        headers.insert(header::CACHE_CONTROL, for_value(Duration::ZERO, 0));
    }
}

/// Returns the `Cache-Control` for a value that is `age_ms` old and may be reused for another `max_age`. If that is
/// zero, caches must revalidate on every use, so a delete takes effect immediately.
pub(super) fn for_value(max_age: Duration, age_ms: u64) -> HeaderValue {
    if max_age.is_zero() {
        return const { HeaderValue::from_static("no-cache") };
    }
    // Caches subtract the `Age` header.
    let seconds = max_age.as_secs() + age_ms / 1000;
    // Without `public`, a shared cache must not reuse the response if the client sent `Authorization`.
    let text = ["public, max-age=", itoa::Buffer::new().format(seconds)].concat();
    HeaderValue::try_from(text).expect("the text is ASCII")
}

/// Keeps shared caches from storing the response to a read that needs a token. Some ignore `Authorization` by default.
pub(super) fn make_private(headers: &mut HeaderMap) {
    let directives = headers.get(header::CACHE_CONTROL);
    let private = match directives.map(HeaderValue::as_bytes) {
        Some(b"no-cache") => HeaderValue::from_static("private, no-cache"),
        Some(b"no-store") | None => HeaderValue::from_static("private, no-store"),
        Some(other) => {
            let rest = other.strip_prefix(b"public, ").unwrap_or(other);
            let private = [&b"private, "[..], rest].concat();
            HeaderValue::try_from(private).expect("made from a header value")
        }
    };
    headers.insert(header::CACHE_CONTROL, private);
    headers.append(header::VARY, HeaderValue::from_static("Authorization"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directives_are_parsed_in_any_form_and_position() {
        let parsed = |values: &[&'static str]| {
            let values = values.iter().map(|value| HeaderValue::from_static(value));
            Directives::from_headers(&values.map(|value| (header::CACHE_CONTROL, value)).collect())
        };
        assert_eq!(parsed(&[]), Directives::default());
        assert_eq!(
            parsed(&["max-age=0", "no-transform"]),
            Directives::default()
        );
        assert!(parsed(&["max-age=0, No-Cache"]).no_cache);
        assert!(parsed(&["no-transform", "only-if-cached"]).only_if_cached);
    }

    #[test]
    fn max_age_counts_from_the_time_of_the_response() {
        assert_eq!(for_value(Duration::ZERO, 5_000), "no-cache");
        assert_eq!(
            for_value(Duration::from_secs(10), 5_900),
            "public, max-age=15"
        );
    }

    #[test]
    fn a_private_response_keeps_its_other_directives() {
        for (public, private) in [
            (for_value(Duration::from_secs(9), 0), "private, max-age=9"),
            (for_value(Duration::ZERO, 0), "private, no-cache"),
            (NO_STORE, "private, no-store"),
        ] {
            let mut headers = HeaderMap::from_iter([(header::CACHE_CONTROL, public)]);
            make_private(&mut headers);
            assert_eq!(headers[header::CACHE_CONTROL], private);
            assert_eq!(headers[header::VARY], "Authorization");
        }
    }
}

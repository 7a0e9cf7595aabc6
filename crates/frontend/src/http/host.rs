//! Validation of the `Host` header. Pure.

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Version, header};

use gcache_runtime::config::is_loopback_host;

/// Whether a request has exactly one valid `Host`, as HTTP/1.1 requires (RFC 9112, 3.2). Otherwise a proxy and the
/// server could interpret the request differently.
pub(super) fn has_host(head: &Parts) -> bool {
    if head.version < Version::HTTP_11 {
        return true;
    }
    let mut hosts = head.headers.get_all(header::HOST).iter();
    hosts.next().is_some_and(is_host) && hosts.next().is_none()
}

/// Whether a `Host` header can name only one host.
pub(super) fn is_host(value: &HeaderValue) -> bool {
    const IS_ALLOWED: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], b'!');
        while byte <= b'~' {
            table[byte as usize] = !matches!(byte, b'/' | b'@' | b',' | b'?' | b'#' | b'\\');
            byte += 1;
        }
        table
    };
    value
        .as_bytes()
        .iter()
        .all(|byte| IS_ALLOWED[usize::from(*byte)])
}

/// Whether a request names only loopback hosts. The user's browser also connects for foreign pages, which name
/// themselves in `Origin`, or in `Host` after DNS rebinding. A page that embeds a response, as a script or an image,
/// sends neither, but has `Sec-Fetch-Site`.
pub(super) fn is_for_loopback(headers: &HeaderMap) -> bool {
    // A page cannot observe the response to a link that the user follows.
    let is_link = || {
        headers
            .get("sec-fetch-dest")
            .is_some_and(|it| it == "document")
    };
    headers.iter().all(|(name, value)| {
        if name == header::HOST {
            value.to_str().is_ok_and(is_loopback)
        } else if name == header::ORIGIN {
            let parts = value.to_str().ok().and_then(|it| it.split_once("://"));
            parts.is_some_and(|(_, authority)| is_loopback(authority))
        } else if value == "cross-site" && name == "sec-fetch-site" {
            headers.contains_key(header::ORIGIN) || is_link()
        } else {
            true
        }
    })
}

/// Whether `HOST[:PORT]` means this machine whatever DNS says.
fn is_loopback(authority: &str) -> bool {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    let host = host.trim_matches(['[', ']']);
    is_loopback_host(host) || matches!(host, "0.0.0.0" | "::")
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn only_localhost_and_addresses_are_loopback_names() {
        for name in
            "LocalHost a.localhost:1 127.0.0.1 127.1.2.3:9999 [::1] [::1]:80 0.0.0.0:1".split(' ')
        {
            assert!(is_loopback(name), "{name}");
        }
        for name in
            "a.example localhost.a.example 127.0.0.1.a.example:1 localhost:a 10.0.0.1 [::2] :1"
                .split(' ')
        {
            assert!(!is_loopback(name), "{name}");
        }
    }

    #[test]
    fn a_request_names_one_host() {
        let head = |version: Version, hosts: &[&'static str]| {
            let mut request = Request::new(());
            *request.version_mut() = version;
            let headers = request.headers_mut();
            for host in hosts {
                headers.append(header::HOST, HeaderValue::from_static(host));
            }
            has_host(&request.into_parts().0)
        };
        for (hosts, is_valid) in [
            (&["a.example:9999"][..], true),
            (&["[::1]:9999"], true),
            (&[""], true),
            (&[], false),
            (&["a", "b"], false),
            (&["a b"], false),
            (&["a/b"], false),
            (&["u@a"], false),
        ] {
            assert_eq!(head(Version::HTTP_11, hosts), is_valid, "{hosts:?}");
        }
        assert!(head(Version::HTTP_10, &[]));
    }
}

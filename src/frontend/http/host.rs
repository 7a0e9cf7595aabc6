//! Validation of the `Host` header. Pure.

use http::request::Parts;
use http::{HeaderValue, Version, header};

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

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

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

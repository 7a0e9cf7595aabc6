//! The startup banner of `gcache dev`: its addresses and example commands.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use percent_encoding::percent_decode_str;

use super::{Endpoints, MAX_LISTED_SEEDS};
use crate::startup::internal_address;

/// Returns the startup banner. Each path is an existing `GROUP/KEY` and gets an example command. `data`
/// describes the data directory.
pub(crate) fn banner_with_examples(
    origin: &str,
    endpoints: &Endpoints,
    paths: &[&str],
    data: &str,
) -> String {
    let http = endpoints.http;
    let path = paths.first().copied().unwrap_or("{group}/{key}");
    let mut other_groups = String::new();
    if paths.len() > 1 {
        other_groups.push_str("Other groups (`gcache group list` shows all):\n");
        let commands = paths[1..].iter();
        other_groups.extend(
            commands.map(|path| ["  curl http://", &http.to_string(), "/v1/", path, "\n"].concat()),
        );
        other_groups.push('\n');
    }
    let mut examples = format!(
        "  curl -i http://{http}/v1/{path}              # a miss: loaded from the origin
  curl -i http://{http}/v1/{path}              # a hit: see Cache-Status
  curl -i -X DELETE http://{http}/v1/{path}    # invalidate the key
"
    );
    if let Some(resp) = endpoints.resp {
        let _ = writeln!(
            examples,
            "  {}    # the same key, from any Redis client",
            redis_cli(resp, path)
        );
    }
    render(origin, endpoints, data, [path, &examples, &other_groups])
}

/// Like [`banner_with_examples`], for a statement group.
pub(crate) fn banner_for_statements(
    origin: &str,
    endpoints: &Endpoints,
    group: &str,
    data: &str,
) -> String {
    let seeds = seeds(&endpoints.nodes);
    let mut examples = format!(
        "  gcache group show {group} --seeds {seeds}    # list the statements and their names\n"
    );
    if let Some(resp) = endpoints.resp {
        let _ = writeln!(
            examples,
            "  {} GCACHE.QUERY {group} 'SELECT ...'    # read one by its text",
            redis_cli_at(resp)
        );
    }
    render(
        origin,
        endpoints,
        data,
        [
            &format!("{group}/{{statement}}/{{argument}}"),
            &examples,
            "",
        ],
    )
}

fn seeds(nodes: &[SocketAddr]) -> String {
    let listed = nodes.iter().take(MAX_LISTED_SEEDS);
    listed
        .map(SocketAddr::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

fn render(
    origin: &str,
    endpoints: &Endpoints,
    data: &str,
    [path, examples, other_groups]: [&str; 3],
) -> String {
    let Endpoints {
        http, admin, nodes, ..
    } = endpoints;
    let resp_address = endpoints
        .resp
        .map(|resp| format!("  RESP     redis://{resp}\n"))
        .unwrap_or_default();
    let plural = if nodes.len() == 1 { "" } else { "s" };
    let seeds = seeds(nodes);
    format!(
        "gcache dev: {count} node{plural} and a frontend, origin {origin}

  HTTP     http://{http}/v1/{path}
{resp_address}  API      http://{http}/openapi.json
  metrics  http://{admin}/metrics
  data     {data}

Try:
{examples}  gcache cluster status --seeds {seeds}    # show the members and the Raft leader

{other_groups}Ctrl-C stops the cluster.
",
        count = nodes.len(),
    )
}

/// The `redis-cli` command that reads the key at `path`, a percent-encoded `GROUP/KEY`.
fn redis_cli(address: SocketAddr, path: &str) -> String {
    let key: Vec<u8> = percent_decode_str(&path.replacen('/', ":", 1)).collect();
    format!("{} {}", redis_cli_at(address), get_arguments(&key))
}

fn redis_cli_at(address: SocketAddr) -> String {
    let mut command = "redis-cli".to_owned();
    let host = internal_address(address.ip());
    if host != Ipv4Addr::LOCALHOST {
        let _ = write!(command, " -h {host}");
    }
    format!("{command} -p {}", address.port())
}

/// `GET key` for a shell. The key comes from the database, so the result contains only printable ASCII.
fn get_arguments(key: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":/._-@".contains(byte);
    // These characters end or escape a single-quoted string in some shells.
    let is_quotable = |byte: &u8| matches!(byte, b' '..=b'~') && !b"'\\!".contains(byte);
    let text = String::from_utf8_lossy(key);
    if key.iter().all(is_plain) {
        return format!("GET {text}");
    }
    if key.iter().all(is_quotable) {
        return format!("GET '{text}'");
    }
    let mut escaped = String::new();
    for byte in key {
        if is_plain(byte) {
            escaped.push(char::from(*byte));
        } else {
            let _ = write!(escaped, "\\x{byte:02x}");
        }
    }
    format!("--quoted-input GET '\"{escaped}\"'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_from_the_database_is_safe_in_a_shell_and_a_terminal() {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 9379));
        for (path, expected) in [
            ("orders/acme/7", "GET orders:acme/7"),
            ("{group}/{key}", "GET '{group}:{key}'"),
            ("g/%24%28x%29%20y", "GET 'g:$(x) y'"),
            ("g/a%2F..%2Fb", "GET g:a/../b"),
            ("g/it%27s", r#"--quoted-input GET '"g:it\x27s"'"#),
            (
                "g/%1B%5B2J%0A%C3%A9",
                r#"--quoted-input GET '"g:\x1b\x5b2J\x0a\xc3\xa9"'"#,
            ),
        ] {
            let expected = format!("redis-cli -p 9379 {expected}");
            assert_eq!(redis_cli(address, path), expected);
        }
    }

    #[test]
    fn the_host_is_named_unless_it_is_the_default_of_redis_cli() {
        for (address, expected) in [
            ("0.0.0.0:1", "redis-cli -p 1 GET g:k"),
            ("127.0.0.2:1", "redis-cli -h 127.0.0.2 -p 1 GET g:k"),
            ("[::]:1", "redis-cli -h ::1 -p 1 GET g:k"),
        ] {
            assert_eq!(redis_cli(address.parse().unwrap(), "g/k"), expected);
        }
    }
}

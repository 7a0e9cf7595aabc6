//! gcache's own commands as clients of a frontend that uses TLS and requires tokens.

use crate::harness::control::logs;
use crate::testkit::builder::Builder;
use crate::testkit::processes::Processes;
use crate::testkit::resp;
use crate::testkit::rows::group;
use crate::testkit::wait::until;

const TOKEN: &str = "ops-0123456789abcdef";

#[tokio::test]
async fn commands_use_tls_and_send_a_token() {
    let mut grown = Builder::new(1).build();
    let made = rcgen::generate_simple_self_signed(vec![grown.http(0).ip().to_string()]);
    let made = made.unwrap();
    // As Windows editors save them.
    let saved = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    grown.write("cert.pem", &saved(made.cert.pem()));
    grown.write("key.pem", &saved(made.signing_key.serialize_pem()));
    grown.write("token", TOKEN);
    grown.set_frontends = vec![
        "frontend.tls_certificate=cert.pem".into(),
        "frontend.tls_key=key.pem".into(),
        "frontend.tokens=name=ops;file=token".into(),
        "frontend.access=all".into(),
        resp::ENABLE.into(),
    ];
    grown.run(0);
    grown.front();
    grown.complete(1).await;
    grown.apply(&group("scores", "ttl = '60s'")).await;
    let url = format!("https://{}", grown.http(0));
    let known = ["--url", &url, "--ca", "cert.pem", "--token-file", "token"];
    let get = ["get", "scores", "key-1"];
    until("the value is served", async || {
        let ended = grown.operate(&[&get[..], &known].concat()).await;
        (ended.stdout == "value-1").then_some(()).ok_or(ended)
    })
    .await;
    // A new certificate replaces the first.
    let next = rcgen::generate_simple_self_signed(vec![grown.http(0).ip().to_string()]).unwrap();
    grown.write("key.pem", &next.signing_key.serialize_pem());
    grown.write("cert.pem", &next.cert.pem());
    logs(&grown.frontends[0], "HTTPS certificate reloaded").await;
    let deleted = grown
        .operate(&[&["del", "scores", "key-1"][..], &known].concat())
        .await;
    assert_eq!(deleted.code, Some(0), "{}", deleted.stderr);
    let load = [
        "loadgen",
        "--group",
        "scores",
        "--keys",
        "100",
        "--key-format",
        "key-{}",
    ];
    let pace = ["--rate", "200", "--duration", "1s"];
    let loaded = grown.operate(&[&load[..], &pace, &known].concat()).await;
    assert_eq!(loaded.code, Some(0), "{} {}", loaded.stdout, loaded.stderr);
    loadgen_authenticates_over_resp(&grown).await;
    for (args, why) in [
        (&known[..4], "Authorization: Bearer"),
        (&[&known[..2], &known[4..]].concat(), "certificate"),
    ] {
        let refused = grown.operate(&[&get[..], args].concat()).await;
        assert_eq!(refused.code, Some(1), "{}", refused.stdout);
        assert!(refused.stderr.contains(why), "{why}: {}", refused.stderr);
    }
}

async fn loadgen_authenticates_over_resp(grown: &Processes) {
    grown.write("unknown", "unknown-0123456789abcdef");
    let url = format!("rediss://{}", grown.resp(0));
    for (token, line) in [
        (" --token-file token", "statuses   200 1\n"),
        (
            " --token-file unknown",
            "errors     WRONGPASS bad-token 1\n",
        ),
        ("", "errors     NOAUTH no-token 1\n"),
    ] {
        let command = format!(
            "loadgen --url {url} --ca cert.pem --group scores --keys 1 --key-format key-{{}} --rate 1 \
             --duration 100ms{token}"
        );
        let ended = grown.operate(&command.split(' ').collect::<Vec<_>>()).await;
        assert!(ended.stdout.contains(line), "{ended:?}");
    }
}

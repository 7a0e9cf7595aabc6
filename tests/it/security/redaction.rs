//! A secret in the wrong place or the wrong form appears neither in an error nor in `--print-config`.

use std::net::TcpListener;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::harness::dev::Dev;
use crate::testkit::http::get;
use crate::testkit::process::{Ended, Start};
use crate::testkit::wait::until;

const PASSWORD: &str = "Xyzzy7";
const TOKEN: &str = "5ec2e70123456789abcdef0123456789abcdef0123456789abcdef0123456789";

/// Each row is an optional variable, the arguments, and text that the output must contain, all separated by `|`.
///
/// A row that starts `dev` or `frontend` fails at startup, and runs a second time with `--print-config`.
const CASES: &[&str] = &[
    "GCACHE__TLS__BUNDLE={base64}|frontend|tls.bundle: cannot read ***",
    "GCACHE__TLS__BUNDLE=env:{token}|frontend|environment variable ***",
    "GCACHE__TLS__BUNDLE={one-line}|frontend|line breaks",
    "GCACHE__TLS__BUNDLE={escaped}|frontend|tls.bundle",
    "GCACHE__TLS__KEY={pem}|frontend|--set|tls.certificate=node.pem|--set|tls.ca=node.pem|tls.key",
    "GCACHE__TLS__KEY=one-line.pem|frontend|--set|tls.certificate=node.pem|--set|tls.ca=node.pem|tls.key",
    "GCACHE__FRONTEND__TLS_KEY={base64}|frontend|--set|frontend.tls_certificate=node.pem|frontend.tls_key",
    "GCACHE__FRONTEND__TLS_KEY={pem}|dev|--set|process.host=0.0.0.0|--set|frontend.tls_certificate=node.pem|does not serve HTTPS",
    "GCACHE__FRONTEND__TOKENS={token}|dev|frontend.tokens",
    "GCACHE__FRONTEND__TOKENS=name=shop;env={token}|frontend|shop: cannot read environment variable ***",
    "GCACHE__FRONTEND__TOKENS=name=shop;env=SHOP_TOKEN|dev|environment variable SHOP_TOKEN",
    "GCACHE__FRONTEND__TOKENS=name=shop;file={token}|frontend|shop: cannot read file ***",
    "GCACHE__FRONTEND__TOKENS=name=shop;file=/run/absent/shop|dev|/run/absent/shop",
    "GCACHE__FRONTEND__TOKENS=name=shop;file=short.txt|dev|line 1",
    "GCACHE__FRONTEND__TOKENS=name=shop;sha256={token}|node|--print-config|sha256",
    "GCACHE__FRONTEND__ACCESS={token}|dev|frontend.access",
    "GCACHE__ORIGIN__URL=postgres://app@{host}/app?password=P@{password}&sslmode=on|database|origin.url",
    "GCACHE__ORIGIN__URL=postgres://app:a/{password}@{host}/app|database|origin.url",
    "GCACHE__ORIGIN__URL=postgres://{host}/app?p%61ssword=a&{password}=b|database|origin.url",
    "GCACHE__ORIGIN__URL=postgres://{host}/app?sslpassword={password}|database|sslpassword",
    "GCACHE__ORIGIN__URL=postgres://{host}/app&password={password}|database|contains password=",
    "GCACHE__ORIGIN__URL=host=db password = 'a&b {password}' sslmode=on|database|origin.url",
    "GCACHE__ORIGIN__URL=host=db password=a {password}|database|origin.url",
    "GCACHE__ORIGIN__URL=host=db pasword={password}|database|pasword",
    "GCACHE__ORIGIN__URL=host=db user= password={password}|database|contains password=",
    "GCACHE__ORIGIN__URL=host=postgres://app:{password}@{host}/app|database|host 1",
    "GCACHE__ORIGIN__URL=dbname=postgres://app:{password}@{host}/app|database|not a URL",
    "GCACHE__ORIGIN__URL=host=db scram_client_key={password}|database|scram_client_key",
    "GCACHE__ORIGIN__URL=host=db sslcert=node.pem sslkey='{key}'|database|sslkey ***",
    "GCACHE__ORIGIN__URL=jdbc:postgresql:app?pasword={password}|database|pasword",
    "GCACHE__ORIGIN__URL=postgresql+asyncpg://app:a/{password}@{host}/app|database|origin.url",
    "GCACHE__ORIGIN__URL={\"password\":\"{password}\"}|database|origin.url",
    "GCACHE__ORIGIN__URL=postgres://app@a:5432,b:5433/app|node|--print-config|\"postgres://app@a:5432,b:5433/app\"",
    "GCACHE__ORIGIN__REPLICAS=postgres://app@{host}/app?password=P@{password}&sslmode=on|database|origin.replicas",
    "GCACHE__ORIGIN__REPLICAS=app:{password}@{host}|database|origin.replicas",
    "GCACHE__ORIGIN__PASSWORD_FILE={password}|database|origin.password_file",
    "GCACHE__ORIGIN__PASSWORD_COMMAND=vault read -k {password}|database|origin.password_command",
    "GCACHE__ORIGIN__PASWORD={password}|dev|unknown setting",
    "GCACHE__TRACE__ENDPOINT=https://{password}@{host}/?api-key={password}|dev|trace.endpoint",
    "|dev|--set|origin.password:{password}|origin.password:***",
    "|dev|--set|origin.password {password}=|section.key=value",
    "|dev|--set|pasword={password}|section.key=value",
    "|dev|--set|origin.password|{password}|unexpected argument",
    "|dev|postgres://app:{password}@{host}/app|unexpected argument",
    "|dev|host=db pasword={password}|unexpected argument",
    "|dev|--config|broken.toml|invalid TOML",
    "|dev|--config|postgres://app:{password}@{host}/app|cannot read",
    "GCACHE_READER_PASSWORD={password}|database-role|--origin|postgres://app:{password}@@{host}|GCACHE_READER",
    "GCACHE_TLS_BUNDLE={base64}|cluster|status|--seeds|{host}|tls.bundle",
    "GCACHE_TLS_BUNDLE=env:{base64}=|cluster|status|--seeds|{host}|bundle location",
    "|cluster|status|--json|--tls-key|{key}|unexpected argument",
    "|certs|issue|{base64}|ann|cannot read bundle",
    "|get|scores|Tom|--url|http://{host}|--token-file|{token}|--token-file",
    "|get|scores|Tom|--url=ftp://app:{password}@{host}/|invalid URL",
    "|loadgen|--verify-with|postgresq://app:{password}@{host}|--verify-with",
];

const BROKEN_TOML: &str = "[origin]\npassword = {password}\npasword = '{password}'\nuser = \"{password}\n\
    [tls]\nbundle = \"{pem}\"\n";

const GROUPS: &str = "[groups.a]\ntable = 'a'\nkey_column = 'k'\nvalue_column = 'v'\nttl = '1s'\n";

/// The command that `database` stands for in [`CASES`]. Its server never responds.
const DATABASE: [&str; 3] = ["dev", "--groups", "groups.toml"];

#[tokio::test]
async fn a_misplaced_secret_is_not_shown() {
    let folder = tempfile::tempdir().unwrap();
    let run = async |env: &[(&str, &str)], args: &[&str]| -> Ended {
        let start = Start::new("it", folder.path()).env(env);
        start.gcache(args).ended().await
    };
    assert_eq!(run(&[], &["certs", "new", "."]).await.code, Some(0));
    let pem = std::fs::read_to_string(folder.path().join("frontend.pem")).unwrap();
    let key = &pem[pem.find("-----BEGIN PRIVATE").unwrap()..];
    let (base64, one_line) = (STANDARD.encode(&pem), key.replace('\n', " "));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = silent.local_addr().unwrap().to_string();
    let escaped = key.replace('\n', "\\n");
    let values = [
        ("{password}", PASSWORD),
        ("{token}", TOKEN),
        ("{pem}", &pem),
        ("{key}", key),
        ("{base64}", &base64),
        ("{one-line}", &one_line),
        ("{escaped}", &escaped),
        ("{host}", &host),
    ];
    let fill = |text: &str| {
        let values = values.iter();
        values.fold(text.to_owned(), |text, (name, value)| {
            text.replace(name, value)
        })
    };
    for (name, text) in [
        ("broken.toml", BROKEN_TOML),
        ("groups.toml", GROUPS),
        ("one-line.pem", "{one-line}"),
        ("short.txt", "{password}"),
    ] {
        std::fs::write(folder.path().join(name), fill(text)).unwrap();
    }
    let key_line = key.lines().nth(1).unwrap();
    // The PEM parser's errors show a line as a list of decimal bytes.
    let key_bytes = format!("{:?}", key_line.as_bytes());
    let key_bytes = key_bytes.trim_matches(['[', ']']);
    let secrets = [PASSWORD, &TOKEN[..16], key_line, key_bytes, &base64[..60]];

    let url = format!("postgres://{host}/app");
    let mut failures = Vec::new();
    for case in CASES {
        let words: Vec<_> = case.split('|').map(&fill).collect();
        let mut args: Vec<_> = words[1..].iter().map(String::as_str).collect();
        let expected = args.pop().unwrap();
        let mut env = vec![
            ("GCACHE__FRONTEND__PORT", "0"),
            ("GCACHE__PROCESS__ADMIN_PORT", "0"),
        ];
        env.push(("GCACHE_SEEDS", &host));
        if args[0] == "database" {
            args = DATABASE.to_vec();
            env.push(("GCACHE__ORIGIN__URL", &url));
        }
        env.extend(words[0].split_once('='));
        let ended = run(&env, &args).await;
        let mut output = ended.stdout + &ended.stderr;
        let is_explained = output.contains(expected);
        if matches!(args[0], "dev" | "frontend") {
            args.push("--print-config");
            let printed = run(&env, &args).await;
            output += &(printed.stdout + &printed.stderr);
        }
        let shows_secret = |line: &&str| secrets.iter().any(|secret| line.contains(secret));
        if let Some(line) = output.lines().find(shows_secret) {
            failures.push(format!("{case}\n  shows a secret: {line:.200}"));
        } else if !is_explained {
            failures.push(format!(
                "{case}\n  lacks the expected text: {:.400}",
                ended.stderr
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn the_output_of_a_failing_password_command_is_not_shown() {
    let folder = tempfile::tempdir().unwrap();
    let ca = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
    let (root, groups) = (
        folder.path().join("ca.pem"),
        folder.path().join("groups.toml"),
    );
    std::fs::write(&root, ca.cert.pem()).unwrap();
    std::fs::write(&groups, GROUPS).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = silent.local_addr().unwrap();
    let url = format!(
        "postgres://app@{host}/app?sslmode=verify-full&sslrootcert={}",
        root.display()
    );
    // The shell reports the second word as a command that it cannot find.
    let command = format!("echo {PASSWORD}; {PASSWORD}");
    let env = [("GCACHE__ORIGIN__PASSWORD_COMMAND", command.as_str())];
    let args = [
        "--nodes",
        "1",
        "--origin",
        &url,
        "--groups",
        groups.to_str().unwrap(),
    ];
    let dev = Dev::start_in(&env, &args).await;
    let response = until("the command has failed", async || {
        let text = get(dev.http, "/v1/a/k").await.text();
        if text.contains("origin.password_command") {
            Ok(text)
        } else {
            Err(text)
        }
    })
    .await;
    let readiness = get(dev.admin, "/readyz?verbose").await.text();
    for text in [
        response,
        readiness,
        dev.process.stdout(),
        dev.process.stderr(),
    ] {
        assert!(!text.contains(PASSWORD), "{text}");
    }
}

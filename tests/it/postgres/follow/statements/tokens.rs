//! Groups that require their own token.

use super::super::requests::get_with;
use super::{GOOD, SHOP, STATEMENTS, group};
use crate::harness::followed::{Followed, Options};
use crate::harness::fronted::table;
use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

const TOKEN: &str = "0123456789abcdef-shop";
const OTHER_TOKEN: &str = "0123456789abcdef-other";
const FRONTEND_TOKEN: &str = "0123456789abcdef-frontend";
const SECRET: &str = "4711471";

fn sha256(token: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .concat()
}

fn groups(token: &str) -> String {
    let protected = |name, token| {
        group(
            name,
            &format!("token_sha256 = '{}'", sha256(token)),
            &STATEMENTS,
        )
    };
    protected("shop", token) + &protected("other", OTHER_TOKEN) + &group("open", "", &STATEMENTS)
}

async fn start(settings: &[&str]) -> Followed {
    let logged = [
        resp::ENABLE,
        "resp.deadline=1m",
        "frontend.access_log=all",
        "frontend.access_log_keys=true",
    ];
    let options = Options {
        sql: SHOP,
        groups: &groups(TOKEN),
        set: &[&logged, settings].concat(),
        ..Options::default()
    };
    Followed::start(options).await
}

async fn log_in(f: &Followed, token: &str) -> Client {
    let mut client = Client::connect(f.cluster.resp(0)).await;
    assert_eq!(
        client.call(&format!("AUTH {token}")).await,
        Reply::simple("OK")
    );
    client
}

async fn status(f: &Followed, path: &str, token: &str) -> u16 {
    get_with(f, path, &[("authorization", &format!("Bearer {token}"))])
        .await
        .status
}

#[tokio::test]
async fn only_its_own_token_reads_a_group_under_any_access_mode() {
    let entry = format!("frontend.tokens=name=all;sha256={}", sha256(FRONTEND_TOKEN));
    for (settings, open_status) in [
        (&["frontend.access=open"][..], 200),
        (&["frontend.access=all", &entry], 401),
    ] {
        let f = start(settings).await;
        assert_eq!(get_with(&f, "shop/titles/7", &[]).await.status, 401);
        assert_eq!(
            status(&f, "shop/titles/7", "0123456789abcdef-unknown").await,
            401
        );
        assert_eq!(status(&f, "shop/titles/7", OTHER_TOKEN).await, 403);
        assert_eq!(
            status(&f, "shop/titles/7", FRONTEND_TOKEN).await,
            if open_status == 200 { 401 } else { 403 }
        );
        assert_eq!(status(&f, "open/titles/7", TOKEN).await, open_status);
        let answer = get_with(
            &f,
            "shop/titles/7",
            &[("authorization", &format!("Bearer {TOKEN}"))],
        )
        .await;
        answer.assert_value(GOOD);
        assert!(
            answer
                .header("cache-control")
                .is_some_and(|it| it.contains("private")),
            "{answer:?}"
        );

        let mut owner = log_in(&f, TOKEN).await;
        assert_eq!(owner.call("GET shop:titles/7").await, Reply::bulk(GOOD));
        let strangers = [
            Client::connect(f.cluster.resp(0)).await,
            log_in(&f, OTHER_TOKEN).await,
        ];
        for (mut client, prefix) in strangers.into_iter().zip(["NOAUTH", "NOPERM"]) {
            for command in [
                "GET shop:titles/7",
                "EXISTS shop:titles/7",
                "GCACHE.SESSION shop",
                "GCACHE.QUERY shop x",
                "GCACHE.REPORT shop []",
            ] {
                client.call(command).await.assert_error(prefix, "");
            }
        }
        f.apply(&groups("0123456789abcdef-rotated")).await;
        until(
            "the open connection has lost its access",
            async || match owner.call("GET shop:titles/7").await {
                Reply::Error(_) => Ok(()),
                other => Err(other),
            },
        )
        .await;
    }
}

#[tokio::test]
async fn its_arguments_are_in_no_log_and_no_hot_key() {
    let f = start(&[]).await;
    let mut client = log_in(&f, TOKEN).await;
    for key in [
        SECRET.to_owned(),
        format!("0{SECRET}"),
        format!("{SECRET}%ff~"),
    ] {
        status(&f, &format!("shop/titles/{key}"), TOKEN).await;
        status(&f, &format!("sho%70/titles/{key}"), OTHER_TOKEN).await;
        client.call(&format!("GET shop:titles/{key}")).await;
        client.call(&format!("GET other:titles/{key}")).await;
    }
    let hot = until("the result is a hot key", async || {
        for _ in 0..200 {
            client.call(&format!("GET shop:titles/{SECRET}")).await;
        }
        let hot = f.cluster.json(&["hotkeys"]).await.to_string();
        if hot.contains("titles/*") {
            Ok(hot)
        } else {
            Err(hot)
        }
    })
    .await;
    let log = f.cluster.frontends[0].stderr();
    assert!(log.contains("/v1/shop/{key}"), "{log}");
    assert!(
        !hot.contains(SECRET) && !log.contains(SECRET),
        "{hot}\n{log}"
    );
}

#[tokio::test]
async fn a_rollback_keeps_the_current_token_and_adds_no_access() {
    let f = start(&[]).await;
    let shop = |token: &str, fields: &str, count: usize| {
        let fields = format!("token_sha256 = '{}'\n{fields}", sha256(token));
        group("shop", &fields, &STATEMENTS[1..=count])
    };
    let new_token = "0123456789abcdef-new";
    f.apply(&groups(new_token).replace("'1h'", "'2h'")).await;
    f.cluster.json(&["group", "rollback", "1"]).await;
    assert_eq!(
        f.cluster.json(&["group", "show", "shop"]).await["ttl"],
        "1h"
    );
    assert_eq!(status(&f, "shop/titles/7", TOKEN).await, 401);
    assert_eq!(status(&f, "shop/titles/7", new_token).await, 200);

    let learning = |fields: &str| shop(TOKEN, &format!("learn = ['users']\n{fields}"), 1);
    let row = |value: &str| table("row", "users", "id", "v").replace("value_column = 'v'", value);
    let mut number = String::new();
    for (old, current, reason) in [
        (shop(TOKEN, "", 2), shop(TOKEN, "", 1), "statement many"),
        (learning(""), shop(TOKEN, "", 1), "the table users"),
        (learning("learn_secrets = true"), learning(""), "secrets"),
        (shop(TOKEN, "on_behind = 'serve'", 1), learning(""), "stale"),
        (learning(""), row("value = 'row'"), "a token that has been"),
        (
            row("columns = ['id', 'name']"),
            row("value_column = 'id'"),
            "the column \"name\"",
        ),
        (row("value = 'row'"), row("columns = ['id']"), "all columns"),
    ] {
        let mut revisions = Vec::new();
        for text in [old, current] {
            f.cluster.write("groups.toml", &text);
            let apply = ["group", "apply", "groups.toml", "--prune"];
            revisions.push(f.cluster.json(&apply).await["revision"].to_string());
        }
        number.clone_from(&revisions[0]);
        let ended = f.cluster.operate(&["group", "rollback", &number]).await;
        assert!(
            ended.code == Some(1) && ended.stderr.contains(reason),
            "{reason}: {ended:?}"
        );
    }
    let forced = ["group", "rollback", &number, "--force"];
    assert_eq!(f.cluster.json(&forced).await["is_applied"], true);
}

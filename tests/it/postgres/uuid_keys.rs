//! A group that declares its UUIDs accepts them in any letter case, with one cache entry per row.

use std::net::Ipv4Addr;

use gcache_rpc::proto::cache_client::CacheClient;
use gcache_rpc::proto::{GetRequest, Via};
use gcache_runtime::net::Caller;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::harness::fronted::{path, query, server, table};
use crate::testkit::builder::Builder;
use crate::testkit::http::{ask, ask_raw, request};
use crate::testkit::processes::Processes;
use crate::testkit::wait::until;

/// Enough that the two spellings of some key hash to different nodes.
const ROWS: usize = 8;

fn uuid(row: usize) -> String {
    format!("01890a5d-ac96-774b-bcce-b302099a805{row}")
}

/// Sends a request with a list of keys, and returns the results.
async fn post(grown: &Processes, path: &str, keys: &[&str]) -> Value {
    let body = json!({ "keys": keys }).to_string();
    let headers = [("content-type", "application/json")];
    let request = request("POST", path, &headers, body.as_bytes());
    ask_raw(grown.http(0), &request).await.json()["results"].take()
}

/// Reads a key over gRPC from the node that the first one names as its owner.
async fn grpc_get(grown: &Processes, group: &str, key: &str) -> (Via, String) {
    let mut address = grown.grpc(0).to_string();
    for _ in 0..2 {
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("a valid URI");
        let channel = endpoint.connect().await.expect("the node listens");
        let mut client = CacheClient::new(Caller::from(Ipv4Addr::LOCALHOST).over(channel));
        let (group, key) = (group.to_owned(), key.to_owned().into());
        match client.get(GetRequest { group, key }).await {
            Ok(reply) => {
                let reply = reply.into_inner();
                return (reply.via(), String::from_utf8_lossy(&reply.value).into());
            }
            Err(status) => {
                let owner = status.metadata().get("gcache-owner");
                let owner = owner.unwrap_or_else(|| panic!("{status:?}"));
                let owner = owner.to_str().expect("an address is ASCII");
                owner.clone_into(&mut address);
            }
        }
    }
    panic!("{address} is not the owner of {key}");
}

#[tokio::test]
async fn every_operation_takes_an_uppercase_uuid_for_the_lowercase_one() {
    let sql = format!(
        "create domain id as uuid; create table t (u id primary key, word text, v text); \
         insert into t select u::uuid, upper(u), '0' from generate_series(0, {ROWS}) i, \
            concat('01890a5d-ac96-774b-bcce-b302099a805', i) u"
    );
    let (_folder, postgres) = server(&sql, &[], None);
    let grown = Builder::new(3)
        .frontends(1)
        .origin(postgres.url())
        .start()
        .await;
    let groups = [
        table("declared", "t", "u", "v") + "key_type = 'uuid'\n",
        query("queried", "uuid", "SELECT u, v FROM t WHERE u = ANY($1)"),
        table("words", "t", "word", "v"),
        "[groups.pairs]\ntable = 't'\nkey_columns = ['word', 'u']\nuuid_columns = ['u']\nvalue_column = 'v'\nttl = '60s'\n"
            .to_owned(),
    ];
    grown.apply(&groups.concat()).await;
    let mut keys = Vec::new();
    for row in 0..ROWS {
        let (lower, upper) = (uuid(row), uuid(row).to_uppercase());
        until("a text key keeps its case", async || {
            let status = grown.get(0, &path("words", &upper)).await.status;
            (status == 200).then_some(()).ok_or(status)
        })
        .await;
        keys.push((
            "pairs",
            format!("{upper}/{lower}"),
            format!("{upper}/{upper}"),
        ));
        keys.push(("queried", lower.clone(), lower.replacen('a', "A", 1)));
        keys.push(("declared", lower, upper));
    }
    for (group, lower, _) in &keys {
        grown.get(0, &path(group, lower)).await.assert_value("0");
    }
    postgres.sql("update t set v = '1'");
    for (group, lower, upper) in &keys {
        grown.get(0, &path(group, upper)).await.assert_value("0");
        assert_eq!(grpc_get(&grown, group, upper).await, (Via::Hit, "0".into()));
        let results = post(&grown, &format!("/v1/{group}"), &[upper, lower]).await;
        for (result, key) in results.as_array().unwrap().iter().zip([upper, lower]) {
            assert_eq!(
                (&result["key"], &result["status"]),
                (&json!(key), &json!(200))
            );
        }
        let deleted = ask(grown.http(0), "DELETE", &path(group, upper)).await;
        assert_eq!(deleted.status, 204, "{deleted:?}");
        grown.get(0, &path(group, lower)).await.assert_value("1");
    }
    postgres.sql("update t set v = '2'");
    for (group, lower, upper) in &keys {
        let results = post(&grown, &format!("/v1/{group}/delete"), &[upper]).await;
        assert_eq!(results, json!([{"key": upper, "status": 204}]));
        grown.get(0, &path(group, lower)).await.assert_value("2");
    }
    let upper = uuid(0).to_uppercase();
    let explained = grown.json(&["ring", "explain", "declared", &upper]).await;
    assert_eq!(explained["key"], uuid(0));
    let bare = grown
        .get(0, &path("declared", &upper.replace('-', "")))
        .await;
    bare.assert_problem(400, "bad-key", &[&uuid(0)]);
}

//! Runs the scenario with redis-rs on a multiplexed connection, in RESP2 (its default) and RESP3.

use std::env;
use std::error::Error;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, AsyncConnectionConfig, Client, ErrorKind, RedisResult, Value};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(TIMEOUT))
        .set_response_timeout(Some(TIMEOUT));
    let client = Client::open(url)?;
    client
        .get_multiplexed_async_connection_with_config(&config)
        .await
}

#[track_caller]
fn assert_rejected(result: RedisResult<Value>, text: &str) {
    let error = result.expect_err(text).to_string();
    assert!(error.contains(text), "expected {text:?} in {error:?}");
}

async fn get(client: &mut MultiplexedConnection, key: &str) -> RedisResult<Option<Vec<u8>>> {
    client.get(key).await
}

async fn reads(client: &mut MultiplexedConnection) -> RedisResult<()> {
    let binary: Vec<u8> = (0..=255).collect();
    assert_eq!(client.ping::<String>().await?, "PONG");
    assert_eq!(get(client, "rows:text").await?, Some(b"hello".to_vec()));
    assert_eq!(get(client, "rows:absent").await?, None);
    assert_eq!(get(client, "rows:large").await?, Some(binary.repeat(1024)));
    assert_eq!(get(client, "rows:binary").await?, Some(binary));
    let keys = ["rows:text", "rows:absent", "rows:empty"];
    let values: Vec<Option<String>> = client.mget(&keys).await?;
    assert_eq!(values, [Some("hello".into()), None, Some(String::new())]);
    assert_eq!(client.exists::<_, i64>(&keys).await?, 2);
    let (value, status, age): (String, String, u64) = redis::cmd("GCACHE.GET")
        .arg("rows:text")
        .query_async(client)
        .await?;
    assert_eq!(value, "hello");
    assert!(status.contains("hit") && age < 3600, "{status}, age {age}");
    Ok(())
}

async fn invalidations(client: &mut MultiplexedConnection, key: &str) -> RedisResult<()> {
    for invalidate in [redis::Cmd::del(key), redis::Cmd::unlink(key)] {
        let cached = get(client, key).await?;
        assert_eq!(get(client, key).await?, cached);
        let ttl: i64 = client.ttl(key).await?;
        assert!((1..=3600).contains(&ttl), "TTL {ttl}");
        assert_eq!(invalidate.query_async::<i64>(client).await?, 1);
        assert_eq!(client.ttl::<_, i64>(key).await?, -2);
        assert!(get(client, key).await? > cached);
    }
    for mut batch in [redis::pipe(), redis::pipe().atomic().clone()] {
        batch.get(key).del(key).get(key).get("rows:absent");
        let (old, deleted, new, absent): (String, i64, String, Option<String>) =
            batch.query_async(client).await?;
        assert_eq!((new > old, deleted, absent), (true, 1, None));
    }
    Ok(())
}

async fn errors(client: &mut MultiplexedConnection) -> RedisResult<()> {
    assert_rejected(client.set("rows:text", "changed").await, "read-through");
    assert_rejected(client.get("nowhere:text").await, "no-such-group");
    let keys = ["rows:text", "nowhere:text"];
    assert_rejected(client.mget(&keys).await, "no-such-group");
    assert_rejected(client.hgetall("rows:text").await, "unknown command");
    let mut batch = redis::pipe();
    batch.atomic().get("rows:text").set("rows:text", "changed");
    assert_rejected(batch.query_async(client).await, "read-through");
    assert_eq!(get(client, "rows:text").await?, Some(b"hello".to_vec()));
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let key = env::var("OWN_KEY")?;
    for url in env::args_os().skip(1) {
        for query in ["", "?protocol=resp3"] {
            let mut client = connect(&format!("{}{query}", url.display())).await?;
            reads(&mut client).await?;
            invalidations(&mut client, &key).await?;
            errors(&mut client).await?;
        }
    }
    let refusal = connect(&env::var("WRONG_PASSWORD_URL")?).await.err();
    let kind = refusal.map(|error| error.kind());
    assert_eq!(kind, Some(ErrorKind::AuthenticationFailed));
    let mut anonymous = connect(&env::var("NO_PASSWORD_URL")?).await?;
    assert_rejected(anonymous.get("rows:text").await, "NOAUTH");
    println!("ok");
    Ok(())
}

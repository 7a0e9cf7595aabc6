//! A client of a group that learns its statements.

use std::net::SocketAddr;

use serde_json::Value;

use crate::testkit::resp::{self, Client, Reply};
use crate::testkit::wait::until;

pub(crate) const TOKEN: &str = "0123456789abcdef-learn";

/// The group `app`, which learns statements on `tables`, a TOML array. More fields can be appended.
pub(crate) fn learning_group(tables: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, TOKEN.as_bytes());
    let digest: Vec<_> = digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!(
        "[groups.app]\nttl = '1h'\nfollow = true\ntoken_sha256 = '{}'\nlearn = {tables}\n",
        digest.concat()
    )
}

/// A connection that reads the group `app`.
pub(crate) struct Application(pub(crate) Client);

impl Application {
    pub(crate) async fn connect(frontend: SocketAddr, token: &str) -> Self {
        let mut client = Client::connect(frontend).await;
        assert_eq!(
            client.call(&format!("AUTH {token}")).await,
            Reply::simple("OK")
        );
        Self(client)
    }

    /// The rows as JSON and whether they were a hit, or else the reply after which a hook would query the database.
    pub(crate) async fn read(
        &mut self,
        sql: &str,
        arguments: &[&str],
    ) -> Result<(String, bool), Reply> {
        self.query(sql, &["AFTER", "now"], arguments).await
    }

    /// A read that does not wait for the change stream.
    pub(crate) async fn read_without_sync(
        &mut self,
        sql: &str,
        arguments: &[&str],
    ) -> Result<(String, bool), Reply> {
        self.query(sql, &[], arguments).await
    }

    async fn query(
        &mut self,
        sql: &str,
        options: &[&str],
        arguments: &[&str],
    ) -> Result<(String, bool), Reply> {
        let command = [
            &["GCACHE.QUERY", "app", sql],
            options,
            &["STATUS", "ARGS"],
            arguments,
        ]
        .concat();
        self.0.send(&resp::encode(&command)).await;
        match self.0.reply().await {
            Reply::Array(parts) if matches!(parts[0], Reply::Bulk(_)) => {
                let result: Value =
                    serde_json::from_str(&parts[0].text()).expect("a result is JSON");
                Ok((
                    result["rows"].to_string(),
                    parts[1].text().contains("; hit"),
                ))
            }
            reply => Err(reply),
        }
    }

    /// Repeats a read until it is a hit. Any result on the way must have these rows.
    pub(crate) async fn until_hit(&mut self, sql: &str, arguments: &[&str], rows: &str) {
        until(&format!("{sql} is a hit"), async || {
            match self.read(sql, arguments).await {
                Ok((found, is_hit)) => {
                    assert_eq!(found, rows, "{sql}");
                    is_hit.then_some(()).ok_or(None)
                }
                Err(reply) => Err(Some(reply)),
            }
        })
        .await;
    }
}

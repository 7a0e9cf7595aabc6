//! Runs the commands `get NAME...` and `set SCORE NAME...` from standard input. See ../../README.md.

#[expect(clippy::disallowed_types, reason = "a copy needs no crate for a mutex")]
mod cache;

use std::env;
use std::sync::Arc;

use anyhow::Context;
use deadpool_postgres::{Manager, Pool};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::JoinSet;
use tokio_postgres::NoTls;

use crate::cache::Cache;

const SELECT: &str = "SELECT score::text FROM scores WHERE name = $1";
const UPSERT: &str = "INSERT INTO scores SELECT unnest($1::text[]), $2 \
                      ON CONFLICT (name) DO UPDATE SET score = excluded.score";

struct App {
    database: Pool,
    cache: Cache,
    group: String,
}

impl App {
    async fn get_score(&self, name: &str) -> anyhow::Result<String> {
        let mut source = "gcache";
        let load = async {
            source = "database";
            let row = self
                .database
                .get()
                .await?
                .query_opt(SELECT, &[&name])
                .await?;
            Ok(row.map(|row| row.get::<_, String>(0).into_bytes()))
        };
        let value = self
            .cache
            .get(&format!("{}:{name}", self.group), load)
            .await?;
        let text = value
            .as_deref()
            .map_or("no row".into(), String::from_utf8_lossy);
        Ok(format!("{text} ({source})"))
    }

    async fn set_scores(&self, score: &str, names: &[&str]) -> anyhow::Result<String> {
        let score: i64 = score.parse().context("invalid score")?;
        // Commits, because there is no explicit transaction.
        let committed = self
            .database
            .get()
            .await?
            .execute(UPSERT, &[&names, &score])
            .await;
        let keys: Vec<_> = names
            .iter()
            .map(|name| format!("{}:{name}", self.group))
            .collect();
        // A commit can take effect and still report an error.
        let invalidated = self.cache.invalidate(&keys).await;
        committed?;
        invalidated?;
        Ok("updated".to_owned())
    }
}

fn describe(result: anyhow::Result<String>) -> String {
    result.unwrap_or_else(|error| format!("error: {error:#}"))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let database_url = env::var("DATABASE_URL").context("DATABASE_URL is not set")?;
    let urls = env::var("GCACHE_URLS").unwrap_or_else(|_| "redis://127.0.0.1:9379".to_owned());
    let app = Arc::new(App {
        // The fallback gets only part of the pool, so that writes continue while gcache is unavailable.
        database: Pool::builder(Manager::new(database_url.parse()?, NoTls))
            .max_size(10)
            .build()?,
        cache: Cache::new(&urls.split(',').collect::<Vec<_>>(), 4)?,
        group: env::var("GCACHE_GROUP").unwrap_or_else(|_| "scores".to_owned()),
    });
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["get", names @ ..] if !names.is_empty() => {
                let mut reads = JoinSet::new();
                for name in names {
                    let (app, name) = (app.clone(), name.to_string());
                    reads.spawn(async move {
                        let outcome = describe(app.get_score(&name).await);
                        println!("{name}: {outcome}");
                    });
                }
                reads.join_all().await;
            }
            ["set", score, names @ ..] if !names.is_empty() => {
                println!("{}", describe(app.set_scores(score, names).await));
            }
            _ => println!("error: expected get NAME... or set SCORE NAME..."),
        }
    }
    Ok(())
}

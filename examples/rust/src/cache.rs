//! Reads and invalidates gcache keys with redis-rs, with zonal failover and a bounded database fallback.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, RedisError, RedisResult};
use tokio::sync::{Mutex, OnceCell, Semaphore};
use tokio::time::{Instant, sleep, timeout};

/// Above the 400 ms in which a frontend detects a lost node.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const DELETE_TIMEOUT: Duration = Duration::from_secs(2);
const AVOID_FOR: Duration = Duration::from_secs(5);
const FALLBACK_WAIT: Duration = Duration::from_secs(1);
/// Invalidations fail for up to 5 s when a node dies.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Fits the frontend's default limits even with the longest keys.
const BATCH_KEYS: usize = 250;

/// A client that tasks can share.
pub struct Cache {
    // Separate connections, so that invalidations and reads never wait for each other.
    reads: Vec<Endpoint>,
    deletes: Vec<Endpoint>,
    fallbacks: Semaphore,
}

impl Cache {
    /// Takes one `redis://` or `rediss://` URL per zone, the local zone first.
    pub fn new(urls: &[&str], max_fallbacks: usize) -> anyhow::Result<Self> {
        ensure!(!urls.is_empty(), "at least one gcache URL is required");
        let endpoints = |timeout| -> RedisResult<Vec<Endpoint>> {
            urls.iter().map(|url| Endpoint::new(url, timeout)).collect()
        };
        Ok(Self {
            reads: endpoints(READ_TIMEOUT)?,
            deletes: endpoints(DELETE_TIMEOUT)?,
            fallbacks: Semaphore::new(max_fallbacks),
        })
    }

    /// Returns the value of `group:key`, or `None` if the row does not exist. Awaits `load` if gcache is unavailable.
    ///
    /// Fails for an unknown group, a bad key or token, or overload, and if `max_fallbacks` other loads keep running.
    pub async fn get(
        &self,
        key: &str,
        load: impl Future<Output = anyhow::Result<Option<Vec<u8>>>>,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        match call(&self.reads, redis::cmd("GET").arg(key)).await {
            Err(error) if is_unavailable(&error) => {}
            result => return Ok(result?),
        }
        let _permit = timeout(FALLBACK_WAIT, self.fallbacks.acquire())
            .await
            .context("gcache is unavailable and the database fallback is busy")??;
        load.await
    }

    /// Call this after the commit. If it fails or is cancelled, any of the keys may still be cached.
    pub async fn invalidate(&self, keys: &[String]) -> RedisResult<()> {
        for batch in keys.chunks(BATCH_KEYS) {
            let deadline = Instant::now() + RETRY_FOR;
            while let Err(error) = call::<()>(&self.deletes, redis::cmd("DEL").arg(batch)).await {
                let is_overloaded = error
                    .detail()
                    .is_some_and(|text| text.starts_with("overloaded:"));
                if !(is_unavailable(&error) || is_overloaded) || Instant::now() > deadline {
                    return Err(error);
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }
}

/// Whether another frontend might succeed.
fn is_unavailable(error: &RedisError) -> bool {
    error.is_io_error()
        || matches!(error.code(), Some("TRYAGAIN" | "LOADING"))
        // If it is the reply to AUTH, redis-rs reports an authentication failure.
        || error.to_string().contains("max number of clients reached")
}

/// Makes up to two attempts.
async fn call<T: FromRedisValue>(endpoints: &[Endpoint], command: &Cmd) -> RedisResult<T> {
    match pick(endpoints).await.attempt(command).await {
        Err(error) if is_unavailable(&error) => pick(endpoints).await.attempt(command).await,
        result => result,
    }
}

/// Returns the first endpoint that has not failed recently, or else the one that failed longest ago.
async fn pick(endpoints: &[Endpoint]) -> &Endpoint {
    let now = Instant::now();
    let mut best = None;
    for endpoint in endpoints {
        let usable_at = endpoint
            .state
            .lock()
            .await
            .avoid_until
            .map_or(now, |until| until.max(now));
        if best.is_none_or(|(best_at, _)| usable_at < best_at) {
            best = Some((usable_at, endpoint));
        }
    }
    best.expect("a cache has at least one endpoint").1
}

/// One pipelined connection, opened on demand.
struct Endpoint {
    client: Client,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connection: Arc<OnceCell<MultiplexedConnection>>,
    avoid_until: Option<Instant>,
}

impl Endpoint {
    fn new(url: &str, timeout: Duration) -> RedisResult<Self> {
        Ok(Self {
            client: Client::open(url)?,
            timeout,
            state: Mutex::default(),
        })
    }

    async fn attempt<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        let is_reused = self.state.lock().await.connection.initialized();
        let result = match self.send(command).await {
            // redis-rs reports only on use that the frontend has closed an idle connection.
            Err(error) if is_reused && error.is_connection_dropped() => self.send(command).await,
            result => result,
        };
        let mut state = self.state.lock().await;
        match &result {
            Ok(_) => state.avoid_until = None,
            Err(error) if is_unavailable(error) => {
                if state.avoid_until < Some(Instant::now()) {
                    eprintln!("gcache endpoint is unavailable: {error}");
                }
                state.avoid_until = Some(Instant::now() + AVOID_FOR);
            }
            Err(_) => {}
        }
        result
    }

    async fn send<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        let connection = self.state.lock().await.connection.clone();
        let exchange = async {
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            let connect = || {
                self.client
                    .get_multiplexed_async_connection_with_config(&config)
            };
            let mut handle = connection.get_or_try_init(connect).await?.clone();
            command.query_async(&mut handle).await
        };
        let result = timeout(self.timeout, exchange).await;
        let result = result.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()));
        if result.as_ref().is_err_and(RedisError::is_io_error) {
            // Later commands would queue behind a missing reply. A new connection can reach another frontend.
            let mut state = self.state.lock().await;
            if Arc::ptr_eq(&state.connection, &connection) {
                state.connection = Arc::default();
            }
        }
        result
    }
}

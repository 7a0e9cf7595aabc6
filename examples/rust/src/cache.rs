//! Reads and invalidates gcache keys with redis-rs, with zonal failover and a bounded database fallback.

use std::sync::{Arc, Mutex, MutexGuard};
use std::{io, pin::pin, time::Duration};

use anyhow::{Context, ensure};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, RedisError, RedisResult};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Must exceed `resp.deadline` (1 s), so that a slow load does not look like a silent frontend.
const TIMEOUT: Duration = Duration::from_secs(2);
const AVOID_FOR: Duration = Duration::from_secs(5);
const FALLBACK_WAIT: Duration = Duration::from_secs(1);
/// Invalidations fail for up to 5 s when a node dies.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Fits the frontend's default limits even with the longest keys.
const BATCH_KEYS: usize = 250;
/// Temporary errors that another frontend or a fallback query would not fix.
const BUSY: [&str; 4] = ["deadline", "origin-", "overloaded", "too-many-conn"];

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
        let endpoints = || -> RedisResult<_> { urls.iter().copied().map(Endpoint::new).collect() };
        Ok(Self {
            reads: endpoints()?,
            deletes: endpoints()?,
            fallbacks: Semaphore::new(max_fallbacks),
        })
    }

    /// Returns the value of `group:key`, or `None` if the row does not exist. Awaits `load` if gcache is unavailable.
    /// Any other failure is an error, as is waiting too long for one of `max_fallbacks` other loads.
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

    /// Call this after the commit. Sends every key, then returns the first error. After an error or a cancellation,
    /// keys may still be cached.
    pub async fn invalidate(&self, keys: &[String]) -> RedisResult<()> {
        let (mut outcome, mut deadline) = (Ok(()), Instant::now() + RETRY_FOR);
        for batch in keys.chunks(BATCH_KEYS) {
            let result = loop {
                match call(&self.deletes, redis::cmd("DEL").arg(batch)).await {
                    Err(e) if (is_unavailable(&e) || is_busy(&e)) && Instant::now() < deadline => {}
                    result => break result,
                }
                sleep(RETRY_PAUSE).await;
            };
            outcome = outcome.and(result.map(|()| deadline = Instant::now() + RETRY_FOR));
        }
        outcome
    }
}

fn is_busy(error: &RedisError) -> bool {
    let detail = error.detail().unwrap_or_default();
    BUSY.iter().any(|start| detail.starts_with(start))
}

/// Whether another frontend might succeed.
fn is_unavailable(error: &RedisError) -> bool {
    error.is_io_error()
        || matches!(error.code(), Some("TRYAGAIN" | "LOADING")) && !is_busy(error)
        || error.detail() == Some("max number of clients reached")
}

/// Each of two attempts uses the first endpoint that has not failed recently, or else the one that failed longest ago.
async fn call<T: FromRedisValue>(endpoints: &[Endpoint], command: &Cmd) -> RedisResult<T> {
    let pick = || {
        let now = Some(Instant::now());
        let usable_at = |endpoint: &&Endpoint| lock(&endpoint.avoid_until).max(now);
        endpoints.iter().min_by_key(usable_at).expect("not empty")
    };
    match pick().attempt(command).await {
        Err(error) if is_unavailable(&error) => pick().attempt(command).await,
        result => result,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

/// One pipelined connection, opened on demand.
#[derive(Default)]
struct Link {
    connection: OnceCell<MultiplexedConnection>,
    replied_at: Mutex<Option<Instant>>,
}

struct Endpoint {
    client: Client,
    link: Mutex<Arc<Link>>,
    avoid_until: Mutex<Option<Instant>>,
}

impl Endpoint {
    fn new(url: &str) -> RedisResult<Self> {
        let info: redis::ConnectionInfo = url.parse()?;
        // With CLIENT SETINFO behind it, a refused AUTH would be reported as a closed connection.
        let settings = info.redis_settings().clone().set_skip_set_lib_name();
        Ok(Self {
            client: Client::open(info.set_redis_settings(settings))?,
            link: Mutex::default(),
            avoid_until: Mutex::default(),
        })
    }

    async fn attempt<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        let now = Instant::now();
        if let Some(until) = lock(&self.avoid_until).as_mut().filter(|at| **at <= now) {
            *until = now + AVOID_FOR; // Only this attempt probes the endpoint.
        }
        let is_reused = lock(&self.link).connection.initialized();
        let result = match self.send(command).await {
            // redis-rs reports only on use that the frontend has closed an idle connection.
            Err(error) if is_reused && error.is_connection_dropped() => self.send(command).await,
            result => result,
        };
        let mut avoid_until = lock(&self.avoid_until);
        if let Err(error) = &result {
            if is_unavailable(error) && avoid_until.replace(Instant::now() + AVOID_FOR).is_none() {
                eprintln!("gcache endpoint is unavailable: {error}");
            }
        } else {
            *avoid_until = None;
        }
        result
    }

    async fn send<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        let (client, link) = (&self.client, lock(&self.link).clone());
        let mut exchange = pin!(async {
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            let connect = || client.get_multiplexed_async_connection_with_config(&config);
            let mut handle = link.connection.get_or_try_init(connect).await?.clone();
            let result = command.query_async(&mut handle).await;
            *lock(&link.replied_at) = Some(Instant::now());
            result
        });
        // Measures silence, not the command's age: replies arrive in order, so it can wait behind many slow misses.
        let mut since = Instant::now();
        let result = loop {
            let result = timeout_at(since + TIMEOUT, &mut exchange).await;
            match (result, *lock(&link.replied_at)) {
                (Ok(result), _) => break result,
                (_, Some(replied_at)) if replied_at > since => since = replied_at,
                (Err(elapsed), _) => break Err(io::Error::from(elapsed).into()),
            }
        };
        let mut current = lock(&self.link);
        if result.as_ref().is_err_and(RedisError::is_io_error) && Arc::ptr_eq(&current, &link) {
            *current = Arc::default(); // A new connection can reach another frontend.
        }
        result
    }
}

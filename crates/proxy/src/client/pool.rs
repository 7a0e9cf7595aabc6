//! The proxy's RESP client. Each command has a connection to itself, so that a load delays no other read.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::commands::{Lookup, Mode, Reply, command};
use gcache_runtime::net::open_within;
use gcache_runtime::security::{ClientCredentials, ProofError, Stream};
use gcache_runtime::task::boxed;

/// The limit of one worker's connections.
const MAX_CONNECTIONS: usize = 256;

/// Lookups leave one in this many to the commands that show whether gcache is alive.
const RESERVED_SHARE: usize = 8;

/// The connections that a worker keeps open between commands.
const MAX_IDLE_CONNECTIONS: usize = 32;

/// Enough for most replies.
const READ_BYTES: usize = 16 << 10;

/// A slow lookup is probed this many times within the timeout.
const PROBES_PER_TIMEOUT: u32 = 4;

/// How much longer than `WAIT` the proxy waits, so that gcache's own advice arrives.
const WAIT_MARGIN: Duration = Duration::from_millis(20);

/// Where and how to read a group.
#[derive(Debug)]
pub struct CacheOptions {
    /// The host name or IP address of gcache's RESP listener.
    pub host: String,
    /// The TCP port of that listener.
    pub port: u16,
    /// Whether connections to gcache use TLS.
    pub is_tls: bool,
    /// Replaced when the token file is reloaded.
    pub credentials: RwLock<ClientCredentials>,
    /// The name of the statement group.
    pub group: String,
    /// How long a lookup may take, unless gcache confirms that it is loading the result.
    pub timeout: Duration,
}

/// The connections of one worker.
pub(crate) struct Cache {
    pub(crate) options: Arc<CacheOptions>,
    idle: Mutex<Vec<Stream>>,
    permits: Semaphore,
    lookups: Semaphore,
}

impl Cache {
    /// `connections` must be at least 2.
    pub(crate) fn new(options: Arc<CacheOptions>, connections: usize) -> Self {
        let connections = connections.min(MAX_CONNECTIONS);
        Self {
            options,
            idle: Mutex::default(),
            permits: Semaphore::new(connections),
            lookups: Semaphore::new(connections - connections.div_ceil(RESERVED_SHARE)),
        }
    }

    /// Sends a command, without a timeout. Dropping the future closes its connection.
    pub(crate) async fn call(&self, command: &[u8]) -> io::Result<Reply> {
        let _permit = self.permits.acquire().await.map_err(io::Error::other)?;
        let idle = self.idle.lock().pop();
        if let Some(mut stream) = idle {
            // gcache may have closed it, or may no longer accept its token.
            match exchange(&mut stream, command).await {
                Ok(reply) if !reply.is_unauthorized() => return Ok(self.keep(stream, reply)),
                _ => self.idle.lock().clear(),
            }
        }
        let mut stream = boxed(self.connect()).await?;
        let reply = exchange(&mut stream, command).await?;
        Ok(self.keep(stream, reply))
    }

    fn keep(&self, stream: Stream, reply: Reply) -> Reply {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(stream);
        }
        reply
    }

    async fn connect(&self) -> io::Result<Stream> {
        let (options, credentials) = (&self.options, self.options.credentials.read().clone());
        // A load balancer's address in a failed zone drops packets.
        let from = Ipv4Addr::UNSPECIFIED.into();
        let socket = open_within(&options.host, options.port, from, options.timeout).await?;
        let mut stream = credentials
            .connect(socket, &options.host, options.is_tls)
            .await
            .map_err(|error| {
                io::Error::other(format!(
                    "TLS has failed: {error}; a private certificate needs --ca, and a port without TLS redis://"
                ))
            })?;
        if let Some(proof) = credentials.proof_request(&stream)? {
            let result = proof.exchange_resp(&mut stream).await;
            result.map_err(|error| match error {
                // As the reply to `AUTH` with TLS.
                ProofError::UnknownToken => io::Error::other(format!("WRONGPASS {error}")),
                ProofError::Unproved(reply) if reply.starts_with("LOADING") => {
                    io::Error::other("gcache is not ready yet")
                }
                ProofError::Exchange(_) => {
                    io::Error::other(format!("{error}; if the port has TLS, use rediss://"))
                }
                error => io::Error::other(error),
            })?;
        }
        if let Some(token) = credentials.token() {
            let login = command(&["AUTH", &String::from_utf8_lossy(token)]);
            if let Some(error) = exchange(&mut stream, &login).await?.error {
                return Err(io::Error::other(error));
            }
        }
        Ok(stream)
    }

    /// Asks whether gcache has a statement, and whether it is loading its result.
    pub(crate) async fn probe(&self, lookup: &Lookup) -> io::Result<Reply> {
        timeout(
            self.options.timeout,
            self.call(&lookup.encode(&self.options.group, Mode::Probe)),
        )
        .await?
    }

    /// Reads a result. `Ok(None)` if the lookup's own wait is over, or if other loads have all connections.
    ///
    /// # Errors
    /// gcache is unreachable, or has neither replied nor confirmed a load within the timeout.
    pub(crate) async fn look_up(&self, lookup: &Lookup) -> io::Result<Option<Reply>> {
        let Ok(_permit) = timeout(self.options.timeout, self.lookups.acquire()).await else {
            return Ok(None);
        };
        let command = lookup.encode(&self.options.group, Mode::Read);
        tokio::select! {
            biased;
            reply = self.call(&command) => reply.map(Some),
            () = self.stalled(lookup) => Err(io::ErrorKind::TimedOut.into()),
            () = sleep(lookup.wait + WAIT_MARGIN) => Ok(None),
        }
    }

    /// Returns once gcache has not confirmed a load for the length of the timeout.
    async fn stalled(&self, lookup: &Lookup) {
        let limit = self.options.timeout;
        let mut deadline = Instant::now() + limit;
        loop {
            let probe = async {
                sleep(limit / PROBES_PER_TIMEOUT).await;
                boxed(self.probe(lookup)).await
            };
            match timeout_at(deadline, probe).await {
                Ok(Ok(reply)) if reply.is_loading() => deadline = Instant::now() + limit,
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }
}

async fn exchange(stream: &mut Stream, command: &[u8]) -> io::Result<Reply> {
    stream.write_all(command).await?;
    stream.flush().await?;
    let mut input = Vec::with_capacity(READ_BYTES);
    loop {
        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let invalid = |_| io::Error::other("the reply is not RESP; check the port in --cache");
        if let Some(reply) = Reply::decode(&input).map_err(invalid)? {
            return Ok(reply);
        }
    }
}

//! The accept loop: places for connections, and the life of one of them.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{HeaderValue, Request, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use metrics::Gauge;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::explained::Explained;
use super::patience::{Patience, Patient};
use super::{Limits, MIN_HEADER_BYTES, Reply, RequestTimer, text};
use crate::net::{Affinity, Cores, MobileStream, Passed, open_file_limit};
use crate::security::{Front, Stream};
use crate::shutdown::Shutdown;

/// How long accepting pauses after it failed, as it does when no file descriptor is left.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the kernel may hold for a client; it doubles it. A client's progress shows in steps of a third.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// Connections beyond `max_connections` that are open until one of those ends. Only health is answered there, so that a
/// load balancer does not take a full process for a dead one. Further ones wait in the kernel's backlog.
const PARKED_CONNECTIONS: usize = 1024;

/// File descriptors that clients leave to parked connections, other ports, connections to nodes and files, at most.
const OTHER_FILES: usize = 3_072;

/// Why the library refuses a request with this status.
#[must_use]
pub fn why_refused(status: StatusCode) -> &'static str {
    match status {
        StatusCode::URI_TOO_LONG => "the request path is too long",
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => {
            "the request headers are too large, or there are more than 100 of them"
        }
        StatusCode::HTTP_VERSION_NOT_SUPPORTED => "only HTTP/1.1 is supported",
        _ => "not a valid HTTP/1.1 request",
    }
}

/// Who asks.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// The address that the connection comes from.
    pub address: Option<SocketAddr>,
}

/// What requests mean.
pub trait Service: Clone + Send + Sync + 'static {
    /// Answers a request.
    fn answer(
        self,
        request: Request<Incoming>,
        client: Client,
    ) -> impl Future<Output = Reply> + Send + 'static;

    /// Answers a request of a connection that owns `timer`. Unlike [`answer`](Self::answer), it borrows the service. Not
    /// a stable API.
    #[doc(hidden)]
    fn respond<'a>(
        &'a self,
        request: Request<Incoming>,
        client: Client,
        _timer: &'a RequestTimer,
    ) -> impl Future<Output = Reply> + Send + 'a {
        self.clone().answer(request, client)
    }

    /// Whether a request is answered although all places are taken.
    fn is_urgent(_request: &Request<Incoming>) -> bool {
        false
    }

    /// The answer where no place has become free in time.
    fn full(&self) -> Reply {
        text(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many open connections\n",
        )
    }

    /// The answer to a request that could not be read: with 400, 414 or 431, or none at all where the client
    /// speaks HTTP/2, for which `status` is 505.
    fn refused(&self, status: StatusCode) -> Reply {
        text(status, format!("{}\n", why_refused(status)))
    }
}

impl<S, F> Service for S
where
    S: Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    fn answer(
        self,
        request: Request<Incoming>,
        _client: Client,
    ) -> impl Future<Output = Reply> + Send + 'static {
        self(request)
    }
}

/// A port that is served.
pub struct Port {
    /// Bound by the caller.
    pub listener: TcpListener,
    /// What serves its connections.
    pub cores: Cores,
    /// The bounds of clients.
    pub limits: Limits,
    /// What clients are shown if they are to speak TLS.
    pub front: Option<Front>,
    /// Shows how many connections are open, without those that wait for a place.
    pub connections: Gauge,
    /// Whether clients are asked to leave after their answer.
    pub is_draining: Arc<AtomicBool>,
}

/// What the connections of a port have in common.
struct Common<S> {
    limits: Limits,
    front: Option<Front>,
    is_draining: Arc<AtomicBool>,
    /// One for each worker.
    services: Vec<S>,
}

/// Serves `port` until shutdown begins, then lets each connection finish its request. Each core has a service of its own,
/// which `service` makes by the core's number: what all requests touch is best not shared between threads.
///
/// Resolves when accepting has stopped; the connections' tasks belong to `shutdown`.
pub async fn serve<S: Service>(port: Port, shutdown: Shutdown, service: impl Fn(usize) -> S) {
    let places = Places::of(&port);
    serve_within(port, places, shutdown, service).await;
}

/// As [`serve`], with `places` that another listener may share.
pub(crate) async fn serve_within<S: Service>(
    port: Port,
    places: Places,
    shutdown: Shutdown,
    service: impl Fn(usize) -> S,
) {
    let Port {
        listener,
        cores,
        limits,
        front,
        is_draining,
        ..
    } = port;
    let common = Arc::new(Common {
        limits,
        front,
        is_draining,
        services: (0..cores.count()).map(service).collect(),
    });
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &places) => accepted,
            () = shutdown.begun() => return,
        };
        match accepted {
            Ok((stream, place)) => {
                let affinity = Affinity::assign(&cores);
                match affinity.core().take(stream) {
                    Ok(passed) => {
                        let (common, stop) = (Arc::clone(&common), shutdown.clone());
                        let conversation = converse(passed, affinity.clone(), place, common, stop);
                        affinity.spawn(shutdown.track(conversation));
                    }
                    Err(error) => tracing::debug!(%error, "failed to dispatch a connection"),
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The places for connections.
pub(crate) struct Places {
    usual: Arc<Semaphore>,
    parked: Arc<Semaphore>,
    /// Limits the parked connections that wait for a usual place, so that others stay free for health checks.
    waiting: Arc<Semaphore>,
    taken: Gauge,
}

/// One of them.
struct Place {
    usual: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    slot: Mutex<OwnedSemaphorePermit>,
    /// Whether it is only for health.
    is_parked: AtomicBool,
    /// Shows how many of the usual places are taken.
    taken: Gauge,
}

/// Nobody closes the semaphores.
const OPEN: &str = "the places are there as long as the port";

impl Places {
    /// The places that the limits of `port` allow.
    pub(crate) fn of(port: &Port) -> Self {
        let taken = port.connections.clone();
        Self::new(port.limits.max_connections, open_file_limit(), taken)
    }

    /// The permits of `max_connections`, for another listener under the same limit.
    pub(crate) fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.usual)
    }

    /// Places for `max_connections`, or fewer if that many would exhaust `open_files` file descriptors.
    fn new(max_connections: usize, open_files: usize, taken: Gauge) -> Self {
        let usual = max_connections.min(open_files - OTHER_FILES.min(open_files / 2));
        if usual < max_connections {
            tracing::warn!(
                open_files,
                limit = usual,
                "lowering the HTTP connection limit to fit the open file limit; raise the hard limit (ulimit -Hn)"
            );
        }
        let parked = PARKED_CONNECTIONS.min(open_files.div_ceil(8));
        Self {
            usual: Arc::new(Semaphore::new(usual)),
            parked: Arc::new(Semaphore::new(parked)),
            waiting: Arc::new(Semaphore::new(parked - parked / 8)),
            taken,
        }
    }

    /// Waits until one more connection may come. It has a usual place if there is one when it comes.
    async fn free(&self) -> OwnedSemaphorePermit {
        let parked = Arc::clone(&self.parked).acquire_owned().await;
        parked.expect(OPEN)
    }

    /// The place of a connection that has come.
    fn place(&self, parked: OwnedSemaphorePermit) -> Place {
        let place = Place {
            usual: Arc::clone(&self.usual),
            waiting: Arc::clone(&self.waiting),
            slot: Mutex::new(parked),
            is_parked: AtomicBool::new(true),
            taken: self.taken.clone(),
        };
        if let Ok(usual) = Arc::clone(&self.usual).try_acquire_owned() {
            place.is_usual(usual);
        }
        place
    }
}

impl Place {
    /// Waits for one of the usual places, if it is none. Returns false if too many connections wait already. Cancel-safe.
    async fn upgrade(&self) -> bool {
        if self.is_parked.load(Ordering::Relaxed) {
            let Ok(_waiting) = self.waiting.try_acquire() else {
                return false;
            };
            let usual = Arc::clone(&self.usual).acquire_owned().await;
            self.is_usual(usual.expect(OPEN));
        }
        true
    }

    fn is_usual(&self, slot: OwnedSemaphorePermit) {
        *self.slot.lock() = slot;
        self.is_parked.store(false, Ordering::Relaxed);
        self.taken.increment(1.0);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.is_parked.load(Ordering::Relaxed) {
            self.taken.decrement(1.0);
        }
    }
}

async fn accept(listener: &TcpListener, places: &Places) -> std::io::Result<(TcpStream, Place)> {
    let free = places.free().await;
    let (stream, _) = listener.accept().await?;
    Ok((stream, places.place(free)))
}

/// Sets a connection up, and shakes hands if clients are to speak TLS.
pub(crate) async fn set_up(
    passed: Passed,
    affinity: &Affinity,
    front: Option<&Front>,
) -> std::io::Result<MobileStream> {
    let (stream, seat) = passed.arrive()?;
    // Without it a small answer may wait 40 ms for the client's delayed ACK.
    stream.set_nodelay(true)?;
    // Else the kernel would take megabytes at once and report progress only when a third is gone.
    SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES)?;
    let stream = match front {
        None => Stream::plain(stream),
        Some(front) => front.accept(stream).await?,
    };
    Ok(MobileStream::new(stream, affinity.clone(), seat))
}

/// How long a client may take in this place.
fn patience(limits: &Limits, place: &Place) -> Patience {
    Patience {
        head: limits.header_timeout,
        // Who is parked and says nothing is soon in the way.
        idle: match place.is_parked.load(Ordering::Relaxed) {
            true => limits.header_timeout,
            false => limits.idle_timeout,
        },
        write: limits.write_timeout,
    }
}

/// Answers a request of a parked connection, if it gets a usual place within `wait`.
async fn answer_parked<S: Service>(
    service: &S,
    place: &Place,
    wait: Duration,
    request: Request<Incoming>,
    client: Client,
) -> Reply {
    if timeout(wait, place.upgrade()).await == Ok(true) {
        service.clone().answer(request, client).await
    } else {
        service.full()
    }
}

async fn converse<S: Service>(
    passed: Passed,
    affinity: Affinity,
    place: Place,
    common: Arc<Common<S>>,
    shutdown: Shutdown,
) {
    let stream = match set_up(passed, &affinity, common.front.as_ref()).await {
        Ok(begun) => begun,
        Err(error) => return tracing::debug!(%error, "failed to set up the connection"),
    };
    let limits = &common.limits;
    let client = Client {
        address: stream.peer().address,
    };
    let (stream, turns) = Patient::new(stream, patience(limits, &place));
    // It has less time than others to stay idle, so that it ends with its answer.
    let was_parked = place.is_parked.load(Ordering::Relaxed);
    let timer = RequestTimer::default();
    let (common, place, turns, timer) = (&*common, &place, &turns, &timer);
    let affinity = &affinity;
    let handler = service_fn(move |request| {
        turns.next();
        let is_last = was_parked || common.is_draining.load(Ordering::Relaxed);
        let service = &common.services[affinity.worker()];
        let reply = if place.is_parked.load(Ordering::Relaxed) && !S::is_urgent(&request) {
            let wait = common.limits.header_timeout;
            Box::pin(answer_parked(service, place, wait, request, client)).left_future()
        } else {
            service.respond(request, client, timer).right_future()
        };
        reply.map(move |mut reply| {
            turns.next();
            if is_last {
                let close = HeaderValue::from_static("close");
                reply.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, Infallible>(reply)
        })
    });
    let stream = Explained::new(stream, |status| {
        common.services[affinity.worker()].refused(status)
    });
    // Up to 100 headers: for a bound of one's own hyper fills the lists anew with each request.
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_buf_size(limits.max_header_bytes.max(MIN_HEADER_BYTES))
        .serve_connection(TokioIo::new(stream), handler);
    let mut connection = std::pin::pin!(connection);
    // Polled when it is woken itself and not with every request: it takes a lock that all connections
    // share.
    let mut stop = FuturesUnordered::from_iter([shutdown.begun()]);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        _ = stop.next() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        // A client's broken connection is its own affair: nothing to log above debug.
        tracing::debug!(%error, "connection ended");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_exhaust_the_file_descriptors() {
        for (open_files, usual, parked) in [
            (1_024, 512, 128),
            (4_096, 2_048, 512),
            (65_535, 16_384, 1_024),
        ] {
            let places = Places::new(16_384, open_files, Gauge::noop());
            assert_eq!(places.usual.available_permits(), usual);
            assert_eq!(places.parked.available_permits(), parked);
            assert!(places.waiting.available_permits() < parked);
        }
    }
}

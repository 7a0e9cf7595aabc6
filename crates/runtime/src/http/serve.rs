//! The HTTP accept loop, connection limits and connection tasks.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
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

use super::parse_errors::ParseErrorStream;
use super::timeouts::{TimeoutStream, Timeouts};
use super::{KeepOpen, Limits, MIN_HEADER_BYTES, Reply, RequestTimer, text};
use crate::net::{Affinity, Cores, Handoff, MobileStream, open_file_limit};
use crate::security::{FrontendTls, Stream};
use crate::shutdown::Shutdown;
use gcache_types::token_proof;

/// Backoff after a failed accept, such as when file descriptors are exhausted.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Socket send buffer size. The kernel doubles it, and unblocks writes when a third of it is free.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// Maximum number of parked connections, which are accepted beyond `max_connections` and wait for a slot. They serve
/// only health checks, so that a load balancer does not consider a saturated process dead. Further connections wait in
/// the kernel's backlog.
const PARKED_CONNECTIONS: usize = 1024;

/// Maximum file descriptors reserved for parked connections, other ports, connections to nodes and files.
const RESERVED_FILES: usize = 3_072;

/// Describes the parse error for which hyper returns `status`.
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

/// The client of a request.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// The connection's remote address.
    pub address: Option<SocketAddr>,
}

/// An HTTP request handler.
pub trait Service: Clone + Send + Sync + 'static {
    /// Handles a request.
    fn answer(
        self,
        request: Request<Incoming>,
        client: Client,
    ) -> impl Future<Output = Reply> + Send + 'static;

    /// Handles a request on a connection that owns `timer`. Unlike [`answer`](Self::answer), it borrows the service.
    fn respond<'a>(
        &'a self,
        request: Request<Incoming>,
        client: Client,
        _timer: &'a RequestTimer,
    ) -> impl Future<Output = Reply> + Send + 'a {
        self.clone().answer(request, client)
    }

    /// Whether a request is served even at the connection limit.
    fn is_urgent(_request: &Request<Incoming>) -> bool {
        false
    }

    /// The response if no connection slot becomes free in time.
    fn full(&self) -> Reply {
        text(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many open connections\n",
        )
    }

    /// The response to a request that cannot be parsed, with status 400, 414 or 431. For an HTTP/2 client, `status` is
    /// 505 and the response is not sent.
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

/// An HTTP listener and its configuration.
pub struct Port {
    /// The listener, bound by the caller.
    pub listener: TcpListener,
    /// The workers that serve the connections.
    pub cores: Cores,
    /// Connection limits and timeouts.
    pub limits: Limits,
    /// The TLS acceptor, or `None` for plaintext.
    pub front: Option<FrontendTls>,
    /// The number of open connections, excluding parked ones.
    pub connections: Gauge,
    /// While set, responses carry `Connection: close`.
    pub is_draining: Arc<AtomicBool>,
}

/// Something that a connection holds until it closes.
pub type Permit = Box<dyn Send + Sync>;

/// Checks each request of a connection, other than urgent ones, until it returns a permit. The error is the response.
pub type Admit =
    Box<dyn Fn(&Request<Incoming>) -> Result<Option<Permit>, Box<Reply>> + Send + Sync>;

/// How a port distinguishes its clients.
pub struct Admission<S> {
    /// `None` admits every connection.
    pub admit: Option<Admit>,
    /// One service per worker for local connections of root and the user of this process, if that matters.
    pub own_user_services: Option<Vec<S>>,
}

/// State shared by the connections of a port.
struct ListenerState<S> {
    limits: Limits,
    front: Option<FrontendTls>,
    is_draining: Arc<AtomicBool>,
    /// One service per worker.
    services: Vec<S>,
    admission: Admission<S>,
}

impl<S: Service> ListenerState<S> {
    /// Returns the response if the request's connection is refused. `permit` belongs to that connection.
    #[inline]
    fn refusal(
        &self,
        request: &Request<Incoming>,
        permit: &OnceLock<Permit>,
    ) -> Option<Box<Reply>> {
        let admit = self.admission.admit.as_ref()?;
        if permit.get().is_some() || S::is_urgent(request) {
            return None;
        }
        let store = |granted: Option<Permit>| granted.map(|granted| permit.set(granted));
        admit(request).map(store).err()
    }
}

/// Serves `port` until shutdown begins, then lets each connection finish its request. `service` creates one service per
/// core from the core's number, which avoids contention between threads.
///
/// Resolves when accepting has stopped; the connections' tasks belong to `shutdown`.
pub async fn serve<S: Service>(port: Port, shutdown: Shutdown, service: impl Fn(usize) -> S) {
    let slots = ConnectionSlots::for_port(&port);
    let admission = Admission {
        admit: None,
        own_user_services: None,
    };
    serve_with_slots(port, slots, admission, shutdown, service).await;
}

/// As [`serve`], with `slots` that another listener may share, and an optional check of each connection.
pub async fn serve_with_slots<S: Service>(
    port: Port,
    slots: ConnectionSlots,
    admission: Admission<S>,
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
    let state = Arc::new(ListenerState {
        limits,
        front,
        is_draining,
        services: (0..cores.count()).map(service).collect(),
        admission,
    });
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &slots) => accepted,
            () = shutdown.begun() => return,
        };
        match accepted {
            Ok((stream, slot)) => {
                let affinity = Affinity::assign(&cores);
                match affinity.core().take(stream) {
                    Ok(handover) => {
                        let (state, stop) = (Arc::clone(&state), shutdown.clone());
                        let task = handle_connection(handover, affinity.clone(), slot, state, stop);
                        affinity.spawn(shutdown.track(task));
                    }
                    Err(error) => tracing::debug!(%error, "failed to dispatch a connection"),
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Enforces the limits on active and parked connections.
pub struct ConnectionSlots {
    active: Arc<Semaphore>,
    parked: Arc<Semaphore>,
    /// Limits the parked connections that wait for an active slot, so that others stay free for health checks.
    waiting: Arc<Semaphore>,
    open_connections: Gauge,
}

/// One connection's slot, active or parked.
struct ConnectionSlot {
    active: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    permit: Mutex<OwnedSemaphorePermit>,
    /// Whether the connection may serve only health checks.
    is_parked: AtomicBool,
    /// The number of active slots in use.
    open_connections: Gauge,
}

const NEVER_CLOSED: &str = "the semaphores are never closed";

impl ConnectionSlots {
    /// Creates the slots for the limits of `port`.
    pub fn for_port(port: &Port) -> Self {
        let open_connections = port.connections.clone();
        Self::new(
            port.limits.max_connections,
            open_file_limit(),
            open_connections,
        )
    }

    /// The permits of `max_connections`, for another listener under the same limit.
    pub fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.active)
    }

    /// Creates `max_connections` active slots, or fewer if that many would exhaust `open_files` file descriptors.
    fn new(max_connections: usize, open_files: usize, open_connections: Gauge) -> Self {
        let active = max_connections.min(open_files - RESERVED_FILES.min(open_files / 2));
        if active < max_connections {
            tracing::warn!(
                open_files,
                limit = active,
                "lowering the HTTP connection limit to fit the open file limit; raise the hard limit (ulimit -Hn)"
            );
        }
        let parked = PARKED_CONNECTIONS.min(open_files.div_ceil(8));
        Self {
            active: Arc::new(Semaphore::new(active)),
            parked: Arc::new(Semaphore::new(parked)),
            waiting: Arc::new(Semaphore::new(parked - parked / 8)),
            open_connections,
        }
    }

    /// Waits for a parked permit, which is needed to accept a connection.
    async fn free(&self) -> OwnedSemaphorePermit {
        let parked = Arc::clone(&self.parked).acquire_owned().await;
        parked.expect(NEVER_CLOSED)
    }

    /// Assigns a slot to an accepted connection: active if one is free, otherwise parked.
    fn slot(&self, parked: OwnedSemaphorePermit) -> ConnectionSlot {
        let slot = ConnectionSlot {
            active: Arc::clone(&self.active),
            waiting: Arc::clone(&self.waiting),
            permit: Mutex::new(parked),
            is_parked: AtomicBool::new(true),
            open_connections: self.open_connections.clone(),
        };
        if let Ok(active) = Arc::clone(&self.active).try_acquire_owned() {
            slot.activate(active);
        }
        slot
    }
}

impl ConnectionSlot {
    /// Waits for an active slot if parked. Returns false if too many connections are already waiting. Cancel-safe.
    async fn upgrade(&self) -> bool {
        if self.is_parked.load(Ordering::Relaxed) {
            let Ok(_waiting) = self.waiting.try_acquire() else {
                return false;
            };
            let active = Arc::clone(&self.active).acquire_owned().await;
            self.activate(active.expect(NEVER_CLOSED));
        }
        true
    }

    fn activate(&self, permit: OwnedSemaphorePermit) {
        *self.permit.lock() = permit;
        self.is_parked.store(false, Ordering::Relaxed);
        self.open_connections.increment(1.0);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if !self.is_parked.load(Ordering::Relaxed) {
            self.open_connections.decrement(1.0);
        }
    }
}

async fn accept(
    listener: &TcpListener,
    slots: &ConnectionSlots,
) -> std::io::Result<(TcpStream, ConnectionSlot)> {
    let permit = slots.free().await;
    let (stream, _) = listener.accept().await?;
    Ok((stream, slots.slot(permit)))
}

/// Sets the socket options, and performs the TLS handshake if TLS is configured.
pub async fn set_up(
    handover: Handoff,
    affinity: &Affinity,
    frontend_tls: Option<&FrontendTls>,
) -> std::io::Result<MobileStream> {
    let (stream, load_guard) = handover.arrive()?;
    // Otherwise a small response may wait 40 ms for the client's delayed ACK.
    stream.set_nodelay(true)?;
    // Otherwise the kernel would buffer megabytes, and report progress only after a third has drained.
    SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES)?;
    let stream = match frontend_tls {
        None => Stream::plain(stream),
        Some(frontend_tls) => frontend_tls.accept(stream).await?,
    };
    Ok(MobileStream::new(stream, affinity.clone(), load_guard))
}

/// Returns the timeouts of a connection.
fn timeouts(limits: &Limits, slot: &ConnectionSlot) -> Timeouts {
    Timeouts {
        head: limits.header_timeout,
        // An idle parked connection must release its slot quickly.
        idle: if slot.is_parked.load(Ordering::Relaxed) {
            limits.header_timeout
        } else {
            limits.idle_timeout
        },
        write: limits.write_timeout,
    }
}

/// Handles a request on a parked connection, if it gets an active slot within `wait`.
async fn respond_parked<S: Service>(
    service: &S,
    slot: &ConnectionSlot,
    wait: Duration,
    request: Request<Incoming>,
    client: Client,
) -> Reply {
    if timeout(wait, slot.upgrade()).await == Ok(true) {
        service.clone().answer(request, client).await
    } else {
        service.full()
    }
}

async fn handle_connection<S: Service>(
    handover: Handoff,
    affinity: Affinity,
    slot: ConnectionSlot,
    state: Arc<ListenerState<S>>,
    shutdown: Shutdown,
) {
    let mut stream = match set_up(handover, &affinity, state.front.as_ref()).await {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "failed to set up the connection"),
    };
    let limits = &state.limits;
    let client = Client {
        address: stream.peer().address,
    };
    let ends = stream.ends();
    let services = match &state.admission.own_user_services {
        Some(services) if stream.is_own_user().await => services,
        _ => &state.services,
    };
    let (stream, requests) = TimeoutStream::new(stream, timeouts(limits, &slot));
    // A connection that starts out parked keeps the short idle timeout, so close it after one response.
    let was_parked = slot.is_parked.load(Ordering::Relaxed);
    let (timer, permit) = (RequestTimer::default(), OnceLock::new());
    let (state, slot, requests, timer) = (&*state, &slot, &requests, &timer);
    let (affinity, permit) = (&affinity, &permit);
    let handler = service_fn(move |mut request: Request<Incoming>| {
        requests.next();
        if request.uri().path() == token_proof::HTTP_PATH
            && let Some(ends) = ends
        {
            request.extensions_mut().insert(ends);
        }
        let is_last = was_parked || state.is_draining.load(Ordering::Relaxed);
        let service = &services[affinity.worker()];
        let reply = if let Some(refusal) = state.refusal(&request, permit) {
            ready(*refusal).boxed().left_future()
        } else if slot.is_parked.load(Ordering::Relaxed) && !S::is_urgent(&request) {
            let wait = state.limits.header_timeout;
            respond_parked(service, slot, wait, request, client)
                .boxed()
                .left_future()
        } else {
            service.respond(request, client, timer).right_future()
        };
        reply.map(move |mut reply| {
            requests.next();
            if is_last && reply.extensions().get::<KeepOpen>().is_none() {
                let close = HeaderValue::from_static("close");
                reply.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, Infallible>(reply)
        })
    });
    let stream =
        ParseErrorStream::new(stream, |status| services[affinity.worker()].refused(status));
    // Keep the default of 100 headers. With a custom limit, hyper reinitializes its header arrays for every request.
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_buf_size(limits.max_header_bytes.max(MIN_HEADER_BYTES))
        .serve_connection(TokioIo::new(stream), handler);
    let mut connection = std::pin::pin!(connection);
    // Polling the shutdown signal takes a lock that all connections share. `FuturesUnordered` polls it only when it is
    // woken, not on every request.
    let mut stop = FuturesUnordered::from_iter([shutdown.begun()]);
    let result = tokio::select! {
        biased;
        result = connection.as_mut() => result,
        _ = stop.next() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        // Client connection errors are routine, so log them at debug level.
        tracing::debug!(%error, "connection ended");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_exhaust_the_file_descriptors() {
        for (open_files, active, parked) in [
            (1_024, 512, 128),
            (4_096, 2_048, 512),
            (65_535, 16_384, 1_024),
        ] {
            let slots = ConnectionSlots::new(16_384, open_files, Gauge::noop());
            assert_eq!(slots.active.available_permits(), active);
            assert_eq!(slots.parked.available_permits(), parked);
            assert!(slots.waiting.available_permits() < parked);
        }
    }
}

//! The HTTP server: one task per listener and one per connection, all on one tokio runtime.
//!
//! Engine calls block on the kernel and the store, so every handler is polled inside [`block_in_place`], which first
//! hands the worker's other tasks to another thread. This has two advantages over `spawn_blocking`:
//!
//! - One thread reads the request, calls the engine and writes the response, so an attach does not wait for two extra
//!   thread wakeups.
//! - A connection outlives its engine call. The call therefore counts toward the [`Limits`] and delays shutdown even if
//!   the client has disconnected.

mod body_timeout;
mod limits;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::response::Response;
use body_timeout::TimeoutBody;
use engine::Caller;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
pub use limits::Limits;
use limits::UserConnections;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinHandle, block_in_place, yield_now};
use tokio::time::{sleep, timeout};

/// Delay before retrying a failed `accept`, which usually means that the process is out of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Time that a client has to read its last response during shutdown. Engine calls are never interrupted.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Workers only do socket I/O and HTTP parsing, so their number does not need to grow with the number of CPUs.
const WORKER_THREADS: usize = 2;

/// Allows one blocked handler per connection, because `block_in_place` stalls a worker if the pool is exhausted.
/// Threads are started on demand.
const MAX_BLOCKING_THREADS: usize = Limits::API.max_connections
    + Limits::PUBLIC.max_connections
    + Limits::ROOTLESS.max_connections
    + Limits::METRICS.max_connections;

/// An unprivileged caller whose user ID is unknown.
const ANONYMOUS: Caller = Caller { uid: u32::MAX };

/// An HTTP server for a set of listeners. Its handlers may block.
#[derive(Debug)]
pub struct Server {
    listener_tasks: Vec<JoinHandle<()>>,
    stopping: watch::Receiver<bool>,
}

impl Server {
    /// Builds the multi-threaded runtime that the server requires.
    ///
    /// # Errors
    /// Fails if the runtime's I/O driver cannot be created.
    pub fn runtime() -> io::Result<Runtime> {
        Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .thread_name("api")
            .enable_all()
            .build()
    }

    /// Serves each listener with its router until `stopping` becomes true or its sender is dropped. Must be called
    /// within the runtime from [`Self::runtime`].
    ///
    /// # Errors
    /// Fails if a listener cannot be switched to non-blocking mode or registered with the runtime.
    pub fn start(
        listeners: Vec<(std::os::unix::net::UnixListener, Router, Limits)>,
        stopping: watch::Receiver<bool>,
    ) -> io::Result<Self> {
        let mut server = Self { listener_tasks: Vec::new(), stopping };
        for (listener, router, limits) in listeners {
            listener.set_nonblocking(true)?;
            let listener = UnixListener::from_std(listener)?;
            server.spawn(listener, router, limits);
        }
        Ok(server)
    }

    /// Adds a TCP listener. All of its clients count as one unprivileged user.
    pub(crate) fn add_tcp(
        &mut self,
        listener: std::net::TcpListener,
        router: Router,
        limits: Limits,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        self.spawn(listener, router, limits);
        Ok(())
    }

    /// Also serves `router` on a TCP port that is in use, as soon as it is free.
    pub(crate) fn add_tcp_once_free(&mut self, address: SocketAddr, router: Router, limits: Limits) {
        let stopping = self.stopping.clone();
        self.listener_tasks.push(tokio::spawn(async move {
            tokio::select! {
                listener = bind_once_free(address) => serve_listener(listener, router, limits, stopping).await,
                () = shutdown_requested(stopping.clone()) => {}
            }
        }));
    }

    fn spawn(&mut self, listener: impl Listener, router: Router, limits: Limits) {
        self.listener_tasks.push(tokio::spawn(serve_listener(listener, router, limits, self.stopping.clone())));
    }

    /// Waits until shutdown has been requested and all requests in progress have finished.
    ///
    /// New connections fail during shutdown, unless systemd also holds the socket. In that case they stay in the
    /// backlog for the next daemon.
    pub async fn join(self) {
        for task in self.listener_tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "listener task failed");
            }
        }
    }
}

async fn bind_once_free(address: SocketAddr) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(_) => sleep(Duration::from_secs(1)).await,
        }
    }
}

/// Completes when `stopping` becomes true or its sender is dropped.
pub(crate) async fn shutdown_requested(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stop| *stop).await;
}

/// A Unix or TCP listening socket.
trait Listener: Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin;

    /// Accepts a connection and identifies its user. Cancel safe.
    fn accept_client(&self) -> impl Future<Output = io::Result<(Self::Stream, Caller)>> + Send;

    /// Waits until tokio has noticed any input that is already queued on a new connection. Otherwise, a concurrent
    /// shutdown would consider the connection idle and drop its request.
    fn sync_readiness(_stream: &Self::Stream) -> impl Future<Output = ()> + Send {
        async {}
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept_client(&self) -> io::Result<(UnixStream, Caller)> {
        let (stream, _) = self.accept().await?;
        // SO_PEERCRED reports the peer's credentials at the time of connect(2); see unix(7).
        let caller = stream.peer_cred().map_or(ANONYMOUS, |peer| Caller { uid: peer.uid() });
        // If the daemon does not run as root, its own user has root's permissions on the API.
        Ok((stream, if caller.uid == rustix::process::geteuid().as_raw() { Caller::ROOT } else { caller }))
    }

    async fn sync_readiness(stream: &UnixStream) {
        if rustix::io::ioctl_fionread(stream).is_ok_and(|queued| queued > 0) {
            // The first read reports any error.
            let _ = stream.readable().await;
        }
    }
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept_client(&self) -> io::Result<(TcpStream, Caller)> {
        let (stream, _) = self.accept().await?;
        Ok((stream, ANONYMOUS))
    }
}

/// Accepts connections until shutdown, then closes the listener and waits for the open connections to finish.
async fn serve_listener<L: Listener>(listener: L, router: Router, limits: Limits, stopping: watch::Receiver<bool>) {
    let permits = Arc::new(Semaphore::new(limits.max_connections));
    let mut users = UserConnections::default();

    let accept_loop = async {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let (stream, caller) = match listener.accept_client().await {
                Ok(client) => client,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let Some(user_permit) = users.try_acquire(caller, &limits) else {
                // A flood of rejected connections must not monopolize the worker.
                yield_now().await;
                continue;
            };

            let connection = serve_connection::<L>(stream, caller, router.clone(), limits, stopping.clone());
            tokio::spawn(async move {
                // The user's permit is dropped first, so that it is available to the next accepted connection.
                let _permits = (user_permit, permit);
                match limits.connection_timeout {
                    Some(limit) => timeout(limit, connection).await.unwrap_or_default(),
                    None => connection.await,
                }
            });
        }
    };

    tokio::select! {
        biased;
        () = shutdown_requested(stopping.clone()) => {}
        () = accept_loop => {}
    }

    drop(listener);
    let _all_closed = permits.acquire_many(u32::try_from(limits.max_connections).unwrap_or(u32::MAX)).await;
}

/// Serves requests until the connection closes. On shutdown, finishes the current request and closes the connection.
async fn serve_connection<L: Listener>(
    stream: L::Stream,
    caller: Caller,
    router: Router,
    limits: Limits,
    stopping: watch::Receiver<bool>,
) {
    L::sync_readiness(&stream).await;

    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller);
        handle_request(router.clone(), request.map(|body| TimeoutBody::new(body, limits.request_timeout)))
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(limits.request_timeout);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));

    let result = tokio::select! {
        // Poll the connection first, so that a request that arrived before shutdown is still handled.
        biased;
        result = connection.as_mut() => result,
        () = shutdown_requested(stopping) => {
            connection.as_mut().graceful_shutdown();
            timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "connection closed unexpectedly");
    }
}

/// Runs a request's handler, allowing it to block, and logs its duration at debug level.
async fn handle_request(router: Router, request: Request<TimeoutBody>) -> Result<Response, Infallible> {
    let method = request.method().clone();
    let uri = request.uri().clone();
    let start = Instant::now();

    let mut handler = pin!(TowerToHyperService::new(router).call(request));
    let response = poll_fn(|context| block_in_place(|| handler.as_mut().poll(context))).await?;

    let status = response.status().as_u16();
    let micros = start.elapsed().as_micros();
    tracing::debug!(%method, %uri, status, micros, "request");
    Ok(response)
}

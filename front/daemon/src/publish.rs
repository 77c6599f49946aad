//! Metrics over TCP. Anybody who reaches the port may ask, and keep connections open: they have a thread of their own,
//! which they slow and nobody else, and a few of the daemon's descriptors, which the API needs.

use crate::app::{self, App};
use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// How many connections there are at once; more wait in the listener's queue.
const CONNECTIONS: usize = 64;

/// How long a request's head may take to arrive, and so how long a connection may be idle.
const REQUEST: Duration = Duration::from_secs(5);

/// How long a connection may last: an answer may never be read.
const CONNECTION: Duration = Duration::from_secs(20);

/// The pause after an accept that failed: there may be descriptors enough again soon.
const PAUSE: Duration = Duration::from_millis(100);

/// Starts the thread. It ends when the daemon stops.
pub(crate) fn start(listener: TcpListener, app: App) -> io::Result<JoinHandle<()>> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut stopping = app.stopping.clone();
    let work = move || {
        runtime.block_on(async {
            let listener = match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => listener,
                Err(error) => return tracing::error!(%error, "failed to start the metrics server"),
            };
            tokio::select! {
                () = serve(listener, app::metrics_only(app)) => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
        });
    };
    std::thread::Builder::new().name("metrics-http".into()).spawn(work)
}

async fn serve(listener: tokio::net::TcpListener, routes: Router) {
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    // It is never closed.
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a metrics connection");
                sleep(PAUSE).await;
                continue;
            }
        };
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(REQUEST);
        let connection = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes.clone()));
        tokio::spawn(async move {
            // Late or broken off: it is the client's loss.
            let _ = timeout(CONNECTION, connection).await;
            drop(place);
        });
    }
}

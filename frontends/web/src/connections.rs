//! Accepts connections, and limits what slow or numerous clients can occupy.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Maximum number of open connections. Further connections are closed immediately.
const MAX_CONNECTIONS: usize = 256;

/// Maximum number of connections from one address. A browser opens up to six.
const MAX_PER_CLIENT: usize = 32;

/// Time for the TLS handshake, and again for the headers of each request. This also limits idle time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Age at which a connection stops accepting requests.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Time that the last request of a connection has to finish, even if the client does not read the response.
const DRAIN_TIMEOUT: Duration = crate::relay::EXPLAIN_TIMEOUT.saturating_add(REQUEST_TIMEOUT);

/// Maximum size of a request's headers, in bytes. Browsers also send the cookies of other servers on the same host.
const MAX_HEADER_BYTES: usize = 32 << 10;

/// Delay before retrying a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Counts a connection from a client address until it is dropped.
type Permit = Arc<IpAddr>;

/// The permits that have been issued.
#[derive(Debug, Default)]
struct Clients(Vec<Weak<IpAddr>>);

impl Clients {
    fn admit(&mut self, client: IpAddr) -> Option<Permit> {
        self.0.retain(|permit| permit.strong_count() > 0);
        let from_client = self.0.iter().filter_map(Weak::upgrade).filter(|other| **other == client).count();
        if self.0.len() >= MAX_CONNECTIONS || from_client >= MAX_PER_CLIENT {
            return None;
        }

        let permit = Arc::new(client);
        self.0.push(Arc::downgrade(&permit));
        Some(permit)
    }
}

/// Serves `router` on each connection. Never returns.
pub(crate) async fn serve(listener: TcpListener, tls: Option<TlsAcceptor>, router: Router) {
    let mut clients = Clients::default();
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                if let Some(permit) = clients.admit(client.ip()) {
                    tokio::spawn(serve_client(stream, tls.clone(), router.clone(), permit));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves one connection. Errors are not logged, because any client could fill the log with them.
async fn serve_client(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router, _permit: Permit) {
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return serve_http(stream, router).await };
    if let Ok(Ok(stream)) = timeout(REQUEST_TIMEOUT, tls.accept(stream)).await {
        serve_http(stream, router).await;
    }
}

async fn serve_http(stream: impl AsyncRead + AsyncWrite + Unpin, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)));

    if timeout(MAX_AGE, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(DRAIN_TIMEOUT, connection).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_per_client_and_in_total() {
        let mut clients = Clients::default();
        let mut connect = |n: u8| std::iter::from_fn(|| clients.admit([192, 0, 2, n].into())).collect::<Vec<_>>();
        let first = connect(0);
        assert_eq!(first.len(), MAX_PER_CLIENT);
        let others: Vec<_> = (1..=u8::MAX).flat_map(&mut connect).collect();
        assert_eq!(first.len() + others.len(), MAX_CONNECTIONS);
        drop(first);
        assert_eq!(connect(200).len(), MAX_PER_CLIENT);
    }
}

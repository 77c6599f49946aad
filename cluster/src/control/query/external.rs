//! The cluster port of a host that uses an external store. It serves only queries.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustls::pki_types::CertificateDer;

use crate::control::Request;
use crate::control::query::{Peer, Queries, Trust};
use crate::control::server::{Handler, Server};
use crate::error::{Error, Result};
use crate::trust::self_signed::SelfSigned;
use crate::trust::{Serial, self_signed};

/// Interval for checking whether this host's address has changed, or the port has become free.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

impl Trust for SelfSigned {
    fn client(&self) -> Result<rustls::ClientConfig> {
        self.client_config()
    }

    fn identify(&self, certificate: &CertificateDer<'_>) -> Option<Peer> {
        Some(Peer { credential: self_signed::credential(certificate), id: None })
    }
}

struct Requests {
    identity: Arc<SelfSigned>,
    queries: Arc<Queries>,
}

impl Handler for Requests {
    fn tls(&self) -> Result<rustls::ServerConfig> {
        self.identity.server_config()
    }

    fn queries(&self) -> Option<&Queries> {
        Some(&self.queries)
    }

    fn handle(&self, _: Option<Serial>, _: IpAddr, _: Request) -> Result<serde_json::Value> {
        Err(Error::state("the host uses an external store"))
    }
}

/// The server on this host's current address.
struct Listener {
    requests: Arc<Requests>,
    last_tried: Option<IpAddr>,
    server: Option<Server>,
}

impl Listener {
    /// Starts a server on `address`, unless one is running there.
    fn listen(&mut self, address: Option<IpAddr>) {
        let is_new = self.last_tried != address;
        self.last_tried = address;
        let Some(address) = address else { return };
        if !is_new && self.server.is_some() {
            return;
        }

        let started = Server::start(address, self.requests.clone());
        if is_new && let Err(error) = &started {
            tracing::warn!(%error, "other hosts cannot query this host; will retry");
        }
        self.server = started.ok();
    }
}

/// Keeps the port open on this host's current address, until it is dropped.
pub(crate) struct Port(Option<(Sender<()>, JoinHandle<()>)>);

impl Port {
    /// Opens the port. If it is in use, logs a warning and keeps trying, because only queries depend on it.
    pub(crate) fn open(
        identity: Arc<SelfSigned>,
        queries: Arc<Queries>,
        address: impl Fn() -> Option<IpAddr> + Send + 'static,
    ) -> Result<Self> {
        let requests = Arc::new(Requests { identity, queries });
        let mut listener = Listener { requests, last_tried: None, server: None };
        listener.listen(address());

        // The thread owns the server, which therefore stops when the thread ends.
        let (stop, stopped) = channel();
        let thread = thread::Builder::new().name("cluster-tasks".into()).spawn(move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                listener.listen(address());
            }
        });
        let thread = thread.map_err(Error::internal("start a thread"))?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

//! Queries between hosts, which share the cluster port and are selected with ALPN (RFC 7301).
//!
//! Each host publishes a *credential* in its host record: the serial number of its certificate in a managed cluster,
//! and the hash of its self-signed certificate with an external store. Before every request, both sides check that the
//! other's certificate matches a current record. Removing a host deletes its record, and therefore ends its access.
//! The records come from the engine's memory, so queries cost the store nothing and work during an outage.
//!
//! See `design/liveness.md`.

mod client;
mod dial;
pub(crate) mod external;
mod failure;
pub(super) mod frame;
mod pool;
mod server;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use model::{Host, HostId};
use parking_lot::Mutex;
use pool::Pool;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, CommonState};
use server::Sessions;

use crate::control::client::Remote;
use crate::error::Result;
use crate::trust::Serial;

/// The ALPN protocol ID.
pub(super) const PROTOCOL: &[u8] = b"trunkline-query/1";

/// Receives or sends one chunk of a streamed response. An error ends the stream.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Handles the queries of other hosts.
pub trait Service: Send + Sync + 'static {
    /// Handles the query `name` from the host with the ID `caller`. `body` and the result are JSON.
    fn handle(&self, caller: &str, name: &str, body: &[u8], sink: Sink<'_>) -> Result<Vec<u8>>;
}

/// Returns the record of the first host that matches a condition.
pub(crate) type FindHost = Box<dyn Fn(&dyn Fn(&Host) -> bool) -> Option<Host> + Send + Sync>;

/// The identity that the other side of a connection proved in the handshake.
pub(crate) struct Peer {
    pub(crate) credential: String,
    /// The host that a CA issued the certificate to, or `None` if it is self-signed.
    pub(crate) id: Option<HostId>,
}

impl Peer {
    fn is(&self, host: &Host) -> bool {
        host.credential.as_ref() == Some(&self.credential) && self.id.as_ref().is_none_or(|id| *id == host.id)
    }
}

/// A way to reach a host.
pub(crate) enum Route {
    Direct,
    /// Through a member, to the client with this certificate.
    Relay(Remote, Serial),
}

/// The certificates of a managed cluster or of an external store.
pub(crate) trait Trust: Send + Sync + 'static {
    /// Returns the TLS configuration for a new connection to another host.
    fn client(&self) -> Result<ClientConfig>;

    /// Returns the identity in a certificate that has passed the handshake.
    fn identify(&self, certificate: &CertificateDer<'_>) -> Option<Peer>;

    /// Returns the identity of the other side of `connection`.
    fn peer_of(&self, connection: &CommonState) -> Option<Peer> {
        self.identify(connection.peer_certificates()?.first()?)
    }

    /// Returns the ways to reach `host`, with the most promising first.
    fn routes(&self, _host: &Host) -> Result<Vec<Route>> {
        Ok(vec![Route::Direct])
    }

    /// Fails if this host knows that it or `peer` was removed, whatever the host records contain.
    fn check_revocation(&self, _peer: &Peer) -> Result<()> {
        Ok(())
    }
}

/// Sends queries to other hosts, and serves theirs.
pub struct Queries {
    trust: Arc<dyn Trust>,
    find_host: FindHost,
    service: Box<dyn Service>,
    pool: Arc<Pool>,
    sessions: Mutex<Sessions>,
}

impl Queries {
    pub(crate) fn new(trust: Arc<dyn Trust>, find_host: FindHost, service: Box<dyn Service>) -> Arc<Self> {
        Arc::new(Self { trust, find_host, service, pool: Arc::default(), sessions: Mutex::default() })
    }

    /// Closes the connections from other hosts and the idle connections to them.
    pub(crate) fn close(&self) {
        self.sessions.lock().close();
        self.pool.clear();
    }
}

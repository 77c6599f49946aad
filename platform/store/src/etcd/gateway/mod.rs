//! Serves the store to clients that have no access to etcd.
//!
//! The gateway implements the few gRPC calls that this crate's etcd backend makes. Its clients therefore use that
//! backend, with its failover, fences and detection of restores. No request reaches etcd as it was sent: the gateway
//! decodes the fields that it knows, checks them, and builds a new one.
//!
//! Watch positions, leases and fences are all valid at every gateway, so a client can switch at any time.

mod account;
mod history;
mod leases;
mod reads;
mod server;
mod session;
mod writes;

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use account::Account;
use history::RecentWrites;
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection};
use session::Session;

use crate::prefix::Prefix;
use crate::remote::net::Tls;
use crate::{Commit, Endpoint, Error, Options, Txn};

/// The ALPN protocol ID that a gateway's clients negotiate.
pub const PROTOCOL: &[u8] = b"h2";

/// An authenticated client.
pub struct Client {
    /// Its [`Options::client_name`], which must not be a prefix of the name of another client.
    pub name: String,
    /// A random number that identifies the client at every gateway, and that it did not choose.
    pub tag: u64,
    /// The key of the record that grants its access.
    pub enrollment: String,
    /// The rules for its requests.
    pub rules: Arc<dyn Rules>,
}

/// Decides what one client may do.
pub trait Rules: Send + Sync {
    /// Returns the servers to use, best first, or the reason that there is none.
    fn servers(&self) -> Result<Vec<Endpoint>, String>;

    /// Returns whether the client may stay connected. This is called for every message.
    fn is_served(&self) -> bool;

    /// Returns whether the client has access, given the current value of [`Client::enrollment`].
    fn is_enrolled(&self, record: Option<&[u8]>) -> bool;

    /// Returns whether the client may read `key`. Reads and watches omit the other keys.
    fn is_visible(&self, key: &str) -> bool;

    /// Reviews and commits a valid transaction, whose first condition is on the client's fence. This may block.
    ///
    /// All reviews for this client share the lock `listing`. Hold it while a list of records is in memory.
    fn commit(&self, txn: Txn, listing: &Mutex<()>) -> Result<Commit, Error>;
}

/// The state that the connections of all clients share.
pub struct Gateway {
    tls: Tls,
    prefix: Prefix,
    accounts: Mutex<BTreeMap<u64, Arc<Account>>>,
    recent: Arc<Mutex<RecentWrites>>,
}

impl Gateway {
    /// Creates a gateway that reaches etcd with the TLS files and key prefix in `options`.
    ///
    /// # Errors
    /// Fails if a TLS file is unusable, or the prefix is invalid.
    pub fn new(options: &Options) -> Result<Self, Error> {
        let requires_tls = false;
        let tls = Tls::new(requires_tls, options, PROTOCOL)?;
        Ok(Self { tls, prefix: Prefix::new(&options.prefix)?, accounts: Mutex::default(), recent: Arc::default() })
    }

    /// Serves a connection on the calling thread until it ends. If it uses TLS, the handshake must be complete.
    ///
    /// # Errors
    /// Fails if the socket cannot be set up for serving.
    pub fn serve(
        &self,
        client: Client,
        socket: TcpStream,
        tls: Option<(Arc<ServerConfig>, ServerConnection)>,
    ) -> io::Result<()> {
        let account = Arc::clone(self.accounts.lock().entry(client.tag).or_default());
        let handle = account.add_connection(socket.try_clone()?);
        let recent = Arc::clone(&self.recent);
        let own = Arc::downgrade(&handle);
        let session = Arc::new(Session::new(client, account, own, recent, self.tls.clone(), self.prefix.clone()));

        let runtime = tokio::runtime::Builder::new_current_thread().thread_name("store-review").enable_all().build()?;
        let outcome = runtime.block_on(server::serve(session, socket, tls));

        // Dropping the runtime waits for the reviews in progress, which must not delay the client's failover.
        let _ = handle.shutdown(Shutdown::Both);
        outcome
    }
}

//! The web server for the map of the cluster (`trunkline web`).
//!
//! The server holds no privilege and no data. It serves the page's files, and relays three API routes to the daemon's
//! public socket together with the browser's viewer token. The daemon verifies the token and caches the responses.
//!
//! - `connections` accepts connections and limits their number and lifetime.
//! - `guard` checks each request's `Host` and `Origin`, and adds the security headers.
//! - `page` serves the files, and `relay` serves `/api`.
//!
//! The token travels in a header, because browsers send cookies to every port of a host, and with requests that other
//! sites trigger. The page's URL carries it in the fragment, which browsers never send.
//!
//! The page polls, so an unwatched daemon does no work and has no subscription to leak. It is installed as files,
//! because compiling it into the binary would need either Node.js for `cargo build` or a committed bundle.

#![forbid(unsafe_code)]

mod config;
mod connections;
mod error;
mod guard;
mod page;
mod relay;
mod tls;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

pub use config::Flags;
pub use error::Error;
use guard::Guard;
use kernel::watchdog::Watchdog;
use page::Page;
use tls::Identity;
use tokio::signal::unix::{SignalKind, signal};

/// A server that has opened its port and read its files, and therefore needs no further privileges.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    identity: Option<Identity>,
    guard: Guard,
    page: Page,
}

impl Server {
    /// Reads the page and the certificate, and listens. Starts no threads, so the caller can then drop its privileges.
    ///
    /// # Errors
    /// Fails if the page is not installed, the certificate is unusable, or the address cannot be bound.
    pub fn bind(flags: &Flags) -> Result<Self, Error> {
        let page = Page::find(flags.assets.as_deref())?;

        let failed = |source| Error::Listen { address: flags.listen, source };
        let listener = TcpListener::bind(flags.listen).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;

        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let local_name = format!("{}.local", host_name.split('.').next().unwrap_or_default());
        let names: Vec<String> = flags.allow_host.iter().cloned().chain([host_name, local_name]).collect();
        let identity = Identity::for_flags(flags, &names)?;
        let guard = Guard { is_loopback: flags.is_loopback(), is_tls: identity.is_some(), names };
        Ok(Self { listener, address, identity, guard, page })
    }

    /// Returns the page's URL. For a wildcard address, it has the first `--allow-host` name or else the host's name.
    pub fn url(&self) -> String {
        let scheme = if self.identity.is_some() { "https" } else { "http" };
        if self.address.ip().is_unspecified()
            && let Some(name) = self.guard.names.first()
        {
            return format!("{scheme}://{name}:{}/", self.address.port());
        }
        format!("{scheme}://{}/", self.address)
    }

    /// Says how to open the page on another machine, unless [`Self::url`] is all that takes.
    pub fn remote_advice(&self) -> Option<String> {
        let port = self.address.port();
        if self.guard.is_loopback {
            return Some(format!("To open it on a phone or another machine, add `--listen 0.0.0.0:{port}`."));
        }
        let name = self.guard.names.last().filter(|_| self.address.ip().is_unspecified())?;
        Some(format!("On another machine, you can also use this host's IP address or, if it runs Avahi, {name}."))
    }

    /// Returns the SHA-256 fingerprint of the certificate, or `None` if the server does not use TLS.
    pub fn fingerprint(&self) -> Option<&str> {
        self.identity.as_ref().map(|identity| identity.fingerprint.as_str())
    }

    /// Serves requests until SIGTERM or SIGINT. `public_socket` is the path of the daemon's public socket.
    ///
    /// # Errors
    /// Fails if the async runtime or the signal handlers cannot be set up.
    pub fn run(self, public_socket: &Path) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|source| Error::Start { operation: "start the async runtime", source })?;
        let router = relay::routes(public_socket)
            .merge(self.page.routes())
            .layer(axum::middleware::from_fn_with_state(Arc::new(self.guard), guard::check));

        runtime.block_on(async {
            let signal_error = |source| Error::Start { operation: "install signal handlers", source };
            let mut term = signal(SignalKind::terminate()).map_err(signal_error)?;
            let mut int = signal(SignalKind::interrupt()).map_err(signal_error)?;

            self.listener
                .set_nonblocking(true)
                .map_err(|source| Error::Start { operation: "configure the socket", source })?;
            let listener = tokio::net::TcpListener::from_std(self.listener)
                .map_err(|source| Error::Start { operation: "register the socket", source })?;

            let watchdog =
                Watchdog::start().map_err(|source| Error::Start { operation: "start the watchdog", source })?;
            tokio::select! {
                () = feed(watchdog) => {}
                () = connections::serve(listener, self.identity.map(|identity| identity.config.into()), router) => {}
                _ = term.recv() => {}
                _ = int.recv() => {}
            }
            Ok(())
        })
    }
}

/// Feeds `watchdog` for as long as the runtime runs. Never returns.
async fn feed(watchdog: Watchdog) {
    loop {
        watchdog.feed();
        tokio::time::sleep(watchdog.interval()).await;
    }
}

//! The DNS server for containers (`trunkline dns`).
//!
//! The server is a separate, unprivileged process. The daemon sends it endpoint records and sockets bound inside each
//! network's namespace, and the server continues to use both while the daemon is down. Queries for other names are
//! forwarded to upstream servers. On networks with `mdns`, it also publishes and resolves `.local` names.

#![forbid(unsafe_code)]

mod backlog;
mod cache;
mod config;
mod daemon;
mod docker;
mod error;
mod exchange;
mod failover;
mod fd_store;
mod health;
mod host;
mod listeners;
mod mdns;
mod monitor;
mod podman;
mod quota;
mod relay;
mod sandbox;
mod service;
mod stats;
mod waiting;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use cache::RecordCache;
pub use config::Flags;
pub use error::Error;
use fd_store::Descriptors;
use kernel::watchdog::Watchdog;
use model::dns::DnsListener;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use service::Service;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

/// Serves DNS queries until SIGTERM or SIGINT. `restored` holds the named sockets from systemd's file descriptor store.
///
/// # Errors
/// Fails if the state directory is unusable, or if threads, sockets or signal handlers cannot be set up.
pub fn run(flags: &Flags, restored: Vec<(String, OwnedFd)>) -> Result<(), Error> {
    let failed = |operation| move |source| Error::Start { operation, source };
    let cache = Arc::new(RecordCache::open(&flags.state_dir)?);
    // A query takes only microseconds, so one thread can serve tens of thousands per second.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed("start the async runtime"))?;

    let service = Arc::new(Service::new(flags, cache.read()?, cache.read_owners(), raise_fd_limit()));
    for (listener, sockets) in fd_store::listeners(restored) {
        restore_listener(&service, runtime.handle(), &listener, sockets)
            .map_err(failed("listen on the sockets restored by systemd"))?;
    }
    daemon::subscribe(&flags.records_socket, Arc::clone(&service), runtime.handle().clone())
        .map_err(failed("subscribe to updates from the daemon"))?;

    runtime.block_on(async {
        let stop = |kind| signal(kind).map_err(failed("install signal handlers"));
        let mut term = stop(SignalKind::terminate())?;
        let mut int = stop(SignalKind::interrupt())?;

        tokio::spawn(feed(Watchdog::start().map_err(failed("start the watchdog"))?));

        // The readiness notification only matters under systemd.
        let _ = sd_notify::notify(&[NotifyState::Ready]);
        tracing::info!(version = env!("CARGO_PKG_VERSION"), domain = %service.domain, "ready");
        tokio::select! {
            () = Arc::clone(&cache).save_on_change(Arc::clone(&service)) => {}
            () = service.watch_upstreams() => {}
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        Ok(())
    })?;

    cache.write(&service)
}

/// Feeds `watchdog` for as long as the runtime runs. Never returns.
async fn feed(watchdog: Watchdog) {
    loop {
        watchdog.feed();
        tokio::time::sleep(watchdog.interval()).await;
    }
}

/// Serves the sockets that an earlier process saved. Drops a listener that lacks its UDP or TCP socket.
fn restore_listener(
    service: &Arc<Service>,
    runtime: &Handle,
    listener: &DnsListener,
    sockets: Vec<OwnedFd>,
) -> io::Result<()> {
    if listener.is_mdns() {
        // Saved sockets prove that the cached records are from this boot, so they can be published without the daemon.
        mdns::sync(service);
        return mdns::open(service, runtime, listener, sockets);
    }

    let Some(descriptors) = Descriptors::sort(sockets) else { return Ok(()) };
    listeners::open(service, runtime, listener, descriptors)
}

/// Raises the soft limit on open files, because each upstream query needs a socket. Returns the new limit.
fn raise_fd_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
}

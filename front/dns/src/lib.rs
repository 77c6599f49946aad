//! The name server of containers: `trunkline dns`.
//!
//! A process of its own, without privileges. The daemon tells it of every endpoint and hands it its sockets in the
//! networks' namespaces (`daemon`); it keeps both when the daemon is gone. What is none of our names it asks the
//! host's own servers (`upstream`).

#![forbid(unsafe_code)]

mod config;
mod copy;
mod daemon;
mod error;
mod kept;
mod listeners;
mod quota;
mod service;
mod upstream;

pub use config::Flags;
pub use error::Error;

use copy::SavedNames;
use sd_notify::NotifyState;
use service::Service;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};

/// Answers questions until SIGTERM or SIGINT. `kept`: the sockets that the service manager kept of the process before
/// this one, with their names.
///
/// # Errors
/// The state directory cannot be used, or threads and signals can't be had.
pub fn run(flags: &Flags, kept: Vec<(String, OwnedFd)>) -> Result<(), Error> {
    let failed = |operation| move |source| Error::Start { operation, source };
    let copy = Arc::new(SavedNames::open(&flags.state_dir)?);
    // Every answer takes some microseconds: one thread is enough for tens of thousands in a second.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("start the async runtime"))?;
    let service = Arc::new(Service::new(flags, copy.read()?));
    for (at, udp, tcp) in kept::listeners(kept) {
        let opened = listeners::open(&service, runtime.handle(), &at, udp, tcp);
        opened.map_err(failed("listen on the sockets restored by systemd"))?;
    }
    daemon::follow(&flags.names_socket, Arc::clone(&service), runtime.handle().clone())
        .map_err(failed("subscribe to updates from the daemon"))?;
    runtime.block_on(async {
        let stop = |kind| signal(kind).map_err(failed("install signal handlers"));
        let (mut term, mut int) = (stop(SignalKind::terminate())?, stop(SignalKind::interrupt())?);
        // Without a service manager there is nobody to tell.
        let _ = sd_notify::notify(&[NotifyState::Ready]);
        tracing::info!(version = env!("CARGO_PKG_VERSION"), domain = %service.domain, "ready");
        tokio::select! {
            () = Arc::clone(&copy).keep(Arc::clone(&service)) => {}
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        Ok(())
    })?;
    copy.write(&service)
}

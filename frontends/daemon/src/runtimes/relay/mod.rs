//! `trunkline docker-relay`: a small process that holds Docker's plugin sockets and passes its calls to the daemon.
//!
//! Docker has no timeout for a plugin that accepts a call, waits 15 seconds per call for one that is absent, and drops
//! the body when it retries (`pkg/plugins/client.go` in moby). The relay hides all of this. It repeats a call until the
//! daemon has answered, waits only while the daemon has a heartbeat and never beyond a deadline, and queues the calls
//! that need no answer.
//!
//! It reads neither the configuration file nor the store, so that what stops the daemon does not stop it.

mod backlog;
mod delivery;
mod dispatch;
pub(crate) mod launch;

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use docker::Plugin;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kernel::watchdog::Watchdog;
use sd_notify::NotifyState;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Error;
use crate::http::serve;
use crate::http::serve::ACCEPT_BACKOFF;
use crate::runtimes::relay::dispatch::Relay;
use crate::system::listen::{Socket, SocketFile};
use crate::system::process::Signals;
use crate::system::{listen, process};

/// The interval at which the relay checks that its sockets still exist.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The options of `trunkline docker-relay`.
#[derive(Debug, clap::Args)]
pub struct RelayFlags {
    /// Directory in which to create the Docker plugin sockets
    #[arg(long, value_name = "DIR", default_value = "/run/docker/plugins")]
    docker_plugins: PathBuf,
    /// Directory in which to keep the calls that the daemon has yet to receive
    #[arg(long, value_name = "DIR", default_value = "/var/lib/trunkline")]
    state_dir: PathBuf,
}

/// Returns the file that a relay locks while it serves the daemon with the API socket `socket`.
pub(crate) fn lock_path(socket: &Path) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(".relay");
    path.into()
}

fn socket_path(directory: &Path, plugin: Plugin) -> PathBuf {
    directory.join(format!("{}.sock", plugin.name()))
}

/// Relays Docker's calls to the daemon's API socket `socket`, until SIGTERM or SIGINT, or until a plugin socket is
/// deleted. Then finishes the calls in progress and removes the sockets.
///
/// # Errors
/// Fails if the sockets cannot be created, for example because another relay has them.
pub fn run_relay(flags: &RelayFlags, socket: &Path) -> Result<(), Error> {
    crate::init_logging();
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    process::raise_fd_limit();
    // Without the lock, `trunkline check` only reports that the relay is missing.
    let _lock = lock(socket).inspect_err(|error| tracing::warn!(%error, "failed to register with the daemon"));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(process::server_error("start the async runtime"))?.block_on(serve(flags, socket))
}

fn lock(socket: &Path) -> Result<File, Error> {
    if let Some(directory) = socket.parent() {
        process::ensure_directory(directory, 0o711)?;
    }

    let path = lock_path(socket);
    let failed = |source| Error::Io { operation: "lock", path: path.clone(), source };
    let file = File::create(&path).map_err(failed)?;
    file.lock_shared().map_err(failed)?;
    Ok(file)
}

async fn serve(flags: &RelayFlags, socket: &Path) -> Result<(), Error> {
    let mut signals = Signals::new().map_err(process::server_error("install signal handlers"))?;
    process::ensure_directory(&flags.docker_plugins, 0o755)?;
    let mut listeners = Vec::new();
    let mut files = Vec::new();
    for plugin in Plugin::ALL {
        let Socket { listener, file } = listen::bind(&socket_path(&flags.docker_plugins, plugin), listen::GROUP_MODE)?;
        listeners.push((plugin, register(listener).map_err(process::server_error("listen for Docker"))?));
        files.extend(file);
    }

    tokio::spawn(feed(Watchdog::start().map_err(process::server_error("start the watchdog"))?));
    let relay = Relay::start(socket, &flags.state_dir);
    // Each open connection holds a receiver.
    let (connections, _) = watch::channel(());
    let (stop, stopping) = watch::channel(false);
    let mut tasks = Vec::new();
    for (plugin, listener) in listeners {
        let acceptor = Acceptor { relay: Arc::clone(&relay), plugin, connections: connections.clone() };
        tasks.push(tokio::spawn(acceptor.run(listener, stopping.clone())));
    }
    tracing::info!(version = env!("CARGO_PKG_VERSION"), directory = %flags.docker_plugins.display(), "ready");
    process::notify(NotifyState::Ready);

    tokio::select! {
        signal = signals.next() => tracing::info!(signal, "stopping"),
        () = any_deleted(&files) => tracing::warn!("stopping because a plugin socket was deleted"),
    }

    // Docker retries a connection for only 15 seconds, so keep accepting until a successor can start at once.
    connections.closed().await;
    for file in files {
        file.remove();
    }
    stop.send_replace(true);
    for task in tasks {
        let _ = task.await;
    }
    connections.closed().await;
    Ok(())
}

/// Feeds `watchdog` for as long as the runtime runs. Never returns.
async fn feed(watchdog: Watchdog) {
    loop {
        watchdog.feed();
        sleep(watchdog.interval()).await;
    }
}

fn register(listener: std::os::unix::net::UnixListener) -> io::Result<UnixListener> {
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn any_deleted(files: &[SocketFile]) {
    while files.iter().all(SocketFile::exists) {
        sleep(SOCKET_CHECK_INTERVAL).await;
    }
}

/// Serves the connections to one plugin.
struct Acceptor {
    relay: Arc<Relay>,
    plugin: Plugin,
    connections: watch::Sender<()>,
}

impl Acceptor {
    async fn run(self, listener: UnixListener, stopping: watch::Receiver<bool>) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = serve::shutdown_requested(stopping.clone()) => break,
            };
            match accepted {
                Ok((stream, _)) => self.spawn(stream),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }

        // Docker has already written to the connections that were made before the socket was removed.
        let Ok(listener) = listener.into_std() else { return };
        while let Ok((stream, _)) = listener.accept() {
            if let Ok(stream) = stream.set_nonblocking(true).and_then(|()| UnixStream::from_std(stream)) {
                self.spawn(stream);
            }
        }
    }

    fn spawn(&self, stream: UnixStream) {
        let relay = Arc::clone(&self.relay);
        let plugin = self.plugin;
        let service = service_fn(move |request| {
            let relay = Arc::clone(&relay);
            async move { Ok::<_, Infallible>(relay.handle(plugin, request).await) }
        });

        // An idle connection would have to be closed at shutdown, when Docker may just be writing a call to it.
        let mut http = http1::Builder::new();
        let connection =
            http.keep_alive(false).timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
        let open = self.connections.subscribe();
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection closed unexpectedly");
            }
            drop(open);
        });
    }
}

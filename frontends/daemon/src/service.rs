//! Daemon startup and shutdown.

use crate::app::{self, App};
use crate::config::Config;
use crate::gossip;
use crate::listen::{self, Socket, SocketFile};
use crate::metrics::{InstrumentedStore, Metrics};
use crate::serve::{Limits, Server};
use crate::{Error, dns_feed, docker, logs, public, sandbox_logs, vtep};
use engine::{Engine, EngineConfig, HostConfig};
use kernel::Rtnl;
use model::ResolvConf;
use rustix::process::{Resource, Rlimit};
use sd_notify::NotifyState;
use std::fs::Permissions;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use store::{Redb, Store};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Runs the daemon until SIGTERM or SIGINT, then finishes the requests in progress and removes the sockets that it
/// created. Networks, endpoints and sandboxes are left intact.
pub fn run(config: &Config) -> Result<(), Error> {
    logs::start(config.log_format);
    // Create files as private by default. The umask is process-wide, so set it before starting any threads.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let kernel = Rtnl::open()?;
    // Validate the settings before creating any files.
    let vtep = vtep::vtep(config, &kernel)?;
    let shared = if config.is_shared() { Some(config.store.open()?) } else { None };
    let metrics = config.metrics.as_ref().map(listen::tcp).transpose()?;
    // Check the socket and lock the store before changing any state, so that two daemons never reconcile concurrently.
    let inherited = listen::inherited()?;
    if inherited.api.is_none() {
        listen::ensure_not_in_use(&config.socket)?;
    }
    let gossip =
        vtep.filter(|_| config.is_shared()).map(|vtep| gossip::check_bind_address(config, vtep)).transpose()?;
    ensure_directory(&config.state_dir, 0o700)?;
    // Other users can reach the sockets but cannot list the directory.
    ensure_directory(&config.run_dir, 0o711)?;
    let local = Redb::open(&config.local)?;
    let api = inherited.api.map_or_else(|| listen::bind(&config.socket, listen::GROUP_MODE), Ok)?;
    let public = match (inherited.public, &config.public_socket) {
        (Some(socket), _) => Some(socket),
        (None, Some(path)) => Some(listen::bind(path, listen::WORLD_MODE)?),
        (None, None) => None,
    };
    let dns_feed = dns_feed::bind(&config.run_dir.join(api::NAMES_SOCKET))?;
    let (docker, plugins) = match &config.docker_plugins {
        Some(plugins) => {
            ensure_directory(plugins, 0o755)?;
            docker::sockets(plugins, inherited.docker)?
        }
        None => (inherited.docker, Vec::new()),
    };
    let (public, file) = public.map(|Socket { listener, file }| (listener, file)).unzip();
    let files = api.file.into_iter().chain(file.flatten()).chain(dns_feed.file).chain(plugins);
    let listeners = Listeners { api: api.listener, public, docker, metrics };
    let resources = Resources { kernel: Arc::new(kernel), local: Arc::new(local), shared, vtep, gossip };
    let outcome = serve(config, resources, listeners, dns_feed.listener);
    files.for_each(SocketFile::remove);
    outcome
}

/// Returns the addresses of the host's non-loopback DNS servers, each with a description for error messages.
fn host_dns_servers() -> Vec<(IpAddr, String)> {
    // With systemd-resolved, /etc/resolv.conf lists only the local stub. The second file lists the upstream servers.
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let read = |file| ResolvConf::parse(&std::fs::read_to_string(file).unwrap_or_default());
    let configs = files.map(read);
    let servers = configs.iter().flat_map(ResolvConf::addresses).map(|(address, _)| address);
    let named = |address: IpAddr| (address, "this host's DNS server".to_owned());
    servers.filter(|address: &IpAddr| !address.is_loopback()).map(named).collect()
}

/// The kernel handle, stores and addresses that the engine is started with.
struct Resources {
    kernel: Arc<Rtnl>,
    local: Arc<Redb>,
    shared: Option<Arc<dyn Store>>,
    vtep: Option<IpAddr>,
    /// The gossip address advertised to other hosts.
    gossip: Option<SocketAddr>,
}

fn serve(config: &Config, resources: Resources, listeners: Listeners, dns_feed: UnixListener) -> Result<(), Error> {
    let server = |operation| move |source| Error::Server { operation, source };
    let runtime = Server::runtime().map_err(server("start the async runtime"))?;
    // Install the handlers before the engine's recovery, so that a signal during recovery is not lost.
    let signals = {
        let _guard = runtime.enter();
        Signals::new().map_err(server("install signal handlers"))?
    };
    raise_fd_limit();
    let mut settings = EngineConfig::new(&config.run_dir);
    settings.store_name = config.store.address.to_string();
    settings.host_access.clone_from(&config.host_access);
    settings.egress_pool = config.egress_pool;
    settings.wireguard.clone_from(&config.wireguard);
    settings.store_servers = vtep::resolve_servers(&config.store.servers()).collect();
    settings.host = HostConfig { name: config.host_name.clone(), vtep: resources.vtep, gossip: resources.gossip };
    settings.services = host_dns_servers();
    settings.serves_docker = !listeners.docker.is_empty();
    let metrics = Arc::new(Metrics::default());
    let instrument = |store| -> Arc<dyn Store> { Arc::new(InstrumentedStore::new(store, Arc::clone(&metrics.store))) };
    // Record metrics for the store that determines attach latency, which is the shared store if there is one.
    let local = match resources.shared {
        Some(shared) => {
            settings.shared = Some(instrument(shared));
            resources.local
        }
        None => instrument(resources.local),
    };
    let kernel: Arc<dyn kernel::Kernel> = resources.kernel;
    let engine = Engine::open(settings, Arc::clone(&kernel), local)?;
    let (stop, stopping) = watch::channel(false);
    let source = dns_feed::Source {
        engine: Arc::clone(&engine),
        kernel: Arc::clone(&kernel),
        host_addresses: config.dns_listen.clone(),
    };
    let dns_feed =
        dns_feed::start(&runtime, dns_feed, source, stopping.clone()).map_err(server("start the DNS update thread"));
    let dns_feed = dns_feed.inspect_err(|_| engine.stop())?;
    let docker_socket = config.docker_socket.clone().filter(|_| !listeners.docker.is_empty());
    let docker = docker_socket.map(|socket| docker::start_names(Arc::clone(&engine), socket));
    let (docker_names, docker) = docker.transpose().inspect_err(|_| engine.stop())?.unzip();
    let gossip = resources.vtep.filter(|_| config.is_shared()).map(|vtep| gossip::start(config, vtep, &engine, kernel));
    let gossip = gossip.transpose().inspect_err(|_| engine.stop())?;
    let membership = gossip.as_ref().map(|gossip| Arc::clone(&gossip.membership));
    let app = App { engine: Arc::clone(&engine), membership, metrics, public: None, stopping };
    let outcome = runtime.block_on(serve_until_signal(app, docker_names, stop, listeners, signals, config));
    if let Some(gossip) = gossip {
        gossip.stop();
    }
    engine.stop();
    // These threads hold references to the engine, and the store stays open until the last reference is dropped.
    drop(docker);
    for thread in runtime.block_on(dns_feed).into_iter().flatten() {
        if thread.join().is_err() {
            tracing::error!("DNS update thread panicked");
        }
    }
    tracing::info!("stopped");
    outcome
}

/// The sockets on which the daemon serves HTTP.
struct Listeners {
    api: UnixListener,
    public: Option<UnixListener>,
    docker: docker::Sockets,
    metrics: Option<TcpListener>,
}

async fn serve_until_signal(
    app: App,
    docker_names: Option<Arc<docker::names::DockerNames>>,
    stop: watch::Sender<bool>,
    listeners: Listeners,
    mut signals: Signals,
    config: &Config,
) -> Result<(), Error> {
    let server = |operation| move |source| Error::Server { operation, source };
    let router = |plugin| docker::router(app.clone(), docker_names.clone(), plugin);
    let plugins = listeners.docker.into_iter().map(|(plugin, listener)| (listener, router(plugin), Limits::DOCKER));
    let public = listeners.public.map(|listener| (listener, public::routes(app.clone()), Limits::PUBLIC));
    let api = (listeners.api, app::routes(app.clone()), Limits::API);
    let all = std::iter::once(api).chain(public).chain(plugins).collect();
    let mut connections = Server::start(all, app.stopping.clone()).map_err(server("start the API server"))?;
    if let Some(listener) = listeners.metrics {
        let router = public::metrics_routes(app.clone());
        connections.add_tcp(listener, router, Limits::METRICS).map_err(server("start the metrics server"))?;
    }
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        socket = %config.socket.display(),
        store = %config.store.address,
        host = config.host_name,
        gossip = app.membership.as_ref().and_then(|m| m.advertise()).map(|address| address.to_string()),
        "ready"
    );
    notify(NotifyState::Ready);
    // This task is canceled when the runtime is dropped.
    tokio::spawn(sandbox_logs::trim_periodically(config.run_dir.join("log")));
    let name = signals.next().await;
    tracing::info!(signal = name, "stopping");
    notify(NotifyState::Stopping);
    stop.send_replace(true);
    connections.join().await;
    Ok(())
}

pub(crate) struct Signals {
    term: tokio::signal::unix::Signal,
    int: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self { term: signal(SignalKind::terminate())?, int: signal(SignalKind::interrupt())? })
    }

    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.term.recv() => "SIGTERM",
            _ = self.int.recv() => "SIGINT",
        }
    }
}

/// Sends a state change to systemd, if the daemon runs under it; see sd_notify(3).
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Raises the soft limit on open files to the hard limit. Each detach holds several sockets for a kernel grace period
/// of about 20 ms, so 100 concurrent detaches can exceed the usual limit of 1024.
fn raise_fd_limit() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// Creates a directory with the given mode. An existing directory is left unchanged.
fn ensure_directory(path: &Path, mode: u32) -> Result<(), Error> {
    let failed = |operation| move |source| Error::Io { operation, path: path.into(), source };
    if path.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(path).map_err(failed("create directory"))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed("set permissions on"))
}

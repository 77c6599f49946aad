//! The daemon's life: store, socket, engine, readiness, requests, the end.

use crate::app::{self, App};
use crate::config::Config;
use crate::gossip;
use crate::listen::{self, Socket, SocketFile};
use crate::metrics::{Metrics, Timed};
use crate::serve::{Limits, Server};
use crate::{Error, docker, docker_names, logs, names, output, public, publish, vtep};
use engine::{Engine, EngineConfig, HostConfig};
use kernel::Rtnl;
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

/// Runs until SIGTERM or SIGINT. On return the running calls have ended and the socket is gone;
/// networks, endpoints and sandboxes stay as they are.
pub fn run(config: &Config) -> Result<(), Error> {
    logs::start(config.log_format);
    // What the daemon writes is root's alone, unless its place says otherwise. No other thread runs yet.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let kernel = Rtnl::open()?;
    // What is wrong with the settings is told before anything is made.
    let vtep = vtep::vtep(config, &kernel)?;
    let shared = if config.is_shared() { Some(config.store.open()?) } else { None };
    let metrics = config.metrics.as_ref().map(listen::tcp).transpose()?;
    // First the socket is tried, then the store's lock taken, and only then anything changed: a
    // second daemon must not reconcile beside the first.
    let inherited = listen::inherited()?;
    if inherited.api.is_none() {
        listen::refuse_live(&config.socket)?;
    }
    let gossip = vtep.filter(|_| config.is_shared()).map(|vtep| gossip::may_listen(config, vtep)).transpose()?;
    directory(&config.state_dir, 0o700)?;
    // Others may pass, to the sockets, and see nothing.
    directory(&config.run_dir, 0o711)?;
    let local = Redb::open(&config.local)?;
    let api = inherited.api.map_or_else(|| listen::bind(&config.socket, listen::GROUP), Ok)?;
    let public = match (inherited.public, &config.public_socket) {
        (Some(socket), _) => Some(socket),
        (None, Some(path)) => Some(listen::bind(path, listen::EVERYBODY)?),
        (None, None) => None,
    };
    let names = names::bind(&config.run_dir.join(api::NAMES_SOCKET))?;
    let (docker, plugins) = match &config.docker_plugins {
        Some(plugins) => {
            directory(plugins, 0o755)?;
            docker::sockets(plugins, inherited.docker)?
        }
        None => (inherited.docker, Vec::new()),
    };
    let (public, own) = public.map(|Socket { listener, own }| (listener, own)).unzip();
    let files = api.own.into_iter().chain(own.flatten()).chain(names.own).chain(plugins);
    let listeners = Listeners { api: api.listener, public, docker, metrics };
    let world = World { kernel: Arc::new(kernel), local: Arc::new(local), shared, vtep, gossip };
    let outcome = serve(config, world, listeners, names.listener);
    files.for_each(SocketFile::remove);
    outcome
}

/// The addresses of this host's name servers, which it needs.
fn services() -> Vec<(IpAddr, String)> {
    // systemd-resolved has the servers themselves in a file of its own; the usual one names its stub.
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let texts = files.iter().filter_map(|file| std::fs::read_to_string(file).ok()).collect::<Vec<_>>();
    let servers = texts.iter().flat_map(|text| text.lines()).filter_map(|line| {
        let address = line.trim().strip_prefix("nameserver")?.trim().split('%').next()?;
        address.parse().ok()
    });
    let named = |address: IpAddr| (address, "this host's DNS server".to_owned());
    servers.filter(|address: &IpAddr| !address.is_loopback()).map(named).collect()
}

/// What the settings stand for.
struct World {
    kernel: Arc<Rtnl>,
    local: Arc<Redb>,
    shared: Option<Arc<dyn Store>>,
    vtep: Option<IpAddr>,
    /// Where others are to send gossip to.
    gossip: Option<SocketAddr>,
}

fn serve(config: &Config, world: World, listeners: Listeners, names: UnixListener) -> Result<(), Error> {
    let server = |operation| move |source| Error::Server { operation, source };
    // For signals; connections have threads of their own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(server("start the async runtime"))?;
    // Before the recovery, so that a signal during it is not lost.
    let signals = {
        let _inside = runtime.enter();
        Signals::new().map_err(server("install signal handlers"))?
    };
    raise_descriptors();
    let mut settings = EngineConfig::new(&config.run_dir);
    settings.store_name = config.store.address.to_string();
    settings.host_access.clone_from(&config.host_access);
    settings.egress_pool = config.egress_pool;
    settings.store_servers = vtep::resolved(&config.store.servers()).collect();
    settings.host = HostConfig { name: config.host_name.clone(), vtep: world.vtep, gossip: world.gossip };
    settings.services = services();
    settings.serves_docker = !listeners.docker.is_empty();
    let metrics = Arc::new(Metrics::default());
    let timed = |store| -> Arc<dyn Store> { Arc::new(Timed::new(store, Arc::clone(&metrics.store))) };
    // Of the two stores the one that attaches wait for.
    let local = match world.shared {
        Some(shared) => {
            settings.shared = Some(timed(shared));
            world.local
        }
        None => timed(world.local),
    };
    let kernel: Arc<dyn kernel::Kernel> = world.kernel;
    let engine = Engine::open(settings, Arc::clone(&kernel), local)?;
    let (stop, stopping) = watch::channel(false);
    let source =
        names::Source { engine: Arc::clone(&engine), kernel: Arc::clone(&kernel), own: config.dns_listen.clone() };
    let names = names::start(names, source, stopping.clone()).map_err(server("start the DNS update thread"));
    let names = names.inspect_err(|_| engine.stop())?;
    let docker = config.docker_socket.clone().map(|socket| docker_names::start(Arc::clone(&engine), socket));
    let docker = docker.transpose().inspect_err(|_| engine.stop())?;
    let gossip = world.vtep.filter(|_| config.is_shared()).map(|vtep| gossip::start(config, vtep, &engine, kernel));
    let gossip = gossip.transpose().inspect_err(|_| engine.stop())?;
    let membership = gossip.as_ref().map(|gossip| Arc::clone(&gossip.membership));
    let app = App { engine: Arc::clone(&engine), membership, metrics, public: None, stopping };
    let outcome = runtime.block_on(accept(app, stop, listeners, signals, config));
    if let Some(gossip) = gossip {
        gossip.stop();
    }
    engine.stop();
    for thread in std::iter::once(names).chain(docker) {
        if thread.join().is_err() {
            tracing::error!("DNS update thread panicked");
        }
    }
    tracing::info!("stopped");
    outcome
}

/// Where requests come in.
struct Listeners {
    api: UnixListener,
    public: Option<UnixListener>,
    docker: docker::Sockets,
    metrics: Option<TcpListener>,
}

async fn accept(
    app: App,
    stop: watch::Sender<bool>,
    listeners: Listeners,
    mut signals: Signals,
    config: &Config,
) -> Result<(), Error> {
    let server = |operation| move |source| Error::Server { operation, source };
    let plugins = listeners.docker.into_iter();
    let plugins = plugins.map(|(plugin, listener)| (listener, docker::router(app.clone(), plugin), Limits::DOCKER));
    let public = listeners.public.map(|listener| (listener, public::routes(app.clone()), Limits::PUBLIC));
    let api = (listeners.api, app::routes(app.clone()), Limits::API);
    let all = std::iter::once(api).chain(public).chain(plugins).collect();
    let connections = Server::start(all, app.stopping.clone()).map_err(server("start the API server"))?;
    let publishing = listeners.metrics.map(|listener| publish::start(listener, app.clone()));
    let publishing = publishing.transpose().map_err(server("start the metrics server"))?;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        socket = %config.socket.display(),
        store = %config.store.address,
        host = config.host_name,
        gossip = app.membership.as_ref().and_then(|m| m.advertise()).map(|address| address.to_string()),
        "ready"
    );
    notify(NotifyState::Ready);
    // It ends with the runtime.
    tokio::spawn(output::keep_ends(config.run_dir.join("log")));
    let stopped = async move {
        let name = signals.next().await;
        tracing::info!(signal = name, "stopping");
        notify(NotifyState::Stopping);
        stop.send_replace(true);
    };
    tokio::join!(stopped, connections.ended());
    // It has the engine too, whose store is closed by the last who has it.
    if publishing.is_some_and(|thread| thread.join().is_err()) {
        tracing::error!("metrics thread panicked");
    }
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

/// Tells the service manager, if there is one (sd_notify(3)).
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Each detach has a few sockets for the 20 ms of the kernel's grace period: a hundred at once are more
/// than the usual soft limit of 1024 descriptors leaves beside the clients' connections.
fn raise_descriptors() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// A directory that is there; if it is made, with this mode.
fn directory(path: &Path, mode: u32) -> Result<(), Error> {
    let failed = |operation| move |source| Error::Io { operation, path: path.into(), source };
    if path.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(path).map_err(failed("create directory"))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed("set permissions on"))
}

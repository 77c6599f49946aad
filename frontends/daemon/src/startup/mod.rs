//! Daemon startup and shutdown.

pub(crate) mod failure;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use engine::{Engine, EngineConfig, HostConfig};
use kernel::Rtnl;
use model::ResolvConf;
use sd_notify::NotifyState;
use store::{Redb, Selection, Snapshots, Store};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, watch};

use crate::app::App;
use crate::cluster::vtep::Address;
use crate::cluster::{Managed, address_watch, gossip, vtep};
use crate::config::Config;
use crate::diagnosis::doctor;
use crate::http::serve::{Limits, Server};
use crate::metrics::{InstrumentedStore, Metrics};
use crate::routes::{public, rootless};
use crate::runtimes::relay::launch::Launcher;
use crate::runtimes::{docker, relay};
use crate::system::heartbeat::Heartbeat;
use crate::system::listen::{Socket, SocketFile};
use crate::system::process::{Signals, ensure_directory, notify, raise_fd_limit, server_error};
use crate::system::{listen, logs, sandbox_logs, shutdown};
use crate::{Error, dns_feed, routes};

/// The time that a previous daemon has to release its socket and its store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the daemon until SIGTERM or SIGINT, then finishes the requests in progress and removes the sockets that it
/// created. Networks, endpoints and sandboxes are left intact.
///
/// # Errors
/// Fails if a setting is invalid, a socket or the store cannot be opened, or the engine cannot start.
pub fn run(config: &Config) -> Result<(), Error> {
    logs::start(config.log_format);
    // Create files as private by default. The umask is process-wide, so set it before starting any threads.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let kernel = Rtnl::open()?;

    // Validate the settings before creating any files.
    let address = vtep::at_startup(config, &kernel)?;
    let shared = if config.is_shared() { Some(config.store.open()?) } else { None };

    // Check the socket and lock the store before changing any state, so that two daemons never reconcile concurrently.
    let inherited = listen::inherited()?;
    if inherited.api.is_none() {
        await_release(|| listen::ensure_not_in_use(&config.socket))?;
    }
    let metrics = config.metrics.as_ref().map(listen::tcp).transpose()?.flatten();
    gossip_address(config, address.as_ref())?;
    ensure_directory(&config.state_dir, 0o700)?;
    // Other users can reach the sockets but cannot list the directory.
    ensure_directory(&config.run_dir, 0o711)?;
    let socket = api_socket(config, &inherited);
    let heartbeat = Heartbeat::start(&socket, inherited.api.is_some()).map_err(server_error("start a thread"))?;
    // The relay comes first, so that Docker does not wait for a daemon that fails to open its store.
    let relay = config.docker_plugins.as_ref().map(|plugins| Launcher::start(plugins, &socket, &config.state_dir));
    let relay = relay.transpose()?;
    let local = await_release(|| Ok(store::open_or_recover(&config.local)?))?;

    let (listeners, dns_feed, files) = bind_sockets(config, inherited, metrics)?;
    let resources = Resources { kernel: Arc::new(kernel), local: Arc::new(local), shared, address, gossip: None };
    let outcome = Process::new(config, &resources, socket, heartbeat, relay)
        .and_then(|process| serve_all_modes(config, resources, &listeners, &dns_feed, process));

    for file in files {
        file.remove();
    }
    outcome
}

/// Returns the path at which clients reach the API. An inherited socket overrides the setting.
fn api_socket(config: &Config, inherited: &listen::Inherited) -> PathBuf {
    let address = inherited.api.as_ref().and_then(|socket| socket.listener.local_addr().ok());
    address.as_ref().and_then(|address| address.as_pathname()).unwrap_or(&config.socket).to_owned()
}

/// Repeats `acquire` for up to [`RELEASE_TIMEOUT`] while another process has the socket or the store.
///
/// If a daemon is killed as it starts a program such as `nft`, the child holds all its descriptors until execve(2).
fn await_release<T>(acquire: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let mut is_first_attempt = true;
    loop {
        let result = acquire();
        let is_held = matches!(result, Err(Error::SocketInUse { .. } | Error::Store(store::Error::Locked { .. })));
        if !is_held || Instant::now() >= deadline {
            return result;
        }

        if is_first_attempt {
            tracing::info!("waiting for the previous daemon to exit");
            is_first_attempt = false;
        }
        thread::sleep(RELEASE_POLL_INTERVAL);
    }
}

/// Binds the sockets that were not inherited. Returns the HTTP listeners, the DNS feed's listener and the new files.
fn bind_sockets(
    config: &Config,
    inherited: listen::Inherited,
    metrics: Option<TcpListener>,
) -> Result<(Listeners, UnixListener, Vec<SocketFile>), Error> {
    let api = match inherited.api {
        Some(socket) => socket,
        None => listen::bind(&config.socket, listen::GROUP_MODE)?,
    };
    let mut public = inherited.public;
    if public.is_none()
        && let Some(path) = &config.public_socket
    {
        public = Some(listen::bind(path, listen::WORLD_MODE)?);
    }
    let dns_feed = dns_feed::bind(&config.run_dir.join(api::RECORDS_SOCKET))?;
    let rootless = rootless::bind(config)?;

    let (public, public_file) = public.map(|Socket { listener, file }| (listener, file)).unzip();
    let (rootless, rootless_file) = rootless.map(|Socket { listener, file }| (listener, file)).unzip();
    let own_files = [api.file, public_file.flatten(), rootless_file.flatten(), dns_feed.file];
    let files = own_files.into_iter().flatten().collect();

    let listeners = Listeners { api: api.listener, public, rootless, metrics };
    Ok((listeners, dns_feed.listener, files))
}

/// Returns the gossip address to advertise if the store is shared. Fails if it cannot be bound.
fn gossip_address(config: &Config, address: Option<&Address>) -> Result<Option<SocketAddr>, Error> {
    match address {
        Some(address) if config.is_shared() => {
            gossip::check_bind_setting(config, address)?;
            Ok(Some(gossip::advertised(config, address)))
        }
        _ => Ok(None),
    }
}

/// Runs one engine after another until a signal arrives, because joining or leaving a cluster needs a new engine.
///
/// The sockets stay open in between, so clients wait instead of failing.
fn serve_all_modes(
    config: &Config,
    resources: Resources,
    listeners: &Listeners,
    dns_feed: &UnixListener,
    mut process: Process,
) -> Result<(), Error> {
    loop {
        let has_gossip = config.is_shared();
        let (config, shared) = match process.managed.cluster.resume()? {
            Some(managed) => (process.managed.configure(&managed), Some(managed.store)),
            None => (config.clone(), resources.shared.clone()),
        };
        if !has_gossip {
            gossip::stop_leftover_agent(&config);
        }

        let address = vtep::at_startup(&config, &*resources.kernel)?;
        let gossip = if has_gossip { gossip_address(&config, address.as_ref())? } else { None };
        if let Some(address) = &address {
            address.remember(&config);
        }

        let resources = Resources { shared, address, gossip, ..resources.clone() };
        let listeners = listeners.try_clone().map_err(server_error("duplicate the sockets"))?;
        let dns_feed = dns_feed.try_clone().map_err(server_error("duplicate the sockets"))?;
        let exit = serve(&config, resources, listeners, dns_feed, &mut process)?;
        if exit == Exit::Signal {
            tracing::info!("stopped");
            return Ok(());
        }
    }
}

/// The reason that an engine stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exit {
    Signal,
    /// A cluster command needs a new engine.
    Switch,
}

/// The parts of the daemon that outlive an engine.
struct Process {
    runtime: Runtime,
    signals: Signals,
    managed: Arc<Managed>,
    switch: Arc<Notify>,
    /// The path of the API socket.
    socket: PathBuf,
    heartbeat: Heartbeat,
}

impl Process {
    fn new(
        config: &Config,
        resources: &Resources,
        socket: PathBuf,
        heartbeat: Heartbeat,
        relay: Option<Launcher>,
    ) -> Result<Self, Error> {
        let runtime = Server::runtime().map_err(server_error("start the async runtime"))?;
        // Install the handlers before the engine's recovery, so that a signal during recovery is not lost.
        let signals = {
            let _guard = runtime.enter();
            Signals::new().map_err(server_error("install signal handlers"))?
        };

        raise_fd_limit();
        // These tasks are canceled when the runtime is dropped.
        runtime.spawn(sandbox_logs::trim_periodically(config.run_dir.join("log")));
        if let Some(relay) = relay {
            runtime.spawn(relay.supervise());
        }

        let settings = cluster::Settings {
            state_dir: config.state_dir.clone(),
            run_dir: config.run_dir.clone(),
            host_name: config.host_name.clone(),
            has_external_store: config.is_shared(),
        };
        let switch = Arc::new(Notify::new());
        let requested = Arc::clone(&switch);
        let firewall = engine::StoreFirewall::new(resources.kernel.clone());
        let cluster =
            cluster::Cluster::new(settings, resources.local.clone(), firewall, move || requested.notify_one());
        let managed = Arc::new(Managed { cluster, config: config.clone(), kernel: resources.kernel.clone() });
        Ok(Self { runtime, signals, managed, switch, socket, heartbeat })
    }
}

/// Returns the addresses of the host's non-loopback DNS servers, each with a description for error messages.
fn host_dns_servers() -> Vec<(IpAddr, String)> {
    let mut servers = Vec::new();
    // With systemd-resolved, /etc/resolv.conf lists only the local stub. The second file lists the upstream servers.
    for file in ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"] {
        let config = ResolvConf::parse(&std::fs::read(file).unwrap_or_default());
        for (address, _) in config.addresses() {
            if !address.is_loopback() {
                servers.push((address, "this host's DNS server".to_owned()));
            }
        }
    }
    servers
}

/// The kernel handle, stores and addresses that the engine is started with.
#[derive(Clone)]
struct Resources {
    kernel: Arc<Rtnl>,
    local: Arc<Redb>,
    shared: Option<Arc<dyn Store>>,
    address: Option<Address>,
    /// The gossip address advertised to other hosts, or `None` unless the store is an external one.
    gossip: Option<SocketAddr>,
}

/// Returns the ports on which this host may serve Trunkline or its store, apart from those that the engine knows.
fn closed_host_ports(config: &Config) -> Vec<u16> {
    let mut ports = Vec::new();
    if let Some(metrics) = &config.metrics
        && !metrics.value.ip().is_loopback()
    {
        ports.push(metrics.value.port());
    }
    ports.extend([cluster::CLUSTER_PORT, cluster::STORE_PORT, cluster::PEER_PORT, api::WEB_PORT]);
    ports.extend(config.store.default_ports());
    ports
}

fn engine_config(config: &Config, resources: &Resources, managed: &Managed) -> Result<EngineConfig, Error> {
    let mut settings = EngineConfig::new(&config.run_dir);
    settings.store_name = config.store.address.to_string();
    settings.host_access.clone_from(&config.host_access);
    settings.look_up = probe::path::ipv4_addresses;
    settings.auto_host_access = config.auto_host_access;
    settings.closed_host_ports = closed_host_ports(config);
    settings.egress_pool = config.egress_pool;
    settings.route_table = config.route_table;
    settings.wireguard.clone_from(&config.wireguard);
    settings.is_managed = config.is_shared() && !managed.config.is_shared();
    settings.store_servers = vtep::resolve_servers(&config.store.servers()).collect();

    if settings.is_managed {
        // Any host can become a member of the store.
        settings.closed_ports = vec![cluster::CLUSTER_PORT, cluster::STORE_PORT, cluster::PEER_PORT];
    } else if config.is_shared() {
        settings.closed_ports = vec![cluster::CLUSTER_PORT];
    }

    let vtep = resources.address.as_ref().map(|address| address.advertised);
    settings.host = HostConfig { name: config.host_name.clone(), vtep, gossip: resources.gossip };
    settings.local_address = resources.address.as_ref().map(|address| address.local);
    settings.last_underlay_mtu = resources.address.as_ref().and_then(|address| address.mtu);
    settings.store_monitor = managed.cluster.monitor();
    settings.store_firewall = Some(managed.cluster.firewall());
    settings.credential = managed.cluster.credential()?;
    settings.services = host_dns_servers();
    settings.rootless.clone_from(&config.rootless);
    Ok(settings)
}

fn open_engine(mut settings: EngineConfig, resources: Resources, metrics: &Metrics) -> Result<Arc<Engine>, Error> {
    let instrument =
        |store| -> Arc<dyn Store> { Arc::new(InstrumentedStore { store, metrics: metrics.store.clone() }) };
    // Record metrics for the store that determines attach latency, which is the shared store if there is one.
    let local = match resources.shared {
        Some(shared) => {
            settings.shared = Some(instrument(shared));
            resources.local
        }
        None => instrument(resources.local),
    };
    Ok(Engine::open(settings, resources.kernel, local)?)
}

/// Stops the engine if a service that depends on it has failed to start.
fn stop_on_error<T, E>(engine: &Engine, started: Result<T, E>) -> Result<T, E> {
    if started.is_err() {
        engine.stop();
    }
    started
}

/// Runs one engine and its services until a signal or a cluster command ends them.
fn serve(
    config: &Config,
    resources: Resources,
    listeners: Listeners,
    dns_feed: UnixListener,
    process: &mut Process,
) -> Result<Exit, Error> {
    let Process { runtime, signals, managed, switch, socket, heartbeat } = process;
    let mut settings = engine_config(config, &resources, managed)?;
    settings.docker_relay_lock = Some(relay::lock_path(socket));
    let metrics = Arc::new(Metrics { max_endpoints: config.metrics_endpoints, ..Metrics::default() });
    let kernel: Arc<dyn kernel::Kernel> = resources.kernel.clone();
    let address = resources.address.clone();
    let has_gossip = resources.gossip.is_some();
    let local = Arc::clone(&resources.local);
    let engine = open_engine(settings, resources, &metrics)?;
    // The engine has read the previous copy in the runtime directory, so it can now be replaced.
    let _snapshots = stop_on_error(&engine, start_snapshots(config, local))?;

    // This comes first, so that the DNS server's first update has Docker's containers.
    let docker = match &config.docker_socket {
        Some(socket) => {
            let started = docker::start_names(Arc::clone(&engine), socket.clone(), &config.state_dir);
            Some(stop_on_error(&engine, started)?)
        }
        None => None,
    };
    let (docker_names, docker_watcher) = docker.unzip();

    let (stop, stopping) = watch::channel(false);
    let source = dns_feed::Source {
        engine: Arc::clone(&engine),
        kernel: Arc::clone(&kernel),
        host_addresses: config.dns_listen.clone(),
        reports: Arc::clone(&metrics.dns),
    };
    let dns_feed = stop_on_error(&engine, dns_feed::start(runtime, dns_feed, source, stopping.clone()))
        .map_err(server_error("start the DNS update thread"))?;

    let mut gossip = None;
    let mut address_watch = None;
    if config.is_shared()
        && let Some(own) = address
    {
        if has_gossip {
            gossip = Some(stop_on_error(&engine, gossip::start(config, &engine))?);
        }
        let started = address_watch::start(config.clone(), own, Arc::clone(&engine), kernel, has_gossip);
        address_watch = Some(stop_on_error(&engine, started)?);
    }
    let membership = gossip.as_ref().map(|gossip| Arc::clone(&gossip.membership));

    let (exposer, mut exposing) = stop_on_error(&engine, crate::runtimes::expose::start(Arc::clone(&engine), config))?;
    let base = App { docker: docker_names.clone(), ..App::new(engine.clone(), stopping) };
    let app = App { membership, managed: Some(managed.clone()), exposer: Some(exposer), metrics, ..base };
    stop_on_error(&engine, managed.cluster.start(&engine, routes::queries::Service(app.clone())))?;
    engine.attach_queries(Box::new(routes::queries::lookups::EngineQueries(Arc::clone(managed))));
    let doctor =
        stop_on_error(&engine, doctor::schedule::start(app.clone())).map_err(server_error("start a thread"))?;
    let podman = stop_on_error(&engine, start_podman(config, &engine))?;

    let exit = next_exit(signals, switch);
    let serving = serve_until(exit, app, docker_names, stop, listeners, config);
    let outcome = heartbeat.while_serving(&engine, runtime.handle(), || runtime.block_on(serving));

    exposing.release_if_uninstalling();
    managed.cluster.stop();
    drop((address_watch, gossip));
    engine.stop();
    if config.is_shared() && matches!(outcome, Ok(Exit::Signal)) {
        engine.record_shutdown(shutdown::began());
    }

    // These threads hold references to the engine, and the store stays open until the last reference is dropped.
    drop((docker_watcher, exposing));
    join_thread(doctor);
    for thread in runtime.block_on(dns_feed).unwrap_or_default() {
        join_thread(thread);
    }
    if let Some(thread) = podman {
        join_thread(thread);
    }
    outcome
}

fn start_snapshots(config: &Config, local: Arc<Redb>) -> Result<Snapshots, Error> {
    let is_included: fn(&str) -> bool = if config.is_shared() { engine::is_in_cluster_snapshot } else { |_| true };
    // A lease that is restored with an old time is merely renewed early. A new address also changes its endpoint.
    let selection = Selection { is_included, can_wait: engine::is_lease_key, history: engine::history_keys };
    Snapshots::start(local, &config.local, config.run_dir.join(engine::STORE_COPY), selection)
        .map_err(server_error("start the snapshot thread"))
}

fn start_podman(config: &Config, engine: &Arc<Engine>) -> Result<Option<JoinHandle<()>>, Error> {
    let Some(socket) = config.podman_socket.clone() else { return Ok(None) };
    docker::podman::start(Arc::clone(engine), socket).map(Some).map_err(server_error("start the Podman label thread"))
}

fn join_thread(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("background thread panicked");
    }
}

/// The sockets on which the daemon serves HTTP.
struct Listeners {
    api: UnixListener,
    public: Option<UnixListener>,
    rootless: Option<UnixListener>,
    metrics: Option<TcpListener>,
}

impl Listeners {
    fn try_clone(&self) -> std::io::Result<Self> {
        Ok(Self {
            api: self.api.try_clone()?,
            public: self.public.as_ref().map(UnixListener::try_clone).transpose()?,
            rootless: self.rootless.as_ref().map(UnixListener::try_clone).transpose()?,
            metrics: self.metrics.as_ref().map(TcpListener::try_clone).transpose()?,
        })
    }
}

async fn next_exit(signals: &mut Signals, switch: &Notify) -> Exit {
    tokio::select! {
        name = signals.next() => {
            tracing::info!(signal = name, "stopping");
            notify(NotifyState::Stopping);
            Exit::Signal
        }
        () = switch.notified() => {
            tracing::info!("restarting the engine for a cluster command");
            Exit::Switch
        }
    }
}

async fn serve_until(
    exit: impl Future<Output = Exit>,
    app: App,
    docker_names: Option<Arc<docker::names::DockerNames>>,
    stop: watch::Sender<bool>,
    listeners: Listeners,
    config: &Config,
) -> Result<Exit, Error> {
    let api = routes::api(app.clone()).merge(docker::routes(Arc::clone(&app.engine), docker_names));
    let mut all = vec![(listeners.api, api, Limits::API)];
    if let Some(listener) = listeners.public {
        all.push((listener, public::routes(app.clone()), Limits::PUBLIC));
    }
    if let Some(listener) = listeners.rootless {
        all.push((listener, rootless::routes(app.clone(), crate::routes::accounts::system_account), Limits::ROOTLESS));
    }

    let mut connections = Server::start(all, app.stopping.clone()).map_err(server_error("start the API server"))?;
    if let Some(listener) = listeners.metrics {
        let router = public::metrics_routes(app.clone());
        connections.add_tcp(listener, router, Limits::METRICS).map_err(server_error("start the metrics server"))?;
    } else if let Some(address) = &config.metrics {
        connections.add_tcp_once_free(address.value, public::metrics_routes(app.clone()), Limits::METRICS);
    }

    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        socket = %config.socket.display(),
        store = %config.store.address,
        host = config.host_name,
        "ready"
    );
    notify(NotifyState::Ready);

    let exit = exit.await;
    stop.send_replace(true);
    connections.join().await;
    Ok(exit)
}

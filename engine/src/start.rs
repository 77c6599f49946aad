//! Builds, starts and stops the engine, and selects between standalone and cluster mode.

use std::path::Path;
use std::sync::Arc;

use kernel::{Events, Kernel};
use parking_lot::Mutex;
use store::Store;

use crate::cluster::epoch::epoch_guard;
use crate::cluster::epoch::remembered::EpochState;
use crate::cluster::hosts::{clone_detection, probing, registration};
use crate::cluster::merge::switch;
use crate::cluster::outage::lookups;
use crate::cluster::outage::reachability::Reachability;
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::{maintenance, ordering, watcher};
use crate::config::EngineConfig;
use crate::context::events::EventLog;
use crate::context::gossip::GossipSlot;
use crate::context::queries::QuerySlot;
use crate::context::readings::Readings;
use crate::context::this_host::ThisHost;
use crate::context::threads::Threads;
use crate::context::{Context, this_host};
use crate::findings::restarts::RestartLog;
use crate::integrity::{scan, write_guard};
use crate::interfaces::host_ip;
use crate::managers::set::Managers;
use crate::managers::{Manager, Subscription};
use crate::nftables::Nftables;
use crate::port_filter::PortFilters;
use crate::reconcile::{recover, repair, restored, watch};
use crate::records::Records;
use crate::records::intent::Intents;
use crate::records::local::LocalRecords;
use crate::registry::Registry;
use crate::{Error, load};

/// The engine's components before its threads are started.
pub(crate) struct Wiring {
    pub(crate) cx: Arc<Context>,
    cluster: Option<Arc<ClusterRecords>>,
    kernel_events: Events,
}

/// Builds an engine with the built-in managers and `extra`, and recovers its state. Starts no threads.
pub(crate) fn load_engine(
    config: &EngineConfig,
    kernel: Arc<dyn Kernel>,
    local: Arc<dyn Store>,
    extra: Vec<Arc<dyn Manager>>,
) -> Result<(Wiring, Arc<Managers>), Error> {
    let managers = Arc::new(Managers::new(config, extra));
    let wiring = wire(config, kernel, local, managers.iter().filter_map(|manager| manager.subscription()).collect())?;
    load_and_recover(&wiring.cx, &managers, wiring.cluster.as_deref())?;
    Ok((wiring, managers))
}

/// Starts the background threads of a loaded engine. If one cannot be started, stops the others.
pub(crate) fn start_threads(wiring: Wiring, managers: &Arc<Managers>) -> Result<(), Error> {
    let cx = Arc::clone(&wiring.cx);
    let result = spawn_threads(wiring, managers);
    if result.is_err() {
        stop_engine(&cx, managers);
    }
    result
}

/// Stops all background threads and waits for them to exit.
pub(crate) fn stop_engine(cx: &Context, managers: &Managers) {
    cx.threads.stop();
    for manager in managers.iter() {
        manager.stop();
    }
    cx.events.close();
    cx.changes.close();
    cx.threads.join();
}

/// Determines this host's identity and builds the context.
pub(crate) fn wire(
    config: &EngineConfig,
    kernel: Arc<dyn Kernel>,
    raw_local: Arc<dyn Store>,
    subscriptions: Vec<Subscription>,
) -> Result<Wiring, Error> {
    let namespace = kernel
        .namespace(Path::new("/proc/thread-self/ns/net"))
        .map_err(Error::kernel("inspect", "the host's namespace"))?;
    // Subscribe before reading any interface, so that no change is missed.
    let kernel_events = kernel.events().map_err(Error::kernel("watch", "host interfaces"))?;

    scan::restore_host_id(&*raw_local)?;
    let has_rebooted = clone_detection::has_rebooted(&*raw_local, &namespace);
    if let Some(shared) = &config.shared {
        clone_detection::reset_if_cloned(&**shared, &*raw_local, &namespace)?;
    }
    let this_host = Arc::new(ThisHost::new(this_host::load_or_create_host_id(&*raw_local)?, namespace, config));

    // The shared store must be reachable only through its guards.
    let settings = Arc::new(EngineConfig { shared: None, ..config.clone() });
    let local = write_guard::wrap(Arc::clone(&raw_local));
    let changes = Arc::default();
    let locks = Arc::default();
    let events = Arc::new(EventLog::new(config.clock.clone()));
    let threads = Threads::new(kernel_events.close_guard());

    let servers = config.store_servers.iter().map(|server| (server.ip(), "used by the shared store".to_owned()));
    let services = config.services.iter().cloned().chain(servers).collect();
    let identity = (this_host.id.clone(), this_host.name.clone());
    let registry = Arc::new(Mutex::new(Registry::new(identity, services, &changes)));
    if has_rebooted {
        // Intents do not survive a reboot, so an interrupted attach may have left records in the shared store.
        registry.lock().sweeps.request();
    }

    let epoch = Arc::new(EpochState::load(&*local).map_err(Error::store("read", "the store's epoch"))?);
    let cluster = config.shared.clone().map(|shared| {
        let shared = epoch_guard::wrap(shared, &epoch, &this_host.id);
        let newer = Arc::default();
        let shared = ordering::wrap(shared, &newer, &epoch);
        Arc::new(ClusterRecords {
            config: Arc::clone(&settings),
            store: write_guard::wrap(shared),
            kernel: Arc::clone(&kernel),
            local: Arc::clone(&local),
            registry: Arc::clone(&registry),
            this_host: Arc::clone(&this_host),
            locks: Arc::clone(&locks),
            events: Arc::clone(&events),
            signal: Arc::clone(&threads.signal),
            newer,
            reachability: Reachability::new(),
            epoch,
            subscriptions,
        })
    });
    let store = Arc::clone(cluster.as_ref().map_or(&local, |cluster| &cluster.store));
    let records: Arc<dyn Records> = match cluster.clone() {
        Some(cluster) => cluster,
        None => Arc::new(LocalRecords::new(Arc::clone(&local), this_host.id.clone())),
    };

    let intents = Intents::open(&config.run_dir)?;
    let repairs = Arc::default();
    let cx = Context {
        config: settings,
        nftables: Nftables::new(Arc::clone(&kernel), Arc::clone(&repairs), config.store_firewall.as_deref()),
        filters: PortFilters::new(Arc::clone(&kernel)),
        readings: Readings::default(),
        repairs,
        restarts: RestartLog::default(),
        postponed_repairs: Mutex::default(),
        kernel,
        store,
        local,
        raw_local,
        records,
        registry,
        changes,
        this_host,
        locks,
        events,
        intents,
        gossip: GossipSlot::default(),
        queries: QuerySlot::default(),
        threads,
    };
    Ok(Wiring { cx: Arc::new(cx), cluster, kernel_events })
}

/// Loads the registry and brings the kernel in line with it.
fn load_and_recover(cx: &Context, managers: &Managers, cluster: Option<&ClusterRecords>) -> Result<(), Error> {
    host_ip::refresh_host_addresses(cx)?;
    switch::rename_records(&*cx.raw_local)?;
    if cluster.is_none() {
        restored::adopt_running_endpoints(cx)?;
    }
    scan::quarantine_invalid(cx)?;
    load::load_host_records(cx)?;
    for manager in managers.iter() {
        manager.load(cx)?;
    }

    match cluster {
        Some(cluster) => watcher::load_shared(cx, managers, cluster)?,
        None => load::load_standalone(cx, managers)?,
    }

    recover::recover(cx, managers)?;
    for network in repair::ready_networks(cx) {
        // On an unwatched network, the endpoints of other hosts would be mistaken for external devices.
        if cluster.is_none() || cx.registry.lock().sync.watched.covers_network(&network.id) {
            managers.probe.schedule_probes(cx, &network);
        }
    }
    Ok(())
}

fn spawn_threads(wiring: Wiring, managers: &Arc<Managers>) -> Result<(), Error> {
    let Wiring { cx, cluster, kernel_events } = wiring;
    let context = Arc::clone(&cx);
    let watched = Arc::clone(managers);
    cx.threads.spawn("watch", move || {
        watch::watch_kernel(&context, &watched, &kernel_events, context.config.audit_interval);
    })?;
    for manager in managers.iter() {
        Arc::clone(manager).start(&cx)?;
    }

    let Some(cluster) = cluster else { return Ok(()) };
    let spawn = |name, work: fn(&Context, &Managers, &ClusterRecords)| {
        let context = Arc::clone(&cx);
        let managers = Arc::clone(managers);
        let cluster = Arc::clone(&cluster);
        cx.threads.spawn(name, move || work(&context, &managers, &cluster))
    };

    spawn("store-watch", watcher::watch_store)?;
    spawn("lease", |cx, _, cluster| registration::keep_registered(cx, cluster))?;
    spawn("store-maintain", |cx, _, cluster| maintenance::maintain_store(cx, cluster))?;
    spawn("liveness", probing::detect_failures)?;
    spawn("lookup", |cx, managers, _| lookups::run_lookups(cx, managers))?;
    Ok(())
}

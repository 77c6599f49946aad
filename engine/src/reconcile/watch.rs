//! Handles kernel events, such as changes to parent interfaces and the deletion of interfaces or namespaces.

use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use kernel::{Events, KernelEvent, LinkRef};
use model::{Network, Stage};

use crate::context::Context;
use crate::docker::{handoff_link, recreate_link};
use crate::endpoints::{run_sandboxes, sysctls};
use crate::interfaces::{host_ip, links, sandbox};
use crate::managers::Repair;
use crate::managers::set::Managers;
use crate::nftables::Owner;
use crate::persist;
use crate::reconcile::{audit, recover, repair};
use crate::registry::Registry;

/// Interval between shutdown checks after the kernel event stream has closed.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between attempts to reserve published ports that another process is using.
const PORT_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which locked endpoints and the interfaces of new Docker containers are looked at again.
const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(300);

/// Reconciles the endpoint whose staged interface left the host namespace, usually because the runtime moved it.
fn link_left_host(cx: &Context, managers: &Managers, name: &str) {
    let waiting = {
        let registry = cx.registry.lock();
        let staged = registry.runtimes.handoffs.values().filter(|h| h.stage == Stage::Staged);
        staged.map(|h| h.endpoint.clone()).find(|id| links::staged_link_name(id) == name)
    };
    let Some(id) = waiting else { return };

    let is_followed = handoff_link::follow_handoff(cx, managers, &id);
    if !is_followed && let Some((network, endpoint, _)) = persist::find_handoff(cx, &id) {
        repair::reconcile_endpoint(cx, managers, &network, &endpoint);
    }
}

/// Retries reserving published ports that were in use. Polling is needed because no event signals that a port is free.
/// Returns `false` if no endpoint was waiting.
fn retry_ports(cx: &Context, managers: &Managers) -> bool {
    let waiting = managers.egress.endpoints_awaiting_ports();
    for id in &waiting {
        let found = cx.registry.lock().endpoint_with_network(id);
        match found {
            Some((network, endpoint)) => repair::reconcile_endpoint(cx, managers, &network, &endpoint),
            None => managers.egress.release_ports(id),
        }
    }
    !waiting.is_empty()
}

/// Reconciles new Docker endpoints, which records their interfaces. Returns `false` if there are none.
fn follow_new_handoffs(cx: &Context, managers: &Managers) -> bool {
    let waiting = recreate_link::unrecorded_interfaces(cx);
    for (id, is_due) in &waiting {
        if *is_due && let Some((network, endpoint, _)) = persist::find_handoff(cx, id) {
            repair::reconcile_endpoint(cx, managers, &network, &endpoint);
        }
    }
    !waiting.is_empty()
}

/// Reconciles the endpoints that were locked at the last attempt. Those that still are stay postponed.
fn retry_postponed_repairs(cx: &Context, managers: &Managers) {
    let postponed = std::mem::take(&mut *cx.postponed_repairs.lock());
    for id in postponed {
        let found = cx.registry.lock().committed_endpoint(&id);
        if let Some((network, endpoint)) = &found {
            repair::reconcile_endpoint(cx, managers, network, endpoint);
        }
    }
}

/// Handles kernel events and runs the periodic audit, until shutdown.
pub(crate) fn watch_kernel(cx: &Context, managers: &Managers, events: &Events, audit_interval: Duration) {
    let mut audit_at = Instant::now() + audit_interval;
    let mut round = 0;
    let mut disconnected = false;
    // Startup recovery may have found published ports in use.
    let mut ports_at = Some(Instant::now() + PORT_RETRY_INTERVAL);
    let mut follow_up_at = Some(Instant::now() + FOLLOW_UP_INTERVAL);

    loop {
        let next = [ports_at, follow_up_at].into_iter().flatten().fold(audit_at, Instant::min);
        let left = next.saturating_duration_since(Instant::now());
        let event = if disconnected {
            std::thread::sleep(left.min(SHUTDOWN_POLL_INTERVAL));
            Err(RecvTimeoutError::Timeout)
        } else {
            events.recv_timeout(left)
        };
        if cx.threads.is_stopping() {
            return;
        }

        match event {
            Ok(event) => {
                handle_events(cx, managers, event, events);
                follow_up_at.get_or_insert_with(|| Instant::now() + FOLLOW_UP_INTERVAL);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                tracing::error!("kernel event stream closed; falling back to periodic checks");
                disconnected = true;
            }
        }

        if Instant::now() >= audit_at {
            audit::audit(cx, managers, Some(round));
            audit_at = Instant::now() + audit_interval;
            round = round.wrapping_add(1);
        }
        if ports_at.is_none_or(|at| Instant::now() >= at) {
            let is_waiting = retry_ports(cx, managers);
            ports_at = is_waiting.then(|| Instant::now() + PORT_RETRY_INTERVAL);
        }
        if follow_up_at.is_some_and(|at| Instant::now() >= at) {
            retry_postponed_repairs(cx, managers);
            let is_waiting = follow_new_handoffs(cx, managers) || !cx.postponed_repairs.lock().is_empty();
            follow_up_at = is_waiting.then(|| Instant::now() + FOLLOW_UP_INTERVAL);
        }
    }
}

/// Handles all queued events, keeping only the latest of any duplicates. Changes to host interfaces go last, because
/// the other events may be holding up packets.
fn handle_events(cx: &Context, managers: &Managers, first: KernelEvent, events: &Events) {
    let mut deferred = Vec::new();
    let mut urgent = Vec::new();
    for event in [first].into_iter().chain(events.try_iter()) {
        let queue = if can_wait(&event) { &mut deferred } else { &mut urgent };
        // Peer events come by the thousand, and comparing them with each other would cost more than handling them.
        if !matches!(event, KernelEvent::PeerEntryChanged { .. } | KernelEvent::PeerEntryGone { .. }) {
            queue.retain(|earlier| !supersedes(&event, earlier));
        }
        queue.push(event);
    }

    for event in urgent.into_iter().chain(deferred) {
        handle_event(cx, managers, event);
    }
}

fn handle_event(cx: &Context, managers: &Managers, event: KernelEvent) {
    match &event {
        KernelEvent::LinkChanged(link) => link_changed(cx, managers, link),
        KernelEvent::LinkGone { name, .. } => link_gone(cx, managers, name),
        KernelEvent::AddressesChanged => {
            if let Err(error) = host_ip::refresh_host_addresses(cx) {
                tracing::warn!(%error, "failed to read the host's IP addresses");
            }
            repair::reconcile_host(cx, managers);
        }
        KernelEvent::RulesChanged => cx.nftables.repair(&Owner::Host),
        KernelEvent::SandboxChanged(namespace) => {
            cx.readings.invalidate(namespace);
            follow_sysctls(cx, managers, namespace);
            follow_mac_addresses(cx, namespace);
        }
        KernelEvent::SandboxLinkGone { namespace, .. } => reconcile_sandbox(cx, managers, namespace),
        KernelEvent::NamespaceGone(namespace) => run_sandboxes::namespace_gone(cx, managers, namespace),
        KernelEvent::Overrun => {
            tracing::warn!("kernel events were dropped; running a full resync");
            managers.probe.close_listeners(|_| true);
            audit::audit(cx, managers, None);
            // A dropped event may have been the deletion of a namespace whose ID has since been reused.
            recover::watch_sandboxes(cx);
        }
        _ => {}
    }

    for manager in managers.iter() {
        for repair in manager.on_kernel_event(cx, &event) {
            run_repair(cx, managers, repair);
        }
    }
}

fn run_repair(cx: &Context, managers: &Managers, repair: Repair) {
    match repair {
        Repair::Network(id) => {
            let found = cx.registry.lock().networks.get(&id).cloned();
            if let Some(network) = &found {
                repair::reconcile_network(cx, managers, network);
            }
        }
        Repair::Endpoint(id) => {
            let found = cx.registry.lock().endpoint_with_network(&id);
            if let Some((network, endpoint)) = &found {
                repair::reconcile_endpoint(cx, managers, network, endpoint);
            }
        }
    }
}

/// Reconciles the networks that depend on `link` if they are degraded, or if it went down or lost carrier.
fn link_changed(cx: &Context, managers: &Managers, link: &plan::LinkInfo) {
    // After a brief carrier loss, the kernel may report only the recovery (net/core/link_watch.c).
    let lan_closed = managers.probe.close_listeners(|lan| lan.is_outdated_by(link));
    handoff_link::follow_docker_port(cx, managers, link);
    repair::track_parents(cx);

    let affected: Vec<Network> = {
        let registry = cx.registry.lock();
        let was_interrupted = lan_closed || !link.up || !link.carrier;
        registry
            .ready_networks()
            .filter(|network| depends_on(&registry, network, &link.name))
            .filter(|network| was_interrupted || is_degraded(&registry, network))
            .cloned()
            .collect()
    };
    repair_networks(cx, managers, &link.name, &affected);
}

fn is_degraded(registry: &Registry, network: &Network) -> bool {
    registry.networks.problem(&network.id).is_some() || registry.late_parents.contains_key(&network.id)
}

fn link_gone(cx: &Context, managers: &Managers, name: &str) {
    managers.probe.close_listeners(|lan| lan.interface.parent.as_str() == name);
    link_left_host(cx, managers, name);

    let affected: Vec<Network> = {
        let registry = cx.registry.lock();
        registry.ready_networks().filter(|n| depends_on(&registry, n, name)).cloned().collect()
    };
    repair_networks(cx, managers, name, &affected);
}

/// Repairs the `networks` that depend on the interface `changed`.
fn repair_networks(cx: &Context, managers: &Managers, changed: &str, networks: &[Network]) {
    if networks.is_empty() {
        return;
    }

    // The user may restart their own interfaces at will, and everything on top of them then needs repairs.
    let is_managed = cx.registry.lock().parents().values().any(|parent| parent.name.as_str() == changed);
    if !is_managed {
        cx.repairs.excuse();
    }

    repair::reconcile_host(cx, managers);
    for network in networks {
        repair::reconcile_network(cx, managers, network);
        managers.probe.probe_after_outage(cx, network);
    }
}

/// Records the sysctls of a container whose addresses have changed, which they do when it disables IPv6.
fn follow_sysctls(cx: &Context, managers: &Managers, namespace: &model::NamespaceId) {
    let ids: Vec<_> = cx.registry.lock().endpoints.inside(namespace).iter().map(|it| it.id.clone()).collect();
    for id in ids {
        if sysctls::followed_endpoint(cx, &id).is_none() {
            continue;
        }
        let Some(_guard) = cx.locks.try_endpoint(&id) else {
            cx.postponed_repairs.lock().insert(id);
            continue;
        };
        if let Err(error) = sysctls::follow(cx, managers, &id) {
            tracing::warn!(%error, "failed to record a container's sysctls; will retry");
        }
    }
}

/// Records and announces the MAC addresses that a container on a LAN has changed. The first announcement may have
/// come just before a chained CNI plugin set another one.
fn follow_mac_addresses(cx: &Context, namespace: &model::NamespaceId) {
    let ids: Vec<_> = cx.registry.lock().endpoints.inside(namespace).iter().map(|it| it.id.clone()).collect();
    for id in ids {
        let Some((network, endpoint)) = cx.registry.lock().committed_endpoint(&id) else { continue };
        if endpoint.ep_iface.mac.is_none() || network.settings.driver.is_overlay() || endpoint.is_guarded(&network) {
            continue;
        }

        let Some(observed) = sandbox::observe_endpoint(cx, &endpoint).unwrap_or_default().pop() else { continue };
        let link = LinkRef::from(&observed.info);
        let mut registry = cx.registry.lock();
        if registry.endpoints.mac_on_lan(&network, &endpoint) == link.mac {
            continue;
        }
        registry.endpoints.set_link(&id, link.clone());
        drop(registry);

        if endpoint.addresses().all(|address| observed.addresses.contains(&address)) {
            links::announce(cx, &network, &endpoint, &link);
        }
    }
}

fn reconcile_sandbox(cx: &Context, managers: &Managers, namespace: &model::NamespaceId) {
    let found: Vec<_> = {
        let registry = cx.registry.lock();
        let endpoints = registry.endpoints.inside(namespace);
        endpoints
            .into_iter()
            .filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
            .filter_map(|endpoint| Some((registry.networks.get(&endpoint.network)?.clone(), endpoint.clone())))
            .collect()
    };

    for (network, endpoint) in found {
        // Repair the overlay first, because the veth pair may have been deleted along with the overlay's namespace.
        if let Err(error) = managers.overlay.restore_lost_namespace(cx, &network) {
            tracing::warn!(network = %network.name, %error, "failed to repair overlay");
        }
        repair::reconcile_endpoint(cx, managers, &network, &endpoint);
    }
}

/// Returns whether handling `event` can be deferred without delaying packets.
fn can_wait(event: &KernelEvent) -> bool {
    matches!(event, KernelEvent::LinkChanged(_) | KernelEvent::LinkGone { .. } | KernelEvent::SandboxChanged(_))
}

/// Returns whether `event` makes `earlier` redundant.
fn supersedes(event: &KernelEvent, earlier: &KernelEvent) -> bool {
    match (event, earlier) {
        (KernelEvent::LinkChanged(now), KernelEvent::LinkChanged(before)) => {
            now.index == before.index && now.name == before.name
        }
        _ => event == earlier,
    }
}

/// Returns whether `link` is the network's parent or lies under it in a stack of managed parents.
fn depends_on(registry: &Registry, network: &Network, link: &str) -> bool {
    let lower = registry.parent_chain(network.parent.as_ref()).filter_map(|parent| parent.lower());
    network.parent.iter().chain(lower).any(|name| name.as_str() == link)
}

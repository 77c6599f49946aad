//! Following the kernel: a parent that comes or goes, a link that somebody deleted, a sandbox's end.

use crate::context::Context;
use crate::host::addresses::look_at_own_addresses;
use crate::host::links::waiting_name;
use crate::managers::Repair;
use crate::managers::overlay::namespace::reconcile_overlay;
use crate::managers::probe::background::probe_after_outage;
use crate::managers::set::Managers;
use crate::ops::reconcile::audit::audit;
use crate::ops::reconcile::recover::watch_sandboxes;
use crate::ops::reconcile::repair::{reconcile_endpoint, reconcile_host, reconcile_network};
use crate::ops::sandbox::namespace_gone;
use crate::persist::find_handoff;
use crate::registry::Registry;
use kernel::{Events, KernelEvent};
use model::{LinkName, Network, Stage};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// How often the watcher looks whether the engine stops, once the kernel tells nothing any more.
const TICK: Duration = Duration::from_millis(50);
/// How often published ports are tried again that other programs have.
const PORTS: Duration = Duration::from_secs(2);

/// A link is gone from the host's namespace: an engine may have taken it.
fn link_left_host(cx: &Context, managers: &Managers, name: &str) {
    let waiting = {
        let registry = cx.registry.lock();
        let staged = registry.runtimes.handoffs().values().filter(|h| h.stage == Stage::Staged);
        staged.map(|h| h.endpoint.clone()).find(|id| waiting_name(id) == name)
    };
    if let Some((network, endpoint, _)) = waiting.and_then(|id| find_handoff(cx, &id)) {
        reconcile_endpoint(cx, managers, &network, &endpoint);
    }
}

/// Tries again to keep the ports that other programs had: nobody tells when such a program ends. False: there are
/// none.
fn retry_ports(cx: &Context, managers: &Managers) -> bool {
    let waiting = managers.egress.endpoints_awaiting_ports();
    for id in &waiting {
        let found = cx.registry.lock().endpoint_with_network(id);
        match found {
            Some((network, endpoint)) => reconcile_endpoint(cx, managers, &network, &endpoint),
            None => managers.egress.release_ports(id),
        }
    }
    !waiting.is_empty()
}

/// Handles kernel events and runs the periodic audit, until shutdown.
pub(crate) fn watch_kernel(cx: &Context, managers: &Managers, events: &Events, audit_every: Duration) {
    let (mut audit_at, mut deaf) = (Instant::now() + audit_every, false);
    // The recovery may have found some taken.
    let mut ports_at = Some(Instant::now() + PORTS);
    loop {
        let next = ports_at.map_or(audit_at, |at| audit_at.min(at));
        let left = next.saturating_duration_since(Instant::now());
        let event = match deaf {
            false => events.recv_timeout(left),
            true => {
                std::thread::sleep(left.min(TICK));
                Err(RecvTimeoutError::Timeout)
            }
        };
        if cx.threads.is_stopping() {
            return;
        }
        match event {
            Ok(event) => hear_all(cx, managers, event, events),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                tracing::error!("kernel event stream closed; falling back to periodic checks");
                deaf = true;
            }
        }
        if Instant::now() >= audit_at {
            audit(cx, managers);
            audit_at = Instant::now() + audit_every;
        }
        if ports_at.is_none_or(|at| Instant::now() >= at) {
            ports_at = retry_ports(cx, managers).then(|| Instant::now() + PORTS);
        }
    }
}

/// What has come by now: of the same change told several times the last, and what packets wait for before the
/// host's links, whose changes the kernel's thread has kept for a bundle.
fn hear_all(cx: &Context, managers: &Managers, first: KernelEvent, events: &Events) {
    let (mut patient, mut urgent) = (Vec::new(), Vec::new());
    for event in [first].into_iter().chain(events.try_iter()) {
        let heard = if can_wait(&event) { &mut patient } else { &mut urgent };
        heard.retain(|earlier| !supersedes(&event, earlier));
        heard.push(event);
    }
    urgent.into_iter().chain(patient).for_each(|event| hear(cx, managers, event));
}

fn hear(cx: &Context, managers: &Managers, event: KernelEvent) {
    match &event {
        KernelEvent::LinkChanged(link) => link_changed(cx, managers, link),
        KernelEvent::LinkGone { name, .. } => link_gone(cx, managers, name),
        KernelEvent::AddressesChanged => {
            if let Err(error) = look_at_own_addresses(cx) {
                tracing::warn!(%error, "failed to read the host's IP addresses");
            }
            reconcile_host(cx, managers);
        }
        KernelEvent::SandboxLinkGone { namespace, .. } => reconcile_sandbox(cx, managers, namespace),
        KernelEvent::NamespaceGone(namespace) => namespace_gone(cx, managers, namespace),

        KernelEvent::Overrun => {
            tracing::warn!("kernel events were dropped; running a full resync");
            managers.probe.close_listeners(|_| true);
            audit(cx, managers);
            // The end of a namespace may be among them, and its number given to another.
            watch_sandboxes(cx);
        }
        _ => {}
    }
    for repair in managers.iter().flat_map(|manager| manager.on_kernel_event(cx, &event)) {
        match repair {
            Repair::Network(id) => {
                let found = cx.registry.lock().networks.get(&id).cloned();
                found.iter().for_each(|network| reconcile_network(cx, managers, network));
            }
            Repair::Endpoint(id) => {
                let found = cx.registry.lock().endpoint_with_network(&id);
                found.iter().for_each(|(network, endpoint)| reconcile_endpoint(cx, managers, network, endpoint));
            }
        }
    }
}

/// A link that some degraded network waits for, or one that went down or lost its carrier under a network.
fn link_changed(cx: &Context, managers: &Managers, link: &plan::LinkInfo) {
    // Of a short loss of the carrier the kernel may tell only the end (net/core/link_watch.c).
    let lan_closed = managers.probe.close_listeners(|lan| lan.is_outdated_by(link));

    let concerned: Vec<Network> = {
        let registry = cx.registry.lock();
        let waits = |n: &&Network| registry.networks.fault(&n.id).is_some();
        registry
            .ready_networks()
            .filter(|n| rests_on(&registry, n, &link.name) && (waits(n) || lan_closed || !link.up || !link.carrier))
            .cloned()
            .collect()
    };
    repair_networks(cx, managers, &concerned);
}

fn link_gone(cx: &Context, managers: &Managers, name: &str) {
    managers.probe.close_listeners(|lan| lan.place.parent.as_str() == name);
    link_left_host(cx, managers, name);

    let concerned: Vec<Network> = {
        let registry = cx.registry.lock();

        registry.ready_networks().filter(|n| rests_on(&registry, n, name)).cloned().collect()
    };
    repair_networks(cx, managers, &concerned);
}

fn repair_networks(cx: &Context, managers: &Managers, networks: &[Network]) {
    if networks.is_empty() {
        return;
    }
    reconcile_host(cx, managers);
    for network in networks {
        reconcile_network(cx, managers, network);
        probe_after_outage(&managers.probe, cx, network);
    }
}

fn reconcile_sandbox(cx: &Context, managers: &Managers, namespace: &model::NamespaceId) {
    let found: Vec<_> = {
        let registry = cx.registry.lock();
        let pair = |e: &&model::Endpoint| Some((registry.networks.get(&e.network)?.clone(), (*e).clone()));
        let endpoints = registry.endpoints.inside(namespace);
        endpoints.iter().filter(|e| !registry.endpoints.is_changing(&e.id)).filter_map(pair).collect()
    };
    for (network, endpoint) in found {
        // The other end of its link may have gone with the overlay's namespace.
        if let Err(error) = reconcile_overlay(&managers.overlay, cx, &network) {
            tracing::warn!(network = %network.name, %error, "failed to repair overlay");
        }
        reconcile_endpoint(cx, managers, &network, &endpoint);
    }
}

/// Whether nothing is lost if an event is heard a moment later: nobody's packet waits for it.
fn can_wait(event: &KernelEvent) -> bool {
    matches!(event, KernelEvent::LinkChanged(_) | KernelEvent::LinkGone { .. })
}

/// Whether an event says all that an earlier one said.
fn supersedes(event: &KernelEvent, earlier: &KernelEvent) -> bool {
    match (event, earlier) {
        (KernelEvent::LinkChanged(now), KernelEvent::LinkChanged(before)) => {
            now.index == before.index && now.name == before.name
        }
        _ => event == earlier,
    }
}

/// Whether a network's parent is this link, or a provisioned one above it.
fn rests_on(registry: &Registry, network: &Network, link: &str) -> bool {
    let mut next: Option<&LinkName> = network.parent.as_ref();
    while let Some(name) = next {
        if name.as_str() == link {
            return true;
        }
        next = registry.parents().get(name).and_then(|p| p.lower());
    }
    false
}

//! Confirms the leases of running containers whenever their LAN may have changed (RFC 2131 section 3.7).
//!
//! The signs are a carrier that returns, a new subnet on the parent, and a gateway that stops or resumes responding.
//! They only bring a renewal forward. An address changes only when a server grants another one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::KernelEvent;
use model::view::Finding;
use model::{Endpoint, FindingCode, Lease, Network, NetworkId, Subject};

use crate::context::Context;
use crate::interfaces::{lan, mac_filter};
use crate::managers::dhcp::watched_lan::{ParentState, WatchedLan};
use crate::managers::dhcp::{DhcpManager, watched_lan};

/// The number of tests in a row that a gateway must fail to count as silent.
const SILENT_TESTS: u32 = 2;

impl DhcpManager {
    /// Starts to watch the network's LAN, unless it is watched already.
    pub(super) fn watch_lan(&self, cx: &Context, network: &Network) {
        if !self.lans.lock().contains_key(&network.id) {
            self.observe_parent(cx, network);
        }
    }

    /// Reads the parents that `event` may have changed.
    pub(super) fn follow_parents(&self, cx: &Context, event: &KernelEvent) {
        let link = match event {
            KernelEvent::LinkChanged(link) => Some(link),
            KernelEvent::AddressesChanged => None,
            _ => return,
        };

        let watched = Vec::from_iter(self.lans.lock().iter().map(|(id, lan)| (id.clone(), lan.parent.connected)));
        for (id, connected) in watched {
            let registry = cx.registry.lock();
            let Some(network) = registry.networks.get(&id) else { continue };
            let Some(parent) = &network.parent else { continue };
            if link.is_some_and(|link| link.name != parent.as_str() || watched_lan::connected_index(link) == connected)
            {
                continue;
            }
            let network = network.clone();
            drop(registry);

            // After a short loss of carrier, `observe_parent` may find the carrier back already, and see no change.
            // Record the loss from the event, so that the leases are still confirmed.
            if link.is_some()
                && let Some(lan) = self.lans.lock().get_mut(&id)
            {
                lan.parent.connected = None;
            }
            self.observe_parent(cx, &network);
        }
    }

    /// Compares the network's parent with its previous state.
    pub(super) fn observe_parent(&self, cx: &Context, network: &Network) {
        let Ok(parent) = ParentState::read(cx, network) else { return };

        let mut lans = self.lans.lock();
        let Some(lan) = lans.get_mut(&network.id) else {
            lans.insert(network.id.clone(), WatchedLan { parent, failed_tests: 0, has_changed: false });
            return;
        };

        let differs = parent.connected != lan.parent.connected || !parent.subnets.is_subset(&lan.parent.subnets);
        if parent.connected.is_some() && differs {
            self.silence.lock().remove(&network.id);
            lan.has_changed = true;
            cx.threads.signal.wake();
        }
        lan.parent = parent;
    }

    /// Returns whether the gateway of the oldest lease on the network with the ID `subject` responds, or `None` if
    /// there is none.
    pub(crate) fn check_gateway(&self, cx: &Context, subject: &str) -> Option<bool> {
        let (network, lease) = {
            let registry = cx.registry.lock();
            let network = registry.network(subject).ok()?;
            let endpoints = registry.endpoints.on(&network.id).into_iter();
            let leases = endpoints.filter_map(|endpoint| self.lease(&endpoint.id)).map(|held| held.lease);
            (network.clone(), leases.filter(|lease| lease.default_gateway().is_some()).min_by_key(|lease| lease.since)?)
        };
        let responds = gateway_responds(cx, &network, &lease)?;

        let mut lans = self.lans.lock();
        let lan = lans.get_mut(&network.id)?;
        let has_returned = responds && lan.failed_tests >= SILENT_TESTS;
        lan.failed_tests = if responds { 0 } else { lan.failed_tests.saturating_add(1) };

        // A silent gateway may have been replaced, and the DHCP server may name the new one only later. While the
        // silence lasts, confirm the leases again, with exponential backoff.
        if has_returned || (lan.failed_tests >= SILENT_TESTS && lan.failed_tests.is_power_of_two()) {
            lan.has_changed = true;
            cx.threads.signal.wake();
        }
        Some(responds)
    }

    /// Makes the leases on changed LANs due. Runs between renewals, which discard their result if the lease changes.
    pub(super) fn schedule_confirmations(&self, cx: &Context) {
        let mut changed: Vec<NetworkId> = Vec::new();
        for (id, lan) in &mut *self.lans.lock() {
            if std::mem::take(&mut lan.has_changed) {
                changed.push(id.clone());
            }
        }

        let now = cx.config.clock.now();
        let registry = cx.registry.lock();
        let mut endpoints = self.endpoints.lock();
        for endpoint in changed.iter().flat_map(|id| registry.endpoints.on(id)) {
            let Some(addresses) = endpoints.get_mut(&endpoint.id) else { continue };
            if let Some(held) = &mut addresses.lease {
                held.doubt(now);
            }
            if let Some(held) = &mut addresses.lease6 {
                held.doubt(now);
                cx.threads.signal.wake();
            }
        }
    }

    /// Reports the `endpoints` that were left behind when the host moved to another subnet.
    pub(super) fn check_subnet(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
        let Some(parent) = self.lans.lock().get(&network.id).map(|lan| lan.parent.clone()) else { return Vec::new() };

        let mut gateways = BTreeMap::new();
        let mut findings = Vec::new();
        for endpoint in endpoints {
            let Some(held) = self.lease(&endpoint.id) else { continue };
            if held.doubted_since.is_none() && !held.is_unconfirmed() {
                continue;
            }

            let lease = held.lease;
            let Some(subnet) = parent.other_subnet(&lease) else { continue };
            let Some(gateway) = lease.default_gateway() else { continue };
            // A responding gateway proves that the LAN has both subnets.
            if *gateways.entry(gateway).or_insert_with(|| gateway_responds(cx, network, &lease)) != Some(false) {
                continue;
            }

            let problem = format!(
                "gateway {gateway} of the lease for {} does not respond, and this host is in subnet {subnet}; hint: {}",
                lease.address,
                advice(network, subnet)
            );
            findings.push(Finding::new(
                FindingCode::DhcpSubnetChanged,
                Subject::Endpoint,
                endpoint.display_name(),
                problem,
            ));
        }
        findings
    }
}

/// Says what keeps the containers of `network` from getting leases in `subnet`.
fn advice(network: &Network, subnet: IpNet) -> &'static str {
    if !network.subnets.iter().any(|known| known.learned || known.prefix.contains(&subnet)) {
        "recreate the network without --subnet (`subnet` in Compose), so that it follows the DHCP server"
    } else if !network.settings.dhcp_client.servers.is_empty() {
        "check that the network's dhcp_servers option lists the new DHCP server"
    } else {
        "the daemon is asking for a new lease; if this persists, check the DHCP server"
    }
}

/// Returns whether to look for another server if none confirms `lease`. While its gateway responds, the lease works,
/// and a stray server must not replace it.
pub(super) fn may_have_moved(cx: &Context, network: &Network, lease: &Lease) -> bool {
    gateway_responds(cx, network, lease) != Some(true)
}

/// Probes the gateway of `lease`. Returns `None` if there is none, or if it cannot be probed.
fn gateway_responds(cx: &Context, network: &Network, lease: &Lease) -> Option<bool> {
    let gateway = IpAddr::V4(lease.default_gateway()?);
    let lan = lan::lan_interface(cx, network)?;
    if !network.settings.probe || !lan::is_connected(cx, &lan.parent) {
        return None;
    }

    // Probes from the parent reach neither this host nor its containers.
    if is_on_this_host(cx, gateway) {
        return Some(true);
    }
    mac_filter::responds_to_host(cx, &lan, gateway)
}

fn is_on_this_host(cx: &Context, address: IpAddr) -> bool {
    let registry = cx.registry.lock();
    let mut containers = registry.endpoints.values().flat_map(|endpoint| endpoint.ep_iface.addresses());
    registry.addresses.excluded.is_local(address) || containers.any(|own| own.addr() == address)
}

#[cfg(test)]
mod tests;

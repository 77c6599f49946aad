//! Detects duplicate IP addresses and unresponsive gateways on a LAN.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::Netns;
use ledger::Holder;
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, MacAddr, Network, Problem, Subject};

use crate::context::Context;
use crate::context::events::EventKind;
use crate::interfaces::{lan, namespaces, sandbox};
use crate::managers::probe::duplicates::DuplicateMac;
use crate::managers::probe::lan_listener::{LanListener, REPLY_WAIT, Replies, Review};
use crate::managers::probe::{ProbeManager, duplicates, listen};
use crate::registry::{Registry, runtime_networks};

const GATEWAY_TIMEOUT: Duration = Duration::from_millis(100);
/// Minimum interval between conflict reports for one endpoint.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How long a reported conflict is remembered, so that it is not reported again.
const REPORT_RETENTION: Duration = Duration::from_hours(1);

impl ProbeManager {
    /// Emits an event for each new address conflict, but at most one per endpoint and minute.
    ///
    /// Checks the endpoints whose address another device was seen using, or all endpoints if probes may have been lost.
    pub(super) fn report_conflicts(&self, cx: &Context, lan: &Arc<LanListener>, network: &Network, review: &Review) {
        if !review.repeat && review.senders.is_empty() {
            return;
        }

        let candidates: Vec<Endpoint> = {
            let registry = cx.registry.lock();
            registry
                .endpoints
                .on(&network.id)
                .into_iter()
                .filter(|endpoint| review.repeat || !senders_of(review, endpoint).is_empty())
                .filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
                .cloned()
                .collect()
        };
        let examined = if review.repeat { candidates } else { record_suspects(cx, lan, review, candidates) };

        for (endpoint, problem) in self.conflicts(cx, network, &examined) {
            if self.mark_reported(&endpoint.id, &problem.reason) {
                let attributes = problem.into_attributes();
                cx.events.emit(
                    EventKind::ENDPOINT_CONFLICT,
                    endpoint.id.as_str(),
                    &endpoint.display_name(),
                    &attributes,
                );
            }
        }
    }

    /// Marks a conflict as reported. Returns `false` if it already was, or if `endpoint` had another one recently.
    fn mark_reported(&self, endpoint: &EndpointId, conflict: &str) -> bool {
        let mut reported = self.reported.lock();
        reported.retain(|_, (_, at)| at.elapsed() < REPORT_RETENTION);

        let is_new =
            reported.get(endpoint).is_none_or(|(last, at)| last != conflict && at.elapsed() >= REPORT_INTERVAL);
        if is_new {
            reported.insert(endpoint.clone(), (conflict.to_owned(), Instant::now()));
        }
        is_new
    }

    /// Probes the addresses of `endpoints` and returns a problem for each one that another device also uses.
    pub(super) fn conflicts<'a>(
        &self,
        cx: &Context,
        network: &Network,
        endpoints: &'a [Endpoint],
    ) -> Vec<(&'a Endpoint, Problem)> {
        if endpoints.is_empty() {
            return Vec::new();
        }
        let Some(lan) = self.ensure_listener(cx, network) else { return Vec::new() };

        let mut owners: BTreeMap<IpAddr, (&Endpoint, Vec<MacAddr>)> = BTreeMap::new();
        for endpoint in endpoints {
            for address in endpoint.ep_iface.addresses() {
                owners.insert(address.addr(), (endpoint, macs_of(cx, endpoint)));
            }
        }
        let is_own = |(address, mac): &(IpAddr, MacAddr)| owners.get(address).is_some_and(|(_, own)| own.contains(mac));

        let addresses: Vec<IpAddr> = owners.keys().copied().collect();
        let probe = lan.probe(&addresses);
        let external = probe.replies(REPLY_WAIT).into_iter().filter(|reply| !is_own(reply)).collect();
        lan.find_proxies(network, &addresses, &external, REPLY_WAIT);

        let mut others: Replies =
            probe.owners(Duration::ZERO).iter().map(|sender| (sender.address, sender.mac)).collect();
        others.retain(|reply| !is_own(reply));
        others.retain(|(address, mac)| owners.get(address).is_some_and(|(owner, _)| !has_link_with(cx, owner, *mac)));
        let parent = &lan.interface.parent;
        let on_lan = others.into_iter().map(|(address, mac)| (address, format!("{mac} on {parent}")));

        // The probes above cannot tell a container from its twin on another host, which has the same MAC address.
        let mut conflicts = Vec::new();
        for (address, mac) in duplicates::answers_of_other_machines(cx, network, &addresses) {
            let Some((endpoint, _)) = owners.get(&address) else { continue };
            // The container's interface on another parent answers from the wire too, but with another MAC address.
            if !interface_macs(&cx.registry.lock(), endpoint).contains(&mac) {
                continue;
            }
            if has_host_specific_mac(cx, network, endpoint) {
                let container = endpoint.display_name();
                self.record_sighting(DuplicateMac { network: network.id.clone(), container, address, mac });
            }
            let problem = format!(
                "IP address {address} is also used by {mac} on {parent} (duplicate MAC address); hint: {}",
                duplicates::duplicate_mac_hint(network)
            );
            conflicts.push((*endpoint, Problem::new(FindingCode::AddressConflict, problem)));
        }

        // Probes do not reach this host, so check its addresses separately.
        let registry = cx.registry.lock();
        let on_host =
            registry.host_addresses_on(network).map(|(link, address)| (*address, format!("this host on {link}")));

        for (address, owner) in on_lan.chain(on_host) {
            let Some((endpoint, _)) = owners.get(&address) else { continue };
            let problem =
                format!("IP address {address} is also used by {owner}; hint: change one of the two addresses");
            conflicts.push((*endpoint, Problem::new(FindingCode::AddressConflict, problem)));
        }
        conflicts
    }
}

/// Returns the senders in `review` that used one of the endpoint's addresses.
fn senders_of(review: &Review, endpoint: &Endpoint) -> Vec<(IpAddr, MacAddr)> {
    endpoint
        .ep_iface
        .addresses()
        .map(|address| address.addr())
        .flat_map(|address| review.senders.range((address, MacAddr([0; 6]))..=(address, MacAddr([0xff; 6]))))
        .copied()
        .collect()
}

/// Records the new devices that used the addresses of `endpoints`, and returns the affected endpoints.
fn record_suspects(cx: &Context, lan: &LanListener, review: &Review, endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    let mut affected = Vec::new();
    for endpoint in endpoints {
        let has_new_suspect = record_suspect(cx, lan, review, &endpoint);
        if has_new_suspect {
            affected.push(endpoint);
        }
    }
    affected
}

/// Records the first new device that used one of the endpoint's addresses, and returns whether there was one.
fn record_suspect(cx: &Context, lan: &LanListener, review: &Review, endpoint: &Endpoint) -> bool {
    let own = macs_of(cx, endpoint);
    for sender in senders_of(review, endpoint).into_iter().filter(|(_, mac)| !own.contains(mac)) {
        if lan.add_suspect(sender) {
            return true;
        }
    }
    false
}

/// Returns all MAC addresses from which an endpoint may reply.
///
/// Any interface in a namespace can reply for any of its addresses (`arp_ignore` in ip-sysctl), and a container can
/// change its MAC address.
fn macs_of(cx: &Context, endpoint: &Endpoint) -> Vec<MacAddr> {
    let registry = cx.registry.lock();
    let all = registry.endpoints.inside(&endpoint.attachment.namespace).into_iter().chain([endpoint]);
    all.flat_map(|sibling| interface_macs(&registry, sibling)).collect()
}

/// Returns the current and the assigned MAC address of an endpoint's own interface.
fn interface_macs(registry: &Registry, endpoint: &Endpoint) -> Vec<MacAddr> {
    let current = registry.endpoints.link(&endpoint.id).and_then(|link| link.mac);
    current.into_iter().chain(endpoint.ep_iface.mac).collect()
}

/// Returns whether the container of `endpoint` has any interface with `mac`. Unlike [`macs_of`], this asks the kernel,
/// and so also finds the interfaces of other network drivers.
fn has_link_with(cx: &Context, endpoint: &Endpoint, mac: MacAddr) -> bool {
    let netns = namespaces::netns_of(&endpoint.attachment);
    if netns == Netns::Host {
        return false;
    }
    let links = sandbox::observe_all(cx, &netns).unwrap_or_default();
    links.iter().any(|link| link.info.lower_elsewhere && link.info.mac == Some(mac))
}

/// Returns whether the MAC address of `endpoint` derives from this host's ID, so that only a copy of the host can have
/// it too. Other MAC addresses derive from the IP address, or were chosen by the user.
fn has_host_specific_mac(cx: &Context, network: &Network, endpoint: &Endpoint) -> bool {
    let mut identities = vec![endpoint.name.to_string()];
    identities.extend(Holder::of(endpoint).identity());
    identities.extend(endpoint.owner.as_ref().map(ToString::to_string));
    identities.iter().any(|name| Some(dhcp::stable_mac(&cx.this_host.id, &network.name, name)) == endpoint.ep_iface.mac)
}

/// Reports a gateway that does not respond and is probably misconfigured.
///
/// A subnet may legitimately have no router, so this requires more evidence: the host uses a different gateway, or the
/// subnet comes from Docker's default pools. A gateway in another subnet than the host's counts only if `is_used`.
pub(super) fn wrong_gateway(cx: &Context, network: &Network, is_used: bool) -> Option<Finding> {
    if !network.settings.probe || network.settings.internal {
        return None;
    }
    let interface = lan::lan_interface(cx, network)?;
    let subnet = network.subnets.iter().find(|subnet| !subnet.is_ipv6())?;
    // Leases supply the gateway of a learned subnet, and the DHCP manager reports those that the LAN has left behind.
    if subnet.learned {
        return None;
    }
    let gateway = subnet.gateway?;
    let is_from_docker_pool = ipam::local_default_pools().iter().any(|pool| pool.has_block(&subnet.prefix));

    let Ok(Some(link)) = cx.kernel.host_link(&interface.parent) else { return None };
    let addresses = cx.kernel.host_addresses(Some(link.index)).ok()?;
    let own = addresses.iter().map(|observed| observed.address.trunc()).find(|own| own.addr().is_ipv4())?;
    let routes = cx.kernel.host_routes(Some(link.index)).ok()?;
    let default = routes.iter().filter(|route| route.route.destination.prefix_len() == 0);
    let router = default.filter_map(|route| route.route.via).find(IpAddr::is_ipv4);

    let parent = interface.parent;
    let (known, hint) = match (network.subnet_of(own.addr()), router) {
        (None, _) if network.settings.dhcp => return None,
        (None, _) if (is_used && router.is_some()) || is_from_docker_pool => {
            let hint = format!(
                "recreate the network with --ipam-driver trunkline --subnet {own}, and with any gateway and IP range \
                 inside that subnet"
            );
            (format!("the network's addresses are outside the LAN: this host's subnet is {own}"), hint)
        }
        (Some(_), Some(router)) if router != gateway => {
            let hint = if runtime_networks::uses_docker_ipam(network) {
                format!("recreate the network with --gateway {router}")
            } else {
                format!("run `trunkline network update --gateway {router} {}`", network.name)
            };
            (format!("this host's gateway is {router}"), hint)
        }
        _ => return None,
    };

    let responds = gateway_responds(cx, network)?;
    if responds {
        return None;
    }
    let problem = format!("gateway {gateway} does not respond on {parent} ({known}); hint: {hint}");
    Some(Finding::new(FindingCode::GatewayUnreachable, Subject::Network, &network.name, problem))
}

/// Probes the network's IPv4 gateway. Returns `None` if there is none, or if it cannot be probed.
pub(crate) fn gateway_responds(cx: &Context, network: &Network) -> Option<bool> {
    if !network.settings.probe {
        return None;
    }

    let subnet = network.subnets.iter().find(|subnet| !subnet.is_ipv6())?;
    let gateway = subnet.gateway?;
    let interface = lan::lan_interface(cx, network)?;
    let listener = listen::open_listener(cx, interface)?;

    let replies = Arc::new(listener).probe(&[gateway]).replies(GATEWAY_TIMEOUT);
    Some(!replies.is_empty())
}

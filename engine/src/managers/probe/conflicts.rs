//! What is wrong on a LAN: addresses with two owners, and gateways that nobody has.

use crate::context::Context;
use crate::events::Notice;
use crate::host::lan::lan_place;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::lan::{Answers, Lan, MOMENT, Review};
use crate::managers::probe::listen::{listen_at, open_lan};
use kernel::LanInterface;
use model::view::Finding;
use model::{Driver, Endpoint, FindingCode, MacAddr, MacvlanMode, Network, Problem};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a gateway has to answer.
const GATEWAY: Duration = Duration::from_millis(100);

/// Tells in the events and the log of second owners, once each. It examines the endpoints whose address somebody
/// else was heard with, or all if earlier probes may have been lost.
pub(super) fn tell_conflicts(manager: &ProbeManager, cx: &Context, lan: &Arc<Lan>, network: &Network, review: &Review) {
    let senders = |e: &Endpoint| {
        let with = |address| review.senders.range((address, MacAddr([0; 6]))..=(address, MacAddr([0xff; 6])));
        e.ep_iface.addresses().map(|address| address.addr()).flat_map(with).copied().collect::<Vec<_>>()
    };
    let mut examined: Vec<Endpoint> = {
        let registry = cx.registry.lock();
        let all = registry.endpoints.on(&network.id).into_iter();
        all.filter(|e| (review.repeat || !senders(e).is_empty()) && !registry.endpoints.is_changing(&e.id))
            .cloned()
            .collect()
    };
    examined.retain(|endpoint| {
        let own = macs_of(cx, endpoint);
        review.repeat
            || senders(endpoint)
                .into_iter()
                .any(|(address, mac)| !own.contains(&mac) && lan.note_suspect((address, mac)))
    });
    for Finding { code, name, problem, hint, .. } in conflicts(manager, cx, network, &examined) {
        let Some(endpoint) = examined.iter().find(|endpoint| endpoint.name.as_str() == name) else { continue };
        if lan.note_told(&problem) {
            let attributes = Problem { code, reason: problem, hint }.into_attributes();
            cx.events.emit(Notice::EndpointConflict, endpoint.id.as_str(), &name, &attributes);
        }
    }
}

/// Endpoints whose addresses somebody else on the LAN has, too.
pub(super) fn conflicts(
    manager: &ProbeManager,
    cx: &Context,
    network: &Network,
    endpoints: &[Endpoint],
) -> Vec<Finding> {
    let Some(lan) = endpoints.first().and_then(|_| open_lan(manager, cx, network)) else { return Vec::new() };
    let owners: BTreeMap<IpAddr, (&Endpoint, Vec<MacAddr>)> = endpoints
        .iter()
        .flat_map(|e| e.ep_iface.addresses().map(move |address| (address.addr(), (e, macs_of(cx, e)))))
        .collect();
    let is_own = |(address, mac): &(IpAddr, MacAddr)| owners.get(address).is_some_and(|(_, own)| own.contains(mac));
    let addresses: Vec<IpAddr> = owners.keys().copied().collect();
    let probe = lan.probe(&addresses);
    let strangers = probe.answers(MOMENT).into_iter().filter(|answer| !is_own(answer)).collect();
    lan.find_proxies(network, &addresses, &strangers, MOMENT);
    let mut others: Answers = probe.owners(Duration::ZERO).iter().map(|by| (by.address, by.mac)).collect();
    others.retain(|answer| !is_own(answer));
    others.extend(ask_the_wire(cx, network, &addresses).into_iter().filter(is_own));
    let on_lan = others.into_iter().map(|answer @ (address, mac)| {
        let both = if is_own(&answer) { " (duplicate MAC address)" } else { "" };
        (address, format!("{mac} on {}{both}", lan.place.parent))
    });
    // No probe reaches the host itself.
    let registry = cx.registry.lock();
    let on_host = registry.own_addresses_on(network).map(|(link, address)| (*address, format!("this host on {link}")));
    let finding = |(address, who): (IpAddr, String)| {
        let problem = format!("IP address {address} is also used by {who}; hint: change one of the two addresses");
        Some(Finding::new(FindingCode::AddressConflict, "endpoint", &owners.get(&address)?.0.name, problem))
    };
    on_lan.chain(on_host).filter_map(finding).collect()
}

/// The MAC addresses by which an endpoint may answer. The kernel answers by each link of a namespace for the
/// addresses of all of them (ip-sysctl: arp_ignore), and a link's owner may change its MAC address.
fn macs_of(cx: &Context, endpoint: &Endpoint) -> Vec<MacAddr> {
    let registry = cx.registry.lock();
    let all = registry.endpoints.inside(&endpoint.attachment.namespace).into_iter().chain([endpoint]);
    all.flat_map(|e| [registry.endpoints.link(&e.id).and_then(|link| link.mac), e.ep_iface.mac]).flatten().collect()
}

/// Who else has these addresses: what the parent itself asks does not reach the macvlan endpoints of this host. MAC
/// addresses follow from IPv4 addresses, so that another host may give out both.
fn ask_the_wire(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Answers {
    // In the other modes a switch may send the questions back.
    let bridge = network.settings.driver == Driver::Macvlan { mode: MacvlanMode::Bridge };
    let Some(place) = lan_place(cx, network).filter(|_| bridge) else { return Answers::new() };
    let wire = listen_at(cx, LanInterface { use_macvlan: false, ..place });
    let owners = wire.into_iter().flat_map(|wire| Arc::new(wire).probe(addresses).owners(MOMENT));
    // A reply from one local endpoint to another also arrives on the parent, and must not count as a duplicate.
    owners.filter(|owner| !owner.for_other_host).map(|owner| (owner.address, owner.mac)).collect()
}

/// Tells of a network whose gateway nobody on its LAN has, where this host knows better: it has another router,
/// or the subnet is one that Docker chooses where nobody names the LAN's. A LAN may have subnets without a router.
pub(super) fn wrong_gateway(cx: &Context, network: &Network) -> Option<Finding> {
    let place = lan_place(cx, network).filter(|_| network.settings.probe && !network.settings.internal)?;
    let subnet = network.subnets.iter().find(|subnet| !subnet.is_ipv6())?;
    let (gateway, dockers) = (subnet.gateway?, ipam::local_default_pools());
    let index = cx.kernel.host_link(&place.parent).ok()??.index;
    let addresses = cx.kernel.host_addresses(Some(index)).ok()?;
    let own = addresses.iter().map(|seen| seen.address).find(|own| own.addr().is_ipv4())?.trunc();
    let routes = cx.kernel.host_routes(Some(index)).ok()?;
    let default = routes.iter().filter(|route| route.route.destination.prefix_len() == 0);
    let router = default.filter_map(|route| route.route.via).find(IpAddr::is_ipv4);
    let parent = place.parent.clone();
    let (known, options) = match (network.subnet_of(own.addr()), router) {
        (None, _) if dockers.iter().any(|pool| pool.has_block(&subnet.prefix)) => {
            (format!("this host's subnet is {own}"), format!("--ipam-driver trunkline --subnet {own}"))
        }
        (Some(_), Some(router)) if router != gateway => {
            (format!("this host's gateway is {router}"), format!("--gateway {router}"))
        }
        _ => return None,
    };
    // What can't be asked now is not known to be missing.
    if !Arc::new(listen_at(cx, place)?).probe(&[gateway]).answers(GATEWAY).is_empty() {
        return None;
    }
    let problem =
        format!("gateway {gateway} does not respond on {parent} ({known}); hint: recreate the network with {options}");
    Some(Finding::new(FindingCode::GatewayUnreachable, "network", &network.name, problem))
}

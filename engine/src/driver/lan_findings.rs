//! What is wrong on a LAN: addresses with two owners, and gateways that nobody has.

use crate::Engine;
use crate::parts::events::Notice;
use crate::parts::lan::{Answers, Lan, MOMENT, Review};
use kernel::LanInterface;
use model::view::Finding;
use model::{Driver, Endpoint, FindingCode, MacAddr, MacvlanMode, Network, Problem};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a gateway has to answer.
const GATEWAY: Duration = Duration::from_millis(100);

impl Engine {
    /// Tells in the events and the log of second owners, once each. It examines the endpoints whose address somebody
    /// else was heard with, or all if earlier probes may have been lost.
    pub(crate) fn tell_conflicts(&self, lan: &Arc<Lan>, network: &Network, review: &Review) {
        let senders = |e: &Endpoint| {
            let with = |address| review.senders.range((address, MacAddr([0; 6]))..=(address, MacAddr([0xff; 6])));
            e.ep_iface.addresses().map(|address| address.addr()).flat_map(with).copied().collect::<Vec<_>>()
        };
        let mut examined: Vec<Endpoint> = {
            let state = self.state();
            let all = state.endpoints.on(&network.id).into_iter();
            all.filter(|e| (review.repeat || !senders(e).is_empty()) && !state.endpoints.is_changing(&e.id))
                .cloned()
                .collect()
        };
        examined.retain(|endpoint| {
            let own = self.macs_of(endpoint);
            review.repeat
                || senders(endpoint)
                    .into_iter()
                    .any(|(address, mac)| !own.contains(&mac) && lan.note_suspect((address, mac)))
        });
        for Finding { code, name, problem, hint, .. } in self.conflicts(network, &examined) {
            let Some(endpoint) = examined.iter().find(|endpoint| endpoint.name.as_str() == name) else { continue };
            if lan.note_told(&problem) {
                let attributes = Problem { code, reason: problem, hint }.into_attributes();
                self.emit(Notice::EndpointConflict, endpoint.id.as_str(), &name, &attributes);
            }
        }
    }

    /// Endpoints whose addresses somebody else on the LAN has, too.
    pub(crate) fn conflicts(&self, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
        let Some(lan) = endpoints.first().and_then(|_| self.open_lan(network)) else { return Vec::new() };
        let owners: BTreeMap<IpAddr, (&Endpoint, Vec<MacAddr>)> = endpoints
            .iter()
            .flat_map(|e| e.ep_iface.addresses().map(move |address| (address.addr(), (e, self.macs_of(e)))))
            .collect();
        let is_own = |(address, mac): &(IpAddr, MacAddr)| owners.get(address).is_some_and(|(_, own)| own.contains(mac));
        let addresses: Vec<IpAddr> = owners.keys().copied().collect();
        let probe = lan.probe(&addresses);
        let strangers = probe.answers(MOMENT).into_iter().filter(|answer| !is_own(answer)).collect();
        lan.find_proxies(network, &addresses, &strangers, MOMENT);
        let mut others: Answers = probe.owners(Duration::ZERO).iter().map(|by| (by.address, by.mac)).collect();
        others.retain(|answer| !is_own(answer));
        others.extend(self.ask_the_wire(network, &addresses).into_iter().filter(is_own));
        let on_lan = others.into_iter().map(|answer @ (address, mac)| {
            let both = if is_own(&answer) { " (duplicate MAC address)" } else { "" };
            (address, format!("{mac} on {}{both}", lan.place.parent))
        });
        // No probe reaches the host itself.
        let state = self.state();
        let on_host = state.own_addresses_on(network).map(|(link, address)| (*address, format!("this host on {link}")));
        let finding = |(address, who): (IpAddr, String)| {
            let problem = format!("IP address {address} is also used by {who}; hint: change one of the two addresses");
            Some(Finding::new(FindingCode::AddressConflict, "endpoint", &owners.get(&address)?.0.name, problem))
        };
        on_lan.chain(on_host).filter_map(finding).collect()
    }

    /// The MAC addresses by which an endpoint may answer. The kernel answers by each link of a namespace for the
    /// addresses of all of them (ip-sysctl: arp_ignore), and a link's owner may change its MAC address.
    fn macs_of(&self, endpoint: &Endpoint) -> Vec<MacAddr> {
        let state = self.state();
        let all = state.endpoints.inside(&endpoint.attachment.namespace).into_iter().chain([endpoint]);
        all.flat_map(|e| [state.endpoints.link(&e.id).and_then(|link| link.mac), e.ep_iface.mac]).flatten().collect()
    }

    /// Who else has these addresses: what the parent itself asks does not reach the macvlan endpoints of this host. MAC
    /// addresses follow from IPv4 addresses, so that another host may give out both.
    fn ask_the_wire(&self, network: &Network, addresses: &[IpAddr]) -> Answers {
        // In the other modes a switch may send the questions back.
        let bridge = network.settings.driver == Driver::Macvlan { mode: MacvlanMode::Bridge };
        let Some(place) = self.lan_place(network).filter(|_| bridge) else { return Answers::new() };
        let wire = self.listen_at(LanInterface { use_macvlan: false, ..place });
        wire.map(|wire| Arc::new(wire).probe(addresses).answers(MOMENT)).unwrap_or_default()
    }

    /// Tells of a network whose gateway nobody on its LAN has, where this host knows better: it has another router,
    /// or the subnet is one that Docker chooses where nobody names the LAN's. A LAN may have subnets without a router.
    pub(crate) fn wrong_gateway(&self, network: &Network) -> Option<Finding> {
        let place = self.lan_place(network).filter(|_| network.settings.probe && !network.settings.internal)?;
        let subnet = network.subnets.iter().find(|subnet| !subnet.is_ipv6())?;
        let (gateway, dockers) = (subnet.gateway?, ipam::local_default_pools());
        let index = self.kernel.host_link(&place.parent).ok()??.index;
        let addresses = self.kernel.host_addresses(Some(index)).ok()?;
        let own = addresses.iter().map(|seen| seen.address).find(|own| own.addr().is_ipv4())?.trunc();
        let routes = self.kernel.host_routes(Some(index)).ok()?;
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
        if !Arc::new(self.listen_at(place)?).probe(&[gateway]).answers(GATEWAY).is_empty() {
            return None;
        }
        let problem = format!(
            "gateway {gateway} does not respond on {parent} ({known}); hint: recreate the network with {options}"
        );
        Some(Finding::new(FindingCode::GatewayUnreachable, "network", &network.name, problem))
    }
}

//! Copies what containers learn from a LAN's routers into the registry.
//!
//! This is the only code that decides which of an interface's addresses count as its container's. DNS, host access and
//! policies read the result with [`Endpoint::ips`], on every host.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use ipnet::{IpNet, Ipv6Net};
use kernel::Netns;
use model::{Endpoint, NamespaceId, Network};
use plan::ObservedLink;

use crate::context::Context;
use crate::interfaces::{host_ip, namespaces, sandbox};
use crate::managers::dhcp::DhcpManager;
use crate::registry::Registry;

impl DhcpManager {
    /// Reads the interfaces of all local endpoints that can learn addresses.
    pub(crate) fn refresh_learned_addresses(&self, cx: &Context) {
        let registry = cx.registry.lock();
        let endpoints = learners(&registry, registry.endpoints.values());
        drop(registry);

        for endpoint in &endpoints {
            self.observe_link(cx, endpoint);
        }
    }

    /// Works like [`Self::refresh_learned_addresses`] for the endpoints in one sandbox.
    pub(super) fn follow_sandbox(&self, cx: &Context, namespace: &NamespaceId) {
        let registry = cx.registry.lock();
        let endpoints = learners(&registry, registry.endpoints.inside(namespace).into_iter());
        drop(registry);

        for endpoint in &endpoints {
            self.observe_link(cx, endpoint);
        }
    }

    /// Reads an endpoint's interface and records what it has learned. Returns `None` if the interface cannot be read.
    pub(super) fn observe_link(&self, cx: &Context, endpoint: &Endpoint) -> Option<ObservedLink> {
        if namespaces::netns_of(&endpoint.attachment) == Netns::Host {
            return None;
        }

        let _observing = self.observing.lock();
        // Ignore errors, because deleted sandboxes are detected elsewhere.
        let link = sandbox::observe_endpoint(cx, endpoint).ok()?.pop()?;
        let leased = self.lease6(&endpoint.id).map(|held| held.lease.address);

        let mut registry = cx.registry.lock();
        let network = registry.networks.get(&endpoint.network)?;
        let addresses = own_addresses(network, endpoint, &link, leased);
        let prefixes = on_link_prefixes(network, endpoint, &link);
        registry.endpoints.set_learned(&endpoint.id, addresses, prefixes);
        Some(link)
    }
}

fn learners<'a>(registry: &Registry, endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<Endpoint> {
    let may_learn = |endpoint: &&Endpoint| {
        registry.networks.get(&endpoint.network).is_some_and(|network| endpoint.may_learn_addresses(network))
    };
    endpoints.filter(may_learn).cloned().collect()
}

/// Returns the IPv6 addresses of `link` that belong to the endpoint, although Trunkline did not allocate them.
///
/// This considers all of the interface's addresses, and not only those marked as coming from a router advertisement.
/// The kernel does not set that mark on temporary addresses, nor on any address before Linux 5.18.
fn own_addresses(
    network: &Network,
    endpoint: &Endpoint,
    link: &ObservedLink,
    leased: Option<Ipv6Addr>,
) -> Vec<Ipv6Net> {
    let mut own = Vec::new();
    for found in link.advertised.addresses.iter().chain(&link.addresses) {
        let IpNet::V6(address) = *found else { continue };
        let is_assigned = endpoint.ep_iface.addresses().any(|assigned| assigned.addr() == found.addr());
        if is_assigned || plan::is_link_local(found) || network.settings.floating_ips.contains(&found.addr()) {
            continue;
        }

        // A guarded container can add any address, including a neighbor's, but its guard passes only these.
        let is_proven = leased == Some(address.addr()) || plan::guard::is_autoconfigured(endpoint, found.addr());
        if is_proven || !endpoint.is_guarded(network) {
            own.push(address);
        }
    }

    own.truncate(Endpoint::MAX_LEARNED);
    own
}

/// Returns the prefixes that routers have advertised for the link itself.
fn on_link_prefixes(network: &Network, endpoint: &Endpoint, link: &ObservedLink) -> BTreeSet<IpNet> {
    // A container with its own user namespace may be able to add addresses and routes. Policies use these prefixes, so
    // a guarded one could invent a prefix to widen its own policy.
    if endpoint.is_guarded(network) && endpoint.has_user_namespace() {
        return BTreeSet::new();
    }

    // A prefix that is only for DHCPv6 has a route, but no address of its length.
    let routed = link.advertised.routes.iter().filter(|route| route.via.is_none()).map(|route| route.destination);
    let addressed = link.advertised.addresses.iter().chain(&link.addresses).map(IpNet::trunc);
    let prefixes = routed.chain(addressed).filter(host_ip::is_lan_prefix);
    prefixes.take(Endpoint::MAX_LEARNED).collect()
}

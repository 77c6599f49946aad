//! Creates and updates the host-access interface of a LAN network.

use std::net::IpAddr;

use kernel::Netns;
use model::{Endpoint, ErrorCode, Network, NetworkId};
use plan::{Destination, LinkInfo, LinkPlan};

use crate::Error;
use crate::context::Context;
use crate::interfaces::links;
use crate::managers::host_access::lan_sources::Lan;
use crate::managers::host_access::{self, HostAccessManager, addresses, consent, converge, own_address, uses_macvlan};
use crate::registry::Registry;

impl HostAccessManager {
    /// Creates, updates or removes the network's host-access interface to match the local endpoints.
    ///
    /// The lack of a free address for the host is not an error, because containers work without it.
    pub(crate) fn ensure_link(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            return Ok(());
        }

        let _guard = addresses::lock_host_access(cx, &network.id);
        // The caller's copy may predate an update.
        let current = cx.registry.lock().networks.get(&network.id).cloned();
        let Some(network) = &current else {
            // An interrupted operation is being rolled back after its network was removed, so remove the interface too.
            return remove_link(cx, network);
        };
        // The removal may already have deleted the interface, and a new one would leak.
        if !uses_macvlan(network) || cx.registry.lock().is_being_removed(&network.id) {
            return Ok(());
        }
        if !needs_link(cx, network) {
            self.withdraw_link(cx, network)?;
        }
        if !self.takes_part(cx, network) {
            return Ok(());
        }

        // The interface was deleted with its parent, and is recreated when the parent returns.
        let Some(lan) = self.read_lan(cx, network)? else { return Ok(()) };
        check_permission(cx, network)?;
        match self.update_addresses(cx, network, &lan) {
            Err(error) if matches!(error.code(), ErrorCode::PoolExhausted | ErrorCode::AddressInUse) => {
                tracing::warn!(network = %network.name, %error, "failed to allocate a host-access address; will retry");
            }
            result => result?,
        }
        self.apply_plan(cx, network)
    }

    /// Updates the routes after the addresses of an endpoint have changed.
    pub(crate) fn follow_endpoints(&self, cx: &Context, network: &NetworkId) -> Result<(), Error> {
        let _guard = addresses::lock_host_access(cx, network);
        self.update_existing_link(cx, network)
    }

    /// Updates the interface if there is one. The caller holds the host-access lock.
    pub(super) fn update_existing_link(&self, cx: &Context, network: &NetworkId) -> Result<(), Error> {
        let Some(network) = cx.registry.lock().networks.get(network).cloned() else { return Ok(()) };
        if uses_macvlan(&network) && has_link(cx, &network)? {
            self.apply_plan(cx, &network)?;
        }
        Ok(())
    }

    fn withdraw_link(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        remove_own_link(cx, network)?;
        self.set_nat(cx, network, &[]);
        Ok(())
    }

    fn apply_plan(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !needs_link(cx, network) {
            return self.withdraw_link(cx, network);
        }

        let Some(lan) = self.read_lan(cx, network)? else { return Ok(()) };
        let Some(plan) = plan_link(cx, network, &lan, &self.all_destinations(cx, network, &lan)) else { return Ok(()) };
        converge::converge(cx, network, plan)?;

        self.set_nat(cx, network, &lan.sources);
        self.applied.lock().insert(network.id.clone(), (network.name.clone(), lan.sources));
        Ok(())
    }

    /// Updates the host-access interface after `endpoint` was attached or detached, changing only its entries if
    /// possible.
    pub(super) fn update_routes(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let guard = addresses::lock_host_access(cx, &network.id);
        // The caller's copy may predate an update.
        let current = cx.registry.lock().networks.get(&network.id).cloned().filter(uses_macvlan);
        let count = cx.registry.lock().endpoints.count_on(&network.id);

        if let Some(network) = &current
            && count > 1
            && !self.has_learned_addresses(endpoint)
            && let Some(lan) = self.read_lan(cx, network)?
            && lan.has_what_it_needs()
        {
            let ops = links::entry_ops(cx, endpoint, |endpoint| {
                plan_link(cx, network, &lan, &self.assigned_destinations(network, &lan, endpoint))
            });
            let tag = plan::host_access_tag(&network.id);
            if let Ok(Some(_)) = links::apply_skipping_existing_routes(cx, &Netns::Host, tag, ops) {
                return Ok(());
            }
        }

        drop(guard);
        self.ensure_link(cx, network)
    }

    /// Takes the addresses that a standalone host needs on a network that it has just recorded.
    pub(crate) fn join_new_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !host_access::joins_at_creation(cx, network) {
            return Ok(());
        }

        let _guard = addresses::lock_host_access(cx, &network.id);
        self.claim_addresses(cx, network, &own_address::needed_families(cx, network)?, &[])?;
        if let Some(lan) = self.read_lan(cx, network)? {
            self.update_addresses(cx, network, &lan)?;
        }
        self.apply_plan(cx, network)
    }

    /// Returns `None` unless `network` has host access and its parent exists.
    pub(super) fn read_lan(&self, cx: &Context, network: &Network) -> Result<Option<Lan>, Error> {
        if uses_macvlan(network) { Lan::read(cx, network, self.addresses(network)) } else { Ok(None) }
    }

    /// Returns whether the host keeps the addresses that it needs on `network`, even while it has no interface there. A
    /// cluster's network must not affect a host that does not use it.
    pub(super) fn takes_part(&self, cx: &Context, network: &Network) -> bool {
        cx.records.is_standalone() || self.has_record(&network.id) || needs_link(cx, network)
    }

    /// Returns the desired state of the network's host-access interface, or `None` if it cannot or need not be created.
    pub(super) fn link_plan(&self, cx: &Context, network: &Network) -> Result<Option<LinkPlan>, Error> {
        let is_expected = needs_link(cx, network) && check_permission(cx, network).is_ok();
        if !is_expected && !has_link(cx, network)? {
            return Ok(None);
        }
        let Some(lan) = self.read_lan(cx, network)? else { return Ok(None) };
        Ok(plan_link(cx, network, &lan, &self.all_destinations(cx, network, &lan)))
    }
}

/// Returns whether the interface should exist, which is only while containers on this host use the network.
///
/// A parent with a macvlan interface cannot join a bridge or bond (`netdev_rx_handler_register` in net/core/dev.c), and
/// network managers find that out only after they have removed its addresses.
pub(super) fn needs_link(cx: &Context, network: &Network) -> bool {
    let registry = cx.registry.lock();
    registry.endpoints.count_on(&network.id) > 0 || registry.orphans.are_on(network.name.as_str())
}

/// Fails if another host has enabled host access that this host has not set up, and must not.
fn check_permission(cx: &Context, network: &Network) -> Result<(), Error> {
    if consent::is_enabled_elsewhere(cx, network)? && !has_link(cx, network)? {
        consent::check_subnets(cx, network)?;
    }
    Ok(())
}

fn plan_link(cx: &Context, network: &Network, lan: &Lan, destinations: &[Destination]) -> Option<LinkPlan> {
    let has_ipv6 = lan.sources.iter().any(|(_, source)| source.is_ipv6());
    plan::host_access_link(network, &cx.this_host.id, &lan.own, has_ipv6, destinations)
}

/// Plans the interface of a network that a standalone host is about to create, and on which it would have `own`.
pub(crate) fn plan_new_link(cx: &Context, network: &Network, own: &[IpAddr]) -> Result<Option<LinkPlan>, Error> {
    if !uses_macvlan(network) || !host_access::joins_at_creation(cx, network) {
        return Ok(None);
    }

    let Some(lan) = Lan::read(cx, network, own.to_vec())? else {
        return Ok(plan::host_access_link(network, &cx.this_host.id, own, own.iter().any(IpAddr::is_ipv6), &[]));
    };
    Ok(plan_link(cx, network, &lan, &[]))
}

/// Returns whether this host has created the network's interface.
pub(super) fn has_link(cx: &Context, network: &Network) -> Result<bool, Error> {
    let name = plan::host_access_name(&network.id).parse()?;
    let link = cx.kernel.host_link(&name).map_err(Error::kernel("inspect interface", &name))?;
    Ok(link.is_some_and(|link| is_link_of(&cx.registry.lock(), network, &link)))
}

/// Returns whether `link` is the network's interface. Another host chose the network's ID, and can thereby give it the
/// tag and the name of another network's interface.
pub(crate) fn is_link_of(registry: &Registry, network: &Network, link: &LinkInfo) -> bool {
    let is_foreign = |other: &Network| {
        other.id != network.id
            && link.has_tag(plan::host_access_tag(&other.id))
            && link.alias == Some(plan::host_access_alias(other))
    };
    link.name == plan::host_access_name(&network.id)
        && link.has_tag(plan::host_access_tag(&network.id))
        && !registry.networks.values().any(is_foreign)
}

/// Deletes the interface if [`has_link`] finds it.
pub(super) fn remove_own_link(cx: &Context, network: &Network) -> Result<(), Error> {
    if has_link(cx, network)? { remove_link(cx, network) } else { Ok(()) }
}

pub(crate) fn remove_link(cx: &Context, network: &Network) -> Result<(), Error> {
    links::remove_host_link(cx, plan::host_access_tag(&network.id), &plan::host_access_name(&network.id))
}

#[cfg(test)]
mod tests {
    use kernel::{Kernel, Netns};

    use crate::testing::test_host::TestHost;

    fn routes(host: &TestHost, network: &model::Network) -> Vec<String> {
        let links = host.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(&network.id)])).unwrap();
        links.iter().flat_map(|link| &link.routes).map(|route| route.destination.addr().to_string()).collect()
    }

    /// Restores a store backup that predates a running container.
    #[test]
    fn host_keeps_routes_to_containers_whose_records_were_lost() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let copy = host.copy_of_store();
        host.attach(&network, "a");
        let before = routes(&host, &network);
        assert_eq!(before.len(), 1);
        host.replace_store(copy);
        assert_eq!(routes(&host, &network), before);
        let next = host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
        host.detach(&next);
        assert_eq!(routes(&host, &network), before);
        // The recreated network's interface replaces that of the lost network.
        host.lose_store();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        assert_eq!(routes(&host, &network), before);
        assert_eq!(host.created_links().len(), 1, "{:?}", host.created_links());
    }

    /// Users may already have routes to containers through manually created interfaces.
    #[test]
    fn existing_host_route_is_kept_and_does_not_fail_attach() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let next = host.attach(&network, "a").ep_iface.addr.unwrap().addr().to_bits() + 1;
        let destination = std::net::IpAddr::from(std::net::Ipv4Addr::from_bits(next)).into();
        let route = plan::Route::new(destination, None);
        host.kernel.add_host_route("eth0", route);
        host.attach_docker(&network);
        assert_eq!(routes(&host, &network).len(), 1);
        host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
    }
}

//! Joins and leaves overlays: creates, repairs and removes the host's interface with everything that it depends on.

use std::collections::BTreeSet;

use ipnet::IpNet;
use kernel::Netns;
use model::{Network, NetworkId};
use plan::overlay_access::is_enabled;
use plan::port_filter::Role;
use plan::{ObservedLink, Op, Route};

use crate::context::Context;
use crate::interfaces::drift::Drift;
use crate::interfaces::protect;
use crate::managers::host_access::{addresses, link, own_address};
use crate::managers::overlay::OverlayNamespace;
use crate::managers::overlay_access::{OverlayAccessManager, participation};
use crate::port_filter::{Interface, PortId, Segment};
use crate::{Error, request};

impl OverlayAccessManager {
    /// Joins a network that this host has just created, if it is an overlay with host access. Returns a warning if that
    /// fails, in which case the audit tries again.
    pub(crate) fn join_new_network(&self, cx: &Context, network: &Network) -> Option<String> {
        let Err(error) = self.converge(cx, network) else { return None };
        Some(format!("this host has no access to the network yet: {error}"))
    }

    /// Brings this host's access to `network` in line with the registry. Does nothing unless the given version has host
    /// access. A failure is also logged and reported by `check`.
    pub(super) fn converge(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !is_enabled(network) {
            return Ok(());
        }

        let mut joined = self.joined.lock();
        let current = {
            let registry = cx.registry.lock();
            // The caller's copy may predate an update.
            registry.networks.get(&network.id).filter(|current| registry.networks.is_ready(&current.id)).cloned()
        };
        let Some(network) = current else { return Ok(()) };
        if request::unsupported(&network).is_some() {
            return Ok(());
        }

        let result = self.join_or_leave(cx, &mut joined, &network);
        if let Err(error) = &result {
            let previous = self.failures.lock().insert(network.id.clone(), error.to_string());
            if previous != Some(error.to_string()) {
                tracing::warn!(network = %network.name, %error, "failed to update host access; will retry");
            }
        } else {
            self.failures.lock().remove(&network.id);
        }
        result
    }

    fn join_or_leave(&self, cx: &Context, joined: &mut BTreeSet<NetworkId>, network: &Network) -> Result<(), Error> {
        if !is_enabled(network) {
            return self.leave(cx, joined, network);
        }

        let has_addresses = || !cx.registry.lock().host_addresses(&network.id).is_empty();
        let had_joined = has_addresses() || joined.contains(&network.id);
        let is_opted_out = participation::is_opted_out(cx, network)?;
        let updated = if is_opted_out && has_addresses() {
            self.give_up_addresses(cx, network)
        } else if !is_opted_out && !has_addresses() {
            self.take_addresses(cx, network)
        } else {
            Ok(())
        };

        // The interface follows the addresses even if they could not be updated.
        let applied = if has_addresses() {
            self.join(cx, joined, network)
        } else if had_joined {
            self.leave(cx, joined, network)
        } else {
            Ok(())
        };
        updated.and(applied)
    }

    /// Allocates this host's addresses in the shared store. Does nothing during an outage.
    fn take_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        participation::check_joinable(cx, network)?;
        cx.records.watch_network(network)?;
        let _guard = addresses::lock_host_access(cx, &network.id);
        self.addresses.claim_addresses(cx, network, &own_address::needed_families(cx, network)?, &[])
    }

    /// Deletes this host's interface, and then releases its addresses. Does nothing during an outage.
    fn give_up_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if cx.records.outage().is_some() {
            return Ok(());
        }

        let _guard = addresses::lock_host_access(cx, &network.id);
        self.addresses.give_up_addresses(cx, network)
    }

    fn join(&self, cx: &Context, joined: &mut BTreeSet<NetworkId>, network: &Network) -> Result<(), Error> {
        if let Err(error) = self.update_rules(cx, None) {
            // Without the rules, containers could reach the store.
            link::remove_link(cx, network)?;
            return Err(error);
        }

        if !joined.contains(&network.id) || self.overlay.segment_of(network).is_none() {
            if network.settings.encrypted {
                self.wireguard.ensure_tunnel(cx, network)?;
            }
            self.overlay.reconcile_segment(cx, network)?;
        }
        let Some(overlay) = self.overlay.segment_of(network) else { return Ok(()) };

        let guard = addresses::lock_host_access(cx, &network.id);
        for (netns, Drift { plan, ops }) in link_drift(cx, network, &overlay)? {
            // The host's addresses may have changed.
            self.overlay.filter_sources(cx, network, &overlay)?;
            let failed = Error::kernel("set up host access to network", &network.name);
            cx.kernel.apply(&netns, plan.link.tag, &ops).map_err(failed)?;
        }
        protect_port(cx, network, &overlay).map_err(Error::kernel("set up host access to network", &network.name))?;
        drop(guard);

        if !joined.contains(&network.id) {
            self.egress.follow_host_access(cx)?;
            joined.insert(network.id.clone());
        }
        Ok(())
    }

    /// Removes the host's interface, and then whatever only it needed.
    pub(super) fn leave(&self, cx: &Context, joined: &mut BTreeSet<NetworkId>, network: &Network) -> Result<(), Error> {
        // The network's creator chose the tag, so delete only an interface that also has the network's name.
        let name = plan::host_access_name(&network.id).parse()?;
        let link = cx.kernel.host_link(&name).map_err(Error::kernel("inspect", &name))?;
        if link.is_some_and(|link| link.has_tag(plan::host_access_tag(&network.id))) {
            link::remove_link(cx, network)?;
        }
        cx.filters.forget(&PortId::HostAccess(network.id.clone()));

        self.update_rules(cx, Some(network))?;
        self.overlay.drop_idle_namespace(cx, network)?;
        // If endpoints remain, this removes the host's entries from the bridge.
        if cx.registry.lock().endpoints.count_on(&network.id) > 0 {
            self.overlay.reconcile_segment(cx, network)?;
            self.egress.follow_host_access(cx)?;
        }
        if network.settings.encrypted {
            self.wireguard.release_tunnel(cx, network)?;
        }
        joined.remove(&network.id);
        Ok(())
    }
}

/// Gives the host's port the filter, without which the bridge drops its frames.
fn protect_port(cx: &Context, network: &Network, overlay: &OverlayNamespace) -> Result<(), kernel::Error> {
    let addresses = cx.registry.lock().host_addresses(&network.id).to_vec();
    let netns = (overlay.namespace.path.clone(), overlay.namespace.id.clone());
    let Some([link, port]) = plan::overlay_access::links(network, &addresses, netns, overlay.mtu) else {
        return Ok(());
    };
    let Some(port) = cx.kernel.observe_port(&overlay.netns(), &port)? else { return Ok(()) };

    let role = Role::host_access(link.link.mac);
    let interface = Interface::new(overlay.netns(), port.info.index, Segment::Overlay(network.id.clone()), role);
    protect::attach_if_possible(cx, &PortId::HostAccess(network.id.clone()), interface)
}

/// Returns the repairs that the host's interface and its bridge port need, in order.
pub(super) fn link_drift(
    cx: &Context,
    network: &Network,
    overlay: &OverlayNamespace,
) -> Result<Vec<(Netns, Drift)>, Error> {
    let addresses = cx.registry.lock().host_addresses(&network.id).to_vec();
    let netns = (overlay.namespace.path.clone(), overlay.namespace.id.clone());
    let Some([mut link, port]) = plan::overlay_access::links(network, &addresses, netns, overlay.mtu) else {
        return Ok(Vec::new());
    };

    let failed = Error::kernel("inspect the host access to network", &network.name);
    let observed = cx.kernel.observe(&Netns::Host, Some(&[link.link.tag])).map_err(&failed)?.pop();
    let observed_port = cx.kernel.observe_port(&overlay.netns(), &port).map_err(&failed)?;

    // Replace an interface whose peer is in a former namespace of the overlay, or whose MAC address the port rejects.
    let (link_ops, port_ops) = if let Some(observed) = &observed
        && let Some(observed_port) = &observed_port
        && observed.info.mac == link.link.mac
    {
        let lost = lost_subnet_routes(cx, &link.addresses, observed).map_err(&failed)?;
        link.routes.extend(lost);
        (plan::delta(&link, Some(observed)), plan::delta(&port, Some(observed_port)))
    } else {
        let mut link_ops = plan::delta(&link, None);
        if observed.is_some() {
            link_ops.insert(0, Op::DelLink);
        }
        (link_ops, plan::delta(&port, None))
    };

    let drifts =
        [(Netns::Host, Drift { plan: link, ops: link_ops }), (overlay.netns(), Drift { plan: port, ops: port_ops })];
    Ok(drifts.into_iter().filter(|(_, drift)| !drift.ops.is_empty()).collect())
}

/// Returns replacements for the subnet routes that were deleted from `link`. The kernel adds such a route only along
/// with its address.
fn lost_subnet_routes(cx: &Context, addresses: &[IpNet], link: &ObservedLink) -> Result<Vec<Route>, kernel::Error> {
    let all = cx.kernel.host_routes(Some(link.info.index))?;
    let assigned = addresses.iter().filter(|address| link.info.up && link.addresses.contains(address));

    let mut lost = Vec::new();
    for address in assigned {
        let route = Route { source: Some(address.addr()), ..Route::new(address.trunc(), None) };
        let is_routed = all.iter().any(|other| other.route.destination == route.destination);
        if link.routes.contains(&route) || !is_routed {
            lost.push(route);
        }
    }
    Ok(lost)
}

//! Declares the rules of overlays, and the addresses that their ports may use.
//!
//! No endpoint attaches while the kernel rejects them. Repairs only log that, so that running containers keep their
//! peers.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ipnet::IpNet;
use kernel::Netns;
use model::{Endpoint, ErrorCode, Network};
use plan::Neighbor;
use plan::nft::anti_spoofing::{self, NAME};
use plan::nft::{Abilities, Table};
use plan::overlay::neighbors;
use plan::port_filter::Role;

use crate::Error;
use crate::context::Context;
use crate::interfaces::{links, protect};
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use crate::nftables::Owner;
use crate::port_filter::{Interface, PortId, Segment, floating_sources};
use crate::registry::Registry;

impl OverlayManager {
    /// Lets the overlay's local endpoints and this host use their addresses, and no others.
    pub(crate) fn filter_sources(
        &self,
        cx: &Context,
        network: &Network,
        overlay: &OverlayNamespace,
    ) -> Result<(), Error> {
        let segment = Segment::Overlay(network.id.clone());
        let declared = cx.filters.set_sources(&segment, || sources(&cx.registry.lock(), network));
        self.log_filter_error(declared.err());

        let owner = Owner::Overlay(network.id.clone());
        let has_port_filter = cx.filters.load().is_ok();
        let abilities = Abilities { can_rewrite: cx.kernel.can_rewrite_packets(), has_port_filter };
        let result = cx.nftables.set_with(&owner, &overlay.netns(), NAME, || table(cx, network, abilities));
        if let Err(error @ kernel::Error::NotStarted { .. }) = result {
            return Err(Error::kernel("protect network", &network.name)(error));
        }

        self.log_filter_error(result.err());
        Ok(())
    }

    /// Lets the registered endpoints that have the addresses of `endpoint` use them. With `is_detached`, first takes
    /// them from `endpoint` itself. An overlay without a namespace gets all addresses when that is created.
    pub(super) fn update_sources(&self, cx: &Context, network: &Network, endpoint: &Endpoint, is_detached: bool) {
        let released = if is_detached { neighbors(endpoint).collect() } else { Vec::new() };
        self.replace_sources(cx, network, endpoint, released);

        if is_detached {
            // Another endpoint may have reused an address in the meantime.
            self.replace_sources(cx, network, endpoint, Vec::new());
        }
    }

    /// Removes the `released` sources, and adds those of the endpoints that now have the addresses of `endpoint`.
    fn replace_sources(&self, cx: &Context, network: &Network, endpoint: &Endpoint, released: Vec<Neighbor>) {
        let registry = cx.registry.lock();
        let settings = &registry.networks.get(&network.id).unwrap_or(network).settings;
        let assigned: Vec<Neighbor> = links::successors(&registry, endpoint).flat_map(neighbors).collect();
        let remove = anti_spoofing::elements(settings, released.iter().copied());
        let add = anti_spoofing::elements(settings, assigned.iter().copied());
        drop(registry);

        let updated = cx.filters.update_sources(&Segment::Overlay(network.id.clone()), released, assigned);
        self.log_filter_error(updated.err());
        let result = cx.nftables.update(&Owner::Overlay(network.id.clone()), NAME, remove, add);
        self.log_filter_error(result.and_then(Result::err));
    }

    /// Logs only the first failure.
    pub(super) fn log_filter_error(&self, error: Option<kernel::Error>) {
        let Some(error) = error else { return };
        if error.is_namespace_gone() {
            return;
        }

        let was_logged = self.logged_filter_error.swap(true, Ordering::Relaxed);
        if !was_logged {
            tracing::warn!(%error, "failed to install the filters that protect overlays; will retry");
        }
    }
}

/// Fails unless the overlay's rules were installed, or can be installed now.
pub(super) fn require_filters(cx: &Context, network: &Network) -> Result<(), Error> {
    // An empty update calls the kernel only after a failure.
    match cx.nftables.update(&Owner::Overlay(network.id.clone()), NAME, Vec::new(), Vec::new()) {
        Some(Err(error @ kernel::Error::Program { .. })) => {
            let message = format!(
                "failed to protect network {}: {error}; hint: overlays need a kernel with CONFIG_NF_TABLES_BRIDGE, \
                 such as your distribution's; if you have upgraded the kernel, reboot so that it finds its modules",
                network.name
            );
            Err(Error::Conflict(ErrorCode::Unsupported, message))
        }
        Some(Err(error)) if !error.is_namespace_gone() => Err(Error::kernel("protect network", &network.name)(error)),
        _ => Ok(()),
    }
}

/// Forgets the filters in an overlay's namespace, which is gone.
pub(super) fn forget(cx: &Context, network: &Network) {
    cx.nftables.forget(&Owner::Overlay(network.id.clone()));
    cx.filters.forget_segment(&Segment::Overlay(network.id.clone()));
}

/// Gives the VXLAN device the filter, and lets the ports forward to it.
pub(super) fn protect_tunnel(cx: &Context, network: &Network, overlay: &OverlayNamespace) -> Result<(), kernel::Error> {
    let netns = overlay.netns();
    let Some(tunnel) = cx.kernel.observe(&netns, Some(&[plan::overlay::vxlan_tag(network)]))?.pop() else {
        return Ok(());
    };

    let role = Role::tunnel(cx.registry.lock().networks.get(&network.id).unwrap_or(network));
    let interface = Interface::new(netns, tunnel.info.index, Segment::Overlay(network.id.clone()), role);
    protect::attach_if_possible(cx, &PortId::Tunnel(network.id.clone()), interface)
}

/// Replaces the filters of the overlay's containers that have no record, which would otherwise keep old policies.
pub(super) fn protect_orphans(
    cx: &Context,
    network: &Network,
    overlay: &OverlayNamespace,
) -> Result<(), kernel::Error> {
    let mut orphans = cx.registry.lock().orphans.links().to_vec();
    orphans.retain(|link| link.network() == Some(network.name.as_str()));

    for orphan in orphans {
        let (id, netns, segment, role) = match orphan.egress.first() {
            Some(entry) => {
                (PortId::Egress(orphan.stand_in()), Netns::Host, Segment::EgressBridge, Role::on_host(Some(entry.mac)))
            }
            None => {
                let segment = Segment::Overlay(network.id.clone());
                (PortId::Endpoint(orphan.stand_in()), overlay.netns(), segment, Role::ORPHAN)
            }
        };

        // An egress bridge that only such containers use is left as it is.
        if cx.filters.has_segment(&segment)
            && let Some(port) = cx.kernel.observe(&netns, Some(&[orphan.tag]))?.pop()
        {
            let interface = Interface::new(netns, port.info.index, segment, role);
            protect::attach_if_possible(cx, &id, interface)?;
        }
    }
    Ok(())
}

/// Returns the address pairs of an overlay's local endpoints and of this host.
fn local_neighbors(registry: &Registry, network: &Network) -> Vec<Neighbor> {
    let endpoints = registry.endpoints.on(&network.id).into_iter().flat_map(neighbors);
    endpoints.chain(plan::overlay_access::neighbors(registry.host_addresses(&network.id))).collect()
}

fn sources(registry: &Registry, network: &Network) -> BTreeSet<Neighbor> {
    // The caller's copy may predate an update.
    let network = registry.networks.get(&network.id).unwrap_or(network);
    local_neighbors(registry, network).into_iter().chain(floating_sources(&network.settings)).collect()
}

fn table(cx: &Context, network: &Network, abilities: Abilities) -> Table {
    let registry = cx.registry.lock();
    let network = registry.networks.get(&network.id).unwrap_or(network);
    let bridge = plan::overlay::bridge_mac(network);
    let subnets: Vec<IpNet> = network.subnets.iter().map(|subnet| subnet.prefix).collect();
    anti_spoofing::table(
        &network.settings,
        &subnets,
        bridge,
        local_neighbors(&registry, network).into_iter(),
        abilities,
    )
}

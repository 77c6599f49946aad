//! Declares the anti-spoofing rules of overlays.
//!
//! No endpoint attaches while the kernel rejects them. Repairs only log that, so that running containers keep their
//! peers.

use std::sync::atomic::Ordering;

use ipnet::IpNet;
use model::{Endpoint, ErrorCode, Network};
use plan::Neighbor;
use plan::nft::anti_spoofing::{self, NAME};
use plan::nft::{Abilities, Table};
use plan::overlay::neighbors;

use crate::Error;
use crate::context::Context;
use crate::host::links;
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use crate::nftables::Owner;

impl OverlayManager {
    /// Lets the overlay's local endpoints and this host use their addresses, and no others.
    pub(crate) fn filter_sources(
        &self,
        cx: &Context,
        network: &Network,
        overlay: &OverlayNamespace,
    ) -> Result<(), Error> {
        let owner = Owner::Overlay(network.id.clone());
        let result = cx.nftables.set_with(&owner, &overlay.netns(), NAME, || source_table(cx, network));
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
        let remove = anti_spoofing::elements(settings, released.into_iter());
        let add = anti_spoofing::elements(settings, links::successors(&registry, endpoint).flat_map(neighbors));
        drop(registry);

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
            tracing::warn!(%error, "failed to install the nftables rules that protect overlays; will retry");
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

fn source_table(cx: &Context, network: &Network) -> Table {
    let abilities =
        Abilities { can_rewrite: cx.kernel.can_rewrite_packets(), has_port_filter: cx.kernel.port_filter().is_ok() };
    let registry = cx.registry.lock();
    // The caller's copy may predate an update.
    let network = registry.networks.get(&network.id).unwrap_or(network).clone();
    let endpoints = registry.endpoints.on(&network.id).into_iter().flat_map(neighbors);
    let host = plan::overlay_access::neighbors(registry.host_addresses(&network.id));
    let bridge = plan::overlay::bridge_mac(&network);
    let subnets: Vec<IpNet> = network.subnets.iter().map(|subnet| subnet.prefix).collect();
    anti_spoofing::table(&network.settings, &subnets, bridge, endpoints.chain(host), abilities)
}

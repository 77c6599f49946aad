//! Opens and closes the listeners on parent interfaces.
//!
//! A listener stays open from the first probe until shortly after the last endpoint is detached. It must then close,
//! because its interface prevents the parent from joining a bridge or bond, or from being used for ipvlan.

use std::sync::Arc;

use kernel::LanInterface;
use model::{LinkName, Network};

use crate::Error;
use crate::context::Context;
use crate::interfaces::lan;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::lan_listener::LanListener;
use crate::registry::addresses::excluded_addresses;

impl ProbeManager {
    /// Returns the network's listener if probing is enabled and the listener is open. Does not call the kernel.
    pub(super) fn existing_listener(&self, network: &Network) -> Option<Arc<LanListener>> {
        self.listeners.get(excluded_addresses::probed_lan(network)?)
    }

    /// Returns the network's listener, opening it if needed. Returns `None` if probing is off or the parent is
    /// unusable.
    pub(super) fn ensure_listener(&self, cx: &Context, network: &Network) -> Option<Arc<LanListener>> {
        let name = excluded_addresses::probed_lan(network)?;
        let interface = lan::lan_interface_on(cx, name.clone(), network.settings.driver);

        // Read the parent directly, because a change notification may still be pending.
        let parent = cx.kernel.host_link(name).ok()??;
        self.listeners
            .close(|lan| lan.is_outdated_by(&parent) || lan.interface.parent == *name && lan.interface != interface);
        if let Some(lan) = self.listeners.get(name) {
            return Some(lan);
        }

        let lan = self.listeners.insert(open_listener(cx, interface)?);
        // The network may have been removed meanwhile.
        if self.close_unused_listener(cx, name) {
            return None;
        }
        Some(lan)
    }

    /// Closes the listener at once if the parent has no endpoints, and no pool whose results are worth keeping.
    pub(super) fn close_idle_listener(&self, cx: &Context, network: &Network) {
        let Some(parent) = excluded_addresses::probed_lan(network) else { return };
        let registry = cx.registry.lock();
        let on_parent =
            registry.networks.values().filter(|other| excluded_addresses::probed_lan(other) == Some(parent));
        for other in std::iter::once(network).chain(on_parent) {
            let has_pool = other.subnets.iter().any(|subnet| other.allocates_from(subnet));
            if has_pool || registry.endpoints.count_on(&other.id) > 0 {
                return;
            }
        }
        drop(registry);

        self.listeners.close(|lan| lan.interface.parent == *parent);
    }

    /// Closes the listener on `parent` if no network uses that parent. Returns whether the parent is unused.
    pub(crate) fn close_unused_listener(&self, cx: &Context, parent: &LinkName) -> bool {
        let unused =
            !cx.registry.lock().networks.values().any(|network| excluded_addresses::lan(network) == Some(parent));
        if unused {
            self.listeners.close(|lan| lan.interface.parent == *parent);
        }
        unused
    }
}

/// Opens a listener that closes when dropped. Returns `None` if the parent is unusable.
pub(super) fn open_listener(cx: &Context, interface: LanInterface) -> Option<LanListener> {
    let parent = cx.kernel.host_link(&interface.parent).ok()?.filter(|parent| parent.up)?;
    let prober = cx.kernel.probe_lan(&interface).map_err(Error::kernel("probe the LAN on", &interface.parent));
    match prober {
        Ok(prober) => Some(LanListener::new(interface, parent, prober)),
        Err(error) => {
            tracing::info!(%error, "skipping address conflict detection");
            None
        }
    }
}

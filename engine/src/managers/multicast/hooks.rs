//! Implements [`Manager`] for multicast.

use std::sync::Arc;

use kernel::KernelEvent;
use model::view::{Finding, MulticastMode, NetworkView};
use model::{Endpoint, MacAddr, NamespaceId, Network, NetworkId};
use plan::{LinkTag, Op, PeerKey};

use crate::Error;
use crate::context::Context;
use crate::interfaces::links;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::multicast::MulticastManager;
use crate::managers::multicast::segment::Scope;
use crate::managers::overlay::peers::PeerObserver;
use crate::managers::{Manager, Repair, SandboxNeed};

/// The MAC address of the FDB entries that list the hosts to flood to.
const FLOOD_MAC: MacAddr = MacAddr([0; 6]);

impl Manager for MulticastManager {
    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        *self.context.lock() = Arc::downgrade(cx);
        *self.unstarted.lock() = Some(Arc::downgrade(&self));
        self.start_thread_if_needed(&self.segments.lock())
    }

    fn stop(&self) {
        let cx = self.context.lock().upgrade();
        if let Some(cx) = cx {
            cx.kernel.multicast().wake();
        }
    }

    fn sandbox_need(&self, _cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        let has_route = plan::multicast::has_routes(network) && endpoint.addresses().any(|own| own.addr().is_ipv6());
        if endpoint.is_docker() && has_route { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    /// Adds the IPv6 route, because Docker adds routes only to the main table.
    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        if !links.link.up {
            return Ok(());
        }

        let routes = plan::multicast::routes(network, endpoint).into_iter().filter(plan::multicast::is_in_local_table);
        let tag = LinkTag::of(endpoint.id.as_str());
        let ops = routes.map(Op::AddRoute).collect();
        let failed = Error::kernel("add the multicast route of container", endpoint.display_name());
        links::apply_skipping_existing_routes(cx, &links.netns, tag, ops).map_err(failed)?;
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        if network.settings.multicast {
            self.sync_segment(cx, &network.id, Scope::Everything)?;
        } else if previous.settings.multicast {
            self.clear_segment(cx, network)?;
        }
        Ok(())
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if let KernelEvent::PeerEntryGone { namespace, key: PeerKey::Fdb { mac, .. } } = event
            && *mac == FLOOD_MAC
            && let Some(network) = self.network_in(namespace)
        {
            self.try_sync(cx, &network, Scope::Everything);
        }
        Vec::new()
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        if network.settings.multicast {
            self.sync_segment(cx, &network.id, Scope::Everything)?;
        }
        Ok(())
    }

    fn check_network(&self, cx: &Context, network: &Network, _endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        if network.settings.multicast { self.check_segment(cx, network) } else { Ok(Vec::new()) }
    }

    fn describe_network(&self, network: &Network, view: &mut NetworkView) {
        view.multicast = match self.groups.lock().get(&network.id) {
            Some(Some(_)) => Some(MulticastMode::Mdb),
            Some(None) => Some(MulticastMode::Flood),
            None => None,
        };
    }
}

impl PeerObserver for MulticastManager {
    fn on_peers_changed(&self, cx: &Context, network: &NetworkId) {
        let has_multicast = cx.registry.lock().networks.get(network).is_some_and(|network| network.settings.multicast);
        if has_multicast || self.groups.lock().contains_key(network) {
            self.try_sync(cx, network, Scope::Hosts);
        }
    }
}

impl MulticastManager {
    fn network_in(&self, namespace: &NamespaceId) -> Option<NetworkId> {
        let segments = self.segments.lock();
        segments.iter().find(|(_, segment)| segment.namespace.id == *namespace).map(|(id, _)| id.clone())
    }

    fn try_sync(&self, cx: &Context, network: &NetworkId, scope: Scope) {
        if let Err(error) = self.sync_segment(cx, network, scope) {
            tracing::warn!(network = network.short(), %error, "failed to update multicast forwarding; will retry");
        }
    }
}

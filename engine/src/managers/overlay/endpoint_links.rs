//! Creates, repairs and removes the interfaces of overlay endpoints.

use std::net::IpAddr;
use std::path::PathBuf;

use kernel::{LinkRef, Netns};
use model::{Endpoint, Network};
use plan::{LinkPlan, LinkTag, Op};

use crate::Error;
use crate::context::Context;
use crate::interfaces::{guards, namespaces, protect};
use crate::managers::overlay::{OverlayManager, OverlayNamespace, filters};

impl OverlayManager {
    /// Returns the network's overlay namespace, creating it if needed. Returns `None` for other drivers.
    pub(crate) fn ensure_segment(&self, cx: &Context, network: &Network) -> Result<Option<OverlayNamespace>, Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(None);
        }

        let overlay_ns = self.ensure_namespace(cx, network)?;
        filters::require_filters(cx, network)?;
        Ok(Some(overlay_ns))
    }

    /// Returns the network's overlay namespace, if it currently has one.
    pub(crate) fn segment_of(&self, network: &Network) -> Option<OverlayNamespace> {
        if network.settings.driver.is_overlay() { self.namespace(&network.id) } else { None }
    }

    /// Removes an endpoint's port from the overlay bridge, if it has one.
    pub(crate) fn remove_port(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
    ) -> Result<(), kernel::Error> {
        let Some(overlay_ns) = self.segment_of(network) else { return Ok(()) };
        // Deleting one end of a veth pair also deletes the other.
        let tag = LinkTag::of(endpoint.id.as_str());
        cx.kernel.apply(&Netns::Overlay(overlay_ns.namespace), tag, &[Op::DelLink])?;
        Ok(())
    }

    /// Returns the commands that a dry run shows for creating an overlay's namespace and first endpoint.
    pub(crate) fn dry_run_commands(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        host_addresses: &[IpAddr],
        sandbox: &str,
    ) -> Result<Vec<String>, Error> {
        let overlay = plan::overlay::namespace_name(network).to_owned();
        let mtu = self.mtu(cx, network);
        let show = |plan: &LinkPlan, netns: &str| plan::commands(&plan::delta(plan, None), &plan.link, Some(netns));

        let mut commands =
            vec!["# when the first container is attached on a host:".to_owned(), format!("ip netns add {overlay}")];
        for plan in self.segment_plans(cx, network, mtu)? {
            commands.extend(show(&plan, &overlay));
        }

        let overlay_ns = (PathBuf::from(&overlay), model::NamespaceId::default());
        if let Some([link, port]) = plan::overlay_access::links(network, host_addresses, overlay_ns.clone(), mtu) {
            commands.push("# for host access:".to_owned());
            commands.extend(plan::commands(&plan::delta(&link, None), &link.link, None));
            commands.extend(show(&port, &overlay));
        }

        commands.push(format!("# for each container (the first one is shown, in namespace {sandbox}):"));
        commands.extend(show(&plan::overlay::endpoint(network, endpoint, Some(&overlay_ns), mtu), sandbox));
        if let Some(port) = plan::overlay::port(network, endpoint, mtu) {
            commands.extend(show(&port, &overlay));
        }
        Ok(commands)
    }

    /// Creates an endpoint's veth pair to the overlay, and its egress interface.
    ///
    /// `claimed` must block until the address claims are committed. Until then, the interface stays down and
    /// unaddressed.
    pub(crate) fn create_links(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        claimed: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Option<LinkRef>, Error> {
        let failed = Error::kernel("attach to network", &network.name);
        let overlay_ns = self.ensure_namespace(cx, network)?;
        filters::require_filters(cx, network)?;

        let plan = endpoint_plan(cx, network, endpoint, Some(&overlay_ns));
        let ops = plan::delta(&plan, None);
        let bare_count = ops.iter().take_while(|op| !matches!(op, Op::AddAddress { .. } | Op::SetUp { .. })).count();
        let (bare, rest) = ops.split_at(bare_count);

        let netns = namespaces::netns_of(&endpoint.attachment);
        if let Err(error) = cx.kernel.apply(&netns, plan.link.tag, bare) {
            self.unregister_lost_namespace(cx, network, &overlay_ns);
            return Err(failed(error));
        }

        claimed()?;
        if let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu) {
            protect::protect_overlay_port(cx, &overlay_ns.netns(), network, endpoint, &port).map_err(&failed)?;
            let ops = plan::delta(&port, None);
            cx.kernel.apply(&overlay_ns.netns(), port.link.tag, &ops).map_err(&failed)?;
        }
        let link = cx.kernel.apply(&netns, plan.link.tag, rest).map_err(&failed)?;

        self.egress.repair_link(cx, network, endpoint)?;
        Ok(link)
    }

    /// Repairs the settings of an endpoint's bridge port, if the port exists.
    pub(super) fn repair_port(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let Some(overlay_ns) = self.namespace(&network.id) else { return Ok(()) };
        let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu) else { return Ok(()) };

        let failed = Error::kernel("repair the bridge port of container", endpoint.display_name());
        let netns = overlay_ns.netns();
        protect::protect_overlay_port(cx, &netns, network, endpoint, &port).map_err(&failed)?;

        let Some(observed) = cx.kernel.observe_port(&netns, &port).map_err(&failed)? else { return Ok(()) };
        let ops = plan::delta(&port, Some(&observed));
        if !ops.is_empty() {
            cx.kernel.apply(&netns, port.link.tag, &ops).map_err(&failed)?;
        }
        Ok(())
    }
}

/// Returns the desired state of an endpoint's interface. `segment` is `None` unless the network is an overlay.
pub(crate) fn endpoint_plan(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    segment: Option<&OverlayNamespace>,
) -> LinkPlan {
    match segment {
        Some(overlay_ns) => {
            let at = (overlay_ns.namespace.path.clone(), overlay_ns.namespace.id.clone());
            plan::overlay::endpoint(network, endpoint, Some(&at), overlay_ns.mtu)
        }
        None if endpoint.is_guarded(network) => guards::guarded_plan(cx, network, endpoint),
        None => plan::endpoint(network, endpoint),
    }
}

/// Deletes an endpoint's overlay and egress interfaces.
pub(crate) fn remove_overlay_links(cx: &Context, endpoint: &Endpoint) -> Result<(), kernel::Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    if !endpoint.egress.is_empty() {
        cx.kernel.apply(&netns, plan::overlay::egress_tag(endpoint), &[Op::DelLink])?;
    }
    cx.kernel.apply(&netns, LinkTag::of(endpoint.id.as_str()), &[Op::DelLink])?;
    Ok(())
}

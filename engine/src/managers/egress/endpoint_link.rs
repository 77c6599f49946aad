//! Creates and repairs the interface that connects an endpoint to the egress bridge.

use kernel::{LinkRef, Netns};
use model::{Endpoint, MIN_IPV6_MTU, Network};
use plan::Op;
use plan::port_filter::Role;

use crate::Error;
use crate::context::Context;
use crate::interfaces::links::EXISTS;
use crate::interfaces::protect::PortPlan;
use crate::interfaces::{host_ip, namespaces, protect};
use crate::managers::egress::{EgressManager, bridge};
use crate::port_filter::{Interface, PortId, Segment};

/// Maximum MTU of a veth, in bytes. That of a route through the loopback interface is larger.
const MAX_MTU: u32 = 65535;

impl EgressManager {
    /// Creates or repairs an endpoint's egress interface and its port on the egress bridge.
    pub(crate) fn repair_link(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // The namespace of a Docker container is known only once Docker has moved the overlay interface there.
        let netns = namespaces::netns_of(&endpoint.attachment);
        if endpoint.egress.is_empty() || netns == Netns::Host {
            return Ok(());
        }

        self.ensure_bridge(cx, false)?;
        let mut plan = plan::overlay::egress(network, endpoint, &endpoint.egress);
        let Some(port) = plan::overlay::egress_port(endpoint) else { return Ok(()) };
        let failed = Error::kernel("set up egress for container", endpoint.display_name());

        let observed = cx.kernel.observe(&netns, Some(&[plan.link.tag])).map_err(&failed)?.pop();
        if observed.is_none() {
            plan.link.mtu = host_ip::default_route_mtu(cx).filter(|mtu| (MIN_IPV6_MTU..=MAX_MTU).contains(mtu));
        }

        let ops = plan::restore(&plan, observed.as_ref());
        let creates_link = ops.iter().any(|op| matches!(op, Op::AddLink(_)));
        if endpoint.has_user_namespace() && creates_link && !cx.registry.lock().endpoints.is_changing(&endpoint.id) {
            // The user may only have hidden or moved the previous interface.
            cx.kernel.apply(&Netns::Host, port.link.tag, &[Op::DelLink]).map_err(&failed)?;
        }
        let link = if ops.is_empty() {
            observed.as_ref().map(|link| LinkRef::from(&link.info))
        } else {
            cx.kernel.apply(&netns, plan.link.tag, &ops).map_err(&failed)?
        };
        if let Some(link) = link {
            self.links.lock().insert(endpoint.id.clone(), link);
        }

        protect_bridge(cx).map_err(&failed)?;
        protect::protect_port(cx, endpoint, PortPlan::on_egress_bridge(endpoint, port.clone())).map_err(&failed)?;
        // If the veth pair was just created, its bridge port has no configuration to read.
        let observed_port =
            if observed.is_some() { cx.kernel.observe_port(&Netns::Host, &port).map_err(&failed)? } else { None };
        let port_ops = plan::delta(&port, observed_port.as_ref());
        if !port_ops.is_empty() {
            cx.kernel.apply(&Netns::Host, port.link.tag, &port_ops).map_err(&failed)?;
        }

        if observed.is_none() {
            self.add_inbound_routes(cx, endpoint)?;
        }
        Ok(())
    }

    fn add_inbound_routes(&self, cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
        let routes: Vec<Op> = bridge::inbound_routes(cx, endpoint).into_iter().map(Op::AddRoute).collect();
        let mut added = cx.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &routes);
        if added.as_ref().is_err_and(|error| error.errno() == Some(EXISTS)) {
            // An address is released before the route of its previous endpoint is removed.
            self.ensure_bridge(cx, true)?;
            added = cx.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &routes);
        }

        added.map_err(Error::kernel("set up egress for container", endpoint.display_name()))?;
        Ok(())
    }
}

/// Makes the bridge drop the frames that have skipped the filter of their port.
fn protect_bridge(cx: &Context) -> Result<(), kernel::Error> {
    let Ok(name) = plan::overlay::GATEWAY_BRIDGE.parse() else { return Ok(()) };
    let Some(bridge) = cx.kernel.host_link(&name)? else { return Ok(()) };
    let interface = Interface::new(Netns::Host, bridge.index, Segment::EgressBridge, Role::EGRESS_BRIDGE);
    protect::attach_if_possible(cx, &PortId::EgressBridge, interface)
}

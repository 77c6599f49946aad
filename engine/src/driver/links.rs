//! An endpoint's links, whatever its driver: what they must be, how they are made, mended and removed. An operation
//! that depends on the driver asks for it here.

use crate::place::place;
use crate::state::overlay_namespaces::OverlayNamespace;
use crate::{Engine, Error};
use kernel::{LinkRef, Netns};
use model::{Endpoint, ErrorCode, MacAddr, Network};
use plan::{LinkInfo, LinkPlan, LinkTag, Op};
use std::time::Duration;

/// macvlan refuses to come up beside a link with its MAC on the same parent, and ipvlan to take an address
/// that another link of the port has (EADDRINUSE: drivers/net/macvlan.c `macvlan_open`, ipvlan
/// `ipvlan_addr4_validator_event`): a namespace that is closing holds its links for some 20 ms.
pub(crate) const ADDRESS_IN_USE: i32 = 98;
const PAUSE: Duration = Duration::from_millis(10);

/// EEXIST.
pub(crate) const EXISTS: i32 = 17;

impl Engine {
    /// What endpoints' links on this host are attached to besides a parent: an overlay's namespace, made if need be.
    pub(crate) fn ensure_segment(&self, network: &Network) -> Result<Option<OverlayNamespace>, Error> {
        network.settings.driver.is_overlay().then(|| self.ensure_overlay_namespace(network)).transpose()
    }

    /// The same as it is now.
    pub(crate) fn segment_of(&self, network: &Network) -> Option<OverlayNamespace> {
        self.overlay_namespace(&network.id).filter(|_| network.settings.driver.is_overlay())
    }

    /// Carries operations on a link out, but for routes to where another link leads already: that one leads on.
    pub(crate) fn apply_beside(
        &self,
        at: &Netns,
        tag: LinkTag,
        mut ops: Vec<Op>,
    ) -> Result<Option<LinkRef>, kernel::Error> {
        loop {
            match self.kernel.apply(at, tag, &ops) {
                Err(error) if error.errno() == Some(EXISTS) => match error.step() {
                    // What stands before it is done.
                    Some(step) if matches!(ops.get(step), Some(Op::AddRoute(_))) => drop(ops.drain(..=step)),
                    _ => return Err(error),
                },
                made => return made,
            }
        }
    }

    /// Refuses a MAC address that a network's parent has, or another link of this host's on it: the kernel would not
    /// bring an endpoint's link up beside that (drivers/net/macvlan.c, `macvlan_addr_busy`).
    pub(crate) fn refuse_mac_of_host(&self, network: &Network, mac: MacAddr) -> Result<(), Error> {
        let Some(parent) = network.parent.as_ref().filter(|_| network.settings.driver.traits().has_own_mac) else {
            return Ok(());
        };
        let links = self.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
        let Some(below) = links.iter().find(|link| link.name == parent.as_str()).map(|link| link.index) else {
            return Ok(());
        };
        let is_on_it = |link: &LinkInfo| link.index == below || (link.lower == Some(below) && !link.lower_elsewhere);
        // Links of ours are as their records say, or about to go.
        let is_ours = |link: &LinkInfo| link.alias.as_deref().is_some_and(|alias| alias.starts_with("trunkline "));
        match links.iter().find(|link| link.mac == Some(mac) && is_on_it(link) && !is_ours(link)) {
            None => Ok(()),
            Some(link) => Err(Error::Conflict(
                ErrorCode::MacInUse,
                format!(
                    "network {}: MAC address {mac} is already used by host interface {}; hint: choose another MAC \
                     address, or omit it",
                    network.name, link.name
                ),
            )),
        }
    }

    /// The link that an endpoint must have. `segment`: the overlay's namespace at its other end; none: it has a parent.
    pub(crate) fn endpoint_plan(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        segment: Option<&OverlayNamespace>,
    ) -> LinkPlan {
        match segment {
            Some(overlay_ns) => {
                let at = (overlay_ns.namespace.path.clone(), overlay_ns.namespace.id.clone());
                plan::overlay::endpoint(network, endpoint, Some(&at), overlay_ns.mtu)
            }
            None => plan::endpoint(network, endpoint),
        }
    }

    /// Makes an endpoint's links. `claimed` returns when it may send from its addresses: before that, there is at most
    /// a bare link. `patience`: how often a link is tried whose address another one has.
    pub(crate) fn make_endpoint_links(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        patience: u32,
        claimed: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Option<LinkRef>, Error> {
        if network.settings.driver.is_overlay() {
            return self.make_overlay_links(network, endpoint, claimed);
        }
        claimed()?;
        self.make_link(network, endpoint, patience)
    }

    fn make_link(&self, network: &Network, endpoint: &Endpoint, patience: u32) -> Result<Option<LinkRef>, Error> {
        let plan = plan::endpoint(network, endpoint);
        let (place, tag) = (place(&endpoint.attachment), plan.link.tag);
        let ops = plan::delta(&plan, None);
        let failed = |error| Error::kernel("attach to network", &network.name)(error);
        for attempt in 1.. {
            match self.kernel.apply(&place, tag, &ops) {
                Err(error) if error.errno() == Some(ADDRESS_IN_USE) && attempt < patience => {
                    self.kernel.apply(&place, tag, &[Op::DelLink]).map_err(failed)?;
                    std::thread::sleep(PAUSE);
                }
                made => return made.map_err(failed),
            }
        }
        Ok(None)
    }

    /// Mends what an endpoint has besides its link: an overlay's port, the way out, and published ports.
    pub(crate) fn repair_beside_link(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(());
        }
        // A port that another program has keeps nothing else from being mended.
        let held = self.hold_ports(endpoint);
        self.repair_port(network, endpoint)?;
        self.repair_egress_link(network, endpoint)?;
        held
    }

    /// Removes an endpoint's links, wherever they are.
    pub(crate) fn remove_endpoint_links(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.held_ports.release(&endpoint.id);
        let failed = Error::kernel("detach endpoint", &endpoint.name);
        if let Some((_, endpoint, handoff)) = self.handoff(&endpoint.id) {
            return self.remove_handoff_links(network, &endpoint, &handoff).map_err(failed);
        }
        if network.settings.driver.is_overlay() {
            return self.remove_overlay_links(endpoint).map_err(failed);
        }
        let tag = LinkTag::of(endpoint.id.as_str());
        self.kernel.apply(&place(&endpoint.attachment), tag, &[Op::DelLink]).map(drop).map_err(failed)
    }

    /// After an endpoint went: removes what the last one on this host leaves.
    pub(crate) fn drop_idle(&self, network: &Network) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            self.drop_idle_namespace(network)?;
            self.drop_idle_egress()?;
            self.forget_neighbours(network)?;
        }
        Ok(())
    }

    /// Removes an endpoint's port in the segment, if it has one.
    pub(crate) fn remove_port(&self, network: &Network, endpoint: &Endpoint) -> Result<(), kernel::Error> {
        let Some(overlay_ns) = self.segment_of(network) else { return Ok(()) };
        // The port takes the other end along.
        let tag = LinkTag::of(endpoint.id.as_str());
        self.kernel.apply(&Netns::Overlay(overlay_ns.namespace), tag, &[Op::DelLink]).map(drop)
    }
}

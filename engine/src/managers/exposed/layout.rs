//! Compares the path from the exposed addresses to the host with its plan.

use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{Error, Netns, SandboxPath};
use model::{Driver, Endpoint, Network};
use plan::exposed::TAG;
use plan::nft::InterfaceName;
use plan::nft::exposed::{ExposedRules, Siblings};
use plan::shaping::{Change, Shaper};
use plan::{LinkInfo, LinkPlan, Op};

use crate::context::Context;
use crate::registry::Registry;

/// The oldest kernel that is known to pass a frame through the host's prerouting hook again after `br_netfilter`.
const BRIDGE_KERNEL: (u32, u32) = (6, 1);

/// The exposed endpoints, and where they are.
pub(super) struct Layout {
    namespace: SandboxPath,
    network: Network,
    endpoints: Vec<Endpoint>,
    /// The parent interface, or `None` if it is missing. The kernel has then deleted the endpoints' interfaces too.
    parent: Option<LinkInfo>,
}

/// Returns the network of the endpoints in `namespace`. While they move to another one, the newest decides.
pub(super) fn network_of<'a>(registry: &'a Registry, namespace: &SandboxPath) -> Option<&'a Network> {
    let inside = registry.endpoints.inside(&namespace.id);
    let newest = inside.into_iter().filter(|endpoint| endpoint.exposed.is_some()).max_by_key(|it| it.created)?;
    registry.networks.get(&newest.network)
}

impl Layout {
    /// Returns `None` if `namespace` has no endpoint.
    pub(super) fn read(cx: &Context, namespace: &SandboxPath) -> Result<Option<Self>, Error> {
        let registry = cx.registry.lock();
        let Some(network) = network_of(&registry, namespace).cloned() else { return Ok(None) };
        let inside = registry.endpoints.inside(&namespace.id);
        let endpoints = inside.into_iter().filter(|endpoint| endpoint.network == network.id).cloned().collect();
        drop(registry);

        let parent = match &network.parent {
            Some(name) => cx.kernel.host_link(name)?,
            None => None,
        };
        Ok(Some(Self { namespace: namespace.clone(), network, endpoints, parent }))
    }

    pub(super) fn netns(&self) -> Netns {
        Netns::Sandbox(self.namespace.clone())
    }

    /// Returns the inputs to the nftables tables.
    pub(super) fn rules(&self, cx: &Context, siblings: Siblings) -> Result<ExposedRules, Error> {
        let mut rules =
            ExposedRules { siblings, can_rewrite: cx.kernel.can_rewrite_packets(), ..ExposedRules::default() };
        for endpoint in &self.endpoints {
            let Some((target, address)) = endpoint.exposed.as_ref().zip(endpoint.ep_iface.addr) else { continue };
            rules.forwards.extend(target.forwards.iter().map(|forward| (address.addr(), *forward)));
            rules.macs.extend(endpoint.ep_iface.mac);
        }

        let Some(parent) = &self.parent else { return Ok(rules) };
        let on_parent = cx.kernel.host_addresses(Some(parent.index))?;
        rules.host_addresses = on_parent.iter().map(|found| found.address.addr()).filter(IpAddr::is_ipv4).collect();
        rules.host_addresses.sort_by_key(|address| !self.is_on_lan(*address));

        let mut names = vec![parent.name.clone(), plan::host_access_name(&self.network.id)];
        for (link, address) in cx.registry.lock().addresses.excluded.local() {
            if self.is_on_lan(address) && !names.iter().any(|name| name == link) {
                names.push(link.to_owned());
            }
        }
        rules.lan_links = names.iter().filter_map(|name| InterfaceName::new(name)).collect();

        // If the parent is a bridge, `br_netfilter` runs the host's prerouting hook on LAN frames before they reach the
        // exposed address, so the host's rules should skip them. With ipvlan or an old kernel, however, the hook does
        // not run a second time, and a skipped frame would never be translated.
        let is_macvlan = matches!(self.network.settings.driver, Driver::Macvlan { .. });
        if is_macvlan && kernel::too_old("br_netfilter", BRIDGE_KERNEL).is_none() {
            rules.skipped_parent = InterfaceName::new(&parent.name);
        }
        Ok(rules)
    }

    /// Returns the subnet of each exposed address.
    pub(super) fn subnets(&self) -> Vec<IpNet> {
        self.endpoints.iter().flat_map(|endpoint| endpoint.ep_iface.addresses()).collect()
    }

    fn is_on_lan(&self, address: IpAddr) -> bool {
        self.subnets().iter().any(|subnet| subnet.contains(&address))
    }

    /// Creates or repairs the veth pair, its redirect, and the routing on both sides.
    pub(super) fn connect(&self, cx: &Context) -> Result<(), Error> {
        let Some([host, inner]) = self.veth() else { return Ok(()) };
        let netns = self.netns();
        let apply = |netns: &Netns, ops: Vec<Op>| match &ops[..] {
            [] => Ok(None),
            ops => cx.kernel.apply(netns, TAG, ops),
        };

        if cx.kernel.observe_port(&netns, &inner)?.is_none() {
            // The host's end may still lead to a deleted namespace.
            apply(&Netns::Host, vec![Op::DelLink])?;
        }
        apply(&Netns::Host, link_drift(cx, &Netns::Host, &host)?)?;
        // Without the redirect, requests would arrive on the veth interface and bypass the firewall rules for the
        // parent. Install it before the namespace's end is configured.
        let (routing, filters) = self.host_drift(cx, &host)?;
        cx.kernel.shape(&Netns::Host, &filters)?;
        apply(&netns, link_drift(cx, &netns, &inner)?)?;
        apply(&Netns::Host, routing)?;

        // Another thread may detach an endpoint after its interface was read, which makes the operations on it fail.
        // Read the state again, and retry once.
        let ops = self.inner_drift(cx)?;
        if apply(&netns, ops).is_err() {
            apply(&netns, self.inner_drift(cx)?)?;
        }
        Ok(())
    }

    /// Returns what [`Self::connect`] would change on the host, as far as that can be observed.
    pub(super) fn drift(&self, cx: &Context) -> Result<(Vec<Op>, Vec<Change>), Error> {
        let Some([host, inner]) = self.veth() else { return Ok(Default::default()) };
        let (mut ops, filters) = self.host_drift(cx, &host)?;
        ops.retain(|op| !matches!(op, Op::PutRoute(..)));
        ops.extend(link_drift(cx, &Netns::Host, &host)?);
        ops.extend(link_drift(cx, &self.netns(), &inner)?);
        Ok((ops, filters))
    }

    fn veth(&self) -> Option<[LinkPlan; 2]> {
        let limits = self.endpoints.iter().filter_map(|endpoint| self.network.settings.mtu.or(endpoint.mtu));
        let mtu = limits.fold(self.parent.as_ref()?.mtu, u32::min);
        plan::exposed::veth((self.namespace.path.clone(), self.namespace.id.clone()), mtu)
    }

    /// Returns the changes to the host's routing, and to the filters of its end of the veth pair.
    fn host_drift(&self, cx: &Context, host: &LinkPlan) -> Result<(Vec<Op>, Vec<Change>), Error> {
        let link = cx.kernel.observe_port(&Netns::Host, host)?;
        let Some((link, parent)) = link.zip(self.parent.as_ref()) else { return Ok(Default::default()) };
        let index = link.info.index;

        let mut observed =
            cx.kernel.observe_shaper(&Netns::Host, &Shaper { links: vec![index], ..Shaper::default() })?;
        let redirects = observed.links.remove(&index).unwrap_or_default().redirects;
        let routing = plan::exposed::host_routing(Some(index), &cx.kernel.routing_rules(&Netns::Host)?);
        Ok((routing, plan::exposed::redirect(index, parent.index, &redirects)))
    }

    fn inner_drift(&self, cx: &Context) -> Result<Vec<Op>, Error> {
        let links = cx.kernel.observe(&self.netns(), None)?;
        let rules = cx.kernel.routing_rules(&self.netns())?;
        Ok(plan::exposed::inner_routing(&self.network, &self.endpoints, &links, &rules))
    }
}

/// Returns the operations that make one end of the veth pair match its `plan`.
fn link_drift(cx: &Context, netns: &Netns, plan: &LinkPlan) -> Result<Vec<Op>, Error> {
    // The namespace's end is created together with the host's, but without its sysctls. Treat it as missing until it is
    // configured, so that the operations include them.
    let is_peer = *netns != Netns::Host;
    let mut link = cx.kernel.observe_port(netns, plan)?.filter(|link| !is_peer || !plan::is_unfinished(link));
    if let Some(link) = &mut link {
        link.neighbors = cx.kernel.permanent_neighbors(netns, link.info.index)?;
    }
    Ok(plan::delta(plan, link.as_ref()))
}

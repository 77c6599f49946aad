//! An overlay's namespace on this host: made with its first endpoint here, gone with its last.

use crate::parts::locks::Lock;
use crate::place::place;
use crate::state::overlay_namespaces::OverlayNamespace;
use crate::{Engine, Error};
use kernel::{LinkRef, Netns, SandboxPath};
use model::{Driver, Endpoint, ErrorCode, Network, NetworkId, PeersMode, Resolution};
use plan::{LinkInfo, LinkKind, LinkPlan, ObservedKind, ObservedLink, Op};
use std::net::IpAddr;
use std::path::PathBuf;

/// The least that IPv6 needs (RFC 8200 section 5).
const LEAST_MTU: u32 = 1280;

/// The MTU of an underlay that is not known.
const USUAL_MTU: u32 = 1500;

impl Engine {
    /// An overlay's namespace, if it stands.
    pub(crate) fn overlay_namespace(&self, network: &NetworkId) -> Option<OverlayNamespace> {
        self.state().overlay_namespaces.get(network).cloned()
    }

    /// Where overlays' namespaces are mounted.
    pub(crate) fn namespace_dir(&self) -> PathBuf {
        self.intents.path().join("netns")
    }

    /// The file of a network's own namespace on this host.
    pub(crate) fn namespace_path(&self, network: &Network) -> PathBuf {
        self.namespace_dir().join(plan::overlay::namespace_name(network))
    }

    /// The largest packet that leaves by the underlay, in bytes.
    pub(crate) fn underlay_mtu(&self) -> u32 {
        self.vtep().and_then(|vtep| self.mtu_of_address(vtep)).unwrap_or(USUAL_MTU)
    }

    /// The MTU of the link that has an address.
    fn mtu_of_address(&self, address: IpAddr) -> Option<u32> {
        let addresses = self.kernel.host_addresses(None).ok()?;
        let seen = addresses.into_iter().find(|seen| seen.address.addr() == address)?;
        self.kernel.host_links().ok()?.into_iter().find(|l| l.index == seen.link).map(|l| l.mtu)
    }

    /// The MTU of an overlay's links: what fits into the underlay, unless it was chosen.
    fn overlay_mtu(&self, network: &Network) -> u32 {
        let remote = match network.settings.driver {
            Driver::Overlay { resolution: Resolution::Remote(address) | Resolution::Group(address), .. } => {
                Some(address)
            }
            _ => self.vtep(),
        };
        let overhead = plan::overlay::overhead(remote.is_some_and(|a| a.is_ipv6()));
        let derived = || match remote.filter(|_| !network.settings.driver.has_stored_peers()) {
            Some(remote) => self.kernel.route_to(remote).ok().flatten().map_or(USUAL_MTU, |r| r.mtu),
            None => self.underlay_mtu(),
        };
        network.settings.mtu.unwrap_or_else(|| derived().saturating_sub(overhead))
    }

    /// The source address of an overlay's packets. Point-to-point and multicast overlays take it from the route.
    fn overlay_source(&self, network: &Network) -> Option<IpAddr> {
        let family = match network.settings.driver {
            Driver::Overlay { resolution: Resolution::Remote(a) | Resolution::Group(a), .. } => a.is_ipv6(),
            _ => return self.vtep(),
        };
        self.vtep().filter(|vtep| vtep.is_ipv6() == family)
    }

    /// The plans of an overlay's bridge and VXLAN device. The latter has no source on a host that has no address yet;
    /// on a shared store every host has one.
    pub(crate) fn segment(&self, network: &Network, mtu: u32) -> Result<[LinkPlan; 2], Error> {
        let source = self.overlay_source(network);
        let state = self.state();
        plan::overlay::segment(network, source, mtu, &state.endpoints.on(&network.id))
            .ok_or_else(|| Error::Internal(format!("network {} has no VNI", network.name)))
    }

    /// The overlay's namespace with its bridge, its VXLAN device and its peers, made where it is missing.
    pub(crate) fn ensure_overlay_namespace(&self, network: &Network) -> Result<OverlayNamespace, Error> {
        if let Some(overlay_ns) = self.overlay_namespace(&network.id) {
            return Ok(overlay_ns);
        }
        let _mine = self.locks.take([Lock::overlay_namespace(network)]);
        match self.overlay_namespace(&network.id) {
            Some(overlay_ns) => Ok(overlay_ns),
            None => self.make_overlay_namespace(network),
        }
    }

    fn make_overlay_namespace(&self, network: &Network) -> Result<OverlayNamespace, Error> {
        let failed = || Error::kernel("create the namespace of overlay", &network.name);
        let path = self.namespace_path(network);
        let mtu = self.overlay_mtu(network);
        // What is wrong with it is told before anything is made.
        self.segment(network, mtu)?;
        let stood = self.kernel.namespace(&path).is_ok();
        let id = self.kernel.create_namespace(&path, true).map_err(failed())?;
        let overlay_ns = OverlayNamespace { namespace: SandboxPath { path, id }, mtu };
        let made = self.repair_segment(network, &overlay_ns).and_then(|()| {
            self.kernel.watch_overlay(&overlay_ns.namespace).map_err(failed())?;
            // What is decided from here on is programmed there, too.
            let tables = self.peer_tables();
            self.sync_peers(&tables, network, &overlay_ns)?;
            self.state().overlay_namespaces.insert(network.id.clone(), overlay_ns.clone());
            Ok(())
        });
        if let Err(error) = made {
            if stood {
                // Endpoints may live in it.
                return Err(error);
            }
            // Nobody is in it: the next attach begins anew.
            if let Err(undo) = self.kernel.remove_namespace(&overlay_ns.namespace.path) {
                tracing::error!(
                    network = %network.name, error = %undo,
                    "failed to remove a partially created namespace"
                );
            }
            return Err(error);
        }
        Ok(overlay_ns)
    }

    fn repair_segment(&self, network: &Network, overlay_ns: &OverlayNamespace) -> Result<(), Error> {
        let tags = [plan::overlay::bridge_tag(network), plan::overlay::vxlan_tag(network)];
        let seen = self
            .kernel
            .observe(&overlay_ns.place(), Some(&tags))
            .map_err(Error::kernel("inspect", "the overlay namespace"))?;
        // After the look: an endpoint that came meanwhile is not one too many.
        for plan in self.segment(network, overlay_ns.mtu)? {
            let ops = plan::delta(&plan, seen.iter().find(|s| s.info.has_tag(plan.link.tag)));
            if !ops.is_empty() {
                let made = self.kernel.apply(&overlay_ns.place(), plan.link.tag, &ops);
                made.map_err(|error| {
                    self.port_taken(&plan, &error).unwrap_or_else(|| Error::kernel("create", &plan.link.alias)(error))
                })?;
            }
        }
        Ok(())
    }

    /// Who has the UDP port of a VXLAN device that can't come up, and what helps.
    fn port_taken(&self, plan: &LinkPlan, error: &kernel::Error) -> Option<Error> {
        let LinkKind::Vxlan(vxlan) = &plan.link.kind else { return None };
        if !error.is_address_in_use() {
            return None;
        }
        let has = |link: &&LinkInfo| match &link.kind {
            ObservedKind::Vxlan(other) => other.port == vxlan.port,
            ObservedKind::Other(kind) => kind == "vxlan" || kind == "geneve",
            _ => false,
        };
        let links = self.kernel.host_links().unwrap_or_default();
        let names: Vec<&str> = links.iter().filter(has).map(|link| link.name.as_str()).collect();
        let owner = match names.is_empty() {
            true => format!("another process (see `ss -lunp 'sport = {}'`)", vxlan.port),
            false => format!("another VXLAN interface ({})", names.join(", ")),
        };
        Some(Error::Conflict(
            ErrorCode::PortInUse,
            format!(
                "VXLAN port {port}/udp is already in use by {owner}; hint: create the network with a different port, \
                 for example -o vxlan_port={}",
                vxlan.port.wrapping_add(1).max(1024),
                port = vxlan.port,
            ),
        ))
    }

    /// The commands that make an overlay's namespace and an endpoint in it, for a look beforehand.
    pub(crate) fn sample_overlay(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        sandbox: &str,
    ) -> Result<Vec<String>, Error> {
        let overlay = plan::overlay::namespace_name(network).to_owned();
        let mtu = self.overlay_mtu(network);
        let show = |plan: &LinkPlan, place: &str| plan::commands(&plan::delta(plan, None), &plan.link, Some(place));
        let mut commands =
            vec!["# when the first endpoint is attached on a host:".to_owned(), format!("ip netns add {overlay}")];
        commands.extend(self.segment(network, mtu)?.iter().flat_map(|plan| show(plan, &overlay)));
        commands.push(format!("# for each endpoint (the first one is shown, in namespace {sandbox}):"));
        let namespace = model::NamespaceId { device: 0, inode: 0, boot: String::new() };
        let overlay_ns = (PathBuf::from(&overlay), namespace);
        commands.extend(show(&plan::overlay::endpoint(network, endpoint, Some(&overlay_ns), mtu), sandbox));
        commands.extend(plan::overlay::port(network, endpoint, mtu).iter().flat_map(|plan| show(plan, &overlay)));
        Ok(commands)
    }

    /// Makes an endpoint's links: the pair between its sandbox and the overlay, and the way out. The bare link comes
    /// first; `claimed` returns when the endpoint's claims are this host's.
    pub(crate) fn make_overlay_links(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        claimed: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Option<LinkRef>, Error> {
        let failed = || Error::kernel("attach to network", &network.name);
        let overlay_ns = self.ensure_overlay_namespace(network)?;
        let at = (overlay_ns.namespace.path.clone(), overlay_ns.namespace.id.clone());
        let plan = plan::overlay::endpoint(network, endpoint, Some(&at), overlay_ns.mtu);
        let ops = plan::delta(&plan, None);
        let bare = ops.iter().take_while(|op| !matches!(op, Op::AddAddress { .. } | Op::SetUp { .. })).count();
        let (bare, rest) = ops.split_at(bare);
        let here = place(&endpoint.attachment);
        if let Err(error) = self.kernel.apply(&here, plan.link.tag, bare) {
            self.forget_lost_namespace(network, &overlay_ns);
            return Err(failed()(error));
        }
        claimed()?;
        if let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu) {
            let ops = plan::delta(&port, None);
            self.kernel.apply(&overlay_ns.place(), port.link.tag, &ops).map_err(failed())?;
        }
        let link = self.kernel.apply(&here, plan.link.tag, rest).map_err(failed())?;
        self.repair_egress_link(network, endpoint)?;
        Ok(link)
    }

    /// After its namespace was taken away under us: it is made afresh next time, unless it was already.
    fn forget_lost_namespace(&self, network: &Network, lost: &OverlayNamespace) {
        let _mine = self.locks.take([Lock::overlay_namespace(network)]);
        if !self.stands(lost) && self.overlay_namespace(&network.id).as_ref() == Some(lost) {
            self.state().overlay_namespaces.remove(&network.id);
        }
    }

    /// Makes an endpoint's second link what it must be, with its port on the gateway bridge.
    pub(crate) fn repair_egress_link(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.egress.is_empty() {
            return Ok(());
        }
        self.ensure_egress_bridge(false)?;
        let here = place(&endpoint.attachment);
        let mut plan = plan::overlay::egress(network, endpoint, &endpoint.egress);
        let Some(port) = plan::overlay::egress_port(endpoint) else { return Ok(()) };
        let failed = || Error::kernel("set up egress for endpoint", &endpoint.name);
        let look = |place: &Netns, plan: &LinkPlan| {
            self.kernel.observe(place, Some(&[plan.link.tag])).map(|mut seen| seen.pop()).map_err(failed())
        };
        let repair = |place: &Netns, plan: &LinkPlan, seen: Option<&ObservedLink>, ops: &[Op]| match ops {
            [] => Ok(seen.map(|link| LinkRef::from(&link.info))),
            ops => self.kernel.apply(place, plan.link.tag, ops).map_err(failed()),
        };
        let seen = look(&here, &plan)?;
        if seen.is_none() {
            plan.link.mtu = self.egress_mtu();
        }
        let link = repair(&here, &plan, seen.as_ref(), &plan::restore(&plan, seen.as_ref()))?;
        link.into_iter().for_each(|link| self.state().endpoints.set_egress_link(&endpoint.id, link));
        // A port is as new as its link.
        let there = if seen.is_some() { look(&Netns::Host, &port)? } else { None };
        repair(&Netns::Host, &port, there.as_ref(), &plan::delta(&port, there.as_ref()))?;
        if seen.is_some() {
            return Ok(());
        }
        let inward: Vec<Op> = self.routes_inward(endpoint).into_iter().map(Op::AddRoute).collect();
        self.kernel.apply(&Netns::Host, plan::overlay::GATEWAY_TAG, &inward).map(drop).map_err(failed())
    }

    /// The largest packet that goes by the host's default route, in bytes.
    fn egress_mtu(&self) -> Option<u32> {
        // Out of a block for documentation (RFC 5737): what the default route leads to.
        let anywhere = IpAddr::from([192, 0, 2, 1]);
        self.kernel.route_to(anywhere).ok().flatten().map(|route| route.mtu).filter(|mtu| *mtu >= LEAST_MTU)
    }

    /// Takes an endpoint's links away.
    pub(crate) fn remove_overlay_links(&self, endpoint: &Endpoint) -> Result<(), kernel::Error> {
        let here = place(&endpoint.attachment);
        if !endpoint.egress.is_empty() {
            self.kernel.apply(&here, plan::overlay::egress_tag(endpoint), &[Op::DelLink])?;
        }
        self.kernel.apply(&here, plan::LinkTag::of(endpoint.id.as_str()), &[Op::DelLink]).map(drop)
    }

    /// Has the bridges know an endpoint no more that this host has forgotten.
    pub(crate) fn forget_neighbours(&self, network: &Network) -> Result<(), Error> {
        let _mine = self.locks.take([Lock::overlay_namespace(network)]);
        if let Some(overlay_ns) = self.overlay_namespace(&network.id).filter(|overlay_ns| self.stands(overlay_ns)) {
            self.repair_segment(network, &overlay_ns)?;
        }
        Ok(())
    }

    /// Removes an overlay's namespace when no endpoint of this host needs it.
    pub(crate) fn drop_idle_namespace(&self, network: &Network) -> Result<(), Error> {
        let _mine = self.locks.take([Lock::overlay_namespace(network)]);
        self.remove_idle_namespace(network).map(drop)
    }

    /// The same for a caller who has reserved the namespace. False: an endpoint needs it.
    fn remove_idle_namespace(&self, network: &Network) -> Result<bool, Error> {
        // A container whose record was skipped would lose its interface along with the namespace.
        let has_unknown = self.state().unknown_links.are_on(network.name.as_str());
        if has_unknown && self.has_ports(&self.namespace_path(network)) {
            return Ok(false);
        }
        {
            // In one moment: an attach that comes after it finds no namespace, and waits for its turn to make one.
            let mut state = self.state();
            if !state.endpoints.on(&network.id).is_empty() {
                return Ok(false);
            }
            state.overlay_namespaces.remove(&network.id);
        }
        self.peer_tables().forget(&network.id);
        let failed = Error::kernel("remove the namespace of overlay", &network.name);
        self.kernel.remove_namespace(&self.namespace_path(network)).map(|()| true).map_err(failed)
    }

    /// An overlay's segment and ports as they must be, after a restart or a repair.
    pub(crate) fn reconcile_overlay(&self, network: &Network) -> Result<(), Error> {
        if !network.settings.driver.is_overlay() {
            return Ok(());
        }
        let _mine = self.locks.take([Lock::overlay_namespace(network)]);
        if self.state().endpoints.on(&network.id).is_empty() {
            return Ok(());
        }
        let Some(overlay_ns) = self.overlay_namespace(&network.id).filter(|overlay_ns| self.stands(overlay_ns)) else {
            return self.make_overlay_namespace(network).map(drop);
        };
        self.repair_segment(network, &overlay_ns)?;
        self.sync_peers(&self.peer_tables(), network, &overlay_ns)
    }

    pub(crate) fn stands(&self, overlay_ns: &OverlayNamespace) -> bool {
        self.kernel.namespace(&overlay_ns.namespace.path).is_ok_and(|id| id == overlay_ns.namespace.id)
    }

    /// An endpoint's port on the bridge, as it must be.
    pub(crate) fn repair_port(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let Some(overlay_ns) = self.overlay_namespace(&network.id) else { return Ok(()) };
        let Some(port) = plan::overlay::port(network, endpoint, overlay_ns.mtu) else { return Ok(()) };
        let failed = || Error::kernel("repair the bridge port of endpoint", &endpoint.name);
        let seen = self.kernel.observe(&overlay_ns.place(), Some(&[port.link.tag])).map_err(failed())?;
        let ops = plan::delta(&port, seen.first());
        if !ops.is_empty() && !seen.is_empty() {
            self.kernel.apply(&overlay_ns.place(), port.link.tag, &ops).map_err(failed())?;
        }
        Ok(())
    }

    /// Namespaces of overlays that this host has no endpoint of: a crash may have left them.
    pub(crate) fn stray_namespaces(&self) -> Result<Vec<PathBuf>, Error> {
        let mut found = self.unrecorded_namespaces()?;
        // Containers that no record knows use those that have ports, or their name server.
        let names: Vec<PathBuf> = {
            let state = self.state();
            state.unknown_links.name_servers.iter().map(|(_, at)| at.path.clone()).collect()
        };
        found.retain(|path| !names.contains(path) && !self.has_ports(path));
        Ok(found)
    }

    /// Namespaces of overlays that no record has an endpoint in.
    pub(crate) fn unrecorded_namespaces(&self) -> Result<Vec<PathBuf>, Error> {
        let dir = self.namespace_dir();
        let found = self.kernel.namespaces(&dir).map_err(Error::kernel("list the namespaces in", dir.display()))?;
        let needed: Vec<PathBuf> = {
            let state = self.state();
            if state.sync.first_pending {
                // Whose they are, only the store can tell.
                return Ok(Vec::new());
            }
            let used = state.networks.values().filter(|n| !state.endpoints.on(&n.id).is_empty());
            used.map(|n| self.namespace_path(n)).collect()
        };
        Ok(found.into_iter().filter(|path| !needed.contains(path)).collect())
    }

    /// Removes them.
    pub(crate) fn drop_stray_namespaces(&self) {
        let found = match self.stray_namespaces() {
            Ok(found) => found,
            Err(error) => return tracing::warn!(%error, "failed to list overlay namespaces"),
        };
        for path in found {
            let Some(_mine) = self.locks.try_take(Lock::namespace_file(&path)) else { continue };
            // An endpoint may have come since, and with it the network.
            let network = self.state().networks.values().find(|n| self.namespace_path(n) == path).cloned();
            let removed = match network {
                Some(network) => self.remove_idle_namespace(&network),
                None => {
                    let failed = Error::kernel("remove namespace", path.display());
                    self.kernel.remove_namespace(&path).map(|()| true).map_err(failed)
                }
            };
            match removed {
                Ok(true) => tracing::warn!(path = %path.display(), "removed unused namespace"),
                Ok(false) => {}
                Err(error) => tracing::error!(path = %path.display(), %error, "failed to remove unused namespace"),
            }
        }
    }

    /// Whether peers of this network are programmed only when they are asked for.
    pub(crate) fn is_lazy(network: &Network) -> bool {
        matches!(network.settings.driver, Driver::Overlay { peers: PeersMode::Lazy, .. })
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;

    /// An audit removes the namespace after a detach has forgotten the last endpoint and before that detach removes it.
    #[test]
    fn a_namespace_that_an_audit_removed_is_made_anew() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        host.engine.drop_stray_namespaces();
        assert_eq!(host.namespaces(), 1);
        // In this order: the engine's own watch gives an endpoint that it knows its link back.
        host.engine.state().forget_endpoint(&network, &endpoint);
        host.engine.remove_overlay_links(&endpoint).unwrap();
        // The engine's own watch may hold the namespace for a moment, and such a one is passed over.
        let end = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while host.namespaces() > 0 {
            assert!(std::time::Instant::now() < end, "the namespace is not removed");
            host.engine.drop_stray_namespaces();
        }
        host.attach(&network, "b");
        assert_eq!(host.namespaces(), 1);
    }
}

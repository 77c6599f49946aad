//! An in-memory kernel that enforces the real kernel's constraints that a bug is likely to violate.

mod fixture;
mod lan;
mod multicast;
mod neighbors;
mod network;
mod overlay;
mod port_filter;
mod rules;
mod shaping;
mod tables;
#[cfg(test)]
mod tests;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use model::dns::DnsListener;
use model::{LinkName, MacAddr, NamespaceId, PortProtocol, VlanId, VlanTag};
use network::{FakeLink, Network};
use parking_lot::{Mutex, MutexGuard};
use plan::egress::HostForwarding;
use plan::nft::{Observed, SetChange, Table};
use plan::routed::TableRoute;
use plan::{
    Hardware, LinkInfo, LinkPlan, LinkTag, ObservedKind, ObservedLink, Op, PeerEntry, PeerOp, Route, SysctlFamily,
};

use crate::flows::Flow;
use crate::stream::Publisher;
use crate::{
    Announcement, Error, Events, ExportedRoute, ForwardingStatus, HostAddress, HostRoute, HostSettings, Kernel,
    KernelEvent, LanInterface, LanProber, LanSocket, LinkRef, Netns, PortReservation, RouteTo, SandboxPath,
    WireguardLink,
};

const BOOT: &str = "fake0000-0000-4000-8000-000000000001";

/// The key of the host namespace.
const HOST: u64 = 0;

#[derive(Default)]
struct State {
    networks: BTreeMap<u64, Network>,
    paths: BTreeMap<PathBuf, u64>,
    hardware: BTreeMap<String, Hardware>,
    missing: BTreeSet<String>,
    watched: BTreeSet<u64>,
    watched_overlays: BTreeSet<u64>,
    multicast: BTreeMap<u64, multicast::Overlay>,
    routes: BTreeMap<IpAddr, RouteTo>,
    answering: BTreeSet<IpAddr>,
    alternative_names: BTreeMap<String, LinkName>,
    /// The VLANs of which bridges are members, by index. All bridges are VLAN-aware.
    bridge_vlans: BTreeSet<(u32, u16)>,
    /// The nftables tables, by namespace and name.
    tables: BTreeMap<(u64, String), tables::Loaded>,
    /// The maps of each port filter that was loaded. Its ID is its position.
    port_filters: Vec<port_filter::Maps>,
    forwarded: Vec<SysctlFamily>,
    /// The simulated devices that reply to address probes.
    neighbors: neighbors::Neighbors,
    machines: lan::Machines,
    refused: Vec<String>,
    publisher: Publisher,
    announced: Vec<Announcement>,
    counts: Counts,
    next_namespace: u64,
    next_mac: u32,
}

/// Call counters of a [`FakeKernel`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of `apply` calls.
    pub applies: u64,
    /// The number of operations that `apply` attempted.
    pub ops: u64,
    /// The number of links created.
    pub links_added: u64,
    /// The number of links deleted by `DelLink`.
    pub links_deleted: u64,
    /// The number of namespaces created by `create_namespace`.
    pub namespaces_added: u64,
    /// The number of neighbor and FDB operations.
    pub peer_ops: u64,
    /// The number of routes that `set_exported` added or removed.
    pub export_changes: u64,
    /// The number of queries, such as `observe` and `host_links`.
    pub reads: u64,
    /// The number of links, routes, table entries and rule elements that a real kernel would have listed or rewritten.
    pub objects: u64,
}

/// An in-memory [`Kernel`] for tests.
pub struct FakeKernel {
    state: Mutex<State>,
}

impl Default for FakeKernel {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeKernel {
    /// Creates a kernel whose host namespace contains only `lo`.
    pub fn new() -> Self {
        let mut state = State { next_namespace: 4_026_531_841, ..State::default() };
        state.networks.insert(HOST, Network::fresh());
        Self { state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The position of the owner's user ID in the inode numbers of fake namespaces.
const USER_SHIFT: u32 = 40;

fn namespace_id(inode: u64) -> NamespaceId {
    let user = u32::try_from(inode >> USER_SHIFT).ok().filter(|uid| *uid != 0);
    NamespaceId { device: 4, inode, boot: BOOT.to_owned(), user }
}

impl State {
    fn publish(&self, event: &KernelEvent) {
        self.publisher.publish(event);
    }

    fn end(&mut self, key: u64) {
        self.paths.retain(|_, inode| *inode != key);
        let links: Vec<_> =
            self.networks.get(&key).map(|network| network.links.keys().copied().collect()).unwrap_or_default();

        self.watched_overlays.remove(&key);
        self.multicast.remove(&key);
        if self.watched.remove(&key) {
            self.publish(&KernelEvent::NamespaceGone(namespace_id(key)));
        }

        for index in links {
            self.remove(key, index);
        }
        self.networks.remove(&key);
    }

    fn fresh_mac(&mut self) -> MacAddr {
        self.next_mac += 1;
        let [a, b, c, d] = self.next_mac.to_be_bytes();
        MacAddr([0x0e, 0, a, b, c, d])
    }

    fn sandbox(&self, sandbox: &SandboxPath) -> Result<u64, Error> {
        match self.paths.get(&sandbox.path) {
            Some(inode) if namespace_id(*inode) == sandbox.id => Ok(*inode),
            _ => Err(Error::NamespaceGone { path: sandbox.path.clone(), id: sandbox.id.clone() }),
        }
    }

    fn netns(&self, netns: &Netns) -> Result<u64, Error> {
        match netns.namespace() {
            Some(sandbox) => self.sandbox(sandbox),
            None => Ok(HOST),
        }
    }

    /// Counts a query that lists the contents of a namespace.
    fn count_listing(&mut self, key: u64) {
        self.counts.reads += 1;
        let Some(network) = self.networks.get(&key) else { return };

        let mut objects = network.peers.len();
        for link in network.links.values() {
            objects += 1 + link.routes.len() + link.exported.len() + link.neighbors.len();
        }
        self.counts.objects += objects as u64;
    }

    fn host(&self) -> impl Iterator<Item = &FakeLink> {
        self.networks.get(&HOST).into_iter().flat_map(|host| host.links.values())
    }

    fn has_link(&self, key: u64, link: &crate::CountedLink) -> bool {
        let Some(network) = self.networks.get(&key) else { return false };
        network.links.values().any(|other| match link.tag {
            Some(tag) => other.info.has_tag(tag),
            None => link.index == Some(other.info.index),
        })
    }

    /// Deletes a link after its upper links. VLAN, macvlan, ipvlan and VXLAN devices unregister with their lower link
    /// (NETDEV_UNREGISTER).
    fn remove(&mut self, network: u64, index: u32) {
        if network == HOST {
            let uppers: Vec<_> = self
                .networks
                .iter()
                .flat_map(|(key, there)| there.links.values().map(move |link| (*key, link)))
                .filter(|(_, link)| link.lower == Some(index))
                .map(|(key, link)| (key, link.info.index))
                .collect();
            for (key, upper) in uppers {
                self.remove(key, upper);
            }
        }

        let gone = self.networks.get_mut(&network).and_then(|there| there.links.remove(&index));
        let Some(gone) = gone else { return };
        if let Some(there) = self.networks.get_mut(&network) {
            for port in there.links.values_mut().filter(|l| l.info.master == Some(index)) {
                port.info.master = None;
            }
            there.peers.retain(|key, _| overlay::link_of(key).as_str() != gone.info.name);
            if let Some(bridge) = gone.info.master {
                there.refresh_mtu(bridge);
            }
            there.refresh_bridges();
        }

        // Deleting a veth also deletes its peer.
        if let Some((elsewhere, other)) = gone.peer {
            self.remove(elsewhere, other);
        }

        if self.watched_overlays.contains(&network) {
            let namespace = namespace_id(network);
            self.publish(&KernelEvent::OverlayLinkGone { namespace, name: gone.info.name.clone() });
        }
        if network == HOST {
            self.publish(&KernelEvent::LinkGone { index, name: gone.info.name });
        } else if self.watched.contains(&network) {
            let namespace = namespace_id(network);
            self.publish(&KernelEvent::SandboxLinkGone { namespace, name: gone.info.name });
        }
    }
}

impl Kernel for FakeKernel {
    fn namespace(&self, path: &Path) -> Result<NamespaceId, Error> {
        let inode = self.state().paths.get(path).copied();
        inode
            .map(namespace_id)
            .ok_or_else(|| Error::NotANamespace { path: path.to_owned(), reason: "wrong file type".into() })
    }

    fn sandbox_exists(&self, sandbox: &SandboxPath) -> Result<bool, Error> {
        let current = self.state().paths.get(&sandbox.path).copied();
        Ok(current.is_some_and(|inode| namespace_id(inode) == sandbox.id))
    }

    fn sandboxes(&self) -> Result<Vec<SandboxPath>, Error> {
        let state = self.state();
        let own = state.paths.get(Path::new("/proc/thread-self/ns/net"));
        let others = state.paths.iter().filter(|(_, key)| Some(*key) != own);
        Ok(others.map(|(path, key)| SandboxPath { path: path.clone(), id: namespace_id(*key) }).collect())
    }

    fn settings(&self) -> Result<HostSettings, Error> {
        Ok(HostSettings { ipv6: true, neighbor_limit: Some(1024), backlog_limit: Some(1000) })
    }

    fn ipv6_sysctls(&self, netns: &Netns, name: &str) -> Result<model::Ipv6Sysctls, Error> {
        let state = self.state();
        let link = state.networks.get(&state.netns(netns)?).and_then(|network| network.named(name));
        Ok(link.map(|link| link.ipv6_sysctls()).unwrap_or_default())
    }

    fn host_link(&self, name: &LinkName) -> Result<Option<LinkInfo>, Error> {
        let mut state = self.state();
        state.counts.reads += 1;
        let name = state.alternative_names.get(name.as_str()).unwrap_or(name).clone();
        Ok(state.host().find(|link| link.info.name == name.as_str()).map(|link| link.info.clone()))
    }

    fn host_link_by_index(&self, index: u32) -> Result<Option<LinkInfo>, Error> {
        let mut state = self.state();
        state.counts.reads += 1;
        Ok(state.networks.get(&HOST).and_then(|host| host.links.get(&index)).map(|link| link.info.clone()))
    }

    fn alternative_name(&self, name: &str) -> Result<Option<LinkName>, Error> {
        Ok(self.state().alternative_names.get(name).cloned())
    }

    fn host_links(&self) -> Result<Vec<LinkInfo>, Error> {
        let mut state = self.state();
        state.count_listing(HOST);
        Ok(state.host().map(|link| link.info.clone()).collect())
    }

    fn host_uppers(&self, link: u32) -> Result<Vec<LinkInfo>, Error> {
        let mut state = self.state();
        state.counts.reads += 1;

        let uppers = state
            .host()
            .map(|upper| &upper.info)
            .filter(|info| info.lower == Some(link) && !info.lower_elsewhere)
            .filter(|info| matches!(info.kind, ObservedKind::Macvlan(_) | ObservedKind::Ipvlan(..)));
        Ok(uppers.cloned().collect())
    }

    fn host_addresses(&self, link: Option<u32>) -> Result<Vec<HostAddress>, Error> {
        let mut state = self.state();
        state.counts.reads += 1;

        let mut addresses = Vec::new();
        for found in state.host().filter(|found| link.is_none_or(|index| found.info.index == index)) {
            for &address in &found.addresses {
                addresses.push(HostAddress {
                    link: found.info.index,
                    address,
                    leased: false,
                    temporary: false,
                    tentative: false,
                });
            }
        }
        Ok(addresses)
    }

    fn host_routes(&self, link: Option<u32>) -> Result<Vec<HostRoute>, Error> {
        let mut state = self.state();
        state.count_listing(HOST);

        let mut routes = Vec::new();
        for found in state.host().filter(|found| link.is_none_or(|index| found.info.index == index)) {
            routes.extend(found.all_routes().map(|route| HostRoute { route, link: found.info.index }));
        }
        Ok(routes)
    }

    fn routes_of_all_tables(&self) -> Result<Vec<TableRoute>, Error> {
        let mut routes = Vec::new();
        for HostRoute { route, link } in self.host_routes(None)? {
            routes.push(TableRoute { destination: route.destination, link, via: route.via });
        }
        Ok(routes)
    }

    fn exported_routes(&self) -> Result<BTreeSet<ExportedRoute>, Error> {
        let mut state = self.state();
        state.count_listing(HOST);
        Ok(state.host().flat_map(|link| &link.exported).copied().collect())
    }

    fn set_exported(&self, route: ExportedRoute, is_exported: bool) -> Result<bool, Error> {
        let mut state = self.state();
        let link = state.networks.get_mut(&HOST).and_then(|host| host.links.get_mut(&route.link));
        let is_up = link.as_ref().is_some_and(|link| link.info.up);
        if is_exported && !is_up {
            return Err(Error::refused("export a route", libc::ENETDOWN));
        }

        let has_changed = match link {
            Some(link) if is_exported => link.exported.insert(route),
            Some(link) => link.exported.remove(&route),
            None => false,
        };

        state.counts.ops += 1;
        state.counts.export_changes += u64::from(has_changed);
        Ok(has_changed)
    }

    fn bridge_drops_vlan(&self, bridge: u32, tag: VlanTag) -> Result<bool, Error> {
        Ok(!self.state().bridge_vlans.contains(&(bridge, tag.id.get())))
    }

    fn set_bridge_vlan(&self, bridge: u32, id: VlanId, is_member: bool) -> Result<(), Error> {
        let mut state = self.state();
        if is_member {
            state.bridge_vlans.insert((bridge, id.get()));
        } else {
            state.bridge_vlans.remove(&(bridge, id.get()));
        }
        Ok(())
    }

    fn hardware(&self, name: &LinkName) -> Hardware {
        self.state().hardware.get(name.as_str()).cloned().unwrap_or_default()
    }

    fn can_rewrite_packets(&self) -> bool {
        !self.state().missing.contains("packet rewriting")
    }

    fn load_port_filter(&self) -> Result<Box<dyn crate::PortFilter>, Error> {
        self.state().load_port_filter()
    }

    fn connections(&self, netns: &Netns) -> Result<Vec<crate::Connection>, Error> {
        self.state().netns(netns)?;
        Ok(Vec::new())
    }

    fn has_wireguard_go(&self) -> bool {
        !self.state().missing.contains("wireguard-go")
    }

    fn supports(&self, kind: &str) -> Result<(), Error> {
        if self.state().missing.contains(kind) {
            Err(rules::missing(kind, format!("probe {kind} support")))
        } else {
            Ok(())
        }
    }

    fn permanent_neighbors(&self, netns: &Netns, link: u32) -> Result<Vec<plan::Neighbor>, Error> {
        let found = self.observe(netns, None)?.into_iter().find(|observed| observed.info.index == link);
        Ok(found.map(|observed| observed.neighbors).unwrap_or_default())
    }

    fn routing_rules(&self, netns: &Netns) -> Result<Vec<plan::replies::Rule>, Error> {
        let state = self.state();
        let key = state.netns(netns)?;
        Ok(state.networks.get(&key).map(|network| network.rules.iter().copied().collect()).unwrap_or_default())
    }

    fn observe(&self, netns: &Netns, tags: Option<&[LinkTag]>) -> Result<Vec<ObservedLink>, Error> {
        let mut state = self.state();
        let key = state.netns(netns)?;
        state.count_listing(key);

        let Some(network) = state.networks.get(&key) else { return Ok(Vec::new()) };
        let mut links: Vec<_> = network.links.values().collect();
        if let Some(tags) = tags {
            links.retain(|link| tags.iter().any(|tag| link.info.has_tag(*tag)));
        }
        Ok(links.into_iter().map(|link| network.observed(link)).collect())
    }

    fn counters(
        &self,
        netns: &Netns,
        links: &[crate::CountedLink],
    ) -> Result<Vec<Option<model::traffic::Counters>>, Error> {
        let mut state = self.state();
        let key = state.netns(netns)?;
        state.counts.reads += 1;

        // The fake carries no traffic.
        Ok(links.iter().map(|link| state.has_link(key, link).then(model::traffic::Counters::default)).collect())
    }

    fn observe_port(&self, netns: &Netns, plan: &LinkPlan) -> Result<Option<ObservedLink>, Error> {
        let mut state = self.state();
        let key = state.netns(netns)?;

        let found = state.networks.get(&key).and_then(|network| {
            network.links.values().find(|link| link.info.has_tag(plan.link.tag)).map(|link| network.observed(link))
        });
        match found {
            Some(_) => state.counts.reads += 1,
            None => state.count_listing(key),
        }
        Ok(found)
    }

    fn apply(&self, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
        self.state().apply(netns, tag, ops)
    }

    fn observe_shaper(&self, netns: &Netns, shaper: &plan::shaping::Shaper) -> Result<plan::shaping::Observed, Error> {
        self.state().observe_shaper(netns, shaper)
    }

    fn shape(&self, netns: &Netns, changes: &[plan::shaping::Change]) -> Result<(), Error> {
        for change in changes {
            self.state().shape(netns, change)?;
        }
        Ok(())
    }

    fn announce(&self, announcement: Announcement) {
        self.state().announced.push(announcement);
    }

    fn watch_sandbox(&self, sandbox: &SandboxPath) -> Result<(), Error> {
        let mut state = self.state();
        let key = state.sandbox(sandbox)?;
        state.watched.insert(key);
        Ok(())
    }

    fn events(&self) -> Result<Events, Error> {
        Ok(self.state().publisher.subscribe())
    }

    fn create_namespace(&self, path: &Path, _forwards: bool) -> Result<NamespaceId, Error> {
        self.state().create_namespace(path)
    }

    fn remove_namespace(&self, path: &Path) -> Result<(), Error> {
        let mut state = self.state();
        if let Some(&key) = state.paths.get(path) {
            state.end(key);
        }
        Ok(())
    }

    fn namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        let state = self.state();
        Ok(state.paths.keys().filter(|path| path.parent() == Some(directory)).cloned().collect())
    }

    fn peer_entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<PeerEntry>, Error> {
        let mut state = self.state();
        let key = state.sandbox(overlay)?;
        state.count_listing(key);
        Ok(state.networks.get(&key).map(|network| network.peers.values().cloned().collect()).unwrap_or_default())
    }

    fn idle_peers(&self, overlay: &SandboxPath) -> Result<BTreeMap<MacAddr, Duration>, Error> {
        let mut state = self.state();
        state.counts.reads += 1;
        let key = state.sandbox(overlay)?;

        let Some(network) = state.networks.get(&key) else { return Ok(BTreeMap::new()) };
        let macs = network.peers.values().filter(|entry| matches!(entry, PeerEntry::Fdb { .. })).map(PeerEntry::mac);
        Ok(macs.map(|mac| (mac, Duration::MAX)).collect())
    }

    fn program(&self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error> {
        self.state().program(overlay, ops)
    }

    fn repair_bridge_fdb(&self, overlay: &SandboxPath) -> Result<(), Error> {
        self.state().sandbox(overlay).map(drop)
    }

    fn watch_overlay(&self, overlay: &SandboxPath) -> Result<(), Error> {
        let mut state = self.state();
        let key = state.sandbox(overlay)?;
        state.watched_overlays.insert(key);
        Ok(())
    }

    fn multicast(&self) -> &dyn crate::Multicast {
        self
    }

    fn route_to(&self, address: IpAddr) -> Result<Option<RouteTo>, Error> {
        Ok(self.state().route_to(address))
    }

    fn probe(&self, address: IpAddr, _timeout: Duration) -> Result<bool, Error> {
        Ok(self.state().answering.contains(&address))
    }

    fn wireguard(&self, link: &WireguardLink) -> Result<plan::wireguard::Device, Error> {
        self.state().wireguard(link).cloned()
    }

    fn configure_wireguard(&self, link: &WireguardLink, changes: &[plan::wireguard::Change]) -> Result<(), Error> {
        let mut state = self.state();
        let device = state.wireguard(link)?;
        for change in changes {
            wireguard::apply(device, change);
        }
        Ok(())
    }

    fn probe_wireguard(
        &self,
        link: &WireguardLink,
        address: IpAddr,
        _size: u32,
        _timeout: Duration,
    ) -> Result<bool, Error> {
        let mut state = self.state();
        let device = state.wireguard(link)?;
        let is_peer = device.by_address().contains_key(&address);
        Ok(is_peer && state.answering.contains(&address))
    }

    fn stop_wireguard_go(&self, name: &LinkName) -> Result<(), Error> {
        self.state().stop_wireguard_go(name);
        Ok(())
    }

    fn probe_lan(&self, interface: &LanInterface) -> Result<Box<dyn LanProber>, Error> {
        Ok(self.state().neighbors.prober(&interface.parent))
    }

    fn open_dhcp_socket(&self, interface: &LanInterface) -> Result<Box<dyn LanSocket>, Error> {
        let state = self.state();
        if !state.host().any(|link| link.info.name == interface.parent.as_str()) {
            return Err(Error::refused(format!("open packet socket on {}", interface.parent), libc::ENODEV));
        }
        Ok(state.machines.join(interface))
    }

    fn await_temp_links(&self, _parent: &LinkName) {}

    fn listen(&self, _netns: &Netns, _listener: &DnsListener) -> std::io::Result<Vec<OwnedFd>> {
        // A fake namespace cannot deliver traffic to real sockets.
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn reserve_port(&self, _at: SocketAddr, _protocol: PortProtocol) -> std::io::Result<PortReservation> {
        Ok(PortReservation::FAKE)
    }

    fn read_table(&self, netns: &Netns, table: &Table) -> Result<Option<Observed>, Error> {
        self.state().read_table(netns, table)
    }

    fn load_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        self.state().load_table(netns, table)
    }

    fn delete_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        let mut state = self.state();
        let key = state.table_key(netns, table)?;
        state.tables.remove(&key);
        Ok(())
    }

    fn update_sets(&self, netns: &Netns, table: &Table, changes: &[SetChange]) -> Result<(), Error> {
        self.state().update_sets(netns, table, changes)
    }

    fn delete_flows(&self, _netns: &Netns, _is_stale: &dyn Fn(&Flow) -> bool) -> Result<(), Error> {
        Ok(())
    }

    fn forwarding(&self) -> Result<HostForwarding, Error> {
        let mut state = self.state();
        state.count_listing(HOST);
        let disabled = [SysctlFamily::Ipv4, SysctlFamily::Ipv6].into_iter().filter(|it| !state.forwarded.contains(it));
        Ok(HostForwarding { disabled: disabled.collect(), ..HostForwarding::default() })
    }

    fn set_forwarding(&self, families: &[SysctlFamily]) -> Result<(), Error> {
        self.state().forwarded = families.to_vec();
        Ok(())
    }

    fn allow_forwarding(&self, _link: &LinkName, _subnets: &[IpNet]) -> Result<(), Error> {
        Ok(())
    }

    fn inspect_forwarding(&self, _link: &LinkName, _subnets: &[IpNet]) -> Result<ForwardingStatus, Error> {
        Ok(ForwardingStatus { missing: Vec::new(), blocked: self.state().refused.clone() })
    }

    fn revoke_forwarding(&self, _link: &LinkName) -> Result<(), Error> {
        Ok(())
    }

    fn ports_needing_tracking(&self, _ports: &BTreeSet<u16>) -> Result<BTreeSet<u16>, Error> {
        Ok(BTreeSet::new())
    }
}

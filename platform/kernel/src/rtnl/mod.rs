//! The rtnetlink implementation of [`Kernel`].
//!
//! Sockets stay open only in the host namespace and in overlay namespaces. A sandbox is entered for one operation at a
//! time, because an open socket would keep an exited container's namespace alive and its MAC address on the LAN. Calls
//! that wait for an RCU grace period, such as deleting a link or closing a packet socket, run on worker threads.

pub(crate) mod addresses;
mod announce;
mod apply;
mod bridge_fdb;
mod bridge_vlans;
mod conceal;
pub(crate) mod connections;
mod conntrack;
mod counters;
mod delete;
mod dns_sockets;
mod editor;
mod exported;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod host;
pub mod inspect;
mod kinds;
mod lan_prober;
mod lan_socket;
mod link_indexes;
pub(crate) mod links;
pub(crate) mod multicast;
pub(crate) mod neighbors;
mod nfnetlink;
mod nft;
mod notifications;
mod observe;
mod overlays;
mod peers;
pub(crate) mod port_filter;
mod ports;
mod reach;
pub(crate) mod routes;
mod rules;
mod shaping;
pub(crate) mod socket;
mod supports;
mod tc;
mod temp_link;
#[cfg(test)]
mod tests;
mod unreachable;
mod watch;
mod watch_overlay;
mod watch_overlays;
mod watch_rules;
mod watched;
mod wireguard;
mod wireguard_go;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use announce::Announcer;
use host::HostSockets;
use ipnet::IpNet;
use lan_socket::Traffic;
use model::dns::DnsListener;
use model::{LinkName, MacAddr, NamespaceId, PortProtocol, VlanId, VlanTag};
use parking_lot::Mutex;
use peers::OverlaySockets;
use plan::egress::HostForwarding;
use plan::nft::{Observed, SetChange, Table};
use plan::routed::TableRoute;
use plan::{Hardware, LinkInfo, LinkPlan, LinkTag, ObservedLink, Op, PeerEntry, PeerOp, SysctlFamily};
use watch::Watcher;

use crate::flows::Flow;
use crate::namespace::{self, Namespace};
use crate::workers::Workers;
use crate::{
    Announcement, Error, Events, ExportedRoute, ForwardingStatus, HostAddress, HostRoute, HostSettings, Kernel,
    LanInterface, LanProber, LanSocket, LinkRef, Netns, PortReservation, RouteTo, SandboxPath, WireguardLink,
    forwarding, hardware,
};

/// The maximum number of concurrent link deletions. They share RCU grace periods, so 125 take little longer than one.
const MAX_CONCURRENT_DELETIONS: usize = 128;

/// The kernel that this process runs on.
pub struct Rtnl {
    context: Arc<OpContext>,
    /// Serializes link changes. Threads would otherwise spin while they wait for the kernel's RTNL lock.
    link_changes: Mutex<()>,
    overlays: OverlaySockets,
    snoopers: multicast::SnoopSockets,
    observer: counters::Observer,
    announcer: Announcer,
    temp_links: Arc<temp_link::TempLinks>,
    watcher: Mutex<Option<Arc<Watcher>>>,
}

/// State shared by all threads that apply link operations.
struct OpContext {
    boot: String,
    host: Arc<Namespace>,
    sockets: HostSockets,
    deleters: Workers,
    kinds: observe::Kinds,
    indexes: editor::IndexSupport,
    link_indexes: link_indexes::LinkIndexes,
}

impl OpContext {
    fn sandbox(&self, sandbox: &SandboxPath) -> Result<Namespace, Error> {
        Namespace::sandbox(sandbox, &self.boot)
    }
}

impl Rtnl {
    /// Opens the kernel, treating the calling thread's network namespace as the host namespace.
    ///
    /// # Errors
    /// Fails if /proc is unreadable or an rtnetlink socket cannot be opened.
    pub fn open() -> Result<Self, Error> {
        let path = "/proc/sys/kernel/random/boot_id";
        let boot = fs::read_to_string(path).map_err(|error| Error::io(format!("read {path}"), &error))?;

        let host = Arc::new(Namespace::current()?);
        let announcer = Announcer::new(Arc::clone(&host));
        let context = OpContext {
            boot: boot.trim().to_owned(),
            sockets: HostSockets::open(Arc::clone(&host))?,
            deleters: Workers::new(Arc::clone(&host), MAX_CONCURRENT_DELETIONS),
            kinds: observe::Kinds::default(),
            indexes: editor::IndexSupport::default(),
            link_indexes: link_indexes::LinkIndexes::default(),
            host,
        };

        Ok(Self {
            context: Arc::new(context),
            link_changes: Mutex::default(),
            overlays: OverlaySockets::default(),
            snoopers: multicast::SnoopSockets::default(),
            observer: counters::Observer::default(),
            announcer,
            temp_links: Arc::default(),
            watcher: Mutex::default(),
        })
    }

    /// Returns the watcher, starting it on first use.
    fn watcher(&self) -> Result<Arc<Watcher>, Error> {
        let mut slot = self.watcher.lock();
        if let Some(watcher) = &*slot {
            return Ok(Arc::clone(watcher));
        }

        let watcher = Arc::new(Watcher::start(Arc::clone(&self.context.host))?);
        *slot = Some(Arc::clone(&watcher));
        Ok(watcher)
    }

    /// Returns the watcher if it has been started.
    fn watcher_if_any(&self) -> Option<Arc<Watcher>> {
        self.watcher.lock().clone()
    }

    /// Watches an already open namespace if the watcher is running.
    fn watch_open(&self, namespace: &Namespace, id: &NamespaceId) {
        let Some(watcher) = self.watcher_if_any() else { return };
        // Register even a known ID, because it may belong to a destroyed namespace whose notification is still unread.
        if self.context.sockets.with(|socket| watcher.watch(socket, namespace, id)).is_err() {
            // A later `watch_sandbox` call retries and reports the error.
            watcher.invalidate(id);
        }
    }

    /// Runs `work` on this thread in `netns`.
    fn within<T>(&self, netns: &Netns, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let namespace = netns.namespace().map(|path| self.context.sandbox(path)).transpose()?;
        let _guard = namespace.as_ref().unwrap_or(&self.context.host).enter()?;
        work()
    }

    fn in_namespace_of<T>(&self, link: &WireguardLink, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        self.within(&Netns::Overlay(link.namespace.clone()), work)
    }

    /// Runs `work` with a socket in `netns`.
    fn in_netns<T>(
        &self,
        netns: &Netns,
        work: impl FnOnce(&mut socket::Socket) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match netns {
            Netns::Host => self.context.sockets.with(work),
            Netns::Sandbox(sandbox) => {
                let mut socket = {
                    let namespace = self.context.sandbox(sandbox)?;
                    let _guard = namespace.enter()?;
                    host::open_socket()?.limited_for(Some(&sandbox.id))
                };
                work(&mut socket)
            }
            Netns::Overlay(overlay) => self.in_overlay(overlay, work),
        }
    }

    /// Returns whether the host namespace has an nsid for the sandbox. Returns `false` if that cannot be determined.
    fn has_nsid(&self, sandbox: &SandboxPath) -> bool {
        let Ok(namespace) = self.context.sandbox(sandbox) else { return false };
        self.context.sockets.with(|socket| Ok(watch::has_nsid(socket, &namespace))).unwrap_or(false)
    }

    fn unwatch(&self, overlay: &NamespaceId) {
        let watcher = self.watcher.lock();
        if let Some(watcher) = watcher.as_ref() {
            watcher.unwatch_overlay(overlay);
        }
    }
}

impl Kernel for Rtnl {
    fn namespace(&self, path: &Path) -> Result<NamespaceId, Error> {
        namespace::identify(path, &self.context.boot)
    }

    fn sandbox_exists(&self, sandbox: &SandboxPath) -> Result<bool, Error> {
        match self.context.sandbox(sandbox) {
            Ok(_) => Ok(true),
            Err(error) if error.is_namespace_gone() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn sandboxes(&self) -> Result<Vec<SandboxPath>, Error> {
        let host = self.context.host.identity(&self.context.boot)?;
        let mut all = namespace::all(&self.context.boot)?;
        // Skip namespaces without an nsid here. They may belong to another daemon that runs in its own host namespace.
        all.retain(|sandbox| sandbox.id != host && self.has_nsid(sandbox));
        Ok(all)
    }

    fn settings(&self) -> Result<HostSettings, Error> {
        let _guard = self.context.host.enter()?;
        let read = |key: &str| fs::read_to_string(format!("/proc/sys/net/{key}")).ok();
        Ok(HostSettings {
            ipv6: read("ipv6/conf/all/disable_ipv6").is_some_and(|off| off.trim() == "0"),
            neighbor_limit: read("ipv4/neigh/default/gc_thresh3").and_then(|text| text.trim().parse().ok()),
            backlog_limit: read("core/netdev_max_backlog").and_then(|text| text.trim().parse().ok()),
        })
    }

    fn ipv6_sysctls(&self, netns: &Netns, name: &str) -> Result<model::Ipv6Sysctls, Error> {
        self.within(netns, || crate::sysctl::read_ipv6(name))
    }

    fn host_link(&self, name: &LinkName) -> Result<Option<LinkInfo>, Error> {
        self.context.sockets.with(|socket| observe::by_name(socket, name.as_str()))
    }

    fn host_link_by_index(&self, index: u32) -> Result<Option<LinkInfo>, Error> {
        self.context.sockets.with(|socket| observe::by_index(socket, index))
    }

    fn alternative_name(&self, name: &str) -> Result<Option<LinkName>, Error> {
        let link = self.context.sockets.with(|socket| observe::by_alt_name(socket, name))?;
        Ok(link.and_then(|link| link.name.parse().ok()))
    }

    fn host_links(&self) -> Result<Vec<LinkInfo>, Error> {
        self.context.sockets.with(observe::links)
    }

    fn host_uppers(&self, link: u32) -> Result<Vec<LinkInfo>, Error> {
        self.context.sockets.with(|socket| observe::uppers(socket, link, &self.context.kinds))
    }

    fn host_addresses(&self, link: Option<u32>) -> Result<Vec<HostAddress>, Error> {
        self.context.sockets.with(|socket| observe::addresses(socket, link))
    }

    fn host_routes(&self, link: Option<u32>) -> Result<Vec<HostRoute>, Error> {
        self.context.sockets.with(|socket| observe::routes(socket, link))
    }

    fn routes_of_all_tables(&self) -> Result<Vec<TableRoute>, Error> {
        self.context
            .sockets
            .with(|socket| routes::dump_all_tables(socket).map_err(|error| error.with_op("list routes")))
    }

    fn exported_routes(&self) -> Result<BTreeSet<ExportedRoute>, Error> {
        self.context.sockets.with(exported::list)
    }

    fn set_exported(&self, route: ExportedRoute, is_exported: bool) -> Result<bool, Error> {
        self.context.sockets.with(|socket| exported::set(socket, route, is_exported))
    }

    fn bridge_drops_vlan(&self, bridge: u32, tag: VlanTag) -> Result<bool, Error> {
        self.context.sockets.with(|socket| bridge_vlans::drops(socket, bridge, tag))
    }

    fn set_bridge_vlan(&self, bridge: u32, id: VlanId, is_member: bool) -> Result<(), Error> {
        self.context.sockets.with(|socket| bridge_vlans::set(socket, bridge, id, is_member))
    }

    fn hardware(&self, name: &LinkName) -> Hardware {
        hardware::inspect(name)
    }

    fn can_rewrite_packets(&self) -> bool {
        nft::rewriting::is_allowed()
    }

    fn load_port_filter(&self) -> Result<Box<dyn crate::PortFilter>, Error> {
        Ok(Box::new(port_filter::Program::load()?))
    }

    fn connections(&self, netns: &Netns) -> Result<Vec<crate::Connection>, Error> {
        self.within(netns, connections::list)
    }

    fn has_wireguard_go(&self) -> bool {
        wireguard_go::is_installed()
    }

    fn supports(&self, kind: &str) -> Result<(), Error> {
        supports::probe(kind)
    }

    fn observe(&self, netns: &Netns, tags: Option<&[LinkTag]>) -> Result<Vec<ObservedLink>, Error> {
        self.in_netns(netns, |socket| observe::snapshot(socket, tags))
    }

    fn permanent_neighbors(&self, netns: &Netns, link: u32) -> Result<Vec<plan::Neighbor>, Error> {
        self.in_netns(netns, |socket| {
            ports::neighbors_of(socket, link).map_err(|error| error.with_op("list neighbors"))
        })
    }

    fn routing_rules(&self, netns: &Netns) -> Result<Vec<plan::replies::Rule>, Error> {
        self.in_netns(netns, rules::list)
    }

    fn counters(
        &self,
        netns: &Netns,
        links: &[crate::CountedLink],
    ) -> Result<Vec<Option<model::traffic::Counters>>, Error> {
        counters::read(self, netns, links)
    }

    fn observe_port(&self, netns: &Netns, plan: &LinkPlan) -> Result<Option<ObservedLink>, Error> {
        let namespace = netns.namespace().map(|at| &at.id);
        self.in_netns(netns, |socket| {
            let indexes = &self.context.link_indexes;
            let found =
                indexes.find(socket, namespace, plan.link.tag, |link| editor::rank(link, namespace.is_none()))?;
            let Some(link) = found else { return Ok(None) };
            observe::port(socket, link.index, plan.master.as_ref().and_then(|port| port.station))
        })
    }

    fn apply(&self, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
        apply::apply(self, netns, tag, ops)
    }

    fn observe_shaper(&self, netns: &Netns, shaper: &plan::shaping::Shaper) -> Result<plan::shaping::Observed, Error> {
        self.in_netns(netns, |socket| shaping::observe(socket, shaper))
    }

    fn shape(&self, netns: &Netns, changes: &[plan::shaping::Change]) -> Result<(), Error> {
        shaping::apply(self, netns, changes)
    }

    fn announce(&self, announcement: Announcement) {
        self.announcer.add(announcement, &self.context.boot);
    }

    fn watch_sandbox(&self, sandbox: &SandboxPath) -> Result<(), Error> {
        let watcher = self.watcher()?;
        if watcher.is_watched(&sandbox.id) {
            return Ok(());
        }

        // Keep the namespace open so that it cannot be destroyed before its nsid is recorded.
        let namespace = self.context.sandbox(sandbox)?;
        self.context.sockets.with(|socket| watcher.watch(socket, &namespace, &sandbox.id))
    }

    fn events(&self) -> Result<Events, Error> {
        Ok(self.watcher()?.subscribe())
    }

    fn create_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error> {
        self.mount_namespace(path, forwards)
    }

    fn remove_namespace(&self, path: &Path) -> Result<(), Error> {
        self.remove_named_namespace(path)
    }

    fn namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        self.list_namespaces(directory)
    }

    fn peer_entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<PeerEntry>, Error> {
        self.in_overlay(overlay, peers::entries)
    }

    fn idle_peers(&self, overlay: &SandboxPath) -> Result<BTreeMap<MacAddr, Duration>, Error> {
        self.in_overlay(overlay, peers::idle)
    }

    fn program(&self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error> {
        self.in_overlay(overlay, |socket| peers::program(socket, ops))
    }

    fn repair_bridge_fdb(&self, overlay: &SandboxPath) -> Result<(), Error> {
        self.in_overlay(overlay, bridge_fdb::repair)
    }

    fn watch_overlay(&self, overlay: &SandboxPath) -> Result<(), Error> {
        let namespace = self.context.sandbox(overlay)?;
        self.overlays.record(overlay);
        self.watcher()?.watch_overlay(&namespace, &overlay.id)
    }

    fn multicast(&self) -> &dyn crate::Multicast {
        self
    }

    fn read_table(&self, netns: &Netns, table: &Table) -> Result<Option<Observed>, Error> {
        self.within(netns, || {
            nft::read(table).map_err(|error| error.with_op(format!("read nftables table {}", table.name)))
        })
    }

    fn load_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        self.within(netns, || nft::load(table))
    }

    fn delete_table(&self, netns: &Netns, table: &Table) -> Result<(), Error> {
        self.within(netns, || {
            nft::delete(table).map_err(|error| error.with_op(format!("delete nftables table {}", table.name)))
        })
    }

    fn update_sets(&self, netns: &Netns, table: &Table, changes: &[SetChange]) -> Result<(), Error> {
        self.within(netns, || {
            nft::update(table, changes).map_err(|error| error.with_op(format!("update nftables table {}", table.name)))
        })
    }

    fn delete_flows(&self, netns: &Netns, is_stale: &dyn Fn(&Flow) -> bool) -> Result<(), Error> {
        self.within(netns, || conntrack::delete(is_stale).map_err(|e| e.with_op("delete connection tracking entries")))
    }

    fn forwarding(&self) -> Result<HostForwarding, Error> {
        let links = self.host_links()?;
        let addresses = self.host_addresses(None)?;
        let routes = self.host_routes(None)?;
        let host = forwarding::HostLinks { links, addresses, routes };
        self.within(&Netns::Host, || Ok(host.forwarding()))
    }

    fn set_forwarding(&self, families: &[SysctlFamily]) -> Result<(), Error> {
        self.within(&Netns::Host, || forwarding::sysctls::set(families))
    }

    fn allow_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<(), Error> {
        self.within(&Netns::Host, || forwarding::allow(link, subnets))
    }

    fn inspect_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<ForwardingStatus, Error> {
        self.within(&Netns::Host, || forwarding::inspect(link, subnets))
    }

    fn revoke_forwarding(&self, link: &LinkName) -> Result<(), Error> {
        self.within(&Netns::Host, || forwarding::revoke(link))
    }

    fn ports_needing_tracking(&self, ports: &BTreeSet<u16>) -> Result<BTreeSet<u16>, Error> {
        self.within(&Netns::Host, || forwarding::tracking::ports_needing_tracking(ports))
    }

    fn route_to(&self, address: IpAddr) -> Result<Option<RouteTo>, Error> {
        self.context.sockets.with(|socket| reach::route_to(socket, address))
    }

    fn probe(&self, address: IpAddr, timeout: Duration) -> Result<bool, Error> {
        let socket = {
            let _guard = self.context.host.enter()?;
            reach::open(address)?
        };
        reach::probe(&socket, address, 0, timeout)
    }

    fn wireguard(&self, link: &WireguardLink) -> Result<plan::wireguard::Device, Error> {
        if link.userspace {
            wireguard_go::get(&link.name)
        } else {
            self.in_namespace_of(link, || wireguard::get(&link.name))
        }
    }

    fn configure_wireguard(&self, link: &WireguardLink, changes: &[plan::wireguard::Change]) -> Result<(), Error> {
        if link.userspace {
            return wireguard_go::set(&link.name, changes);
        }

        self.in_namespace_of(link, || {
            // Every new interface gets a key.
            if changes.iter().any(|change| matches!(change, plan::wireguard::Change::SetPrivateKey(_)))
                && let Err(error) = wireguard::delay_gro_flush(&link.name)
            {
                tracing::warn!(%error, "failed to set gro_flush_timeout, which speeds up encrypted overlays");
            }
            wireguard::set(&link.name, changes)
        })
    }

    fn probe_wireguard(
        &self,
        link: &WireguardLink,
        address: IpAddr,
        size: u32,
        timeout: Duration,
    ) -> Result<bool, Error> {
        let socket = self.in_namespace_of(link, || reach::open(address))?;
        reach::probe(&socket, address, size, timeout)
    }

    fn stop_wireguard_go(&self, name: &LinkName) -> Result<(), Error> {
        wireguard_go::stop(name)
    }

    fn probe_lan(&self, interface: &LanInterface) -> Result<Box<dyn LanProber>, Error> {
        let sockets = lan_socket::join(&self.context, &self.temp_links, interface, Traffic::AddressOwners)?;
        Ok(Box::new(sockets))
    }

    fn open_dhcp_socket(&self, interface: &LanInterface) -> Result<Box<dyn LanSocket>, Error> {
        let sockets = lan_socket::join(&self.context, &self.temp_links, interface, Traffic::DhcpClients)?;
        Ok(Box::new(sockets))
    }

    fn await_temp_links(&self, parent: &LinkName) {
        self.temp_links.wait(parent);
    }

    fn reserve_port(&self, at: SocketAddr, protocol: PortProtocol) -> std::io::Result<PortReservation> {
        let _guard = self.context.host.enter().map_err(std::io::Error::other)?;
        PortReservation::take(at, protocol)
    }

    fn listen(&self, netns: &Netns, listener: &DnsListener) -> std::io::Result<Vec<OwnedFd>> {
        if listener.is_mdns() {
            let socket =
                self.within(netns, || Ok(crate::sys::mdns::open_lan_socket())).map_err(std::io::Error::other)?;
            return Ok(vec![socket?.into()]);
        }

        let directory = match netns.namespace() {
            // The directory of Podman's namespaces would lead the DNS server to all files of the host, through `..`.
            // Docker's does not, because only root may search the directory above it.
            Some(_) if listener.is_in_podman() => crate::aardvark::open_detached().ok(),
            Some(sandbox) if listener.sandbox.is_some() => Some(crate::namespace::open_directory(&sandbox.path)?),
            _ => None,
        };
        self.within(netns, || Ok(dns_sockets::open(listener, directory))).map_err(std::io::Error::other)?
    }
}

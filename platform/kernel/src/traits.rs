//! The interface between the engine and the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use model::dns::DnsListener;
use model::{LinkName, MacAddr, NamespaceId, PortProtocol, VlanId, VlanTag};
use plan::egress::HostForwarding;
use plan::nft::{Observed, SetChange, Table};
use plan::routed::TableRoute;
use plan::{
    Hardware, LinkInfo, LinkPlan, LinkTag, ObservedLink, Op, PeerEntry, PeerOp, Route, SysctlFamily, wireguard,
};

use crate::flows::Flow;
use crate::{Error, Events, Multicast, Netns, PortFilter, PortReservation, SandboxPath};

/// A host route, used to find a parent's gateway and the prefixes in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRoute {
    /// The route's destination, gateway, source and metric.
    pub route: Route,
    /// The index of the outgoing link.
    pub link: u32,
}

/// A route to one endpoint, in a table that only a routing daemon reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExportedRoute {
    /// The endpoint's address.
    pub address: IpAddr,
    /// The index of the endpoint's parent link.
    pub link: u32,
    /// The ID of the routing table.
    pub table: u32,
}

/// An address of one of the host's links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The link's index.
    pub link: u32,
    /// The address with its prefix length.
    pub address: IpNet,
    /// Whether the address has a finite lifetime, as with DHCP or SLAAC.
    pub leased: bool,
    /// Whether it is a temporary IPv6 address (RFC 8981), which is replaced daily and at each boot.
    pub temporary: bool,
    /// Whether it is an IPv6 address that has not passed duplicate address detection, and cannot be used yet.
    pub tentative: bool,
}

/// The link that [`Kernel::apply`] created or modified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkRef {
    /// The link's index in its namespace.
    pub index: u32,
    /// The link's name.
    pub name: String,
    /// The link's MAC address, if it has one.
    pub mac: Option<MacAddr>,
    /// The link's MTU in bytes.
    pub mtu: u32,
}

impl From<&LinkInfo> for LinkRef {
    fn from(link: &LinkInfo) -> Self {
        Self { index: link.index, name: link.name.clone(), mac: link.mac, mtu: link.mtu }
    }
}

/// A link whose traffic counters to read. At least one field must be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountedLink {
    /// The link's tag, if it is a managed link.
    pub tag: Option<LinkTag>,
    /// The link's index. In a sandbox, it is only a hint if `tag` is set.
    pub index: Option<u32>,
}

/// A request to announce a new link's addresses to its LAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The sandbox that contains the link.
    pub sandbox: SandboxPath,
    /// The link's name in the sandbox.
    pub link: String,
    /// The link's index in the sandbox.
    pub index: u32,
    /// The IP addresses to announce. Each round has the MAC address that the link has at that time.
    pub addresses: Vec<IpAddr>,
    /// The number of rounds to send, at least 1.
    pub count: u32,
    /// The interval between rounds.
    pub interval: Duration,
    /// The index of the host interface that sends all rounds but the first, if not the link itself. A macvlan link's
    /// parent reaches the same LAN, but the kernel does not copy its frames to every other link on it.
    pub repeat_from: Option<u32>,
}

/// The interface through which the host sends probes or DHCP messages to a LAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LanInterface {
    /// The host link connected to the LAN.
    pub parent: LinkName,
    /// Whether to use a temporary macvlan link, which also reaches local endpoints, instead of the parent itself.
    pub use_macvlan: bool,
    /// The temporary link's MAC address. A stable address occupies only one entry in the LAN's switches.
    pub mac: MacAddr,
}

/// A socket that exchanges Ethernet frames with DHCP servers, using any source MAC address. Dropping it releases its
/// temporary link.
pub trait LanSocket: Send {
    /// Sends a frame on a best-effort basis.
    fn send(&self, frame: &[u8]);

    /// Receives the next frame for a DHCP client: a broadcast, a frame to this socket's MAC address, or an incoming
    /// frame to an endpoint. Returns `None` on timeout.
    fn receive(&self, timeout: Duration) -> Result<Option<Vec<u8>>, Error>;
}

/// A device on a LAN that claims an IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressOwner {
    /// The claimed IP address.
    pub address: IpAddr,
    /// The device's MAC address.
    pub mac: MacAddr,
    /// Whether the claim came in an ARP reply. Other frames may be unsolicited.
    pub arp_reply: bool,
    /// Whether the frame was unicast to a MAC address other than the prober's. A parent interface also receives the
    /// unicast frames that its macvlan interfaces send to each other (`macvlan_queue_xmit`).
    pub for_other_host: bool,
}

/// Detects which addresses are in use on a LAN. Dropping it releases its temporary link.
pub trait LanProber: Send + Sync {
    /// Sends a probe for `address` without waiting. Probes do not change any neighbor cache.
    fn probe(&self, address: IpAddr);

    /// Waits `time` for replies to arrive. The fake advances a virtual clock instead.
    fn wait(&self, time: Duration);

    /// Returns the claims in all ARP packets and neighbor advertisements received since the last call.
    fn take_claims(&self) -> Vec<AddressOwner>;

    /// Returns whether [`Self::take_claims`] has received one of this prober's own frames back from the LAN, as from a
    /// switch port in hairpin mode or some access points.
    fn is_reflected(&self) -> bool;
}

/// The result of a route lookup on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTo {
    /// The index of the outgoing link.
    pub link: u32,
    /// The name of the outgoing link.
    pub name: String,
    /// The next hop, or `None` if the destination is on-link.
    pub via: Option<IpAddr>,
    /// The source address that the kernel would choose.
    pub source: Option<IpAddr>,
    /// The MTU in bytes: the route's `mtu` metric or learned path MTU, or else the link's MTU.
    pub mtu: u32,
    /// Whether the destination is one of the host's addresses.
    pub is_local: bool,
}

/// The host's kernel settings that affect container networking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSettings {
    /// Whether IPv6 is available, meaning that it is disabled neither at boot nor for all links.
    pub ipv6: bool,
    /// The IPv4 neighbor table limit shared by all namespaces (net.ipv4.neigh.default.gc_thresh3), or `None` if it is
    /// not visible in the host namespace.
    pub neighbor_limit: Option<u32>,
    /// The length of each CPU's receive queue in packets (net.core.netdev_max_backlog), or `None` if it is not visible
    /// in the host namespace.
    pub backlog_limit: Option<u32>,
}

/// The problems that keep the host's other firewalls from forwarding an interface's traffic.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ForwardingStatus {
    /// Descriptions of the accept rules that [`Kernel::allow_forwarding`] would restore.
    pub missing: Vec<String>,
    /// Descriptions of foreign rules that block the traffic and cannot be changed automatically, each with a hint.
    pub blocked: Vec<String>,
}

/// A WireGuard interface in a namespace that [`Kernel::create_namespace`] created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireguardLink {
    /// The interface's namespace.
    pub namespace: SandboxPath,
    /// The interface's name.
    pub name: LinkName,
    /// Whether wireguard-go serves the interface.
    pub userspace: bool,
}

/// Access to a real or fake kernel's links, addresses and routes.
///
/// Methods block and may be called concurrently.
pub trait Kernel: Send + Sync {
    /// Returns the ID of the namespace at `path`. Fails if the file is not a network namespace.
    fn namespace(&self, path: &Path) -> Result<NamespaceId, Error>;

    /// Returns whether a sandbox's path still refers to its namespace. Fails if that cannot be determined.
    fn sandbox_exists(&self, sandbox: &SandboxPath) -> Result<bool, Error>;

    /// Lists the namespaces that this or an earlier process has watched ([`Kernel::watch_sandbox`]) and that still have
    /// a process or a mount, with one path for each. Scans all of `/proc`.
    fn sandboxes(&self) -> Result<Vec<SandboxPath>, Error>;

    /// Reads the host's kernel settings.
    fn settings(&self) -> Result<HostSettings, Error>;

    /// Reads the IPv6 sysctls of the link `name`, or those for new links if `name` is `default`. Omits those that the
    /// kernel lacks, and returns none for a link that is gone or cannot have IPv6.
    fn ipv6_sysctls(&self, netns: &Netns, name: &str) -> Result<model::Ipv6Sysctls, Error>;

    /// Looks up a host link by name in constant time.
    fn host_link(&self, name: &LinkName) -> Result<Option<LinkInfo>, Error>;

    /// Looks up a host link by index in constant time.
    fn host_link_by_index(&self, index: u32) -> Result<Option<LinkInfo>, Error>;

    /// Resolves an alternative name, which may exceed the usual length limit, to the host link's primary name.
    fn alternative_name(&self, name: &str) -> Result<Option<LinkName>, Error>;

    /// Lists all host links.
    fn host_links(&self) -> Result<Vec<LinkInfo>, Error>;

    /// Lists the host's macvlan and ipvlan links whose parent has the index `link`.
    fn host_uppers(&self, link: u32) -> Result<Vec<LinkInfo>, Error>;

    /// Lists the addresses of the host link with index `link`, or of all links if `None`.
    fn host_addresses(&self, link: Option<u32>) -> Result<Vec<HostAddress>, Error>;

    /// Lists the IPv4 and IPv6 routes in the host's main table, optionally only those through `link`.
    fn host_routes(&self, link: Option<u32>) -> Result<Vec<HostRoute>, Error>;

    /// Lists the unicast routes in all of the host's tables, with one entry for each next hop.
    fn routes_of_all_tables(&self) -> Result<Vec<TableRoute>, Error>;

    /// Lists the routes that [`Kernel::set_exported`] has added to any of the host's tables, also in earlier processes.
    fn exported_routes(&self) -> Result<BTreeSet<ExportedRoute>, Error>;

    /// Adds or removes an exported route, and returns whether that was a change. Other software's routes to the same
    /// address stay. The kernel itself removes the route when its link goes down.
    fn set_exported(&self, route: ExportedRoute, is_exported: bool) -> Result<bool, Error>;

    /// Returns whether the host's bridge with index `bridge` filters VLANs, and is not itself a member of this one.
    fn bridge_drops_vlan(&self, bridge: u32, tag: VlanTag) -> Result<bool, Error>;

    /// Adds or removes a bridge's own membership of a VLAN, like `bridge vlan add ... self`. Idempotent.
    fn set_bridge_vlan(&self, bridge: u32, id: VlanId, is_member: bool) -> Result<(), Error>;

    /// Reads a host link's hardware details from sysfs.
    fn hardware(&self, name: &LinkName) -> Hardware;

    /// Checks that the kernel supports a link kind by creating one in a temporary namespace. This may load a module.
    /// For `ifb`, the check includes the qdiscs and filters that [`Kernel::shape`] uses.
    fn supports(&self, kind: &str) -> Result<(), Error>;

    /// Returns whether nftables rules may change packet headers, which recent kernels forbid in a user namespace.
    fn can_rewrite_packets(&self) -> bool;

    /// Loads a new instance of the [port filter](plan::port_filter), and tests it with honest and forged frames.
    ///
    /// After a failure, calls repeat the error for a minute before they try again.
    fn load_port_filter(&self) -> Result<Box<dyn PortFilter>, Error>;

    /// Lists the open connections of a sandbox, including those that it forwards if it tracks them.
    fn connections(&self, netns: &Netns) -> Result<Vec<crate::Connection>, Error>;

    /// Returns whether wireguard-go is installed.
    fn has_wireguard_go(&self) -> bool;

    /// Returns the links in `netns` with their addresses, routes and bridge state. If `tags` is given, returns only
    /// links that have one of them.
    ///
    /// This reads every link in `netns` either way. Do not call it per endpoint on the host or on an overlay.
    fn observe(&self, netns: &Netns, tags: Option<&[LinkTag]>) -> Result<Vec<ObservedLink>, Error>;

    /// Returns the permanent neighbor entries of the link with index `link`. [`Self::observe`] does not read those of
    /// endpoints, because the kernel searches the entries of all namespaces.
    fn permanent_neighbors(&self, netns: &Netns, link: u32) -> Result<Vec<plan::Neighbor>, Error>;

    /// Lists the routing rules that [`Op::AddRule`] has added to `netns`, also in earlier processes.
    fn routing_rules(&self, netns: &Netns) -> Result<Vec<plan::replies::Rule>, Error>;

    /// Returns the bridge port that `plan` describes, with only the state that such a plan covers. Takes constant time
    /// if the port exists.
    fn observe_port(&self, netns: &Netns, plan: &LinkPlan) -> Result<Option<ObservedLink>, Error>;

    /// Reads the traffic counters of `links`, in order, with `None` for a link that does not exist. Enters a sandbox
    /// only if it is not watched or the link's index has changed.
    fn counters(&self, netns: &Netns, links: &[CountedLink]) -> Result<Vec<Option<model::traffic::Counters>>, Error>;

    /// Applies `ops` in order to the link with `tag`, and returns the link, or `None` if it was deleted.
    ///
    /// Stops at the first error, which identifies the operation and its index. Earlier operations are not rolled back.
    ///
    /// `DelLink` returns on the RTM_DELLINK notification instead of waiting for the RCU grace period. A missing
    /// link or namespace counts as deleted. If the namespace outlives its path, the link is still deleted by tag.
    fn apply(&self, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error>;

    /// Reads the qdiscs and filters of the links that `shaper` names, and its devices. Takes constant time per link.
    fn observe_shaper(&self, netns: &Netns, shaper: &plan::shaping::Shaper) -> Result<plan::shaping::Observed, Error>;

    /// Applies traffic control `changes` in order. Stops at the first error.
    fn shape(&self, netns: &Netns, changes: &[plan::shaping::Change]) -> Result<(), Error>;

    /// Sends gratuitous ARP (RFC 5227 section 2.3) and unsolicited neighbor advertisements (RFC 9131) from the sandbox
    /// in the background, on a best-effort basis.
    fn announce(&self, announcement: Announcement);

    /// Requests a [`NamespaceGone`](crate::KernelEvent::NamespaceGone) event when the sandbox is destroyed.
    fn watch_sandbox(&self, sandbox: &SandboxPath) -> Result<(), Error>;

    /// Subscribes to future events from the host and from watched namespaces. Each call creates an independent stream,
    /// which reports lost events as an overrun.
    fn events(&self) -> Result<Events, Error>;

    /// Creates a network namespace and bind-mounts it on `path`, creating the file and its directory.
    ///
    /// The namespace has `lo` up and `rp_filter` off. `forwards` enables IPv4 and IPv6 forwarding. A namespace already
    /// mounted on `path` is reused unchanged, and a plain file left from an earlier boot is replaced.
    fn create_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error>;

    /// Deletes a managed namespace's links, mount and file. Succeeds if `path` does not exist, and only unlinks a file
    /// that is not a network namespace.
    fn remove_namespace(&self, path: &Path) -> Result<(), Error>;

    /// Lists the files in `directory` that are network namespace mounts, sorted. A missing directory counts as empty.
    fn namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error>;

    /// Returns the permanent neighbor and FDB entries of an overlay's VXLAN devices, except the default destination
    /// (the all-zero MAC address, configured by `Vxlan::remote`).
    fn peer_entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<PeerEntry>, Error>;

    /// Returns the time since a packet was last sent to each MAC address in an overlay's VXLAN FDBs. For an entry that
    /// was never used, returns its age.
    fn idle_peers(&self, overlay: &SandboxPath) -> Result<BTreeMap<MacAddr, Duration>, Error>;

    /// Applies neighbor and FDB changes to an overlay in order. Continues after a failure, and returns the first error
    /// with its index.
    ///
    /// Each FDB entry is mirrored by a static entry in the bridge, which would otherwise consider every port for each
    /// frame to that peer (net/bridge/br_forward.c, `br_flood`). A MAC address on another port stays there.
    fn program(&self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error>;

    /// Repairs the bridge entries that [`Kernel::program`] maintains, so that they match the VXLAN devices' entries.
    fn repair_bridge_fdb(&self, overlay: &SandboxPath) -> Result<(), Error>;

    /// Requests events for an overlay's entry changes, deleted or degraded links, and misses, including those caused by
    /// this process. Idempotent. The watch lasts until the namespace is removed.
    fn watch_overlay(&self, overlay: &SandboxPath) -> Result<(), Error>;

    /// Returns the functions for overlays that carry broadcast and multicast.
    fn multicast(&self) -> &dyn Multicast;

    /// Returns the kernel's state of `table`, or `None` if it does not exist. Reads all elements.
    fn read_table(&self, netns: &Netns, table: &Table) -> Result<Option<Observed>, Error>;

    /// Creates or replaces `table` and its elements in one transaction. Runs `nft`. Elements with an interface name
    /// that nft cannot read are left out.
    fn load_table(&self, netns: &Netns, table: &Table) -> Result<(), Error>;

    /// Deletes `table`. Idempotent.
    fn delete_table(&self, netns: &Netns, table: &Table) -> Result<(), Error>;

    /// Applies `changes` to the sets of `table` in one transaction.
    fn update_sets(&self, netns: &Netns, table: &Table, changes: &[SetChange]) -> Result<(), Error>;

    /// Deletes the connection tracking entries for which `is_stale` returns `true`. Reads the whole table.
    fn delete_flows(&self, netns: &Netns, is_stale: &dyn Fn(&Flow) -> bool) -> Result<(), Error>;

    /// Reads the host's forwarding settings. Lists all of its links, addresses and routes.
    fn forwarding(&self) -> Result<HostForwarding, Error>;

    /// Enables IP forwarding for `families`, and disables it for the others unless other software has also enabled it.
    fn set_forwarding(&self, families: &[SysctlFamily]) -> Result<(), Error>;

    /// Adds accept rules to other firewalls, such as Docker's or firewalld's, that would drop the traffic between
    /// `link` and other interfaces. Idempotent. Runs `nft` and `iptables`.
    fn allow_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<(), Error>;

    /// Reports the missing rules of [`Kernel::allow_forwarding`], and foreign rules that it cannot override.
    fn inspect_forwarding(&self, link: &LinkName, subnets: &[IpNet]) -> Result<ForwardingStatus, Error>;

    /// Reverts [`Kernel::allow_forwarding`]. Idempotent.
    fn revoke_forwarding(&self, link: &LinkName) -> Result<(), Error>;

    /// Returns those of the UDP `ports` on which the host's firewall may reject untracked packets, for example because
    /// it accepts only `ct state new`. Runs `nft` and `iptables`.
    fn ports_needing_tracking(&self, ports: &BTreeSet<u16>) -> Result<BTreeSet<u16>, Error>;

    /// Looks up the host's route to `address`. Returns `None` if it is unreachable.
    fn route_to(&self, address: IpAddr) -> Result<Option<RouteTo>, Error>;

    /// Returns whether `address` replies to any of several ICMP echo requests within `timeout`.
    fn probe(&self, address: IpAddr, timeout: Duration) -> Result<bool, Error>;

    /// Reads the configuration and peers of a WireGuard interface.
    fn wireguard(&self, link: &WireguardLink) -> Result<wireguard::Device, Error>;

    /// Applies `changes` in order to a WireGuard interface that is up. Stops at the first error.
    fn configure_wireguard(&self, link: &WireguardLink, changes: &[wireguard::Change]) -> Result<(), Error>;

    /// Works like [`Kernel::probe`], but sends the requests through a WireGuard interface. They are padded to `size`
    /// bytes, including the IP header.
    fn probe_wireguard(
        &self,
        link: &WireguardLink,
        address: IpAddr,
        size: u32,
        timeout: Duration,
    ) -> Result<bool, Error>;

    /// Ends the wireguard-go process that serves the interface `name`, if there is one. This deletes the interface.
    fn stop_wireguard_go(&self, name: &LinkName) -> Result<(), Error>;

    /// Opens a prober that detects addresses in use on a LAN.
    fn probe_lan(&self, interface: &LanInterface) -> Result<Box<dyn LanProber>, Error>;

    /// Opens a socket for DHCP on a LAN.
    fn open_dhcp_socket(&self, interface: &LanInterface) -> Result<Box<dyn LanSocket>, Error>;

    /// Waits for the deletion of the temporary links that [`Kernel::probe_lan`] and [`Kernel::open_dhcp_socket`]
    /// created on `parent`, because they conflict with ipvlan and passthru links. Drop the probers and sockets first.
    fn await_temp_links(&self, parent: &LinkName);

    /// Reserves a host port. Fails if another process has bound it.
    fn reserve_port(&self, at: SocketAddr, protocol: PortProtocol) -> std::io::Result<PortReservation>;

    /// Opens the descriptors of a [`model::dns::DnsUpdate::Listener`]. They keep `netns` alive, so pass them on now.
    fn listen(&self, netns: &Netns, listener: &DnsListener) -> std::io::Result<Vec<OwnedFd>>;
}

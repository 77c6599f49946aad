//! The seam between the engine and the kernel.

use crate::{Error, Events, HeldPort, Place, SandboxPath};
use ipnet::IpNet;
use model::{LinkName, MacAddr, NamespaceId, PortProtocol};
use plan::{Hardware, LinkInfo, LinkTag, Op, PeerEntry, PeerOp, Route, SeenLink, egress::EgressRules};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

/// A route of the host, for finding a parent's own gateway and prefixes in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRoute {
    /// The route.
    pub route: Route,
    /// The index of the link that it leaves by.
    pub link: u32,
}

/// An address of one of the host's links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The link's index.
    pub link: u32,
    /// The address with its prefix length.
    pub address: IpNet,
    /// Whether it is the host's for some time only: a DHCP server or a router gave it.
    pub leased: bool,
}

/// A link that ops were carried out on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Made {
    /// Its index in its namespace.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Its link-layer address, if that has six bytes.
    pub mac: Option<MacAddr>,
    /// Its MTU in bytes.
    pub mtu: u32,
}

impl From<&LinkInfo> for Made {
    fn from(link: &LinkInfo) -> Self {
        Self { index: link.index, name: link.name.clone(), mac: link.mac, mtu: link.mtu }
    }
}

/// What to tell the neighbours about a fresh link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// Where the link is.
    pub sandbox: SandboxPath,
    /// Its name there.
    pub link: String,
    /// Its index there.
    pub index: u32,
    /// Its address.
    pub mac: MacAddr,
    /// Whom to announce.
    pub addresses: Vec<IpAddr>,
    /// How many times, 1 or more.
    pub count: u32,
    /// The time between two.
    pub interval: Duration,
}

/// Whence to talk on the LAN of a link of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LanPlace {
    /// The link.
    pub parent: LinkName,
    /// Whether by a macvlan link beside its endpoints, which those hear too; otherwise by the link itself.
    pub beside: bool,
    /// That macvlan link's MAC address. One that stays the same leaves one entry in the LAN's switches.
    pub mac: MacAddr,
}

/// A way to talk to DHCP servers on a LAN, by Ethernet frames from whatever MAC address they name. Dropped, it leaves
/// nothing there.
pub trait LanSocket: Send {
    /// Sends a frame. One that is lost is no error, as on any LAN.
    fn send(&self, frame: &[u8]);

    /// The next frame for a client of theirs: to everybody, to the MAC address that this talks by, or from the wire to
    /// an endpoint's. None: none came for so long.
    fn receive(&self, patience: Duration) -> Result<Option<Vec<u8>>, Error>;
}

/// Somebody on a LAN who says that he has an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressOwner {
    /// The address.
    pub address: IpAddr,
    /// His MAC address.
    pub mac: MacAddr,
    /// Whether he said so in an ARP reply. Other frames may have been sent unasked.
    pub arp_reply: bool,
}

/// A way to learn who has addresses on a LAN. Dropped, it leaves nothing there.
pub trait LanProber: Send + Sync {
    /// Asks who has an address, and does not wait. Nobody's neighbour table changes by it.
    fn probe(&self, address: IpAddr);

    /// Gives the LAN this much time to answer. A LAN in memory needs none.
    fn wait(&self, time: Duration);

    /// Who has answered a probe, or has sent other ARP or a neighbour advertisement, since the last call.
    fn heard(&self) -> Vec<AddressOwner>;
}

/// How the host would send a packet to an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTo {
    /// The index of the link that it leaves by.
    pub link: u32,
    /// That link's name.
    pub name: String,
    /// The next hop; none: directly on the link.
    pub via: Option<IpAddr>,
    /// The source address that the kernel would choose.
    pub source: Option<IpAddr>,
    /// The largest packet in bytes: what the route says (its `mtu` metric, or a path MTU that was learnt), else the
    /// link's MTU.
    pub mtu: u32,
    /// Whether the address is one of the host's own.
    pub is_local: bool,
}

/// What the host's kernel is set to, as far as it concerns what is made here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSettings {
    /// Whether it has IPv6: neither left out at boot nor switched off for all links.
    pub ipv6: bool,
    /// How many IPv4 neighbours it keeps for all namespaces together (net.ipv4.neigh.default.gc_thresh3), if that is
    /// shown here.
    pub neighbours: Option<u32>,
}

/// What keeps packets of a masqueraded bridge from leaving.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct WayOut {
    /// What [`Kernel::masquerade`] would put back: tables of ours, exceptions in others' rules.
    pub missing: Vec<String>,
    /// Others' rules that drop such packets and that only they can change, each in a line with what to do.
    pub refused: Vec<String>,
}

/// A Linux kernel's links, addresses and routes: the real one, or a fake.
///
/// Calls block. They may be made from many threads at once.
pub trait Kernel: Send + Sync {
    /// This boot's identity (`/proc/sys/kernel/random/boot_id`).
    fn boot_id(&self) -> &str;

    /// The identity of the namespace behind a file. An error if it is no network namespace.
    fn namespace(&self, path: &Path) -> Result<NamespaceId, Error>;

    /// Whether a sandbox's path leads to its namespace still. An error if that can't be told.
    fn is_there(&self, sandbox: &SandboxPath) -> Result<bool, Error>;

    /// Every network namespace that was watched here once ([`Kernel::watch_sandbox`]), by this process or one before,
    /// and that a process is in or that is mounted on a file, each by one path. Reads all of `/proc`.
    fn sandboxes(&self) -> Result<Vec<SandboxPath>, Error>;

    /// The host's settings.
    fn settings(&self) -> Result<HostSettings, Error>;

    /// One link of the host by name; its cost does not depend on how many there are.
    fn host_link(&self, name: &LinkName) -> Result<Option<LinkInfo>, Error>;

    /// The name of the host's link with this alternative name, which may be longer than a name.
    fn alternative_name(&self, name: &str) -> Result<Option<LinkName>, Error>;

    /// All links of the host.
    fn host_links(&self) -> Result<Vec<LinkInfo>, Error>;

    /// The macvlan and ipvlan links of the host on this link, by its index.
    fn host_uppers(&self, link: u32) -> Result<Vec<LinkInfo>, Error>;

    /// The addresses of one link of the host by its index, or of all.
    fn host_addresses(&self, link: Option<u32>) -> Result<Vec<HostAddress>, Error>;

    /// The host's main routing table, v4 and v6; the routes by one link, or all.
    fn host_routes(&self, link: Option<u32>) -> Result<Vec<HostRoute>, Error>;

    /// What sysfs tells about a link of the host.
    fn hardware(&self, name: &LinkName) -> Hardware;

    /// Whether the kernel can make links of this kind, loading the module if it may: tried out on a
    /// link in a namespace of its own. The error is the kernel's reason.
    fn supports(&self, kind: &str) -> Result<(), Error>;

    /// The links at a place that carry one of these tags, with what hangs on them; all links if
    /// `tags` is none.
    fn observe(&self, place: &Place, tags: Option<&[LinkTag]>) -> Result<Vec<SeenLink>, Error>;

    /// Carries out `ops`, which concern the link with this tag, in order; stops at the first error,
    /// which names the op and its place in the list. What was done before stays: the caller decides.
    /// Returns the link as it is named and numbered now (none after a `DelLink`).
    ///
    /// A `DelLink` is answered when the link is gone and announced gone (RTM_DELLINK), not 20 ms
    /// later when the kernel's grace period is over. A link, or a namespace, that is not there counts
    /// as deleted; in a namespace that is there although its path is not, the link is found by its tag.
    fn apply(&self, place: &Place, tag: LinkTag, ops: &[Op]) -> Result<Option<Made>, Error>;

    /// Gratuitous ARP (RFC 5227 section 2.3) and unsolicited neighbour advertisements (RFC 9131)
    /// from within the sandbox, in the background. Best effort: a sandbox that is gone meanwhile is no error.
    fn announce(&self, announcement: Announcement);

    /// Asks to be told (by [`NamespaceGone`](crate::KernelEvent::NamespaceGone)) when this sandbox's namespace ends.
    fn watch_sandbox(&self, sandbox: &SandboxPath) -> Result<(), Error>;

    /// The changes from now on of the host and of what is watched, one subscriber each call; an overrun is an
    /// event too.
    fn events(&self) -> Result<Events, Error>;

    /// Makes a network namespace of our own and mounts it on `path`, a file that this call makes, its directory
    /// too. `lo` is up in it, it takes packets from anywhere (`rp_filter` 0), and if it `forwards`, that is IPv4 and
    /// IPv6. One that is mounted there already is taken as it is; a plain file, left over from before a boot, is
    /// replaced.
    fn create_namespace(&self, path: &Path, forwards: bool) -> Result<NamespaceId, Error>;

    /// Removes a namespace of our own: its links, then the mount and the file. None there is fine; a file that is
    /// no network namespace is only unlinked.
    fn remove_namespace(&self, path: &Path) -> Result<(), Error>;

    /// The files in a directory of ours on which a network namespace is mounted, in order; none if there is no such
    /// directory.
    fn namespaces(&self, directory: &Path) -> Result<Vec<PathBuf>, Error>;

    /// The permanent entries of all VXLAN devices of an overlay: neighbours, and FDB entries with a vtep, but the
    /// default destination (the FDB's MAC 0, which is `Vxlan::remote`).
    fn peer_entries(&self, overlay: &SandboxPath) -> Result<BTreeSet<PeerEntry>, Error>;

    /// How long ago packets last went to each MAC address in the forwarding tables of an overlay's VXLAN devices; to
    /// one that none ever went to, since its entry was made.
    fn idle_peers(&self, overlay: &SandboxPath) -> Result<BTreeMap<MacAddr, Duration>, Error>;

    /// Carries out changes of an overlay's tables, in order. All are tried, even if one fails; the error is the
    /// first failure, with its place in the list.
    fn program(&self, overlay: &SandboxPath, ops: &[PeerOp]) -> Result<(), Error>;

    /// Asks to be told of what happens in an overlay: entries that go or change, links that go or become less, and
    /// misses. Our own
    /// changes are told, too. Asked again, it does nothing. It ends with the namespace.
    fn watch_overlay(&self, overlay: &SandboxPath) -> Result<(), Error>;

    /// How the host would reach an address; none if it would not.
    fn route_to(&self, address: IpAddr) -> Result<Option<RouteTo>, Error>;

    /// Whether an address answers an ICMP echo request from the host within `timeout`. Several are sent.
    fn probe(&self, address: IpAddr, timeout: Duration) -> Result<bool, Error>;

    /// Begins to listen for the owners of addresses on a LAN.
    fn probe_lan(&self, place: &LanPlace) -> Result<Box<dyn LanProber>, Error>;

    /// Begins to talk to the DHCP servers of a LAN.
    fn join_lan(&self, place: &LanPlace) -> Result<Box<dyn LanSocket>, Error>;

    /// Waits until the links are gone that [`Kernel::probe_lan`] and [`Kernel::join_lan`] made on a parent: they would
    /// keep ipvlan and passthru off. The caller has dropped what those returned.
    fn await_own_links(&self, parent: &LinkName);

    /// Keeps a port of the host from its other programs; an error if one of them has it.
    fn hold_port(&self, at: SocketAddr, protocol: PortProtocol) -> std::io::Result<HeldPort>;

    /// Sockets of the name server's at an address in the host's namespace or in one of our own, for UDP and for TCP.
    /// Not in a sandbox, which they would keep alive.
    fn listen(&self, place: &Place, at: SocketAddr) -> std::io::Result<(UdpSocket, TcpListener)>;

    /// Has packets from the bridge's prefixes leave with the host's own address, lets in the answers and what is for a
    /// published port, and refuses what the rules do not allow. Forwarding is switched on if it is off, and then
    /// nothing else is forwarded. Where Docker, firewalld or somebody else drops what is forwarded, an exception is
    /// put in there. Replaces what was said about this bridge before; the same twice changes nothing.
    fn masquerade(&self, bridge: &LinkName, rules: &EgressRules) -> Result<(), Error>;

    /// What is not as [`Kernel::masquerade`] leaves it, and what it can't help. Changes nothing.
    fn examine_way_out(&self, bridge: &LinkName, rules: &EgressRules) -> Result<WayOut, Error>;

    /// Takes back all that [`Kernel::masquerade`] has set up for this bridge. Forwarding stays on if somebody else has
    /// asked for it since. Nothing there is fine.
    fn unmasquerade(&self, bridge: &LinkName) -> Result<(), Error>;
}

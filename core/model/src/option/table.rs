//! The declarations of all network options, from which parsing, update rules, help and the reference follow.

use super::Update::{Fixed, Live, Offline};
use super::Values::{Boolean, Choice, Number, Text};
use super::{DriverOption, RuntimeOption, declaration};
use crate::{IpvlanFlag, IpvlanMode, MacPolicy, MacvlanMode, PeersMode};

const LAN: &[&str] = &["macvlan", "ipvlan"];
const MACVLAN: &[&str] = &["macvlan"];
const IPVLAN: &[&str] = &["ipvlan"];
const OVERLAY: &[&str] = &["overlay"];
const ALL: &[&str] = &["macvlan", "ipvlan", "overlay"];

/// Defines a constant for each option, and [`TABLE`]. The doc comment becomes the option's help.
macro_rules! options {
    ($($(#[doc = $help:literal])+ $name:ident = $option:expr;)+) => {
        $(
            $(#[doc = $help])+
            pub const $name: DriverOption = DriverOption { help: concat!($($help),+).trim_ascii_start(), ..$option };
        )+

        /// The options of all drivers.
        pub const TABLE: &[DriverOption] = &[$($name),+];
    };
}

options! {
    /// Host interface to attach the network to, or `auto` for each host's LAN interface. A name such as `eth0.215` or
    /// `auto.215` creates VLAN 215 if needed. Without a parent, a macvlan or ipvlan network is isolated, except that
    /// Podman and CNI default to `auto`. Overlays accept this option only with `group`
    PARENT = declaration::option("parent", ALL, Text("INTERFACE"), Fixed);

    /// VLAN ID. Trunkline creates the VLAN interface on the parent if it does not exist
    VLAN = declaration::option("vlan", LAN, Text("1-4094"), Fixed);

    /// VLAN protocol. For a QinQ parent such as `eth0.10.20`, this applies to the outer tag
    VLAN_PROTOCOL = declaration::option("vlan_protocol", LAN, Choice(&["802.1Q", "802.1ad"]), Fixed);

    /// Underlying interface for a VLAN with a custom name, as in `-o link=eth0 -o vlan=20 -o parent=iot`
    LINK = declaration::option("link", LAN, Text("INTERFACE"), Fixed);

    /// Traffic between containers on the same parent is delivered directly (`bridge`), blocked (`private`) or sent
    /// through the external switch (`vepa`). `passthru` dedicates the parent to one container. In `source` mode, a
    /// container receives only from the MAC addresses that you add to its interface
    MACVLAN_MODE = declaration::option("macvlan_mode", MACVLAN, Choice(MacvlanMode::NAMES), Fixed);

    /// Queue multicast frames that more than this many containers receive, instead of delivering them immediately. `-1`
    /// disables the queue. Applies to all macvlan interfaces on the parent, and requires Linux 6.4
    BCLIM = declaration::option("bclim", MACVLAN, Text("NUMBER"), Offline).default_note("the kernel's default of 1");

    /// Length of the queue for broadcast and multicast frames. The largest value on the parent applies
    BCQUEUELEN = declaration::option("bcqueuelen", MACVLAN, Number(0, u32::MAX), Offline)
        .default_note("the kernel's default of 1000");

    /// Method for generating MAC addresses. `ipv4` uses `02:42` followed by the container's IPv4 address
    MAC = declaration::option("mac", MACVLAN, Choice(MacPolicy::NAMES), Live);

    /// Keep each macvlan interface outside its container, which gets a veth that can use only its own addresses.
    /// Policies and bandwidth limits then hold against `CAP_NET_RAW`, and `CAP_NET_ADMIN` in a user namespace
    GUARD = declaration::option("guard", MACVLAN, Boolean, Offline);

    /// Allow traffic between hosts and containers. A host without an IP address in the subnet takes one, which
    /// `--aux-address host=IP` can name. On macvlan, it requires a parent and `macvlan_mode=bridge`
    HOST_ACCESS = declaration::option("host_access", &["macvlan", "overlay"], Boolean, Live);

    /// Packets are switched (`l2`), routed (`l3`) or routed through the host's netfilter hooks (`l3s`)
    IPVLAN_MODE = declaration::option("ipvlan_mode", IPVLAN, Choice(IpvlanMode::NAMES), Fixed);

    /// Traffic between containers on the same parent is delivered directly (`bridge`), blocked (`private`) or sent
    /// through the external switch (`vepa`)
    IPVLAN_FLAG = declaration::option("ipvlan_flag", IPVLAN, Choice(IpvlanFlag::NAMES), Fixed);

    /// Keep a route to each ready container in the host's `route_table`, for a routing daemon such as FRR or BIRD to
    /// announce. Requires a parent and `ipvlan_mode=l3` or `l3s`
    EXPORT_ROUTES = declaration::option("export_routes", IPVLAN, Boolean, Live);

    /// MTU of container interfaces, in bytes. IPv6 requires at least 1280. `0` selects the default
    MTU = declaration::option("mtu", ALL, Number(68, 65_535), Live)
        .alias("com.docker.network.driver.mtu")
        .default_note("the parent's MTU; for overlays, the underlay MTU minus the VXLAN and WireGuard overhead");

    /// Limit the traffic that each container receives, as in `500kbit`, `20mbit` or `1gbit`. A container can override
    /// the limit when it connects. Cannot be combined with `ipvlan_mode=l3s`
    INGRESS_RATE = declaration::option("ingress_rate", ALL, Text("RATE"), Live).default_note("no limit");

    /// Limit the traffic that each container sends, as in `500kbit`, `20mbit` or `1gbit`. A container can override the
    /// limit when it connects
    EGRESS_RATE = declaration::option("egress_rate", ALL, Text("RATE"), Live).default_note("no limit");

    /// Number of gratuitous ARP or unsolicited neighbor advertisement messages to send when a container connects
    ADVERTISE_ADDR_NMSGS = declaration::option("advertise_addr_nmsgs", ALL, Number(0, 3), Live)
        .alias("com.docker.network.advertise_addr_nmsgs")
        .default_note("3, or 0 for overlays without `remote` or `group`");

    /// Interval between gratuitous ARP or unsolicited neighbor advertisement messages, in milliseconds
    ADVERTISE_ADDR_MS = declaration::option("advertise_addr_ms", ALL, Number(100, 2000), Live)
        .alias("com.docker.network.advertise_addr_ms")
        .default("1000");

    /// Configure IPv6 addresses and routes from router advertisements (SLAAC), including routes to Thread networks
    ACCEPT_RA = declaration::option("accept_ra", LAN, Boolean, Offline);

    /// Allow a gateway outside the network's subnets and treat it as directly reachable
    ONLINK = declaration::option("onlink", LAN, Boolean, Live);

    /// Check that no other device on the LAN uses an IP address before assigning it
    PROBE = declaration::option("probe", LAN, Boolean, Live).default("true");

    /// Lease IPv4 addresses from the LAN's DHCP server. Add `accept_ra` for IPv6. Requires a parent, and cannot be
    /// combined with an IPv4 `--ip-range` or a routed ipvlan mode
    DHCP = declaration::option("dhcp", LAN, Boolean, Fixed);

    /// Number of seconds that a starting container waits for a DHCP lease
    DHCP_TIMEOUT = declaration::option("dhcp_timeout", LAN, Number(1, 3600), Live).default("60");

    /// Accept IPv4 leases only from the DHCP servers with these addresses
    DHCP_SERVERS = declaration::option("dhcp_servers", LAN, Text("IP[,IP...]"), Live).default_note("any server");

    /// Install the classless static routes in a DHCP lease (options 121 and 249). If false, containers get only a
    /// default route
    DHCP_ROUTES = declaration::option("dhcp_routes", LAN, Boolean, Offline).default("true");

    /// Vendor class identifier (DHCP option 60), by which a server can choose a pool or options. A container can
    /// override it when it connects
    VENDOR_CLASS = declaration::option("vendor_class", LAN, Text("TEXT"), Live).default_note("none");

    /// Let containers resolve each other by name through the Trunkline DNS server
    DNS = declaration::option("dns", ALL, Boolean, Live)
        .default_note("true with `mdns` and for overlays without `remote` or `group`, and otherwise false");

    /// Publish each container's service name, hostname and aliases as `NAME.local` with multicast DNS, and let
    /// containers resolve the LAN's `.local` names. Implies `dns`. An internal network publishes nothing
    MDNS = declaration::option("mdns", LAN, Boolean, Live);

    /// Let a container take its static IP or MAC address from a container on a failed host. Containers cannot start on
    /// such a network while the shared store is unreachable
    FAILOVER = declaration::option("failover", ALL, Boolean, Live);

    /// Addresses that are never assigned to a container, and that any container may claim, for example with keepalived.
    /// On an overlay, this also enables `multicast`
    FLOATING_IPS = declaration::option("floating_ips", ALL, Text("IP[,IP...]"), Live);

    /// Run IPv6 duplicate address detection before a container uses an address
    DAD = declaration::option("dad", LAN, Boolean, Live);

    /// Encrypt the traffic between hosts with WireGuard. Any value other than `false`, `no`, `off` or `0` enables it.
    /// `trunkline cluster update` changes the default. Cannot be combined with `remote` or `group`
    ENCRYPTED = declaration::option("encrypted", OVERLAY, Boolean, Fixed)
        .alias("secure")
        .default_note("true in a cluster from `trunkline cluster init`, and otherwise false")
        .default("false");

    /// VXLAN network identifier. If you give a list, only the first entry is used
    VXLANID_LIST = declaration::option("vxlanid_list", OVERLAY, Text("VNI"), Fixed)
        .alias("com.docker.network.driver.overlay.vxlanid_list")
        .default_note("a free VNI, starting at 256");

    /// Add remote containers to the kernel's tables in advance (`eager`) or on first use (`lazy`)
    PEERS = declaration::option("peers", OVERLAY, Choice(PeersMode::NAMES), Fixed);

    /// UDP port for VXLAN traffic
    VXLAN_PORT = declaration::option("vxlan_port", OVERLAY, Number(1, 65_535), Fixed).default("4789");

    /// Carry broadcast and multicast traffic between containers on different hosts. The underlay needs no multicast
    /// support. Cannot be combined with `peers=lazy`, `remote` or `group`
    MULTICAST = declaration::option("multicast", OVERLAY, Boolean, Live);

    /// Route multicast and broadcasts to this network if an application selects no interface. An overlay requires
    /// `multicast`, and takes precedence over a LAN
    MULTICAST_ROUTE = declaration::option("multicast_route", ALL, Boolean, Live).default("true");

    /// Overlay addresses of the containers that may forward traffic, such as VPN gateways. All other containers can
    /// send only from their own addresses
    ROUTERS = declaration::option("routers", OVERLAY, Text("IP|CIDR[,...]"), Offline);

    /// Address of the container that is the default gateway of all others, such as a VPN client. Only a container that
    /// requests the address gets it. Requires `--internal`, and takes one address per IP family
    VIA = declaration::option("via", &["macvlan", "overlay"], Text("IP[,IP]"), Fixed);

    /// Address of the other host in a point-to-point overlay, which needs no shared store. Requires `vxlanid_list`
    REMOTE = declaration::option("remote", OVERLAY, Text("IP"), Fixed);

    /// Underlay multicast group through which hosts find each other, instead of a shared store. Requires `parent` and
    /// `vxlanid_list`. For multicast between containers, see `multicast`
    GROUP = declaration::option("group", OVERLAY, Text("IP"), Fixed);
}

/// The options that the Docker and Podman plugins handle themselves.
pub const RUNTIME_OPTIONS: &[RuntimeOption] = &[
    RuntimeOption {
        key: "name",
        runtimes: "Docker",
        values: "NAME",
        help: "Name of the Trunkline network to create or join. Defaults to the Docker network's name. Required for \
               an overlay in a cluster if the daemon cannot use Docker's socket",
    },
    RuntimeOption {
        key: "network",
        runtimes: "Docker and Podman",
        values: "NAME",
        help: "Use an existing Trunkline network instead of creating one. With Docker, also pass `--ipam-driver \
               trunkline`",
    },
    RuntimeOption {
        key: "mode",
        runtimes: "Podman",
        values: "MODE",
        help: "Alias for `macvlan_mode` or `ipvlan_mode`",
    },
    RuntimeOption {
        key: "gateway",
        runtimes: "Docker and Podman",
        values: "IP",
        help: "Gateway outside the subnet, such as a link-local address, which the runtime rejects in `--gateway`",
    },
    RuntimeOption {
        key: "metric",
        runtimes: "Podman",
        values: "NUMBER",
        help: "Metric of the default route. The default is 99 for `eth0`, 98 for `eth1` and so on",
    },
    RuntimeOption {
        key: "no_default_route",
        runtimes: "Podman",
        values: "true|false",
        help: "Do not add a default route. For an overlay, use `--internal` instead",
    },
];

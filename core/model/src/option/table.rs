//! The option tables, from which the help, man pages, completions and reference are generated.

use super::{DriverOption, ENCRYPTED, RuntimeOption};

const LAN: &[&str] = &["macvlan", "ipvlan"];
const MACVLAN: &[&str] = &["macvlan"];
const IPVLAN: &[&str] = &["ipvlan"];
const OVERLAY: &[&str] = &["overlay"];
const ALL: &[&str] = &["macvlan", "ipvlan", "overlay"];

/// The options of all drivers.
pub const TABLE: &[DriverOption] = &[
    DriverOption {
        key: "parent",
        alias: None,
        drivers: ALL,
        values: "INTERFACE",
        default: None,
        help: "Host interface to attach the network to. A name such as `eth0.215` creates VLAN 215 on `eth0` if \
               needed. Without a parent, a macvlan or ipvlan network is isolated, except that Podman and CNI use the \
               interface of the default route. Overlays accept this option only with `group`",
    },
    DriverOption {
        key: "vlan",
        alias: None,
        drivers: LAN,
        values: "1-4094",
        default: None,
        help: "VLAN ID. Trunkline creates the VLAN interface on the parent if it does not exist",
    },
    DriverOption {
        key: "vlan_protocol",
        alias: None,
        drivers: LAN,
        values: "802.1Q|802.1ad",
        default: Some("802.1Q"),
        help: "VLAN protocol. For a QinQ parent such as `eth0.10.20`, this applies to the outer tag",
    },
    DriverOption {
        key: "link",
        alias: None,
        drivers: LAN,
        values: "INTERFACE",
        default: None,
        help: "Underlying interface for a VLAN with a custom name, as in `-o link=eth0 -o vlan=20 -o parent=iot`",
    },
    DriverOption {
        key: "macvlan_mode",
        alias: None,
        drivers: MACVLAN,
        values: "bridge|private|vepa|passthru|source",
        default: Some("bridge"),
        help: "Traffic between containers on the same parent is delivered directly (`bridge`), blocked (`private`) or \
               sent through the external switch (`vepa`). `passthru` dedicates the parent to one container. In \
               `source` mode, a container receives only from the MAC addresses that you add to its interface",
    },
    DriverOption {
        key: "bclim",
        alias: None,
        drivers: MACVLAN,
        values: "NUMBER",
        default: Some("the kernel's default of 1"),
        help: "Queue multicast frames that more than this many containers receive, instead of delivering them \
               immediately. `-1` disables the queue. Applies to all macvlan interfaces on the parent, and requires \
               Linux 6.4",
    },
    DriverOption {
        key: "bcqueuelen",
        alias: None,
        drivers: MACVLAN,
        values: "NUMBER",
        default: Some("the kernel's default of 1000"),
        help: "Length of the queue for broadcast and multicast frames. The largest value on the parent applies",
    },
    DriverOption {
        key: "mac",
        alias: None,
        drivers: MACVLAN,
        values: "ipv4|random",
        default: Some("ipv4"),
        help: "Method for generating MAC addresses. `ipv4` uses `02:42` followed by the container's IPv4 address",
    },
    DriverOption {
        key: "host_access",
        alias: None,
        drivers: &["macvlan", "overlay"],
        values: "true|false",
        default: Some("false"),
        help: "Allow traffic between hosts and containers. Each host uses an IP address from the network for this. On \
               macvlan, it requires a parent and `macvlan_mode=bridge`, and cannot be combined with `dhcp`",
    },
    DriverOption {
        key: "ipvlan_mode",
        alias: None,
        drivers: IPVLAN,
        values: "l2|l3|l3s",
        default: Some("l2"),
        help: "Packets are switched (`l2`), routed (`l3`) or routed through the host's netfilter hooks (`l3s`)",
    },
    DriverOption {
        key: "ipvlan_flag",
        alias: None,
        drivers: IPVLAN,
        values: "bridge|private|vepa",
        default: Some("bridge"),
        help: "Traffic between containers on the same parent is delivered directly (`bridge`), blocked (`private`) or \
               sent through the external switch (`vepa`)",
    },
    DriverOption {
        key: "mtu",
        alias: Some("com.docker.network.driver.mtu"),
        drivers: ALL,
        values: "68-65535",
        default: Some("the parent's MTU; for overlays, the underlay MTU minus the VXLAN and WireGuard overhead"),
        help: "MTU of container interfaces, in bytes. IPv6 requires at least 1280. `0` selects the default",
    },
    DriverOption {
        key: "ingress_rate",
        alias: None,
        drivers: ALL,
        values: "RATE",
        default: Some("no limit"),
        help: "Limit the traffic that each container receives, as in `500kbit`, `20mbit` or `1gbit`. A container can \
               override the limit when it connects. Cannot be combined with `ipvlan_mode=l3s`",
    },
    DriverOption {
        key: "egress_rate",
        alias: None,
        drivers: ALL,
        values: "RATE",
        default: Some("no limit"),
        help: "Limit the traffic that each container sends, as in `500kbit`, `20mbit` or `1gbit`. A container can \
               override the limit when it connects",
    },
    DriverOption {
        key: "advertise_addr_nmsgs",
        alias: Some("com.docker.network.advertise_addr_nmsgs"),
        drivers: ALL,
        values: "0-3",
        default: Some("3, or 0 for overlays without `remote` or `group`"),
        help: "Number of gratuitous ARP or unsolicited neighbor advertisement messages to send when a container \
               connects",
    },
    DriverOption {
        key: "advertise_addr_ms",
        alias: Some("com.docker.network.advertise_addr_ms"),
        drivers: ALL,
        values: "100-2000",
        default: Some("1000"),
        help: "Interval between gratuitous ARP or unsolicited neighbor advertisement messages, in milliseconds",
    },
    DriverOption {
        key: "accept_ra",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("false"),
        help: "Configure IPv6 addresses and routes from router advertisements (SLAAC)",
    },
    DriverOption {
        key: "onlink",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("false"),
        help: "Allow a gateway outside the network's subnets and treat it as directly reachable",
    },
    DriverOption {
        key: "probe",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("true"),
        help: "Check that no other device on the LAN uses an IP address before assigning it",
    },
    DriverOption {
        key: "dhcp",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("false"),
        help: "Lease IPv4 addresses from the LAN's DHCP server. Add `accept_ra` for IPv6. Requires a parent, and \
               cannot be combined with an IPv4 `--ip-range`, `host_access` or a routed ipvlan mode",
    },
    DriverOption {
        key: "dhcp_timeout",
        alias: None,
        drivers: LAN,
        values: "1-3600",
        default: Some("60"),
        help: "Number of seconds that a starting container waits for a DHCP lease",
    },
    DriverOption {
        key: "dhcp_servers",
        alias: None,
        drivers: LAN,
        values: "IP[,IP...]",
        default: Some("any server"),
        help: "Accept IPv4 leases only from the DHCP servers with these addresses",
    },
    DriverOption {
        key: "dhcp_routes",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("true"),
        help: "Install the classless static routes in a DHCP lease (options 121 and 249). If false, containers get \
               only a default route",
    },
    DriverOption {
        key: "dns",
        alias: None,
        drivers: ALL,
        values: "true|false",
        default: Some("true for overlays without `remote` or `group`, and false for other networks"),
        help: "Let containers resolve each other by name through the Trunkline DNS server. Docker containers also need \
               `--dns 169.254.53.53`",
    },
    DriverOption {
        key: "failover",
        alias: None,
        drivers: ALL,
        values: "true|false",
        default: Some("false"),
        help: "Let a container take its static IP or MAC address from a container on a failed host. Containers cannot \
               start on such a network while the shared store is unreachable",
    },
    DriverOption {
        key: "floating_ips",
        alias: None,
        drivers: ALL,
        values: "IP[,IP...]",
        default: None,
        help: "Addresses that are never assigned to a container, and that any container may claim, for example with \
               keepalived. On an overlay, this also enables `multicast`",
    },
    DriverOption {
        key: "dad",
        alias: None,
        drivers: LAN,
        values: "true|false",
        default: Some("false"),
        help: "Run IPv6 duplicate address detection before a container uses an address",
    },
    DriverOption {
        key: ENCRYPTED,
        alias: Some("secure"),
        drivers: OVERLAY,
        values: "true|false",
        default: Some("false"),
        help: "Encrypt the traffic between hosts with WireGuard. Any value other than `false`, `no`, `off` or `0` \
               enables it. If omitted, the cluster's default applies. Cannot be combined with `remote` or `group`",
    },
    DriverOption {
        key: "vxlanid_list",
        alias: Some("com.docker.network.driver.overlay.vxlanid_list"),
        drivers: OVERLAY,
        values: "VNI",
        default: Some("a free VNI, starting at 256"),
        help: "VXLAN network identifier. If you give a list, only the first entry is used",
    },
    DriverOption {
        key: "peers",
        alias: None,
        drivers: OVERLAY,
        values: "eager|lazy",
        default: Some("eager"),
        help: "Add remote endpoints to the kernel's tables in advance (`eager`) or on first use (`lazy`)",
    },
    DriverOption {
        key: "vxlan_port",
        alias: None,
        drivers: OVERLAY,
        values: "1-65535",
        default: Some("4789"),
        help: "UDP port for VXLAN traffic",
    },
    DriverOption {
        key: "multicast",
        alias: None,
        drivers: OVERLAY,
        values: "true|false",
        default: Some("false"),
        help: "Carry broadcast and multicast traffic between containers on different hosts. The underlay needs no \
               multicast support. Cannot be combined with `peers=lazy`, `remote` or `group`",
    },
    DriverOption {
        key: "multicast_route",
        alias: None,
        drivers: OVERLAY,
        values: "true|false",
        default: Some("true"),
        help: "With `multicast`, add routes that make this network a container's default for broadcast and \
               multicast. If false, applications must select the interface",
    },
    DriverOption {
        key: "routers",
        alias: None,
        drivers: OVERLAY,
        values: "IP|CIDR[,...]",
        default: None,
        help: "Overlay addresses of the containers that may forward traffic, such as VPN gateways. All other \
               containers can send only from their own addresses",
    },
    DriverOption {
        key: "remote",
        alias: None,
        drivers: OVERLAY,
        values: "IP",
        default: None,
        help: "Address of the other host in a point-to-point overlay, which needs no shared store. Requires \
               `vxlanid_list`",
    },
    DriverOption {
        key: "group",
        alias: None,
        drivers: OVERLAY,
        values: "IP",
        default: None,
        help: "Underlay multicast group through which hosts find each other, instead of a shared store. Requires \
               `parent` and `vxlanid_list`. For multicast between containers, see `multicast`",
    },
];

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
               trunkline`, or `--ipam-driver null` if the network uses DHCP",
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

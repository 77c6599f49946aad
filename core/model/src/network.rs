//! Network records and settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::update::History;
use crate::{
    DhcpSettings, Driver, DriverKind, HostId, LinkName, MacPolicy, Name, NetworkId, Parent, Subnet, Timestamp, Vni,
};

/// Gratuitous ARP and unsolicited neighbor advertisement settings for new endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Advertise {
    /// Number of announcements per IP address, from 0 to 3.
    pub count: u32,
    /// Interval between announcements, in milliseconds.
    pub interval_ms: u32,
}

/// How the kernel queues broadcast and multicast frames for the macvlan interfaces on a parent interface.
///
/// The settings are shared by all of these interfaces (`struct macvlan_port` in drivers/net/macvlan.c).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BroadcastQueue {
    /// Frames are queued if more than this many interfaces receive them, and never if it is negative (`-o bclim`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutoff: Option<i32>,
    /// Queue length in frames (`-o bcqueuelen`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<u32>,
}

/// Settings that apply to all endpoints of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Settings {
    /// Driver and driver-specific settings.
    pub driver: Driver,
    /// MTU in bytes. If null, it is derived from the parent or underlay interface.
    pub mtu: Option<u32>,
    /// How MAC addresses are generated.
    pub mac: MacPolicy,
    /// Whether the host can reach the endpoints through a host-access interface.
    pub host_access: bool,
    /// How new endpoints announce their IP addresses.
    pub advertise: Advertise,
    /// Whether endpoints accept IPv6 router advertisements.
    pub accept_ra: bool,
    /// Whether IPv6 duplicate address detection is enabled.
    pub dad: bool,
    /// Whether the network is internal (has no default route).
    pub internal: bool,
    /// Whether to probe the LAN for conflicts before assigning an IP address. True if omitted.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub probe: bool,
    /// Whether endpoints get their IPv4 addresses from the LAN's DHCP server. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dhcp: bool,
    /// Settings of the DHCP client. Omitted if they are the defaults.
    #[serde(default, skip_serializing_if = "DhcpSettings::is_default")]
    pub dhcp_client: DhcpSettings,
    /// Whether endpoints use the Trunkline DNS server (`-o dns`). False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dns: bool,
    /// Whether endpoints have `.local` names, and resolve those of the LAN (`-o mdns`). False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mdns: bool,
    /// Whether an endpoint may take a requested IP or MAC address from an endpoint on a failed host. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover: bool,
    /// The IP addresses that are never allocated, and that any endpoint may claim. Empty if omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating_ips: Vec<std::net::IpAddr>,
    /// The addresses of the overlay endpoints that may send packets from any source address. Empty if omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<ipnet::IpNet>,
    /// The addresses of the endpoints that are the default gateway of all others, one per family. Empty if omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub via: Vec<std::net::IpAddr>,
    /// Whether an overlay carries broadcast and multicast traffic between hosts. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub multicast: bool,
    /// Whether the endpoints of a LAN, or of an overlay with `multicast`, get multicast routes. True if omitted.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub multicast_route: bool,
    /// Broadcast queue settings of a macvlan network. If omitted, the kernel's defaults apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broadcast_queue: Option<BroadcastQueue>,
    /// The default bandwidth limits of each endpoint. Unlimited if omitted.
    #[serde(default, skip_serializing_if = "crate::Bandwidth::is_empty")]
    pub bandwidth: crate::Bandwidth,
    /// Whether overlay traffic between hosts is encrypted with WireGuard. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// Whether each host keeps routes to its ready endpoints in a table, for a routing daemon. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub export_routes: bool,
    /// Whether all endpoints of a macvlan network have a guard. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guard: bool,
}

/// Precedes the last digit of a network ID that promises protections.
const PROMISE_MARKER: u32 = 0x5ea1_ed00;

/// The bits of a network ID that name the promised protections.
const PROTECTION_MASK: u32 = 0b11;

impl Settings {
    /// Returns whether `container` gets a veth, while its macvlan interface stays in a namespace of the daemon.
    pub fn guards(&self, container: &crate::Container) -> bool {
        matches!(self.driver, Driver::Macvlan { .. }) && (self.guard || container.rootless)
    }

    /// Returns whether the network's interfaces work with a guard, which needs to know their MAC addresses.
    pub fn supports_guard(&self) -> bool {
        use crate::MacvlanMode::{Bridge, Private, Vepa};
        matches!(self.driver, Driver::Macvlan { mode: Bridge | Private | Vepa })
    }

    /// Returns a bit for each protection that can never be turned off.
    fn protections(&self) -> u32 {
        let is_encrypted = self.encrypted && self.driver.has_stored_peers();
        u32::from(is_encrypted) | (u32::from(self.internal) << 1)
    }

    /// Creates the ID of a network with these settings. It ends in a promise of their protections, if they have any.
    ///
    /// A host that has never seen the network can thus tell that its record was weakened, without trusting the store.
    pub fn network_id(&self, mut entropy: [u8; 32]) -> NetworkId {
        if self.protections() != 0 {
            entropy[28..].copy_from_slice(&(PROMISE_MARKER | self.protections()).to_be_bytes());
        }
        NetworkId::from_entropy(entropy)
    }

    /// Returns whether these settings have all protections that `id` promises.
    pub fn keep_promises_of(&self, id: &NetworkId) -> bool {
        let end = u32::from_str_radix(&id.as_str()[56..], 16).unwrap_or_default();
        if end & !PROTECTION_MASK != PROMISE_MARKER {
            return true;
        }

        let promised = end & PROTECTION_MASK;
        self.protections() & promised == promised
    }
}

fn default_true() -> bool {
    true
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_true(value: &bool) -> bool {
    *value
}

/// The stored record of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Record schema version.
    pub schema: u32,
    /// Network ID.
    pub id: NetworkId,
    /// Unique network name.
    pub name: Name,
    /// Parent interface. An overlay has one only with `-o group`, and joins the group on it.
    ///
    /// The record has the name on the host that created the network. Other hosts may replace it in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<LinkName>,
    /// An overlay's VNI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vni: Option<Vni>,
    /// Settings that apply to all endpoints.
    pub settings: Settings,
    /// Subnets, in the order specified.
    pub subnets: Vec<Subnet>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// The driver options, as the user gave them.
    pub options: BTreeMap<String, String>,
    /// Whether the network is being removed. If set, new endpoints are rejected.
    #[serde(default, rename = "inDelete")]
    pub in_delete: bool,
    /// Features that a host must support to attach endpoints, in addition to `options`.
    ///
    /// Without this list, an older host would ignore unknown settings and attach endpoints incorrectly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    /// The client of a managed cluster that created the network. Only the member that reviews its writes sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<HostId>,
    /// The update history of the network.
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub history: History,
    /// Creation time. Stored as `created_ms` because libnetwork's records use `created` for a string.
    #[serde(rename = "created_ms")]
    pub created: Timestamp,
}

impl Network {
    /// The current record schema version.
    pub const SCHEMA: u32 = 2;

    /// Returns whether a client other than `host` created the network.
    pub fn is_from_other_client(&self, host: &HostId) -> bool {
        self.client.as_ref().is_some_and(|client| client != host)
    }

    /// Returns whether the network was created with `encrypted=false`, which overrides the cluster's default.
    pub fn opts_out_of_encryption(&self) -> bool {
        crate::encryption::is_specified(&self.options) && !self.settings.encrypted
    }

    /// Returns the required features that this version does not support. A network requires each option that it sets.
    pub fn unsupported(&self) -> BTreeSet<&str> {
        let required = self.requires.iter().chain(self.options.keys());
        required.map(String::as_str).filter(|name| !crate::option::is_known(name)).collect()
    }

    /// Returns the parent that the network's options request.
    pub fn requested_parent(&self) -> Parent {
        Parent::from_options(&self.options)
    }

    /// Returns whether the parent is a dummy interface created for this network, which isolates the network.
    pub fn has_own_dummy(&self) -> bool {
        let Some(prefix) = dummy_prefix(self.settings.driver.kind()) else { return false };
        self.parent.as_ref().is_some_and(|parent| parent.as_str().strip_prefix(prefix) == Some(self.id.short()))
    }

    /// Returns the dummy interface name for a network without a parent, following Docker. Returns `None` for overlays.
    pub fn dummy_name(driver: DriverKind, id: &NetworkId) -> Option<String> {
        dummy_prefix(driver).map(|prefix| format!("{prefix}{}", id.short()))
    }

    /// Returns the subnet that contains `address`, if any.
    pub fn subnet_of(&self, address: std::net::IpAddr) -> Option<&Subnet> {
        self.subnets.iter().find(|s| s.prefix.contains(&address))
    }

    /// Returns whether addresses in `subnet` are allocated by Trunkline rather than by a DHCP server.
    pub fn allocates_from(&self, subnet: &Subnet) -> bool {
        subnet.is_ipv6() || !self.settings.dhcp
    }

    /// Returns whether the network has an IPv6 subnet.
    pub fn ipv6(&self) -> bool {
        self.subnets.iter().any(Subnet::is_ipv6)
    }

    /// Returns whether containers can learn IPv6 addresses from a LAN's router. Docker's do if they have IPv6 at all,
    /// unless the network turns `accept_ra` off.
    pub fn follows_router(&self) -> bool {
        let is_default = self.ipv6() && !self.options.contains_key("accept_ra");
        !self.settings.driver.is_overlay() && (self.settings.accept_ra || is_default)
    }

    /// Returns whether the network has an IPv4 subnet.
    pub fn ipv4(&self) -> bool {
        self.subnets.iter().any(|s| !s.is_ipv6())
    }
}

fn dummy_prefix(driver: DriverKind) -> Option<&'static str> {
    match driver {
        DriverKind::Macvlan => Some("dm-"),
        DriverKind::Ipvlan => Some("di-"),
        DriverKind::Overlay => None,
    }
}

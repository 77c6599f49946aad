//! Networks.

use crate::{Driver, DriverKind, LinkName, Name, NetworkId, Subnet, Timestamp, Vni};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How a MAC address is generated when none is specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MacPolicy {
    /// `02:42` followed by the IPv4 address. Random if the endpoint has no IPv4 address.
    #[default]
    Ipv4,
    /// A random address.
    Random,
}

/// Gratuitous ARP and unsolicited neighbor advertisement settings for new endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Advertise {
    /// Number of announcements per IP address, from 0 to 3.
    pub count: u32,
    /// Interval between announcements, in milliseconds.
    pub interval_ms: u32,
}

impl Default for Advertise {
    /// Docker's: three messages, a second apart.
    fn default() -> Self {
        Self { count: 3, interval_ms: 1000 }
    }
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
    #[serde(default = "yes", skip_serializing_if = "is_true")]
    pub probe: bool,
    /// Whether endpoints get their IPv4 addresses from the LAN's DHCP server. False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dhcp: bool,
    /// Whether endpoints use the Trunkline DNS server (`-o dns`). False if omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub names: bool,
}

fn yes() -> bool {
    true
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_true(value: &bool) -> bool {
    *value
}

/// A network: the record in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Version of the record's shape.
    pub schema: u32,
    /// Its identifier.
    pub id: NetworkId,
    /// Its name, unique.
    pub name: Name,
    /// The link that its endpoints attach to; of an overlay with a multicast group, the one that joins it. Other
    /// overlays have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<LinkName>,
    /// An overlay's VNI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vni: Option<Vni>,
    /// Its settings.
    pub settings: Settings,
    /// Its subnets, in the order given.
    pub subnets: Vec<Subnet>,
    /// Labels for filters.
    pub labels: BTreeMap<String, String>,
    /// The driver options, as returned by [`crate::option::to_stored`].
    pub options: BTreeMap<String, String>,
    /// Whether it is being removed: no endpoint may join it any more.
    #[serde(default, rename = "inDelete")]
    pub in_delete: bool,
    /// The addresses of the host's shim (`host_access`), once claimed. Hosts that share a store have a record each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shim: Vec<std::net::IpAddr>,
    /// What a host must support before it attaches endpoints, by names that [`Network::SUPPORTED`] has. A host of an
    /// earlier version, which ignores the fields that it does not know, would else attach without it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    /// When it was made. libnetwork's records have the same as a text, under `created`.
    #[serde(rename = "created_ms")]
    pub created: Timestamp,
}

impl Network {
    /// The version of the record that this program writes.
    pub const SCHEMA: u32 = 1;

    /// What [`Network::requires`] may name so that this program attaches endpoints.
    pub const SUPPORTED: &[&str] = &[Self::DHCP];

    /// Addresses are a DHCP server's to give: an older host would give out the same ones.
    pub const DHCP: &str = "dhcp";

    /// What the network requires and this program does not support.
    pub fn unsupported(&self) -> Vec<&str> {
        self.requires.iter().map(String::as_str).filter(|name| !Self::SUPPORTED.contains(name)).collect()
    }

    /// Whether its parent is a dummy of its own: there is no way out whatever is asked for.
    pub fn has_own_dummy(&self) -> bool {
        let id = |prefix| self.parent.as_ref()?.as_str().strip_prefix(prefix);
        dummy_prefix(self.settings.driver.kind()).and_then(id) == Some(self.id.short())
    }

    /// The name of the dummy of a network without a parent, as Docker's drivers name it; an overlay needs none.
    pub fn dummy_name(driver: DriverKind, id: &NetworkId) -> Option<String> {
        dummy_prefix(driver).map(|prefix| format!("{prefix}{}", id.short()))
    }

    /// The subnet that an address of the network lies in.
    pub fn subnet_of(&self, address: std::net::IpAddr) -> Option<&Subnet> {
        self.subnets.iter().find(|s| s.prefix.contains(&address))
    }

    /// Whether the network itself gives out the addresses of a subnet; otherwise a DHCP server does.
    pub fn gives_out(&self, subnet: &Subnet) -> bool {
        subnet.is_ipv6() || !self.settings.dhcp
    }

    /// Whether it has IPv6 subnets.
    pub fn ipv6(&self) -> bool {
        self.subnets.iter().any(Subnet::is_ipv6)
    }

    /// Whether it has IPv4 subnets.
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

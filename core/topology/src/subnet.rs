//! Subnets, with the details that an address map needs.

use std::net::IpAddr;

use ipnet::IpNet;
use model::HostId;
use model::view::{KeptFor, NetworkView, SubnetUse};
use serde::{Deserialize, Serialize};

/// A subnet and the usage of its addresses. The endpoints list their own addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologySubnet"))]
pub struct Subnet {
    /// Subnet in CIDR notation.
    pub prefix: IpNet,
    /// Default gateway, which may be outside the subnet.
    pub gateway: Option<IpAddr>,
    /// Ranges for dynamic allocation. If empty, the whole subnet is used.
    pub ranges: Vec<Range>,
    /// Number of addresses in use, including the network, broadcast and reserved addresses.
    pub in_use: u128,
    /// Number of addresses available for dynamic allocation. Can exceed 64 bits for IPv6. If a DHCP server manages the
    /// subnet, this does not account for the server's pool or its other clients.
    pub available: u128,
    /// Addresses in the subnet that are set aside, in ascending order.
    pub reserved: Vec<Reserved>,
}

/// An inclusive range of IP addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyRange"))]
pub struct Range {
    /// First address.
    pub first: IpAddr,
    /// Last address.
    pub last: IpAddr,
}

/// An address that is used by something other than an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ReservedAddress"))]
pub struct Reserved {
    /// IP address.
    pub address: IpAddr,
    /// The address's purpose. An address with two purposes is listed twice.
    pub purpose: Purpose,
    /// Name of an auxiliary address, or of the container that holds a floating IP or a kept address.
    pub name: Option<String>,
    /// The host that owns a host-access address, or whose container holds a floating IP or a kept address.
    pub host: Option<HostId>,
}

impl Reserved {
    fn new(address: IpAddr, purpose: Purpose) -> Self {
        Self { address, purpose, name: None, host: None }
    }
}

/// The purpose of a reserved address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "AddressPurpose"))]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// The default gateway.
    Gateway,
    /// An address excluded with `--aux-address`.
    Auxiliary,
    /// An address in the `floating_ips` option. It is listed once for each holder, or once if it has none.
    Floating,
    /// A host's own address on a network with `host_access`.
    HostAccess,
    /// The Trunkline DNS server.
    Dns,
    /// Kept for a container that Docker is starting.
    Starting,
    /// Kept for a stopped container.
    Stopped,
    /// Kept for a container that ran once and briefly, until another one needs it.
    Finished,
    /// Being given back by its host.
    Releasing,
    /// Remembered for a removed container that may be created again.
    Removed,
    /// A purpose from a newer version of Trunkline.
    #[serde(other)]
    Unknown,
}

impl Subnet {
    /// Describes one subnet of `network`, as the host `observer` sees it.
    pub(crate) fn new(observer: &HostId, network: &NetworkView, usage: &SubnetUse) -> Self {
        let model::Subnet { prefix, gateway, ranges, aux, .. } = &usage.subnet;
        let mut subnet = Self {
            prefix: *prefix,
            gateway: *gateway,
            ranges: ranges.iter().map(|range| Range { first: range.first(), last: range.last() }).collect(),
            in_use: usage.ips_in_use,
            available: usage.dynamic_ips_available,
            reserved: Vec::new(),
        };

        if let Some(address) = gateway {
            subnet.reserve(Reserved::new(*address, Purpose::Gateway));
        }
        for address in &network.name_servers {
            subnet.reserve(Reserved::new(*address, Purpose::Dns));
        }
        for (name, address) in aux {
            subnet.reserve(Reserved { name: Some(name.clone()), ..Reserved::new(*address, Purpose::Auxiliary) });
        }
        for address in &network.host_addresses {
            subnet.reserve(Reserved { host: Some(observer.clone()), ..Reserved::new(*address, Purpose::HostAccess) });
        }

        for kept in network.kept_addresses.iter().chain(&network.remembered_addresses) {
            let purpose = match kept.reason {
                KeptFor::Starting => Purpose::Starting,
                KeptFor::Stopped => Purpose::Stopped,
                KeptFor::Finished => Purpose::Finished,
                KeptFor::Releasing => Purpose::Releasing,
                KeptFor::Removed => Purpose::Removed,
            };
            // A host's allocator counts the addresses that it keeps itself as free, and those of other hosts as used.
            let is_own = kept.host.is_none() && matches!(purpose, Purpose::Stopped | Purpose::Finished);
            if is_own && prefix.contains(&kept.address) {
                subnet.in_use += 1;
                subnet.available = subnet.available.saturating_sub(u128::from(usage.subnet.is_dynamic(kept.address)));
            }
            let host = kept.host.as_ref().unwrap_or(observer).clone();
            subnet.reserve(Reserved { address: kept.address, purpose, name: kept.name.clone(), host: Some(host) });
        }

        for address in &network.settings.floating_ips {
            subnet.reserve(Reserved::new(*address, Purpose::Floating));
        }
        for endpoint in &network.endpoints {
            for address in &endpoint.floating_ips {
                subnet.reserve(Reserved {
                    address: *address,
                    purpose: Purpose::Floating,
                    name: Some(endpoint.name.clone()),
                    host: Some(endpoint.host.clone()),
                });
            }
        }
        subnet
    }

    /// Adds what another host knows about the same subnet.
    pub(crate) fn merge(&mut self, other: &Self) {
        // A host counts only the allocations of the networks that it uses, so the highest count is the complete one.
        if other.in_use > self.in_use {
            self.in_use = other.in_use;
            self.available = other.available;
        }

        let per_host = other.reserved.iter().filter(|reserved| reserved.host.is_some());
        for reserved in per_host {
            self.reserve(reserved.clone());
        }
    }

    /// Adds a reserved address, unless it is outside the subnet or already listed.
    fn reserve(&mut self, reserved: Reserved) {
        if reserved.purpose == Purpose::Floating {
            // A holder replaces the entry that has none.
            let unheld = Reserved { name: None, host: None, ..reserved };
            self.reserved.retain(|known| *known != unheld);
        }

        if self.prefix.contains(&reserved.address)
            && let Err(position) = self.reserved.binary_search(&reserved)
        {
            self.reserved.insert(position, reserved);
        }
    }
}

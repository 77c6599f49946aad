//! Address pools of networks, and pools that a runtime has requested for a network that does not exist yet.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use ipam::PoolSpec;
use ipnet::{IpNet, Ipv6Net};
use model::{AddressRange, ErrorCode, Name, NameKind, Network, Subnet};
use serde::{Deserialize, Serialize};

use crate::schema::{PENDING_POOLS, origin};
use crate::{Error, system};

/// Identifies an address pool by subnet and optional range, such as `10.1.0.0/24` or `10.1.0.0/24,10.1.0.128/25`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PoolId {
    /// The subnet that contains the pool's addresses.
    pub subnet: IpNet,
    /// The range for dynamic allocation, or `None` for the whole subnet.
    pub range: Option<AddressRange>,
    /// Distinguishes the placeholders of networks that share a subnet, as in `10.1.0.0/24#1`. Zero for other pools.
    pub serial: u16,
}

impl PoolId {
    /// Returns the pools of `subnet`: one for each range, or one for the whole subnet. A DHCP server's has none.
    ///
    /// Docker stores these IDs, so they keep the ranges that the network was created with.
    pub(crate) fn all_of<'a>(network: &'a Network, subnet: &'a Subnet) -> impl Iterator<Item = Self> + 'a {
        let ranges = network.history.original_ranges.get(&subnet.prefix).unwrap_or(&subnet.ranges);
        let pools = if network.settings.dhcp && !subnet.is_ipv6() {
            Vec::new()
        } else if ranges.is_empty() {
            vec![Self::new(subnet.prefix, None)]
        } else {
            ranges.iter().map(|range| Self::new(subnet.prefix, Some(*range))).collect()
        };
        pools.into_iter()
    }

    pub(crate) fn new(subnet: IpNet, range: Option<AddressRange>) -> Self {
        Self { subnet, range, serial: 0 }
    }

    /// Returns the pool that this one is a placeholder for, or the pool itself if it has no serial number.
    pub(crate) fn unnumbered(&self) -> Self {
        Self::new(self.subnet, self.range)
    }

    /// Returns the pool's configuration for the allocator.
    pub(crate) fn spec(&self) -> PoolSpec {
        PoolSpec { ranges: Vec::from_iter(self.range), ..PoolSpec::new(self.subnet) }
    }

    pub(crate) fn key(&self) -> String {
        format!("{PENDING_POOLS}{}/", self.to_string().replace('/', "_"))
    }

    /// Returns the placeholder network name that owns this pool in the allocator until its network exists.
    pub(crate) fn holder(&self) -> Result<Name, Error> {
        let text: String = self.to_string().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        Ok(Name::new(NameKind::Network, &format!("engine-pool-{text}"))?)
    }
}

impl fmt::Display for PoolId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.subnet)?;
        if let Some(range) = self.range {
            write!(f, ",{range}")?;
        }
        if self.serial != 0 {
            write!(f, "#{}", self.serial)?;
        }
        Ok(())
    }
}

impl FromStr for PoolId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || {
            Error::Invalid(
                ErrorCode::InvalidSubnet,
                format!("invalid pool {text:?}: expected a subnet such as 10.1.0.0/24"),
            )
        };

        let (pool, serial) = text.split_once('#').unwrap_or((text, "0"));
        let serial = serial.parse().map_err(|_| invalid())?;
        let (subnet, range) = match pool.split_once(',') {
            Some((subnet, range)) => (subnet, Some(range.parse()?)),
            None => (pool, None),
        };

        let subnet: IpNet = subnet.parse().map_err(|_| invalid())?;
        if subnet == subnet.trunc() { Ok(Self { subnet, range, serial }) } else { Err(invalid()) }
    }
}

impl TryFrom<String> for PoolId {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.parse()
    }
}

impl From<PoolId> for String {
    fn from(id: PoolId) -> Self {
        id.to_string()
    }
}

/// A pool that a runtime has requested and that no network uses yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingPool {
    pub(crate) id: PoolId,
    pub(crate) taken: BTreeSet<IpAddr>,
    /// When the pool was requested or loaded, on the clock of [`system::uptime`].
    #[serde(skip, default = "system::uptime")]
    pub(crate) since: Duration,
    /// Whether the subnet was taken from the default pools, because the user specified none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_default: bool,
    /// The gateway that was chosen because the user named none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) chosen_gateway: Option<IpAddr>,
}

impl PendingPool {
    pub(crate) fn new(id: PoolId, is_default: bool) -> Self {
        Self { id, taken: BTreeSet::new(), since: system::uptime(), is_default, chosen_gateway: None }
    }

    /// Returns the pool's configuration for the allocator. Its addresses are reserved rather than claimed, because
    /// other networks on the LAN can have the same gateway and auxiliary addresses.
    pub(crate) fn spec(&self) -> PoolSpec {
        let aux = self.taken.iter().map(|address| (address.to_string(), *address)).collect();
        PoolSpec { aux, ..self.id.spec() }
    }
}

/// Pending pools, keyed by the string form of their [`PoolId`].
pub(crate) type PendingPools = BTreeMap<String, PendingPool>;

/// Converts a network's subnets to allocator pools.
pub(crate) fn pools(network: &Network) -> Vec<PoolSpec> {
    network.subnets.iter().map(|subnet| with_floating_ips(subnet_pool(network, subnet), network)).collect()
}

fn subnet_pool(network: &Network, subnet: &Subnet) -> PoolSpec {
    let driver = network.settings.driver;
    // If no gateway is configured, the LAN router's likely address is excluded from dynamic allocation.
    let has_router = !driver.is_overlay() && !driver.is_routed() && !network.has_own_dummy();
    // CNI's static IPAM lets a container be the LAN's router, so these networks allow a static claim on the gateway.
    let reserves_gateway = !has_router || !origin::is_defined_by_cni(&network.labels);

    let mut routers = Vec::new();
    if has_router && let Some(router) = subnet.gateway.or_else(|| subnet.presumed_router()) {
        routers.push(router);
    }
    routers.extend(network.settings.via.iter().copied());

    PoolSpec {
        space: subnet.space.number,
        subnet: subnet.prefix,
        ranges: subnet.ranges.clone(),
        gateway: if reserves_gateway { subnet.gateway } else { None },
        routers,
        aux: subnet.aux.clone(),
    }
}

/// Reserves the floating IPs that are in `pool`, unless it already reserves them under another name.
fn with_floating_ips(mut pool: PoolSpec, network: &Network) -> PoolSpec {
    for address in &network.settings.floating_ips {
        let is_reserved = pool.gateway == Some(*address) || pool.aux.values().any(|reserved| reserved == address);
        if pool.subnet.contains(address) && !is_reserved {
            pool.aux.insert(format!("floating IP {address}"), *address);
        }
    }
    pool
}

/// Builds a unique local /48 prefix in fd00::/8 from 40 random bits (RFC 4193 section 3.2).
pub(crate) fn ula_prefix(random: [u8; 5]) -> Ipv6Net {
    let [a, b, c, d, e] = random.map(u16::from);
    let address = Ipv6Addr::new(0xfd00 | a, b << 8 | c, d << 8 | e, 0, 0, 0, 0, 0);
    Ipv6Net::new_assert(address, 48)
}

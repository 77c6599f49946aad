//! Default address pools for networks that are created without a subnet.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::address::{Family, from_number};
use crate::{Error, Result, address};

/// A prefix that is split into equally sized subnets, as in Docker's `default-address-pools`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitPool {
    base: IpNet,
    size: u8,
}

impl SplitPool {
    /// Returns whether `subnet` is one of the pool's subnets.
    pub fn has_block(&self, subnet: &IpNet) -> bool {
        subnet.prefix_len() == self.size && self.base.contains(subnet)
    }

    /// Creates a pool that splits `base` into subnets of prefix length `size`. Host bits in `base` are cleared.
    ///
    /// # Errors
    /// Fails if `size` is less than the prefix length of `base` or greater than the address width.
    pub fn new(base: IpNet, size: u8) -> Result<Self> {
        if size < base.prefix_len() || size > base.max_prefix_len() {
            return Err(Error::InvalidSplit { base, size });
        }
        Ok(SplitPool { base: base.trunc(), size })
    }

    /// Returns the prefix that covers the whole pool.
    pub fn base(&self) -> IpNet {
        self.base
    }

    /// Returns the prefix length of each subnet.
    pub fn size(&self) -> u8 {
        self.size
    }
}

/// Returns Docker's default local pools: 172.17.0.0/16 to 172.31.0.0/16, then 192.168.0.0/16 split into /20s.
///
/// The values come from Moby's `ipamutils`.
pub fn local_default_pools() -> Vec<SplitPool> {
    let v4 = |a, b, size| SplitPool { base: IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), 16)), size };
    (17..=31).map(|b| v4(172, b, 16)).chain([v4(192, 168, 20)]).collect()
}

/// Returns the default pools for multi-host networks, which are split into /24s.
///
/// Other allocators cannot see an overlay's subnet, and a container that has the same one twice does not start. Swarm
/// begins at 10.0.0.0, as does a Docker whose pool is 10.0.0.0/8, and Podman at 10.88.0.0. Kubernetes commonly has
/// 10.42.0.0/15, 10.96.0.0/12, 10.128.0.0/14 or 10.244.0.0/16. Those parts are therefore the last resort.
pub fn global_default_pools() -> Vec<SplitPool> {
    let pool = |second, length| SplitPool {
        base: IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), length)),
        size: 24,
    };
    vec![pool(199, 16), pool(160, 11), pool(0, 8)]
}

/// Splits a locally assigned unique local prefix (RFC 4193 section 3.1) into /64s.
///
/// # Errors
/// Fails if the prefix is not in fd00::/8 or is longer than 64 bits.
pub fn ula_pool(prefix: Ipv6Net) -> Result<SplitPool> {
    let net = IpNet::V6(prefix);
    let locally_assigned = prefix.prefix_len() >= 8 && prefix.addr().octets().first() == Some(&0xfd);
    if !locally_assigned {
        return Err(Error::NotUla { prefix: net });
    }
    SplitPool::new(net, 64).map_err(|_| Error::NotUla { prefix: net })
}

/// Returns the first subnet in `pool` that overlaps no prefix in `taken`.
///
/// The cost depends on the number of taken prefixes, not on the number of subnets that they cover.
pub(crate) fn first_free(pool: &SplitPool, taken: &[IpNet]) -> Option<IpNet> {
    let family = Family::of_net(&pool.base);
    let (mut first, end) = address::bounds(&pool.base);

    // `host` is the host mask, which is also the offset of a subnet's last address.
    let host_bits = u32::from(pool.base.max_prefix_len() - pool.size);
    let host = 1u128.checked_shl(host_bits).map_or(u128::MAX, |size| size - 1);

    let mut taken: Vec<(u128, u128)> =
        taken.iter().filter(|net| address::overlap(net, &pool.base)).map(address::bounds).collect();
    taken.sort_unstable();
    for (taken_first, taken_last) in taken {
        if taken_last < first {
            continue;
        }
        if taken_first > first + host {
            break;
        }
        // Skip to the first subnet after the taken prefix, or stop at the end of the pool.
        first = (taken_last | host).checked_add(1).filter(|&next| next <= end)?;
    }

    IpNet::new(from_number(family, first), pool.size).ok()
}

//! Turns overlapping rules into blocks that do not overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

use crate::services;
use crate::services::Services;

/// The services that are allowed with a range of peer addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The peer addresses, which are all of one family.
    pub addresses: RangeInclusive<IpAddr>,
    /// The protocols and destination ports.
    pub services: Services,
}

/// The allowed addresses and services of one family, which may overlap.
#[derive(Default)]
struct Family<'a>(Vec<(RangeInclusive<u128>, &'a [Services])>);

/// Collects prefixes and their services, and computes their union.
#[derive(Default)]
pub(crate) struct BlockBuilder<'a> {
    ipv4: Family<'a>,
    ipv6: Family<'a>,
}

impl<'a> BlockBuilder<'a> {
    /// Allows `services` with the addresses of `cidr` that are not in `except`, whose prefixes lie within `cidr`.
    pub(crate) fn add(&mut self, cidr: IpNet, except: &[IpNet], services: &'a [Services]) {
        let family = if cidr.addr().is_ipv4() { &mut self.ipv4 } else { &mut self.ipv6 };
        let holes: BTreeSet<_> = except.iter().map(bounds).collect();

        let (mut first, last) = bounds(&cidr);
        for (start, end) in holes {
            if start > first {
                family.0.push((first..=start - 1, services));
            }
            if end == last {
                return;
            }
            first = first.max(end + 1);
        }
        family.0.push((first..=last, services));
    }

    pub(crate) fn build(self) -> Vec<Block> {
        // The IPv4 ranges came from 32-bit numbers.
        let mut blocks = self.ipv4.sweep(|number| Ipv4Addr::from_bits(number as u32).into());
        blocks.extend(self.ipv6.sweep(|number| Ipv6Addr::from_bits(number).into()));
        blocks
    }
}

impl Family<'_> {
    /// Visits the addresses at which a range starts or ends. A block stays open for as long as its services remain
    /// allowed, so a rule for a large prefix is not split by unrelated rules for smaller ones.
    fn sweep(&self, address: fn(u128) -> IpAddr) -> Vec<Block> {
        let mut boundaries: BTreeMap<u128, Vec<usize>> = BTreeMap::new();
        for (index, (range, _)) in self.0.iter().enumerate() {
            boundaries.entry(*range.start()).or_default().push(index);
            if let Some(after) = range.end().checked_add(1) {
                boundaries.entry(after).or_default().push(index);
            }
        }

        let block = |(first, services), last| Block { addresses: address(first)..=address(last), services };
        let mut active = BTreeSet::new();
        let mut open = BTreeMap::new();
        let mut blocks = Vec::new();
        for (boundary, indexes) in boundaries {
            for index in indexes {
                if !active.remove(&index) {
                    active.insert(index);
                }
            }

            let mut ended = std::mem::take(&mut open);
            for services in services::union(active.iter().flat_map(|index| self.0[*index].1)) {
                let key = services.bounds();
                open.insert(key, ended.remove(&key).unwrap_or((boundary, services)));
            }
            blocks.extend(ended.into_values().map(|ended| block(ended, boundary - 1)));
        }

        blocks.extend(open.into_values().map(|open| block(open, u128::MAX)));
        blocks
    }
}

/// Returns the first and the last address of `prefix` as numbers.
fn bounds(prefix: &IpNet) -> (u128, u128) {
    (number(prefix.network()), number(prefix.broadcast()))
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

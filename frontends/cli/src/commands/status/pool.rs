//! Describes how full a subnet is.

use std::net::IpAddr;

use topology::{Network, Purpose, Subnet};

use crate::output::style::{Line, Tone};

/// Width of the usage bar, in columns.
const BAR_WIDTH: u128 = 10;
/// Above this number of free addresses, as in most IPv6 subnets, the number is not worth showing.
const PLENTY: u128 = 1 << 32;

/// Formats a subnet with its usage on all hosts. `addresses` are those of the network's endpoints.
pub(super) fn usage(network: &Network, subnet: &Subnet, addresses: &[IpAddr]) -> Line {
    let hosts = subnet.reserved.iter().filter(|reserved| reserved.purpose == Purpose::HostAccess).map(|r| &r.address);
    let used: Vec<&IpAddr> = addresses.iter().chain(hosts).filter(|ip| subnet.prefix.contains(*ip)).collect();
    let line = Line::new(Tone::Plain, format!("{} ", subnet.prefix));

    // Only the DHCP server knows the size of its pool.
    if network.dhcp && subnet.prefix.addr().is_ipv4() {
        let leased = addresses.iter().filter(|ip| subnet.prefix.contains(*ip)).count();
        return line.add(Tone::Dim, format!("{leased} leased"));
    }
    if subnet.available > PLENTY {
        return line.add(Tone::Dim, format!("{} used", used.len()));
    }

    // A static address outside the ranges takes nothing from the pool.
    let taken = used.iter().filter(|ip| is_pooled(subnet, ip)).count() as u128;
    let (filled, tone) = bar(taken, subnet.available);
    let text_tone = if tone == Tone::Good { Tone::Dim } else { tone };
    line.add(tone, "█".repeat(filled as usize))
        .add(Tone::Dim, "░".repeat((BAR_WIDTH - filled) as usize))
        .add(text_tone, format!(" {} used, {} free", used.len(), subnet.available))
}

fn is_pooled(subnet: &Subnet, ip: &IpAddr) -> bool {
    subnet.ranges.is_empty() || subnet.ranges.iter().any(|range| (range.first..=range.last).contains(ip))
}

/// Returns the filled width and the tone of the usage bar, which is full only if no address is free.
fn bar(taken: u128, free: u128) -> (u128, Tone) {
    if free == 0 {
        return (BAR_WIDTH, Tone::Bad);
    }

    let total = taken + free;
    let filled = (taken * BAR_WIDTH).div_ceil(total).min(BAR_WIDTH - 1);
    let tone = if free * 10 <= total { Tone::Warning } else { Tone::Good };
    (filled, tone)
}

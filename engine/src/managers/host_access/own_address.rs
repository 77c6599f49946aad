//! Decides when the host has an address of its own on a LAN, and which one.
//!
//! The host takes one only in a family in which it has none in the network's subnets, as on a VLAN. It gives the
//! address up when that changes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use ipam::Family;
use model::{AddressRange, Network, Subnet};

use crate::addresses::{choice, claims};
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::managers::host_access::lan_sources::{self, Lan};
use crate::managers::host_access::{self, HostAccessManager, link};
use crate::registry::{Registry, runtime_networks};
use crate::{Error, schema};

/// The name of the auxiliary address that the host takes. In a cluster, `host-NAME` is for the host called NAME.
const AUX_NAME: &str = "host";

/// How long a parent that had an address in the subnet may be without any before the host takes its own.
const GRACE_PERIOD: Duration = Duration::from_secs(120);

/// How many addresses are searched for the lowest free ones, and how many of those are probed.
const MAX_SCANNED: usize = 1024;
const MAX_CANDIDATES: usize = 8;

/// Returns whether `subnet` reserves an address for the host access of any host.
pub(super) fn is_named_in(subnet: &Subnet) -> bool {
    subnet.aux.keys().any(|name| name.split('-').next() == Some(AUX_NAME))
}

/// Returns the addresses that the user has reserved for this host, starting with the most specific.
pub(crate) fn named(cx: &Context, network: &Network) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for name in [format!("{AUX_NAME}-{}", cx.this_host.name), AUX_NAME.to_owned()] {
        for subnet in &network.subnets {
            // Names are unique per network, so the IPv6 address needs another.
            let suffixed = if subnet.is_ipv6() { subnet.aux.get(&format!("{name}-v6")) } else { None };
            found.extend(suffixed.or(subnet.aux.get(&name)));
        }
    }
    found
}

/// Returns the families in which the host needs an address of its own on `network`.
pub(crate) fn needed_families(cx: &Context, network: &Network) -> Result<Vec<Family>, Error> {
    if !network.settings.host_access {
        return Ok(Vec::new());
    }
    if host_access::uses_macvlan(network)
        && let Some(lan) = Lan::read(cx, network, Vec::new())?
    {
        return Ok(lan.needs);
    }

    // An overlay has no parent, and one that has yet to be created will have no address.
    let is_configured = |family: &Family| lan_sources::configured_subnets(network, *family).next().is_some();
    Ok([Family::Ipv4, Family::Ipv6].into_iter().filter(is_configured).collect())
}

/// Returns the families in which the host needs an address of its own, and the user has named none.
pub(crate) fn pooled_families(cx: &Context, network: &Network) -> Result<Vec<Family>, Error> {
    let named = lan_sources::families(&named(cx, network));
    let mut families = needed_families(cx, network)?;
    families.retain(|family| !named.contains(family));
    Ok(families)
}

/// Returns a few addresses from the start of the network's ranges for which no container is expected back.
///
/// Docker's own IPAM driver counts upward, so the range that follows the subnet's last addresses is searched downward.
fn lowest_free_addresses(registry: &Registry, network: &Network, family: Family) -> Vec<IpAddr> {
    if family == Family::Ipv4 && network.settings.dhcp {
        return Vec::new();
    }

    let ranges = choice::family_ranges(registry, network, family);
    let all = ranges.iter().enumerate().flat_map(|(index, range)| {
        let is_downward = index > 0 && runtime_networks::uses_docker_ipam(network);
        let start = if is_downward { range.last() } else { range.first() };
        std::iter::successors(Some(start), move |last| next_in(range, *last, is_downward))
    });
    let is_free = |address: &IpAddr| {
        registry.addresses.allocator.is_allocatable(&network.name, *address)
            && registry.ledger().is_free(&schema::claim_key(network, *address))
    };
    all.take(MAX_SCANNED).filter(is_free).take(MAX_CANDIDATES).collect()
}

fn next_in(range: &AddressRange, address: IpAddr, is_downward: bool) -> Option<IpAddr> {
    let step: i8 = if is_downward { -1 } else { 1 };
    let next: IpAddr = match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().checked_add_signed(i32::from(step))?).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().checked_add_signed(i128::from(step))?).into(),
    };
    range.contains(&next).then_some(next)
}

/// The state of the address that the host's own configuration gives it on a LAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UsualAddress {
    Present,
    /// It may return within [`GRACE_PERIOD`], which does not run while the parent has no carrier.
    MissingSince(Instant),
    /// The host needs an address from the network instead.
    GivenUp,
}

impl HostAccessManager {
    /// Takes or gives up the host's own addresses, so that it has those that `lan` needs. The caller holds the
    /// host-access lock, and then updates the interface.
    pub(super) fn update_addresses(&self, cx: &Context, network: &Network, lan: &Lan) -> Result<(), Error> {
        let wanted = self.wanted_families(network, lan);
        if wanted == lan_sources::families(&lan.own) || cx.records.outage().is_some() {
            return Ok(());
        }

        if self.has_record(&network.id) {
            self.give_up_addresses(cx, network)?;
        }
        self.claim_addresses(cx, network, &wanted, &lan.own)
    }

    /// Returns the addresses to try first: those that the user named, the `previous` ones, and the lowest free ones.
    pub(super) fn preferred_addresses(
        &self,
        cx: &Context,
        network: &Network,
        families: &[Family],
        previous: &[IpAddr],
    ) -> Result<Vec<IpAddr>, Error> {
        let mut preferred = Vec::new();
        for &family in families {
            preferred.extend(self.unused_named_address(cx, network, family)?);
        }
        preferred.extend(previous);

        // This gives the host the same address on a recreated network. In a cluster, all hosts would compete for it.
        if cx.records.is_standalone() {
            for &family in families {
                let lowest = lowest_free_addresses(&cx.registry.lock(), network, family);
                self.probe.exclude_used_addresses(cx, network, &lowest);
                preferred.extend(lowest);
            }
        }
        Ok(preferred)
    }

    /// Returns the address that the user has named, unless another host of the cluster has taken it. Fails if a device
    /// on the LAN uses it.
    fn unused_named_address(&self, cx: &Context, network: &Network, family: Family) -> Result<Option<IpAddr>, Error> {
        for address in named(cx, network).into_iter().filter(|address| address.is_ipv4() == (family == Family::Ipv4)) {
            if claims::refresh(cx, &schema::claim_key(network, address))?.is_none() {
                self.probe.ensure_reserved_address_unused(cx, network, address)?;
                return Ok(Some(address));
            }
        }
        Ok(None)
    }

    /// Returns the families that `lan` needs, except those whose usual address is probably about to return.
    pub(super) fn wanted_families(&self, network: &Network, lan: &Lan) -> Vec<Family> {
        let mut usual_addresses = self.usual_addresses.lock();
        let mut wanted = Vec::new();
        for family in [Family::Ipv4, Family::Ipv6] {
            let usual =
                usual_addresses.entry((network.id.clone(), family == Family::Ipv6)).or_insert(UsualAddress::GivenUp);
            let may_return = lan.unconfigured.contains(&family) && !lan_sources::has_floating_ips(network, family);
            *usual = match *usual {
                _ if !lan.needs.contains(&family) => UsualAddress::Present,
                _ if !may_return => UsualAddress::GivenUp,
                UsualAddress::Present => UsualAddress::MissingSince(Instant::now()),
                UsualAddress::MissingSince(_) if !lan.has_carrier => UsualAddress::MissingSince(Instant::now()),
                UsualAddress::MissingSince(since) if since.elapsed() < GRACE_PERIOD => *usual,
                UsualAddress::MissingSince(_) | UsualAddress::GivenUp => UsualAddress::GivenUp,
            };
            if *usual == UsualAddress::GivenUp {
                wanted.push(family);
            }
        }
        wanted
    }

    /// Notes the families in which a standalone host needed no address before it started. At boot, containers can start
    /// before the parent has its address.
    pub(crate) fn expect_usual_addresses(&self, cx: &Context) {
        for network in host_access::lan_networks(cx) {
            let own = lan_sources::families(&self.addresses(&network));
            for family in [Family::Ipv4, Family::Ipv6].into_iter().filter(|family| !own.contains(family)) {
                self.usual_addresses.lock().insert((network.id.clone(), family == Family::Ipv6), UsualAddress::Present);
            }
        }
    }

    /// Forgets why the host has or lacks its addresses on `network`.
    pub(super) fn forget_address_history(&self, network: &Network) {
        self.usual_addresses.lock().retain(|(id, _), _| *id != network.id);
        self.yielded.lock().remove(&network.id);
    }

    /// Deletes the interface, and then releases its addresses. The caller holds the host-access lock.
    pub(crate) fn give_up_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let own = self.addresses(network);
        link::remove_link(cx, network)?;
        self.release_addresses(cx, network)?;

        // A container may want one of them before the watches report that they are free.
        host_ip::refresh_host_addresses(cx)?;
        for address in own {
            claims::refresh(cx, &schema::claim_key(network, address))?;
        }
        Ok(())
    }
}

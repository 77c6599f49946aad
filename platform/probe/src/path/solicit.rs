//! Asks who has an address, without relying on the kernel's neighbor table.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use explain::Protocol;
use explain::observation::{Class, Link};
use model::MacAddr;

use crate::path::decode::Decoder;
use crate::path::filter::Select;
use crate::path::links;
use crate::path::tap::Tap;

/// The time to wait after each request, which is also the time that a second owner has to answer.
const INTERVAL: Duration = Duration::from_millis(200);
const ATTEMPTS: usize = 3;
const MAX_OWNERS_PER_TARGET: usize = 4;
/// The first byte of a locally administered unicast MAC address.
const LOCAL_UNICAST: u8 = 0x06;

/// Returns who answers for `targets` on an interface of the calling thread's namespace.
pub(crate) fn owners(index: u32, targets: &[IpAddr]) -> io::Result<Vec<(IpAddr, MacAddr)>> {
    let (link, tap) = open(index)?;
    ask(&link, &tap, targets)
}

/// Like [`owners`], but asks from a MAC address that no interface has.
///
/// The address is always the same for one interface, so that it takes only one entry in the switch's table.
pub(crate) fn owners_for_spare_mac(index: u32, targets: &[IpAddr]) -> io::Result<Vec<(IpAddr, MacAddr)>> {
    let (link, tap) = open(index)?;
    let MacAddr(own) = link.mac.ok_or(io::ErrorKind::Unsupported)?;
    let mut spare = own.map(|byte| !byte);
    spare[0] = LOCAL_UNICAST;
    tap.socket.join(index, MacAddr(spare))?;

    // Without addresses, the requests change no neighbor's cache.
    ask(&Link { mac: Some(MacAddr(spare)), addresses: Vec::new(), ..link }, &tap, targets)
}

/// Like [`owners`], but sends only probes without a sender address, which some devices ignore.
pub(crate) fn owners_without_address(index: u32, targets: &[IpAddr]) -> io::Result<Vec<(IpAddr, MacAddr)>> {
    let (link, tap) = open(index)?;
    ask(&Link { addresses: Vec::new(), ..link }, &tap, targets)
}

fn open(index: u32) -> io::Result<(Link, Tap)> {
    let links = links::list()?;
    let link = links.into_iter().find(|link| link.index == index).ok_or(io::ErrorKind::NotFound)?;
    let tap = Tap::open(index, Decoder { select: Select::Neighbors, protocol: Protocol::Icmp })?;
    Ok((link, tap))
}

fn ask(link: &Link, tap: &Tap, targets: &[IpAddr]) -> io::Result<Vec<(IpAddr, MacAddr)>> {
    let mac = link.mac.ok_or(io::ErrorKind::Unsupported)?;

    // No answer is the normal result for the interface's own addresses, so do not insist.
    let is_own = targets.iter().all(|target| has_address(link, *target));
    let attempts = if is_own { 1 } else { ATTEMPTS };
    let max_owners = MAX_OWNERS_PER_TARGET * targets.len();

    let mut found = Vec::new();
    for _ in 0..attempts {
        for frame in targets.iter().flat_map(|target| requests(link, mac, *target)) {
            tap.socket.send(link.index, &frame)?;
        }

        let deadline = Instant::now() + INTERVAL;
        while Instant::now() < deadline && found.len() < max_owners {
            for seen in tap.read_until(deadline).into_iter().filter(|seen| !seen.outgoing) {
                let Class::Advert(address) = seen.class else { continue };
                let Some((owner, to)) = seen.macs else { continue };
                // A parent interface also sees the answers to its macvlan interfaces.
                let is_for_link =
                    to.is_multicast() || (to == mac && may_have_asked(link, seen.destination.ip(), address));
                if is_for_link && targets.contains(&address) && !found.contains(&(address, owner)) {
                    found.push((address, owner));
                }
            }
        }
        if !found.is_empty() {
            break;
        }
    }

    found.truncate(max_owners);
    Ok(found)
}

/// Returns whether an answer for `target` that is addressed to `asker` can be for this interface's requests.
///
/// Without addresses, it sends only probes, but still sees the answers to the kernel's own requests. Some devices
/// answer a probe with an announcement, which is addressed to the target itself.
fn may_have_asked(link: &Link, asker: IpAddr, target: IpAddr) -> bool {
    !link.addresses.is_empty() || asker.is_unspecified() || asker.is_multicast() || asker == target
}

fn has_address(link: &Link, address: IpAddr) -> bool {
    link.addresses.iter().any(|own| own.addr() == address)
}

/// Builds a probe without a sender address (RFC 5227), and an ordinary request for devices that ignore probes.
pub(crate) fn requests(link: &Link, mac: MacAddr, target: IpAddr) -> Vec<Vec<u8>> {
    let mut frames = vec![packet::probe(mac, target)];
    let sender = link.addresses.iter().find(|own| own.contains(&target) && own.addr() != target);
    // An exposed container's address has no prefix.
    let single = link.addresses.iter().find(|own| own.addr().is_ipv4() && own.prefix_len() == own.max_prefix_len());
    if let IpAddr::V4(target) = target
        && !has_address(link, target.into())
        && let Some(IpAddr::V4(sender)) = sender.or(single).map(|own| own.addr())
    {
        frames.push(packet::arp_request(mac, sender, target));
    }

    // A guard drops a probe for a foreign IPv6 address. Any address of the link can ask for a link-local one.
    if let IpAddr::V6(target) = target
        && !has_address(link, target.into())
    {
        let fallback = link.addresses.iter().find(|own| own.addr().is_ipv6() && target.is_unicast_link_local());
        if let Some(IpAddr::V6(sender)) = sender.or(fallback).map(|own| own.addr()) {
            frames.push(packet::neighbor_solicitation(mac, sender, target));
        }
    }
    frames
}

//! Reads the traffic counters of links.
//!
//! RTM_GETSTATS takes about 1 µs per link, but works only in the socket's own namespace. A sandbox's link is therefore
//! read with RTM_GETLINK and an nsid (IFLA_TARGET_NETNSID), which takes 15 µs and needs no descriptor.

use std::collections::BTreeMap;

use libc::{IFLA_GROUP, IFLA_STATS64};
use model::traffic::{Counters, Flow};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use parking_lot::Mutex;

use super::links::RTM_NEWLINK;
use super::socket::{NetlinkError, Socket};
use super::{Rtnl, host, watch};
use crate::sys::netlink;
use crate::sys::netlink::Request;
use crate::{CountedLink, Error, Namespace, Netns, SandboxPath};

// From linux/rtnetlink.h and linux/if_link.h.
const RTM_NEWSTATS: u16 = 92;
const RTM_GETSTATS: u16 = 94;
const IFLA_STATS_LINK_64: u16 = 1;
const IF_STATS_MSG_BYTES: usize = 12;
const IFINFOMSG_BYTES: usize = 16;
/// The offset of the link's index in both `if_stats_msg` and `ifinfomsg`.
const INDEX_OFFSET: usize = 4;

// Positions of the fields in `struct rtnl_link_stats64`.
const RX_PACKETS: usize = 0;
const TX_PACKETS: usize = 1;
const RX_BYTES: usize = 2;
const TX_BYTES: usize = 3;
const RX_ERRORS: usize = 4;
const TX_ERRORS: usize = 5;
const RX_DROPPED: usize = 6;
const TX_DROPPED: usize = 7;
const RX_MISSED_ERRORS: usize = 15;

/// The number of links above which one dump is used instead of a request for each.
const MAX_SINGLE_REQUESTS: usize = 8;

/// A socket in an empty namespace of its own, which is created on first use and ends with the socket.
///
/// The kernel describes a link's parent with an nsid, and assigns one if necessary (rtnetlink.c,
/// `rtnl_fill_link_netnsid`). A request from the host would thus give the host an nsid for itself, after which its own
/// notifications look foreign to every program that uses NETLINK_LISTEN_ALL_NSID.
#[derive(Default)]
pub(super) struct Observer(Mutex<Option<Socket>>);

impl Observer {
    fn with<T>(&self, work: impl FnOnce(&mut Socket) -> Result<T, Error>) -> Result<T, Error> {
        let mut slot = self.0.lock();
        let socket = match slot.take().filter(|socket| !socket.is_broken()) {
            Some(socket) => socket,
            None => {
                let _guard = Namespace::enter_new()?;
                host::open_socket()?
            }
        };
        work(slot.insert(socket))
    }
}

pub(super) fn read(rtnl: &Rtnl, netns: &Netns, links: &[CountedLink]) -> Result<Vec<Option<Counters>>, Error> {
    if let Netns::Sandbox(sandbox) = netns {
        return links.iter().map(|link| read_in_sandbox(rtnl, sandbox, *link)).collect();
    }

    let hints = &rtnl.context.link_indexes;
    let namespace = netns.namespace().map(|at| &at.id);
    let index_of = |link: &CountedLink| match (link.index, link.tag) {
        (None, Some(tag)) => hints.hint(namespace, tag),
        (index, _) => index,
    };

    // A pooled socket could outlive an overlay that is being removed, because the caller does not hold its lock.
    let unpooled = netns.namespace().cloned().map_or(Netns::Host, Netns::Sandbox);
    rtnl.in_netns(&unpooled, |socket| {
        if let Some(tag) = links.iter().find(|link| index_of(link).is_none()).and_then(|link| link.tag) {
            // One search records the indexes of all links.
            hints.find(socket, namespace, tag, |link| super::editor::rank(link, namespace.is_none()))?;
        }

        let indexes: Vec<Option<u32>> = links.iter().map(index_of).collect();
        let found = by_index(socket, &indexes).map_err(with_op)?;
        Ok(indexes.into_iter().map(|index| index.and_then(|index| found.get(&index).copied())).collect())
    })
}

fn by_index(socket: &mut Socket, indexes: &[Option<u32>]) -> Result<BTreeMap<u32, Counters>, NetlinkError> {
    if indexes.len() > MAX_SINGLE_REQUESTS {
        let all = socket.dump(get_stats(0), parse_stats)?;
        return Ok(all.into_iter().collect());
    }

    let mut found = BTreeMap::new();
    for &index in indexes.iter().flatten() {
        match socket.get(get_stats(index), parse_stats) {
            Err(error) if error.errno == libc::ENODEV => {}
            Err(error) => return Err(error),
            Ok(Some((index, counters))) => {
                found.insert(index, counters);
            }
            Ok(None) => {}
        }
    }
    Ok(found)
}

fn read_in_sandbox(rtnl: &Rtnl, sandbox: &SandboxPath, link: CountedLink) -> Result<Option<Counters>, Error> {
    let parse = |kind, payload: &[u8]| parse_if_link(link, kind, payload);

    // Deriving the observer's nsid from the host's saves a table. The kernel assigns 0 to the host.
    let host_nsid = rtnl.watcher_if_any().and_then(|watcher| watcher.nsid(&sandbox.id));
    if let Some(nsid) = host_nsid.and_then(|nsid| nsid.checked_add(1))
        && let Some(index) = link.index
    {
        // IFLA_IF_NETNSID is the older name of IFLA_TARGET_NETNSID.
        let get = |socket: &mut Socket, nsid| socket.get(get_link(index, vec![LinkAttribute::IfNetNsId(nsid)]), parse);
        let found = rtnl.observer.with(|socket| match get(socket, nsid) {
            // The observer has no nsid for the sandbox yet.
            Err(error) if error.errno == libc::EINVAL => {
                let namespace = rtnl.context.sandbox(sandbox)?;
                let assigned = watch::ensure_nsid(socket, &namespace, nsid).map_err(with_op)?;
                drop(namespace);

                let Some(nsid) = assigned else { return Ok(None) };
                Ok(get(socket, nsid).ok().flatten())
            }
            result => Ok(result.ok().flatten()),
        })?;
        if found.is_some() {
            return Ok(found);
        }
    }

    rtnl.in_netns(&Netns::Sandbox(sandbox.clone()), |socket| {
        let mut found = socket.dump(get_link(0, Vec::new()), parse).map_err(with_op)?;
        Ok(found.pop())
    })
}

/// Returns the counters in a link message if it describes `link`.
fn parse_if_link(link: CountedLink, kind: u16, payload: &[u8]) -> Option<Counters> {
    let (index, group, counters) = parse_link(kind, payload)?;
    let is_match = match link.tag {
        Some(tag) => tag.0 == group,
        None => link.index == Some(index),
    };
    is_match.then_some(counters)
}

fn with_op(error: NetlinkError) -> Error {
    error.with_op("read interface counters")
}

fn get_link(index: u32, attributes: Vec<LinkAttribute>) -> RouteNetlinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    RouteNetlinkMessage::GetLink(message)
}

/// Builds a request for the standard counters (`struct if_stats_msg`). A dump uses index 0.
fn get_stats(index: u32) -> Request {
    let filter_mask = 1_u32 << (IFLA_STATS_LINK_64 - 1);
    Request::new(RTM_GETSTATS, [0, index, filter_mask].map(u32::to_ne_bytes).as_flattened())
}

/// Returns a link's index and counters.
fn parse_stats(kind: u16, payload: &[u8]) -> Option<(u32, Counters)> {
    if kind != RTM_NEWSTATS {
        return None;
    }

    let attributes = payload.get(IF_STATS_MSG_BYTES..)?;
    let index = netlink::number_at(payload, INDEX_OFFSET)?;
    let counters = netlink::find(attributes, IFLA_STATS_LINK_64).and_then(parse_counters)?;
    Some((index, counters))
}

/// Returns a link's index, group and counters.
fn parse_link(kind: u16, payload: &[u8]) -> Option<(u32, u32, Counters)> {
    if kind != RTM_NEWLINK {
        return None;
    }

    let attributes = payload.get(IFINFOMSG_BYTES..)?;
    let index = netlink::number_at(payload, INDEX_OFFSET)?;
    let group = netlink::find(attributes, IFLA_GROUP).and_then(|value| netlink::number_at(value, 0))?;
    let counters = netlink::find(attributes, IFLA_STATS64).and_then(parse_counters)?;
    Some((index, group, counters))
}

/// Parses `struct rtnl_link_stats64`. As in /proc/net/dev, received drops include the packets that a NIC missed.
fn parse_counters(stats: &[u8]) -> Option<Counters> {
    let (fields, _) = stats.as_chunks::<8>();
    if fields.len() <= RX_MISSED_ERRORS {
        return None;
    }

    let field = |position: usize| u64::from_ne_bytes(fields[position]);
    let rx_drops = field(RX_DROPPED).saturating_add(field(RX_MISSED_ERRORS));
    Some(Counters {
        rx: Flow { packets: field(RX_PACKETS), bytes: field(RX_BYTES), errors: field(RX_ERRORS), drops: rx_drops },
        tx: Flow {
            packets: field(TX_PACKETS),
            bytes: field(TX_BYTES),
            errors: field(TX_ERRORS),
            drops: field(TX_DROPPED),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_follow_the_kernel_layout() {
        let stats: Vec<u8> = (100..125_u64).flat_map(u64::to_ne_bytes).collect();
        let rx = Flow { packets: 100, bytes: 102, errors: 104, drops: 106 + 115 };
        let tx = Flow { packets: 101, bytes: 103, errors: 105, drops: 107 };
        assert_eq!(parse_counters(&stats), Some(Counters { rx, tx }));
        assert_eq!(parse_counters(&stats[..127]), None);
    }
}

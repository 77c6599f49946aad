//! Lists and deletes connection tracking entries over netlink (linux/netfilter/nfnetlink_conntrack.h).

use std::net::{IpAddr, SocketAddr};

use model::PortProtocol;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};

use super::nfnetlink::{self, Attributes, Message};
use super::socket::NetlinkError;
use crate::flows::{Flow, Tuple};
use crate::sys::netlink;

// Message types in NFNL_SUBSYS_CTNETLINK.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;

const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;

const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;

const IPS_ASSURED: u32 = 1 << 2;
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
/// TCP_CONNTRACK_ESTABLISHED, and the two states in which only one side has closed.
const OPEN_TCP_STATES: [u8; 3] = [3, 4, 5];

/// Lists the open connections in the calling thread's namespace that were tracked from their first packet.
pub(super) fn list_open() -> Result<Vec<Flow>, NetlinkError> {
    let socket = nfnetlink::open()?;
    let dump = Message { kind: GET, flags: NLM_F_DUMP, family: 0, resource: 0, attributes: Attributes::default() };

    let mut flows = Vec::new();
    let listed = nfnetlink::request(&socket, &dump, |_, entry| {
        if let Some(flow) = read(entry)
            && flow.assured
            && (flow.protocol != Some(PortProtocol::Tcp) || is_open_since_handshake(entry) == Some(true))
        {
            flows.push(flow);
        }
    });
    match listed {
        // EINVAL means that the kernel has no connection tracking.
        Err(error) if error.errno != libc::EINVAL => Err(error),
        _ => Ok(flows),
    }
}

/// The direction of a TCP connection that was picked up later is arbitrary. The kernel marks it as liberal (`tcp_new`
/// in net/netfilter/nf_conntrack_proto_tcp.c).
fn is_open_since_handshake(entry: &[u8]) -> Option<bool> {
    let tcp = netlink::find(netlink::find(entry, CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?;
    let [state] = netlink::fixed(tcp, CTA_PROTOINFO_TCP_STATE)?;
    let [flags, _mask] = netlink::fixed(tcp, CTA_PROTOINFO_TCP_FLAGS_ORIGINAL)?;
    Some(OPEN_TCP_STATES.contains(&state) && flags & IP_CT_TCP_FLAG_BE_LIBERAL == 0)
}

/// Deletes the entries in the calling thread's namespace for which `is_stale` returns `true`.
pub(super) fn delete(is_stale: impl Fn(&Flow) -> bool) -> Result<(), NetlinkError> {
    let socket = nfnetlink::open()?;
    let message = |kind, flags, family, attributes| Message { kind, flags, family, resource: 0, attributes };

    let mut deletions = Vec::new();
    let listed = nfnetlink::request(&socket, &message(GET, NLM_F_DUMP, 0, Attributes::default()), |family, entry| {
        if let Some(flow) = read(entry)
            && is_stale(&flow)
            && let Some(key) = key(entry)
        {
            deletions.push(message(DELETE, NLM_F_ACK, family, key));
        }
    });
    // EINVAL means that the kernel has no connection tracking.
    if let Err(error) = listed
        && error.errno != libc::EINVAL
    {
        return Err(error);
    }

    for deletion in &deletions {
        match nfnetlink::request(&socket, deletion, |_, _| ()) {
            // The entry has expired since the dump.
            Err(error) if error.errno == libc::ENOENT => {}
            result => result?,
        }
    }
    Ok(())
}

/// Returns the attributes that identify an entry. The tuple is mandatory, because a request without one flushes the
/// whole table.
fn key(entry: &[u8]) -> Option<Attributes> {
    let original = netlink::find(entry, CTA_TUPLE_ORIG)?;
    let mut key = Attributes::default().nest_encoded(CTA_TUPLE_ORIG, original);
    for kind in [CTA_ID, CTA_ZONE] {
        if let Some(value) = netlink::find(entry, kind) {
            key = key.bytes(kind, value);
        }
    }
    Some(key)
}

fn read(entry: &[u8]) -> Option<Flow> {
    let original = netlink::find(entry, CTA_TUPLE_ORIG)?;
    let reply = netlink::find(entry, CTA_TUPLE_REPLY)?;
    let status = netlink::fixed(entry, CTA_STATUS).map(u32::from_be_bytes)?;

    let transport = netlink::find(original, CTA_TUPLE_PROTO)?;
    let [number] = netlink::fixed(transport, CTA_PROTO_NUM)?;
    let protocol = match i32::from(number) {
        libc::IPPROTO_TCP => Some(PortProtocol::Tcp),
        libc::IPPROTO_UDP => Some(PortProtocol::Udp),
        libc::IPPROTO_SCTP => Some(PortProtocol::Sctp),
        _ => None,
    };

    Some(Flow {
        protocol,
        original: read_tuple(original)?,
        reply: read_tuple(reply)?,
        assured: status & IPS_ASSURED != 0,
    })
}

fn read_tuple(tuple: &[u8]) -> Option<Tuple> {
    Some(Tuple {
        source: read_end(tuple, CTA_IP_V4_SRC, CTA_IP_V6_SRC, CTA_PROTO_SRC_PORT)?,
        destination: read_end(tuple, CTA_IP_V4_DST, CTA_IP_V6_DST, CTA_PROTO_DST_PORT)?,
    })
}

/// Reads one end of a tuple from the attributes of the given types.
fn read_end(tuple: &[u8], ipv4_kind: u16, ipv6_kind: u16, port_kind: u16) -> Option<SocketAddr> {
    let addresses = netlink::find(tuple, CTA_TUPLE_IP)?;
    let address = match netlink::fixed::<4>(addresses, ipv4_kind) {
        Some(octets) => IpAddr::from(octets),
        None => IpAddr::from(netlink::fixed::<16>(addresses, ipv6_kind)?),
    };

    let ports = netlink::find(tuple, CTA_TUPLE_PROTO)?;
    let port = netlink::fixed(ports, port_kind).map_or(0, u16::from_be_bytes);
    Some(SocketAddr::new(address, port))
}

//! Describes DHCP messages for the debug log.
//!
//! Users publish that log, and vendor options can contain passwords. A description therefore has the values of only
//! those options that the client uses, and the codes of the others.

use std::net::Ipv4Addr;

use dhcproto::v4::borrowed::Message;
use dhcproto::v4::{MessageType, OptionCode};
use model::MacAddr;
use packet::UdpFrame;

use crate::options::Options;
use crate::{CLIENT_PORT, Reply, SERVER_PORT, v6};

/// The position of the client's Ethernet address in a DHCPv4 message. dhcproto's accessor trusts the length field.
const CHADDR: std::ops::Range<usize> = 28..34;

/// Describes the DHCPv4 or DHCPv6 message in an Ethernet frame, in one line. Returns `None` for other traffic.
pub fn describe(frame: &[u8]) -> Option<String> {
    let udp = UdpFrame::parse(frame)?;
    let message = match udp.destination.port() {
        CLIENT_PORT | SERVER_PORT => describe_v4(frame, udp.payload),
        v6::CLIENT_PORT | v6::SERVER_PORT => describe_v6(frame, udp.payload),
        _ => return None,
    };
    let message = message.unwrap_or_else(|| format!("malformed message of {} bytes", udp.payload.len()));
    Some(format!("{} > {} {message}", udp.source.ip(), udp.destination.ip()))
}

fn describe_v4(frame: &[u8], payload: &[u8]) -> Option<String> {
    let message = Message::new(payload).ok()?;
    let options = Options::read(payload)?;
    let kind = match options.array(OptionCode::MessageType) {
        Some([kind]) => format!("DHCP{:?}", MessageType::from(kind)).to_uppercase(),
        None => "BOOTP".into(),
    };

    let client = MacAddr(payload.get(CHADDR)?.try_into().ok()?);
    let mut parts = vec![format!("{kind} chaddr={client} xid={:08x}", message.xid())];
    if message.flags().broadcast() {
        parts.push("broadcast".into());
    }
    for (name, address) in [("ciaddr", message.ciaddr()), ("yiaddr", message.yiaddr()), ("relay", message.giaddr())] {
        if !address.is_unspecified() {
            parts.push(format!("{name}={address}"));
        }
    }
    for (name, code) in [
        ("requested", OptionCode::RequestedIpAddress),
        ("server", OptionCode::ServerIdentifier),
        ("mask", OptionCode::SubnetMask),
        ("router", OptionCode::Router),
        ("dns", OptionCode::DomainNameServer),
    ] {
        let addresses: Vec<String> = options.addresses(code).iter().map(Ipv4Addr::to_string).collect();
        if !addresses.is_empty() {
            parts.push(format!("{name}={}", addresses.join(",")));
        }
    }

    if let Some(reply) = Reply::read(frame) {
        parts.extend(reply.seconds.map(|seconds| format!("lease={seconds}s")));
        parts.extend(reply.renew_after.map(|seconds| format!("t1={seconds}s")));
        parts.extend(reply.mtu.map(|mtu| format!("mtu={mtu}")));
        for route in &reply.routes {
            parts.push(format!("route={},{}", route.destination, route.gateway.unwrap_or(Ipv4Addr::UNSPECIFIED)));
        }
        parts.extend(reply.reason.map(|reason| format!("text=\"{reason}\"")));
    }
    parts.push(format!("options={:?}", options.codes()));
    Some(parts.join(" "))
}

fn describe_v6(frame: &[u8], payload: &[u8]) -> Option<String> {
    let (&[kind, high, middle, low], body) = payload.split_first_chunk::<4>()?;
    let xid = u32::from_be_bytes([0, high, middle, low]);
    let mut parts = vec![format!("DHCPv6 {:?} xid={xid:06x}", dhcproto::v6::MessageType::from(kind))];
    if let Some(reply) = v6::Reply::read(frame) {
        if let Some((address, seconds)) = reply.address {
            parts.push(format!("address={address} lease={seconds}s t1={}s", reply.renew_after));
        }
        parts.extend(reply.revoked.iter().map(|address| format!("revoked={address}")));
        parts.extend(reply.reason.map(|reason| format!("text=\"{reason}\"")));
    }

    let codes: Vec<u16> = v6::options(body).map(|(code, _)| code.into()).collect();
    parts.push(format!("options={codes:?}"));
    Some(parts.join(" "))
}

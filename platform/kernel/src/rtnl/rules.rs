//! Builds and parses rtnetlink messages for routing rules. Their protocol marks them as Trunkline's.
//!
//! The exception are the rules for exposed services, which their packet mark identifies. They claim to be the kernel's,
//! because systemd-networkd deletes all others when it starts (networkd.conf(5), `ManageForeignRoutingPolicyRules`).

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use netlink_packet_core::Parseable;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use plan::replies::{KERNEL_PRIORITY, Origin, Rule};

use super::exported::PROTOCOL;
use super::socket::Socket;
use crate::Error;

/// Lists Trunkline's rules of both families, and those of other programs that precede the main table.
pub(super) fn list(socket: &mut Socket) -> Result<Vec<Rule>, Error> {
    match socket.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), read) {
        // The kernel was built without policy routing.
        Err(error) if error.errno == libc::EOPNOTSUPP => Ok(Vec::new()),
        rules => rules.map_err(|error| error.with_op("list routing rules")),
    }
}

/// Builds an RTM_NEWRULE request.
pub(super) fn add(rule: &Rule) -> RouteNetlinkMessage {
    RouteNetlinkMessage::NewRule(message(rule))
}

/// Builds an RTM_DELRULE request.
pub(super) fn delete(rule: &Rule) -> RouteNetlinkMessage {
    RouteNetlinkMessage::DelRule(message(rule))
}

fn message(rule: &Rule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = if rule.from.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.action = RuleAction::ToTable;
    message.header.src_len = rule.from.prefix_len();
    message.attributes = vec![
        RuleAttribute::Priority(rule.priority),
        RuleAttribute::Protocol(if rule.mark == Some(plan::exposed::MARK) { RouteProtocol::Kernel } else { PROTOCOL }),
        RuleAttribute::Source(rule.from.addr()),
        RuleAttribute::Table(rule.table),
    ];

    if let Some(name) = rule.origin.interface() {
        message.attributes.push(RuleAttribute::IifName(name.to_owned()));
    }
    if let Some(to) = rule.to {
        message.header.dst_len = to.prefix_len();
        message.attributes.push(RuleAttribute::Destination(to.addr()));
    }
    if rule.ignores_default {
        message.attributes.push(RuleAttribute::SuppressPrefixLen(0));
    }
    if let Some(group) = rule.ignored_group {
        message.attributes.push(RuleAttribute::SuppressIfGroup(group));
    }
    if let Some(mark) = rule.mark {
        message.attributes.extend([RuleAttribute::FwMark(mark), RuleAttribute::FwMask(u32::MAX)]);
    }
    message
}

/// Returns the prefix of all addresses in the family of `message`.
fn any_source(message: &RuleMessage) -> Option<IpNet> {
    match message.header.family {
        AddressFamily::Inet => Some(IpNet::V4(Ipv4Net::default())),
        AddressFamily::Inet6 => Some(IpNet::V6(Ipv6Net::default())),
        _ => None,
    }
}

fn read_foreign(message: &RuleMessage) -> Option<Rule> {
    let from = any_source(message)?;
    let priority = message.attributes.iter().find_map(|attribute| match *attribute {
        RuleAttribute::Priority(priority @ 1..KERNEL_PRIORITY) => Some(priority),
        _ => None,
    })?;
    Some(Rule { is_foreign: true, ..Rule::new(priority, from, 0) })
}

fn read(kind: u16, payload: &[u8]) -> Option<Rule> {
    if kind != libc::RTM_NEWRULE {
        return None;
    }
    let message = RuleMessage::parse(payload).ok()?;
    let signs = [RuleAttribute::Protocol(PROTOCOL), RuleAttribute::FwMark(plan::exposed::MARK)];
    if !signs.iter().any(|sign| message.attributes.contains(sign)) {
        return read_foreign(&message);
    }

    let mut priority = 0;
    let mut from = any_source(&message);
    let mut to = None;
    let mut table = None;
    let mut ignores_default = false;
    let mut ignored_group = None;
    let mut mark = None;
    let mut origin = Origin::Any;
    for attribute in &message.attributes {
        match *attribute {
            RuleAttribute::Priority(value) => priority = value,
            RuleAttribute::Source(address) => from = IpNet::new(address, message.header.src_len).ok(),
            RuleAttribute::Destination(address) => to = IpNet::new(address, message.header.dst_len).ok(),
            RuleAttribute::Table(id) => table = Some(id),
            RuleAttribute::SuppressPrefixLen(length) => ignores_default = length == 0,
            RuleAttribute::SuppressIfGroup(group) => ignored_group = Some(group),
            RuleAttribute::FwMark(value) => mark = Some(value),
            // The kernel omits a mark of 0.
            RuleAttribute::FwMask(_) => mark = mark.or(Some(0)),
            RuleAttribute::IifName(ref name) if name == plan::exposed::HOST_LINK => origin = Origin::Exposed,
            RuleAttribute::IifName(_) => origin = Origin::Local,
            _ => {}
        }
    }
    Some(Rule { to, ignores_default, ignored_group, mark, origin, ..Rule::new(priority, from?, table?) })
}

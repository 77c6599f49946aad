//! Finds the routing rule behind a route lookup, in the calling thread's namespace. The kernel reports only the table.

use std::io;
use std::net::IpAddr;

use explain::observation::Flow;
use ipnet::IpNet;
use kernel::sys::netlink::{family, number_at};

use crate::netlink::{self, Message};

// From linux/fib_rules.h.
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_OIFNAME: u16 = 17;
const FR_ACT_TO_TBL: u8 = 1;
const FR_ACT_BLACKHOLE: u8 = 6;
const FIB_RULE_INVERT: u32 = 2;

struct Rule {
    priority: u32,
    action: u8,
    table: u32,
}

/// Returns the priority of the first rule that sends `flow` to `table`. Without a table, returns that of the rule that
/// rejects the flow, or else of the first that uses a table of its own.
pub(crate) fn find(flow: &Flow, table: Option<u32>) -> io::Result<Option<u32>> {
    let mut header = [0; 12];
    header[0] = family(flow.destination.ip());
    let rules = netlink::dump(libc::RTM_GETRULE, &header, |message| parse_if_matching(message, flow))?;

    let mut lookups = rules.iter().filter(|rule| rule.action == FR_ACT_TO_TBL);
    let found = match table {
        Some(table) => lookups.find(|rule| rule.table == table),
        None => {
            let is_builtin = |rule: &Rule| u8::try_from(rule.table).is_ok_and(|table| table >= libc::RT_TABLE_DEFAULT);
            rules.iter().find(|rule| rule.action >= FR_ACT_BLACKHOLE).or(lookups.find(|rule| !is_builtin(rule)))
        }
    };
    Ok(found.map(|rule| rule.priority))
}

/// Parses a `struct fib_rule_hdr` with its attributes, if the rule can apply to an unmarked local packet of `flow`.
fn parse_if_matching((header, attributes): Message<'_>, flow: &Flow) -> Option<Rule> {
    let covers = |kind, length, address: Option<IpAddr>| match attributes.address(kind) {
        Some(base) => IpNet::new(base, length).is_ok_and(|prefix| address.is_some_and(|own| prefix.contains(&own))),
        None => true,
    };
    let is_selected = covers(FRA_DST, header[1], Some(flow.destination.ip()))
        && covers(FRA_SRC, header[2], flow.source)
        && attributes.number(FRA_FWMARK).unwrap_or_default() == 0
        && matches!(attributes.text(FRA_IIFNAME).as_str(), "" | "lo")
        && attributes.get(FRA_OIFNAME).is_none();
    let is_inverted = number_at(header, 8)? & FIB_RULE_INVERT != 0;

    (is_selected != is_inverted).then(|| Rule {
        priority: attributes.number(FRA_PRIORITY).unwrap_or_default(),
        action: header[7],
        table: attributes.number(FRA_TABLE).unwrap_or(header[4].into()),
    })
}

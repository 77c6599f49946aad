//! Routing rules that lead a LAN container to the address for which Docker's `host-gateway` stands.
//!
//! That address is normally on Docker's default bridge, so the container would send it to the LAN's router. A route in
//! the main table would keep the container from joining that bridge (`checkRouteConflict` in libnetwork's
//! osl/interface_linux.go). The route therefore has its own table, which overrules only the LAN's routes.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::RouteSettings;

use crate::replies::{LAN_CLIENT_PRIORITY, MAIN_TABLE, Rule};
use crate::{Op, Route};

/// No interface has the index 0, which leaves this ID free among the tables of [`crate::replies`].
const TABLE: u32 = 74_000;

/// The priorities follow those of [`crate::replies`], so that a reply still leaves where its request arrived.
const MAIN_TABLE_PRIORITY: u32 = 32_763;
const OWN_TABLE_PRIORITY: u32 = 32_764;

/// Returns the route to `address`. It has no next hop, because the container has a permanent neighbor entry.
pub(crate) fn route(address: IpAddr) -> Route {
    let settings = RouteSettings { table: Some(TABLE), ..RouteSettings::default() };
    Route { settings, ..Route::new(address.into(), None) }
}

/// Returns the rules that select the [`route`] to `address`. `only_lan` is the group of the container's LAN interface,
/// unless it has several, which no single rule can ignore.
///
/// A bridge's default route leads to the host anyway, whose firewall may expect the container's address there.
pub(crate) fn rules(address: IpAddr, only_lan: Option<u32>) -> [Rule; 2] {
    let all = if address.is_ipv4() { IpNet::V4(Ipv4Net::default()) } else { IpNet::V6(Ipv6Net::default()) };
    let to = Some(address.into());
    let main = Rule::new(MAIN_TABLE_PRIORITY, all, MAIN_TABLE);
    [
        Rule { to, ignores_default: only_lan.is_none(), ignored_group: only_lan, ..main },
        Rule { to, ..Rule::new(OWN_TABLE_PRIORITY, all, TABLE) },
    ]
}

/// Returns the rule that keeps those of [`crate::replies`] from sending packets from `source` to the LAN's router.
/// A socket looks its route up again once it has a source address.
pub(crate) fn source_rule(source: IpNet, address: IpAddr) -> Rule {
    Rule { to: Some(address.into()), ..Rule::new(LAN_CLIENT_PRIORITY, source, TABLE) }
}

/// Returns whether `op` concerns one of these routes or rules.
pub fn is_changed_by(op: &Op) -> bool {
    match op {
        Op::PutRoute(_, route) => route.settings.table == Some(TABLE),
        Op::AddRule(rule) | Op::DelRule(rule) => rule.table == TABLE || rule.priority == MAIN_TABLE_PRIORITY,
        _ => false,
    }
}

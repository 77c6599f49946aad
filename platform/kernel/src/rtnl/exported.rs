//! Adds, removes and lists exported routes.
//!
//! Their protocol and metric mark them as Trunkline's. The kernel matches both when it deletes a route (fib_trie.c,
//! `fib_table_delete`; net/ipv6/route.c, `ip6_route_del`), so the table can have other software's routes too.

use std::collections::BTreeSet;

use netlink_packet_core::{NLM_F_CREATE, Parseable};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol};
use plan::Route;

use super::routes;
use super::socket::Socket;
use crate::{Error, ExportedRoute};

/// A number that linux/rtnetlink.h does not assign.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(242);
/// Above the default metrics of both families, so that an operator's route to the same address is preferred.
const METRIC: u32 = 4242;

pub(super) fn list(socket: &mut Socket) -> Result<BTreeSet<ExportedRoute>, Error> {
    // The kernel filters by protocol, which matters on a host that has the routes of the whole internet.
    let mut request = RouteMessage::default();
    request.header.protocol = PROTOCOL;
    let routes = socket.dump(RouteNetlinkMessage::GetRoute(request), read);
    Ok(routes.map_err(|error| error.with_op("list routes"))?.into_iter().collect())
}

fn read(kind: u16, payload: &[u8]) -> Option<ExportedRoute> {
    if kind != routes::RTM_NEWROUTE {
        return None;
    }
    let message = RouteMessage::parse(payload).ok()?;

    let mut address = None;
    let mut link = None;
    let mut table = None;
    let mut metric = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(to) => address = routes::ip(to),
            RouteAttribute::Oif(index) => link = Some(*index),
            RouteAttribute::Table(id) => table = Some(*id),
            RouteAttribute::Priority(priority) => metric = Some(*priority),
            _ => {}
        }
    }

    let route = ExportedRoute { address: address?, link: link?, table: table? };
    (message.header.protocol == PROTOCOL && metric == Some(METRIC)).then_some(route)
}

pub(super) fn set(socket: &mut Socket, route: ExportedRoute, is_exported: bool) -> Result<bool, Error> {
    let ExportedRoute { address, link, table } = route;
    let settings = model::RouteSettings { table: Some(table), ..Default::default() };
    let mut message =
        routes::message(link, &Route { metric: Some(METRIC), settings, ..Route::new(address.into(), None) });
    message.header.protocol = PROTOCOL;

    let (verb, result) = if is_exported {
        // Without NLM_F_EXCL, only an identical route causes EEXIST.
        ("add", socket.request(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE))
    } else {
        ("delete", socket.request(RouteNetlinkMessage::DelRoute(message), 0))
    };
    match result {
        Ok(()) => Ok(true),
        Err(error) if [libc::EEXIST, libc::ESRCH].contains(&error.errno) => Ok(false),
        Err(error) => Err(error.with_op(format!("{verb} route {address} in table {table}"))),
    }
}

//! Observes network namespaces and sends probes from them, for `trunkline explain`.
//!
//! A [`Watch`] records where a probe's packets appear, and [`act`] runs one lookup or probe. All that they create
//! belongs to a socket, so nothing remains if the process dies.

mod decode;
mod filter;
mod links;
pub mod liveness;
mod mdns;
mod path_mtu;
mod processes;
mod procfs;
mod resolver;
mod sending;
mod simulate;
pub mod sockets;
mod solicit;
mod tables;
mod tap;
mod tls;
mod watch;
mod web;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use explain::Family;
use explain::query::{Action, Answer, DnsResponse};
use kernel::Namespace;
pub use watch::Watch;

/// The longest time that an action waits for a response.
pub const MAX_WAIT: Duration = Duration::from_secs(4);
const LIVENESS_WAIT: Duration = Duration::from_secs(1);
const DNS_PORT: u16 = plan::dns::PORT;
/// The most packet sizes or target addresses in one action.
const MAX_ITEMS: usize = 16;
/// The most flows in one sample.
const MAX_FLOWS: usize = 40;

/// Runs a lookup or a probe in a namespace. Waits and list lengths are capped, because they can come from another host.
///
/// # Errors
/// Fails if the namespace cannot be entered or a socket cannot be opened. A probe that fails is not an error.
pub fn act(namespace: &Namespace, action: &Action) -> io::Result<Answer> {
    act_with_dns(namespace, None, action)
}

/// Like [`act`], but sends a simulated request from the namespace of the network's DNS server, if there is one.
///
/// # Errors
/// See [`act`].
pub fn act_with_dns(namespace: &Namespace, dns: Option<&Namespace>, action: &Action) -> io::Result<Answer> {
    let sibling = dns.and_then(|dns| dns.run(simulate::Sibling::open).ok());
    let wait = |milliseconds: &u32| Duration::from_millis((*milliseconds).into()).min(MAX_WAIT);
    namespace.run(|| match action {
        Action::Probe { flow, wait_ms } => sending::send(flow, wait(wait_ms)).map(Answer::Outcome),
        Action::Sample(flows) => sending::sample(&flows[..flows.len().min(MAX_FLOWS)]).map(Answer::Outcomes),
        Action::Simulate { flow, wait_ms, is_unused, .. } => {
            simulate::receive(flow, sibling.as_ref(), *is_unused, wait(wait_ms)).map(Answer::Outcome)
        }
        Action::Echo { flow, sizes, wait_ms } => {
            let (mtu, answered) = sending::echo(flow, capped(sizes), wait(wait_ms))?;
            Ok(Answer::Echoes { mtu, answered })
        }
        Action::Route { flow, input } => tables::route(flow, *input).map(Answer::Route),
        Action::RoutesTo(address) => kernel::inspect::routes_to(*address).map(Answer::Routes),
        Action::Rule { flow, table } => tables::rule(flow, *table).map(Answer::Rule),
        Action::Neighbors(address) => tables::neighbors(*address).map(Answer::Entries),
        Action::NeighborsOn(link) => tables::neighbors_on(*link).map(Answer::Entries),
        Action::Fdb(mac) => tables::fdb(*mac).map(Answer::Entries),
        Action::Solicit { link, targets } => solicit::owners(*link, capped(targets)).map(Answer::Owners),
        Action::SolicitFromSpareMac { link, targets } => {
            solicit::owners_for_spare_mac(*link, capped(targets)).map(Answer::Owners)
        }
        Action::SolicitWithoutAddress { link, targets } => {
            solicit::owners_without_address(*link, capped(targets)).map(Answer::Owners)
        }
        Action::IsPaused => Ok(Answer::Paused(processes::is_paused(namespace))),
        Action::Proxies(host) => Ok(Answer::Variables(processes::proxy_variables(namespace, host))),
        Action::Resolver(name) => Ok(Answer::Resolver(resolver::config(namespace, name))),
        Action::MulticastDns { interface, label } => mdns::addresses(interface, label).map(Answer::Addresses),
        Action::Browse { server, scheme, host } => web::browse(*server, *scheme, host).map(Answer::Web),
        Action::SystemLookup(name) => resolver::system_lookup(name).map(Answer::Addresses),
        Action::DnsLiveness(server) => {
            Ok(Answer::Responds(liveness::dns_status(namespace, *server, LIVENESS_WAIT) > liveness::DnsStatus::Silent))
        }
        Action::Dns { server, name, family } => Ok(Answer::Dns(resolver::query(*server, name, *family))),
    })
}

/// Asks the DNS server `server` for the IPv4 addresses of `name`. Returns none if it fails or does not respond.
pub fn ipv4_addresses(server: IpAddr, name: &str) -> Vec<IpAddr> {
    match resolver::query(server, name, Family::Ipv4) {
        DnsResponse::Addresses(addresses) => addresses,
        _ => Vec::new(),
    }
}

/// Returns the addresses of `LABEL.local` on the LAN in which this host has the address `source`, IPv4 first.
///
/// # Errors
/// Fails if no interface has that address, or if the query cannot be sent.
pub fn mdns_owners(source: IpAddr, label: &str) -> io::Result<Vec<IpAddr>> {
    let link = links::list()?.into_iter().find(|link| link.addresses.iter().any(|own| own.addr() == source));
    mdns::addresses(&link.ok_or(io::ErrorKind::AddrNotAvailable)?.name, label)
}

fn capped<T>(items: &[T]) -> &[T] {
    &items[..items.len().min(MAX_ITEMS)]
}

/// Returns whether an interface in the namespace has `address`.
///
/// # Errors
/// Fails if the namespace cannot be entered or read.
pub fn has_address(namespace: &Namespace, address: IpAddr) -> io::Result<bool> {
    namespace.run(|| Ok(kernel::inspect::addresses()?.iter().any(|(_, own)| own.addr() == address)))
}

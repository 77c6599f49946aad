//! Asks the other hosts about an endpoint's addresses before it uses them without the store.
//!
//! The local record of an address is false proof if this host was restored from a backup that is older than the
//! address's move to another host. Only a host that uses the address answers, so an outdated cache refuses nothing.

use std::net::IpAddr;
use std::time::Duration;

use model::{Endpoint, ErrorCode, HostId, Network, NetworkId};

use crate::Error;
use crate::context::Context;
use crate::messages::gossip::{ADDRESS_QUERY, Gossip};
use crate::registry::in_use;

/// How long to wait for an answer. Silence is the usual outcome, so this delays each start during an outage.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after its start gossip may take to find the first host.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails with `AddressInUse` if a reachable host has an endpoint with one of the addresses of `endpoint`.
pub(super) fn reject_addresses_in_use(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let Some(gossip) = cx.gossip.get() else { return Ok(()) };
    if !await_peer(cx, gossip) {
        return Ok(());
    }

    let addresses: Vec<String> = endpoint.ep_iface.addresses().map(|address| address.addr().to_string()).collect();
    let query = format!("{} {} {}", cx.this_host.id, network.id, addresses.join(" "));
    let answer = gossip.query(ADDRESS_QUERY, query.as_bytes(), ANSWER_TIMEOUT);
    let Some((host, address)) = answer.and_then(|answer| parse_answer(&answer)) else { return Ok(()) };

    let host = in_use::host_name(&cx.registry.lock(), &host).unwrap_or_else(|| host.short().into());
    let message = format!(
        "network {}: address {address} is already in use on another host ({host}), so this host's records are \
         outdated; hint: start the container again when the store is reachable",
        network.name
    );
    Err(Error::Conflict(ErrorCode::AddressInUse, message))
}

/// Returns whether gossip reaches another host. Waits for that if it has only just started.
fn await_peer(cx: &Context, gossip: &dyn Gossip) -> bool {
    let registry = cx.registry.lock();
    let others = registry.hosts.values().filter(|known| known.host.id != cx.this_host.id);
    let names: Vec<String> = others.map(|known| known.host.name.clone()).collect();
    drop(registry);

    while !names.iter().any(|name| gossip.is_alive(name)) {
        if names.is_empty() || cx.gossip.age() >= JOIN_TIMEOUT {
            return false;
        }
        std::thread::sleep(JOIN_POLL_INTERVAL);
    }
    true
}

fn parse_answer(answer: &[u8]) -> Option<(HostId, IpAddr)> {
    let (host, address) = std::str::from_utf8(answer).ok()?.split_once(' ')?;
    Some((host.parse().ok()?, address.parse().ok()?))
}

/// Builds the response to another host's query. Returns `None` unless a local endpoint has one of its addresses.
pub(crate) fn answer_address_query(cx: &Context, query: &[u8]) -> Option<Vec<u8>> {
    let mut fields = std::str::from_utf8(query).ok()?.split_ascii_whitespace();
    let sender: HostId = fields.next()?.parse().ok()?;
    let network: NetworkId = fields.next()?.parse().ok()?;
    if sender == cx.this_host.id {
        return None;
    }

    let registry = cx.registry.lock();
    let network = registry.networks.get(&network)?;
    let mut addresses = fields.filter_map(|field| field.parse::<IpAddr>().ok());
    let used = addresses.find(|address| !registry.holders(network, *address).is_empty())?;
    Some(format!("{} {used}", cx.this_host.id).into_bytes())
}

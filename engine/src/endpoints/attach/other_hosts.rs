//! Asks the other hosts about addresses whose use the store may not show.
//!
//! This host's cached records may be outdated, so they are no reason to refuse an address. An attach fails only if
//! another host replies that it is using the address.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::{Endpoint, ErrorCode, HostId, Network};

use crate::Error;
use crate::context::queries::{HostReply, HostRequest};
use crate::context::{Context, queries, threads};
use crate::registry::in_use;

/// Maximum number of hosts that one attach asks at once.
const MAX_CONCURRENT: usize = 32;
/// Time after which no more hosts are asked, so that many silent ones do not make the runtime give up.
const TIME_LIMIT: Duration = Duration::from_secs(4);

/// Fails with `AddressInUse` if a reachable host has an endpoint with one of the addresses of `endpoint`, which is
/// being attached without the store.
///
/// The local record of an address is false proof if this host was restored from a backup that is older than the
/// address's move to another host.
pub(super) fn reject_addresses_in_use(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let hosts: Vec<HostId> = cx.registry.lock().hosts.keys().cloned().collect();
    let addresses: Vec<IpAddr> = endpoint.ep_iface.addresses().map(|address| address.addr()).collect();
    let Some(conflict) = find_conflict(cx, hosts, network, &addresses) else { return Ok(()) };

    let message = format!(
        "{conflict}, so this host's records are outdated; hint: start the container again when the store is reachable"
    );
    Err(Error::Conflict(ErrorCode::AddressInUse, message))
}

/// Fails if a host that has not rewritten its records since a restore uses one of `addresses`, which the store would
/// consider free. On a LAN, the probe for address conflicts serves this purpose.
pub(super) fn reject_unrecorded_addresses(cx: &Context, network: &Network, addresses: &[IpAddr]) -> Result<(), Error> {
    if !network.settings.driver.has_stored_peers() {
        return Ok(());
    }

    match find_conflict(cx, cx.records.late_hosts().into_iter().collect(), network, addresses) {
        Some(conflict) => Err(Error::Conflict(ErrorCode::AddressInUse, conflict)),
        None => Ok(()),
    }
}

/// Asks `hosts`, and describes a use of one of `addresses`.
fn find_conflict(cx: &Context, mut hosts: Vec<HostId>, network: &Network, addresses: &[IpAddr]) -> Option<String> {
    if addresses.is_empty() {
        return None;
    }

    hosts.retain(|host| *host != cx.this_host.id);
    // Ask the hosts that seem to be down last. Their timeouts could otherwise use up `TIME_LIMIT` before the query
    // reaches a running host.
    let registry = cx.registry.lock();
    hosts.sort_by_key(|host| registry.hosts.get(host).is_some_and(|known| known.liveness.is_down()));
    drop(registry);

    let request = HostRequest::AddressUse { network: network.id.clone(), addresses: addresses.to_vec() };
    let started = Instant::now();
    let (host, address) = threads::find_concurrently(&hosts, MAX_CONCURRENT, |host| {
        if started.elapsed() > TIME_LIMIT {
            return None;
        }
        let HostReply::AddressUse(Some(address)) = queries::call(cx, host, &request)? else { return None };
        addresses.contains(&address).then(|| (host.clone(), address))
    })?;

    let host = in_use::host_name(&cx.registry.lock(), &host).unwrap_or_else(|| host.short().into());
    Some(format!("network {}: address {address} is already in use on another host ({host})", network.name))
}

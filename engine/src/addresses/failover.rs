//! Moves static addresses away from failed hosts, on networks with the `failover` option.
//!
//! The new host deletes the record of the endpoint that has the address, and then attaches as usual. On a LAN, that
//! includes the probe, which rejects the attach if the old container still answers. If the old host returns, it finds
//! its record missing. It restores the record if the address is free, and otherwise detaches the endpoint.

use std::net::IpAddr;

use model::{Endpoint, MacAddr, Network};

use crate::addresses::hints;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::error::outage::Outage;
use crate::registry::host_state::HostState;
use crate::registry::{Registry, in_use};
use crate::schema::{access, hint_record};
use crate::{Error, request, schema};

/// Releases the endpoints on failed hosts that have one of `addresses` or `mac`, if `network` allows that.
///
/// Fails during a store outage, because this host cannot know whether its released addresses have moved.
pub(crate) fn release_failed_holders(
    cx: &Context,
    network: &Network,
    addresses: &[IpAddr],
    mac: Option<MacAddr>,
) -> Result<(), Error> {
    if !network.settings.failover {
        return Ok(());
    }
    if let Some(reason) = cx.records.outage() {
        let reason = Outage::new(reason.cause, format!("{reason} (option failover prevents the reuse of addresses)"));
        return Err(Error::NoOfflineAddress { network: network.name.to_string(), reason });
    }

    // Hosts can reach one LAN through different networks, which share their claims.
    let prefixes = schema::claim_prefixes(network);
    let siblings: Vec<Network> = cx
        .registry
        .lock()
        .ready_networks()
        .filter(|other| other.settings.failover && !schema::claim_prefixes(other).is_disjoint(&prefixes))
        .cloned()
        .collect();
    for sibling in &siblings {
        cx.records.watch_network(sibling)?;
        let holders = failed_holders(&cx.registry.lock(), sibling, addresses, mac);
        for holder in &holders {
            release(cx, sibling, holder)?;
        }
    }
    Ok(())
}

fn failed_holders(registry: &Registry, network: &Network, addresses: &[IpAddr], mac: Option<MacAddr>) -> Vec<Endpoint> {
    let mac_holder = mac.and_then(|mac| request::mac_holder(registry, network, mac)).map(|(holder, _)| &holder.id);

    let mut holders = Vec::new();
    for endpoint in registry.remote.on(&network.id) {
        let has_address = endpoint.ep_iface.addresses().any(|own| addresses.contains(&own.addr()));
        let has_failed = registry.hosts.get(&endpoint.host).is_some_and(HostState::has_failed);
        if has_failed && (has_address || mac_holder == Some(&endpoint.id)) {
            holders.push(endpoint.clone());
        }
    }
    holders
}

/// Deletes the record and the claims of `holder`, unless its host has registered again.
fn release(cx: &Context, network: &Network, holder: &Endpoint) -> Result<(), Error> {
    // Remember the addresses, so that a container that specifies only some of them gets the others too.
    let departure = hints::departure(&cx.registry.lock(), network, holder, cx.config.clock.now());
    let txn = schema::delete_endpoint(network, holder).absent(schema::host_key(&holder.host));
    let txn = hint_record::add(txn, &network.id, departure.as_ref());
    let failed = cx.records.failed("take over the addresses of container", holder.display_name());
    let committed = access::unless_conflict(cx.store.commit(txn)).map_err(failed)?;
    if committed.is_none() {
        // The attach reports the address as in use if it still is.
        return Ok(());
    }

    let host = {
        let mut registry = cx.registry.lock();
        registry.remote.remove(&holder.id);
        for address in holder.ep_iface.addresses() {
            registry.addresses.remove_remote_claim(&schema::claim_key(network, address.addr()));
        }
        if let Some(departure) = departure {
            hints::remember(&mut registry, &network.id, departure);
        }
        in_use::host_name(&registry, &holder.host).unwrap_or_default()
    };

    let attributes = [("network", network.name.to_string()), ("host", host)];
    cx.events.emit(EventKind::ENDPOINT_FAILOVER, holder.id.as_str(), &holder.display_name(), &attributes);
    Ok(())
}

//! Addresses that stand alone for a while: an engine asks for an address before it names the endpoint that is to have
//! it, and gives it back after that endpoint is gone. Such a claim's value says whose it is: `docker <host> <ms>`,
//! engine, host and since when; while an endpoint has the address it is `endpoint <id>` as any other. Both changes are
//! part of the endpoint's own transaction. One that no endpoint took in time is swept: whoever asked is gone.

use crate::context::Context;
use crate::managers::dhcp::acquire::not_by_plan;
use crate::managers::probe::addresses::{
    free_abandoned, look_at_vacant, probe_last, probe_next, refuse_answered, refuse_taken,
};
use crate::managers::set::Managers;
use crate::ops::endpoint::detach::detach_ended;
use crate::ops::endpoint::offline_ipam::lend;
use crate::ops::endpoint::outbox::settle_outbox;
use crate::registry::reserved_addresses::{ReservedAddress, Wanted, owner};
use crate::system::now;
use crate::{Error, schema};
use ipnet::IpNet;
use model::{ErrorCode, Network, NetworkId, Runtime};
use std::net::IpAddr;
use std::time::Duration;
use store::Txn;

/// How often a dynamic address that another host was quicker with is asked for.
const TRIES: usize = 64;
/// How long the last probe for an address waits: Docker asks for the address alone, so no link is made meanwhile.
const LAST_PROBE: Duration = Duration::from_millis(2);

/// Claims an address of a network for an endpoint to come; with its subnet's prefix length.
pub(super) fn claim_alone(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    network: &NetworkId,
    wanted: Wanted,
) -> Result<IpNet, Error> {
    let known = cx.registry.lock().network(network.as_str())?.clone();
    if known.settings.dhcp {
        return Err(not_by_plan(&known.name));
    }
    if let Some(reason) = cx.records.outage() {
        let by_name = if let Wanted::Address(address) = wanted { Some(address) } else { None };
        look_at_vacant(&managers.probe, cx, &known, by_name.as_slice())?;
        let name = known.name.to_string();
        return lend(cx, network, wanted)?.ok_or(Error::AwayAddress { network: name, reason });
    }
    settle_outbox(cx, managers, network);
    let known = cx.registry.lock().network(network.as_str())?.clone();
    cx.records.watch_network(&known)?;
    if let Wanted::Address(address) = wanted {
        // Of a container that ended while nobody could be told of it.
        let holders = cx.registry.lock().holders(&known, address);
        detach_ended(cx, managers, holders)?;
    }
    for tries in 0..TRIES {
        match try_claim(cx, managers, engine, network, wanted) {
            Ok(Some(claimed)) => return Ok(claimed),
            Ok(None) => {}
            Err(error) if tries == 0 && error.is_network_full() => {
                free_abandoned(&managers.probe, cx, network.as_str())
            }
            Err(error) => return Err(error),
        }
    }
    Err(Error::Conflict(
        ErrorCode::Busy,
        format!("failed to allocate an IP address: other hosts claimed all {TRIES} candidates first; hint: try again"),
    ))
}

fn await_last_probe(cx: &Context, managers: &Managers, network: &Network, address: IpAddr) -> Result<(), Error> {
    let probe = probe_last(&managers.probe, cx, network, &[address])?;
    probe.map_or(Ok(()), |probe| refuse_answered(cx, network, &probe, None, LAST_PROBE))
}

/// None: another host, or a machine on the LAN, was quicker.
fn try_claim(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    network: &NetworkId,
    wanted: Wanted,
) -> Result<Option<IpNet>, Error> {
    if let Wanted::Address(address) = wanted
        && let Some(again) = asked_again(cx, network, address)
    {
        return Ok(Some(again));
    }
    let known = cx.registry.lock().network(network.as_str())?.clone();
    match wanted {
        Wanted::Address(address) => refuse_taken(&managers.probe, cx, &known, &[address])?,
        Wanted::In(_) => probe_next(&managers.probe, cx, &known),
    }
    let (network, claimed) = {
        let mut registry = cx.registry.lock();
        let network = registry.network(network.as_str())?.clone();
        let claimed = match wanted {
            Wanted::Address(address) => registry.addresses.claim(&network, address),
            Wanted::In(subnet) => {
                let claimed = registry.addresses.plan_mut().claim_dynamic_in(&network.name, &subnet);
                claimed.map_err(Error::ipam(&network.name))
            }
        };
        (network, claimed?)
    };
    if matches!(wanted, Wanted::In(_)) && await_last_probe(cx, managers, &network, claimed.address).is_err() {
        let _ = cx.registry.lock().addresses.plan_mut().release(&network.name, claimed.address);
        return Ok(None);
    }
    let (key, since) = (schema::claim_key(&network, claimed.address), now());
    let txn = Txn::new().exists(schema::network_key(&network.id)).absent(key.clone());
    let committed = cx.store.commit(txn.put(key.clone(), owner(engine, &cx.this_host.id, since)));
    let outcome =
        committed.inspect_err(|e| cx.records.report_failure(e)).map_err(Error::store("claim", claimed.address));
    let mut registry = cx.registry.lock();
    match outcome {
        Ok(commit) => {
            let (network, address) = (network.id, claimed.address);
            let fixed = matches!(wanted, Wanted::Address(_));
            let claim = ReservedAddress { network, address, revision: commit.revision, since, fixed, called: None };
            registry.addresses.reserve(key, claim);
            Ok(Some(claimed.cidr()))
        }
        Err(error) => {
            let _ = registry.addresses.plan_mut().release(&network.name, claimed.address);
            if error.conflicting_key() != Some(key.as_str()) {
                return Err(error);
            }
            if error.conflicting_revision().is_none_or(|found| found > registry.sync.seen()) {
                registry.addresses.note_others_claim(&key, &network.name, claimed.address);
            }
            match wanted {
                Wanted::In(_) => Ok(None),
                Wanted::Address(address) => Err(Error::Conflict(
                    ErrorCode::AddressInUse,
                    format!("network {}: address {address} is already in use on another host", network.name),
                )),
            }
        }
    }
}

/// An address that this host claimed already and that no endpoint has: a client that lost the answer asks again,
/// and so does an engine that was killed in between.
fn asked_again(cx: &Context, network: &NetworkId, address: IpAddr) -> Option<IpNet> {
    let mut registry = cx.registry.lock();
    let known = registry.networks.get(network)?;
    let (key, subnet) = (schema::claim_key(known, address), known.subnet_of(address)?.prefix);
    registry.reserved_for(network, &key)?.since = now();
    IpNet::new(address, subnet.prefix_len()).ok()
}

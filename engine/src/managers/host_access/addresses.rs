//! The host's own link on a network with `host_access`, and its addresses.
//!
//! With a store of its own the host has them in the network's record, from its making on. Hosts that share a store have
//! a record each, `shim/<nid>/<hid>/`, with claims of their own: written with the host's first endpoint of the network,
//! released with the network or by `host rm`. In the address plan they count as claims of others: no endpoint here has
//! them, and their release is heard like those of others.

use crate::context::Context;
use crate::locks::{Lock, LockGuard};
use crate::managers::host_access::HostAccessManager;
use crate::managers::probe::addresses::probe_next_anew;
use crate::registry::Registry;
use crate::schema::access::commit_to;
use crate::schema::host_addresses::{addresses, delete, key, owner, parse_key, record};
use crate::schema::rewrite::rewritten;
use crate::schema::{VIEW, host_addresses};
use crate::{Error, schema};
use ipam::Family;
use model::{Endpoint, ErrorCode, HostId, Network, NetworkId};
use std::net::IpAddr;
use store::{Entry, Txn};

/// How often addresses are chosen while others are quicker.
const TRIES: u32 = 64;

/// Notes this host's addresses on a network; none: it has no more.
pub(crate) fn keep_own_shim(cx: &Context, network: &NetworkId, addresses: Option<&[IpAddr]>) -> Result<(), Error> {
    let key = format!("{VIEW}{}", host_addresses::key(network, &cx.this_host.id));
    let txn = match addresses {
        Some(addresses) => Txn::new().put(key, host_addresses::record(addresses)),
        None => Txn::new().delete(key),
    };
    commit_to(&*cx.local, "save the host-access address of network", network.short(), txn)
}

/// Writes a shim with its claims, if this endpoint of the host is there: its network is not being removed then.
fn put(network: &Network, host: &HostId, addresses: &[IpAddr], endpoint: &Endpoint) -> Txn {
    addresses.iter().fold(put_bare(network, host, addresses, endpoint), |txn, address| {
        let key = schema::claim_key(network, *address);
        txn.absent(key.clone()).put(key, owner(&network.id, host))
    })
}

/// The same without the claims.
fn put_bare(network: &Network, host: &HostId, addresses: &[IpAddr], endpoint: &Endpoint) -> Txn {
    let key = key(&network.id, host);
    Txn::new().exists(schema::endpoint_key(endpoint)).absent(key.clone()).put(key, record(addresses))
}

/// Chooses addresses and takes them in the plan.
fn choose(registry: &mut Registry, network: &Network) -> Result<Vec<IpAddr>, Error> {
    let mut chosen = Vec::new();
    for (family, wanted) in [(Family::V4, network.ipv4()), (Family::V6, network.ipv6())] {
        if !wanted {
            continue;
        }
        let claimed =
            registry.addresses.plan_mut().claim_dynamic(&network.name, family).map_err(Error::ipam(&network.name));
        let noted = claimed.and_then(|claimed| {
            registry
                .addresses
                .plan_mut()
                .release(&network.name, claimed.address)
                .map_err(Error::ipam(&network.name))?;
            Ok(claimed.address)
        });
        match noted {
            Ok(address) => {
                registry.addresses.note_others_claim(&schema::claim_key(network, address), &network.name, address);
                chosen.push(address);
            }
            Err(error) => {
                give_back(registry, network, &chosen, None);
                return Err(error);
            }
        }
    }
    Ok(chosen)
}

/// Lets chosen addresses go again, but the one whose claim is another's.
fn give_back(registry: &mut Registry, network: &Network, addresses: &[IpAddr], taken: Option<&str>) {
    let keys = addresses.iter().map(|address| schema::claim_key(network, *address));
    keys.filter(|key| taken != Some(key)).for_each(|key| registry.addresses.forget_others_claim(&key));
}

/// At the start with a store of its own: gives the host its addresses on networks that came from a shared store.
/// There they stood in records apart, and only where the host had endpoints.
pub(crate) fn take_shims_home(manager: &HostAccessManager, cx: &Context) -> Result<(), Error> {
    let (records, _) = cx.store.list(schema::SHIMS).map_err(Error::store("list", schema::SHIMS))?;
    let lacking: Vec<Network> = {
        let registry = cx.registry.lock();
        let lacks = |n: &&Network| n.settings.host_access && n.host_access_addresses.is_empty();
        registry.ready_networks().filter(lacks).cloned().collect()
    };
    for mut network in lacking {
        let own = key(&network.id, &cx.this_host.id);
        let had = records.iter().find(|entry| entry.key == own);
        let had = had.and_then(|entry| addresses(&entry.key, &entry.value).ok()).unwrap_or_default();
        let name = network.name.clone();
        let failed = || Error::store("save the host-access address of network", &name);
        let network_key = schema::network_key(&network.id);
        let Some(stored) = cx.store.get(&network_key).map_err(failed())? else { continue };
        probe_next_anew(&manager.probe, cx, &network);
        {
            let mut registry = cx.registry.lock();
            // The link may still have them: to the plan they are this host's own.
            let kept = had.into_iter().filter(|had| registry.addresses.plan_mut().replay(&name, *had).is_ok());
            network.host_access_addresses = kept.collect();
            if network.host_access_addresses.is_empty() {
                registry.claim_shim(&mut network)?;
            }
            registry
                .networks
                .get_mut(&network.id)
                .into_iter()
                .for_each(|known| known.host_access_addresses.clone_from(&network.host_access_addresses));
        }
        let txn = Txn::new().put(network_key, rewritten(&stored.value, &network));
        let owner = format!("host {}", network.id);
        let claims = network.host_access_addresses.iter().map(|address| schema::claim_key(&network, *address));
        let txn = claims.fold(txn, |txn, claim| txn.put(claim, owner.as_str()));
        cx.store.commit(txn).map_err(failed())?;
    }
    for entry in records {
        commit_to(&*cx.store, "delete host-access address", &entry.key, Txn::new().delete(entry.key.clone()))?;
    }
    Ok(())
}

/// Whoever makes, changes or removes this host's shim of a network holds this lock, and decides only then whether
/// the host is to have one.
pub(super) fn lock_shim<'a>(cx: &'a Context, network: &NetworkId) -> LockGuard<'a> {
    cx.locks.take([Lock::HostLink(network.clone())])
}

/// On a shared store: gives this host's shim addresses, if it needs some and has none.
pub(super) fn claim_shim(manager: &HostAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    if !manager.needs_record(network) {
        return Ok(());
    }
    for _ in 0..TRIES {
        let endpoint = {
            let registry = cx.registry.lock();
            recorded_endpoint(cx, &registry, network).filter(|_| !manager.has_record(&network.id))
        };
        let Some(endpoint) = endpoint else { return Ok(()) };
        probe_next_anew(&manager.probe, cx, network);
        let addresses = choose(&mut cx.registry.lock(), network)?;
        let committed = cx.store.commit(put(network, &cx.this_host.id, &addresses, &endpoint));
        let Err(error) = committed else {
            // Before the link: by this record it is found again.
            keep_own_shim(cx, &network.id, Some(&addresses))?;
            manager.set_addresses(cx, &network.id, Some(addresses));
            return Ok(());
        };
        cx.records.report_failure(&error);
        let error = Error::store("allocate the host-access address of network", &network.name)(error);
        let other = error.conflicting_key().map(str::to_owned);
        give_back(&mut cx.registry.lock(), network, &addresses, other.as_deref());
        match other {
            None => return Err(error),
            // Somebody's address meanwhile: the next one.
            Some(key) if key.starts_with(schema::CLAIMS) => {}
            // Of an attempt that a crash cut short, or not written by this host at all.
            Some(key) if key.starts_with(schema::SHIMS) => release_unknown_shim(cx, network, &key)?,
            // The endpoint is gone, and with it the need.
            Some(_) => return Ok(()),
        }
    }
    Err(Error::Conflict(
        ErrorCode::Busy,
        format!(
            "failed to allocate a host-access address on network {}: other hosts claimed every candidate first; \
             hint: try again",
            network.name
        ),
    ))
}

/// Takes a record away that says this host had addresses which it does not know of.
fn release_unknown_shim(cx: &Context, network: &Network, key: &str) -> Result<(), Error> {
    let Some(entry) = cx.store.get(key).map_err(Error::store("read", key))? else { return Ok(()) };
    release_these(cx, &[entry], std::slice::from_ref(network), None)
}

/// Forgets this host's addresses on a network.
pub(super) fn forget_shim(manager: &HostAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    if manager.has_record(&network.id) {
        keep_own_shim(cx, &network.id, None)?;
        manager.set_addresses(cx, &network.id, None);
    }
    Ok(())
}

/// Writes this host's shim again, with those of its claims that are missing. False: it is not to have one any more,
/// or not with these addresses.
pub(super) fn assert_shim(manager: &HostAccessManager, cx: &Context, network: &Network) -> Result<bool, store::Error> {
    let _guard = lock_shim(cx, &network.id);
    let (addresses, endpoint) = {
        let registry = cx.registry.lock();
        (manager.addresses(network), recorded_endpoint(cx, &registry, network))
    };
    let Some(endpoint) = endpoint.filter(|_| !addresses.is_empty()) else { return Ok(false) };
    let owner = owner(&network.id, &cx.this_host.id);
    let mut txn = put_bare(network, &cx.this_host.id, &addresses, &endpoint);
    for address in &addresses {
        let key = schema::claim_key(network, *address);
        txn = match cx.store.get(&key)? {
            Some(claim) if claim.value == owner.as_bytes() => txn.unchanged(key, claim.revision),
            _ => txn.absent(key.clone()).put(key, owner.as_str()),
        };
    }
    match cx.store.commit(txn) {
        Ok(_) => Ok(true),
        Err(error) if error.is_conflict() => Ok(false),
        Err(error) => {
            cx.records.report_failure(&error);
            Err(error)
        }
    }
}

/// An endpoint of this host on a network that the store knows.
fn recorded_endpoint(cx: &Context, registry: &Registry, network: &Network) -> Option<Endpoint> {
    let here = registry.endpoints.on(&network.id);
    let recorded = here.into_iter().find(|e| registry.endpoints.written(&e.id).is_some()).cloned();
    recorded.filter(|_| !registry.sync.first_pending() && cx.records.outage().is_none())
}

/// Releases the shims of all hosts on a network that is being removed.
pub(crate) fn release_shims(manager: &HostAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    if !manager.needs_record(network) {
        return Ok(());
    }
    let below = format!("{}{}/", schema::SHIMS, network.id);
    let (entries, _) = cx.store.list(&below).map_err(Error::store("list", &below))?;
    release_these(cx, &entries, std::slice::from_ref(network), None)
}

/// Releases what a host that will not come back has of shims.
pub(crate) fn release_shims_of(cx: &Context, host: &HostId, networks: &[Network]) -> Result<(), Error> {
    let (entries, _) = cx.store.list(schema::SHIMS).map_err(Error::store("list", schema::SHIMS))?;
    let of_host = |e: &Entry| parse_key(&e.key).is_some_and(|(_, other)| other == *host);
    let entries: Vec<Entry> = entries.into_iter().filter(of_host).collect();
    release_these(cx, &entries, networks, Some(&schema::host_key(host)))
}

/// Unless a key is there again: that of a host that has come back.
fn release_these(cx: &Context, entries: &[Entry], networks: &[Network], unless: Option<&str>) -> Result<(), Error> {
    for entry in entries {
        let Some((id, _)) = parse_key(&entry.key) else { continue };
        let Some(network) = networks.iter().find(|n| n.id == id) else { continue };
        let txn = unless.into_iter().fold(delete(network, entry)?, Txn::absent);
        match cx.store.commit(txn) {
            Err(error) if !error.is_conflict() => {
                cx.records.report_failure(&error);
                return Err(Error::store("release the host-access address of network", &network.name)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The records of this host's shims that are not among these entries, to be written again.
pub(crate) fn missing_shims(
    manager: &HostAccessManager,
    cx: &Context,
    present: &std::collections::BTreeSet<&str>,
) -> Vec<Txn> {
    let registry = cx.registry.lock();
    let held = manager.records();
    let missing = held.iter().filter(|(id, _)| !present.contains(key(id, &cx.this_host.id).as_str()));
    let txn = |(id, addresses): (&NetworkId, &Vec<IpAddr>)| {
        let endpoint = (*registry.endpoints.on(id).first()?).clone();
        Some(put(registry.networks.get(id)?, &cx.this_host.id, addresses, &endpoint))
    };
    missing.filter_map(txn).collect()
}

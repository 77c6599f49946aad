//! Loads the registry from the embedded store at startup.

use crate::context::Context;
use crate::managers::host_access::addresses::take_shims_home;
use crate::managers::set::Managers;
use crate::ops::cluster::migration::{forget_view, return_to_own_store};
use crate::ops::docker::network::load_bindings;
use crate::persist::load_handoff;
use crate::registry::phase::Phase;
use crate::registry::sticky::load_former;
use crate::registry::{Registry, network_record, reserved_addresses};
use crate::schema::access::commit_to;
use crate::schema::sticky::FORMER;
use crate::{Error, schema};
use model::{Endpoint, Network, ProvisionedLink, Sandbox};
use store::{Entry, Txn};

/// What is this host's alone in any case.
pub(crate) fn load_links(cx: &Context) -> Result<(), Error> {
    let parents: Vec<ProvisionedLink> = schema::list(cx.local.as_ref(), schema::PARENTS)?;
    let sandboxes: Vec<Sandbox> = schema::list(cx.local.as_ref(), schema::SANDBOXES)?;
    let (cyclic, parents): (Vec<_>, Vec<_>) = parents.iter().cloned().partition(|link| lies_on_itself(link, &parents));
    for link in cyclic {
        let reason = "its lower interfaces form a cycle".to_owned();
        let key = format!("{}{}/", schema::PARENTS, link.name);
        cx.registry.lock().quarantine.reject(&key, &Error::record(&key, &reason));
    }
    load_handoff(cx)?;
    load_bindings(cx)?;
    let mut registry = cx.registry.lock();
    registry.add_parents(&parents);
    sandboxes.into_iter().for_each(|sandbox| registry.sandboxes.insert(sandbox, Phase::Ready));
    Ok(())
}

/// The networks and endpoints of a store that is this host's alone.
fn load_own(cx: &Context) -> Result<(), Error> {
    return_to_own_store(cx)?;
    forget_view(cx)?;
    let list = |prefix: &'static str| cx.store.list(prefix).map_err(Error::store("list", prefix));
    let (mut networks, endpoints) = (list(schema::NETWORKS)?.0, list(schema::ENDPOINTS)?.0);
    // If two networks conflict, the record that was written first wins.
    networks.sort_by_key(|entry| entry.revision);
    let mut registry = cx.registry.lock();
    for entry in &networks {
        load_network(&mut registry, entry).unwrap_or_else(|error| registry.quarantine.reject(&entry.key, &error));
    }
    for entry in &endpoints {
        load_endpoint(&mut registry, entry).unwrap_or_else(|error| registry.quarantine.reject(&entry.key, &error));
    }
    for claim in cx.store.list(schema::CLAIMS).map_err(Error::store("list", "IP allocations"))?.0 {
        if let Some((_, since)) = reserved_addresses::read_owner(&claim.value) {
            registry.load_claim(&claim.key, claim.revision, since);
        } else if is_quarantined(&registry, &claim)
            && let Some((network, address)) = schema::claimed(&claim.key, registry.networks.values())
        {
            let name = network.name.clone();
            registry.addresses.note_others_claim(&claim.key, &name, address);
        }
    }
    let (former, _) = cx.store.list(FORMER).map_err(Error::store("list", FORMER))?;
    load_former(&mut registry, former.iter().map(|entry| (entry.key.as_str(), entry.value.as_slice())));
    Ok(())
}

/// Claims and endpoints whose owner is not in the store: a transaction writes both or neither, so only a
/// damaged or edited store has them.
fn release_strays(cx: &Context) -> Result<(), Error> {
    let known: std::collections::BTreeSet<String> = {
        let registry = cx.registry.lock();
        let of_network =
            |n: &Network| n.host_access_addresses.iter().map(|a| schema::claim_key(n, *a)).collect::<Vec<_>>();
        let of_endpoint = |e: &Endpoint| -> Vec<String> {
            let Some(network) = registry.networks.get(&e.network) else { return Vec::new() };
            e.ep_iface.addresses().map(|a| schema::claim_key(network, a.addr())).collect()
        };
        let networks =
            registry.networks.values().flat_map(of_network).chain(registry.addresses.reserved().keys().cloned());
        networks.chain(registry.endpoints.values().flat_map(of_endpoint)).collect()
    };
    let (claims, _) = cx.store.list(schema::CLAIMS).map_err(Error::store("list", schema::CLAIMS))?;
    for claim in claims {
        let key = &claim.key;
        if known.contains(key) || is_quarantined(&cx.registry.lock(), &claim) {
            continue;
        }
        tracing::warn!(key, "releasing orphaned IP allocation");
        commit_to(&*cx.store, "release claim", key, Txn::new().delete(key.clone()))?;
    }
    Ok(())
}

fn load_network(registry: &mut Registry, entry: &Entry) -> Result<(), Error> {
    let Network { host_access_addresses: shim, .. } = schema::read(&entry.key, &entry.value)?;
    let network = Network { host_access_addresses: shim, ..network_record::load(&entry.key, &entry.value)? };
    registry.add_network(&network, Phase::Ready)?;
    let claimed = network
        .host_access_addresses
        .iter()
        .try_for_each(|a| registry.addresses.plan_mut().replay(&network.name, *a).map(drop));
    claimed.map_err(Error::ipam(&network.name)).inspect_err(|_| registry.forget_network(&network))
}

fn load_endpoint(registry: &mut Registry, entry: &Entry) -> Result<(), Error> {
    let invalid = |reason| Error::record(&entry.key, reason);
    let endpoint: Endpoint = schema::read(&entry.key, &entry.value)?;
    if registry.quarantine.contains(&entry.key) || registry.quarantine.has_handoff(&endpoint.id) {
        return Err(invalid("the endpoint or its handoff record is invalid"));
    }
    let network =
        registry.networks.get(&endpoint.network).ok_or_else(|| invalid("its network is missing or invalid"))?;
    for address in endpoint.ep_iface.addresses() {
        registry.addresses.plan_mut().replay(&network.name, address.addr()).map_err(Error::ipam(&network.name))?;
    }

    registry.add_endpoint(&endpoint, Phase::Ready);
    registry.endpoints.set_written(&endpoint.id, 0);
    Ok(())
}

/// Returns whether a claim belongs to a network or endpoint that was skipped.
fn is_quarantined(registry: &Registry, claim: &Entry) -> bool {
    match String::from_utf8_lossy(&claim.value).split_once(' ') {
        Some(("endpoint", id)) => {
            registry.quarantine.mentions(id) && id.parse().is_ok_and(|id| !registry.endpoints.contains_key(&id))
        }
        Some(("host", id)) => {
            registry.quarantine.mentions(id) && id.parse().is_ok_and(|id| !registry.networks.contains_key(&id))
        }
        _ => false,
    }
}

/// Whether the links below a provisioned one, followed down, never end: only in an edited store.
fn lies_on_itself(link: &ProvisionedLink, all: &[ProvisionedLink]) -> bool {
    let mut below = link.lower();
    for _ in all {
        let Some(record) = below.and_then(|lower| all.iter().find(|r| r.name == *lower)) else { return false };
        below = record.lower();
    }
    below.is_some_and(|lower| all.iter().any(|r| r.name == *lower))
}

/// Loads the records of a host that is the only writer of its store, and releases the claims that have no owner.
pub(crate) fn load_standalone(cx: &Context, managers: &Managers) -> Result<(), Error> {
    load_own(cx)?;
    if let Err(error) = take_shims_home(&managers.host_access, cx) {
        tracing::error!(%error, "failed to restore the host's IP addresses on networks with host access");
    }
    release_strays(cx)
}

//! Loads the registry from the embedded store at startup.

use ledger::Input;
use model::{Endpoint, ProvisionedLink, Sandbox};
use store::{Entry, Txn};

use crate::addresses::{hints, slots};
use crate::cluster::migration;
use crate::cluster::outage::local_copies::COMPLETE;
use crate::context::Context;
use crate::docker::binding;
use crate::managers::set::Managers;
use crate::networks::local_parent;
use crate::networks::update::rollout;
use crate::registry::phase::Phase;
use crate::registry::{Registry, networks};
use crate::schema::claim_record;
use crate::schema::claim_record::Claim;
use crate::schema::hint_record::PREVIOUS_ASSIGNMENTS;
use crate::{Error, addresses, persist, schema};

/// Loads the records that are never shared: parents, sandboxes, kept addresses, handoffs and runtime network bindings.
pub(crate) fn load_host_records(cx: &Context) -> Result<(), Error> {
    let parents: Vec<ProvisionedLink> = schema::list(cx.local.as_ref(), schema::PARENTS)?;
    let sandboxes: Vec<Sandbox> = schema::list(cx.local.as_ref(), schema::SANDBOXES)?;
    let (cyclic, parents): (Vec<_>, Vec<_>) = parents.iter().cloned().partition(|link| has_lower_cycle(link, &parents));
    for link in cyclic {
        let reason = "its lower interfaces form a cycle".to_owned();
        let key = format!("{}{}/", schema::PARENTS, link.name);
        cx.registry.lock().quarantine.reject(&key, &Error::record(&key, &reason));
    }

    local_parent::load(cx)?;
    for record in schema::list(cx.local.as_ref(), claim_record::RECORDS)? {
        cx.registry.lock().update_ledger(Input::LoadRecord(record));
    }
    persist::load_handoff(cx)?;
    binding::load_bindings(cx)?;
    rollout::load_pending_updates(cx)?;

    let mut registry = cx.registry.lock();
    registry.add_parents(&parents);
    for sandbox in sandboxes {
        registry.sandboxes.insert(sandbox, Phase::Ready);
    }
    Ok(())
}

/// Loads the networks, endpoints and previous addresses of a standalone host.
fn load_networks_and_endpoints(cx: &Context) -> Result<(), Error> {
    migration::migrate_to_standalone(cx)?;
    migration::delete_snapshot(cx)?;

    let list = |prefix: &'static str| cx.store.list(prefix).map_err(Error::store("list", prefix));
    let mut networks = list(schema::NETWORKS)?.0;
    let endpoints = list(schema::ENDPOINTS)?.0;
    // If two networks conflict, the record that was written first wins.
    networks.sort_by_key(|entry| entry.revision);

    let mut registry = cx.registry.lock();
    for entry in &networks {
        if let Err(error) = load_network(&mut registry, entry) {
            registry.quarantine.reject(&entry.key, &error);
        }
    }
    for entry in &endpoints {
        if let Err(error) = load_endpoint(&mut registry, entry) {
            registry.quarantine.reject(&entry.key, &error);
        }
    }

    let (previous, _) = cx.store.list(PREVIOUS_ASSIGNMENTS).map_err(Error::store("list", PREVIOUS_ASSIGNMENTS))?;
    hints::load(&mut registry, previous.iter().map(|entry| (entry.key.as_str(), entry.value.as_slice())));
    Ok(())
}

/// Tells the ledger about the claims. Those of other owners, which an import can bring, become this host's, so that
/// the ledger releases them unless they are in use.
fn load_claims(cx: &Context) -> Result<(), Error> {
    let host = &cx.this_host.id;
    let (mut claims, revision) = cx.store.list(schema::CLAIMS).map_err(Error::store("list", schema::CLAIMS))?;
    for entry in &mut claims {
        let Some(claim) = Claim::read(&entry.value) else { continue };
        let registry = cx.registry.lock();
        let is_host_access = registry.ledger().get(&entry.key).is_some_and(addresses::host_claims::is_user_of)
            || claim.host_access.as_ref().is_some_and(|id| registry.quarantine.mentions(id.as_str()));
        drop(registry);

        if !claim.is_in_ledger_of(host) && !is_host_access {
            entry.value = Claim::new(host).value();
            let commit = cx.store.commit(Txn::new().put(&entry.key, entry.value.clone()));
            entry.revision = commit.map_err(Error::store("write", &entry.key))?.revision;
        }
    }

    slots::observe_all(&mut cx.registry.lock(), host, &claims, revision);
    Ok(())
}

fn load_network(registry: &mut Registry, entry: &Entry) -> Result<(), Error> {
    registry.add_network(&networks::load_record(&entry.key, &entry.value)?, Phase::Ready)
}

fn load_endpoint(registry: &mut Registry, entry: &Entry) -> Result<(), Error> {
    let invalid = |reason| Error::record(&entry.key, reason);
    let endpoint: Endpoint = schema::read(&entry.key, &entry.value)?;
    if registry.quarantine.contains(&entry.key) || registry.quarantine.has_handoff(&endpoint.id) {
        return Err(invalid("the container's record or its handoff record is invalid"));
    }

    let network =
        registry.networks.get(&endpoint.network).ok_or_else(|| invalid("its network is missing or invalid"))?.clone();
    slots::load_endpoint(registry, &network, &endpoint)?;
    registry.endpoints.set_written(&endpoint.id, 0);
    Ok(())
}

/// Returns whether the chain of lower interfaces under `link` has a cycle, which occurs only in an edited store.
fn has_lower_cycle(link: &ProvisionedLink, all: &[ProvisionedLink]) -> bool {
    let mut below = link.lower();
    for _ in all {
        let Some(record) = below.and_then(|lower| all.iter().find(|r| r.name == *lower)) else { return false };
        below = record.lower();
    }
    below.is_some_and(|lower| all.iter().any(|r| r.name == *lower))
}

/// Loads the records of a host that is the only writer of its store.
pub(crate) fn load_standalone(cx: &Context, managers: &Managers) -> Result<(), Error> {
    let was_in_cluster = cx.local.get(COMPLETE).map_err(Error::store("read", COMPLETE))?.is_some();
    load_networks_and_endpoints(cx)?;
    managers.host_access.load_records(cx)?;
    // In a cluster, a host also lacks addresses on the networks that it does not use.
    if !was_in_cluster {
        managers.host_access.expect_usual_addresses(cx);
    }
    load_claims(cx)
}

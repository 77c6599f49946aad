//! Keeps the previous addresses of this host's Docker containers while their network does not exist.
//!
//! `docker compose down` removes a project's networks, and `up` creates new ones with the same names. In between, the
//! assignments are in the local store, in `former-network/<Docker's name>/`. They are only hints, so failures are
//! logged.

use std::cmp::Reverse;

use ledger::PreviousAssignment;
use model::{Name, Network};
use store::Txn;

use crate::addresses::{docker_assignments, previous};
use crate::context::Context;
use crate::registry::runtime_networks;
use crate::schema;
use crate::schema::epoch::MAX_SHARED_OPERATIONS;
use crate::schema::sticky;

const PREFIX: &str = "former-network/";
/// The number of networks that a host remembers.
const CAPACITY: usize = 64;

/// Assignments with the last segments of their keys.
type Assignments = Vec<(String, PreviousAssignment)>;

/// Returns the key for Docker's network `name`. Leases and allocated addresses cannot replace each other.
fn key(network: &Network, name: &Name) -> String {
    format!("{PREFIX}{name}/{}", if network.settings.dhcp { "dhcp/" } else { "" })
}

/// Saves the assignments on `network` before Docker's network `id` is removed.
pub(super) fn save_assignments(cx: &Context, id: &str, network: &Network) {
    let registry = cx.registry.lock();
    let own = registry
        .previous_assignments
        .on(&network.id)
        .filter(|(_, old)| docker_assignments::is_local_docker(&registry, old));
    let assignments: Assignments = own.map(|(key, old)| (key.to_owned(), old.clone())).collect();
    let name = runtime_networks::name_in_docker(&registry, id, network);
    drop(registry);

    let Some(name) = name else { return };
    if assignments.is_empty() {
        return;
    }
    if let Err(error) = write_former(cx, key(network, &name), &assignments) {
        tracing::warn!(network = %name, %error, "failed to save the containers' addresses");
    }
}

/// Writes `assignments` to the local store, and evicts the oldest networks beyond [`CAPACITY`].
fn write_former(cx: &Context, key: String, assignments: &Assignments) -> Result<(), store::Error> {
    let (mut others, _) = cx.local.list(PREFIX)?;
    others.retain(|entry| entry.key != key);
    others.sort_by_key(|entry| Reverse(entry.revision));

    let txn = others.iter().skip(CAPACITY - 1).fold(Txn::new(), |txn, oldest| txn.delete(oldest.key.as_str()));
    cx.local.commit(txn.put(key, schema::json(assignments)))?;
    Ok(())
}

/// Copies the assignments of Docker's former network `name` to `network`, unless this host has used that already.
pub(super) fn restore_assignments(cx: &Context, network: &Network, name: &Name) {
    let Ok(Some(entry)) = cx.local.get(&key(network, name)) else { return };
    let Ok(former) = schema::read::<Assignments>(&entry.key, &entry.value) else { return };

    let mut registry = cx.registry.lock();
    let present = || registry.previous_assignments.on(&network.id);
    if present().any(|(_, old)| docker_assignments::is_local_docker(&registry, old)) {
        return;
    }

    let prefix = sticky::prefix(&network.id);
    let mut records = Vec::new();
    for (key, old) in &former {
        let fits = network.settings.dhcp || old.addresses.iter().any(|address| network.subnet_of(*address).is_some());
        if fits && present().all(|(other, _)| other != key) {
            records.push((format!("{prefix}{key}/"), schema::json(old)));
        }
    }
    previous::load_previous_assignments(
        &mut registry,
        records.iter().map(|(key, value)| (key.as_str(), value.as_slice())),
    );
    drop(registry);

    for batch in records.chunks(MAX_SHARED_OPERATIONS) {
        let txn = batch.iter().fold(Txn::new(), |txn, (key, value)| txn.put(key, value.clone()));
        if let Err(error) = cx.store.commit(txn) {
            tracing::warn!(network = %name, %error, "failed to record the containers' previous addresses");
            return;
        }
    }
}

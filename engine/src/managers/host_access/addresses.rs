//! Allocates and stores the addresses of host-access interfaces.
//!
//! Each host writes a record (`host-access/<nid>/<hid>/`) and claims, which are deleted with the network or by
//! `cluster remove`. The addresses are in the host's ledger ([`crate::addresses::host_claims`]).

use std::net::IpAddr;

use ipam::Family;
use ledger::{Input, Keep, Reach};
use model::{ErrorCode, HostId, Network, NetworkId};
use store::{Entry, Txn};

use crate::addresses::{choice, claims, host_claims, slots};
use crate::context::Context;
use crate::context::locks::{Lock, LockGuard};
use crate::managers::host_access;
use crate::managers::host_access::{HostAccessManager, consent, link, uses_macvlan};
use crate::registry::Registry;
use crate::schema::{SNAPSHOT, access, host_addresses};
use crate::{Error, schema};

/// Maximum allocation attempts when other hosts claim the same addresses concurrently.
const MAX_ATTEMPTS: u32 = 64;

/// Caches the host-access addresses for `network` in the local store, or deletes them if `addresses` is `None`.
pub(crate) fn cache_host_addresses(
    cx: &Context,
    network: &NetworkId,
    addresses: Option<&[IpAddr]>,
) -> Result<(), Error> {
    if cx.records.is_standalone() {
        return Ok(());
    }

    let key = format!("{SNAPSHOT}{}", host_addresses::key(network, &cx.this_host.id));
    let txn = match addresses {
        Some(addresses) => Txn::new().put(key, host_addresses::record(addresses)),
        None => Txn::new().delete(key),
    };
    access::commit_to(&*cx.local, "save the host-access address of network", network.short(), txn)
}

/// Extends `txn` to write a host-access record and its address claims.
fn put(txn: Txn, network: &Network, host: &HostId, addresses: &[IpAddr]) -> Txn {
    let mut txn = put_record(txn, network, host, addresses);
    for address in addresses {
        let key = schema::claim_key(network, *address);
        txn = txn.absent(key.clone()).put(key, host_addresses::owner(&network.id, host));
    }
    txn
}

/// Extends `txn` to write a host-access record without claims.
fn put_record(txn: Txn, network: &Network, host: &HostId, addresses: &[IpAddr]) -> Txn {
    let key = host_addresses::key(&network.id, host);
    txn.absent(key.clone()).put(key, host_addresses::record(addresses))
}

/// Starts a transaction that fails if `network` is being removed. Returns `None` if this host needs no record on it, or
/// while the store is not synchronized.
fn unless_removed(cx: &Context, network: &Network) -> Result<Option<Txn>, store::Error> {
    if cx.registry.lock().sync.first_pending() || cx.records.outage().is_some() {
        return Ok(None);
    }

    if network.settings.driver.is_overlay() || host_access::joins_at_creation(cx, network) {
        let key = schema::network_key(&network.id);
        let entry = cx.store.get(&key).inspect_err(|error| cx.records.report_failure(error))?;
        let Some(entry) = entry else { return Ok(None) };
        let is_live = schema::read::<Network>(&entry.key, &entry.value).is_ok_and(|stored| !stored.in_delete);
        return Ok(is_live.then(|| Txn::new().unchanged(entry.key, entry.revision)));
    }

    // A network that has an endpoint cannot be removed.
    let registry = cx.registry.lock();
    let endpoints = registry.endpoints.on(&network.id);
    let recorded = endpoints.into_iter().find(|endpoint| registry.endpoints.written(&endpoint.id).is_some());
    Ok(recorded.map(|endpoint| Txn::new().exists(schema::endpoint_key(endpoint))))
}

/// Chooses one address in each of `families`, without taking it. Uses the first of the `preferred` addresses that is
/// free, and never one that is `forbidden`.
pub(crate) fn choose(
    registry: &mut Registry,
    network: &Network,
    families: &[Family],
    preferred: &[IpAddr],
    forbidden: &[IpAddr],
) -> Result<Vec<IpAddr>, Error> {
    families.iter().map(|family| next_free_address(registry, network, *family, preferred, forbidden)).collect()
}

/// Returns a `preferred` address or the ledger's choice. A finished job's claim must be flushed before it is used.
fn next_free_address(
    registry: &mut Registry,
    network: &Network,
    family: Family,
    preferred: &[IpAddr],
    forbidden: &[IpAddr],
) -> Result<IpAddr, Error> {
    for &address in preferred.iter().filter(|address| address.is_ipv4() == (family == Family::Ipv4)) {
        let is_reserved = network.subnets.iter().any(|subnet| subnet.aux.values().any(|aux| *aux == address));
        if (is_reserved || registry.addresses.allocator.is_allocatable(&network.name, address))
            && !forbidden.contains(&address)
            && !registry.addresses.is_remote_claim(&schema::claim_key(network, address))
            && slots::find(registry, network, address).is_none()
        {
            return Ok(address);
        }
    }

    // A DHCP server's subnet has no addresses to give.
    let is_pooled = family == Family::Ipv6 || !network.settings.dhcp;
    let ranges = if is_pooled { choice::family_ranges(registry, network, family) } else { Vec::new() };
    let address = choice::choose_except(registry, network, &ranges, forbidden, None, Reach::default())?;
    registry.update_ledger(Input::Demote(schema::claim_key(network, address), Keep::No));
    Ok(address)
}

impl HostAccessManager {
    /// Loads the records of a standalone host, and deletes those that it cannot use, such as a former cluster's.
    pub(crate) fn load_records(&self, cx: &Context) -> Result<(), Error> {
        let (records, _) = cx.store.list(schema::HOST_ACCESS).map_err(Error::store("list", schema::HOST_ACCESS))?;
        for entry in records {
            let Some((id, host)) = host_addresses::parse_key(&entry.key) else { continue };
            let Ok(addresses) = host_addresses::addresses(&entry.key, &entry.value) else { continue };

            let network = cx.registry.lock().networks.get(&id).cloned();
            match network {
                Some(network) if host == cx.this_host.id => self.load_record(cx, &network, addresses)?,
                None if cx.registry.lock().quarantine.mentions(id.as_str()) => {}
                _ => access::commit_to(&*cx.store, "delete", &entry.key, Txn::new().delete(&entry.key))?,
            }
        }
        Ok(())
    }

    fn load_record(&self, cx: &Context, network: &Network, addresses: Vec<IpAddr>) -> Result<(), Error> {
        for address in &addresses {
            let key = schema::claim_key(network, *address);
            host_claims::load(&mut cx.registry.lock(), network, *address);

            // A host that leaves a cluster brings only the record.
            if cx.store.get(&key).map_err(Error::store("read", &key))?.is_none() {
                let txn = Txn::new().put(&key, host_addresses::owner(&network.id, &cx.this_host.id));
                access::commit_to(&*cx.store, "write", &key, txn)?;
            }
        }

        self.set_addresses(cx, &network.id, Some(addresses));
        Ok(())
    }

    /// Releases the host's addresses on a network that it no longer has access to.
    pub(crate) fn release_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        delete_stale_record(cx, network, &host_addresses::key(&network.id, &cx.this_host.id))?;
        self.clear_addresses(cx, network)
    }

    /// Allocates an address for this host in each of `families`, unless it has a record on `network`. Prefers the
    /// addresses that the user has named, and then the `previous` ones.
    pub(crate) fn claim_addresses(
        &self,
        cx: &Context,
        network: &Network,
        families: &[Family],
        previous: &[IpAddr],
    ) -> Result<(), Error> {
        if families.is_empty() {
            return Ok(());
        }

        for _ in 0..MAX_ATTEMPTS {
            if self.has_record(&network.id) {
                return Ok(());
            }

            let failed = Error::store("allocate the host-access address of network", &network.name);
            let Some(txn) = unless_removed(cx, network).map_err(&failed)? else { return Ok(()) };
            self.vet_next_addresses(cx, network)?;
            let Some(addresses) = self.acquire(cx, network, families, previous)? else {
                claims::flush(cx)?;
                continue;
            };

            // An interface that was created without an address lacks the settings for one.
            if uses_macvlan(network)
                && let Err(error) = link::remove_own_link(cx, network)
            {
                host_claims::release(&mut cx.registry.lock(), network);
                return Err(error);
            }

            let txn = put(txn, network, &cx.this_host.id, &addresses);
            let tickets = slots::tickets(&cx.registry.lock(), &txn);
            let error = match cx.store.commit(txn) {
                Ok(commit) => {
                    slots::grant(&mut cx.registry.lock(), tickets, commit.revision);
                    return self.adopt_addresses(cx, network, addresses);
                }
                Err(error) => error,
            };

            cx.records.report_failure(&error);
            host_claims::release(&mut cx.registry.lock(), network);
            let error = failed(error);
            match error.conflicting_key().map(str::to_owned) {
                None => return Err(error),
                // The address was claimed or the network was changed concurrently, so try again.
                Some(key) if key.starts_with(schema::CLAIMS) => drop(claims::refresh(cx, &key)?),
                Some(key) if key.starts_with(schema::NETWORKS) => {}
                // A stale record exists, left by a crash or written by another host.
                Some(key) if key.starts_with(schema::HOST_ACCESS) => delete_stale_record(cx, network, &key)?,
                // The endpoint was removed, so host access is no longer needed.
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

    /// Chooses addresses and enters them in the ledger. Returns `None` if one has a claim that must be flushed first.
    fn acquire(
        &self,
        cx: &Context,
        network: &Network,
        families: &[Family],
        previous: &[IpAddr],
    ) -> Result<Option<Vec<IpAddr>>, Error> {
        let preferred = self.preferred_addresses(cx, network, families, previous)?;
        let yielded = self.yielded_addresses(network);

        let mut registry = cx.registry.lock();
        let addresses = choose(&mut registry, network, families, &preferred, &yielded)?;
        if addresses.iter().any(|address| slots::find(&registry, network, *address).is_some()) {
            return Ok(None);
        }
        for &address in &addresses {
            host_claims::acquire(&mut registry, network, address);
        }
        Ok(Some(addresses))
    }

    /// Saves newly claimed addresses before the interface is created, so that it can be found after a restart.
    fn adopt_addresses(&self, cx: &Context, network: &Network, addresses: Vec<IpAddr>) -> Result<(), Error> {
        if let Err(error) = cache_host_addresses(cx, &network.id, Some(&addresses)) {
            host_claims::release(&mut cx.registry.lock(), network);
            return Err(error);
        }
        self.set_addresses(cx, &network.id, Some(addresses));
        Ok(())
    }

    /// Enters the addresses of a cluster member in its ledger, once their networks are loaded.
    pub(crate) fn load_cached_addresses(&self, cx: &Context) {
        for (id, addresses) in self.records() {
            let mut registry = cx.registry.lock();
            let Some(network) = registry.networks.get(&id).cloned() else { continue };
            for address in addresses {
                host_claims::load(&mut registry, &network, address);
            }
        }
    }

    /// Probes the addresses that will be allocated next, and checks the subnets if another host may have chosen them.
    fn vet_next_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if consent::is_enabled_elsewhere(cx, network)? {
            consent::authorize_host_access(&self.probe, cx, network)
        } else {
            self.probe.reprobe_next(cx, network)
        }
    }

    /// Removes the host-access addresses for `network` from memory and from the local store.
    ///
    /// The caller must have deleted the interface, because only these addresses show that this host created one.
    pub(super) fn clear_addresses(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if self.has_record(&network.id) {
            cache_host_addresses(cx, &network.id, None)?;
            host_claims::release(&mut cx.registry.lock(), network);
            self.set_addresses(cx, &network.id, None);
        }
        Ok(())
    }

    /// Rewrites this host's host-access record and any missing claims. The caller holds the host-access lock.
    ///
    /// Returns `false` if the record is no longer needed or conflicts with the store's contents.
    pub(super) fn restore_record(&self, cx: &Context, network: &Network) -> Result<bool, store::Error> {
        let addresses = self.addresses(network);
        if addresses.is_empty() {
            return Ok(false);
        }

        // A listing that began before the record was written reports it as missing.
        let stored = cx
            .store
            .get(&host_addresses::key(&network.id, &cx.this_host.id))
            .inspect_err(|error| cx.records.report_failure(error))?;
        if stored.is_some_and(|entry| entry.value == host_addresses::record(&addresses)) {
            return Ok(true);
        }

        // The resync after an outage detects the missing record again.
        let Some(txn) = unless_removed(cx, network)? else { return Ok(cx.records.outage().is_some()) };
        let owner = host_addresses::owner(&network.id, &cx.this_host.id);
        let mut txn = put_record(txn, network, &cx.this_host.id, &addresses);
        for address in &addresses {
            let key = schema::claim_key(network, *address);
            txn = match cx.store.get(&key)? {
                Some(claim) if claim.value == owner => txn.unchanged(key, claim.revision),
                _ => txn.absent(key.clone()).put(key, owner.clone()),
            };
        }

        let committed =
            access::unless_conflict(cx.store.commit(txn)).inspect_err(|error| cx.records.report_failure(error))?;
        Ok(committed.is_some())
    }

    /// Releases the host-access addresses of all hosts on a network that is being removed.
    pub(crate) fn release_all_hosts(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        // A host that was down when host access was disabled still has a record.
        if !network.settings.host_access && network.history.generation == 0 {
            return Ok(());
        }

        let prefix = host_addresses::prefix(&network.id);
        let (entries, _) = cx.store.list(&prefix).map_err(Error::store("list", &prefix))?;
        delete_records(cx, &entries, std::slice::from_ref(network), None)
    }

    /// Returns the transactions that restore this host's host-access records whose keys are not in `present`.
    pub(crate) fn missing_records(&self, cx: &Context, present: &std::collections::BTreeSet<&str>) -> Vec<Txn> {
        let registry = cx.registry.lock();
        let mut txns = Vec::new();
        for (id, addresses) in &self.records() {
            if present.contains(host_addresses::key(id, &cx.this_host.id).as_str()) {
                continue;
            }

            let Some(network) = registry.networks.get(id) else { continue };
            let required = if network.settings.driver.is_overlay() {
                schema::network_key(id)
            } else if let Some(endpoint) = registry.endpoints.on(id).first() {
                schema::endpoint_key(endpoint)
            } else {
                continue;
            };
            txns.push(put(Txn::new().exists(required), network, &cx.this_host.id, addresses));
        }
        txns
    }
}

/// Takes the lock required to create, change or remove a network's host-access interface.
///
/// Check whether the interface is needed only after locking.
pub(crate) fn lock_host_access<'a>(cx: &'a Context, network: &NetworkId) -> LockGuard<'a> {
    cx.locks.take([Lock::HostAccessLink(network.clone())])
}

/// Deletes a host-access record that this host does not use, along with its claims.
fn delete_stale_record(cx: &Context, network: &Network, key: &str) -> Result<(), Error> {
    let Some(entry) = cx.store.get(key).map_err(Error::store("read", key))? else { return Ok(()) };
    delete_records(cx, &[entry], std::slice::from_ref(network), None)
}

/// Releases all host-access addresses of a host that was removed from the cluster.
pub(crate) fn release_host_access_for_host(cx: &Context, host: &HostId, networks: &[Network]) -> Result<(), Error> {
    let (mut entries, _) = cx.store.list(schema::HOST_ACCESS).map_err(Error::store("list", schema::HOST_ACCESS))?;
    entries.retain(|entry| host_addresses::parse_key(&entry.key).is_some_and(|(_, owner)| owner == *host));
    delete_records(cx, &entries, networks, Some(&schema::host_key(host)))
}

/// Deletes host-access records and their claims, but only while the key `unless` is absent.
///
/// Passing a host's key protects the addresses of a host that has rejoined.
fn delete_records(cx: &Context, entries: &[Entry], networks: &[Network], unless: Option<&str>) -> Result<(), Error> {
    for entry in entries {
        let Some((id, _)) = host_addresses::parse_key(&entry.key) else { continue };
        let Some(network) = networks.iter().find(|network| network.id == id) else { continue };

        let mut txn = host_addresses::delete(network, entry)?;
        if let Some(key) = unless {
            txn = txn.absent(key);
        }
        let failed = cx.records.failed("release the host-access address of network", &network.name);
        access::unless_conflict(cx.store.commit(txn)).map_err(failed)?;
    }
    Ok(())
}

//! Removes the subnets that a network learned after its creation, once no endpoint on any host uses them.
//!
//! Otherwise, a rogue server that wins one exchange would occupy part of the cluster's address space permanently.

use model::view::Finding;
use model::{FindingCode, Network, Subject, Subnet};
use store::{Entry, Txn};

use crate::context::Context;
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::lease::LeaseRecord;
use crate::managers::dhcp::lease_keys::LEASES;
use crate::registry::addresses::learned_subnets;
use crate::schema::{access, rewrite, validate};
use crate::{Error, schema};

impl DhcpManager {
    /// Reports unused learned subnets, and removes them unless `dry_run` is set.
    pub(super) fn collect_subnets(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let mut networks: Vec<Network> =
            cx.registry.lock().ready_networks().filter(|network| !added_later(network).is_empty()).cloned().collect();
        // Only the host that learned a subnet and the cleanup leader read the claims.
        networks.retain(|network| {
            let is_local = added_later(network).iter().any(|subnet| subnet.space.host.as_ref() == cx.records.origin());
            is_local || cx.records.is_cleanup_leader()
        });
        self.subnet_claims.lock().retain(|(id, _), _| networks.iter().any(|network| network.id == *id));

        let mut findings = Vec::new();
        for network in &networks {
            if cx.records.outage().is_some() {
                continue;
            }

            let Some((entry, stored)) = read_network(cx, network)? else { continue };
            let mut unused = Vec::new();
            for subnet in added_later(&stored) {
                if !self.is_used(cx, &stored, &subnet)? {
                    unused.push(subnet);
                }
            }
            if unused.is_empty() {
                continue;
            }

            if !dry_run {
                let is_removed = self.remove_subnets(cx, &entry, &stored, &unused)?;
                if !is_removed {
                    continue;
                }
            }
            for subnet in &unused {
                let problem = format!("subnet {} was learned from a DHCP server and is no longer used", subnet.prefix);
                findings.push(Finding::new(FindingCode::UnusedResource, Subject::Network, &network.name, problem));
            }
        }
        Ok(findings)
    }

    /// Returns whether `subnet` contains an address that this host has leased or that any host has claimed.
    fn is_used(&self, cx: &Context, network: &Network, subnet: &Subnet) -> Result<bool, Error> {
        let leases: Vec<LeaseRecord> = schema::list(&*cx.local, &format!("{LEASES}{}/", network.id))?;
        if leases.iter().any(|record| subnet.prefix.contains(&std::net::IpAddr::V4(record.lease.address.addr()))) {
            return Ok(true);
        }

        let id = (network.id.clone(), subnet.prefix);
        let known = self.subnet_claims.lock().get(&id).cloned();
        if let Some(key) = known
            && cx.store.get(&key).map_err(Error::store("read", &key))?.is_some()
        {
            return Ok(true);
        }

        for prefix in schema::claim_prefixes(&Network { subnets: vec![subnet.clone()], ..network.clone() }) {
            let (claims, _) = cx.store.list(&prefix).map_err(Error::store("list", &prefix))?;
            for claim in claims {
                if schema::parse_claim(&claim.key).is_some_and(|address| subnet.prefix.contains(&address)) {
                    self.subnet_claims.lock().insert(id, claim.key);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Removes `unused` from the network's record. Returns `false` if a concurrent change prevented that.
    fn remove_subnets(&self, cx: &Context, entry: &Entry, stored: &Network, unused: &[Subnet]) -> Result<bool, Error> {
        let replace =
            |revision, value: Vec<u8>| Txn::new().unchanged(&entry.key, revision).put(entry.key.clone(), value);
        let failed = Error::store("remove unused subnets from network", &stored.name);
        let mut changed = stored.clone();
        changed.subnets.retain(|subnet| !unused.contains(subnet));
        let txn = replace(entry.revision, rewrite::rewritten(&entry.value, &changed));
        let Some(revision) = access::unless_conflict(cx.store.commit(txn)).map_err(&failed)? else { return Ok(false) };

        // An attach may have claimed an address between the caller's check and this write, so check again, and restore
        // the record if so. Later attaches are safe, because they commit only if the network's record is unchanged.
        for subnet in unused {
            if self.is_used(cx, stored, subnet).unwrap_or(true) {
                cx.store.commit(replace(revision, entry.value.clone())).map_err(&failed)?;
                return Ok(false);
            }
        }

        learned_subnets::sync(&mut cx.registry.lock(), &changed);
        Ok(true)
    }
}

/// Returns the learned subnets except the last, which is the one that the network was created with.
fn added_later(network: &Network) -> Vec<Subnet> {
    if !network.settings.dhcp {
        return Vec::new();
    }
    network.subnets.iter().filter(|subnet| subnet.learned).rev().skip(1).cloned().collect()
}

fn read_network(cx: &Context, network: &Network) -> Result<Option<(Entry, Network)>, Error> {
    let entry = cx.store.get(&schema::network_key(&network.id)).map_err(Error::store("read network", &network.name))?;
    let Some(entry) = entry else { return Ok(None) };
    let stored = validate::network(&entry.key, &entry.value)?;
    Ok(Some((entry, stored)))
}

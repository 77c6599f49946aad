//! What hosts share, to be carried to another store.

use crate::schema::rewrite::rewritten;
use crate::schema::{host_addresses, sticky};
use crate::{Error, schema};
use model::{HostId, Network};
use std::collections::BTreeMap;
use store::{Entry, Store};

/// Whether a key holds what the hosts of a store share, and no lease holds it. A host's own records (sandboxes,
/// provisioned parents, its identifier, the last view of a shared store) stay where they are.
pub fn is_shared_record(key: &str) -> bool {
    const SHARED: [&str; 12] = [
        schema::NETWORKS,
        "network-name/",
        schema::ENDPOINTS,
        "endpoint-name/",
        schema::CLAIMS,
        schema::VNIS,
        schema::SHIMS,
        sticky::FORMER,
        schema::NETWORK_HOLDS,
        schema::ADDRESS_SPACE,
        schema::KNOWN_HOSTS,
        schema::REMOVED_HOSTS,
    ];
    SHARED.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether hosts are registered there, which have their daemons running or lost them a moment ago.
///
/// # Errors
/// The store cannot be read.
pub fn is_in_use(store: &dyn Store) -> Result<bool, Error> {
    let (hosts, _) = store.list(schema::HOSTS).map_err(Error::store("list", schema::HOSTS))?;
    Ok(!hosts.is_empty())
}

/// The object that a key makes unique, in words, such as `network lan`; none for keys that make nothing unique.
pub fn sole_owner(key: &str) -> Option<String> {
    let last = || key.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let kinds = [
        ("network-name/", "network"),
        ("endpoint-name/", "endpoint"),
        (schema::CLAIMS, "address"),
        (schema::VNIS, "an overlay with VNI"),
    ];
    let (_, kind) = kinds.into_iter().find(|(prefix, _)| key.starts_with(prefix))?;
    Some(format!("{kind} {}", last()))
}

/// Gives the records of a host with a store of its own the form that they have where hosts share one: networks tell who
/// made them, and the host's own addresses on them are in records apart, where it has endpoints.
pub(crate) fn share(entries: &mut Vec<Entry>, me: &HostId) {
    let mut changed: BTreeMap<String, Option<Vec<u8>>> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.key.starts_with(schema::NETWORKS)) {
        // An invalid record is exported unchanged, so that the operator can repair it.
        let Ok(mut network) = schema::read::<Network>(&entry.key, &entry.value) else { continue };
        network.subnets.iter_mut().for_each(|subnet| subnet.plan.host = Some(me.clone()));
        let own = std::mem::take(&mut network.host_access_addresses);
        let below = format!("{}{}/", schema::ENDPOINTS, network.id);
        let is_used = entries.iter().any(|entry| entry.key.starts_with(&below));
        for address in &own {
            let owner = is_used.then(|| host_addresses::owner(&network.id, me).into_bytes());
            changed.insert(schema::claim_key(&network, *address), owner);
        }
        if is_used && !own.is_empty() {
            changed.insert(host_addresses::key(&network.id, me), Some(host_addresses::record(&own)));
        }
        changed.insert(entry.key.clone(), Some(rewritten(&entry.value, &network)));
    }
    entries.retain(|entry| !changed.contains_key(&entry.key));
    let changed = changed.into_iter().filter_map(|(key, value)| Some(Entry { key, value: value?, revision: 0 }));
    entries.extend(changed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_hosts_share() {
        for key in [
            "network/1/",
            "endpoint/1/2/",
            "claim/10.0.0.0_24/10.0.0.1/",
            "vni/256/",
            "shim/1/2/",
            "former/1/web/",
            "address-space/",
        ] {
            assert!(is_shared_record(key), "{key}");
        }
        for key in ["host/1/", "host-id/", "sandbox/1/", "parent/eth0.5/", "view/network/1/", "outbox/1/"] {
            assert!(!is_shared_record(key), "{key}");
        }
    }
}

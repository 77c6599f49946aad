//! Detects a state directory that was copied from another host, for example by cloning a VM.
//!
//! Both hosts would have the same ID and treat each other's endpoints as local. If the shared store shows that a host
//! with this ID is running elsewhere, the clone clears its state before using it and gets a new ID.

use crate::schema::validate;
use crate::this_host::ID;
use crate::{Error, schema};
use model::{ErrorCode, Host, NamespaceId};
use std::time::{Duration, Instant};
use store::{Store, Txn};

/// Local store key that records the network namespace in which the daemon last ran.
const RUNS_IN: &str = "runs-in/";
/// Extra time allowed for the store to expire a lease.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);
/// Interval between checks for the expiry of the previous daemon's lease.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of records deleted per transaction.
const BATCH_SIZE: usize = 64;

/// Clears the local store if it was copied from a running host. After a reboot, blocks until the old lease expires.
///
/// Fails with `HostConflict` if this host is the original and the clone registered first.
pub(crate) fn reset_if_cloned(
    shared: &dyn Store,
    local: &dyn Store,
    here: &NamespaceId,
    ttl: Duration,
) -> Result<(), Error> {
    let failed = || Error::store("read", "the host ID");
    if let Some(id) = local.get(ID).map_err(failed())? {
        let id = String::from_utf8_lossy(&id.value).parse()?;
        let before = local.get(RUNS_IN).map_err(failed())?;
        let before = before.and_then(|entry| serde_json::from_slice::<NamespaceId>(&entry.value).ok());
        if let Some(other) = running_elsewhere(shared, &schema::host_key(&id), here, ttl) {
            let (name, vtep) = (&other.name, other.vtep);
            if before.as_ref() == Some(here) {
                // This host is the original and may have running containers, so it must keep its state.
                return Err(Error::Conflict(
                    ErrorCode::HostConflict,
                    format!(
                        "host {name} ({vtep}) has the same host ID because it runs with a copy of this host's state; \
                         hint: stop the daemon on that host and delete its state directory, then start this daemon"
                    ),
                ));
            }
            tracing::warn!("state directory was copied from running host {name} ({vtep}); starting with a new host ID");
            clear(local)?;
        }
    }
    let txn = Txn::new().put(RUNS_IN, schema::json(here));
    local.commit(txn).map(drop).map_err(Error::store("record", "the host location"))
}

/// Returns whether the daemon last ran in another namespace than `here`, as it does before a reboot. Call this before
/// [`reset_if_cloned`], which records `here`.
pub(crate) fn has_rebooted(local: &dyn Store, here: &NamespaceId) -> bool {
    local.get(RUNS_IN).ok().flatten().is_some_and(|entry| entry.value != schema::json(here))
}

/// Returns the host registered at `key` if it runs in another namespace and keeps renewing its lease.
fn running_elsewhere(shared: &dyn Store, key: &str, here: &NamespaceId, ttl: Duration) -> Option<Host> {
    // Stores that report every change expire leases on time. Others may take twice the TTL.
    let max_expiry = if shared.capabilities().every_change { ttl } else { ttl * 2 };
    let start = Instant::now();
    loop {
        // Skip the check if the store is unreachable, because its endpoint records cannot be applied either.
        let entry = shared.get(key).ok().flatten()?;
        let host = validate::host(key, &entry.value).ok()?;
        if host.runs_in.as_ref().is_none_or(|there| there == here) {
            return None;
        }
        if start.elapsed() > max_expiry + EXPIRY_GRACE {
            return Some(host);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Deletes every record in the local store.
fn clear(local: &dyn Store) -> Result<(), Error> {
    let failed = || Error::store("clear", "the cloned host state");
    let (entries, _) = local.list("").map_err(failed())?;
    for batch in entries.chunks(BATCH_SIZE) {
        let txn = batch.iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key.clone()));
        local.commit(txn).map_err(failed())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::this_host::load_or_create_host_id;
    use model::{HostId, Timestamp};
    use store::Redb;

    fn namespace(inode: u64) -> NamespaceId {
        NamespaceId { device: 4, inode, boot: "b".into() }
    }

    /// The original host is registered in namespace 1, and the clone starts in namespace 2.
    #[test]
    fn clone_gets_new_id_and_original_keeps_its_state() {
        let (shared, local) = (Redb::in_memory().unwrap(), Redb::in_memory().unwrap());
        let ttl = Duration::from_millis(100);
        let reset_if_cloned = |here| reset_if_cloned(&shared, &local, &namespace(here), ttl);
        reset_if_cloned(1).unwrap();
        let id = load_or_create_host_id(&local).unwrap();
        let host = |id: &HostId, runs_in| Host {
            schema: Host::SCHEMA,
            id: id.clone(),
            name: "original".into(),
            vtep: [192, 0, 2, 1].into(),
            gossip: None,
            underlay_mtu: 1500,
            version: "1".into(),
            registered: Timestamp(1),
            runs_in,
            credential: None,
            features: Vec::new(),
        };
        let register = |host: &Host| {
            shared.commit(Txn::new().put(schema::host_key(&host.id), schema::json(host))).unwrap();
        };
        // Neither a record from an older version (no `runs_in`) nor a restart counts as a clone.
        register(&host(&id, None));
        reset_if_cloned(1).unwrap();
        register(&host(&id, Some(namespace(1))));
        reset_if_cloned(1).unwrap();
        local.commit(Txn::new().put("sandbox/x/", "of the original")).unwrap();
        reset_if_cloned(2).unwrap();
        let own = load_or_create_host_id(&local).unwrap();
        assert!(own != id && local.get("sandbox/x/").unwrap().is_none());
        // If a clone registers first, the original fails to start and keeps its state.
        register(&host(&own, Some(namespace(3))));
        let error = reset_if_cloned(2).unwrap_err();
        assert_eq!(error.code(), ErrorCode::HostConflict, "{error}");
        assert!(error.to_string().contains("original (192.0.2.1)"), "{error}");
        assert_eq!(load_or_create_host_id(&local).unwrap(), own);
    }
}

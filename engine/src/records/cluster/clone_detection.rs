//! A state directory that was copied, as with a cloned machine: two hosts would have one identifier, and take each
//! other's endpoints for their own.
//!
//! It shows in the store: the host of this identifier lives, and runs elsewhere. The copy then begins anew, with an
//! identifier of its own, before anything of what it remembers is acted upon.

use crate::schema::validate;
use crate::this_host::ID;
use crate::{Error, schema};
use model::{ErrorCode, Host, NamespaceId};
use std::time::{Duration, Instant};
use store::{Store, Txn};

/// Where the daemon ran last, in this host's own store.
const RUNS_IN: &str = "runs-in/";
/// How long a lease may live on after its time.
const GRACE: Duration = Duration::from_secs(2);
/// How often the store is asked whether an earlier life's lease is gone.
const LOOK: Duration = Duration::from_millis(200);
/// Records deleted at once.
const AT_ONCE: usize = 64;

/// Looks whether the state is a copy of a host's that lives. Takes a lease's time if this host has just been restarted.
pub(crate) fn look(shared: &dyn Store, local: &dyn Store, here: &NamespaceId, ttl: Duration) -> Result<(), Error> {
    let failed = || Error::store("read", "the host ID");
    if let Some(id) = local.get(ID).map_err(failed())? {
        let id = String::from_utf8_lossy(&id.value).parse()?;
        let before = local.get(RUNS_IN).map_err(failed())?;
        let before = before.and_then(|entry| serde_json::from_slice::<NamespaceId>(&entry.value).ok());
        if let Some(other) = living(shared, &schema::host_key(&id), here, ttl) {
            let (name, vtep) = (&other.name, other.vtep);
            if before.as_ref() == Some(here) {
                // Its containers may run. The other one has the copy.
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

/// The host of this record, if it runs elsewhere, and its lease outlives that of an earlier life of this one.
fn living(shared: &dyn Store, key: &str, here: &NamespaceId, ttl: Duration) -> Option<Host> {
    // Where changes are told one by one a lease ends in its time, elsewhere it may take twice as long.
    let longest = if shared.capabilities().every_change { ttl } else { ttl * 2 };
    let start = Instant::now();
    loop {
        // A store that is away tells nothing; what it has to tell of this host's endpoints is not acted upon either.
        let entry = shared.get(key).ok().flatten()?;
        let host = validate::host(key, &entry.value).ok()?;
        if host.runs_in.as_ref().is_none_or(|there| there == here) {
            return None;
        }
        if start.elapsed() > longest + GRACE {
            return Some(host);
        }
        std::thread::sleep(LOOK);
    }
}

/// Forgets everything: none of it is about this host.
fn clear(local: &dyn Store) -> Result<(), Error> {
    let failed = || Error::store("clear", "the cloned host state");
    let (entries, _) = local.list("").map_err(failed())?;
    for some in entries.chunks(AT_ONCE) {
        let txn = some.iter().fold(Txn::new(), |txn, entry| txn.delete(entry.key.clone()));
        local.commit(txn).map_err(failed())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::this_host::identity;
    use model::{HostId, Timestamp};
    use store::Redb;

    fn namespace(inode: u64) -> NamespaceId {
        NamespaceId { device: 4, inode, boot: "b".into() }
    }

    /// A host that runs in namespace 1 is in the store; another one starts with a copy of its state.
    #[test]
    fn a_copy_begins_anew_and_the_original_does_not() {
        let (shared, local) = (Redb::in_memory().unwrap(), Redb::in_memory().unwrap());
        let ttl = Duration::from_millis(100);
        let look = |here| look(&shared, &local, &namespace(here), ttl);
        look(1).unwrap();
        let id = identity(&local).unwrap();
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
        };
        let register = |host: &Host| {
            shared.commit(Txn::new().put(schema::host_key(&host.id), schema::json(host))).unwrap();
        };
        // An earlier version says nothing of where it runs; a restart finds itself.
        register(&host(&id, None));
        look(1).unwrap();
        register(&host(&id, Some(namespace(1))));
        look(1).unwrap();
        local.commit(Txn::new().put("sandbox/x/", "of the original")).unwrap();
        look(2).unwrap();
        let own = identity(&local).unwrap();
        assert!(own != id && local.get("sandbox/x/").unwrap().is_none());
        // The copy was there first by now: the other one may have containers, and forgets nothing.
        register(&host(&own, Some(namespace(3))));
        let error = look(2).unwrap_err();
        assert_eq!(error.code(), ErrorCode::HostConflict, "{error}");
        assert!(error.to_string().contains("original (192.0.2.1)"), "{error}");
        assert_eq!(identity(&local).unwrap(), own);
    }
}

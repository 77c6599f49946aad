//! Detects a state directory that was copied from another host, for example by cloning a VM.
//!
//! Both hosts would have the same ID and treat each other's endpoints as local. A registration from another namespace
//! does not prove that, because it may be this host's own from before a reboot, and a store that restarts renews every
//! lease. The starting daemon therefore deletes the registration. A running daemon writes it again at once, and only
//! that answer makes this host set its state aside and take a new ID.

use std::time::{Duration, Instant};

use model::{ErrorCode, Host, HostId, NamespaceId};
use store::{Entry, Pending, Store, Txn};

use crate::context::this_host::ID;
use crate::schema::validate;
use crate::{Error, schema};

/// Local store key that records the network namespace in which the daemon last ran.
const MACHINE: &str = "machine/";
/// Prefix under which a clone keeps the records that it copied, followed by the original's ID.
const CLONED: &str = "cloned/";
/// Number of times that another daemon must register again. One answer could be a delayed write from before a reboot.
const CHALLENGES: usize = 2;
/// Time that another daemon has to register again. A boot is delayed by this much if its old lease still exists.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sets the local records aside if they were copied from a running host.
///
/// Fails with `HostConflict` if this host is the original and the clone registered first.
pub(crate) fn reset_if_cloned(shared: &dyn Store, local: &dyn Store, here: &NamespaceId) -> Result<(), Error> {
    let failed = Error::store("read", "the host ID");
    if let Some(id) = local.get(ID).map_err(&failed)? {
        let id = String::from_utf8_lossy(&id.value).parse()?;
        let before = local.get(MACHINE).map_err(&failed)?;
        let before = before.and_then(|entry| serde_json::from_slice::<NamespaceId>(&entry.value).ok());

        if let Some(other) = running_elsewhere(shared, &id, here) {
            let name = &other.name;
            let vtep = other.vtep;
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
            archive(local, &id).map_err(Error::store("set aside", "the cloned host state"))?;
        }
    }

    let txn = Txn::new().put(MACHINE, schema::json(here));
    local.commit(txn).map_err(Error::store("record", "the host location"))?;
    Ok(())
}

/// Returns whether the daemon last ran in another namespace than `here`, as it does before a reboot. Call this before
/// [`reset_if_cloned`], which records `here`.
pub(crate) fn has_rebooted(local: &dyn Store, here: &NamespaceId) -> bool {
    local.get(MACHINE).ok().flatten().is_some_and(|entry| entry.value != schema::json(here))
}

/// Returns the registration of host `id` and its revision, if it was written from another namespace than `here`.
pub(crate) fn registered_elsewhere(shared: &dyn Store, id: &HostId, here: &NamespaceId) -> Option<(Host, u64)> {
    let entry = shared.get(&schema::host_key(id)).ok().flatten()?;
    let host = validate::host(&entry.key, &entry.value).ok()?;
    host.machine.as_ref().is_some_and(|there| there != here).then_some((host, entry.revision))
}

/// Returns the host with the ID `id` if it proves that it is running in another namespace. Silence and errors prove
/// nothing.
fn running_elsewhere(shared: &dyn Store, id: &HostId, here: &NamespaceId) -> Option<Host> {
    let (mut host, mut revision) = registered_elsewhere(shared, id, here)?;
    let key = schema::host_key(id);
    for _ in 0..CHALLENGES {
        // After a conflict, the registration has either expired or been rewritten, and the next read shows which.
        if let Err(error) = shared.commit(Txn::new().unchanged(&key, revision).delete(&key))
            && !error.is_conflict()
        {
            return None;
        }
        (host, revision) = await_registration(shared, id, here, revision)?;
    }
    Some(host)
}

/// Waits for another namespace to register host `id` at a revision later than `after`.
fn await_registration(shared: &dyn Store, id: &HostId, here: &NamespaceId, after: u64) -> Option<(Host, u64)> {
    let started = Instant::now();
    loop {
        if let Some((host, revision)) = registered_elsewhere(shared, id, here)
            && revision > after
        {
            return Some((host, revision));
        }
        if started.elapsed() > ANSWER_TIMEOUT {
            return None;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Moves every record in the local store below [`CLONED`], where nothing reads it.
fn archive(local: &dyn Store, id: &HostId) -> Result<(), store::Error> {
    let (mut entries, _) = local.list("")?;
    entries.retain(|entry| !entry.key.starts_with(CLONED));

    // The identity goes last, so that the next start resumes an interrupted move.
    let (identity, records): (Vec<Entry>, _) = entries.into_iter().partition(|e| [ID, MACHINE].contains(&&*e.key));
    for batch in [records, identity] {
        let mut renames: Vec<Pending> = Vec::new();
        for entry in &batch {
            renames.push(local.submit(archive_txn(id, entry)));
        }
        for pending in renames {
            pending.wait()?;
        }
    }
    Ok(())
}

fn archive_txn(id: &HostId, entry: &Entry) -> Txn {
    let removal = Txn::new().delete(&entry.key);
    let rename = removal.clone().put(format!("{CLONED}{id}/{}", entry.key), entry.value.clone());
    // Only a cached copy of a shared record can be too large to rename.
    if rename.validate().is_ok() { rename } else { removal }
}

//! Wraps a store so that the engine cannot commit a record that it would fail to load.

use crate::ops::integrity::validate::{kind, validate_record};
use crate::registry::quarantine::reason;
use crate::schema;
use crate::schema::SNAPSHOT;
use crate::schema::export::is_shared_record;
use std::sync::Arc;
use std::time::Duration;
use store::{Capabilities, Change, Entry, Error, Health, LeaseId, Pending, Store, Txn, Watch};

/// A store that rejects invalid writes and omits invalid host-local records from reads.
///
/// Invalid records of the kinds that hosts share stay visible, and their readers skip them. Hiding one would look like
/// a deletion and release its IP addresses.
#[derive(Debug)]
struct Guarded(Arc<dyn Store>);

/// Adds validation to a store.
pub(crate) fn wrap(store: Arc<dyn Store>) -> Arc<dyn Store> {
    Arc::new(Guarded(store))
}

fn is_visible(entry: &Entry) -> bool {
    is_shared_record(&entry.key)
        || matches!(kind(&entry.key), SNAPSHOT | schema::HOSTS | schema::GOSSIP_KEY)
        || validate_record(&entry.key, &entry.value).is_ok()
}

/// Validates a record before it is written to a store.
///
/// # Errors
///
/// Fails if the daemon would be unable to load the record.
pub fn validate_write(key: &str, value: &[u8]) -> Result<(), Error> {
    validate_record(key, value).map_err(|error| Error::Invalid {
        object: key.escape_debug().to_string(),
        reason: format!("invalid record: {}", reason(&error)),
    })
}

fn validate(txn: &Txn) -> Result<(), Error> {
    txn.changes.iter().try_for_each(|change| match change {
        // The cached snapshot is exempt because it mirrors what other hosts wrote.
        Change::Put { key, value, .. } if kind(key) != SNAPSHOT => validate_write(key, value),
        _ => Ok(()),
    })
}

impl Store for Guarded {
    fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.0.get(key)?.filter(is_visible))
    }

    fn list(&self, prefix: &str) -> Result<(Vec<Entry>, u64), Error> {
        let (mut entries, revision) = self.0.list(prefix)?;
        entries.retain(is_visible);
        Ok((entries, revision))
    }

    fn submit(&self, txn: Txn) -> Pending {
        match validate(&txn) {
            Ok(()) => self.0.submit(txn),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn commit(&self, txn: Txn) -> Result<store::Commit, Error> {
        validate(&txn)?;
        self.0.commit(txn)
    }

    fn watch(&self, prefix: &str, after: Option<u64>) -> Result<Watch, Error> {
        self.0.watch(prefix, after)
    }

    fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.0.grant(ttl)
    }

    fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.0.keep_alive(lease)
    }

    fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.0.revoke(lease)
    }

    fn health(&self) -> Health {
        self.0.health()
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn maintenance(&self) -> Option<&dyn store::Maintenance> {
        self.0.maintenance()
    }
}

#[cfg(test)]
mod tests {
    use crate::schema;
    use crate::test_host::TestHost;

    #[test]
    fn commit_rejects_invalid_record() {
        let host = TestHost::new();
        let mut network = crate::schema::tests::network(1, "n", "192.168.0.0/24");
        network.subnets[0].gateway = Some([192, 168, 0, 255].into());
        let txn = schema::put_network(&network, None);
        assert!(matches!(host.engine.cx.store.commit(txn.clone()), Err(store::Error::Invalid { .. })));
        assert!(matches!(host.engine.cx.store.submit(txn).wait(), Err(store::Error::Invalid { .. })));
        assert_eq!(host.engine.cx.raw_local.list("network").unwrap().0, []);
    }
}

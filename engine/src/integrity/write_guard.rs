//! Wraps a store so that the engine cannot commit a record that it would fail to load.

use std::sync::Arc;

use store::{Change, Commit, Entry, Error, Layer, Pending, Store, Txn};

use crate::integrity::validity;
use crate::records::export;
use crate::registry::quarantine;
use crate::schema;
use crate::schema::SNAPSHOT;

/// Rejects invalid writes and omits invalid host-local records from reads.
///
/// Invalid records of the kinds that hosts share stay visible, and their readers skip them. Hiding one would look like
/// a deletion and release its IP addresses.
#[derive(Debug)]
struct Guard;

/// Adds validation to a store.
pub(crate) fn wrap(store: Arc<dyn Store>) -> Arc<dyn Store> {
    Guard.wrap(store)
}

/// Validates a record before it is written to a store.
///
/// # Errors
///
/// Fails if the daemon would be unable to load the record.
pub fn validate_write(key: &str, value: &[u8]) -> Result<(), Error> {
    validity::validate_record(key, value).map_err(|error| Error::Invalid {
        object: key.escape_debug().to_string(),
        reason: format!("invalid record: {}", quarantine::reason(&error)),
    })
}

fn validate(txn: &Txn) -> Result<(), Error> {
    for change in &txn.changes {
        // The cached snapshot is exempt because it mirrors what other hosts wrote.
        if let Change::Put { key, value, .. } = change
            && validity::kind(key) != SNAPSHOT
        {
            validate_write(key, value)?;
        }
    }
    Ok(())
}

impl Layer for Guard {
    fn submit(&self, store: &Arc<dyn Store>, txn: Txn) -> Pending {
        match validate(&txn) {
            Ok(()) => store.submit(txn),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn commit(&self, store: &Arc<dyn Store>, txn: Txn) -> Result<Commit, Error> {
        validate(&txn)?;
        store.commit(txn)
    }

    fn is_visible(&self, entry: &Entry) -> bool {
        export::is_shared_record(&entry.key)
            || matches!(validity::kind(&entry.key), SNAPSHOT | schema::HOSTS | schema::GOSSIP_KEY)
            || validity::validate_record(&entry.key, &entry.value).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::schema;
    use crate::testing::test_host::TestHost;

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

//! The rules by which a member serves the store to a client. [`store::gateway`] enforces them, and limits the client.

use std::sync::Arc;

use model::HostId;
use parking_lot::Mutex;
use store::gateway::{Client, Rules};
use store::{Change, Commit, Condition, Endpoint, Error, Txn};

use crate::node::Node;
use crate::records::{self, Enrollment, Member, Presence};
use crate::trust::Serial;
use crate::trust::signed::Signed;

/// Describes the holder of a verified host certificate to the gateway.
pub(super) fn identify(node: &Arc<Node>, id: HostId, serial: Serial) -> Client {
    Client {
        name: id.to_string(),
        tag: serial.tag(),
        enrollment: records::key(records::HOSTS, serial),
        rules: Arc::new(Caller { node: Arc::clone(node), id, serial }),
    }
}

struct Caller {
    node: Arc<Node>,
    id: HostId,
    serial: Serial,
}

impl Caller {
    /// Returns whether the caller has been given the CA keys, with which it could reach etcd itself. A member that
    /// removes a voter can lose its own place for a moment, and must still complete the removal.
    fn is_key_holder(&self) -> bool {
        self.node.state().directory.key_holders.contains(&self.serial)
    }

    /// Returns a condition that holds until the caller is removed.
    ///
    /// A review can outlast the removal, which rewrites this record before it releases anything.
    fn still_enrolled(&self) -> Result<Condition, Error> {
        let key = records::key(records::HOSTS, self.serial);
        let entry = self.node.store.get(&key)?;
        if !self.is_enrolled(entry.as_ref().map(|entry| entry.value.as_slice())) {
            return Err(Error::Denied("this host was removed from the cluster".to_owned()));
        }

        Ok(match entry {
            Some(entry) => Condition::Revision(key, entry.revision),
            None => Condition::Absent(key),
        })
    }
}

impl Rules for Caller {
    fn servers(&self) -> Result<Vec<Endpoint>, String> {
        if let Some(reason) = self.node.store.health().error {
            return Err(format!("the member cannot reach etcd: {reason}"));
        }

        let state = self.node.state();
        let mut members: Vec<&Member> = state.directory.members.iter().collect();
        members.sort_by_key(|member| (!member.voter, member.serial != state.host.serial));
        Ok(members.into_iter().map(|member| state.endpoint(member)).collect())
    }

    fn is_served(&self) -> bool {
        let state = self.node.state();
        let is_member = state.authority.is_some() && !self.node.is_detached() && self.node.ensure_open().is_ok();
        is_member && state.roster.get(&self.serial).is_none_or(|host| !host.revoked)
    }

    fn is_enrolled(&self, record: Option<&[u8]>) -> bool {
        let state = self.node.state();
        let known = state.roster.get(&self.serial);
        if known.is_some_and(|host| host.revoked) {
            return false;
        }

        // The roster can lag behind the store, and a recovered store can lag behind the roster.
        if let Some(record) = record
            && known.is_none_or(|host| host.to_bytes() != record)
            && let Ok(stored) = Signed::<Enrollment>::parse(record, &state.ca)
        {
            return stored.serial == self.serial && !stored.revoked;
        }
        known.is_some()
    }

    fn is_visible(&self, key: &str) -> bool {
        !is_for_members(key) || self.is_key_holder()
    }

    fn commit(&self, mut txn: Txn, listing: &Mutex<()>) -> Result<Commit, Error> {
        let store = &*self.node.store;
        txn.conditions.insert(0, self.still_enrolled()?);

        if is_own_presence(self.serial, &txn.changes) || self.is_key_holder() {
            return store.maintenance().ok_or(Error::Closed)?.commit_unchecked(txn);
        }
        // The engine denies the keys that it does not know, which include this crate's.
        engine::commit_for(store, &self.id, &txn, listing)
    }
}

fn is_for_members(key: &str) -> bool {
    let public = [records::DIRECTORY, records::HOSTS, records::PRESENCE];
    key.starts_with(records::PREFIX) && !public.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether `changes` do nothing but announce the host `serial`.
fn is_own_presence(serial: Serial, changes: &[Change]) -> bool {
    let [Change::Put { key, value, lease: None }] = changes else { return false };
    let Ok(presence) = serde_json::from_slice::<Presence>(value) else { return false };

    // Only the coordinator gives a reason, which `cluster status` prints.
    *key == records::key(records::PRESENCE, serial) && presence.ineligible_reason.is_none() && value.len() <= 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_announces_only_itself() {
        let serial = Serial::from_secret(b"client");
        let own = records::key(records::PRESENCE, serial);
        let other = records::key(records::PRESENCE, Serial::from_secret(b"other"));
        let valid = r#"{"address": "192.0.2.1", "generation": 0, "ineligible_reason": null}"#;
        assert!(is_own_presence(serial, &Txn::new().put(&own, valid).changes));

        for txn in [
            Txn::new().put(other, valid),
            Txn::new().put(&own, "garbage"),
            Txn::new().put(&own, valid.replace("null", r#""run this command""#)),
            Txn::new().put(&own, valid.to_owned() + &" ".repeat(1024)),
            Txn::new().put(&own, valid).delete(records::DIRECTORY),
            Txn::new().put_leased(&own, valid, store::LeaseId(1)),
            Txn::new().delete(&own),
        ] {
            assert!(!is_own_presence(serial, &txn.changes), "{txn:?}");
        }
    }
}

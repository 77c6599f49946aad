//! What the shared store has not received yet: endpoints of this host that left while it was unreachable, and endpoints
//! that have their addresses since. Kept in the host's own store until the shared one has it.
//!
//! An address whose endpoint left stays claimed for this host until then, so it can be used again here, and nowhere
//! else: that is the one case in which an attach is safe without the store.
//!
//! Each entry is sent by itself, in any order, and containers that were made anew have each other's old names and
//! addresses. So a name is taken from whichever departed endpoint has it, and a departed endpoint takes only away what
//! is still its own.

use crate::parts::locks::Lock;
use crate::records::{believed, former};
use crate::state::outbox::{Lent, OutboxEntry};
use crate::state::phase::Phase;
use crate::system::now;
use crate::{Engine, Error, records};
use model::{Endpoint, EndpointId, Name, Network, NetworkId};
use store::{Entry, Txn};

pub(crate) const PREFIX: &str = "outbox/";

/// How often an entry is sent while others change the names that it needs.
const TRIES: usize = 16;

fn key(departed: &EndpointId) -> String {
    format!("{PREFIX}{departed}/")
}

impl Engine {
    /// Writes an entry to the host's own store.
    fn save(&self, entry: &OutboxEntry) -> Result<(), Error> {
        let key = key(&entry.departed.id);
        let txn = Txn::new().put(key.clone(), self.own_record(&key, entry));
        self.local.commit(txn).map_err(Error::store("queue the removal of endpoint", &entry.departed.name))?;
        self.shared.iter().for_each(crate::parts::reachability::Shared::owe);
        Ok(())
    }

    /// Changes an entry here and in the host's own store. The caller has its departed endpoint reserved.
    pub(crate) fn update(&self, entry: &OutboxEntry) -> Result<(), Error> {
        self.save(entry)?;
        self.state().outbox.put(entry.clone());
        Ok(())
    }

    fn saved(&self, departed: &EndpointId) -> Result<Option<OutboxEntry>, Error> {
        let key = key(departed);
        let entry = self.local.get(&key).map_err(Error::store("read", &key))?;
        entry.map(|e| records::read(&key, &e.value)).transpose()
    }

    fn all_saved(&self) -> Result<Vec<OutboxEntry>, Error> {
        records::list(self.local.as_ref(), PREFIX)
    }

    /// An endpoint left while the store is unreachable. Its addresses stay this host's until the store has received
    /// that. `lent`: its engine gives them back by itself.
    pub(crate) fn queue_departure(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        claimed: bool,
        lent: Option<Lent>,
    ) -> Result<(), Error> {
        // It may itself have the addresses of another one. The caller has this one reserved, not that one.
        let predecessor = self.state().outbox.predecessor(&endpoint.id).cloned();
        let _lock = predecessor.as_ref().map(|id| self.locks.endpoint(id));
        let earlier = predecessor.map(|id| self.saved(&id)).transpose()?.flatten();
        let entry = match earlier.filter(|entry| entry.is_successor(&endpoint.id)) {
            Some(entry) => OutboxEntry { successor: None, lent, ..entry },
            None => OutboxEntry { lent, ..OutboxEntry::new(network, endpoint, claimed) },
        };
        self.save(&entry)?;
        let mut state = self.state();
        let known = state.forget_link(endpoint) || state.outbox.has_departed(&entry.departed.id);
        if !known && state.networks.contains_key(&network.id) {
            state.addresses.occupy(network, endpoint);
        }
        state.outbox.put(entry);
        Ok(())
    }

    /// An endpoint is about to have the addresses of one that left.
    pub(crate) fn queue_successor(&self, entry: &OutboxEntry, successor: &Endpoint) -> Result<(), Error> {
        self.save(&OutboxEntry { successor: Some(successor.clone()), lent: None, ..entry.clone() })
    }

    /// That endpoint did not come to be.
    pub(crate) fn restore_departure(&self, entry: &OutboxEntry) -> Result<(), Error> {
        self.save(entry)
    }

    /// At the start: what is still to be sent counts already.
    pub(crate) fn load_outbox(&self) -> Result<(), Error> {
        for entry in self.all_saved()? {
            let mut state = self.state();
            if !state.networks.contains_key(&entry.network.id) {
                continue;
            }
            // Seen in the last view of the store as if it were there.
            if !state.forget_link(&entry.departed) {
                state.addresses.occupy(&entry.network, &entry.departed);
            }
            if let Some(successor) = &entry.successor {
                successor.egress.iter().for_each(|a| crate::state::egress::replay(&mut state.addresses.egress, *a));
                state.add_endpoint(successor, Phase::Ready);
            }
            state.outbox.put(entry);
        }
        Ok(())
    }

    /// Sends the shared store what it missed.
    pub(crate) fn drain_outbox(&self) {
        let entries = match self.all_saved() {
            Ok(entries) => entries,
            Err(error) => return tracing::error!(%error, "failed to read pending store updates"),
        };
        for entry in entries {
            if self.away().is_some() {
                // A try would keep its address from being used again for as long as it takes to fail.
                self.shared.iter().for_each(crate::parts::reachability::Shared::owe);
                return;
            }
            match self.send(&entry.departed.id) {
                Ok(None) => {}
                Ok(Some(missing)) => self.record_lost(&missing),
                Err(error) => {
                    self.shared.iter().for_each(crate::parts::reachability::Shared::owe);
                    return tracing::warn!(%error, "failed to write pending updates to the store; will retry");
                }
            }
        }
    }

    /// The same, for a network that is to be removed: the store counts such endpoints among the network's.
    pub(crate) fn drain_outbox_of(&self, network: &NetworkId) {
        match self.end_loans(Some(network)) {
            Ok(()) => self.settle_outbox(network),
            Err(error) => tracing::error!(%error, "failed to release offline address reservations; will retry"),
        }
    }

    /// Sends what the store missed of a network, if anything. What another thread is sending just now is waited for.
    pub(crate) fn settle_outbox(&self, network: &NetworkId) {
        let queued: Vec<Lock> = {
            let state = self.state();
            let entries = state.outbox.values().filter(|entry| entry.network.id == *network);
            entries.map(|entry| Lock::Endpoint(entry.departed.id.clone())).collect()
        };
        if !queued.is_empty() && self.away().is_none() {
            self.drain_outbox();
            drop(self.locks.take(queued));
        }
    }

    /// Sends one entry. The successor, if the store does not have it even so.
    fn send(&self, departed: &EndpointId) -> Result<Option<EndpointId>, Error> {
        // An attach may be taking the addresses over just now, or a detach be giving them back.
        let Some(_lock) = self.locks.try_endpoint(departed) else {
            self.shared.iter().for_each(crate::parts::reachability::Shared::owe);
            return Ok(None);
        };
        let Some(before) = self.saved(departed)? else { return Ok(None) };
        if before.lent.is_some() {
            // Sent as soon as the engine has named its endpoint, or given the addresses back.
            return Ok(None);
        }
        let failed = || Error::store("sync endpoint", &before.departed.name);
        // First of all: after a lost answer or a crash it may have taken effect, and what is released may be another's.
        let mut entry = before.sending();
        self.update(&entry)?;
        let revision = match self.transmit(&entry) {
            Ok((revision, successor)) => {
                entry.successor = successor;
                revision
            }
            Err(error) => {
                self.store_failed(&error);
                if !error.may_have_applied() {
                    self.update(&before)?;
                }
                return Err(failed()(error));
            }
        };
        if let Some(endpoint) = &entry.successor {
            self.keep_own(endpoint).wait().map_err(failed())?;
            let leaving = {
                let state = self.state();
                state.endpoints.is_changing(&endpoint.id) || !state.endpoints.contains_key(&endpoint.id)
            };
            if leaving {
                // Its detach took it out of the view before this brought it in.
                self.forget_own(endpoint).wait().map_err(failed())?;
            }
        }
        self.local.commit(Txn::new().delete(key(departed))).map_err(failed())?;
        let mut state = self.state();
        let known = state.outbox.remove(departed).is_some();
        match &entry.successor {
            None if known => {
                state.release_addresses(&entry.network, &entry.departed);
                let departure = state.departure(&entry.network, &entry.departed, now());
                departure.into_iter().for_each(|departure| state.remember(&entry.network.id, departure));
            }
            None => {}
            Some(successor) => match revision {
                Some(revision) => {
                    if let Some(known) = state.endpoints.get_mut(&successor.id) {
                        known.name = successor.name.clone();
                        state.endpoints.set_written(&successor.id, revision);
                    }
                }
                // Somebody released what this host held: the address may be free still.
                None => return Ok(Some(successor.id.clone())),
            },
        }
        Ok(None)
    }

    /// Carries an entry out in the shared store: the revision at which the successor is recorded there, if it is, and
    /// the successor, whose name may be another's.
    fn transmit(&self, entry: &OutboxEntry) -> Result<(Option<u64>, Option<Endpoint>), store::Error> {
        let mut successor = entry.successor.clone();
        let mut outcome = Ok((None, None));
        for _ in 0..TRIES {
            let Some((recorded, revision)) = self.recorded(entry)? else {
                // An earlier release, whose answer was lost, had taken effect; or somebody else removed it.
                return Ok((None, successor));
            };
            if entry.is_successor(&recorded.id) {
                successor.iter_mut().for_each(|successor| successor.name = recorded.name.clone());
                return Ok((Some(revision), successor));
            }
            let txn = self.entry_txn(entry, &recorded, &mut successor)?;
            match self.store.commit(txn) {
                Ok(commit) => return Ok((Some(commit.revision), successor)),
                Err(error) if error.is_conflict() => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    /// Which of an entry's endpoints the store has, as it stands there, and its revision.
    fn recorded(&self, entry: &OutboxEntry) -> Result<Option<(Endpoint, u64)>, store::Error> {
        for endpoint in std::iter::once(&entry.departed).chain(&entry.sent) {
            if let Some(record) = self.store.get(&records::endpoint_key(endpoint))? {
                let stored = believed::endpoint(&record.key, &record.value).unwrap_or_else(|_| endpoint.clone());
                return Ok(Some((stored, record.revision)));
            }
        }
        Ok(None)
    }

    /// `departed` is the one that the store has.
    fn entry_txn(
        &self,
        entry: &OutboxEntry,
        departed: &Endpoint,
        successor: &mut Option<Endpoint>,
    ) -> Result<Txn, store::Error> {
        let (record, name) = (records::endpoint_key(departed), records::endpoint_name_key(departed));
        let mut txn = Txn::new().exists(record.clone()).delete(record);
        // A successor of another departed endpoint may have the name by now.
        let own_name = self.store.get(&name)?.filter(|entry| entry.value == departed.id.as_str().as_bytes());
        let Some(successor) = successor else {
            if let Some(own) = own_name {
                txn = txn.unchanged(own.key.clone(), own.revision).delete(own.key);
            }
            let claims = entry.departed.ep_iface.addresses().map(|a| records::claim_key(&entry.network, a.addr()));
            let departure = self.state().departure(&entry.network, &entry.departed, now());
            return Ok(former::add(claims.fold(txn, Txn::delete), &entry.network.id, departure.as_ref()));
        };
        let mut wanted = records::endpoint_name_key(successor);
        let mut holder = self.store.get(&wanted)?;
        let own = successor.id.as_str().as_bytes();
        if holder.as_ref().is_some_and(|holder| holder.value != own && !self.is_departed(holder)) {
            // Another host gave it to an endpoint meanwhile. This one runs, and keeps its network under another name.
            let name = Name::of_endpoint(&successor.id);
            tracing::warn!(
                endpoint = %successor.name, new_name = %name,
                "renaming endpoint because its name is in use"
            );
            successor.name = name;
            wanted = records::endpoint_name_key(successor);
            holder = self.store.get(&wanted)?;
        }
        txn = match holder {
            Some(holder) => txn.unchanged(wanted.clone(), holder.revision),
            None => txn.absent(wanted.clone()),
        };
        if let Some(own) = own_name.filter(|own| own.key != wanted) {
            txn = txn.unchanged(own.key.clone(), own.revision).delete(own.key);
        }
        txn = txn.put(wanted, successor.id.as_str());
        txn = txn.put(records::endpoint_key(successor), records::json(&*self.stored_endpoint(successor)));
        let owner = format!("endpoint {}", successor.id);
        let reused = |a: &ipnet::IpNet| successor.ep_iface.addresses().any(|b| b.addr() == a.addr());
        Ok(entry.departed.ep_iface.addresses().fold(txn, |txn, address| {
            let key = records::claim_key(&entry.network, address.addr());
            if reused(&address) { txn.put(key, owner.clone()) } else { txn.delete(key) }
        }))
    }

    /// Whether a name or a claim belongs to an endpoint of this host that left while the store was unreachable.
    pub(crate) fn is_departed(&self, entry: &Entry) -> bool {
        let text = String::from_utf8_lossy(&entry.value);
        let owner = text.rsplit(' ').next().and_then(|id| id.parse::<EndpointId>().ok());
        owner.is_some_and(|id| self.state().outbox.has_departed(&id))
    }
}

//! Where records are written: in this host's own store alone, or in the one that hosts share, with a copy here. The
//! operations have one order for both; what differs is when a record counts, and that is decided here.
//!
//! While a shared store is away, this host can give out only addresses that departed endpoints of its own had: the
//! store still has the claims, and the outbox will tell it whose they are.
//!
//! | | on its way | the addresses are this host's | a restart finds it |
//! |---|---|---|---|
//! | single host | at once | at once: the plan in memory decides | this host's commit |
//! | cluster | at once, to both stores | the shared store's commit | the copy's commit |
//! | cluster, store away | in the outbox before anything else | at once | at once |

use crate::network::first_use;
use crate::records::former::{self, Departure};
use crate::state::outbox::{Lent, OutboxEntry};
use crate::{Engine, Error, records};
use model::{Endpoint, ErrorCode, Network, ProvisionedLink, Timestamp};
use std::collections::BTreeMap;
use store::{Commit, Pending, Txn};

/// An endpoint's record on its way, while its links are made.
pub(crate) struct PendingRecord<'a> {
    engine: &'a Engine,
    endpoint: &'a Endpoint,
    /// Before this is committed, nothing may be sent from the endpoint's addresses.
    claim: Option<Pending>,
    /// Before this is committed, nobody may be told that the endpoint is there.
    own: Option<Pending>,
}

impl PendingRecord<'_> {
    /// Returns when the addresses are this host's.
    pub(crate) fn wait_claimed(&mut self) -> Result<(), Error> {
        let Some(claim) = self.claim.take() else { return Ok(()) };
        let committed = claim.wait().inspect_err(|error| self.engine.store_failed(error));
        self.written(committed)
    }

    /// Returns when the endpoint outlives the daemon. On an error, too, no part of the record is on its way any more.
    pub(crate) fn wait_durable(mut self) -> Result<(), Error> {
        let claimed = self.wait_claimed();
        let own = self.own.take().map(Pending::wait);
        claimed?;
        match own {
            Some(committed) if self.engine.is_shared() => committed.map(drop).map_err(self.failed()),
            Some(committed) => self.written(committed),
            None => Ok(()),
        }
    }

    fn written(&self, committed: Result<Commit, store::Error>) -> Result<(), Error> {
        let revision = committed.map_err(self.failed())?.revision;
        self.engine.state().endpoints.set_written(&self.endpoint.id, revision);
        Ok(())
    }

    fn failed(&self) -> impl FnOnce(store::Error) -> Error {
        Error::store("record endpoint", &self.endpoint.name)
    }
}

/// Whom an endpoint's claims are kept for when it goes, as their new value, and since when. None: they are released.
pub(crate) type KeptFor = Option<(String, Timestamp)>;

impl Engine {
    /// Sends the record of a new endpoint off. `seen`: the revision of its network's record on a shared store;
    /// `reused`: the departed endpoint that had its addresses, while the shared store is away.
    pub(crate) fn add_endpoint_record<'a>(
        &'a self,
        network: &Network,
        endpoint: &'a Endpoint,
        seen: Option<u64>,
        reused: Option<&OutboxEntry>,
    ) -> Result<PendingRecord<'a>, Error> {
        let (claim, own) = match reused {
            Some(entry) => {
                self.queue_successor(entry, endpoint)?;
                (None, None)
            }
            None if self.is_shared() => {
                let own = self.keep_own(endpoint);
                let txn = records::put_endpoint(network, &self.stored_endpoint(endpoint), seen);
                (Some(self.store.submit(txn)), Some(own))
            }
            None => (None, Some(self.store.submit(records::put_endpoint(network, endpoint, None)))),
        };
        Ok(PendingRecord { engine: self, endpoint, claim, own })
    }

    /// Writes the record of an endpoint whose claims an engine had asked for, with their keys and revisions.
    pub(crate) fn write_bound_endpoint(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        seen: Option<u64>,
        bound: &BTreeMap<String, u64>,
    ) -> Result<(), Error> {
        let failed = || Error::store("record endpoint", &endpoint.name);
        if self.is_shared() {
            self.keep_own(endpoint).wait().map_err(failed())?;
        }
        let seen = seen.filter(|_| self.is_shared());
        let txn = records::bind_endpoint(network, &self.stored_endpoint(endpoint), seen, bound);
        let committed = self.store.commit(txn);
        let revision = match committed.inspect_err(|error| self.store_failed(error)) {
            Ok(commit) => commit.revision,
            // The answer was lost: reading tells.
            Err(error) if error.may_have_applied() => {
                let found = self.store.get(&records::endpoint_key(endpoint)).map_err(failed())?;
                found.ok_or_else(|| failed()(error))?.revision
            }
            Err(error) => return Err(failed()(error)),
        };
        self.state().endpoints.set_written(&endpoint.id, revision);
        Ok(())
    }

    /// Writes the record of an endpoint that has changed, in one transaction with what `beside` adds. The caller has
    /// the endpoint's lock.
    pub(crate) fn rewrite_endpoint(&self, endpoint: &Endpoint, beside: impl FnOnce(Txn) -> Txn) -> Result<(), Error> {
        let failed = || Error::store("update endpoint", &endpoint.name);
        let key = records::endpoint_key(endpoint);
        let stored = self.store.get(&key).inspect_err(|error| self.store_failed(error)).map_err(failed())?;
        let stored = stored.ok_or_else(|| {
            Error::Conflict(ErrorCode::EndpointNotFound, format!("endpoint {} not found in the store", endpoint.name))
        })?;
        let record = records::rewritten(&stored.value, self.stored_endpoint(endpoint).as_ref());
        let txn = beside(Txn::new().unchanged(key.clone(), stored.revision).put(key, record));
        let revision = self.store.commit(txn).inspect_err(|error| self.store_failed(error)).map_err(failed())?.revision;
        if self.is_shared() {
            self.keep_own(endpoint).wait().map_err(failed())?;
        }
        let mut state = self.state();
        state.endpoints.change(endpoint);
        state.endpoints.set_written(&endpoint.id, revision);
        Ok(())
    }

    /// Forgets what is here of an endpoint that could not be recorded.
    pub(crate) fn forget_unwritten(&self, endpoint: &Endpoint) -> Result<(), Error> {
        if !self.is_shared() {
            return Ok(());
        }
        self.forget_own(endpoint).wait().map(drop).map_err(Error::store("delete endpoint", &endpoint.name))
    }

    /// Begins to remove an endpoint's record, before its links go. Where this host alone gives addresses out, the plan
    /// in memory keeps them until then. On a shared store the claim alone keeps other hosts from them: none is
    /// returned, and [`Engine::remove_endpoint_record`] releases it.
    pub(crate) fn begin_endpoint_removal(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        kept: &KeptFor,
        departure: Option<&Departure>,
    ) -> Option<Pending> {
        (!self.is_shared()).then(|| self.store.submit(removal(network, endpoint, kept, departure)))
    }

    /// Removes an endpoint's record, its claims and what the plan has of it. Its links are gone. `begun`: the outcome
    /// of [`Engine::begin_endpoint_removal`]. `claimed`: whether the claims are this host's for certain. `departure`:
    /// what is remembered of it.
    pub(crate) fn remove_endpoint_record(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        kept: KeptFor,
        begun: Option<Result<Commit, store::Error>>,
        claimed: bool,
        departure: Option<Departure>,
    ) -> Result<(), Error> {
        let removed = match begun {
            Some(removed) => removed_at(removed).map_err(Error::store("remove endpoint", &endpoint.name))?,
            None => match self.release_on_shared(network, endpoint, &kept, departure.as_ref())? {
                Released::At(revision) => revision,
                Released::NotYet { by_another } => {
                    let addresses = || endpoint.ep_iface.addresses().map(|a| a.addr()).collect();
                    let lent = kept.map(|(_, since)| Lent::new(addresses(), since));
                    return self.queue_departure(network, endpoint, claimed && !by_another, lent);
                }
            },
        };
        let mut state = self.state();
        match (kept, removed) {
            (Some((_, since)), Some(revision)) => state.forget_returned(network, endpoint, revision, since),
            _ => state.forget_endpoint(network, endpoint),
        }
        if let Some(departure) = departure.filter(|_| removed.is_some()) {
            state.remember(&network.id, departure);
        }
        Ok(())
    }

    fn release_on_shared(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        kept: &KeptFor,
        departure: Option<&Departure>,
    ) -> Result<Released, Error> {
        // One that the store was not told of must be told of in its turn.
        let asked = self.away().is_none() && !self.state().outbox.is_queued(&endpoint.id);
        let own = self.forget_own(endpoint);
        let removed = asked.then(|| removed_at(self.store.commit(removal(network, endpoint, kept, departure))));
        own.wait().map_err(Error::store("delete endpoint", &endpoint.name))?;
        match removed {
            Some(Ok(revision)) => Ok(Released::At(revision)),
            Some(Err(error)) => {
                self.store_failed(&error);
                // What may be released already may be another's by now.
                Ok(Released::NotYet { by_another: error.may_have_applied() })
            }
            None => Ok(Released::NotYet { by_another: false }),
        }
    }

    /// Sends the record of a new network off. Parents are the host's own affair: where the store is shared, they are in
    /// this host's. `space`: the revision at which a subnet was last taken.
    pub(crate) fn add_network_record(
        &self,
        network: &Network,
        parents: &[ProvisionedLink],
        space: Option<u64>,
    ) -> Result<Pending, Error> {
        if !self.is_shared() {
            return Ok(self.store.submit(records::put_parents(records::put_network(network, None), parents)));
        }
        let own = records::put_parents(first_use::note_made_here(Txn::new(), network), parents);
        if !own.changes.is_empty() {
            self.local.commit(own).map_err(Error::store("record network", &network.name))?;
        }
        Ok(self.store.submit(records::put_network(network, Some(space))))
    }

    /// Begins to remove the record of a network without endpoints.
    pub(crate) fn begin_network_removal(&self, network: &Network, parents: &[ProvisionedLink]) -> Pending {
        let txn = records::delete_network(network);
        self.store.submit(if self.is_shared() { txn } else { records::delete_parents(txn, parents) })
    }

    /// Forgets what this host's own store has because of a network of the shared one.
    pub(crate) fn forget_own_records(&self, network: &Network, parents: &[ProvisionedLink]) -> Result<(), Error> {
        let txn = records::delete_parents(first_use::forget_made_here(Txn::new(), network), parents);
        if txn.changes.is_empty() || !self.is_shared() {
            return Ok(());
        }
        self.commit_local("delete the local records of network", &network.name, txn)
    }
}

/// Whether the shared store knows that an endpoint left.
enum Released {
    /// At this revision; none: it did not have the endpoint.
    At(Option<u64>),
    /// The outbox will tell it. `by_another`: the claims may be released all the same, and another host's by now.
    NotYet { by_another: bool },
}

fn removal(network: &Network, endpoint: &Endpoint, kept: &KeptFor, departure: Option<&Departure>) -> Txn {
    let txn = match kept {
        Some((owner, _)) => records::return_endpoint(network, endpoint, owner),
        None => records::delete_endpoint(network, endpoint),
    };
    former::add(txn, &network.id, departure)
}

/// The revision of the removal; a record that is not there (any more) counts as removed.
pub(crate) fn removed_at(deleted: Result<Commit, store::Error>) -> Result<Option<u64>, store::Error> {
    match deleted {
        Ok(commit) => Ok(Some(commit.revision)),
        Err(error) if error.is_conflict() => Ok(None),
        Err(error) => Err(error),
    }
}

//! The engine itself: its parts, and how they start and stop.

use crate::config::EngineConfig;
use crate::parts::counters::Counts;
use crate::parts::events::{EventLog, Follower, Notice};
use crate::parts::gossip::GossipSlot;
use crate::parts::held_ports::HeldPorts;
use crate::parts::intent::Intents;
use crate::parts::lans::Lans;
use crate::parts::locks::Locks;
use crate::parts::peer_queries::PeerQueries;
use crate::parts::reachability::Shared;
use crate::parts::this_host::ThisHost;
use crate::parts::threads::Threads;
use crate::records::believed;
use crate::state::State;
use crate::state::addresses::Addresses;
use crate::state::changes::{Changes, NameFollowers};
use crate::state::egress::EgressLook;
use crate::state::endpoints::LocalEndpoints;
use crate::state::lazy_entries::LazyEntries;
use crate::state::outsiders::Outsiders;
use crate::state::remote::RemoteEndpoints;
use crate::state::sync::SyncState;
use crate::system::now;
use crate::{Error, records};
use kernel::{CloseGuard, Kernel};
use model::view::Event;
use model::{Endpoint, Network, Timestamp};
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use store::Store;

/// Networks, endpoints and sandboxes of one host.
pub struct Engine {
    pub(crate) kernel: Arc<dyn Kernel>,
    /// What the hosts of a cluster share; without a cluster the same as `local`.
    pub(crate) store: Arc<dyn Store>,
    /// This host's own: sandboxes, provisioned parents, the outbox, the last view of the shared store.
    pub(crate) local: Arc<dyn Store>,
    /// The same store without validation, for finding the invalid records that `local` omits.
    pub(crate) raw_local: Arc<dyn Store>,
    pub(crate) shared: Option<Shared>,
    pub(crate) this_host: ThisHost,
    /// What lazy overlays have in the kernel's tables. Held while tables are decided on and programmed: two threads
    /// must not program them in another order than they decided. Taken before the state's lock.
    peer_tables: Mutex<LazyEntries>,
    pub(crate) peer_queries: Arc<PeerQueries>,
    pub(crate) gossip: GossipSlot,
    pub(crate) egress_look: Mutex<EgressLook>,
    pub(crate) counts: Counts,
    pub(crate) lans: Arc<Lans>,
    pub(crate) held_ports: HeldPorts,
    pub(crate) intents: Intents,
    pub(crate) locks: Locks,
    pub(crate) events: EventLog,
    /// Those who follow the names of endpoints.
    pub(crate) name_followers: Arc<NameFollowers>,
    state: Mutex<State>,
    pub(crate) threads: Threads,
}

impl Engine {
    /// An engine that has read and started nothing yet.
    pub(crate) fn new(
        config: EngineConfig,
        this_host: ThisHost,
        kernel: Arc<dyn Kernel>,
        local: Arc<dyn Store>,
        raw_local: Arc<dyn Store>,
        hearing: CloseGuard,
    ) -> Result<Self, Error> {
        let stores = config.store_servers.iter().map(|server| (server.ip(), "used by the shared store".to_owned()));
        let services = config.services.into_iter().chain(stores).collect();
        let name_followers = Arc::new(NameFollowers::default());
        let state = State {
            endpoints: LocalEndpoints::telling(Changes::telling(&name_followers)),
            remote: RemoteEndpoints::telling(Changes::telling(&name_followers)),
            this_host: Some((this_host.id.clone(), this_host.name.clone())),
            sync: SyncState { shared: config.shared.is_some(), ..SyncState::default() },
            addresses: Addresses::beside(Outsiders { services, ..Outsiders::default() }),
            ..State::default()
        };
        Ok(Self {
            intents: Intents::open(&config.run_dir)?,
            shared: config.shared.is_some().then(Shared::new),
            store: config.shared.unwrap_or_else(|| Arc::clone(&local)),
            local,
            raw_local,
            kernel,
            this_host,
            peer_tables: Mutex::default(),
            peer_queries: Arc::default(),
            gossip: GossipSlot::default(),
            egress_look: Mutex::default(),
            counts: Counts::default(),
            lans: Arc::default(),
            held_ports: HeldPorts::default(),
            locks: Locks::default(),
            events: EventLog::default(),
            name_followers,
            state: Mutex::new(state),
            threads: Threads::new(hearing),
        })
    }

    /// Ends the watch and all followers of events. What is declared stays as it is in the kernel.
    pub fn stop(&self) {
        self.threads.stop();
        self.peer_queries.close();
        self.lans.stop();
        self.shared.iter().for_each(|shared| shared.close());
        self.events.close();
        self.name_followers.changed.notify_all();
        self.threads.join();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.threads.is_stopping()
    }

    /// The right to program overlays' tables, and what lazy ones have in them.
    pub(crate) fn peer_tables(&self) -> MutexGuard<'_, LazyEntries> {
        self.peer_tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state, for a moment: no call to the kernel or the store while it is held.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn commit(&self, operation: &'static str, object: impl ToString, txn: store::Txn) -> Result<(), Error> {
        self.store.commit(txn).map(drop).map_err(Error::store(operation, object))
    }

    /// The same in this host's own store.
    pub(crate) fn commit_local(
        &self,
        operation: &'static str,
        object: impl ToString,
        txn: store::Txn,
    ) -> Result<(), Error> {
        self.local.commit(txn).map(drop).map_err(Error::store(operation, object))
    }

    /// A record for this host's own store, with what a later version wrote into the one that is there.
    pub(crate) fn own_record<T: Serialize + DeserializeOwned>(&self, key: &str, record: &T) -> Vec<u8> {
        match self.local.get(key) {
            Ok(Some(stored)) => records::rewritten(&stored.value, record),
            _ => records::json(record),
        }
    }

    /// The events kept that happened at `since` or later.
    pub fn events_since(&self, since: Timestamp) -> Vec<Arc<Event>> {
        self.events.since(since)
    }

    /// How many events there were since the start, by object and action.
    pub fn event_counts(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.events.counts()
    }

    /// The events kept that happened at `since` or later, none of them without it, and those from now on, until the
    /// engine stops.
    pub fn follow_events(&self, since: Option<Timestamp>) -> (Vec<Arc<Event>>, Follower) {
        self.events.follow(since)
    }

    pub(crate) fn emit(&self, kind: Notice, id: &str, name: &str, attributes: &[(&str, String)]) {
        let (object, action) = kind.words();
        let attributes: BTreeMap<_, _> = attributes.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect();
        let short = id.get(..12).unwrap_or(id);
        // Quoting escapes control characters in the values.
        let details = || attributes.iter().map(|(key, value)| format!(" {key}={value:?}")).collect::<String>();
        match kind.is_trouble() {
            true => tracing::warn!(object, action, id = short, name, "event{}", details()),
            false => tracing::info!(object, action, id = short, name, "event{}", details()),
        }
        let (time, id, name) = (now(), id.into(), name.into());
        self.events.push(kind, Event { time, object: object.into(), action: action.into(), id, name, attributes });
    }

    /// The networks in the shared store. A record that can't be read is another's business, and keeps nobody from his.
    pub(crate) fn stored_networks(&self) -> Result<Vec<Network>, Error> {
        let (entries, _) = self.store.list(records::NETWORKS).map_err(Error::store("list", records::NETWORKS))?;
        Ok(entries.iter().filter_map(|entry| believed::network(&entry.key, &entry.value).ok()).collect())
    }

    /// The endpoints in the shared store, likewise.
    pub(crate) fn stored_endpoints(&self) -> Result<Vec<Endpoint>, Error> {
        let (entries, _) = self.store.list(records::ENDPOINTS).map_err(Error::store("list", records::ENDPOINTS))?;
        Ok(entries.iter().filter_map(|entry| believed::endpoint(&entry.key, &entry.value).ok()).collect())
    }

    /// The keys of all claims in the store, for the audit.
    pub(crate) fn stored_claims(&self) -> Result<Vec<String>, Error> {
        records::claims(self.store.as_ref())
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("host", &self.this_host.name).finish_non_exhaustive()
    }
}

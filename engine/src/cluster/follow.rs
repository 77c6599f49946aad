//! Following a store that several hosts share: a list, then its watch, for ever. What others did becomes part of the
//! state in memory, and of the kernel's tables where it concerns them. The last view is kept
//! ([`crate::cluster::last_view`]), for a start while the store is away.

use crate::parts::events::Notice;
use crate::parts::locks::Lock;
use crate::parts::reachability::{Reach, WatchScope};
use crate::parts::threads;
use crate::state::State;
use crate::state::apply::{Changes, adopt, apply};
use crate::state::followed::{Followed, Listed};
use crate::state::lazy_entries::LazyEntries;
use crate::state::phase::Phase;
use crate::{Engine, Error, records};
use model::{Endpoint, Network};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use store::{Batch, Entry, EventKind, Txn, Watch};

/// How long the watch waits before other things get their turn.
const TURN: Duration = Duration::from_millis(200);

/// The pause between two tries to reach the store, at first and at most.
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// Starts the thread that follows the shared store.
pub(crate) fn start(engine: &Arc<Engine>) -> Result<JoinHandle<()>, Error> {
    let engine = Arc::downgrade(engine);
    threads::start("store-watch", move || follow(&engine))
}

/// A watch, and when what it does not tell was looked at.
struct Following {
    watch: Watch,
    listed: Instant,
    compared: Instant,
}

/// Lists and watches; holds the engine only while it works for it.
fn follow(engine: &Weak<Engine>) {
    let mut following: Option<Following> = None;
    let mut pause = PAUSE;
    loop {
        let Some(engine) = engine.upgrade().filter(|e| !e.is_stopping()) else { return };
        let step = match following.take() {
            None => engine.list_shared().map(|watch| {
                let now = Instant::now();
                watch.map(|watch| Following { watch, listed: now, compared: now })
            }),
            Some(following) => engine.follow_shared(following),
        };
        match step {
            Ok(next) => {
                following = next;
                pause = PAUSE;
            }
            Err(error) => {
                engine.store_failed(&error);
                drop(engine);
                std::thread::sleep(pause);
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }
}

impl Engine {
    /// Whether several hosts share the store.
    pub(crate) fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Why the shared store can't be asked now; none: it can, or there is none.
    pub(crate) fn away(&self) -> Option<String> {
        match self.shared.as_ref()?.reach() {
            Reach::Away { reason, .. } => Some(reason),
            Reach::Reachable { .. } => {
                // A store on servers probes them itself, and knows sooner than an operation that waits for its time.
                let health = self.store.health();
                (!health.reachable).then(|| health.error.unwrap_or_else(|| "no response".into()))
            }
        }
    }

    /// Tries an operation once more if it failed because the store has not answered since the daemon's start, when it
    /// does: after a boot it may be the last to come, and engines start their containers but once.
    pub(crate) fn with_late_store<T>(&self, operation: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        match operation() {
            Err(Error::AwayAddress { .. }) if self.await_late_store() => operation(),
            done => done,
        }
    }

    /// Waits for a store that has not answered since the daemon's start. Whether it answers now.
    pub(crate) fn await_late_store(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.await_first_answer(self.this_host.late_store))
    }

    /// An error of an attach or of a network's making in the words of [`Error::Away`], if it is the shared store that
    /// is away.
    pub(crate) fn in_words(&self, network: &str, error: Error) -> Error {
        let Error::Store { source, .. } = &error else { return error };
        let unanswered = matches!(**source, store::Error::Unavailable { .. } | store::Error::Unknown { .. });
        if !unanswered || self.away().is_none() {
            return error;
        }
        let name = self.state().network(network).map_or_else(|_| network.to_owned(), |n| n.name.to_string());
        Error::Away { network: name, reason: source.to_string() }
    }

    /// Notes that the shared store did not answer, if that is what the error says. That it does again is for the
    /// follower alone to say, who then makes up for what was missed.
    pub(crate) fn store_failed(&self, error: &store::Error) {
        let Some(shared) = &self.shared else { return };
        if !matches!(error, store::Error::Unavailable { .. } | store::Error::Unknown { .. }) {
            return;
        }
        shared.note_away(error, || {
            self.emit(Notice::StoreUnreachable, "", &self.this_host.store_name, &[("reason", error.to_string())]);
        });
    }

    /// Takes over everything that the store has; the watch that goes on from there. None: look again.
    fn list_shared(&self) -> Result<Option<Watch>, store::Error> {
        let Some(shared) = &self.shared else { return Ok(None) };
        let mut scope = shared.scope();
        let (listed, watch) = self.watch_followed(&mut scope)?;
        if self.is_replaced(&listed) {
            drop(scope);
            let (entries, revision) = self.store.list("")?;
            tracing::warn!(revision, "shared store was restored or replaced; rewriting this host's records");
            // Until that is over, attaches are refused on a host that has just started.
            let why = "the store was restored or replaced, and hosts are rewriting their records";
            shared.explain(why);
            self.reassert(&entries)?;
            self.count_anew()?;
            // Others do the same: what they hold is in the tables until then.
            self.settle_down();
            self.assert_for_absent()?;
            self.state().sync.seen = 0;
            return Ok(None);
        }
        let first = self.state().sync.first_pending;
        self.take_over(&listed, Some(scope))?;
        if first {
            // The start was without the store: only now it is known whose everything is.
            self.reconcile_all();
            self.watch_sandboxes();
        }
        Ok(Some(watch))
    }

    /// Whether the store was restored from a copy, or is another one.
    fn is_replaced(&self, listed: &Listed) -> bool {
        listed.revision < self.state().sync.seen || self.is_wiped(&listed.entries)
    }

    /// Whether this is not what this host has seen of the store: a key that is never deleted is not in it.
    fn is_wiped(&self, entries: &[Entry]) -> bool {
        self.state().addresses.revision.is_some() && !entries.iter().any(|e| e.key == records::ADDRESS_SPACE)
    }

    /// Puts this host on record for good, before it has anything that others might have to release.
    fn make_known(&self) -> Result<(), store::Error> {
        let host = self.this_host();
        self.store.commit(Txn::new().put(records::known_key(&self.this_host.id), records::json(&host))).map(drop)
    }

    fn take_over(&self, listed: &Listed, scope: Option<WatchScope<'_>>) -> Result<(), store::Error> {
        let entries = &listed.entries;
        let known = records::known_key(&self.this_host.id);
        if !entries.iter().any(|e| e.key == known) {
            self.make_known()?;
        }
        self.make_gossip_key(entries)?;
        let mut tables = self.peer_tables();
        let changes = {
            let mut state = self.state();
            state.sync.postponed_networks.clear();
            let learned_by_gossip = crate::state::apply::forget_hints(&mut state);
            let mut changes = adopt(&mut state, &self.this_host.id, listed, false);
            for (network, mut ops) in learned_by_gossip {
                // First what the gossip had told, then what is true.
                let told = changes.peers.entry(network).or_default();
                ops.append(told);
                *told = ops;
            }
            state.sync.first_pending = false;
            state.sync.own_endpoints.clear();
            changes
        };
        self.program_changes(&mut tables, &changes);
        drop((tables, scope));
        let tell = || self.emit(Notice::StoreReachable, "", &self.this_host.store_name, &[]);
        let back = self.shared.as_ref().is_some_and(|shared| shared.note_back(tell));
        self.follow_changes(changes);
        self.keep_view(entries, listed.revision);
        if back {
            self.make_up();
        }
        Ok(())
    }

    /// What had to wait for the store.
    fn make_up(&self) {
        self.drain_outbox();
        self.forget_unfounded();
        if let Err(error) = self.settle_stale() {
            tracing::warn!(%error, "failed to clean up an interrupted operation; will retry");
        }
    }

    /// The next changes, if there are any in a moment. None: the store is to be listed.
    fn follow_shared(&self, mut at: Following) -> Result<Option<Following>, store::Error> {
        let Some(shared) = self.shared.as_ref().filter(|s| s.is_reachable()) else {
            // Somebody was refused: whether the store is back, a list tells.
            return Ok(None);
        };
        let Some(mut batch) = at.watch.recv_timeout(TURN)? else {
            if shared.owes.swap(false, Ordering::SeqCst) {
                self.drain_outbox();
            }
            // One of ours may have made room for a network that could not be taken over.
            let refused = !self.state().sync.postponed_networks.is_empty();
            let tries = if refused { shared.refusals.load(Ordering::SeqCst) } else { 0 };
            shared.refusals.store(tries, Ordering::SeqCst);
            if refused && at.listed.elapsed() > PAUSE * (1 << tries.min(7)) {
                shared.refusals.store(tries + 1, Ordering::SeqCst);
                return Ok(None);
            }
            if shared.relist.swap(false, Ordering::SeqCst) {
                return Ok(None);
            }
            if at.compared.elapsed() > self.this_host.lease_ttl / 3 {
                at.compared = Instant::now();
                // The watches of a store that was restored or replaced are silent.
                let (entries, revision) = self.store.list(records::HOSTS)?;
                if revision < self.state().sync.seen || self.misses_hosts(&entries) || self.state().follows_too_much() {
                    return Ok(None);
                }
                self.assert_unrecorded();
                self.renew_locators()?;
                let removed = self.state().sync.removed.clone();
                removed.into_iter().for_each(|removed| self.honour_removal(removed));
            }
            return Ok(Some(at));
        };
        // What has come meanwhile is programmed together.
        while batch.events.len() < 4096 {
            let Some(more) = at.watch.try_recv()? else { break };
            batch = joined(batch, more);
        }
        let last = batch.events.iter().rev().find(|e| e.key == records::ADDRESS_SPACE);
        if last.is_some_and(|e| e.kind == EventKind::Delete) {
            // Nobody deletes this but whoever deletes everything: a list tells what is left.
            return Ok(None);
        }
        let mut tables = self.peer_tables();
        let changes = apply(&mut self.state(), &self.this_host.id, &batch.events, batch.revision);
        self.program_changes(&mut tables, &changes);
        drop(tables);
        let relist = changes.relist;
        self.follow_changes(changes);
        self.keep_changes(&batch);
        Ok((!relist).then_some(at))
    }

    /// Whether a host that lives as far as this one has heard is not in the list of those that do.
    fn misses_hosts(&self, entries: &[Entry]) -> bool {
        let state = self.state();
        let mut alive = state.hosts.values().filter(|h| h.missing_since.is_none());
        alive.any(|h| !entries.iter().any(|e| e.key == records::host_key(&h.host.id)))
    }

    pub(crate) fn program_changes(&self, tables: &mut LazyEntries, changes: &Changes) {
        for (network, ops) in &changes.peers {
            self.program_peers(tables, network, ops);
        }
    }

    /// Makes the kernel follow what others did.
    fn follow_changes(&self, changes: Changes) {
        if changes.unregistered {
            self.register_again();
        }
        if let Some(Err(error)) = changes.unknown.then(|| self.make_known()) {
            self.store_failed(&error);
        }
        if let Some(removed) = changes.removed_here {
            self.honour_removal(removed);
        }
        // Endpoints first: a network goes when nothing is on it.
        for id in &changes.lost {
            self.record_lost(id);
        }
        for network in &changes.removed {
            self.network_removed_elsewhere(network);
        }
        for network in &changes.shims_lost {
            self.shim_lost(network);
        }
        for host in &changes.hosts {
            self.host_changed(host);
        }
    }

    /// A network that another host removed: what this host made for it goes.
    fn network_removed_elsewhere(&self, network: &Network) {
        // Nobody finds it any more; who found it before fails at the store, and is waited for.
        self.state().networks.enter(&network.id, Phase::Removing);
        self.await_endpoints(network);
        let is_used = {
            let mut state = self.state();
            let used = !state.endpoints.on(&network.id).is_empty();
            if used {
                state.networks.enter(&network.id, Phase::Ready);
            }
            used
        };
        if is_used {
            // Nobody removes a network that has endpoints: its record was lost.
            return self.network_lost(network);
        }
        let locks = network.parent.iter().flat_map(|parent| self.chain_locks(parent));
        let _mine = self.locks.take(locks.chain([Lock::Network(network.id.clone())]).collect::<Vec<_>>());
        let parents = {
            let state = self.state();
            if !state.networks.contains_key(&network.id) {
                return;
            }
            let mut parents = state.unneeded_parents(network);
            parents.reverse();
            parents
        };
        if let Err(error) = self.withdraw_local(network, &parents) {
            tracing::error!(network = %network.name, %error, "failed to clean up a network that another host removed");
        }
        self.emit(Notice::NetworkRemove, network.id.as_str(), network.name.as_str(), &[]);
    }

    /// At the start: takes the shared store's content over, or the last view of it.
    pub(crate) fn load_shared(&self) -> Result<(), Error> {
        let (entries, kept) = self.last_view()?;
        let own = self.load_own_records(&entries)?;
        {
            let mut state = self.state();
            state.sync.first_pending = true;
            (state.sync.own_endpoints, state.addresses.shims) = (own.endpoints, own.shims);
            // The kernel is compared as a whole afterwards.
            adopt(&mut state, &self.this_host.id, &Listed { entries, revision: 0, parts: Followed::default() }, true);
            state.sync.seen = kept;
        }
        self.load_outbox()?;
        let away = |error| {
            self.store_failed(&error);
            tracing::warn!(%error, "shared store is unreachable; using the cached snapshot");
        };
        match self.list_followed(|_, _| Ok(())) {
            // A store that was restored is for the follower's patience: until then the last view stands.
            Ok(listed) if self.is_replaced(&listed) => {}
            Ok(listed) => self.take_over(&listed, None).unwrap_or_else(away),
            Err(error) => away(error),
        }
        Ok(())
    }

    /// After the store lost records: this host's own are written again where they are missing, and those that came
    /// back from the dead go. A conflict is another host's right; any other error is to be tried again.
    fn reassert(&self, entries: &[Entry]) -> Result<(), store::Error> {
        let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
        let removed = self.is_removed(entries)?;
        let (networks, endpoints, stale_records) = {
            let state = self.state();
            let mine = state
                .endpoints
                .values()
                .filter(|e| !state.endpoints.is_changing(&e.id) && !state.outbox.is_queued(&e.id));
            let endpoints: Vec<_> =
                mine.filter_map(|e| Some((state.networks.get(&e.network)?.clone(), e.clone()))).collect();
            // All hosts do this: whoever comes first writes a network.
            let networks: Vec<_> = state.ready_networks().cloned().collect();
            (networks, endpoints, crate::state::apply::stale_records(&state, &self.this_host.id, entries))
        };
        for txn in stale_records {
            self.assert_one("previously deleted record", self.store.commit(txn))?;
        }
        for network in networks.iter().filter(|n| !present.contains(records::network_key(&n.id).as_str())) {
            let txn = records::put_network_record(network, self.network_record(network), None);
            self.assert_one(network.name.as_str(), self.store.commit(txn))?;
        }
        for (network, endpoint) in
            endpoints.iter().filter(|(_, e)| !removed && !present.contains(records::endpoint_key(e).as_str()))
        {
            let txn = records::put_endpoint(network, &self.stored_endpoint(endpoint), None);
            self.assert_one(endpoint.name.as_str(), self.store.commit(txn))?;
        }
        for txn in self.missing_shims(&present).into_iter().filter(|_| !removed) {
            self.assert_one("host access addresses", self.store.commit(txn))?;
        }
        if self.is_wiped(entries) {
            let txn = Txn::new().absent(records::ADDRESS_SPACE).put(records::ADDRESS_SPACE, self.this_host.id.as_str());
            self.assert_one("address space", self.store.commit(txn))?;
        }
        Ok(())
    }

    /// After the others had their time: writes again what hosts held that are not back, as far as this one knows. Their
    /// containers may run without a daemon, and nobody else keeps their addresses from being given out.
    fn assert_for_absent(&self) -> Result<(), store::Error> {
        if self.is_stopping() {
            return Ok(());
        }
        let (entries, _) = self.store.list("")?;
        let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
        let has = |key: String| present.contains(key.as_str());
        let held: Vec<_> = {
            let state = self.state();
            let absent = |id| !has(records::host_key(id)) && !has(records::removed_key(id));
            let lost = state.remote.values().filter(|e| absent(&e.host) && !has(records::endpoint_key(e)));
            let with_host = |e: &Endpoint| {
                Some((state.networks.get(&e.network)?.clone(), state.hosts.get(&e.host)?.host.clone(), e.clone()))
            };
            lost.filter_map(with_host).collect()
        };
        for (network, host, endpoint) in held {
            // Without it `host rm` would not find the host.
            let key = records::known_key(&host.id);
            let known = Txn::new().absent(key.clone()).put(key, records::json(&host));
            self.assert_one(&host.name, self.store.commit(known))?;
            let txn = records::put_endpoint(&network, &endpoint, None);
            self.assert_one(endpoint.name.as_str(), self.store.commit(txn))?;
        }
        Ok(())
    }

    /// Takes over the revisions of the store as it is now, so that attaches go on while the hosts assert their records.
    fn count_anew(&self) -> Result<(), store::Error> {
        let (entries, _) = self.store.list("")?;
        let revisions: std::collections::BTreeMap<&str, u64> =
            entries.iter().map(|e| (e.key.as_str(), e.revision)).collect();
        let mut state = self.state();
        let State { networks, endpoints, addresses, .. } = &mut *state;
        let now = |key: String| revisions.get(key.as_str()).copied();
        networks.count_anew(|id| now(records::network_key(id)));
        endpoints.count_anew(|endpoint| now(records::endpoint_key(endpoint)));
        addresses.revision = now(records::ADDRESS_SPACE.to_owned());
        Ok(())
    }

    fn assert_one(&self, record: &str, outcome: Result<store::Commit, store::Error>) -> Result<(), store::Error> {
        match outcome {
            Ok(commit) => tracing::warn!(record, revision = commit.revision, "resynchronized store record"),
            Err(error) if error.is_conflict() => {
                tracing::info!(record, "record already exists or has changed in the store; nothing to restore")
            }
            Err(error) => {
                tracing::warn!(record, %error, "failed to resynchronize store record");
                return Err(error);
            }
        }
        Ok(())
    }

    /// Gives the other hosts the time of a lease to assert their records after the store was restored.
    fn settle_down(&self) {
        let until = Instant::now() + self.this_host.lease_ttl;
        while Instant::now() < until && !self.is_stopping() {
            std::thread::sleep(TURN);
        }
    }
}

fn joined(mut first: Batch, more: Batch) -> Batch {
    first.revision = more.revision;
    first.events.extend(more.events);
    first
}

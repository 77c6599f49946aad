//! Tracks the current policies.
//!
//! A host never falls back to fewer rules by accident. It keeps the latest version that it has seen when the record is
//! lost, older or invalid, and it isolates all networks if it has seen no valid version at all.

use std::collections::BTreeSet;
use std::sync::Arc;

use ipnet::IpNet;
use model::Network;
use parking_lot::Mutex;
use policy::{Compiled, Peer, Policy, Subnets, internet};
use store::{Entry, EventKind, Txn};

use crate::Error;
use crate::context::Context;
use crate::managers::policy::docker_names::DockerNames;
use crate::managers::policy::record::PolicyRecord;
use crate::registry::change::Change;
use crate::registry::{Registry, trust};
use crate::schema::{POLICY, access, keys};

/// The name under which `explain` and `status` show the substitute for an invalid record.
const UNREADABLE: &str = "(invalid policy record)";
/// The local store key that holds the last valid record while the shared store's record is invalid.
const FALLBACK: &str = "policy-fallback/";

/// The latest policies that this host knows. Its lock is taken after the registry's.
#[derive(Default)]
pub(super) struct PolicySource(Mutex<State>);

#[derive(Default)]
struct State {
    record: Arc<PolicyRecord>,
    /// The networks that the rules of `record` name as peers, and [`internet::LOCAL`] if they name the internet.
    peer_networks: BTreeSet<String>,
    docker_names: DockerNames,
    /// Whether `docker_names` must be found again.
    must_review_networks: bool,
    compiled: Arc<Compiled>,
    /// Whether `compiled` belongs to an earlier record.
    is_outdated: bool,
    /// Whether the store's record is invalid.
    is_invalid: bool,
    /// Whether the store may have lost `record`.
    is_lost: bool,
    /// Whether `record` was read from a store, or is known to be absent there.
    is_known: bool,
    /// The generation of the record under [`FALLBACK`].
    fallback: Option<u64>,
}

impl State {
    fn has_only_invalid_record(&self) -> bool {
        self.is_invalid && !self.is_known
    }

    fn compile(&mut self, subnets: Subnets) -> Arc<Compiled> {
        if self.is_outdated || *self.compiled.subnets() != subnets {
            self.is_outdated = false;
            self.compiled = Arc::new(Compiled::new(self.docker_names.apply(&self.record.policies), subnets));
        }
        Arc::clone(&self.compiled)
    }
}

impl PolicySource {
    /// Returns the policies to enforce. The result is the same `Arc` until they or their peer networks change.
    ///
    /// The caller must not hold the registry lock.
    pub(super) fn compiled(&self, cx: &Context) -> Arc<Compiled> {
        let mut state = self.0.lock();
        if state.peer_networks.is_empty() && !state.must_review_networks && !state.has_only_invalid_record() {
            return state.compile(Subnets::new());
        }
        drop(state);

        let registry = cx.registry.lock();
        let mut state = self.0.lock();
        if state.has_only_invalid_record() {
            let networks = registry.networks.values().map(|network| network.name.to_string()).collect();
            let substitute = vec![Policy::deny_all(UNREADABLE, networks)];
            if state.compiled.policies() != substitute {
                state.compiled = Arc::new(Compiled::new(substitute, Subnets::new()));
                state.is_outdated = true;
            }
            return Arc::clone(&state.compiled);
        }

        if state.must_review_networks {
            state.must_review_networks = false;
            let found = DockerNames::find(&registry, &state.record.policies);
            if found != state.docker_names {
                state.docker_names = found;
                state.is_outdated = true;
            }
        }

        let mut subnets = Subnets::new();
        for network in state.peer_networks.iter().filter_map(|name| registry.networks.named(name)) {
            let prefixes = prefixes_of(&registry, network);
            if !prefixes.is_empty() {
                subnets.insert(network.name.to_string(), prefixes);
            }
        }
        if state.peer_networks.contains(internet::LOCAL) {
            let managed = registry.networks.values().flat_map(|network| prefixes_of(&registry, network));
            let local = managed.chain(registry.addresses.excluded.connected.iter().copied());
            subnets.insert(internet::LOCAL.into(), internet::local_prefixes(local));
        }
        state.compile(subnets)
    }

    /// Makes the next call of [`Self::compiled`] take new and renamed networks into account.
    pub(super) fn review_networks(&self) {
        let mut state = self.0.lock();
        state.must_review_networks = state.record.generation > 0;
    }

    /// Returns whether a network is isolated because its name in Docker is unknown, as of [`Self::compiled`].
    pub(super) fn is_in_doubt(&self, network: &str) -> bool {
        self.0.lock().docker_names.is_in_doubt(network)
    }

    /// Returns the latest valid record. It may be called under the registry lock.
    pub(super) fn record(&self) -> Arc<PolicyRecord> {
        Arc::clone(&self.0.lock().record)
    }

    /// Returns whether the store's record is invalid.
    pub(super) fn is_invalid(&self) -> bool {
        self.0.lock().is_invalid
    }

    /// Reads the record of a single host at startup. In a cluster, the cached snapshot and the watch deliver it.
    pub(super) fn load(&self, cx: &Context) -> Result<(), Error> {
        let fallback = cx.local.get(FALLBACK).map_err(Error::store("read", FALLBACK))?;
        if let Some(record) = fallback.and_then(|entry| PolicyRecord::parse(&entry.value).ok()) {
            self.0.lock().fallback = Some(record.generation);
            self.adopt(record);
        }

        if cx.records.is_standalone() {
            self.refresh(cx)?;
        }
        Ok(())
    }

    /// Keeps the last valid record across restarts for as long as the store's record is invalid.
    pub(super) fn save_fallback(&self, cx: &Context) -> Result<(), Error> {
        let state = self.0.lock();
        let generation = (state.is_invalid && state.is_known).then_some(state.record.generation);
        if generation == state.fallback {
            return Ok(());
        }
        let txn = match generation {
            Some(_) => Txn::new().put(FALLBACK, state.record.to_json()),
            None => Txn::new().delete(FALLBACK),
        };
        drop(state);

        access::commit_to(&*cx.local, "cache", "the policies", txn)?;
        self.0.lock().fallback = generation;
        Ok(())
    }

    /// Reads the record from the store without waiting for the watch, and returns its entry.
    pub(super) fn refresh(&self, cx: &Context) -> Result<Option<Entry>, Error> {
        let entry = cx.store.get(POLICY).map_err(cx.records.failed("read", "the policies"))?;
        self.observe(entry.as_ref().map(|entry| entry.value.as_slice()));
        Ok(entry)
    }

    /// Follows one change of the shared store.
    pub(super) fn track(&self, change: &Change) {
        match change {
            Change::Record(event) if event.key == POLICY => match &event.kind {
                EventKind::Put(value) => self.observe(Some(value)),
                EventKind::Delete => self.observe(None),
            },
            Change::Resync(listing) if listing.is_missing(POLICY) => self.observe(None),
            _ => {}
        }
    }

    /// Switches to `record`, unless a later one is known.
    pub(super) fn adopt(&self, record: PolicyRecord) {
        let mut state = self.0.lock();
        state.is_known = true;
        state.is_invalid = false;
        state.is_lost = record.generation < state.record.generation;

        if !state.is_lost && *state.record != record {
            state.peer_networks = record.policies.iter().flat_map(Policy::peer_networks).cloned().collect();
            let has_internet =
                record.policies.iter().flat_map(Policy::peers).any(|peer| matches!(peer, Peer::Internet(_)));
            if has_internet {
                state.peer_networks.insert(internet::LOCAL.into());
            }
            state.record = Arc::new(record);
            state.is_outdated = true;
            state.must_review_networks = true;
        }
    }

    /// Writes the record again if the store has lost it, or was restored from an earlier backup.
    pub(super) fn restore(&self, cx: &Context) -> Result<(), Error> {
        let is_lost = || self.0.lock().is_lost;
        if !is_lost() || cx.records.outage().is_some() {
            return Ok(());
        }

        // A late watch event also looks like a loss, so read the record again.
        let entry = self.refresh(cx)?;
        if !is_lost() {
            return Ok(());
        }

        match cx.store.commit(self.record().replace(entry.as_ref())) {
            Err(error) if !error.is_conflict() => Err(Error::store("restore", "the policies")(error)),
            _ => Ok(()),
        }
    }

    fn observe(&self, value: Option<&[u8]>) {
        let parsed = match value {
            Some(value) => PolicyRecord::parse(value),
            None => Ok(PolicyRecord::default()),
        };
        match parsed {
            Ok(record) => self.adopt(record),
            Err(error) => {
                keys::log_invalid_record(&error);
                let mut state = self.0.lock();
                state.is_invalid = true;
                state.is_lost = false;
            }
        }
    }
}

/// Returns the subnets of `network`, and the prefixes that its routers advertise to this host or its containers.
fn prefixes_of(registry: &Registry, network: &Network) -> Vec<IpNet> {
    let subnets = trust::accepted_subnets(registry, network);
    if !network.follows_router() {
        return subnets;
    }

    let mut prefixes = registry.endpoints.learned_prefixes(&network.id);
    let host = &registry.addresses.excluded;
    // On a host at another site, the interface with the parent's name leads elsewhere.
    let is_on_lan =
        registry.endpoints.count_on(&network.id) > 0 || host.connected.iter().any(|own| subnets.contains(&own.trunc()));
    if is_on_lan && let Some(parent) = &network.parent {
        prefixes.extend(host.advertised.iter().filter(|(link, _)| link == parent.as_str()).map(|(_, prefix)| *prefix));
    }
    prefixes.extend(subnets);
    prefixes.into_iter().collect()
}

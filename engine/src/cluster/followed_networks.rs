//! Knowing who is on a network of a shared store: for good where this host has endpoints, for the moment where somebody
//! asks ([`crate::state::followed`]).

use crate::parts::reachability::WatchScope;
use crate::records::believed;
use crate::state::apply::apply;
use crate::state::followed::{Followed, Listed, of_all, of_network};
use crate::state::needed::is_dockers;
use crate::{Engine, Error, records};
use model::{Endpoint, Network};
use store::{Batch, Entry, Event, EventKind, Watch};

impl Engine {
    /// Reads what this host follows, and watches it from then on.
    pub(crate) fn watch_followed(&self, scope: &mut WatchScope<'_>) -> Result<(Listed, Watch), store::Error> {
        **scope = None;
        if !self.store.capabilities().several_prefixes {
            let (entries, revision) = self.store.list("")?;
            let watch = self.store.watch("", Some(revision))?;
            return Ok((Listed { entries, revision, parts: Followed::everything() }, watch));
        }
        let mut watch: Option<Watch> = None;
        let listed = self.list_followed(|prefix, revision| {
            match &watch {
                None => watch = Some(self.store.watch(prefix, Some(revision))?),
                Some(watch) => watch.scope().ok_or(store::Error::Closed)?.add(prefix, revision),
            }
            Ok(())
        })?;
        // There is always something that every host follows.
        let watch = watch.ok_or(store::Error::Closed)?;
        **scope = watch.scope();
        Ok((listed, watch))
    }

    /// Reads what this host follows, part by part; `found` is told of each, and of its revision.
    pub(crate) fn list_followed(
        &self,
        mut found: impl FnMut(&str, u64) -> Result<(), store::Error>,
    ) -> Result<Listed, store::Error> {
        let mut listed = Listed { entries: Vec::new(), revision: u64::MAX, parts: Followed::default() };
        let mut list = |listed: &mut Listed, prefix: &str| {
            if listed.parts.add(prefix) {
                let (entries, revision) = self.store.list(prefix)?;
                found(prefix, revision)?;
                listed.entries.extend(entries);
                listed.revision = listed.revision.min(revision);
            }
            Ok(())
        };
        for prefix in of_all(&self.this_host.id) {
            list(&mut listed, &prefix)?;
        }
        let needed = self.state().needed_networks();
        let networks = listed.entries.iter().filter(|e| e.key.starts_with(records::NETWORKS));
        let networks: Vec<Network> = networks.filter_map(|e| believed::network(&e.key, &e.value).ok()).collect();
        for network in networks.iter().filter(|n| needed.contains(&n.id) || is_dockers(n, &self.this_host.id)) {
            for prefix in of_network(network, &self.this_host.id) {
                list(&mut listed, &prefix)?;
            }
            listed.parts.ask_for(&network.id);
        }
        Ok(listed)
    }

    /// Sees to it that this host knows who is on a network and which addresses are taken there, and hears of changes.
    /// While the store is away it goes by what it knows.
    pub(crate) fn follow_network(&self, network: &Network) -> Result<(), Error> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let is_known = || {
            let followed = &mut self.state().sync.followed;
            followed.ask_for(&network.id);
            followed.covers_network(&network.id)
        };
        if is_known() || self.away().is_some() {
            return Ok(());
        }
        let scope = shared.scope();
        if is_known() {
            return Ok(());
        }
        let failed = |error| {
            self.store_failed(&error);
            Error::store("list the endpoints of network", &network.name)(error)
        };
        for prefix in of_network(network, &self.this_host.id) {
            if self.state().sync.followed.covers(&prefix) {
                continue;
            }
            let (entries, revision) = self.store.list(&prefix).map_err(failed)?;
            self.take_in(&prefix, entries);
            if let Some(scope) = &*scope {
                scope.add(&prefix, revision);
            }
        }
        Ok(())
    }

    /// Takes over a part of the store that was not followed before.
    fn take_in(&self, prefix: &str, entries: Vec<Entry>) {
        let mut tables = self.peer_tables();
        let (batch, changes) = {
            let mut state = self.state();
            let put = |e: Entry| Event { key: e.key, kind: EventKind::Put(e.value), revision: e.revision };
            let batch = Batch { revision: state.sync.seen, events: entries.into_iter().map(put).collect() };
            state.sync.followed.add(prefix);
            let changes = apply(&mut state, &self.this_host.id, &batch.events, batch.revision);
            (batch, changes)
        };
        self.program_changes(&mut tables, &changes);
        drop(tables);
        self.keep_changes(&batch);
    }

    /// The endpoints of other hosts on networks that this one does not follow, as they are in the store now. None
    /// while it is away.
    pub(crate) fn unfollowed_endpoints(&self) -> Vec<Endpoint> {
        let is_partial = || {
            let state = self.state();
            state.ready_networks().any(|network| !state.sync.followed.covers_network(&network.id))
        };
        if !self.is_shared() || self.away().is_some() || !is_partial() {
            return Vec::new();
        }
        let mut endpoints = self.stored_endpoints().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to list endpoints on other hosts");
            Vec::new()
        });
        let state = self.state();
        endpoints.retain(|e| e.host != self.this_host.id && !state.sync.followed.covers_network(&e.network));
        endpoints
    }
}

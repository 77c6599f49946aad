//! Lists the containers of the hosts that send no report, even while the store does not respond.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use model::HostId;
use model::view::StoreState;
use topology::{Endpoint, Inventory, Topology};

use crate::app::App;
use crate::app::topology_cache::LastKnown;

/// Time to wait for the store's endpoints. A store that has just failed blocks reads until the engine notices.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the networks with the endpoints of all hosts, or with their last known ones if the store is slow or down.
pub(super) fn read(app: &App, this: &HostId) -> Inventory {
    let engine = Arc::clone(&app.engine);
    let (sender, receiver) = mpsc::channel();
    // If the thread cannot start, the sender is dropped and the wait ends immediately.
    let _ = thread::Builder::new().name("topology".into()).spawn(move || sender.send(engine.networks()));

    let mut inventory = match receiver.recv_timeout(TIMEOUT) {
        Ok(networks) if is_readable(app) => Inventory::new(this, &networks),
        _ => {
            let mut inventory = Inventory::new(this, &app.engine.cached_networks());
            app.topology.last_known.complete(&mut inventory, this);
            inventory
        }
    };
    app.topology.last_known.recall_names(&mut inventory);
    inventory
}

/// Returns whether the engine reads the store. Otherwise, it lists only the endpoints of the networks that it watches.
pub(super) fn is_readable(app: &App) -> bool {
    matches!(app.engine.store_state(), StoreState::Reachable { .. } | StoreState::Full { .. })
}

impl LastKnown {
    pub(super) fn remember(&self, topology: &Topology) {
        self.0.lock().clone_from(&topology.endpoints);
    }

    /// Adds the `.local` names that the endpoints had last. The store does not have them, and a service is listed by
    /// its name, so it would otherwise seem to be replaced by another when its host stops responding.
    fn recall_names(&self, inventory: &mut Inventory) {
        let known = self.0.lock();
        let names: BTreeMap<_, _> = known.iter().map(|endpoint| (&endpoint.id, &endpoint.mdns_names)).collect();
        for endpoint in &mut inventory.endpoints {
            if let Some(names) = names.get(&endpoint.id) {
                endpoint.mdns_names.clone_from(names);
            }
        }
    }

    /// Adds the endpoints of other hosts on the networks for which `inventory` has none. This host watches the networks
    /// that have some, so its own records of those are more recent.
    pub(super) fn complete(&self, inventory: &mut Inventory, this: &HostId) {
        let watched: BTreeSet<_> = inventory.endpoints.iter().map(|endpoint| endpoint.network.clone()).collect();
        for endpoint in &*self.0.lock() {
            if endpoint.host != *this && !watched.contains(&endpoint.network) {
                inventory.endpoints.push(Endpoint { findings: Vec::new(), ..endpoint.clone() });
            }
        }
    }
}

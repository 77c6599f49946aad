//! Records of a single host, which are all in its embedded store.

use std::sync::Arc;

use model::view::StoreState;
use model::{HostId, Network, NetworkId, ProvisionedLink, Vni};
use store::{Entry, Pending, Store};

use crate::records::{Records, export, store_health};
use crate::{Error, schema};

/// The [`Records`] of a host that is the only writer of its store.
pub(crate) struct LocalRecords {
    store: Arc<dyn Store>,
    host: HostId,
}

impl LocalRecords {
    pub(crate) fn new(store: Arc<dyn Store>, host: HostId) -> Self {
        Self { store, host }
    }
}

impl Records for LocalRecords {
    fn store_state(&self) -> StoreState {
        store_health(&*self.store)
    }

    fn prepare_export(&self, entries: &mut Vec<Entry>) {
        export::to_cluster_layout(entries, &self.host);
    }

    fn first_vni(&self, network: &NetworkId) -> Vni {
        Vni::from_random(plan::LinkTag::of(network.as_str()).0)
    }

    fn submit_network(
        &self,
        network: &Network,
        parents: &[ProvisionedLink],
        _space: Option<u64>,
    ) -> Result<Pending, Error> {
        Ok(self.store.submit(schema::put_parents(schema::put_network(network, None), parents)))
    }

    fn submit_network_removal(&self, network: &Network, parents: &[ProvisionedLink]) -> Pending {
        self.store.submit(schema::delete_parents(schema::delete_network(network), parents))
    }
}

//! Describes this host without reading the shared store, so that all hosts of a cluster can be polled.

use model::view::NetworkView;

use crate::context::Context;
use crate::managers::set::Managers;
use crate::views::objects;

/// A handle for reading this host's own state. Its cost does not depend on the size of the cluster.
#[derive(Clone, Copy)]
pub struct LocalView<'a> {
    cx: &'a Context,
    managers: &'a Managers,
}

impl<'a> LocalView<'a> {
    pub(crate) fn new(cx: &'a Context, managers: &'a Managers) -> Self {
        Self { cx, managers }
    }

    /// Lists all networks by name, with only this host's endpoints. Address counts are complete only for the networks
    /// that this host uses.
    pub fn networks(self) -> Vec<NetworkView> {
        objects::list_networks_with_local_endpoints(self.cx, self.managers)
    }

    /// Returns the store's type and location.
    pub fn store_name(self) -> &'a str {
        &self.cx.config.store_name
    }
}

//! Records where a network came from: the runtime that defined it, and whether root created it on this host. Only such
//! a network may take over host interfaces or routes.

use std::collections::BTreeMap;

use model::{Network, NetworkId, Runtime};
use store::Txn;

/// Returns whether a CNI configuration defined the network that has `labels`.
pub(crate) fn is_defined_by_cni(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(&Runtime::Cni.network_label())
}

/// Returns the local store key that marks a host-access or passthru network as created on this host.
pub(crate) fn origin_marker_key(network: &NetworkId) -> String {
    format!("origin/{network}/")
}

pub(crate) fn is_passthru(network: &Network) -> bool {
    network.settings.driver.traits().takes_parent
}

/// Returns whether `network` adds host routes (host access) or takes over its parent interface (passthru).
pub(crate) fn affects_host_networking(network: &Network) -> bool {
    network.settings.host_access || is_passthru(network)
}

/// Extends `txn` to mark `network` as created on this host, if it affects host networking.
pub(crate) fn put_origin_marker(txn: Txn, network: &Network) -> Txn {
    if affects_host_networking(network) { txn.put(origin_marker_key(&network.id), "") } else { txn }
}

/// Extends `txn` to delete the mark written by [`put_origin_marker`].
pub(crate) fn delete_origin_marker(txn: Txn, network: &Network) -> Txn {
    if affects_host_networking(network) { txn.delete(origin_marker_key(&network.id)) } else { txn }
}

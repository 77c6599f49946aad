//! Marks the networks that root created on this host, which may take over host interfaces or routes.

use model::{Network, NetworkId};
use store::Txn;

/// Networks that were made on this host, in its own store; those alone that take something from the host.
pub(crate) fn made_here_key(network: &NetworkId) -> String {
    format!("made-here/{network}/")
}

pub(crate) fn is_passthru(network: &Network) -> bool {
    network.settings.driver.traits().takes_parent
}

/// Whether a network takes something from the hosts that it is used on.
pub(crate) fn takes_from_host(network: &Network) -> bool {
    network.settings.host_access || is_passthru(network)
}

/// Notes that root makes this network on this host.
pub(crate) fn note_made_here(txn: Txn, network: &Network) -> Txn {
    if takes_from_host(network) { txn.put(made_here_key(&network.id), "") } else { txn }
}

/// Forgets it.
pub(crate) fn forget_made_here(txn: Txn, network: &Network) -> Txn {
    if takes_from_host(network) { txn.delete(made_here_key(&network.id)) } else { txn }
}

//! The local host's identity and underlay address.

use std::net::{IpAddr, SocketAddr};

use model::{ErrorCode, HostId, NamespaceId};
use parking_lot::Mutex;
use store::{Store, Txn};

use crate::config::{EngineConfig, HostConfig};
use crate::{Error, system};

/// Key of the host ID in the embedded store.
pub(crate) const ID: &str = "host-id/";

/// This host's current underlay addresses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostAddress {
    pub(crate) vtep: Option<IpAddr>,
    /// The address on this host's interface, which differs from `vtep` behind one-to-one NAT.
    pub(crate) local: Option<IpAddr>,
    pub(crate) gossip: Option<SocketAddr>,
}

/// The local host's identity. Only the address can change after startup.
#[derive(Debug)]
pub(crate) struct ThisHost {
    pub(crate) id: HostId,
    pub(crate) name: String,
    /// The network namespace that the daemon is in.
    pub(crate) namespace: NamespaceId,
    address: Mutex<HostAddress>,
}

impl ThisHost {
    pub(crate) fn new(id: HostId, namespace: NamespaceId, config: &EngineConfig) -> Self {
        let HostConfig { name, vtep, gossip } = config.host.clone();
        Self {
            id,
            name,
            namespace,
            address: Mutex::new(HostAddress { vtep, local: config.local_address.or(vtep), gossip }),
        }
    }

    /// Returns whether the LAN may know this host as `label`. DHCP turns underscores into hyphens.
    pub(crate) fn is_called(&self, label: &str) -> bool {
        let label = label.replace('_', "-");
        [kernel::hostname(), self.name.clone()].iter().any(|name| {
            let first = name.split('.').next().unwrap_or_default();
            first.replace('_', "-").eq_ignore_ascii_case(&label)
        })
    }

    /// Returns a copy of the addresses. Returning a guard would deadlock a statement that calls this twice.
    pub(crate) fn address(&self) -> HostAddress {
        *self.address.lock()
    }

    /// Replaces the underlay addresses and returns the previous ones.
    pub(crate) fn replace_address(&self, new: HostAddress) -> HostAddress {
        std::mem::replace(&mut *self.address.lock(), new)
    }

    /// Returns this host's underlay address, or `None` if it is not configured.
    pub(crate) fn vtep(&self) -> Option<IpAddr> {
        self.address().vtep
    }
}

/// Reads the host ID from the embedded store, generating and saving one on first use.
pub(crate) fn load_or_create_host_id(local: &dyn Store) -> Result<HostId, Error> {
    if let Some(entry) = local.get(ID).map_err(Error::store("read", "the host ID"))? {
        return Ok(String::from_utf8_lossy(&entry.value).parse::<HostId>()?);
    }

    let id = HostId::from_entropy(system::entropy()?);
    local.commit(Txn::new().absent(ID).put(ID, id.as_str())).map_err(Error::store("record", "the host ID"))?;
    Ok(id)
}

/// Fails if a managed cluster has removed this host, which must then not reuse the addresses that it remembers.
pub(crate) fn require_membership(config: &EngineConfig) -> Result<(), Error> {
    if !config.store_monitor.as_ref().is_some_and(|monitor| monitor.is_removed()) {
        return Ok(());
    }

    let message = "this host was removed from the cluster, so other hosts may use its containers' IP addresses; hint: \
                   remove the containers that were moved elsewhere, run `trunkline cluster leave`, and join with a \
                   new token";
    Err(Error::Conflict(ErrorCode::HostRemoved, message.into()))
}

//! This host: who it is, where it is reached, and how it is set up.

use crate::Error;
use crate::config::{EngineConfig, HostConfig};
use crate::system::entropy;
use ipnet::IpNet;
use model::{HostId, NamespaceId};
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use store::{Store, Txn};

/// Where this host's identifier is kept, in its own store.
pub(crate) const ID: &str = "host-id/";

/// Where this host is reached on the underlay, as it is now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostAddress {
    pub(crate) vtep: Option<IpAddr>,
    pub(crate) gossip: Option<SocketAddr>,
}

/// This host. All but its address is fixed from the start on.
#[derive(Debug)]
pub(crate) struct ThisHost {
    pub(crate) id: HostId,
    pub(crate) name: String,
    /// The network namespace that the daemon is in.
    pub(crate) namespace: NamespaceId,
    address: Mutex<HostAddress>,
    /// What the store is, for people.
    pub(crate) store_name: String,
    pub(crate) store_servers: Vec<SocketAddr>,
    pub(crate) egress_pool: Option<IpNet>,
    pub(crate) host_access: Vec<IpNet>,
    pub(crate) serves_docker: bool,
    pub(crate) lease_ttl: Duration,
    pub(crate) idle_peers: Duration,
    pub(crate) engine_grace: Duration,
    pub(crate) late_store: Duration,
}

impl ThisHost {
    pub(crate) fn new(id: HostId, namespace: NamespaceId, config: &EngineConfig) -> Self {
        let HostConfig { name, vtep, gossip } = config.host.clone();
        Self {
            id,
            name,
            namespace,
            address: Mutex::new(HostAddress { vtep, gossip }),
            store_name: config.store_name.clone(),
            store_servers: config.store_servers.clone(),
            egress_pool: config.egress_pool,
            host_access: config.host_access.clone(),
            serves_docker: config.serves_docker,
            lease_ttl: config.lease_ttl,
            idle_peers: config.idle_peers,
            engine_grace: config.engine_grace,
            late_store: config.late_store,
        }
    }

    /// A copy: a guard would live until the end of its statement, in which others ask for the address, too.
    pub(crate) fn address(&self) -> HostAddress {
        *self.address.lock()
    }

    /// Notes another address; the earlier one.
    pub(crate) fn move_to(&self, new: HostAddress) -> HostAddress {
        std::mem::replace(&mut *self.address.lock(), new)
    }

    /// Returns this host's underlay address, or `None` if it is not configured.
    pub(crate) fn vtep(&self) -> Option<IpAddr> {
        self.address().vtep
    }
}

/// This host's identifier, made if its store is new.
pub(crate) fn identity(local: &dyn Store) -> Result<HostId, Error> {
    let failed = || Error::store("read", "the host ID");
    if let Some(entry) = local.get(ID).map_err(failed())? {
        return Ok(String::from_utf8_lossy(&entry.value).parse::<HostId>()?);
    }
    let id = HostId::from_entropy(entropy()?);
    local.commit(Txn::new().absent(ID).put(ID, id.as_str())).map_err(Error::store("record", "the host ID"))?;
    Ok(id)
}

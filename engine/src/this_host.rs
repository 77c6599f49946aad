//! The local host's identity, underlay address and settings.

use crate::Error;
use crate::config::{EngineConfig, HostConfig, HostSigner, StoreMonitor, WireguardConfig};
use crate::system::entropy;
use ipnet::IpNet;
use model::{HostId, NamespaceId};
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use store::{Store, Txn};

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

/// The local host's identity and settings. Only the address can change after startup.
#[derive(Debug)]
pub(crate) struct ThisHost {
    pub(crate) id: HostId,
    pub(crate) name: String,
    /// The network namespace that the daemon is in.
    pub(crate) namespace: NamespaceId,
    address: Mutex<HostAddress>,
    pub(crate) last_underlay_mtu: Option<u32>,
    pub(crate) store_monitor: Option<Arc<dyn StoreMonitor>>,
    pub(crate) credential: Option<String>,
    /// Human-readable name of the store.
    pub(crate) store_name: String,
    pub(crate) store_servers: Vec<SocketAddr>,
    pub(crate) closed_ports: Vec<u16>,
    pub(crate) closed_host_ports: Vec<u16>,
    pub(crate) egress_pool: Option<IpNet>,
    pub(crate) host_access: Vec<IpNet>,
    pub(crate) auto_host_access: bool,
    pub(crate) wireguard: WireguardConfig,
    pub(crate) signer: Option<Arc<dyn HostSigner>>,
    pub(crate) serves_docker: bool,
    pub(crate) lease_ttl: Duration,
    pub(crate) peer_idle_timeout: Duration,
    pub(crate) runtime_grace_period: Duration,
    pub(crate) address_retention: Duration,
    pub(crate) store_startup_timeout: Duration,
    pub(crate) store_recovery_timeout: Duration,
}

impl ThisHost {
    pub(crate) fn new(id: HostId, namespace: NamespaceId, config: &EngineConfig) -> Self {
        let HostConfig { name, vtep, gossip } = config.host.clone();
        Self {
            id,
            name,
            namespace,
            address: Mutex::new(HostAddress { vtep, local: config.local_address.or(vtep), gossip }),
            last_underlay_mtu: config.last_underlay_mtu,
            store_monitor: config.store_monitor.clone(),
            credential: config.credential.clone(),
            store_name: config.store_name.clone(),
            store_servers: config.store_servers.clone(),
            closed_ports: config.closed_ports.clone(),
            closed_host_ports: config.closed_host_ports.clone(),
            egress_pool: config.egress_pool,
            host_access: config.host_access.clone(),
            auto_host_access: config.auto_host_access,
            wireguard: config.wireguard.clone(),
            signer: config.signer.clone(),
            serves_docker: config.serves_docker,
            lease_ttl: config.lease_ttl,
            peer_idle_timeout: config.peer_idle_timeout,
            runtime_grace_period: config.runtime_grace_period,
            address_retention: config.address_retention,
            store_startup_timeout: config.store_startup_timeout,
            store_recovery_timeout: config.store_recovery_timeout,
        }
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
    let failed = || Error::store("read", "the host ID");
    if let Some(entry) = local.get(ID).map_err(failed())? {
        return Ok(String::from_utf8_lossy(&entry.value).parse::<HostId>()?);
    }
    let id = HostId::from_entropy(entropy()?);
    local.commit(Txn::new().absent(ID).put(ID, id.as_str())).map_err(Error::store("record", "the host ID"))?;
    Ok(id)
}

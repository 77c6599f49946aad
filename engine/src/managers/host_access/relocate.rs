//! Moves the host's own address on a network out of the way of a container that asks for it, on any host.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ledger::Slot;
use model::{ErrorCode, Network};
use store::Txn;

use crate::addresses::{claims, slots};
use crate::context::Context;
use crate::managers::host_access::{HostAccessManager, addresses, lan_sources, own_address};
use crate::registry::runtime_networks;
use crate::registry::runtime_networks::DOCKER_IPAM_HINT;
use crate::schema::claim_record::Claim;
use crate::schema::{access, host_addresses};
use crate::{Error, schema};

/// How long the host avoids an address that it has left to a container, which needs time to claim it.
const AVOIDANCE: Duration = Duration::from_secs(120);

impl HostAccessManager {
    /// Moves the host to other addresses if it has one that a local container has `requested` on `network`.
    ///
    /// Fails if the user has reserved the address for the host.
    pub(crate) fn make_way(&self, cx: &Context, network: &Network, requested: &[IpAddr]) -> Result<(), Error> {
        for &address in requested {
            let Some(holder) = self.holder_of(cx, network, address) else { continue };
            if can_move(cx, &holder, address) {
                self.yield_address(cx, &holder, address)?;
                continue;
            }

            let hint =
                if runtime_networks::uses_docker_ipam(network) { DOCKER_IPAM_HINT } else { "choose another address" };
            let name = &network.name;
            let message = format!(
                "network {name}: address {address} is already in use by the host-access interface; hint: {hint}"
            );
            return Err(Error::Conflict(ErrorCode::AddressInUse, message));
        }
        Ok(())
    }

    /// Returns the network on which the host has `address`. All networks on the LAN of `network` share their addresses.
    fn holder_of(&self, cx: &Context, network: &Network, address: IpAddr) -> Option<Network> {
        let records = self.records();
        let registry = cx.registry.lock();
        let ids = records.iter().filter(|(_, own)| own.contains(&address)).map(|(id, _)| id);
        let mut holders = ids.filter_map(|id| registry.networks.get(id));
        holders.find(|holder| schema::claim_key(holder, address) == schema::claim_key(network, address)).cloned()
    }

    /// Answers the other hosts that have asked for one of this host's addresses. Failures are logged.
    pub(super) fn answer_recalls(&self, cx: &Context) {
        for (id, own) in self.records() {
            for address in own {
                let registry = cx.registry.lock();
                let Some(network) = registry.networks.get(&id) else { continue };
                if !slots::find(&registry, network, address).is_some_and(Slot::is_recalled) {
                    continue;
                }
                let network = network.clone();
                drop(registry);

                if let Err(error) = self.answer_recall(cx, &network, address) {
                    tracing::warn!(network = %network.name, %address, %error, "failed to answer a recall");
                }
            }
        }
    }

    fn answer_recall(&self, cx: &Context, network: &Network, address: IpAddr) -> Result<(), Error> {
        let key = schema::claim_key(network, address);
        let Some(entry) = claims::refresh(cx, &key)? else { return Ok(()) };
        if !Claim::read(&entry.value).is_some_and(|claim| claim.host == cx.this_host.id && claim.recall.is_some()) {
            return Ok(());
        }
        if can_move(cx, network, address) {
            return self.yield_address(cx, network, address);
        }

        let owner = host_addresses::owner(&network.id, &cx.this_host.id);
        let refusal = Txn::new().unchanged(&key, entry.revision).put(&key, owner);
        access::unless_conflict(cx.store.commit(refusal)).map_err(cx.records.failed("write", &key))?;
        Ok(())
    }

    fn yield_address(&self, cx: &Context, network: &Network, address: IpAddr) -> Result<(), Error> {
        cx.records.require_store(network.name.as_str())?;
        let guard = addresses::lock_host_access(cx, &network.id);
        self.yielded.lock().entry(network.id.clone()).or_default().insert(address, Instant::now());
        let own = self.addresses(network);
        if !own.contains(&address) {
            return Ok(());
        }

        tracing::info!(network = %network.name, %address, "giving the host-access address to a container");
        self.give_up_addresses(cx, network)?;
        // The container starts even if no other address is free, and `check` then reports that.
        if let Err(error) = self.claim_addresses(cx, network, &lan_sources::families(&own), &own) {
            tracing::warn!(network = %network.name, %error, "failed to allocate another host-access address");
        }
        drop(guard);
        // On an overlay, the event for the deleted interface causes a new one to be created.
        self.ensure_link(cx, network)
    }

    /// Returns the addresses that the host has recently left to containers.
    pub(super) fn yielded_addresses(&self, network: &Network) -> Vec<IpAddr> {
        let mut all = self.yielded.lock();
        let Some(yielded) = all.get_mut(&network.id) else { return Vec::new() };
        yielded.retain(|_, since| since.elapsed() < AVOIDANCE);
        yielded.keys().copied().collect()
    }
}

/// Returns whether the host may give up `address`.
fn can_move(cx: &Context, network: &Network, address: IpAddr) -> bool {
    !own_address::named(cx, network).contains(&address)
}

//! Returns leases to their servers.
//!
//! A container's leases stay with the server while it is stopped or being recreated, as those of a machine that is
//! switched off do (RFC 2131 section 3.2). The ledger keeps them, and ends them when the container is no longer
//! expected back. This module sends the releases, and tells the ledger which leases are in a new client's way.

use std::net::{IpAddr, Ipv4Addr};

use ledger::{Holder, Input, Leases, Place, Rank, Slot};
use model::{EndpointId, Lease, MacAddr, Network};

use crate::addresses::{claims, slots};
use crate::context::Context;
use crate::interfaces::lan;
use crate::managers::dhcp::{DhcpManager, client, kept, saved_leases};
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::{Error, schema};

impl DhcpManager {
    /// Ends the use of the leases of endpoint `id`, whose interfaces were removed, and releases them unless the ledger
    /// has taken them over.
    pub(super) fn end_lease(&self, cx: &Context, network: &Network, id: &EndpointId) -> Result<(), Error> {
        self.starting.lock().remove(id);
        self.endpoints.lock().remove(id);
        if !network.settings.dhcp {
            return Ok(());
        }

        if let Some(leases) = saved_leases::read(cx, network, id)? {
            end_unless_kept(&mut cx.registry.lock(), network, leases);
        }
        self.release_ended(cx);
        saved_leases::delete(cx, network, id)
    }

    /// Ends the use of the lease of a failed attach. On error, logs a warning and leaves the lease for the next
    /// startup.
    pub(crate) fn end_unused_lease(&self, cx: &Context, network: &Network, id: &EndpointId) {
        if let Err(error) = self.end_lease(cx, network, id) {
            tracing::warn!(network = %network.name, %error, "failed to clean up the DHCP lease");
        }
    }

    /// Sends a release for each lease that has ended, unless its client has started again. After a failure, the lease
    /// just expires.
    pub(crate) fn release_ended(&self, cx: &Context) {
        let starting = self.starting.lock();
        let ended = std::mem::take(&mut cx.registry.lock().ended_leases);
        if ended.is_empty() {
            return;
        }

        let in_use = self.client_ids_with(&starting);
        for (place, leases) in ended.iter().filter(|(_, leases)| !in_use.contains(&leases.v4.client.id)) {
            let Some(network) = network_of(&cx.registry.lock(), place) else { continue };
            if self.may_belong_to_twin(cx, &network, &leases.v4) {
                let address = leases.v4.address.addr();
                tracing::warn!(network = %network.name, %address, "not releasing a lease that another host may use");
            } else if let Err(error) = send_release(cx, &network, leases) {
                tracing::warn!(network = %network.name, %error, "failed to release a DHCP lease");
            }
        }
    }

    /// Releases the leases that are in the way of `client`, which is about to ask for one on behalf of `request`.
    pub(super) fn make_way(
        &self,
        cx: &Context,
        network: &Network,
        request: &EndpointRequest,
        client: MacAddr,
        preferred: Option<Ipv4Addr>,
    ) {
        let registry = cx.registry.lock();
        let mut keys = Vec::new();
        if let Some(address) = request.options.ip {
            keys = kept::in_the_way(&registry, network, client, address);
        }

        if kept::slot_of(&registry, network, client).is_none() {
            // This client has no kept lease, but its container may have one under an earlier MAC address. Release that,
            // because a server does not give a reserved address to a new MAC address while the old one has it.
            keys.extend(own_leases(&registry, network, request));
            let previous = preferred.and_then(|address| kept::slot_at(&registry, network, address));
            if let Some(slot) = previous.filter(|slot| is_taken_by_job(slot, &request.holder())) {
                keys.push(slot.place.key.clone());
            }

            if keys.is_empty()
                && let Some(slot) =
                    registry.ledger().surplus_lease(kept::is_on_lan(&registry, network), cx.config.clock.now())
            {
                keys.push(slot.place.key.clone());
            }
        }
        drop(registry);
        self.release(cx, keys);
    }

    /// Releases the leases that the container of `request` has had, because it now has a static address.
    pub(crate) fn release_own_leases(&self, cx: &Context, network: &Network, request: &EndpointRequest) {
        let keys = own_leases(&cx.registry.lock(), network, request);
        self.release(cx, keys);
    }

    /// Releases the kept leases on the addresses `keys`, and any others that have ended.
    pub(super) fn release(&self, cx: &Context, keys: Vec<String>) {
        let has_changes = !keys.is_empty();
        for key in keys {
            cx.registry.lock().update_ledger(Input::ReleaseLeases(key));
        }

        if has_changes {
            claims::flush_or_defer(cx);
        }
        self.release_ended(cx);
    }
}

/// Ends `leases`, which no endpoint uses, unless the ledger keeps them for a container that may return.
pub(super) fn end_unless_kept(registry: &mut Registry, network: &Network, leases: Leases) {
    let place = slots::place(network, leases.v4.address.addr().into());
    let client = leases.v4.client.id;
    let is_kept = kept::slot_of(registry, network, client).is_some_and(|slot| slot.place.address == place.address);
    if !is_kept {
        registry.ended_leases.retain(|(other, ended)| other.key != place.key || ended.v4.client.id != client);
        registry.ended_leases.push((place, leases));
    }
}

/// Returns the keys of the addresses that are still leased to the interface that `request` replaces.
fn own_leases(registry: &Registry, network: &Network, request: &EndpointRequest) -> Vec<String> {
    let holder = request.holder();
    // The replicas of a group share their name, so a lease under that name may be another replica's, and must stay.
    let is_own = |old: &Holder| old.is_same(&holder) && old.ifname == holder.ifname && holder.container.group.is_none();

    let mut keys = Vec::new();
    for old in request.previous.iter().filter(|old| is_own(&old.holder)) {
        if let Some(&IpAddr::V4(address)) = old.addresses.first()
            && let Some(slot) = kept::slot_at(registry, network, address).filter(|slot| slot.user.is_none())
            && slot.kept_leases().is_some_and(|(_, tenancy)| is_own(&tenancy.assignment.holder))
        {
            keys.push(slot.place.key.clone());
        }
    }
    keys
}

/// Returns whether a finished job has the lease on an address to which `owner` has the better right.
fn is_taken_by_job(slot: &Slot, owner: &Holder) -> bool {
    slot.is_owned_by(owner)
        && slot.rank() > Rank::Finished
        && slot.kept_leases().is_some_and(|(_, tenancy)| tenancy.rank() == Rank::Finished)
}

/// Returns a network through which the lease on `place` can be released. Its own may have been removed.
///
/// Returns `None` if another host has claimed the address. The container may have moved there with its client
/// identifier, in which case a release would end the lease that it is using.
fn network_of(registry: &Registry, place: &Place) -> Option<Network> {
    if registry.addresses.is_remote_claim(&place.key) {
        return None;
    }

    let is_on_lan = |network: &&Network| schema::claim_key(network, place.address) == place.key;
    registry.networks.get(&place.network).or_else(|| registry.networks.values().find(is_on_lan)).cloned()
}

fn send_release(cx: &Context, network: &Network, leases: &Leases) -> Result<(), Error> {
    let Some(lan) = lan::lan_interface(cx, network) else { return Ok(()) };
    if let Some(lease6) = &leases.v6 {
        let [_, xid @ ..] = client::xid()?.to_be_bytes();
        client::send_message(cx, &lan, dhcp::v6::release(lease6, xid));
    }
    client::send_message(cx, &lan, dhcp::release(&leases.v4, client::xid()?));
    Ok(())
}

/// Like [`end_unless_kept`], for an IPv4 lease that was never used.
pub(super) fn end_unused(cx: &Context, network: &Network, lease: &Lease) {
    end_unless_kept(&mut cx.registry.lock(), network, Leases { v4: lease.clone(), v6: None });
}

//! Decides when leases are returned to their servers.
//!
//! A detach does not show whether a container was stopped or removed, so its leases stay with the server, as those of
//! a machine that is switched off do (RFC 2131 section 3.2). They are released only when:
//!
//! - the user removes the container or its network,
//! - the container is rootless, because its user could otherwise drain the server's pool,
//! - nothing could identify the container again, or its first attach failed,
//! - they keep a container from getting the address that it requests, or
//! - a new client takes the place of one that has probably been removed (see [`DhcpManager::make_room`]).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ledger::Holder;
use model::{Endpoint, EndpointId, Lease, Lease6, MacAddr, Network, Runtime};
use store::Txn;

use crate::context::{Context, system};
use crate::interfaces::lan;
use crate::managers::dhcp::last_lease::LastLease;
use crate::managers::dhcp::lease::LeaseRecord;
use crate::managers::dhcp::{DhcpManager, Stopped, client, last_lease, lease_keys};
use crate::schema::access;
use crate::{Error, schema};

/// The number of leases that each network keeps for containers that ran only once and may have been removed.
const SPARE_LEASES: usize = 4;

impl DhcpManager {
    /// Loads the stopped clients at startup. None of them is displaced, because their containers may be about to start.
    pub(super) fn load_stopped(&self, cx: &Context) -> Result<(), Error> {
        let running = self.client_ids();
        let mut clients = BTreeMap::new();
        for (network, last) in last_lease::last_leases(cx)? {
            let client = last.lease.client.id;
            if !last.is_released && !running.contains(&client) {
                let stopped = Stopped { container: last.container, only_run: None, may_be_removed: false };
                clients.insert((network, client), stopped);
            }
        }

        *self.stopped.lock() = clients;
        Ok(())
    }

    /// Ends the use of the leases of endpoint `id`, whose interfaces were removed. `endpoint` is `None` if it was never
    /// registered or its record is gone.
    pub(super) fn end_lease(
        &self,
        cx: &Context,
        network: &Network,
        id: &EndpointId,
        endpoint: Option<&Endpoint>,
    ) -> Result<(), Error> {
        let is_first_run = self.endpoints.lock().remove(id).is_some_and(|held| held.is_first_run);
        if !network.settings.dhcp {
            return Ok(());
        }

        let key = lease_keys::lease_key(&network.id, id);
        let key6 = lease_keys::lease6_key(&network.id, id);
        let get = |key: &str| cx.local.get(key).map_err(Error::store("read", key));
        let lease6: Option<Lease6> = match get(&key6)? {
            Some(entry) => Some(schema::read(&entry.key, &entry.value)?),
            None => None,
        };
        let entry = get(&key)?;
        let mut txn = Txn::new().delete(key).delete(key6);
        let Some(entry) = entry else {
            if let Some(lease6) = lease6 {
                access::commit_to(&*cx.local, "delete the lease for", lease6.address, txn)?;
            }
            return Ok(());
        };

        let LeaseRecord { lease, .. } = schema::read(&entry.key, &entry.value)?;

        let address = lease.address;
        let client = lease.client.id;
        // Concurrent attaches with the same name share a lease. Leave it alone if the other attach succeeded.
        if !self.client_ids().contains(&client) {
            if let Some(previous) = last_lease::last_lease(cx, &network.id, client)?
                && endpoint.is_none_or(keeps_lease)
            {
                let container = endpoint.and_then(container_of).or(previous.container);
                let last = LastLease { lease, lease6: lease6.or(previous.lease6), container, is_released: false };
                let stopped = stopped(&last, endpoint, is_first_run);
                self.stopped.lock().insert((network.id.clone(), client), stopped);
                txn = last.put(txn, &network.id);
            } else {
                send_release(cx, network, &lease, lease6.as_ref())?;
                txn = txn.delete(lease_keys::last_lease_key(&network.id, client));
            }
        }
        access::commit_to(&*cx.local, "delete the lease for", address, txn)
    }

    /// Ends the use of the lease of a failed attach. On error, logs a warning and leaves the lease for the next
    /// startup.
    pub(crate) fn end_unused_lease(&self, cx: &Context, network: &Network, id: &EndpointId) {
        if let Err(error) = self.end_lease(cx, network, id, None) {
            tracing::warn!(network = %network.name, %error, "failed to clean up the DHCP lease");
        }
    }

    /// Releases the leases of a container or sandbox that was removed.
    ///
    /// A removal that is automatic (`--rm`), or part of a shutdown or boot, only lets them be displaced. That is how
    /// service managers stop containers.
    pub(crate) fn container_removed(&self, cx: &Context, id: &str, is_automatic: bool) {
        // The deletion of the namespace may have started a detach that is still in progress.
        let leased: Vec<EndpointId> = self.endpoints.lock().keys().cloned().collect();
        for endpoint in &leased {
            let is_departing = !cx.registry.lock().endpoints.contains_key(endpoint);
            if is_departing {
                drop(cx.locks.endpoint(endpoint));
            }
        }

        let mut clients = Vec::new();
        for (client, stopped) in &mut *self.stopped.lock() {
            if stopped.container.as_deref() == Some(id) {
                stopped.may_be_removed = true;
                clients.push(client.clone());
            }
        }
        if is_automatic || clients.is_empty() || !system::is_fully_running() {
            return;
        }

        for (network, client) in clients {
            let network = cx.registry.lock().networks.get(&network).cloned();
            if let Some(network) = network {
                self.release_stopped(cx, &network, client);
            }
        }
    }

    /// Releases the leases of all stopped clients of a network that is being removed, except during a shutdown or boot.
    pub(super) fn release_network(&self, cx: &Context, network: &Network) {
        let clients: Vec<MacAddr> =
            self.stopped.lock().keys().filter(|(id, _)| *id == network.id).map(|(_, client)| *client).collect();
        if !clients.is_empty() && system::is_fully_running() {
            for client in clients {
                self.release_stopped(cx, network, client);
            }
        }

        self.stopped.lock().retain(|(id, _), _| *id != network.id);
    }

    /// Releases the leases of one stopped client in exchange for those of a new one, if the network has too many spare
    /// leases. Throwaway containers would otherwise drain the server's pool. The client with the shortest run goes
    /// first.
    pub(super) fn make_room(&self, cx: &Context, network: &Network) {
        let spare: Vec<(u64, MacAddr)> = self
            .stopped
            .lock()
            .iter()
            .filter(|((id, _), stopped)| *id == network.id && stopped.may_be_removed)
            .filter_map(|((_, client), stopped)| Some((stopped.only_run?, *client)))
            .collect();

        if spare.len() > SPARE_LEASES
            && let Some((_, client)) = spare.iter().min()
        {
            self.release_stopped(cx, network, *client);
        }
    }

    /// Releases the stopped clients' leases that would keep the server from granting `address` to `client`: its own
    /// lease on another address, and another client's on this one.
    pub(super) fn release_obstacles(
        &self,
        cx: &Context,
        network: &Network,
        client: MacAddr,
        address: Ipv4Addr,
    ) -> Result<(), Error> {
        let own = last_lease::last_lease(cx, &network.id, client)?;
        if own.is_some_and(|last| !last.is_released && last.lease.address.addr() == address) {
            return Ok(());
        }

        for (id, last) in last_lease::last_leases(cx)? {
            let is_same_client = last.lease.client.id == client;
            let is_same_address = last.lease.address.addr() == address;
            if id == network.id && is_same_client != is_same_address {
                self.release_stopped(cx, network, last.lease.client.id);
            }
        }
        Ok(())
    }

    /// Releases the leases of `client`, unless it has started again. After a failure, they just expire.
    pub(crate) fn release_stopped(&self, cx: &Context, network: &Network, client: MacAddr) {
        // Keep the lock, so that the release cannot overtake the request of a container that is starting.
        let mut stopped = self.stopped.lock();
        if stopped.remove(&(network.id.clone(), client)).is_none() {
            return;
        }

        if let Err(error) = release_last_lease(cx, network, client) {
            tracing::warn!(network = %network.name, %error, "failed to release a DHCP lease");
        }
    }
}

/// Marks a client's latest leases as released, and returns them to their servers.
fn release_last_lease(cx: &Context, network: &Network, client: MacAddr) -> Result<(), Error> {
    let Some(LastLease { lease, lease6, .. }) = last_lease::last_lease(cx, &network.id, client)? else { return Ok(()) };

    let released = LastLease { is_released: true, ..LastLease::new(lease.clone()) };
    access::commit_to(&*cx.local, "record the release of", lease.address, released.put(Txn::new(), &network.id))?;
    send_release(cx, network, &lease, lease6.as_ref())
}

/// Returns whether to keep the lease for a later endpoint with the same DHCP identity.
fn keeps_lease(endpoint: &Endpoint) -> bool {
    let can_return = endpoint.owner.is_some() || endpoint.static_mac || Holder::of(endpoint).container.name.is_some();
    can_return && !endpoint.container.rootless
}

/// Returns the ID by which the removal of the endpoint's container is reported.
fn container_of(endpoint: &Endpoint) -> Option<String> {
    match &endpoint.owner {
        Some(owner) if owner.runtime == Runtime::Docker => endpoint.container.id.as_ref().map(ToString::to_string),
        Some(_) => None,
        None => endpoint.attachment.sandbox.as_ref().map(ToString::to_string),
    }
}

fn stopped(last: &LastLease, endpoint: Option<&Endpoint>, is_first_run: bool) -> Stopped {
    let only_run = match endpoint {
        Some(endpoint) if is_first_run && !endpoint.static_mac => Some(system::now().0.abs_diff(endpoint.created.0)),
        _ => None,
    };
    Stopped { container: last.container.clone(), only_run, may_be_removed: last.container.is_none() }
}

/// Releases `lease`, unless its client has run before and may return.
pub(super) fn release_unless_kept(cx: &Context, network: &Network, lease: &Lease) -> Result<(), Error> {
    let is_kept = last_lease::last_lease(cx, &network.id, lease.client.id)?.is_some_and(|last| !last.is_released);
    if is_kept {
        return Ok(());
    }
    send_release(cx, network, lease, None)
}

fn send_release(cx: &Context, network: &Network, lease: &Lease, lease6: Option<&Lease6>) -> Result<(), Error> {
    let Some(lan) = lan::lan_interface(cx, network) else { return Ok(()) };
    if let Some(lease6) = lease6 {
        let [_, xid @ ..] = client::xid()?.to_be_bytes();
        client::send_message(cx, &lan, dhcp::v6::release(lease6, xid));
    }
    client::send_message(cx, &lan, dhcp::release(lease, client::xid()?));
    Ok(())
}

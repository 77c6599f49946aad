//! Chooses the DHCP client identifier of a new endpoint, so that the server recognizes a container that returns.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ledger::{Holder, PreviousAssignment};
use model::{Attachment, HostId, MacAddr, Network};

use crate::addresses::previous;
use crate::context::Context;
use crate::managers::dhcp::DhcpManager;
use crate::registry::Registry;
use crate::request;
use crate::request::EndpointRequest;

/// The identity that an endpoint presents to the DHCP server.
pub(super) struct Identity {
    /// The address from which the client identifier is derived.
    pub(super) client: MacAddr,
    /// The address that the container had before, which it asks for unless it has a lease.
    pub(super) previous_address: Option<Ipv4Addr>,
}

impl DhcpManager {
    /// Returns the identity for `request`, whose endpoint will be called `name`.
    ///
    /// Without a record, it is derived from the container's name, which also survives the network's recreation.
    pub(super) fn identity(
        &self,
        cx: &Context,
        network: &Network,
        name: &str,
        request: &EndpointRequest,
        attachment: &Attachment,
    ) -> Identity {
        let holder = request.holder();
        let own = request.previous.dynamic().find(|old| old.holder.is_same(&holder));
        // A server grants a leased address only to the client that holds the lease. With the `ip` option, derive the
        // identifier from the address, so that whichever container requests it next is the same client.
        if let Some(client) = request.mac.or(request.options.ip.map(MacAddr::from_ipv4)) {
            return Identity { client, previous_address: own.and_then(leased_address) };
        }

        let in_use = self.client_ids();
        let registry = cx.registry.lock();
        let free = FreeClients { host: &cx.this_host.id, registry: &registry, network, in_use };
        for old in request.previous.dynamic() {
            if let Some(client) = free.of(old) {
                return Identity { client, previous_address: leased_address(old) };
            }
        }

        let derived = if request.container.name.is_some() { free.derive(&holder) } else { None };
        // Unnamed endpoints use the container ID, which is stable across container restarts.
        let fallback = match &request.owner {
            Some(owner) if !is_named(request, attachment) => owner.to_string(),
            _ => name.to_owned(),
        };
        let client = derived.unwrap_or_else(|| dhcp::stable_mac(&cx.this_host.id, &network.name, &fallback));
        Identity { client, previous_address: None }
    }
}

/// Returns whether the endpoint's name is one that the user knows.
pub(super) fn is_named(request: &EndpointRequest, attachment: &Attachment) -> bool {
    request.name.is_some() || attachment.sandbox.is_some()
}

fn leased_address(old: &PreviousAssignment) -> Option<Ipv4Addr> {
    match old.addresses.first()? {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    }
}

/// Finds client identifiers that no running container has.
struct FreeClients<'a> {
    host: &'a HostId,
    registry: &'a Registry,
    network: &'a Network,
    in_use: BTreeSet<MacAddr>,
}

impl FreeClients<'_> {
    fn of(&self, old: &PreviousAssignment) -> Option<MacAddr> {
        if !self.network.settings.driver.traits().has_own_mac {
            return self.derive(&old.holder);
        }
        self.if_free(previous::previous_mac(self.registry, self.network, old)?)
    }

    fn derive(&self, holder: &Holder) -> Option<MacAddr> {
        // An endpoint outside of a runtime's container is identified by its own name.
        if holder.runtime.is_none() && holder.container.id.is_none() {
            return None;
        }
        self.if_free(dhcp::stable_mac(self.host, &self.network.name, &holder.identity()?))
    }

    fn if_free(&self, mac: MacAddr) -> Option<MacAddr> {
        let is_used = self.in_use.contains(&mac) || request::mac_holder(self.registry, self.network, mac).is_some();
        if is_used { None } else { Some(mac) }
    }
}

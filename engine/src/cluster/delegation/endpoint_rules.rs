//! The rules for endpoints and host-access addresses, and for their names and MAC addresses.

use std::net::IpAddr;

use model::{Endpoint, EndpointId, MacAddr, Network};
use store::Error;

use super::{ON_MEMBER, Review, Verdict, cannot, parse};
use crate::cluster::epoch::epoch_keys::LAST_WRITE;
use crate::integrity::validity;
use crate::registry::addresses::overlay_hosts;
use crate::schema::{self, host_addresses, keys, ownership};

impl Review<'_> {
    /// Makes the transaction reserve the name and the MAC address of each endpoint that it writes.
    pub(super) fn add_index_keys(&mut self) -> Result<(), Error> {
        for (_, value) in self.puts(schema::ENDPOINTS) {
            let Some(endpoint) = parse::<Endpoint>(&value) else { continue };
            let Some(network) = self.network(&endpoint.network)? else { continue };
            for key in schema::endpoint_index_keys(&network, &endpoint) {
                if self.indexed(&key)?.as_ref() != Some(&endpoint.id) {
                    self.put(key, endpoint.id.as_str().into());
                }
            }
        }
        Ok(())
    }

    pub(super) fn allows_endpoint(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let is_own = keys::endpoint_id(key).is_some_and(|id| id.is_on(self.host));
        if let Some(new) = new {
            let Some(new) = parse::<Endpoint>(new) else { return Ok(false) };
            return Ok(is_own && new.host == *self.host && self.owns_all_of(&new)?);
        }

        let Some(stored) = self.before(key)? else { return Ok(true) };
        if is_own {
            return Ok(true);
        }

        let Some(old) = parse::<Endpoint>(&stored.value) else { return Ok(false) };
        let has_failover = self.network(&old.network)?.is_some_and(|network| network.settings.failover);
        self.may_take_over(&stored, &old.host, has_failover)
    }

    fn owns_all_of(&mut self, endpoint: &Endpoint) -> Verdict {
        let Some(network) = self.network(&endpoint.network)? else { return Ok(false) };
        let addresses: Vec<IpAddr> = endpoint.ep_iface.addresses().map(|address| address.addr()).collect();
        self.check_addresses(&network, &addresses, endpoint.ep_iface.mac)?;

        for key in schema::endpoint_index_keys(&network, endpoint) {
            if self.indexed(&key)?.as_ref() != Some(&endpoint.id) {
                return Ok(false);
            }
        }
        Ok(!overlay_hosts::is_peer_id(&network.id, &endpoint.id)
            && self.is_mac_free(&network, endpoint.ep_iface.mac)?)
    }

    /// Fails unless a client may have `mac` and `addresses` on `network`, provided that no other host has them.
    pub(super) fn check_addresses(
        &self,
        network: &Network,
        addresses: &[IpAddr],
        mac: Option<MacAddr>,
    ) -> Result<(), Error> {
        let name = &network.name;
        for &address in addresses {
            if !ownership::is_assignable(network, address) {
                return Err(cannot(&format!("use {address} on network {name}"), "choose another address"));
            }
            if ownership::is_foreign_gateway(network, address, self.host) {
                let action = format!("run the gateway of network {name}, which another host created");
                return Err(cannot(&action, &format!("create the network on this host, or {ON_MEMBER}")));
            }
        }

        // On an overlay, hosts forward by the MAC addresses in the records, so a client could divert traffic by
        // recording that of another endpoint. A LAN needs no such check, because its switch decides where a MAC address
        // is.
        if let Some(mac) = mac
            && network.settings.driver.has_stored_peers()
        {
            let is_foreign = ownership::address_behind(network, mac).is_some_and(|it| !addresses.contains(&it));
            if is_foreign || ownership::is_reserved_mac(network, mac) {
                let action = format!("use {mac}, which belongs to another IP address of network {name}");
                return Err(cannot(&action, "choose another MAC address"));
            }
        }
        Ok(())
    }

    /// Returns whether no other host has reserved `mac`.
    ///
    /// This matters even if `mac` derives from the client's own IP address, because a member may have chosen it for a
    /// container while that IP address was free.
    fn is_mac_free(&mut self, network: &Network, mac: Option<MacAddr>) -> Verdict {
        let Some(mac) = mac else { return Ok(true) };
        Ok(self.indexed(&ownership::mac_key(&network.id, mac))?.is_none_or(|holder| holder.is_on(self.host)))
    }

    /// Checks a change to the key of a name or a MAC address, which stays with its endpoint while that has it.
    pub(super) fn allows_endpoint_index(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let new = new.and_then(endpoint_id);
        if new.as_ref().is_some_and(|new| !new.is_on(self.host)) {
            return Ok(false);
        }
        let Some(old) = self.before(key)?.and_then(|old| endpoint_id(&old.value)) else { return Ok(true) };

        // After an outage, a client can record a container's new endpoint before it deletes the old one. A name may
        // therefore pass between two of its endpoints while both exist, although a MAC address may not.
        let kind = validity::kind(key);
        let is_inherited = kind != ownership::MACS && new.is_some() && old.is_on(self.host);
        if is_inherited || new.as_ref() == Some(&old) {
            return Ok(true);
        }

        let record = format!("{}{}/{old}/", schema::ENDPOINTS, keys::parts(key, kind)[0]);
        let Some(value) = self.after(&record)? else { return Ok(true) };
        let Some(holder) = parse::<Endpoint>(&value) else { return Ok(false) };
        let has_mac = holder.ep_iface.mac.is_some_and(|mac| ownership::mac_key(&holder.network, mac) == key);
        Ok(!has_mac && schema::endpoint_name_key(&holder) != key)
    }

    /// Returns the endpoint that the key of a name or a MAC address refers to after the transaction.
    fn indexed(&mut self, key: &str) -> Result<Option<EndpointId>, Error> {
        Ok(self.after(key)?.and_then(|value| endpoint_id(&value)))
    }

    pub(super) fn allows_host_access(&mut self, key: &str, new: Option<&[u8]>) -> Verdict {
        let Some((network, host)) = host_addresses::parse_key(key) else { return Ok(false) };
        let network = self.network(&network)?;
        let Some(new) = new else {
            // The host that removes a network releases the addresses of all hosts.
            return Ok(host == *self.host || network.is_none_or(|network| network.in_delete));
        };

        let Some(network) = network else { return Ok(false) };
        let Ok(addresses) = host_addresses::addresses(key, new) else { return Ok(false) };
        if host != *self.host || addresses.len() > 2 {
            return Ok(false);
        }
        self.check_addresses(&network, &addresses, None)?;
        Ok(!network.settings.driver.has_stored_peers() || self.owns_host_mac(&network, &addresses)?)
    }

    /// Returns whether the MAC address that a host's `addresses` on an overlay imply is the client's alone.
    fn owns_host_mac(&mut self, network: &Network, addresses: &[IpAddr]) -> Verdict {
        let mac = plan::host_access_mac(addresses);
        if network.ipv4() {
            self.check_addresses(network, addresses, mac)?;
            return Ok(addresses.first().is_some_and(IpAddr::is_ipv4) && self.is_mac_free(network, mac)?);
        }

        // Without IPv4, the MAC address derives from the last four bytes of the IPv6 address, so two hosts can collide
        // despite different claims. The listing that checks this cannot be a condition of the transaction, so depend on
        // `LAST_WRITE`, which every allocation rewrites.
        self.before(LAST_WRITE)?;
        let own = host_addresses::key(&network.id, self.host);
        for other in self.list(&host_addresses::prefix(&network.id))? {
            let addresses = host_addresses::addresses(&other.key, &other.value).unwrap_or_default();
            if other.key != own && plan::host_access_mac(&addresses) == mac {
                return Ok(false);
            }
        }
        self.is_mac_free(network, mac)
    }
}

fn endpoint_id(value: &[u8]) -> Option<EndpointId> {
    str::from_utf8(value).ok()?.parse().ok()
}

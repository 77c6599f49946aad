//! Supports static IPv4 addresses on DHCP networks.
//!
//! Such an address is probed and claimed like one on any other network, and needs no server. This module supplies what
//! a lease otherwise would, the subnet and the gateway, and keeps leases away from the address.

use std::net::{IpAddr, Ipv4Addr};

use dhcp::Outcome;
use ipnet::{IpNet, Ipv4Net};
use ledger::{Holder, Keep, Rank};
use model::{ErrorCode, Network};

use crate::addresses::choice;
use crate::context::Context;
use crate::interfaces::lan;
use crate::managers::dhcp::subnet::LanAddress;
use crate::managers::dhcp::{DhcpManager, routes, server_check, subnet};
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::{Error, schema};

/// Returns the static IPv4 address of `request`, or `None` if the endpoint gets a lease or `network` has no DHCP.
pub(crate) fn requested(network: &Network, request: &EndpointRequest) -> Option<Ipv4Addr> {
    request.ip.filter(|_| network.settings.dhcp && request.options.ip.is_none())
}

/// Describes the stopped container whose static address is `address`, unless there is none or it is `claimant`.
///
/// A removed container that may return counts too, but only if `claimant` is new to the network. The user may have
/// removed it and reserved the address for `claimant` on the server. If the address were always declined, that
/// reservation would never take effect.
pub(super) fn stopped_owner(cx: &Context, network: &Network, address: IpAddr, claimant: &Holder) -> Option<String> {
    let registry = cx.registry.lock();
    let key = schema::claim_key(network, address);
    let slot = registry.ledger().history(&key)?;
    let tenancy = if registry.addresses.is_remote_claim(&key) {
        slot.tenancies().last()?
    } else {
        let is_protected =
            slot.keep() != Keep::No || (slot.rank() == Rank::Removed && is_new(&registry, network, claimant));
        if !slot.is_idle() || !is_protected {
            return None;
        }
        slot.owner()?
    };
    let owner = &tenancy.assignment;
    if !owner.fixed || owner.holder.is_same(claimant) {
        return None;
    }

    Some(match &owner.holder.container.name {
        Some(name) => format!("address {address} is the static address of container {name}"),
        None => format!("address {address} is the static address of a stopped container"),
    })
}

/// Returns whether `holder` has never had an address on `network`.
fn is_new(registry: &Registry, network: &Network, holder: &Holder) -> bool {
    let is_running = registry.endpoints.on(&network.id).into_iter().any(|endpoint| Holder::of(endpoint) == *holder);
    !is_running && !choice::assignments(registry, network).any(|(old, _)| old.holder.is_same(holder))
}

impl DhcpManager {
    /// Returns `network` with a subnet that contains the static `address`, which it learns first if necessary.
    ///
    /// Waits briefly for an offer if this host has never seen the network's server, but only once.
    pub(crate) fn prepare_static(&self, cx: &Context, network: &Network, address: Ipv4Addr) -> Result<Network, Error> {
        let parent = parent_lan(cx, network, address)?;
        self.ask_for_settings(cx, network);
        if network.subnet_of(address.into()).is_some() {
            return Ok(network.clone());
        }

        let offered = self.settings_for(&network.id, address).map(|settings| LanAddress {
            address: Ipv4Net::new_assert(address, settings.subnet.prefix_len()),
            gateway: settings.gateway,
            server: Some(settings.server),
        });
        let may_learn = !network.ipv4() || network.subnets.iter().any(|subnet| subnet.learned);
        match offered.or(parent) {
            Some(lan) if may_learn => subnet::ensure_subnet(cx, network, &lan),
            _ => Err(outside_subnets(network, address)),
        }
    }

    /// Gives `request` the LAN's default gateway, if the subnet of its static `address` has another one or none.
    pub(crate) fn route_static(
        &self,
        cx: &Context,
        network: &Network,
        address: Ipv4Addr,
        request: &mut EndpointRequest,
    ) -> Result<(), Error> {
        if request.routes.is_some() || network.settings.internal {
            return Ok(());
        }

        let mut gateway = self.settings_for(&network.id, address).and_then(|settings| settings.gateway);
        if gateway.is_none() && network.subnet_of(address.into()).is_some_and(|subnet| subnet.gateway.is_none()) {
            gateway = parent_lan(cx, network, address)?.and_then(|lan| lan.gateway);
        }
        if let Some(gateway) = gateway.filter(|gateway| *gateway != address) {
            request.routes = routes::default_routes(network, address, gateway);
        }
        Ok(())
    }

    fn ask_for_settings(&self, cx: &Context, network: &Network) {
        if self.lan_settings.lock().contains_key(&network.id) {
            return;
        }
        let Some(lan) = lan::lan_interface(cx, network).filter(|lan| lan::is_connected(cx, &lan.parent)) else {
            return;
        };

        if let Some(Outcome::Lease(offer)) = server_check::ask_for_offer(cx, network, &lan) {
            self.remember_offer(cx, &network.id, &offer);
        }
        self.lan_settings.lock().entry(network.id.clone()).or_default();
    }
}

/// Returns the prefix and gateway that this host uses in the subnet of `address`. Fails if that is the host's address.
fn parent_lan(cx: &Context, network: &Network, address: Ipv4Addr) -> Result<Option<LanAddress>, Error> {
    let Some(parent) = &network.parent else { return Ok(None) };
    let failed = Error::kernel("inspect parent interface", parent);
    let Some(link) = cx.kernel.host_link(parent).map_err(&failed)? else { return Ok(None) };

    let mut subnet = None;
    for own in cx.kernel.host_addresses(Some(link.index)).map_err(&failed)? {
        let IpNet::V4(own) = own.address else { continue };
        if own.addr() == address {
            let name = &network.name;
            let message = format!(
                "network {name}: address {address} is already in use by this host on {parent}; hint: choose another \
                 address"
            );
            return Err(Error::Conflict(ErrorCode::AddressInUse, message));
        }
        if own.contains(&address) {
            subnet = Some(own);
        }
    }
    let Some(subnet) = subnet else { return Ok(None) };

    let routes = cx.kernel.host_routes(Some(link.index)).map_err(&failed)?;
    let default_routes = routes.iter().filter(|found| found.route.destination.prefix_len() == 0);
    let gateway = default_routes.filter_map(|found| found.route.via).find_map(|via| match via {
        IpAddr::V4(via) if subnet.contains(&via) => Some(via),
        _ => None,
    });
    Ok(Some(LanAddress { address: Ipv4Net::new_assert(address, subnet.prefix_len()), gateway, server: None }))
}

fn outside_subnets(network: &Network, address: Ipv4Addr) -> Error {
    let name = &network.name;
    let subnets: Vec<String> =
        network.subnets.iter().filter(|subnet| !subnet.is_ipv6()).map(|subnet| subnet.prefix.to_string()).collect();
    let message = if subnets.is_empty() {
        format!(
            "network {name}: the subnet of address {address} is unknown, because neither a DHCP server nor this host \
             uses it; hint: check the address, or create the network with --subnet and --gateway"
        )
    } else {
        format!("network {name}: address {address} is outside its subnets ({})", subnets.join(", "))
    };
    Error::Invalid(ErrorCode::AddressOutOfRange, message)
}

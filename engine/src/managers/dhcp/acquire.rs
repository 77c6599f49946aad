//! Obtains DHCPv4 leases.
//!
//! The daemon requests a lease before the endpoint's interface exists, so the interface comes up fully configured and
//! no socket is needed inside the sandbox. IPAM treats a leased address as a static one. The lease is saved in the
//! local store (`lease/<nid>/<eid>/`) before the address is used, and passes to the ledger when
//! the endpoint is detached.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use dhcp::{Goal, Outcome};
use kernel::LanInterface;
use ledger::Holder;
use model::{
    Attachment, Driver, EndpointId, Lease, LeaseClient, MIN_IPV6_MTU, MacAddr, Name, Network, Parent, Problem,
    Resolved, VlanStep,
};
use plan::LinkInfo;

use crate::context::Context;
use crate::interfaces::{lan, links, mac_filter, namespaces};
use crate::managers::dhcp::client::DISCOVER_TIMEOUT;
use crate::managers::dhcp::identity::Identity;
use crate::managers::dhcp::lease::{HeldLease, MAX_SLEEP};
use crate::managers::dhcp::request::{Acquired, Acquisition};
use crate::managers::dhcp::{DhcpManager, client, hostname, identity, kept, release, routes, saved_leases, subnet};
use crate::request::EndpointRequest;
use crate::{Error, request};

/// Maximum number of leases to request when the offered addresses turn out to be in use.
const MAX_ATTEMPTS: usize = 3;
/// The minimum MTU for IPv4, in bytes (RFC 791 section 3.1).
const MIN_IPV4_MTU: u32 = 576;

/// The result of asking for an offer.
pub(crate) struct Discovery {
    pub(crate) outcome: Outcome,
    /// The most likely cause, if no server responded.
    pub(crate) silence: Option<Problem>,
}

/// Asks for a DHCP offer on behalf of a network that is about to be created. The server may be a container that
/// starts later, so its absence only adds a warning to `resolved`.
///
/// Returns `None` if the network does not use DHCP, or if its parent is down or does not exist yet.
pub(crate) fn discover_offer(cx: &Context, resolved: &mut Resolved) -> Result<Option<Discovery>, Error> {
    let (Parent::Named { name: parent, .. } | Parent::Vlan(VlanStep { name: parent, .. })) = &resolved.parent else {
        return Ok(None);
    };
    if !resolved.settings.dhcp {
        return Ok(None);
    }

    let driver = resolved.settings.driver;
    let settings = &resolved.settings.dhcp_client;
    let link = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    let lan = lan::lan_interface_on(cx, parent.clone(), driver);
    let Some(link) = link else { return Ok(None) };
    let Ok(mac) = mac_on_lan(cx, &resolved.name, driver, lan.mac, &link) else { return Ok(None) };

    let client = LeaseClient { vendor_class: settings.vendor_class.clone(), ..LeaseClient::new(mac, lan.mac) };
    let timeout = Duration::from_secs(settings.timeout.into()).min(DISCOVER_TIMEOUT);
    let policy = subnet::lease_policy(&resolved.settings, &[]);
    let mut exchange = client::new_exchange(cx, client, Goal::Discover, policy, timeout)?;
    let outcome = client::run_exchange(cx, &lan, &mut exchange, &|| false)?;

    let mut silence = None;
    let reason = match &outcome {
        Outcome::Lease(_) => return Ok(Some(Discovery { outcome, silence })),
        Outcome::TimedOut(None) => {
            let problem = client::silence_problem(cx, &lan, mac_filter::find_gateway(cx, &lan.parent, &[]));
            client::describe_silence(&lan, silence.insert(problem))
        }
        _ => client::describe_failure(cx, &outcome, &lan),
    };
    resolved.warnings.push(format!("containers cannot start yet: {reason}"));
    Ok(Some(Discovery { outcome, silence }))
}

impl DhcpManager {
    /// Obtains a lease for a new endpoint and copies its address, routes and MTU into `request`.
    ///
    /// If the endpoint has an `advance` lease, it keeps that identity and address. Returns `None` if the network does
    /// not use DHCP.
    pub(crate) fn obtain_lease(
        &self,
        cx: &Context,
        reference: &str,
        id: &EndpointId,
        request: &mut EndpointRequest,
        attachment: &Attachment,
        advance: Option<&HeldLease>,
    ) -> Result<Option<HeldLease>, Error> {
        let (network, name) = {
            let registry = cx.registry.lock();
            let network = registry.network(reference)?.clone();
            if !network.settings.dhcp {
                return Ok(None);
            }
            let name = request::endpoint_name(&registry, request, attachment, id)?;
            // Validate first, so that a duplicate endpoint never uses the DHCP identity of an existing one.
            request::check_request(&registry, &network, &name, request, attachment)?;
            (network, name.to_string())
        };

        let Some(mut lan) = lan::lan_interface(cx, &network) else { return Ok(None) };
        let parent = cx
            .kernel
            .host_link(&lan.parent)
            .map_err(Error::kernel("inspect parent interface", &lan.parent))?
            .ok_or_else(|| client::no_lease(&network.name, format!("parent interface {} not found", lan.parent)))?;

        let identity = match advance {
            Some(held) => Identity { client: held.lease.client.id, previous_address: None },
            None => self.identity(cx, &network, &name, request, attachment),
        };
        let client = lease_client(cx, &network, &parent, &name, identity.client, request, attachment)?;
        if advance.is_none() {
            self.make_way(cx, &network, request, client.id, identity.previous_address);
        }
        request.ip = request.options.ip.or(advance.map(|held| held.lease.address.addr()));
        // Some servers always unicast to the client's MAC address, and the NIC drops frames for unknown MAC addresses.
        lan.mac = client.mac;

        self.starting.lock().insert(id.clone(), client.id);
        let obtained = match advance {
            Some(held) if held.lease.client.vendor_class == client.vendor_class => Ok(held.clone()),
            _ => {
                let acquisition = Acquisition {
                    cx,
                    network: &network,
                    lan: &lan,
                    client: &client,
                    id,
                    name: request.container.name.as_ref().map_or(name.as_str(), Name::as_str),
                    netns: namespaces::netns_of(attachment),
                    holder: request.ip.is_none().then(|| request.holder()),
                    has_chosen_mac: request.mac.is_some() || request.options.ip.is_some(),
                    precedes_server: request.precedes_dhcp_server,
                };
                self.obtain_free_lease(&acquisition, request.ip, identity.previous_address)
            }
        };

        match obtained.and_then(|held| record_lease(cx, &network, id, attachment, held)) {
            Ok((network, held)) => {
                apply_lease(request, &network, &parent, client.id, &held.lease);
                Ok(Some(held))
            }
            Err(error) => {
                self.end_unused_lease(cx, &network, id);
                Err(error)
            }
        }
    }

    /// Obtains a lease for an unused address, declining addresses that are already in use. Fails unless it is the
    /// `requested` one.
    fn obtain_free_lease(
        &self,
        acquisition: &Acquisition<'_>,
        requested: Option<Ipv4Addr>,
        previous_address: Option<Ipv4Addr>,
    ) -> Result<HeldLease, Error> {
        let Acquisition { cx, network, lan, client, .. } = *acquisition;
        let mut previous = kept::of_client(cx, network, client.id).map(|leases| leases.v4);
        self.reject_inherited_twin(acquisition, previous.as_ref())?;
        let is_new_client = previous.is_none();
        previous.take_if(|lease| requested.is_some_and(|address| address != lease.address.addr()));

        let mut preferred = requested.or(previous_address);
        let mut taken = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let lease = match self.request_lease(acquisition, preferred, previous.take())? {
                Acquired::Granted(lease) => *lease,
                Acquired::Unconfirmed(held) => return Ok(*held),
            };

            let network = match subnet::ensure_lease_subnet(cx, network, &lease) {
                Ok(network) => network,
                Err(error) => {
                    release::end_unused(cx, network, &lease);
                    return Err(error);
                }
            };
            kept::forget_replaced(cx, &network, &lease);

            let address = IpAddr::from(lease.address.addr());
            if let Some(requested) = requested
                && requested != lease.address.addr()
            {
                release::end_unused(cx, &network, &lease);
                let server = lease.server;
                return Err(client::no_lease(
                    &network.name,
                    format!(
                        "DHCP server {server} offered {address} instead of the requested {requested}; hint: request \
                         a free address in the server's pool, or one that it reserves for MAC address {}, or use a \
                         network with --subnet instead of DHCP",
                        client.id
                    ),
                ));
            }

            // The same client may be on another host, whose lease a DHCPDECLINE would end. `find_conflict` does not see
            // it if it has our own MAC address, and a new client had no address that could be probed earlier.
            let conflict = self.find_conflict(cx, &network, &lease, acquisition.holder.as_ref(), acquisition.own_mac());
            if conflict.is_some() || (is_new_client && !acquisition.has_chosen_mac) {
                self.reject_twin(acquisition, address)?;
            }
            let Some(conflict) = conflict else { return Ok(HeldLease::new(lease)) };
            decline(cx, &network, lan, &lease, &conflict)?;
            taken = conflict;
            // A server may offer a declined address again if the client asks for it.
            preferred = requested;
        }

        let reason = format!("the DHCP server only offered addresses that are already in use: {taken}");
        Err(client::no_lease(&network.name, reason))
    }

    /// Declines `lease` if its address is in use. Returns a description of the conflict, or `None` if there is none.
    pub(super) fn decline_if_in_use(
        &self,
        cx: &Context,
        network: &Network,
        lan: &LanInterface,
        lease: &Lease,
        holder: Option<&Holder>,
    ) -> Result<Option<String>, Error> {
        let Some(taken) = self.find_conflict(cx, network, lease, holder, Some(lease.client.mac)) else {
            return Ok(None);
        };
        decline(cx, network, lan, lease, &taken)?;
        Ok(Some(taken))
    }

    /// Hands the lease of a new endpoint to the renewal thread.
    pub(crate) fn schedule_renewal(&self, cx: &Context, id: &EndpointId, lease: HeldLease) {
        let is_due_soon = lease
            .next
            .is_some_and(|next| u128::from(next.0.saturating_sub(cx.config.clock.now().0)) <= MAX_SLEEP.as_millis());
        let needs_thread = is_due_soon || routes::may_have_foreign_routes(&lease.lease);
        self.set_lease(id, lease);
        self.starting.lock().remove(id);

        // The threads go through all leases, so wake them only if this one cannot wait for their next pass.
        if needs_thread
            || cx.registry.lock().endpoint_with_network(id).is_some_and(|(network, _)| network.settings.accept_ra)
        {
            cx.threads.signal.wake();
        }
    }
}

/// Tells the server that the address of `lease` is in use, for the `reason` that is logged.
fn decline(cx: &Context, network: &Network, lan: &LanInterface, lease: &Lease, reason: &str) -> Result<(), Error> {
    tracing::warn!(
        network = %network.name, address = %lease.address.addr(), server = %lease.server, reason,
        "declining DHCP lease"
    );
    client::send_message(cx, lan, dhcp::decline(lease, client::xid()?));
    Ok(())
}

/// Describes the client with the identifier `id`, for a new endpoint called `name`.
fn lease_client(
    cx: &Context,
    network: &Network,
    parent: &LinkInfo,
    name: &str,
    id: MacAddr,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<LeaseClient, Error> {
    let mac = mac_on_lan(cx, network.name.as_str(), network.settings.driver, id, parent)?;
    let fallback = identity::is_named(request, attachment).then_some(name);
    let hostname = hostname::at_start(cx, network, request, id, fallback);
    Ok(LeaseClient { mac, id, hostname, vendor_class: client::vendor_class(network, &request.options) })
}

/// Saves a new lease without its harmful routes. Returns it, and the network including its subnet.
fn record_lease(
    cx: &Context,
    network: &Network,
    id: &EndpointId,
    attachment: &Attachment,
    mut held: HeldLease,
) -> Result<(Network, HeldLease), Error> {
    let had_foreign_routes = routes::remove_foreign_routes(cx, network, id, attachment, &mut held.lease);
    if had_foreign_routes && routes::awaits_sandbox(cx, attachment) {
        // The container's other networks are not known yet, so routes into any network were removed. Renew early, to
        // restore those that turn out to be harmless once the interface is in its sandbox.
        held.renew_soon(cx.config.clock.now());
    }

    // Save the lease before using it, so that it can be released after a crash. That also keeps its subnet in use.
    if let Err(error) = saved_leases::save(cx, network, id, &held.lease, None) {
        release::end_unused(cx, network, &held.lease);
        return Err(error);
    }
    Ok((subnet::ensure_lease_subnet(cx, network, &held.lease)?, held))
}

/// Copies the address, routes and MTU of `lease` into `request`.
fn apply_lease(request: &mut EndpointRequest, network: &Network, parent: &LinkInfo, client_id: MacAddr, lease: &Lease) {
    request.ip = Some(lease.address.addr());
    request.prefix = Some(lease.address.prefix_len());
    request.mac = if network.settings.driver.traits().has_own_mac { request.mac.or(Some(client_id)) } else { None };
    if request.routes.is_none() && !network.settings.internal {
        request.routes = routes::routes(network, lease);
    }

    // The kernel rejects an MTU above the parent's, and IPv6 requires a minimum MTU.
    let min_mtu = if network.ipv6() { MIN_IPV6_MTU } else { MIN_IPV4_MTU };
    request.mtu = lease.mtu.map(u32::from).filter(|mtu| (min_mtu..parent.mtu).contains(mtu));
}

/// Returns the MAC address that an endpoint uses on the wire. Fails if the parent is down.
pub(super) fn mac_on_lan(
    cx: &Context,
    network: impl ToString,
    driver: Driver,
    client_id: MacAddr,
    parent: &LinkInfo,
) -> Result<MacAddr, Error> {
    if parent.up
        && let Some(mac) = parent.mac
    {
        return Ok(if driver.traits().has_own_mac { client_id } else { mac });
    }

    let hint = links::bring_up_hint(cx, parent);
    let reason = format!("cannot reach a DHCP server because {} is down; hint: {hint}", parent.name);
    Err(client::no_lease(network, reason))
}

#[cfg(test)]
mod tests {
    use model::{ErrorCode, NetworkSpec};

    use crate::testing::test_host::TestHost;

    fn dhcp_spec(options: &[(&str, &str)]) -> NetworkSpec {
        let options = options.iter().chain(&[("dhcp", "true")]).map(|&(key, value)| (key.into(), value.into()));
        NetworkSpec { name: "n".into(), driver: "macvlan".into(), options: options.collect(), ..NetworkSpec::default() }
    }

    #[test]
    fn subnet_discovery_on_mistyped_parent_fails_with_parent_not_found() {
        let host = TestHost::new();
        let named = ["eht0", "eht0.30", "eht0.100.30"].map(|parent| dhcp_spec(&[("parent", parent)]));
        let explicit = dhcp_spec(&[("parent", "lan"), ("link", "eht0"), ("vlan", "30")]);
        for spec in named.iter().chain([&explicit]) {
            for error in [host.engine.create_network(spec).unwrap_err(), host.engine.plan_network(spec).unwrap_err()] {
                assert_eq!(error.code(), ErrorCode::ParentNotFound, "{error}");
                assert!(error.to_string().contains("eht0 was not found"), "{error}");
            }
        }
    }

    #[test]
    fn dry_run_on_uncreated_vlan_succeeds() {
        let host = TestHost::new();
        let spec = dhcp_spec(&[("parent", "eth0.30")]);
        let commands = host.engine.plan_network(&spec).unwrap().commands;
        assert!(commands[0].starts_with("ip link add link eth0 name eth0.30 "), "{commands:?}");
        assert!(host.engine.networks().is_empty());
    }
}

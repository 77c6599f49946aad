//! Addresses from a LAN's DHCP server. This host asks for them on behalf of its endpoints, before their links exist, so
//! that they come up with everything, and no socket stands in a sandbox. To the address plan a leased address is one
//! that was asked for by name. The lease itself is this host's own affair (`lease/<nid>/<eid>/`): it is written before
//! the address is used, and forgotten when it is given back.

use crate::context::Context;
use crate::host::lan::{lan_place, place_on};
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::claims::release_former;
use crate::managers::dhcp::client::{in_words, new_exchange, no_lease, say, talk, xid};
use crate::managers::dhcp::ipv6_autoconf::release_lease6;
use crate::managers::dhcp::keys::lease_key;
use crate::managers::dhcp::lease::{HeldLease, LeaseRecord};
use crate::managers::dhcp::subnet::{bound, follow_subnet};
use crate::managers::probe::addresses::refuse_taken;
use crate::registry::request::{EndpointRequest, check_request, endpoint_name};
use crate::schema::access::commit_to;
use crate::{Error, schema};
use dhcp::{Goal, Outcome};
use ipnet::{IpNet, Ipv4Net};
use kernel::LanInterface;
use model::{Attachment, Driver, EndpointId, EndpointRoute, ErrorCode, Lease, LeaseClient, Network, Parent, Resolved};
use plan::LinkInfo;
use std::net::IpAddr;
use std::time::Duration;
use store::Txn;

/// How long an address is waited for. Servers look for three seconds whether somebody has it.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often another address is asked for because somebody has the one that was given.
const TRIES: usize = 3;
/// The smallest MTU that every host can take (RFC 791 section 3.1), and IPv6's.
const LEAST_IPV4: u32 = 576;
const LEAST_IPV6: u32 = 1280;

/// What the LAN's server would give a network that is to be made, if it is to give its addresses.
pub(crate) fn ask_what_is_offered(cx: &Context, resolved: &Resolved) -> Result<Option<Lease>, Error> {
    let parent = match &resolved.parent {
        Parent::None => return Ok(None),
        Parent::Named { name, .. } => name,
        Parent::Vlan(step) => &step.name,
    };
    if !resolved.settings.dhcp {
        return Ok(None);
    }
    let (name, driver) = (resolved.name.as_str(), resolved.settings.driver);
    let Some(link) = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))? else {
        if !resolved.learns_ipv4() {
            return Ok(None);
        }
        return Err(no_lease(
            name,
            format!(
                "cannot discover the subnet through DHCP because parent interface {parent} does not exist yet; \
                 hint: add --subnet"
            ),
        ));
    };
    let place = place_on(cx, parent.clone(), driver);
    let own = place.mac;
    let client = LeaseClient { mac: mac_on_lan(name, driver, own, &link)?, id: own, hostname: None };
    match talk(cx, &place, new_exchange(client, Goal::Discover, PATIENCE)?)? {
        Outcome::Lease(offer) => Ok(Some(offer)),
        failed => Err(no_lease(name, in_words(&failed, parent))),
    }
}

/// Gets an endpoint its address, and asks for that in its place. None: the network gives addresses out itself.
pub(crate) fn obtain_lease(
    manager: &DhcpManager,
    cx: &Context,
    reference: &str,
    id: &EndpointId,
    wish: &mut EndpointRequest,
    at: &Attachment,
) -> Result<Option<HeldLease>, Error> {
    let (network, name) = {
        let registry = cx.registry.lock();
        let network = registry.network(reference)?.clone();
        if !network.settings.dhcp {
            return Ok(None);
        }
        let name = endpoint_name(&registry, wish, at, id)?;
        // First: an endpoint that can't be must not ask in the name of one that is.
        check_request(&registry, &network, &name, wish, at)?;
        (network, name)
    };
    let Some(mut place) = lan_place(cx, &network) else { return Ok(None) };
    let parent =
        cx.kernel.host_link(&place.parent).map_err(Error::kernel("inspect parent interface", &place.parent))?;
    let parent =
        parent.ok_or_else(|| no_lease(&network.name, format!("parent interface {} not found", place.parent)))?;
    let named = wish.name.is_some() || at.sandbox.is_some();
    // An engine's container keeps its identifier when it is started again.
    let lasting = wish.owner.as_ref().filter(|_| !named).map_or_else(|| name.to_string(), ToString::to_string);
    let own = wish.mac.unwrap_or_else(|| dhcp::stable_mac(&cx.this_host.id, &network.name, &lasting));
    let mac = mac_on_lan(network.name.as_str(), network.settings.driver, own, &parent)?;
    let hostname = named.then(|| name.to_string());
    let client = LeaseClient { mac, id: own, hostname };
    // Some servers answer to this address whatever they are asked, and a card drops what is for none of its links.
    place.mac = mac;
    let lease = obtain_free(manager, cx, &network, &place, &client, wish)?;
    // It may have got another subnet.
    let network = cx.registry.lock().network(reference)?.clone();
    // Before it is used: after a crash the record tells what is to be given back.
    if let Err(error) = keep_lease(cx, &network, id, &lease, None) {
        say(cx, &place, dhcp::release(&lease, xid()?));
        return Err(error);
    }
    (wish.ip, wish.prefix) = (Some(lease.address.addr()), Some(lease.address.prefix_len()));
    wish.mac = Some(own).filter(|_| network.settings.driver.traits().has_own_mac);
    if wish.routes.is_none() && !network.settings.internal {
        wish.routes = routes(&network, &lease);
    }
    // The kernel refuses one above the parent's, and IPv6 one below its least (RFC 8200 section 5).
    let least = if network.ipv6() { LEAST_IPV6 } else { LEAST_IPV4 };
    wish.mtu = lease.mtu.map(u32::from).filter(|mtu| (least..parent.mtu).contains(mtu));
    Ok(Some(HeldLease::new(lease)))
}

/// A lease of an address that nobody else has: one that somebody has is declined, and the server gives another.
fn obtain_free(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    place: &LanInterface,
    client: &LeaseClient,
    wish: &EndpointRequest,
) -> Result<Lease, Error> {
    let mut taken = String::new();
    for _ in 0..TRIES {
        let exchange = new_exchange(client.clone(), Goal::Obtain(wish.ip), PATIENCE)?;
        let lease = match talk(cx, place, bound(exchange, network, wish.ip))? {
            Outcome::Lease(lease) => lease,
            failed => return Err(no_lease(&network.name, in_words(&failed, &place.parent))),
        };
        let network = &match follow_subnet(cx, network, &lease) {
            Ok(network) => network,
            Err(error) => {
                say(cx, place, dhcp::release(&lease, xid()?));
                return Err(error);
            }
        };
        let address = IpAddr::from(lease.address.addr());
        if let Some(wanted) = wish.ip.filter(|wanted| *wanted != lease.address.addr()) {
            say(cx, place, dhcp::release(&lease, xid()?));
            let server = lease.server;
            return Err(no_lease(
                &network.name,
                format!("DHCP server {server} offered {address} instead of the requested {wanted}"),
            ));
        }
        match decline_taken(manager, cx, network, place, &lease)? {
            Some(reason) => taken = reason,
            None => return Ok(lease),
        }
    }
    Err(no_lease(&network.name, format!("the DHCP server only offered addresses that are already in use: {taken}")))
}

/// Declines a lease whose address somebody else has; then whose it is.
pub(super) fn decline_taken(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    place: &LanInterface,
    lease: &Lease,
) -> Result<Option<String>, Error> {
    let address = IpAddr::from(lease.address.addr());
    let is_endpoints = {
        let registry = cx.registry.lock();
        // The store may not know yet that an endpoint of this host left.
        let left = || registry.outbox.vacant_on(&network.id).iter().any(|(vacant, _)| *vacant == address);
        registry.addresses.has_claim(network, address) && !left()
    };
    let taken = match is_endpoints {
        true => format!("address {address} is assigned to another endpoint"),
        false => match refuse_taken(&manager.probe, cx, network, &[address]) {
            Ok(()) => return Ok(None),
            Err(error) => error.to_string(),
        },
    };
    tracing::warn!(
        network = %network.name, %address, server = %lease.server, reason = taken,
        "declining DHCP lease"
    );
    say(cx, place, dhcp::decline(lease, xid()?));
    Ok(Some(taken))
}

/// Writes the record of an endpoint's lease. `before`: the one whose address the endpoint may still have.
pub(super) fn keep_lease(
    cx: &Context,
    network: &Network,
    id: &EndpointId,
    lease: &Lease,
    before: Option<&Lease>,
) -> Result<(), Error> {
    let record = LeaseRecord { lease: lease.clone(), before: before.cloned() };
    let txn = Txn::new().put(lease_key(&network.id, id), schema::json(&record));
    commit_to(&*cx.local, "save the lease of endpoint", id.short(), txn)
}

/// Has the lease of a new endpoint renewed from now on.
pub(crate) fn hold_lease(manager: &DhcpManager, cx: &Context, id: &EndpointId, lease: HeldLease) {
    manager.set_lease(id, lease);
    cx.threads.signal.wake();
}

/// Gives the address of an endpoint back whose links are gone. A server that does not hear of it takes it back when
/// the lease ends.
pub(super) fn release_lease(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    id: &EndpointId,
) -> Result<(), Error> {
    if !network.settings.dhcp {
        return Ok(());
    }
    release_lease6(cx, network, id)?;
    let key = lease_key(&network.id, id);
    let Some(entry) = cx.local.get(&key).map_err(Error::store("read", &key))? else { return Ok(()) };
    let LeaseRecord { lease, before } = schema::read(&entry.key, &entry.value)?;
    if let Some(before) = before {
        // A claim without its endpoint is released by the next audit.
        let _ = release_former(cx, network, id, before.address.addr());
        cx.registry.lock().addresses.release(network, before.address.addr().into());
    }
    let again = |held: &HeldLease| held.lease.client.id == lease.client.id;
    // Of two that came at once with one name, one has the address.
    let kept = manager.leased(&cx.registry.lock()).iter().any(|(other, held)| other.id != *id && again(held));
    if let Some(place) = lan_place(cx, network).filter(|_| !kept) {
        say(cx, &place, dhcp::release(&lease, xid()?));
    }
    commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(key))
}

/// The same where no endpoint has come of it. What can't be done now is done at the next start.
pub(crate) fn return_lease(manager: &DhcpManager, cx: &Context, network: &Network, id: &EndpointId) {
    if let Err(error) = release_lease(manager, cx, network, id) {
        tracing::warn!(network = %network.name, %error, "failed to release the DHCP lease");
    }
}

/// What a lease says of routes, where the network says something else: in place of all that the network gives.
pub(super) fn routes(network: &Network, lease: &Lease) -> Option<Vec<EndpointRoute>> {
    let known = network.subnet_of(lease.address.addr().into()).and_then(|subnet| subnet.gateway);
    let mut routes: Vec<EndpointRoute> = lease
        .routes
        .iter()
        .map(|r| EndpointRoute { destination: r.destination.into(), gateway: r.gateway.map(Into::into), metric: None })
        .collect();
    if lease.routes.is_empty() {
        let gateway = lease.gateway.map(IpAddr::V4).filter(|gateway| known != Some(*gateway))?;
        routes.push(EndpointRoute { destination: default(false), gateway: Some(gateway), metric: None });
    }
    let ipv6 = network.subnets.iter().filter(|subnet| subnet.is_ipv6()).find_map(|subnet| subnet.gateway);
    routes.extend(ipv6.map(|gateway| EndpointRoute {
        destination: default(true),
        gateway: Some(gateway),
        metric: None,
    }));
    Some(routes)
}

fn default(ipv6: bool) -> IpNet {
    if ipv6 { ipnet::Ipv6Net::default().into() } else { Ipv4Net::default().into() }
}

/// The MAC address by which the LAN knows an endpoint. Refuses a parent on which nobody can be asked.
fn mac_on_lan(
    network: impl ToString,
    driver: Driver,
    own: model::MacAddr,
    parent: &LinkInfo,
) -> Result<model::MacAddr, Error> {
    let name = &parent.name;
    match parent.mac.filter(|_| parent.up) {
        None => Err(no_lease(
            network,
            format!("cannot reach a DHCP server because {name} is down; hint: run `ip link set {name} up`"),
        )),
        Some(mac) => Ok(if driver.traits().has_own_mac { own } else { mac }),
    }
}

/// Refuses to mix an engine's address plan with a DHCP server's.
pub(crate) fn not_by_plan(network: impl std::fmt::Display) -> Error {
    Error::Invalid(
        ErrorCode::InvalidOption,
        format!(
            "network {network} gets its IP addresses from a DHCP server; hint: create the Docker network with \
             --ipam-driver null and without --subnet"
        ),
    )
}

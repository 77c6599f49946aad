//! IPv6 addresses that an endpoint has besides those of the address plan, because its network has `accept_ra`: what
//! its kernel makes of the router's advertisements, and what a DHCPv6 server gives where the router says that there is
//! one (flag M, RFC 4861 section 4.2). They come when the endpoint is up, and nobody waits for them.
//!
//! The lease of such an address is this host's own affair, as those of IPv4 are (`lease6/<nid>/<eid>/`).

use crate::context::Context;
use crate::host::lan::lan_place;
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::client::{say, talk, xid};
use crate::managers::dhcp::keys::{LEASES6, lease6_key, parse_lease_key};
use crate::managers::dhcp::lease::MINUTE;
use crate::managers::dhcp::lease6::HeldLease6;
use crate::place::place;
use crate::schema::access::commit_to;
use crate::system::now;
use crate::{Error, schema};
use dhcp::v6;
use ipnet::{IpNet, Ipv6Net};
use kernel::Netns;
use model::{Endpoint, EndpointId, Lease6, LeaseClient, Network, NetworkId};
use plan::{LinkTag, ObservedLink, Op};
use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;
use store::Txn;

/// How long a server may take. An endpoint can't be detached meanwhile.
const PATIENCE: Duration = Duration::from_secs(2);
/// A new endpoint's router is heard within seconds (RFC 4861 section 6.3.7): for so long it is looked often.
const NEW: u64 = 30_000;
const OFTEN: Duration = Duration::from_secs(2);

/// Reads which IPv6 addresses endpoints have by the advertisements of their LANs' routers.
pub(crate) fn look_at_advertised(manager: &DhcpManager, cx: &Context) {
    for (_, endpoint) in advertised_to(cx) {
        advertised_link(manager, cx, &endpoint);
    }
}

/// This host's endpoints that listen to routers, each with its network.
fn advertised_to(cx: &Context) -> Vec<(Network, Endpoint)> {
    let registry = cx.registry.lock();
    let listens = |n: &&Network| n.settings.accept_ra;
    let on =
        |n: &Network| registry.endpoints.on(&n.id).into_iter().cloned().map(|e| (n.clone(), e)).collect::<Vec<_>>();
    let all = registry.ready_networks().filter(listens).flat_map(on);
    all.filter(|(_, e)| !registry.endpoints.is_changing(&e.id) && place(&e.attachment) != Netns::Host).collect()
}

/// An endpoint's link, if it is there.
fn advertised_link(manager: &DhcpManager, cx: &Context, endpoint: &Endpoint) -> Option<ObservedLink> {
    let tag = LinkTag::of(endpoint.id.as_str());
    // A sandbox that has ended is seen by others.
    let seen = cx.kernel.observe(&place(&endpoint.attachment), Some(&[tag])).ok()?.pop()?;
    manager.set_advertised(&endpoint.id, seen.advertised.addresses.clone());
    Some(seen)
}

/// Gets and renews the addresses that DHCPv6 servers give. Returns how long there is nothing to do.
pub(super) fn follow_advertisements(manager: &DhcpManager, cx: &Context) -> Duration {
    // A server that is silent is asked for one endpoint at a time.
    let mut silent: BTreeSet<NetworkId> = BTreeSet::new();
    for (network, endpoint) in advertised_to(cx) {
        if cx.threads.is_stopping() || !network.settings.dhcp || silent.contains(&network.id) {
            continue;
        }
        let Some(_guard) = cx.locks.try_endpoint(&endpoint.id) else { continue };
        let Some(link) = advertised_link(manager, cx, &endpoint) else { continue };
        let held = manager.lease6(&endpoint.id);
        if held.is_none() && !link.advertised.managed {
            continue;
        }
        match follow_lease6(manager, cx, &network, &endpoint, &link, held) {
            Ok(true) => {}
            Ok(false) => drop(silent.insert(network.id)),
            Err(error) => tracing::info!(endpoint = %endpoint.name, %error, "failed to obtain a DHCPv6 lease"),
        }
    }
    let (now, registry) = (now(), cx.registry.lock());
    let asks =
        |e: &&Endpoint| registry.networks.get(&e.network).is_some_and(|n| n.settings.accept_ra && n.settings.dhcp);
    let waits = |e: &Endpoint| now.0.saturating_sub(e.created.0) < NEW && manager.lease6(&e.id).is_none();
    if registry.endpoints.values().filter(asks).any(waits) {
        return OFTEN;
    }
    let next = manager.next_lease6();
    next.map_or(MINUTE, |next| Duration::from_millis(next.0.saturating_sub(now.0)).clamp(OFTEN, MINUTE))
}

/// Gets or keeps the address of an endpoint whose router says that there are some. False: no server answers.
fn follow_lease6(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    link: &ObservedLink,
    held: Option<HeldLease6>,
) -> Result<bool, Error> {
    let goal = match &held {
        Some(held) if held.next > now() => {
            // One that was made anew has lost it.
            if held.link.is_some_and(|known| known != link.info.index) {
                put_address6(manager, cx, endpoint, link, None, &held.lease)?;
            }
            return Ok(true);
        }
        Some(held) if held.lease.should_rebind(now()) => v6::Goal::Rebind(held.lease.clone()),
        Some(held) => v6::Goal::Renew(held.lease.clone()),
        None => v6::Goal::Obtain,
    };
    let Some(lan) = lan_place(cx, network) else { return Ok(true) };
    let Some(client) = client6(manager, endpoint, link) else { return Ok(true) };
    let [_, xid @ ..] = xid()?.to_be_bytes();
    match talk(cx, &lan, v6::Exchange::new(client, goal, xid, now(), PATIENCE))? {
        v6::Outcome::Lease(lease) => {
            let record = Txn::new().put(lease6_key(&network.id, &endpoint.id), schema::json(&lease));
            commit_to(&*cx.local, "save the DHCPv6 lease of endpoint", &endpoint.name, record)?;
            let before = held.map(|held| held.lease.address);
            put_address6(manager, cx, endpoint, link, before, &lease)?;
            Ok(true)
        }
        v6::Outcome::TimedOut(reason) => {
            let words = reason.as_deref().unwrap_or("no response from a DHCPv6 server");
            tracing::info!(endpoint = %endpoint.name, reason = words, "failed to obtain a DHCPv6 lease");
            if let Some(held) = held {
                manager.set_lease6(&endpoint.id, held.postponed(now()));
            }
            Ok(reason.is_some())
        }
    }
}

/// As whom an endpoint asks: as with IPv4, if it has such a lease.
fn client6(manager: &DhcpManager, endpoint: &Endpoint, link: &ObservedLink) -> Option<LeaseClient> {
    let known = manager.lease(&endpoint.id).map(|held| held.lease.client);
    let mac = link.info.mac?;
    Some(known.map_or(LeaseClient { mac, id: mac, hostname: None }, |client| LeaseClient { mac, ..client }))
}

/// Gives a link the address of a lease, in the place of the one before. The kernel looks whether somebody else has
/// it, as RFC 8415 section 18.2.10.1 demands.
fn put_address6(
    manager: &DhcpManager,
    cx: &Context,
    endpoint: &Endpoint,
    link: &ObservedLink,
    before: Option<Ipv6Addr>,
    lease: &Lease6,
) -> Result<(), Error> {
    let single = |address| IpNet::V6(Ipv6Net::from(address));
    let (address, mut ops) = (single(lease.address), Vec::new());
    if !link.addresses.contains(&address) {
        ops.push(Op::AddAddress { address, dad: true });
    }
    ops.extend(before.filter(|before| *before != lease.address).map(|before| Op::DelAddress(single(before))));
    if !ops.is_empty() {
        let failed = Error::kernel("assign an IPv6 address to endpoint", &endpoint.name);
        cx.kernel.apply(&place(&endpoint.attachment), LinkTag(link.info.group), &ops).map_err(failed)?;
    }
    manager.set_lease6(&endpoint.id, HeldLease6::new(lease.clone(), Some(link.info.index)));
    Ok(())
}

/// At the start: the leases of this host's endpoints. Others are given back.
pub(super) fn load_leases6(manager: &DhcpManager, cx: &Context) -> Result<(), Error> {
    for entry in cx.local.list(LEASES6).map_err(Error::store("list", LEASES6))?.0 {
        let lease: Lease6 = schema::read(&entry.key, &entry.value)?;
        let Some((network, endpoint)) = parse_lease_key(&entry.key) else { continue };
        let registry = cx.registry.lock();
        if registry.endpoints.contains_key(&endpoint) {
            manager.set_lease6(&endpoint, HeldLease6::new(lease, None));
            continue;
        }
        if registry.may_be_skipped(&network, &endpoint) {
            continue;
        }
        let network = registry.networks.get(&network).cloned();
        drop(registry);
        match network {
            Some(network) => release_lease6(cx, &network, &endpoint)?,
            None => commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(entry.key))?,
        }
    }
    Ok(())
}

/// Gives the address of an endpoint back whose links are gone.
pub(super) fn release_lease6(cx: &Context, network: &Network, id: &EndpointId) -> Result<(), Error> {
    let key = lease6_key(&network.id, id);
    let Some(entry) = cx.local.get(&key).map_err(Error::store("read", &key))? else { return Ok(()) };
    let lease: Lease6 = schema::read(&entry.key, &entry.value)?;
    if let Some(lan) = lan_place(cx, network) {
        let [_, xid @ ..] = xid()?.to_be_bytes();
        say(cx, &lan, v6::release(&lease, xid));
    }
    commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::view::objects::endpoint_view;
    use crate::test_host::TestHost;
    use dhcp::fake;
    use dhcp::v6::fake::MessageType;
    use model::Timestamp;
    use plan::Advertised;
    use std::sync::{Arc, Mutex};
    use testkit::until;

    /// The endpoint's addresses besides those of the plan, once a DHCPv6 server has given it one.
    fn advertised(host: &TestHost, endpoint: &Endpoint) -> Vec<String> {
        until("a server has given an address", || {
            follow_advertisements(&host.engine.managers.dhcp, &host.engine.cx);
            endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id).unwrap().lease6.is_some()
        });
        endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id)
            .unwrap()
            .advertised
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn an_address_is_leased_when_the_router_says_so() {
        let mut host = TestHost::new();
        let mut ipv4 = fake::Server::new("10.9.0.1/24".parse().unwrap(), [[10, 9, 0, 100].into()]);
        let server = Arc::new(Mutex::new(v6::fake::Server::new(["fd00:1::9".parse().unwrap()])));
        let (behind, eth0) = (Arc::clone(&server), "eth0".parse().unwrap());
        host.kernel.add_machine(&eth0, move |frame| ipv4.respond(frame));
        host.kernel.add_machine(&eth0, move |frame| behind.lock().unwrap().respond(frame));
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dhcp", "true"), ("accept_ra", "true")]);
        let endpoint = host.attach(&network, "web");
        let own = vec!["fd00:1::5/64".parse().unwrap()];
        host.kernel.advertise(&Advertised { addresses: own.clone(), managed: false });
        follow_advertisements(&host.engine.managers.dhcp, &host.engine.cx);
        assert!(server.lock().unwrap().received.is_empty());
        host.kernel.advertise(&Advertised { addresses: own, managed: true });
        assert_eq!(advertised(&host, &endpoint), ["fd00:1::5/64", "fd00:1::9/128"]);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24", "fd00:1::9/128"]);
        assert!(host.engine.check().unwrap().is_empty());

        // The next process knows it, and asks for more time when half of that is over.
        server.lock().unwrap().received.clear();
        host.restart();
        // Its own threads may hold the endpoint for a moment, and such a one is passed over.
        until("the router's address is known, too", || advertised(&host, &endpoint).len() == 2);
        assert!(server.lock().unwrap().received.is_empty());
        let mut lease = host.engine.managers.dhcp.lease6(&endpoint.id).unwrap().lease.clone();
        lease.since = Timestamp(lease.since.0 - 1_801_000);
        host.engine.managers.dhcp.set_lease6(&endpoint.id, HeldLease6::new(lease, None));
        until("it is renewed", || {
            follow_advertisements(&host.engine.managers.dhcp, &host.engine.cx);
            server.lock().unwrap().received == [MessageType::Renew]
        });
        host.detach(&endpoint);
        assert!(server.lock().unwrap().leases.is_empty());
    }
}

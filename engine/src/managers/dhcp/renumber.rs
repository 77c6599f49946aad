//! A server that gives an endpoint another address than before: its range was changed, or the address became somebody
//! else's while the daemon was away. The container keeps running, and its link gets the new address.
//!
//! The lease's record names both leases first; then come the new address's claim with the endpoint's record, the link,
//! and the end of the old address's claim. Each step may come twice: the thread that renews leases finishes what failed
//! or what a crash cut short.

use crate::context::Context;
use crate::events::Notice;
use crate::host::lan::lan_place;
use crate::host::links::{apply_beside, watch_and_announce};
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::acquire::{decline_taken, keep_lease, routes};
use crate::managers::dhcp::claims::{owner, release_former};
use crate::managers::dhcp::client::{no_lease, say, xid};
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::subnet::follow_subnet;
use crate::managers::dns::link::refresh_name_link;
use crate::persist::{handoff_stage, rewrite_endpoint};
use crate::place::place;
use crate::{Error, Kind, schema};
use kernel::LanInterface;
use model::{Endpoint, Lease, Network, Stage};
use std::net::IpAddr;
use store::Txn;

/// Gives an endpoint the address of a lease that its server gave it in the place of `before`. The caller has the
/// endpoint's lock.
pub(super) fn change_lease(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    lan: &LanInterface,
    before: &Lease,
    lease: Lease,
) -> Result<Lease, Error> {
    if let Some(reason) = hinders_change(cx, endpoint) {
        say(cx, lan, dhcp::release(&lease, xid()?));
        let (server, address) = (lease.server, lease.address.addr());
        return Err(no_lease(
            &network.name,
            format!("failed to switch to address {address} from DHCP server {server}: {reason}"),
        ));
    }
    let network = &match follow_subnet(cx, network, &lease) {
        Ok(network) => network,
        Err(error) => {
            say(cx, lan, dhcp::release(&lease, xid()?));
            return Err(error);
        }
    };
    if is_moved(before, &lease)
        && let Some(reason) = decline_taken(manager, cx, network, lan, &lease)?
    {
        return Err(no_lease(&network.name, reason));
    }
    keep_lease(cx, network, &endpoint.id, &lease, Some(before))?;
    manager.set_lease(&endpoint.id, HeldLease::replacing(before.clone(), lease.clone()));
    finish_change(manager, cx, network, endpoint, before, &lease, false)?;
    Ok(lease)
}

/// Why an endpoint can't get another address now.
fn hinders_change(cx: &Context, endpoint: &Endpoint) -> Option<String> {
    if let Some(reason) = cx.records.outage() {
        return Some(format!("the store is unreachable: {reason}"));
    }
    if handoff_stage(cx, &endpoint.id).is_some_and(|stage| stage != Stage::Live) {
        return Some("the container runtime is still setting up the endpoint".into());
    }
    cx.registry
        .lock()
        .outbox
        .is_queued(&endpoint.id)
        .then(|| "the endpoint has not been written to the store yet".into())
}

/// What is still to be done of a change. `again`: it was begun before.
pub(super) fn finish_change(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    before: &Lease,
    lease: &Lease,
    again: bool,
) -> Result<(), Error> {
    let (from, to) = (with_lease(network, endpoint, lease, before), with_lease(network, endpoint, before, lease));
    if *endpoint != to {
        let recorded = match is_moved(before, lease) {
            true => record_change(cx, network, &to),
            false => rewrite_endpoint(cx, &to, |txn| txn),
        };
        recorded.inspect_err(|error| undo_change(manager, cx, network, &to, before, lease, error))?;
    }
    change_link(cx, network, &from, &to, again)?;
    if is_moved(before, lease) {
        release_former(cx, network, &endpoint.id, before.address.addr())?;
        cx.registry.lock().addresses.release(network, before.address.addr().into());
    }
    refresh_name_link(cx, network);
    let attributes = [
        ("network", network.name.to_string()),
        ("addresses", addresses(&to)),
        ("before", addresses(&from)),
        ("server", lease.server.to_string()),
    ];
    cx.events.emit(Notice::EndpointRenumber, endpoint.id.as_str(), endpoint.name.as_str(), &attributes);
    Ok(())
}

/// Whoever has the new address by now keeps it: the server is to give another one.
fn undo_change(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    before: &Lease,
    lease: &Lease,
    error: &Error,
) {
    if error.kind() != Kind::Conflict {
        return;
    }
    if let (Some(lan), Ok(xid)) = (lan_place(cx, network), xid()) {
        say(cx, &lan, dhcp::decline(lease, xid));
    }
    if let Err(error) = keep_lease(cx, network, &endpoint.id, before, None) {
        tracing::warn!(endpoint = %endpoint.name, %error, "failed to remove a declined DHCP lease from the store");
    }
    manager.set_lease(&endpoint.id, HeldLease::new(before.clone()));
}

/// Claims an endpoint's new address and writes its record.
fn record_change(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let Some(address) = endpoint.ep_iface.addr.map(|a| IpAddr::V4(a.addr())) else { return Ok(()) };
    let claim = schema::claim_key(network, address);
    // An earlier try may have come this far.
    let there = cx.store.get(&claim).map_err(Error::store("read the allocation of", address))?;
    let is_ours = there.is_some_and(|there| there.value == owner(&endpoint.id));
    {
        let mut registry = cx.registry.lock();
        if is_ours {
            registry.addresses.forget_others_claim(&claim);
        }
        registry.addresses.plan_mut().claim(&network.name, address).map_err(Error::ipam(&network.name))?;
    }
    let claimed = |txn: Txn| match is_ours {
        true => txn,
        false => txn.absent(claim.clone()).put(claim, owner(&endpoint.id)),
    };
    rewrite_endpoint(cx, endpoint, claimed).inspect_err(|_| cx.registry.lock().addresses.release(network, address))
}

/// Gives an endpoint's link its new address and routes. One that is gone is made anew by its record.
fn change_link(cx: &Context, network: &Network, from: &Endpoint, to: &Endpoint, again: bool) -> Result<(), Error> {
    let failed = || Error::kernel("change the address of endpoint", &to.name);
    let (at, plan) = (place(&to.attachment), plan::endpoint(network, to));
    let tag = plan.link.tag;
    let seen = match cx.kernel.observe(&at, Some(&[tag])) {
        Err(error) if error.is_namespace_gone() => return Ok(()),
        seen => seen.map_err(failed())?.pop(),
    };
    let Some(seen) = seen else { return Ok(()) };
    let ops = plan::readdress(&plan::endpoint(network, from), &plan, &seen, again);
    if let Some(link) = apply_beside(cx, &at, tag, ops).map_err(failed())? {
        watch_and_announce(cx, network, to, &link);
    }
    Ok(())
}

/// Whether it is another address, and not the same in a larger or smaller subnet.
fn is_moved(before: &Lease, lease: &Lease) -> bool {
    before.address.addr() != lease.address.addr()
}

/// The endpoint with the address and the routes of `to`, whichever of the two leases it has now.
fn with_lease(network: &Network, endpoint: &Endpoint, from: &Lease, to: &Lease) -> Endpoint {
    let mut endpoint = endpoint.clone();
    endpoint.ep_iface.addr = Some(to.address);
    // Others were asked for, and stay.
    if !network.settings.internal && endpoint.routes == routes(network, from) {
        endpoint.routes = routes(network, to);
    }
    endpoint
}

fn addresses(endpoint: &Endpoint) -> String {
    endpoint.ep_iface.addresses().map(|a| a.to_string()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use crate::managers::dhcp::renewal::tests::{after, leased};
    use crate::ops::view::objects::endpoint_view;
    use crate::test_host;
    use crate::test_host::TestHost;
    use dhcp::fake::Server;
    use model::Endpoint;
    use std::sync::{Arc, Mutex};
    use store::fake::FaultyStore;
    use testkit::until;

    /// Somebody else has the endpoint's address by now.
    fn give_away(server: &Arc<Mutex<Server>>) {
        let mut server = server.lock().unwrap();
        server.leases.clear();
        server.leases.insert(vec![1, 2, 3], [10, 9, 0, 100].into());
    }

    /// The endpoint has its new address wherever it is written, and nobody has the old one.
    fn assert_changed(host: &TestHost, endpoint: &Endpoint) {
        let view = endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id).unwrap();
        assert_eq!(view.addresses, ["10.9.0.101/24".parse().unwrap()]);
        assert_eq!(host.addresses(endpoint), ["10.9.0.101/24"]);
        assert_eq!(test_host::claims(&*host.engine.cx.store).unwrap(), ["claim/10.9.0.0_24/10.9.0.101/"]);
        let registry = host.engine.cx.registry.lock();
        let network = registry.networks.get(&endpoint.network).unwrap();
        assert!(!registry.addresses.has_claim(network, [10, 9, 0, 100].into()));
        assert!(registry.addresses.has_claim(network, [10, 9, 0, 101].into()));
        drop(registry);
        assert!(host.engine.check().unwrap().is_empty(), "{:?}", host.engine.check());
    }

    #[test]
    fn an_address_that_became_anothers_is_changed() {
        let (host, endpoint, server) = leased();
        give_away(&server);
        let (lease, trouble) = after(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), trouble), ("10.9.0.101/24".into(), None));
        assert_changed(&host, &endpoint);
        assert_eq!(host.engine.event_counts()[&("endpoint", "renumber")], 1);
        host.detach(&endpoint);
        assert_eq!(server.lock().unwrap().leases.len(), 1);
        assert!(test_host::claims(&*host.engine.cx.store).unwrap().is_empty());
    }

    #[test]
    fn one_that_somebody_has_is_not_taken() {
        let (host, endpoint, server) = leased();
        give_away(&server);
        let taken = [10, 9, 0, 101].into();
        host.kernel.add_neighbor(&"eth0".parse().unwrap(), taken, "02:00:00:00:00:02".parse().unwrap());
        let trouble = after(&host, &endpoint, 1801).1.unwrap();
        assert_eq!(trouble.code, model::FindingCode::DhcpRenewalFailed);
        assert!(trouble.reason.contains("10.9.0.101"), "{trouble:?}");
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        let (lease, trouble) = after(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), trouble), ("10.9.0.102/24".into(), None));
    }

    /// Each step of the store fails, or is the last one of a process, done or not.
    #[test]
    fn a_change_that_was_cut_short_is_finished() {
        let faults: [fn(&FaultyStore, usize); 3] =
            [FaultyStore::fail_at, FaultyStore::kill_at, FaultyStore::lose_response_at];
        for fault in faults {
            for step in 1.. {
                let (mut host, endpoint, server) = leased();
                give_away(&server);
                let before = host.store.steps();
                fault(&host.store, before + step);
                after(&host, &endpoint, 1801);
                if host.store.steps() < before + step {
                    assert!(step > 5, "{step}");
                    break;
                }
                if host.store.killed() {
                    host.restart();
                }
                until("the change is finished", || {
                    after(&host, &endpoint, 1801);
                    let held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap();
                    held.before.is_none() && held.lease.address.addr() == std::net::Ipv4Addr::new(10, 9, 0, 101)
                });
                assert_changed(&host, &endpoint);
            }
        }
    }
}

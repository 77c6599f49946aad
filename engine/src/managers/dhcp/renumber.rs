//! Changes the address and routes of a running endpoint when its lease changes.
//!
//! The steps are: save both leases, claim the new address and update the endpoint record, reconfigure the interface,
//! and release the old claim. Each step is idempotent, so the renewal thread can resume after a failure or a crash.

use std::net::IpAddr;

use kernel::LanInterface;
use ledger::{Holder, Input};
use model::{Endpoint, Lease, Network, Stage};

use crate::addresses::{claims, slots};
use crate::context::Context;
use crate::context::events::EventKind;
use crate::interfaces::{guards, lan, links, namespaces};
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::{DhcpManager, client, routes, saved_leases, subnet};
use crate::managers::dns::server_link;
use crate::{Error, Kind, persist, schema};

impl DhcpManager {
    /// Switches an endpoint from the lease `before` to `lease`. The caller must hold the endpoint's lock.
    pub(super) fn change_lease(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        lan: &LanInterface,
        before: &Lease,
        lease: Lease,
    ) -> Result<Lease, Error> {
        if let Some(reason) = blocker(cx, endpoint) {
            client::send_message(cx, lan, dhcp::release(&lease, client::xid()?));
            let server = lease.server;
            let address = lease.address.addr();
            return Err(client::no_lease(
                &network.name,
                format!("failed to switch to address {address} from DHCP server {server}: {reason}"),
            ));
        }

        let network = &match subnet::ensure_lease_subnet(cx, network, &lease) {
            Ok(network) => network,
            Err(error) => {
                client::send_message(cx, lan, dhcp::release(&lease, client::xid()?));
                return Err(error);
            }
        };
        if address_differs(before, &lease)
            && let Some(reason) = self.decline_if_in_use(cx, network, lan, &lease, Some(&Holder::of(endpoint)))?
        {
            return Err(client::no_lease(&network.name, reason));
        }

        saved_leases::save(cx, network, &endpoint.id, &lease, Some(before))?;
        self.set_lease(&endpoint.id, HeldLease::replacing(before.clone(), lease.clone()));
        self.finish_renumbering(cx, network, endpoint, before, &lease, false)?;
        Ok(lease)
    }

    /// Gives an endpoint's interface the routes of `lease`, which has the address of `before`. The caller must hold the
    /// endpoint's lock.
    ///
    /// This does not need the shared store, because the renewal thread updates the endpoint's record afterward.
    pub(super) fn start_route_change(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        before: Lease,
        lease: Lease,
    ) -> Result<(), Error> {
        change_link(cx, network, endpoint, &with_lease(network, endpoint, &before, &lease), false)?;
        saved_leases::save(cx, network, &endpoint.id, &lease, Some(&before))?;
        self.set_lease(&endpoint.id, HeldLease::replacing(before, lease));
        Ok(())
    }

    /// Performs the remaining steps of a renumbering. `resumed` is set if an earlier attempt was interrupted.
    pub(super) fn finish_renumbering(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        before: &Lease,
        lease: &Lease,
        resumed: bool,
    ) -> Result<(), Error> {
        let from = with_lease(network, endpoint, lease, before);
        let mut to = with_lease(network, endpoint, before, lease);
        if address_differs(before, lease) {
            to.moved_from.get_or_insert(before.address.addr());
        }
        if *endpoint != to {
            let recorded = if address_differs(before, lease) {
                record_change(cx, network, &to)
            } else {
                persist::rewrite_endpoint(cx, &to, &[])
            };
            if let Err(error) = recorded {
                self.undo_change(cx, network, &to, before, lease, &error);
                return Err(error);
            }
        }

        change_link(cx, network, &from, &to, resumed)?;
        if address_differs(before, lease) {
            self.host_access.follow_endpoints(cx, &network.id)?;
            claims::release_address(cx, &endpoint.id, &schema::claim_key(network, before.address.addr().into()))?;
        }
        if before.address == lease.address {
            return Ok(());
        }

        server_link::refresh_dns_link(cx, network);
        let attributes = [
            ("network", network.name.to_string()),
            ("addresses", addresses(&to)),
            ("before", addresses(&from)),
            ("server", lease.server.to_string()),
        ];
        cx.events.emit(EventKind::ENDPOINT_RENUMBER, endpoint.id.as_str(), &endpoint.display_name(), &attributes);
        Ok(())
    }

    /// Declines the new lease and restores the previous one, if `error` is a conflict.
    fn undo_change(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        before: &Lease,
        lease: &Lease,
        error: &Error,
    ) {
        if error.kind() != Kind::Conflict || !address_differs(before, lease) {
            return;
        }

        if let Some(lan) = lan::lan_interface(cx, network)
            && let Ok(xid) = client::xid()
        {
            client::send_message(cx, &lan, dhcp::decline(lease, xid));
        }

        if let Err(error) = saved_leases::save(cx, network, &endpoint.id, before, None) {
            tracing::warn!(
                endpoint = %endpoint.display_name(), %error,
                "failed to delete a declined DHCP lease"
            );
        }
        self.set_lease(&endpoint.id, HeldLease::new(before.clone()));
    }
}

/// Returns the reason why the endpoint cannot be renumbered now, if any.
pub(super) fn blocker(cx: &Context, endpoint: &Endpoint) -> Option<String> {
    if let Some(reason) = cx.records.outage() {
        return Some(format!("the store is {}: {reason}", reason.state()));
    }
    if persist::handoff_stage(cx, &endpoint.id).is_some_and(|stage| stage != Stage::Live) {
        return Some("the runtime is still setting up the container".into());
    }
    if cx.registry.lock().endpoints.written(&endpoint.id).is_none() {
        return Some("the container has not been written to the store yet".into());
    }
    None
}

/// Claims an endpoint's new address and writes its record.
fn record_change(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let Some(address) = ipv4_address(endpoint) else { return Ok(()) };
    let claim = schema::claim_key(network, address);
    // An earlier attempt may already have written the claim.
    claims::refresh(cx, &claim)?;

    let mut registry = cx.registry.lock();
    if !registry.claims_of(&endpoint.id).contains(&claim) {
        registry.addresses.claim(network, address)?;
        registry.update_ledger(Input::Attach(slots::place(network, address), endpoint.id.clone()));
    }
    drop(registry);

    // Only a conflict proves that the record was not written. After any other failure, it may have the new address, so
    // the endpoint keeps the claim.
    let written = persist::rewrite_endpoint(cx, endpoint, std::slice::from_ref(&claim));
    if written.as_ref().is_err_and(|error| error.kind() == Kind::Conflict) {
        claims::release_address(cx, &endpoint.id, &claim)?;
    }
    written
}

/// Applies the new address and routes to the endpoint's interface. A missing interface is left to reconciliation.
fn change_link(cx: &Context, network: &Network, from: &Endpoint, to: &Endpoint, resumed: bool) -> Result<(), Error> {
    let failed = Error::kernel("change the address of container", &to.name);
    guards::follow_leased_address(cx, to, ipv4_address(from), ipv4_address(to))?;

    let netns = namespaces::netns_of(&to.attachment);
    let plan = plan::endpoint(network, to);
    let tag = plan.link.tag;
    let observed = match cx.kernel.observe(&netns, Some(&[tag])) {
        Err(error) if error.is_namespace_gone() => return Ok(()),
        observed => observed.map_err(&failed)?.pop(),
    };
    let Some(observed) = observed else { return Ok(()) };

    let ops = plan::readdress(&plan::endpoint(network, from), &plan, &observed, resumed);
    if let Some(link) = links::apply_skipping_existing_routes(cx, &netns, tag, ops).map_err(&failed)? {
        links::watch_and_announce(cx, network, to, &link);
    }
    Ok(())
}

/// Returns whether the IP address differs between two leases, ignoring the prefix length.
fn address_differs(before: &Lease, lease: &Lease) -> bool {
    before.address.addr() != lease.address.addr()
}

/// Returns a copy of `endpoint` with the address and routes of the lease `to`.
fn with_lease(network: &Network, endpoint: &Endpoint, from: &Lease, to: &Lease) -> Endpoint {
    let mut endpoint = endpoint.clone();
    endpoint.ep_iface.addr = Some(to.address);
    // Keep routes that the user specified.
    if !network.settings.internal && endpoint.routes == routes::routes(network, from) {
        endpoint.routes = routes::routes(network, to);
    }
    endpoint
}

fn ipv4_address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.ep_iface.addr.map(|address| IpAddr::V4(address.addr()))
}

fn addresses(endpoint: &Endpoint) -> String {
    endpoint.ep_iface.addresses().map(|address| address.to_string()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use dhcp::fake::Server;
    use model::request::{ConnectRequest, EndpointSpec, Target};
    use model::{Container, Endpoint};
    use store::fake::FaultyStore;
    use testkit::until;

    use crate::managers::dhcp::renewal::tests::{leased, renew_at_age};
    use crate::testing::test_host;
    use crate::testing::test_host::TestHost;
    use crate::views::objects::endpoint_view;

    /// Makes the server lease the endpoint's address to another client.
    fn reassign_address(server: &Arc<Mutex<Server>>) {
        let mut server = server.lock().unwrap();
        server.leases.clear();
        server.leases.insert(vec![1, 2, 3], [10, 9, 0, 100].into());
    }

    /// Asserts that the API, kernel, store and IPAM all have the new address and no longer the old one.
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
        assert_eq!(host.audit(), []);
    }

    #[test]
    fn renewal_renumbers_endpoint_when_lease_was_reassigned() {
        let (host, endpoint, server) = leased();
        reassign_address(&server);
        let (lease, problem) = renew_at_age(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), problem), ("10.9.0.101/24".into(), None));
        assert_changed(&host, &endpoint);
        assert_eq!(host.engine.event_counts()[&("endpoint", "renumber")], 1);
        host.detach(&endpoint);
        assert_eq!(server.lock().unwrap().leases.len(), 1);
        assert!(test_host::claims(&*host.engine.cx.store).unwrap().is_empty());
    }

    /// A runtime is not notified of the move, so it passes the first address back.
    #[test]
    fn moved_container_that_repeats_its_first_address_keeps_its_new_lease() {
        for chosen_mac in [None, Some("02:11:22:33:44:55".to_owned())] {
            let (host, unnamed, server) = leased();
            host.detach(&unnamed);
            let name = Container::field("web");
            let container = Container { id: Container::field("1234"), name, ..Container::default() };
            let endpoint =
                EndpointSpec { name: "web".into(), container, mac_address: chosen_mac, ..Default::default() };
            let mut request = ConnectRequest { target: Target::Path(unnamed.attachment.path), endpoint, define: None };
            let first = host.engine.connect("n", &request).unwrap();
            let endpoint = host.engine.cx.registry.lock().endpoints.get(&first.id).unwrap().clone();

            let client = server.lock().unwrap().leases.keys().next().unwrap().clone();
            server.lock().unwrap().reservations.insert(client, [10, 9, 0, 102].into());
            renew_at_age(&host, &endpoint, 1801);
            host.detach(&endpoint);

            request.endpoint.add_static_addresses([first.addresses[0].addr()]);
            request.endpoint.mac_address = first.mac.map(|mac| mac.to_string());
            let second = host.engine.connect("n", &request).unwrap();
            assert_eq!(second.lease.map(|lease| lease.address.to_string()).as_deref(), Some("10.9.0.102/24"));
            assert_eq!(second.mac, first.mac);
        }
    }

    /// The second age is past the time at which the client stops extending its lease, and requests it anew.
    #[test]
    fn endpoint_moves_to_a_new_reservation() {
        for age in [1801, 4000] {
            let (host, endpoint, server) = leased();
            let client = server.lock().unwrap().leases.keys().next().unwrap().clone();
            server.lock().unwrap().reservations.insert(client, [10, 9, 0, 101].into());
            assert_eq!(renew_at_age(&host, &endpoint, age).1, None);
            assert_changed(&host, &endpoint);
            assert!(host.engine.event_counts()[&("endpoint", "refused")] > 0);
        }
    }

    #[test]
    fn server_that_forgot_a_lease_does_not_move_its_endpoint() {
        let (host, endpoint, server) = leased();
        server.lock().unwrap().leases.clear();
        server.lock().unwrap().pingable.push([10, 9, 0, 100].into());
        assert_eq!(renew_at_age(&host, &endpoint, 1801).1, None);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
    }

    #[test]
    fn refusal_by_another_server_takes_nothing_away() {
        let (host, endpoint, server) = leased();
        let eth0 = "eth0".parse().unwrap();
        host.kernel.add_neighbor(&eth0, [10, 9, 0, 1].into(), "02:00:00:00:00:01".parse().unwrap());
        server.lock().unwrap().silent = true;
        let mut stranger = Server::new("10.9.0.2/24".parse().unwrap(), [[10, 9, 0, 200].into()]);
        host.kernel.add_machine(&eth0, move |frame| stranger.respond(frame));
        assert_eq!(renew_at_age(&host, &endpoint, 1801).1, None);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        assert!(host.engine.event_counts()[&("endpoint", "refused")] > 0);
    }

    #[test]
    fn loss_of_a_requested_address_is_reported() {
        let (host, first, server) = leased();
        host.detach(&first);
        let target = Target::Path(host.kernel.add_namespace("/run/netns/db".as_ref()).path);
        let options = model::EndpointOptions::parse([("ip", "10.9.0.100")], &[]).unwrap();
        let endpoint = EndpointSpec { options, ..Default::default() };
        let view = host.engine.connect("n", &ConnectRequest { target, endpoint, define: None }).unwrap();
        let endpoint = host.engine.cx.registry.lock().endpoints.get(&view.id).unwrap().clone();
        assert_eq!(host.audit(), []);
        reassign_address(&server);
        renew_at_age(&host, &endpoint, 1801);
        assert_eq!(host.audit()[0].code, model::FindingCode::DhcpAddressRefused);
    }

    #[test]
    fn renumbering_declines_address_in_use() {
        let (host, endpoint, server) = leased();
        reassign_address(&server);
        let taken = [10, 9, 0, 101].into();
        host.kernel.add_neighbor(&"eth0".parse().unwrap(), taken, "02:00:00:00:00:02".parse().unwrap());
        let problem = renew_at_age(&host, &endpoint, 1801).1.unwrap();
        assert_eq!(problem.code, model::FindingCode::DhcpRenewalFailed);
        assert!(problem.reason.contains("10.9.0.101"), "{problem:?}");
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        let (lease, problem) = renew_at_age(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), problem), ("10.9.0.102/24".into(), None));
    }

    /// Injects an error, a crash and a lost response at each store operation in turn.
    #[test]
    fn interrupted_renumbering_is_completed() {
        let faults: [fn(&FaultyStore, usize); 3] =
            [FaultyStore::fail_at, FaultyStore::kill_at, FaultyStore::lose_response_at];
        for fault in faults {
            for step in 1.. {
                let (mut host, endpoint, server) = leased();
                reassign_address(&server);
                let before = host.store.steps();
                fault(&host.store, before + step);
                renew_at_age(&host, &endpoint, 1801);
                if host.store.steps() < before + step {
                    assert!(step > 5, "{step}");
                    break;
                }
                if host.store.killed() {
                    host.restart();
                }
                until("the change is finished", || {
                    renew_at_age(&host, &endpoint, 1801);
                    let held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap();
                    held.before.is_none() && held.lease.address.addr() == std::net::Ipv4Addr::new(10, 9, 0, 101)
                });
                assert_changed(&host, &endpoint);
            }
        }
    }
}

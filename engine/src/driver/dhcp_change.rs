//! A server that gives an endpoint another address than before: its range was changed, or the address became somebody
//! else's while the daemon was away. The container keeps running, and its link gets the new address.
//!
//! The lease's record names both leases first; then come the new address's claim with the endpoint's record, the link,
//! and the end of the old address's claim. Each step may come twice: the thread that renews leases finishes what failed
//! or what a crash cut short.

use crate::driver::dhcp::{no_lease, routes, xid};
use crate::parts::events::Notice;
use crate::place::place;
use crate::state::leases::HeldLease;
use crate::{Engine, Error, Kind, records};
use kernel::LanInterface;
use model::{Endpoint, EndpointId, Lease, Network, Stage};
use std::net::{IpAddr, Ipv4Addr};
use store::Txn;

impl Engine {
    /// Gives an endpoint the address of a lease that its server gave it in the place of `before`. The caller has the
    /// endpoint's lock.
    pub(crate) fn change_lease(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        lan: &LanInterface,
        before: &Lease,
        lease: Lease,
    ) -> Result<Lease, Error> {
        if let Some(reason) = self.hinders_change(endpoint) {
            self.say(lan, dhcp::release(&lease, xid()?));
            let (server, address) = (lease.server, lease.address.addr());
            return Err(no_lease(
                &network.name,
                format!("failed to switch to address {address} from DHCP server {server}: {reason}"),
            ));
        }
        let network = &match self.follow_subnet(network, &lease) {
            Ok(network) => network,
            Err(error) => {
                self.say(lan, dhcp::release(&lease, xid()?));
                return Err(error);
            }
        };
        if is_moved(before, &lease)
            && let Some(reason) = self.decline_taken(network, lan, &lease)?
        {
            return Err(no_lease(&network.name, reason));
        }
        self.keep_lease(network, &endpoint.id, &lease, Some(before))?;
        self.state().endpoints.set_lease(&endpoint.id, HeldLease::replacing(before.clone(), lease.clone()));
        self.finish_change(network, endpoint, before, &lease, false)?;
        Ok(lease)
    }

    /// Why an endpoint can't get another address now.
    fn hinders_change(&self, endpoint: &Endpoint) -> Option<String> {
        if let Some(reason) = self.away() {
            return Some(format!("the store is unreachable: {reason}"));
        }
        if self.stage(&endpoint.id).is_some_and(|stage| stage != Stage::Live) {
            return Some("the container runtime is still setting up the endpoint".into());
        }
        self.state().outbox.is_queued(&endpoint.id).then(|| "the endpoint has not been written to the store yet".into())
    }

    /// What is still to be done of a change. `again`: it was begun before.
    pub(crate) fn finish_change(
        &self,
        network: &Network,
        endpoint: &Endpoint,
        before: &Lease,
        lease: &Lease,
        again: bool,
    ) -> Result<(), Error> {
        let (from, to) = (with_lease(network, endpoint, lease, before), with_lease(network, endpoint, before, lease));
        if *endpoint != to {
            let recorded = match is_moved(before, lease) {
                true => self.record_change(network, &to),
                false => self.rewrite_endpoint(&to, |txn| txn),
            };
            recorded.inspect_err(|error| self.undo_change(network, &to, before, lease, error))?;
        }
        self.change_link(network, &from, &to, again)?;
        if is_moved(before, lease) {
            self.release_former(network, &endpoint.id, before.address.addr())?;
            self.state().addresses.release(network, before.address.addr().into());
        }
        self.refresh_name_link(network);
        let attributes = [
            ("network", network.name.to_string()),
            ("addresses", addresses(&to)),
            ("before", addresses(&from)),
            ("server", lease.server.to_string()),
        ];
        self.emit(Notice::EndpointRenumber, endpoint.id.as_str(), endpoint.name.as_str(), &attributes);
        Ok(())
    }

    /// Whoever has the new address by now keeps it: the server is to give another one.
    fn undo_change(&self, network: &Network, endpoint: &Endpoint, before: &Lease, lease: &Lease, error: &Error) {
        if error.kind() != Kind::Conflict {
            return;
        }
        if let (Some(lan), Ok(xid)) = (self.lan_place(network), xid()) {
            self.say(&lan, dhcp::decline(lease, xid));
        }
        if let Err(error) = self.keep_lease(network, &endpoint.id, before, None) {
            tracing::warn!(endpoint = %endpoint.name, %error, "failed to remove a declined DHCP lease from the store");
        }
        self.state().endpoints.set_lease(&endpoint.id, HeldLease::new(before.clone()));
    }

    /// Claims an endpoint's new address and writes its record.
    fn record_change(&self, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let Some(address) = endpoint.ep_iface.addr.map(|a| IpAddr::V4(a.addr())) else { return Ok(()) };
        let claim = records::claim_key(network, address);
        // An earlier try may have come this far.
        let there = self.store.get(&claim).map_err(Error::store("read the allocation of", address))?;
        let is_ours = there.is_some_and(|there| there.value == owner(&endpoint.id));
        {
            let mut state = self.state();
            if is_ours {
                state.addresses.forget_others_claim(&claim);
            }
            state.addresses.plan.claim(&network.name, address).map_err(Error::ipam(&network.name))?;
        }
        let claimed = |txn: Txn| match is_ours {
            true => txn,
            false => txn.absent(claim.clone()).put(claim, owner(&endpoint.id)),
        };
        self.rewrite_endpoint(endpoint, claimed).inspect_err(|_| self.state().addresses.release(network, address))
    }

    /// Gives an endpoint's link its new address and routes. One that is gone is made anew by its record.
    fn change_link(&self, network: &Network, from: &Endpoint, to: &Endpoint, again: bool) -> Result<(), Error> {
        let failed = || Error::kernel("change the address of endpoint", &to.name);
        let (at, plan) = (place(&to.attachment), plan::endpoint(network, to));
        let tag = plan.link.tag;
        let seen = match self.kernel.observe(&at, Some(&[tag])) {
            Err(error) if error.is_namespace_gone() => return Ok(()),
            seen => seen.map_err(failed())?.pop(),
        };
        let Some(seen) = seen else { return Ok(()) };
        let ops = plan::readdress(&plan::endpoint(network, from), &plan, &seen, again);
        if let Some(link) = self.apply_beside(&at, tag, ops).map_err(failed())? {
            self.watch_and_announce(network, to, &link);
        }
        Ok(())
    }

    /// Releases the claim of an address that an endpoint had.
    pub(crate) fn release_former(&self, network: &Network, id: &EndpointId, address: Ipv4Addr) -> Result<(), Error> {
        let (key, failed) = (records::claim_key(network, address.into()), || Error::store("release address", address));
        let Some(claim) = self.store.get(&key).map_err(failed())?.filter(|claim| claim.value == owner(id)) else {
            return Ok(());
        };
        match self.store.commit(Txn::new().unchanged(key.clone(), claim.revision).delete(key)) {
            Err(error) if !error.is_conflict() => Err(failed()(error)),
            _ => Ok(()),
        }
    }
}

/// Whether it is another address, and not the same in a larger or smaller subnet.
fn is_moved(before: &Lease, lease: &Lease) -> bool {
    before.address.addr() != lease.address.addr()
}

/// The value of an endpoint's claims.
fn owner(id: &EndpointId) -> Vec<u8> {
    format!("endpoint {id}").into_bytes()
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
    use crate::driver::dhcp_renewal::tests::{after, leased};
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
        let view = host.engine.endpoint_view(&endpoint.id).unwrap();
        assert_eq!(view.addresses, ["10.9.0.101/24".parse().unwrap()]);
        assert_eq!(host.addresses(endpoint), ["10.9.0.101/24"]);
        assert_eq!(host.engine.stored_claims().unwrap(), ["claim/10.9.0.0_24/10.9.0.101/"]);
        let state = host.engine.state();
        let network = state.networks.get(&endpoint.network).unwrap();
        assert!(!state.addresses.has_claim(network, [10, 9, 0, 100].into()));
        assert!(state.addresses.has_claim(network, [10, 9, 0, 101].into()));
        drop(state);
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
        assert!(host.engine.stored_claims().unwrap().is_empty());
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
                    let state = host.engine.state();
                    let held = state.endpoints.lease(&endpoint.id).unwrap();
                    held.before.is_none() && held.lease.address.addr() == std::net::Ipv4Addr::new(10, 9, 0, 101)
                });
                assert_changed(&host, &endpoint);
            }
        }
    }
}

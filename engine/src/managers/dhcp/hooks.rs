//! Implements [`Manager`] for DHCP.

use std::sync::Arc;
use std::time::Duration;

use kernel::KernelEvent;
use model::view::{EndpointView, Finding, Health};
use model::{Endpoint, EndpointId, Network, NetworkId, Subject};

use crate::Error;
use crate::context::Context;
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::{DhcpManager, DynamicAddresses, kept};
use crate::managers::dns::{LeasedDns, Leases};
use crate::managers::{Manager, Repair};

impl Manager for DhcpManager {
    fn recover(&self, cx: &Context) -> Result<(), Error> {
        self.load_settings(cx)?;
        self.load_leases(cx)?;
        // Containers still have their SLAAC and DHCPv6 addresses from before the restart. Read them now, or the other
        // managers would remove the routes and rules for those addresses.
        self.refresh_learned_addresses(cx);
        Ok(())
    }

    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        let manager = Arc::clone(&self);
        let context = Arc::clone(cx);
        cx.threads.spawn("dhcp", move || {
            repeat(&context, || {
                manager.release_ended(&context);
                manager.confine_all(&context);
                manager.renew_leases(&context)
            });
        })?;

        let context = Arc::clone(cx);
        cx.threads.spawn("dhcp6", move || repeat(&context, || self.renew_leases6(&context)))
    }

    fn setup(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.confine_siblings(cx, &endpoint.id)
    }

    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        // An endpoint with a static IPv4 address needs DHCPv6 too.
        if network.settings.dhcp && network.settings.accept_ra {
            cx.threads.signal.wake();
        }

        self.follow_server(network, endpoint);
        let Some(held) = self.lease(&endpoint.id) else { return };
        self.watch_lan(cx, network);
        if !held.is_unconfirmed() {
            self.remember_lease_settings(cx, &network.id, &held.lease);
        }

        if let Some(lease) = kept::of_client(cx, network, held.lease.client.id).and_then(|leases| leases.v6) {
            self.resume_lease6(cx, network, endpoint, lease);
        }
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if !network.settings.dhcp {
            return Ok(());
        }

        self.silence.lock().remove(&network.id);
        self.lans.lock().remove(&network.id);
        self.forget_settings(cx, |id| *id == network.id)?;
        self.end_advances(cx, |_, advance| advance.network.id == network.id);
        Ok(())
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        if !dry_run && !cx.registry.lock().sync.first_pending() {
            self.forget_settings(cx, |id| is_network_removed(cx, id))?;
        }
        self.collect_subnets(cx, dry_run)
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.end_lease(cx, network, &endpoint.id)
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        self.follow_parents(cx, event);
        if let KernelEvent::SandboxChanged(namespace) = event {
            self.follow_sandbox(cx, namespace);
        }
        Vec::new()
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        if network.settings.dhcp {
            self.observe_parent(cx, network);
        }
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.restore_address6(cx, endpoint);
        if endpoint.may_learn_addresses(network) {
            self.observe_link(cx, endpoint);
        }
        Ok(())
    }

    fn reconcile(&self, cx: &Context) {
        // A background thread can add an entry just after the endpoint's teardown.
        let registry = cx.registry.lock();
        self.endpoints.lock().retain(|id, _| registry.endpoints.contains_key(id));
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = self.check_subnet(cx, network, endpoints);
        for endpoint in endpoints {
            if let Some(held) = self.lease(&endpoint.id)
                && let Some(problem) = held.problem_for(endpoint.options.ip)
            {
                findings.push(problem.into_finding(Subject::Endpoint, endpoint.display_name()));
            }
        }
        Ok(findings)
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        let endpoints = self.endpoints.lock();
        let Some(DynamicAddresses { lease, lease6, .. }) = endpoints.get(&view.id) else { return };
        view.lease = lease.as_ref().map(|held| held.lease.clone());
        view.lease6 = lease6.as_ref().map(|held| held.lease.clone());

        if matches!(view.health, Health::Ready)
            && let Some(held) = lease
            && let Some(problem) = &held.problem
        {
            view.health = problem.clone().into();
        }
    }
}

impl Leases for DhcpManager {
    fn set_local_names(&self, cx: &Context, endpoint: &EndpointId, names: Vec<String>, contested: Vec<String>) {
        let mut endpoints = self.endpoints.lock();
        let known = &mut endpoints.entry(endpoint.clone()).or_default().names;
        let previous = known.best();
        known.held = names;
        known.avoided.extend(contested);
        if known.best() != previous {
            cx.threads.signal.wake();
        }
    }

    fn dns_of(&self, endpoint: &Endpoint) -> Option<LeasedDns> {
        if let Some(HeldLease { lease, .. }) = self.lease(&endpoint.id) {
            return Some(LeasedDns { subnet: lease.address.trunc(), servers: lease.dns, search: lease.search });
        }

        let settings = self.settings_for(&endpoint.network, endpoint.ep_iface.addr?.addr())?;
        Some(LeasedDns { subnet: settings.subnet, servers: settings.dns, search: settings.search })
    }

    fn address6_of(&self, endpoint: &EndpointId) -> Option<std::net::Ipv6Addr> {
        Some(self.lease6(endpoint)?.lease.address)
    }
}

fn is_network_removed(cx: &Context, id: &NetworkId) -> bool {
    let registry = cx.registry.lock();
    !registry.networks.contains_key(id) && !registry.quarantine.mentions(id.as_str())
}

/// Runs `pass` after the delay that it returns or when the thread is woken, until shutdown.
fn repeat(cx: &Context, pass: impl Fn() -> Duration) {
    loop {
        let wakes = cx.threads.signal.wakes();
        let delay = pass();
        if !cx.threads.signal.wait(wakes, delay) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use dhcp::fake::Server;
    use parking_lot::Mutex;

    use super::*;
    use crate::request::EndpointRequest;
    use crate::testing::test_context::TestContext;

    #[test]
    fn lease_is_recovered_from_store_and_released_if_attach_never_completed() {
        let fixture = TestContext::new();
        let cx = &fixture.cx;
        let server = Arc::new(Mutex::new(Server::new("10.9.0.1/24".parse().unwrap(), [[10, 9, 0, 100].into()])));
        let responder = Arc::clone(&server);
        fixture.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().respond(frame));
        let network = fixture.add_network("macvlan", &[("parent", "eth0"), ("dhcp", "true")]);
        let endpoint = fixture.endpoint(&network, 100);
        let manager = &DhcpManager::new(Arc::default(), Arc::default(), Arc::default(), model::Timestamp(0));
        let mut request = EndpointRequest::default();
        let lease = manager.obtain_lease(cx, "n", &endpoint.id, &mut request, &endpoint.attachment, None).unwrap();
        assert_eq!(request.ip, Some([10, 9, 0, 100].into()));
        fixture.register(&endpoint);

        let restarted = DhcpManager::new(Arc::default(), Arc::default(), Arc::default(), model::Timestamp(0));
        restarted.recover(cx).unwrap();
        assert_eq!(restarted.lease(&endpoint.id), lease);
        fixture.unregister(&endpoint);
        restarted.teardown(cx, &network, &endpoint).unwrap();
        assert_eq!(restarted.lease(&endpoint.id), None);
        assert!(server.lock().leases.is_empty());
    }
}

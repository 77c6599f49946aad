//! Implements [`Manager`] for DNS.

use std::sync::Arc;

use kernel::KernelEvent;
use model::view::{EndpointView, Finding};
use model::{Endpoint, Network};

use crate::Error;
use crate::context::Context;
use crate::managers::dns::{DnsManager, podman, server_link};
use crate::managers::{Manager, Repair};
use crate::nftables::Owner;

impl Manager for DnsManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.load_presence(cx);
        self.load_down_hosts(cx);
        // `check` reports a damaged record.
        *self.given_names.lock() = crate::schema::access::expose_choices(&*cx.local).unwrap_or_default();
        Ok(())
    }

    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        self.remove_leftover_tables(cx);

        let context = Arc::clone(cx);
        cx.threads.spawn("dns-redirect", move || self.run_scheduled_redirects(&context))
    }

    fn stop(&self) {
        self.schedule_redirects([]);
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        server_link::update_dns_entries(cx, network, endpoint);
        Ok(())
    }

    /// Holds the attach until the container's name resolves and its DNS server is listening.
    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        if podman::is_podmans(endpoint) {
            self.sync_redirect(cx, &endpoint.id);
        }
        if self.serves(network) {
            self.await_confirmation(cx.changes.cursor());
        }
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // Removing the network's last local endpoint also removes the DNS server's interface. Wait for the server
        // first, because it needs that interface to send the mDNS goodbye for the endpoint's names.
        if network.settings.mdns && cx.registry.lock().endpoints.count_on(&network.id) == 0 {
            self.await_confirmation(cx.changes.cursor());
        }
        self.mdns.lock().remove(&endpoint.id);

        server_link::update_dns_entries(cx, network, endpoint);
        self.sync_redirect(cx, &endpoint.id);
        self.upstreams.lock().remove(&endpoint.id);
        self.closed_servers.lock().remove(&endpoint.id);
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        let endpoints = cx.registry.lock().ready_endpoints(&network.id);
        for endpoint in &endpoints {
            self.sync_redirect(cx, &endpoint.id);
        }

        if previous.settings.mdns != network.settings.mdns {
            let registry = cx.registry.lock();
            for endpoint in &endpoints {
                registry.endpoints.republish(&endpoint.id);
            }
        }
        if previous.settings.mdns && !network.settings.mdns {
            // The interface may be removed next, so wait for the goodbyes.
            self.await_confirmation(cx.changes.cursor());
            for endpoint in &endpoints {
                self.mdns.lock().remove(&endpoint.id);
            }
        }
        server_link::update_dns_link(cx, previous, network)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        server_link::reconcile_dns_link(cx, network)
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if let KernelEvent::SandboxChanged(namespace) = event {
            self.follow_sandbox(cx, namespace);
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.expire_presence(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        if !cx.registry.lock().ready_endpoints(&network.id).is_empty() {
            server_link::refresh_dns_link(cx, network);
        }
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.sync_redirect(cx, &endpoint.id);
        if let Some(id) = self.redirected_sandbox(&endpoint.id) {
            cx.nftables.repair(&Owner::Sandbox(id));
        }
        Ok(())
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        Ok(Vec::from_iter(self.check_podman_api(cx)))
    }

    fn check_network(&self, cx: &Context, _network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        Ok(self.check_redirects(cx, endpoints))
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        view.mdns_names = self.mdns_names(&view.id);
    }
}

#[cfg(test)]
mod tests {
    use model::EndpointId;

    use super::*;
    use crate::interfaces::namespaces::namespace_path;
    use crate::managers::dns::names::dns_listeners;
    use crate::testing::test_context::TestContext;

    struct NoLeases;

    impl crate::managers::dns::Leases for NoLeases {
        fn set_local_names(&self, _: &Context, _: &EndpointId, _names: Vec<String>, _contested: Vec<String>) {}

        fn dns_of(&self, _endpoint: &Endpoint) -> Option<crate::managers::dns::LeasedDns> {
            None
        }

        fn address6_of(&self, _endpoint: &EndpointId) -> Option<std::net::Ipv6Addr> {
            None
        }
    }

    #[test]
    fn listener_exists_while_network_has_endpoints() {
        let fixture = TestContext::new();
        let manager = DnsManager::new(Arc::new(NoLeases), std::time::Duration::from_hours(1));
        let cx = &fixture.cx;
        let network = fixture.add_network("macvlan", &[("parent", "eth0"), ("dns", "true")]);
        let endpoint = fixture.endpoint(&network, 5);
        fixture.register(&endpoint);
        manager.activate(cx, &network, &endpoint).unwrap();
        assert_eq!(dns_listeners(cx).len(), 2);
        fixture.unregister(&endpoint);
        manager.teardown(cx, &network, &endpoint).unwrap();
        assert!(cx.kernel.namespace(&namespace_path(cx, &network)).is_err());
    }
}

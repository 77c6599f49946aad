//! Implements [`Manager`] for DNS.

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::managers::dns::DnsManager;
use crate::managers::dns::link::{reconcile_dns_link, refresh_dns_link, update_dns_entries, update_dns_link};
use crate::nftables::Owner;
use model::view::Finding;
use model::{Endpoint, Network};
use std::sync::Arc;

impl Manager for DnsManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.load_presence(cx);
        self.load_down_hosts(cx);
        Ok(())
    }

    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        // Recovery has found all redirects, so a table on the host may be a leftover.
        self.sync_host_table(cx);
        self.remove_leftover_tables(cx);
        let context = Arc::clone(cx);
        cx.threads.spawn("dns-redirect", move || self.run_scheduled_redirects(&context))
    }

    fn stop(&self) {
        self.schedule_redirects([]);
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        update_dns_entries(cx, network, endpoint);
        Ok(())
    }

    /// Holds the attach until the container's name resolves and its DNS server is listening.
    fn on_attached(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) {
        if self.serves(network) {
            self.await_confirmation(cx.changes.cursor());
        }
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        update_dns_entries(cx, network, endpoint);
        self.sync_redirect(cx, &endpoint.id);
        self.upstreams.lock().remove(&endpoint.id);
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        let endpoints = cx.registry.lock().ready_endpoints(&network.id);
        endpoints.iter().for_each(|endpoint| _ = self.sync_redirect(cx, &endpoint.id));
        update_dns_link(cx, previous, network)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        reconcile_dns_link(cx, network)
    }

    fn reconcile(&self, cx: &Context) {
        self.expire_presence(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        if !cx.registry.lock().ready_endpoints(&network.id).is_empty() {
            refresh_dns_link(cx, network);
        }
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.sync_redirect(cx, &endpoint.id);
        self.redirected_sandbox(&endpoint.id).into_iter().for_each(|id| cx.nftables.repair(&Owner::Sandbox(id)));
        Ok(())
    }

    fn check_network(&self, cx: &Context, _network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        Ok(self.check_redirects(cx, endpoints))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::namespaces::namespace_path;
    use crate::managers::dns::names::dns_listeners;
    use crate::test_context::TestContext;
    use model::EndpointId;

    struct NoLeases;

    impl crate::managers::dns::Leases for NoLeases {
        fn lease_of(&self, _endpoint: &EndpointId) -> Option<model::Lease> {
            None
        }

        fn address6_of(&self, _endpoint: &EndpointId) -> Option<std::net::Ipv6Addr> {
            None
        }
    }

    #[test]
    fn listener_exists_while_network_has_endpoints() {
        let (fixture, manager) = (TestContext::new(), DnsManager::new(Arc::new(NoLeases)));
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

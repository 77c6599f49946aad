//! Implements [`Manager`] for DNS.

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::managers::dns::DnsManager;
use crate::managers::dns::link::{reconcile_dns_link, refresh_dns_link, update_dns_entries, update_dns_link};
use model::{Endpoint, Network};

impl Manager for DnsManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.load_presence(cx);
        self.load_down_hosts(cx);
        Ok(())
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
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::namespaces::namespace_path;
    use crate::managers::dns::names::dns_listeners;
    use crate::test_context::TestContext;
    use model::EndpointId;
    use std::sync::Arc;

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

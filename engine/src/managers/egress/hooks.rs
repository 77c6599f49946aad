//! Implements [`Manager`] for egress.

use std::collections::BTreeSet;

use kernel::{KernelEvent, Netns};
use model::view::{EndpointView, Finding};
use model::{Attachment, Endpoint, FindingCode, Network, Subject};
use plan::{LinkInfo, LinkTag};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::egress::{EgressManager, bridge};
use crate::managers::{Manager, Repair};
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::{Error, findings};

impl EgressManager {
    /// Does the I/O that [`Manager::reserve`] depends on, before an endpoint is created in `namespace`.
    pub(crate) fn prepare(&self, cx: &Context, network: &Network, namespace: &Attachment) -> Result<(), Error> {
        if provides_egress(network, namespace) {
            self.choose_prefixes(cx)?;
        }
        Ok(())
    }
}

impl Manager for EgressManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.load_prefixes(cx)
    }

    fn reserve(&self, registry: &Registry, network: &Network, endpoint: &mut Endpoint) -> Result<(), Error> {
        let routes = endpoint.routes.as_deref().unwrap_or_default();
        let has_default_route = routes.iter().any(|route| route.destination.prefix_len() == 0);
        // Docker provides egress for IPv4 itself.
        let is_useless = endpoint.is_docker() && endpoint.disables_ipv6();
        if provides_egress(network, &endpoint.attachment) && !has_default_route && !is_useless {
            endpoint.egress = self.pool.lock().allocate(registry, network)?;
        }
        Ok(())
    }

    fn setup(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.reserve_ports(cx, endpoint)
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.links.lock().remove(&endpoint.id);
        if !endpoint.egress.is_empty() {
            self.drop_idle_bridge(cx)?;
        }
        Ok(())
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        match event {
            KernelEvent::AddressesChanged => {
                self.reconcile_if_drifted(cx);
                // The rules depend on which interfaces have an address, because the host could forward from those.
                self.follow_host(cx);
            }
            KernelEvent::RulesChanged => self.follow_host(cx),
            KernelEvent::LinkChanged(link) if link.has_tag(plan::overlay::GATEWAY_TAG) && !link.up => {
                self.reconcile_if_drifted(cx);
            }
            // A NIC or tap interface turns a bridge into one that containers may reach.
            KernelEvent::LinkChanged(link) if link.master.is_some() && link.kind != plan::ObservedKind::Veth => {
                self.follow_host(cx);
            }
            KernelEvent::LinkChanged(link) if link.group != 0 && (!link.up || link.master.is_none()) => {
                return port_repairs(&cx.registry.lock(), link);
            }
            KernelEvent::LinkGone { name, .. } if name == plan::overlay::GATEWAY_BRIDGE => {
                self.reconcile_bridge(cx);
                let registry = cx.registry.lock();
                let users = registry.endpoints.values().filter(|endpoint| !endpoint.egress.is_empty());
                let networks: BTreeSet<_> = users.map(|endpoint| endpoint.network.clone()).collect();
                return networks.into_iter().map(Repair::Network).collect();
            }
            _ => {}
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.reconcile_bridge(cx);
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // A port that another process holds must not prevent the repair of the interface.
        let reserved = self.reserve_ports(cx, endpoint);
        self.repair_link(cx, network, endpoint)?;
        reserved
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        if let Some((plan, ops)) = self.bridge_drift(cx)? {
            findings.push(findings::host_drift_problem(&ops).into_finding(Subject::Link, &plan.link.alias));
        }
        findings.extend(self.check_firewall(cx)?);
        if bridge::is_idle(cx)? {
            findings.push(findings::with_gc_hint(unused_egress_bridge()));
        }
        Ok(findings)
    }

    fn check_network(&self, _cx: &Context, _network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        Ok(endpoints.iter().filter(|endpoint| self.needs_port_reservation(endpoint)).map(port_in_use).collect())
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let is_idle = bridge::is_idle(cx)?;
        if !dry_run {
            if is_idle {
                self.drop_idle_bridge(cx)?;
            }
            self.reconcile_if_drifted(cx);
        }

        Ok(if is_idle { vec![unused_egress_bridge()] } else { Vec::new() })
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        if let Some(egress) = &mut view.egress
            && let Some(link) = self.links.lock().get(&view.id)
        {
            egress.link = Some(link.name.clone());
            egress.mac = link.mac;
            egress.mtu = Some(link.mtu);
        }
    }
}

/// Returns whether an endpoint in `namespace` gets egress. Docker's are still on the host, and lack only IPv6.
fn provides_egress(network: &Network, namespace: &Attachment) -> bool {
    plan::overlay::has_egress(network) && (namespaces::netns_of(namespace) != Netns::Host || network.ipv6())
}

/// Returns a repair for each settled endpoint whose port on the egress bridge is `link`.
fn port_repairs(registry: &Registry, link: &LinkInfo) -> Vec<Repair> {
    registry
        .endpoints
        .with(Key::Tag(LinkTag(link.group)))
        .filter(|endpoint| !endpoint.egress.is_empty() && link.has_tag(plan::overlay::egress_tag(endpoint)))
        .filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
        .map(|endpoint| Repair::Endpoint(endpoint.id.clone()))
        .collect()
}

fn port_in_use(endpoint: &Endpoint) -> Finding {
    let ports: Vec<String> = endpoint.published.iter().map(ToString::to_string).collect();
    let problem = format!(
        "a published port ({}) is in use by another process; hint: find the process with `ss -lntup` and stop it, or \
         publish a different port",
        ports.join(", ")
    );
    findings::endpoint_finding(FindingCode::PublishedPortInUse, endpoint, problem)
}

fn unused_egress_bridge() -> Finding {
    Finding::new(FindingCode::UnusedResource, Subject::Link, plan::overlay::GATEWAY_BRIDGE, "unused egress bridge")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn address_is_reused_before_its_previous_route_is_removed() {
        let fixture = TestContext::new();
        let manager = EgressManager::default();
        let cx = &fixture.cx;
        let network = fixture.add_network("overlay", &[]);
        let address = fixture.endpoint(&network, 5).ep_iface;
        for host in [5, 6] {
            let mut endpoint = Endpoint { ep_iface: address.clone(), ..fixture.endpoint(&network, host) };
            manager.prepare(cx, &network, &endpoint.attachment).unwrap();
            manager.reserve(&cx.registry.lock(), &network, &mut endpoint).unwrap();
            fixture.register(&endpoint);
            manager.reconcile_endpoint(cx, &network, &endpoint).unwrap();
            assert!(manager.bridge_drift(cx).unwrap().is_none_or(|(_, ops)| {
                !ops.iter().any(|op| matches!(op, plan::Op::AddRoute(_) | plan::Op::DelRoute(_)))
            }));
            // The detach has released the address, but has not called `teardown` yet.
            fixture.unregister(&endpoint);
        }
    }

    #[test]
    fn bridge_exists_while_an_endpoint_uses_it() {
        let fixture = TestContext::new();
        let manager = EgressManager::default();
        let cx = &fixture.cx;
        let network = fixture.add_network("overlay", &[]);
        let endpoints = [5, 6].map(|host| {
            let mut endpoint = fixture.endpoint(&network, host);
            manager.prepare(cx, &network, &endpoint.attachment).unwrap();
            manager.reserve(&cx.registry.lock(), &network, &mut endpoint).unwrap();
            fixture.register(&endpoint);
            manager.reconcile_endpoint(cx, &network, &endpoint).unwrap();
            endpoint
        });
        assert_ne!(endpoints[0].egress, endpoints[1].egress);
        for endpoint in &endpoints {
            assert!(fixture.kernel.host_rules("trunkline-egress").is_some());
            fixture.unregister(endpoint);
            manager.teardown(cx, &network, endpoint).unwrap();
        }
        assert!(fixture.kernel.host_rules("trunkline-egress").is_none());
    }
}

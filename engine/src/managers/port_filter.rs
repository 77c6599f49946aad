//! Loads the [port filter](crate::port_filter) in advance, reports the ports that lack it, and rejects the containers
//! that cannot do without it. Also trims its flow tables.
//!
//! The code that creates or repairs a port installs its filter.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Problem, Subject};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::protect::PortPlan;
use crate::interfaces::{guards, protect};
use crate::managers::Manager;
use crate::managers::overlay::OverlayManager;
use crate::port_filter::{PortId, Segment};
use crate::registry::Registry;
use crate::{Error, findings};

/// The intervals at which flow tables are trimmed, normally and while a port has many new flows.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// The number of deleted flows from which a port counts as busy. A trimmed table has room for 16,384 more.
const BUSY_FLOWS: usize = 2048;

pub(crate) struct PortFilterManager {
    overlay: Arc<OverlayManager>,
}

impl PortFilterManager {
    pub(crate) fn new(overlay: Arc<OverlayManager>) -> Self {
        Self { overlay }
    }

    /// Returns the plans of an endpoint's ports.
    fn port_plans(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Vec<PortPlan> {
        let mut plans = Vec::new();
        if let Some([.., port]) = guards::guard_links(cx, network, endpoint)
            && let Ok(netns) = guards::guard_netns(cx, &endpoint.id)
        {
            plans.push(PortPlan::in_guard(&netns, network, endpoint, port));
        }

        let Some(segment) = self.overlay.segment_of(network) else { return plans };
        if let Some(port) = plan::overlay::port(network, endpoint, segment.mtu) {
            plans.push(PortPlan::on_overlay(cx, &segment.netns(), network, endpoint, port));
        }
        if !endpoint.egress.is_empty()
            && let Some(port) = plan::overlay::egress_port(endpoint)
        {
            plans.push(PortPlan::on_egress_bridge(endpoint, port));
        }
        plans
    }
}

/// Fails if the kernel does not run the filter, and the container could turn its offloads on again.
fn require_filter(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), kernel::Error> {
    let settings = &network.settings;
    if settings.guards(&endpoint.container) || (settings.driver.is_overlay() && endpoint.has_user_namespace()) {
        cx.filters.load()?;
    }
    Ok(())
}

/// Says what is unfiltered on a host that has overlays, but cannot load the program.
pub(crate) fn warning(cx: &Context) -> Option<Finding> {
    let has_overlay = cx.registry.lock().networks.values().any(|network| network.settings.driver.is_overlay());
    if !has_overlay {
        return None;
    }
    let Err(kernel::Error::NoPortFilter { reason }) = cx.filters.load() else { return None };

    let problem = format!(
        "containers on overlays can use each other's IP addresses, and policies and guards are unavailable, because \
         BPF cannot be loaded: {reason}; hint: the full reason is in the daemon's log. Until you have fixed it, run \
         only containers that you trust on this host"
    );
    Some(Finding::new(FindingCode::PortFilterUnavailable, Subject::Host, &cx.this_host.name, problem))
}

/// Reports the interfaces of `network` that have lost their filter, apart from the containers' own ports.
fn check_other_interfaces(cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
    // Other checks report an interface that is missing or cannot be inspected.
    let is_lost = |id: &PortId| matches!(cx.filters.has_lost_filter(id), Ok(true));
    let message = |interface: &str| format!("{interface} has lost its BPF filter; hint: {AUTO_REPAIR_HINT}");

    let mut found = Vec::new();
    if !network.settings.driver.is_overlay() {
        for endpoint in endpoints {
            if is_lost(&PortId::Uplink(endpoint.id.clone())) {
                let problem = message("the macvlan interface in the container's guard");
                found.push(findings::endpoint_finding(FindingCode::GuardDrift, endpoint, problem));
            }
        }
        return found;
    }

    let mut interfaces = vec![
        (PortId::Tunnel(network.id.clone()), "the VXLAN interface"),
        (PortId::HostAccess(network.id.clone()), "the port for host access"),
    ];
    if endpoints.iter().any(|endpoint| !endpoint.egress.is_empty()) {
        interfaces.push((PortId::EgressBridge, "the egress bridge"));
    }
    for (id, interface) in interfaces {
        if is_lost(&id) {
            let problem = Problem::new(FindingCode::OverlayFilterMissing, message(interface));
            found.push(problem.into_finding(Subject::Overlay, &network.name));
        }
    }
    found
}

/// Returns whether the record that a port belongs to still exists. Others release the ports that have none.
fn is_used(registry: &Registry, port: &PortId) -> bool {
    match port {
        PortId::Endpoint(id) | PortId::Egress(id) | PortId::Uplink(id) => {
            registry.endpoints.contains_key(id) || registry.orphans.links().iter().any(|link| link.stand_in() == *id)
        }
        PortId::Docker(_) | PortId::Tunnel(_) | PortId::HostAccess(_) | PortId::EgressBridge => true,
    }
}

fn is_segment_used(registry: &Registry, segment: &Segment) -> bool {
    match segment {
        Segment::Guard(id) => registry.endpoints.contains_key(id),
        Segment::Overlay(id) => registry.networks.contains_key(id),
        Segment::EgressBridge | Segment::DockerBridge => true,
    }
}

/// Returns whether every container on `network` gets the filter.
fn always_filters(network: &Network) -> bool {
    network.settings.driver.is_overlay() || network.settings.guard
}

/// Trims the flow tables until the engine stops.
fn trim_flows(cx: &Context) {
    let mut due = Instant::now() + TRIM_INTERVAL;
    while cx.threads.signal.wait(cx.threads.signal.wakes(), due.saturating_duration_since(Instant::now())) {
        if Instant::now() >= due {
            let is_busy = cx.filters.trim_flows() >= BUSY_FLOWS;
            due = Instant::now() + if is_busy { BUSY_TRIM_INTERVAL } else { TRIM_INTERVAL };
        }
    }
}

impl Manager for PortFilterManager {
    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        let context = Arc::clone(cx);
        cx.threads.spawn("flows", move || trim_flows(&context))
    }

    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        require_filter(cx, network, endpoint).map_err(Error::kernel("attach to network", &network.name))
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        cx.filters.forget(&PortId::Endpoint(endpoint.id.clone()));
        cx.filters.forget(&PortId::Egress(endpoint.id.clone()));
        Ok(())
    }

    fn update_network(&self, cx: &Context, _previous: &Network, network: &Network) -> Result<(), Error> {
        let endpoints = cx.registry.lock().ready_endpoints(&network.id);
        for endpoint in &endpoints {
            for plan in self.port_plans(cx, network, endpoint) {
                let failed = Error::kernel("update the filter of container", endpoint.display_name());
                protect::protect_port(cx, endpoint, plan).map_err(failed)?;
            }
        }
        Ok(())
    }

    fn reconcile(&self, cx: &Context) {
        // A host that has only ordinary LAN networks saves the time and the memory. The kernel crate logs a failure.
        if cx.registry.lock().networks.values().any(always_filters) {
            let _ = cx.filters.load();
        }
        cx.filters
            .retain(|port| is_used(&cx.registry.lock(), port), |segment| is_segment_used(&cx.registry.lock(), segment));
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let Err(error) = cx.filters.flush() else { return Ok(Vec::new()) };
        Ok(vec![Finding::new(FindingCode::PolicyNotEnforced, Subject::Host, &cx.this_host.name, error)])
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let is_overlay = network.settings.driver.is_overlay();
        let code = if is_overlay { FindingCode::OverlayFilterMissing } else { FindingCode::GuardDrift };

        let mut found = check_other_interfaces(cx, network, endpoints);
        let mut ports = Vec::new();
        for endpoint in endpoints {
            if let Err(error) = require_filter(cx, network, endpoint) {
                found.push(findings::endpoint_finding(code, endpoint, error.to_string()));
            }
            for plan in self.port_plans(cx, network, endpoint) {
                // Other checks report a port that is missing, down or has another MTU.
                if let Ok(Some(port)) = cx.kernel.observe_port(&plan.netns, &plan.link)
                    && plan::delta(&plan.link, Some(&port)).is_empty()
                {
                    ports.push(plan.at(endpoint, port.info.index));
                }
            }
        }

        if let Some(problem) = protect::check(cx, &ports, code) {
            found.push(
                problem.into_finding(if is_overlay { Subject::Overlay } else { Subject::Network }, &network.name),
            );
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kernel::{Kernel, Netns};
    use model::ErrorCode;
    use model::request::{ConnectRequest, Target};
    use plan::shaping::{Change, Hook};

    use super::*;
    use crate::diagnosis::check::audit_host;
    use crate::interfaces::namespaces;
    use crate::reconcile::repair::reconcile_all;
    use crate::testing::test_host::TestHost;

    fn findings(host: &TestHost) -> Vec<FindingCode> {
        audit_host(&host.engine.cx, &host.engine.managers).unwrap().iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn deleted_filter_is_reported_and_restored() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        host.engine.stop();

        let manager = PortFilterManager::new(Arc::clone(&host.engine.managers.overlay));
        let ports = manager.port_plans(&host.engine.cx, &network, &endpoint);
        assert_eq!(ports.len(), 2);
        for plan in ports {
            let port = host.kernel.observe_port(&plan.netns, &plan.link).unwrap().unwrap();
            host.kernel.shape(&plan.netns, &[Change::DeletePortFilter(port.info.index, Hook::Receive)]).unwrap();
            assert_eq!(findings(&host), [FindingCode::OverlayFilterMissing]);
            reconcile_all(&host.engine.cx, &host.engine.managers);
            assert_eq!(findings(&host), []);
        }
    }

    #[test]
    fn replaced_filter_is_reported_and_restored_on_every_interface() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        host.engine.stop();
        reconcile_all(&host.engine.cx, &host.engine.managers);

        let overlay = host.engine.managers.overlay.segment_of(&network).unwrap().netns();
        let interfaces = [
            (overlay.clone(), plan::LinkTag::of(endpoint.id.as_str())),
            (overlay, plan::overlay::vxlan_tag(&network)),
            (Netns::Host, plan::overlay::GATEWAY_TAG),
        ];
        for (netns, tag) in interfaces {
            let link = host.kernel.observe(&netns, Some(&[tag])).unwrap()[0].info.index;
            let filter = plan::port_filter::Attachment { program: u32::MAX, port: 1 };
            host.kernel.shape(&netns, &[Change::PutPortFilter { link, hook: Hook::Receive, filter }]).unwrap();
            assert_eq!(findings(&host), [FindingCode::OverlayFilterMissing]);
            reconcile_all(&host.engine.cx, &host.engine.managers);
            assert_eq!(findings(&host), []);
        }
    }

    #[test]
    fn isolated_port_without_flow_tables_is_closed() {
        let host = TestHost::new();
        host.kernel.set_unsupported("flow tables");
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        host.engine.stop();
        let cx = &host.engine.cx;

        let isolation = plan::port_filter::Isolation { ruleset: 77, ingress: 78, egress: 79 };
        let subject = || Some(crate::port_filter::Subject { isolation, sandbox: None });
        let ports = [PortId::Endpoint, PortId::Egress].map(|port| (port(endpoint.id.clone()), subject()));
        assert!(cx.filters.enforce(Default::default(), ports.into(), Vec::new()).is_err());

        // The program drops the traffic of a port that has policies but no tables.
        let policies = [77_u32, 78, 79].map(u32::to_ne_bytes).concat();
        assert_eq!(host.kernel.port_filter_entries().values().filter(|value| value.ends_with(&policies)).count(), 2);
        let manager = PortFilterManager::new(Arc::clone(&host.engine.managers.overlay));
        for port in manager.port_plans(cx, &network, &endpoint) {
            let index = host.kernel.observe_port(&port.netns, &port.link).unwrap().unwrap().info.index;
            let observed = host.kernel.observe_shaper(&port.netns, &plan::port_filter::scope(vec![index])).unwrap();
            assert!(observed.links[&index].port_filter(Hook::Transmit).is_some());
        }
    }

    /// Returns whether each veth in `netns` has checksum offload.
    fn offloads(host: &TestHost, netns: &Netns) -> Vec<bool> {
        let mut links = host.kernel.observe(netns, None).unwrap();
        links.retain(|link| link.info.kind == plan::ObservedKind::Veth);
        let scope = plan::port_filter::scope(links.iter().map(|link| link.info.index).collect());
        let observed = host.kernel.observe_shaper(netns, &scope).unwrap();
        observed.links.values().map(|queues| !queues.completes_checksums).collect()
    }

    fn start_host(has_bpf: bool) -> TestHost {
        let host = TestHost::new();
        if !has_bpf {
            host.kernel.set_unsupported("bpf");
        }
        host
    }

    #[test]
    fn container_loses_its_offloads_only_without_bpf() {
        for has_bpf in [true, false] {
            let host = start_host(has_bpf);
            let endpoint = host.attach(&host.network("overlay", "n", &[]), "a");
            assert_eq!(offloads(&host, &namespaces::netns_of(&endpoint.attachment)), [has_bpf; 2]);
            assert_eq!(findings(&host), []);
            let warned = warning(&host.engine.cx);
            assert_eq!(warned.as_ref().map(|it| it.code), (!has_bpf).then_some(FindingCode::PortFilterUnavailable));
            if let Some(finding) = warned {
                assert!(finding.message().contains("daemon's log"), "{finding:?}");
                let error = host.engine.cx.filters.load().unwrap_err().to_string();
                assert!(error.contains("daemon's log"), "{error}");
            }
        }
    }

    #[test]
    fn detached_container_leaves_no_entries() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        host.attach(&network, "a");
        let before = host.kernel.port_filter_entries();

        let endpoint = host.attach(&network, "b");
        assert_ne!(host.kernel.port_filter_entries(), before);
        host.detach(&endpoint);
        assert_eq!(host.kernel.port_filter_entries(), before);
    }

    #[test]
    fn docker_gets_an_interface_that_is_already_protected() {
        for has_bpf in [true, false] {
            let host = start_host(has_bpf);
            let endpoint = host.attach_docker(&host.network("overlay", "n", &[]));
            host.engine.runtimes().join_endpoint(&endpoint, Path::new("/run/netns/a")).unwrap();
            assert_eq!(offloads(&host, &Netns::Host), [has_bpf]);
        }
    }

    #[test]
    fn user_namespace_is_rejected_without_bpf() {
        let host = start_host(false);
        host.network("overlay", "n", &[]);
        let path = host.kernel.add_user_namespace(Path::new("/run/netns/a"), 1000).path;

        let request = ConnectRequest { target: Target::Path(path), endpoint: Default::default(), define: None };
        assert_eq!(host.engine.connect("n", &request).unwrap_err().code(), ErrorCode::Unsupported);
        assert!(host.engine.endpoints().is_empty());
    }

    #[test]
    fn no_container_starts_without_the_rules_of_its_overlay() {
        let host = TestHost::new();
        host.kernel.set_unsupported("nftables");
        let network = host.network("overlay", "n", &[]);
        let path = host.kernel.add_namespace(Path::new("/run/netns/a")).path;

        let request = ConnectRequest { target: Target::Path(path), endpoint: Default::default(), define: None };
        assert_eq!(host.engine.connect("n", &request).unwrap_err().code(), ErrorCode::Unsupported);

        // Docker 29 would remove the network from the container if this failed only in `Join`.
        let id = "d".repeat(64);
        let spec = model::NetworkSpec { driver: "overlay".into(), ..Default::default() };
        let binding =
            crate::RuntimeNetwork { id: id.clone(), existing: Some(network.name.to_string()), spec, creation: None };
        host.engine.runtimes().bind_network(&binding).unwrap();
        let created = host.engine.runtimes().create_endpoint(&id, &id, &crate::RuntimeEndpoint::default());
        assert_eq!(created.unwrap_err().code(), ErrorCode::Unsupported);
        assert!(host.engine.endpoints().is_empty());
    }
}

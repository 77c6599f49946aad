//! Watches and reports the [completion of checksums](crate::host::checksums) on the ports of overlay endpoints.
//!
//! The code that creates or repairs a port installs its filters. Devices of single endpoints belong to their shapers.

use std::sync::Arc;

use kernel::{KernelEvent, Netns};
use model::view::Finding;
use model::{Endpoint, FindingCode, Network};
use plan::checksums::DEVICE;

use crate::Error;
use crate::context::Context;
use crate::host::checksums;
use crate::managers::overlay::OverlayManager;
use crate::managers::{Manager, Repair};
use crate::nftables::Owner;
use crate::registry::index::Key;

pub(crate) struct ChecksumManager {
    overlay: Arc<OverlayManager>,
}

impl ChecksumManager {
    pub(crate) fn new(overlay: Arc<OverlayManager>) -> Self {
        Self { overlay }
    }
}

impl Manager for ChecksumManager {
    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if !network.settings.driver.is_overlay() || !endpoint.has_user_namespace() {
            return Ok(());
        }

        let failed = Error::kernel("remove the filters of container", endpoint.display_name());
        if let Some(segment) = self.overlay.segment_of(network)
            && let Err(error) =
                checksums::declare_distrusted_ports(cx, &Owner::Overlay(network.id.clone()), &segment.netns())
            && !error.is_namespace_gone()
        {
            return Err(failed(error));
        }
        checksums::declare_distrusted_ports(cx, &Owner::Host, &Netns::Host).map_err(failed)
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        // Any change to an overlay's own device already repairs that network.
        match event {
            KernelEvent::LinkGone { name, .. } if name == DEVICE => {}
            KernelEvent::LinkChanged(link) if link.name == DEVICE && !link.up => {
                // A new device is down at first.
                if cx.kernel.host_link_by_index(link.index).is_ok_and(|now| now.is_none_or(|link| link.up)) {
                    return Vec::new();
                }
            }
            _ => return Vec::new(),
        }

        let registry = cx.registry.lock();
        let ready = registry.endpoints.with(Key::Egress).filter(|it| !registry.endpoints.is_changing(&it.id));
        ready.map(|endpoint| Repair::Endpoint(endpoint.id.clone())).collect()
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let Some(segment) = self.overlay.segment_of(network) else { return Ok(Vec::new()) };

        let mut plans = Vec::new();
        for endpoint in endpoints.iter().filter(|endpoint| !network.settings.distrusts(endpoint)) {
            plans.push((endpoint, segment.netns(), plan::overlay::port(network, endpoint, segment.mtu)));
            if !endpoint.egress.is_empty() {
                plans.push((endpoint, Netns::Host, plan::overlay::egress_port(endpoint)));
            }
        }

        let mut ports = Vec::new();
        for (endpoint, netns, plan) in plans {
            // The overlay's own check reports a port that is missing, down or has another MTU.
            if let Some(plan) = plan
                && let Ok(Some(port)) = cx.kernel.observe_port(&netns, &plan)
                && plan::delta(&plan, Some(&port)).is_empty()
            {
                ports.push(checksums::shared_port(&netns, endpoint, &plan, &port.info));
            }
        }

        let Some(problem) = checksums::check(cx, &ports, FindingCode::OverlayFilterMissing) else {
            return Ok(Vec::new());
        };
        Ok(vec![problem.into_finding("overlay", &network.name)])
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kernel::Kernel;
    use model::ErrorCode;
    use model::request::{ConnectRequest, Target};
    use model::update::NetworkUpdate;
    use plan::shaping::Change;

    use super::*;
    use crate::host::{links, netns};
    use crate::ops::reconcile::check::check_host;
    use crate::ops::reconcile::repair::reconcile_all;
    use crate::testing::host::TestHost;

    fn findings(host: &TestHost) -> Vec<FindingCode> {
        check_host(&host.engine.cx, &host.engine.managers).unwrap().iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn deleted_device_is_reported_and_restored() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        host.attach(&network, "a");
        host.engine.stop();

        for netns in [Netns::Host, host.engine.managers.overlay.segment_of(&network).unwrap().netns()] {
            let observed = host.kernel.observe_shaper(&netns, &plan::checksums::scope(DEVICE, Vec::new())).unwrap();
            host.kernel.shape(&netns, &[Change::DeleteDevice(observed.devices[DEVICE].index)]).unwrap();
            assert_eq!(findings(&host), [FindingCode::OverlayFilterMissing]);
            reconcile_all(&host.engine.cx, &host.engine.managers);
            assert_eq!(findings(&host), []);
        }
    }

    #[test]
    fn filters_follow_the_mtu() {
        let host = TestHost::new();
        host.attach(&host.network("overlay", "n", &[]), "a");
        for mtu in ["1300", "1400"] {
            let update = NetworkUpdate { options: [("mtu".into(), mtu.into())].into(), ..Default::default() };
            host.engine.update_network("n", &update, false).unwrap();
            assert_eq!(findings(&host), []);
        }
    }

    /// Returns whether each veth in `netns` has checksum offload.
    fn offloads(host: &TestHost, netns: &Netns) -> Vec<bool> {
        let mut links = host.kernel.observe(netns, None).unwrap();
        links.retain(|link| link.info.kind == plan::ObservedKind::Veth);
        let scope = plan::checksums::scope(DEVICE, links.iter().map(|link| link.info.index).collect());
        let observed = host.kernel.observe_shaper(netns, &scope).unwrap();
        observed.links.values().map(|queues| !queues.completes_checksums).collect()
    }

    fn start_host(has_ifb: bool) -> TestHost {
        let host = TestHost::new();
        if !has_ifb {
            host.kernel.set_unsupported("ifb");
        }
        host
    }

    #[test]
    fn container_loses_its_offloads_only_without_the_modules() {
        for has_ifb in [true, false] {
            let host = start_host(has_ifb);
            let endpoint = host.attach(&host.network("overlay", "n", &[]), "a");
            assert_eq!(offloads(&host, &netns::netns_of(&endpoint.attachment)), [has_ifb; 2]);
            assert_eq!(findings(&host), []);
        }
    }

    #[test]
    fn docker_gets_an_interface_that_is_already_protected() {
        for has_ifb in [true, false] {
            let host = start_host(has_ifb);
            let endpoint = host.attach_docker(&host.network("overlay", "n", &[]));
            host.engine.join_endpoint(&endpoint, Path::new("/run/netns/a")).unwrap();
            assert_eq!(offloads(&host, &Netns::Host), [has_ifb]);
        }
    }

    #[test]
    fn docker_container_that_hides_its_interface_is_distrusted() {
        for has_ifb in [true, false] {
            let host = start_host(has_ifb);
            let endpoint = host.attach_docker(&host.network("overlay", "n", &[]));
            let sandbox = host.kernel.add_user_namespace(Path::new("/run/netns/a"), 1000);
            host.engine.join_endpoint(&endpoint, &sandbox.path).unwrap();
            host.engine.stop();

            let name = links::staged_link_name(&host.engine.endpoints()[0].id);
            host.kernel.change_host_link(&name, |link| link.group = 0);
            reconcile_all(&host.engine.cx, &host.engine.managers);
            let ruleset = host.kernel.ruleset().join("\n");
            assert!(ruleset.contains("trunkline-checksums distrusted"), "{has_ifb}: {ruleset}");
        }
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
        let binding = crate::RuntimeNetwork { id: id.clone(), existing: Some(network.name.to_string()), spec };
        host.engine.bind_network(&binding).unwrap();
        let created = host.engine.create_endpoint(&id, &id, &crate::RuntimeEndpoint::default());
        assert_eq!(created.unwrap_err().code(), ErrorCode::Unsupported);
        assert!(host.engine.endpoints().is_empty());
    }
}

//! Implements [`Manager`] for address probing.

use std::sync::Arc;

use model::view::Finding;
use model::{Endpoint, Network, Subject};

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::managers::probe::{ProbeManager, conflicts};

impl Manager for ProbeManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.load_origin(cx)
    }

    fn start(self: Arc<Self>, cx: &Arc<Context>) -> Result<(), Error> {
        let context = Arc::clone(cx);
        cx.threads.spawn("probe", move || self.run_probes(&context))
    }

    fn stop(&self) {
        self.listeners.stop();
    }

    fn on_attached(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) {
        self.schedule_probes(cx, network);
    }

    fn teardown(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        self.close_idle_listener(cx, network);
        Ok(())
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings: Vec<Finding> = self
            .conflicts(cx, network, endpoints)
            .into_iter()
            .map(|(endpoint, problem)| problem.into_finding(Subject::Endpoint, endpoint.display_name()))
            .collect();
        findings.extend(conflicts::wrong_gateway(cx, network, !endpoints.is_empty()));
        findings.extend(self.occupied_range(cx, network));
        Ok(findings)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use model::{ErrorCode, FindingCode};

    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn address_of_another_device_is_rejected_and_reported() {
        let fixture = TestContext::new();
        let manager = &ProbeManager::default();
        let cx = &fixture.cx;
        let network = fixture.add_network("macvlan", &[("parent", "eth0")]);
        let taken = IpAddr::from([10, 9, 0, 5]);
        fixture.kernel.add_neighbor(&"eth0".parse().unwrap(), taken, "02:00:00:00:00:02".parse().unwrap());
        manager.ensure_addresses_unused(cx, &network, &[[10, 9, 0, 6].into()]).unwrap();
        assert_eq!(
            manager.ensure_addresses_unused(cx, &network, &[taken]).unwrap_err().code(),
            ErrorCode::AddressInUse
        );
        let findings = manager.check_network(cx, &network, &[fixture.endpoint(&network, 5)]).unwrap();
        assert_eq!(findings[0].code, FindingCode::AddressConflict);
    }

    #[test]
    fn containers_whose_claims_arrive_late_do_not_occupy_the_range() {
        let fixture = TestContext::new();
        let manager = ProbeManager::default();
        let cx = &fixture.cx;
        let network = fixture.add_network("macvlan", &[("parent", "eth0")]);
        let mut addresses = Vec::new();
        for last in 2..=254 {
            let address = IpAddr::from([10, 9, 0, last]);
            fixture.kernel.add_neighbor(&"eth0".parse().unwrap(), address, model::MacAddr([2, 0, 0, 0, 0, last]));
            addresses.push(address);
        }
        let devices = addresses.iter().map(|address| (*address, Some("a device".to_owned())));
        cx.registry.lock().update_external_devices(&network, devices);
        assert!(manager.occupied_range(cx, &network).is_some());

        for address in addresses {
            cx.registry.lock().addresses.allocator.replay(&network.name, address).unwrap();
        }
        assert!(manager.occupied_range(cx, &network).is_none());
    }
}

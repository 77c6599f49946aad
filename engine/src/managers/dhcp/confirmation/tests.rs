use std::sync::Arc;

use dhcp::fake::{MessageType, Server};
use model::NetworkSpec;
use parking_lot::Mutex;
use testkit::until;

use super::*;
use crate::managers::dhcp::renewal::tests::renew_at_age;
use crate::testing::test_host::TestHost;

const OLD: [&str; 1] = ["10.9.0.100/24"];
const NEW: [&str; 1] = ["10.8.0.100/24"];

/// A host with one container whose lease is far from its renewal.
struct Home {
    host: TestHost,
    web: Endpoint,
    router: Arc<Mutex<Server>>,
}

fn router(subnet: u8) -> Server {
    Server::new(format!("10.{subnet}.0.1/24").parse().unwrap(), [[10, subnet, 0, 100].into()])
}

impl Home {
    fn new() -> Self {
        let host = TestHost::with_threads();
        let router = Arc::new(Mutex::new(router(9)));
        let responder = Arc::clone(&router);
        host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().respond(frame));

        let options = [("parent".into(), "eth0".into()), ("dhcp".into(), "true".into())].into();
        let spec = NetworkSpec { name: "n".into(), driver: "macvlan".into(), options, ..NetworkSpec::default() };
        host.engine.create_network(&spec).unwrap();
        let network = host.engine.cx.registry.lock().network("n").unwrap().clone();
        let web = host.attach(&network, "web");
        renew_at_age(&host, &web, 60);
        Self { host, web, router }
    }

    fn replug(&self) {
        self.host.kernel.change_host_link("eth0", |link| link.carrier = false);
        until!(self.host.engine.managers.dhcp.lans.lock()[&self.web.network].parent.connected.is_none());
        self.host.kernel.change_host_link("eth0", |link| link.carrier = true);
    }

    fn await_failed_confirmation(&self) {
        until("a retry is scheduled", || {
            let held = self.host.engine.managers.dhcp.lease(&self.web.id).unwrap();
            held.doubted_since.is_some() && held.next > held.doubted_since
        });
    }

    fn addresses(&self) -> Vec<String> {
        self.host.addresses(&self.web)
    }
}

#[test]
fn lease_follows_new_router_when_carrier_returns() {
    let home = Home::new();
    *home.router.lock() = router(8);
    home.replug();
    until!(home.addresses() == NEW);
}

#[test]
fn lease_follows_new_router_when_gateway_is_silent() {
    let home = Home::new();
    *home.router.lock() = router(8);
    for _ in 0..SILENT_TESTS {
        home.host.engine.managers.dhcp.check_gateway(&home.host.engine.cx, home.web.network.as_str());
    }
    until!(home.addresses() == NEW);
}

#[test]
fn lease_is_kept_and_reported_until_a_server_responds_in_the_parents_new_subnet() {
    let home = Home::new();
    home.router.lock().silent = true;
    home.host.kernel.add_host_address("eth0", "10.8.0.2/24".parse().unwrap());
    home.await_failed_confirmation();
    assert_eq!(home.addresses(), OLD);

    let findings = home.host.audit();
    assert_eq!(Vec::from_iter(findings.iter().map(|finding| finding.code)), [FindingCode::DhcpSubnetChanged]);
    assert!(!findings[0].message().contains("--subnet"), "{findings:?}");

    *home.router.lock() = router(8);
    until!(home.addresses() == NEW);
    until!(home.host.audit().is_empty());
}

#[test]
fn no_other_server_is_sought_while_the_gateway_responds() {
    let home = Home::new();
    let eth0 = "eth0".parse().unwrap();
    home.host.kernel.add_neighbor(&eth0, [10, 9, 0, 1].into(), "02:00:00:00:00:01".parse().unwrap());
    home.router.lock().silent = true;

    // This server ignores requests until it has made an offer.
    let mut stray = router(8);
    home.host.kernel.add_machine(&eth0, move |frame| {
        let reply = stray.respond(frame);
        if stray.received.contains(&MessageType::Discover) { reply } else { None }
    });
    home.replug();
    home.await_failed_confirmation();
    assert_eq!(home.addresses(), OLD);

    home.host.kernel.remove_neighbor(&eth0, [10, 9, 0, 1].into());
    home.replug();
    until!(home.addresses() == NEW);
}

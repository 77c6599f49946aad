use std::path::Path;

use kernel::{Kernel, Netns};
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::update::NetworkUpdate;
use model::{Endpoint, ErrorCode, FindingCode};
use plan::LinkInfo;
use plan::shaping::Change;

use crate::diagnosis::check::audit_host;
use crate::interfaces::namespaces::netns_of;
use crate::reconcile::repair::reconcile_all;
use crate::testing::test_host::TestHost;

const LIMITS: [(&str, &str); 2] = [("ingress_rate", "20mbit"), ("egress_rate", "10mbit")];

fn devices(host: &TestHost, netns: &Netns) -> Vec<LinkInfo> {
    host.kernel
        .observe(netns, None)
        .unwrap()
        .into_iter()
        .map(|link| link.info)
        .filter(|link| plan::shaping::device_owner(&link.name).is_some())
        .collect()
}

/// Returns the number of devices in the endpoint's sandbox and on the host.
fn counts(host: &TestHost, endpoint: &Endpoint) -> [usize; 2] {
    [netns_of(&endpoint.attachment), Netns::Host].map(|netns| devices(host, &netns).len())
}

fn findings(host: &TestHost) -> Vec<FindingCode> {
    audit_host(&host.engine.cx, &host.engine.managers).unwrap().iter().map(|finding| finding.code).collect()
}

#[test]
fn devices_follow_updates_restarts_and_detaches() {
    for (driver, options, expected) in [("overlay", &[][..], [2, 1]), ("macvlan", &[("parent", "eth0")], [1, 0])] {
        let mut host = TestHost::new();
        let endpoint = host.attach(&host.network(driver, "n", options), "a");
        assert_eq!(counts(&host, &endpoint), [0, 0]);
        let set = NetworkUpdate { options: LIMITS.map(|(k, v)| (k.into(), v.into())).into(), ..Default::default() };
        let unset = NetworkUpdate { remove_options: LIMITS.map(|(key, _)| key.into()).into(), ..Default::default() };
        for (update, expected) in [(&set, expected), (&unset, [0, 0]), (&set, expected)] {
            host.restart();
            host.engine.update_network("n", update, false).unwrap();
            assert_eq!((counts(&host, &endpoint), findings(&host)), (expected, Vec::new()), "{driver}");
        }
        host.restart();
        host.detach(&endpoint);
        assert_eq!(counts(&host, &endpoint), [0, 0], "{driver}");
    }
}

#[test]
fn deleted_filters_are_reported_and_restored() {
    let host = TestHost::new();
    let endpoint = host.attach(&host.network("overlay", "n", &LIMITS), "a");
    // The engine's own threads could repair the drift before it is reported.
    host.engine.stop();
    for netns in [netns_of(&endpoint.attachment), Netns::Host] {
        let links = host.kernel.observe(&netns, Some(&[plan::overlay::egress_tag(&endpoint)])).unwrap();
        host.kernel.shape(&netns, &[Change::DeleteHooks(links[0].info.index)]).unwrap();
        let mut expected = vec![FindingCode::ConfigurationDrift];
        if netns == Netns::Host {
            expected.insert(0, FindingCode::OverlayFilterMissing);
        }
        assert_eq!(findings(&host), expected);
        reconcile_all(&host.engine.cx, &host.engine.managers);
        assert_eq!((counts(&host, &endpoint), findings(&host)), ([2, 1], Vec::new()));
    }
}

#[test]
fn device_without_a_record_is_kept_until_its_container_exits() {
    let mut host = TestHost::new();
    let endpoint = host.attach(&host.network("overlay", "n", &LIMITS), "a");
    host.lose_store();
    host.engine.gc(false).unwrap();
    assert_eq!(counts(&host, &endpoint), [2, 1]);
    host.kernel.destroy_namespace(&endpoint.attachment.namespace);
    host.engine.gc(false).unwrap();
    assert_eq!(devices(&host, &Netns::Host), []);
}

#[test]
fn limit_that_cannot_be_enforced_rejects_the_attach() {
    let host = TestHost::new();
    host.network("ipvlan", "n", &[("parent", "eth0"), ("ipvlan_mode", "l3s")]);
    host.kernel.set_unsupported("ifb");
    let path = host.kernel.add_namespace(Path::new("/run/netns/a")).path;
    let connect = |option: &str| {
        let options = model::EndpointOptions::parse([(option, "1mbit")], &[]).unwrap();
        let endpoint = EndpointSpec { options, ..EndpointSpec::default() };
        host.engine.connect("n", &ConnectRequest { target: Target::Path(path.clone()), endpoint, define: None })
    };
    assert!(connect("ingress_rate").unwrap_err().to_string().contains("l3s"));
    assert_eq!(connect("egress_rate").unwrap_err().code(), ErrorCode::KernelModuleMissing);
    connect("label.limit").unwrap();
}

//! Causes the problems that no other test of the engine has, and checks their codes.

use std::time::Duration;

use kernel::{Kernel, Netns};
use model::{FindingCode, Network};
use store::{Store, Txn};

use crate::interfaces::guards;
use crate::registry::host_state::HostState;
use crate::registry::liveness::Liveness;
use crate::testing::test_host::{self, TestHost};

/// Returns a host with a container on a network. Its threads are stopped, so that they repair nothing.
fn with_container(driver: &str, options: &[(&str, &str)]) -> (TestHost, Network) {
    let host = TestHost::new();
    let network = host.network(driver, "n", options);
    host.attach(&network, "web");
    host.engine.stop();
    assert_eq!(codes(&host), []);
    (host, network)
}

fn codes(host: &TestHost) -> Vec<FindingCode> {
    host.audit().iter().map(|finding| finding.code).collect()
}

#[test]
fn lost_claim_is_reported_once() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0")]);
    for key in test_host::claims(&*host.store).unwrap() {
        host.store.commit(Txn::new().delete(key)).unwrap();
    }
    assert_eq!(codes(&host), [FindingCode::AllocationMissing]);
}

#[test]
fn unwritable_store_is_reported() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0")]);
    host.store.set_unreachable(true);
    assert_eq!(super::check_host::check_writable(&host.engine.cx).unwrap().code, FindingCode::StoreUnwritable);
}

#[test]
fn interface_with_a_forged_alias_is_reported() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0")]);
    host.kernel.add_physical("eth1");
    host.kernel.change_host_link("eth1", |link| link.alias = Some("trunkline parent eth1".into()));
    assert_eq!(codes(&host), [FindingCode::UnknownHostInterface]);
}

#[test]
fn networks_that_share_a_down_parent_have_one_finding() {
    let host = TestHost::new();
    host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
    let options = [("parent".to_owned(), "eth0".to_owned())].into();
    let subnets = vec!["10.8.0.0/24".into()];
    let spec =
        model::NetworkSpec { name: "m".into(), driver: "macvlan".into(), subnets, options, ..Default::default() };
    host.engine.create_network(&spec).unwrap();

    host.kernel.change_host_link("eth0", |link| link.up = false);
    assert_eq!(codes(&host), [FindingCode::ParentDown]);
}

#[test]
fn fix_for_a_down_vlan_names_the_lowest_interface_that_is_down() {
    let host = TestHost::new();
    host.network("macvlan", "n", &[("parent", "eth0.30")]);
    let hint = || {
        let found = host.audit();
        found.into_iter().find(|finding| finding.code == FindingCode::ParentDown).unwrap().hint.unwrap()
    };

    host.kernel.change_host_link("eth0", |link| link.up = false);
    host.kernel.change_host_link("eth0.30", |link| link.up = false);
    assert!(hint().contains("`ip link set eth0 up`"), "{}", hint());

    let options = [("parent".to_owned(), "eth0.30".to_owned())].into();
    let subnets = vec!["10.8.0.0/24".into()];
    let spec =
        model::NetworkSpec { name: "m".into(), driver: "macvlan".into(), subnets, options, ..Default::default() };
    let warnings = host.engine.plan_network(&spec).unwrap().warnings.concat();
    assert!(warnings.contains("`ip link set eth0 up`"), "{warnings}");
}

#[test]
fn damaged_guard_is_reported() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0"), ("guard", "true")]);
    let cx = &host.engine.cx;
    let id = cx.registry.lock().endpoints.values().next().unwrap().id.clone();
    let netns: Netns = guards::guard_netns(cx, &id).unwrap();
    let links = host.kernel.observe(&netns, None).unwrap();
    let uplink = links.iter().find(|link| matches!(link.info.kind, plan::ObservedKind::Macvlan(_))).unwrap();
    host.kernel.apply(&netns, plan::LinkTag(uplink.info.group), &[plan::Op::DelLink]).unwrap();
    assert!(codes(&host).contains(&FindingCode::GuardDrift), "{:?}", codes(&host));
}

#[test]
fn crowded_network_outgrows_the_neighbor_table() {
    let host = TestHost::new();
    let network = host.network("overlay", "n", &[]);
    for n in 0..33 {
        host.attach(&network, &format!("c{n}"));
    }
    assert_eq!(codes(&host), [FindingCode::KernelLimitTooLow]);
}

#[test]
fn host_inside_the_egress_subnet_is_reported() {
    let (host, _) = with_container("overlay", &[]);
    let cx = &host.engine.cx;
    let vtep = host.engine.endpoints()[0].egress.as_ref().unwrap().addresses[0].addr();
    let id = model::HostId::from_entropy([7; 32]);
    let other = model::Host { id, name: "other".into(), vtep, ..crate::interfaces::host_ip::local_host_record(cx) };
    cx.registry.lock().put_host(HostState {
        host: other,
        missing_since: None,
        liveness: Liveness::Alive,
        is_idle: None,
    });
    assert!(codes(&host).contains(&FindingCode::EgressSubnetConflict), "{:?}", codes(&host));
}

#[test]
fn host_whose_lease_has_long_expired_is_reported() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0")]);
    let cx = &host.engine.cx;
    let id = model::HostId::from_entropy([7; 32]);
    let other = model::Host { id, name: "other".into(), ..crate::interfaces::host_ip::local_host_record(cx) };
    let missing_since = std::time::Instant::now().checked_sub(Duration::from_secs(20));
    cx.registry.lock().put_host(HostState { host: other, missing_since, liveness: Liveness::Alive, is_idle: None });
    assert!(codes(&host).contains(&FindingCode::HostDaemonUnreachable), "{:?}", codes(&host));
}

#[test]
fn network_that_is_being_removed_accepts_no_containers() {
    let (host, network) = with_container("macvlan", &[("parent", "eth0")]);
    let removing = Network { in_delete: true, ..network };
    let found = crate::reconcile::runtime_checks::check_attachable(&host.engine.cx, &removing);
    assert_eq!(found[0].code, FindingCode::NetworkRemoving);
}

#[test]
fn interface_that_cannot_be_recreated_marks_its_endpoint() {
    let (host, _) = with_container("macvlan", &[("parent", "eth0")]);
    host.kernel.remove_link(&host.engine.endpoints()[0].namespace, "eth0");
    host.kernel.set_unsupported("macvlan");
    host.engine.reconcile();
    let health = host.engine.endpoints().remove(0).health;
    assert!(matches!(health, model::view::Health::Degraded { code: FindingCode::RepairFailed, .. }), "{health:?}");
}

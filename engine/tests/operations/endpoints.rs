//! Tests endpoint addressing, validation, repair, and cleanup after a sandbox exits.

use std::path::Path;

use kernel::{Kernel as _, Netns};
use model::request::{ConnectRequest, EndpointSpec, ExitReport, SandboxRequest, Target};
use model::view::Health;
use model::{ErrorCode, MacAddr, Owner, Runtime, SandboxStatus};
use plan::{LinkTag, ObservedKind};
use testkit::until;
use trunkline_engine::{Caller, Kind};

use crate::assert_error;
use crate::fixture::{TestEngine, path, spec};

fn with_network(options: &[(&str, &str)]) -> TestEngine {
    let fixture = TestEngine::new();
    let mut all = vec![("parent", "eth0")];
    all.extend(options);
    let driver = if options.iter().any(|(k, _)| k.starts_with("ipvlan")) { "ipvlan" } else { "macvlan" };
    let mut request = spec(driver, "n", &["192.168.1.0/24"], &all);
    request.gateways = vec!["192.168.1.1".into()];
    fixture.create(&request).unwrap();
    fixture
}

fn ip(address: &str) -> EndpointSpec {
    EndpointSpec { ip: Some(address.into()), ..EndpointSpec::default() }
}

#[test]
fn attach_assigns_address_and_derived_mac() {
    let fixture = with_network(&[]);
    fixture.sandbox("c1");
    fixture.sandbox("c2");
    let view = fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(view.addresses, ["192.168.1.2/24".parse().unwrap()]);
    assert_eq!(view.mac, Some("02:42:c0:a8:01:02".parse().unwrap()));
    assert_eq!(view.link.as_deref(), Some("eth0"));
    let view = fixture.connect("n", "c2", ip("192.168.1.20")).unwrap();
    assert_eq!(view.mac.map(|m: MacAddr| m.to_string()).as_deref(), Some("02:42:c0:a8:01:14"));
    let announced = fixture.kernel().announced();
    assert_eq!((announced.len(), announced[0].count, announced[0].interval.as_millis()), (2, 3, 1000));
}

#[test]
fn random_macs_are_local_and_unicast() {
    let fixture = with_network(&[("mac", "random")]);
    fixture.sandbox("c1");
    let mac = fixture.connect("n", "c1", EndpointSpec::default()).unwrap().mac.unwrap();
    assert_eq!(mac.0[0] & 3, 2);
    assert_ne!(mac.0[..2], [0x02, 0x42]);
}

#[test]
fn invalid_attach_is_rejected_without_side_effects() {
    let fixture = with_network(&[]);
    let before = (fixture.process.kernel.steps(), fixture.keys());
    fixture.sandbox("c1");
    let mac = |m: &str| EndpointSpec { mac_address: Some(m.into()), ..EndpointSpec::default() };
    let ip6 = EndpointSpec { ip6: Some("fd00::1".into()), ..EndpointSpec::default() };
    let ifname = EndpointSpec { ifname: Some("a/b".into()), ..EndpointSpec::default() };
    for (requested, kind, code) in [
        (ip("192.168.1.1"), Kind::Conflict, ErrorCode::AddressInUse),
        (ip("192.168.1.0"), Kind::Conflict, ErrorCode::AddressInUse),
        (ip("192.168.1.255"), Kind::Conflict, ErrorCode::AddressInUse),
        (ip("192.168.7.50"), Kind::Invalid, ErrorCode::AddressOutOfRange),
        (ip("fd00::1"), Kind::Invalid, ErrorCode::InvalidArgument),
        (ip6, Kind::Invalid, ErrorCode::AddressOutOfRange),
        (mac("zz"), Kind::Invalid, ErrorCode::InvalidArgument),
        (mac("01:00:5e:00:00:01"), Kind::Invalid, ErrorCode::InvalidArgument),
        (ifname, Kind::Invalid, ErrorCode::InvalidArgument),
    ] {
        let error = fixture.connect("n", "c1", requested.clone()).unwrap_err();
        assert_eq!(error.kind(), kind, "{requested:?}: {error}");
        assert_eq!(error.code(), code, "{requested:?}: {error}");
    }
    for (target, kind) in [
        (Target::Path("/etc/passwd".into()), Kind::Invalid),
        (Target::Path("relative".into()), Kind::Invalid),
        (Target::Path("/proc/thread-self/ns/net".into()), Kind::Invalid),
        (Target::Pid(u32::MAX), Kind::NotFound),
        (Target::Sandbox("nobody".into()), Kind::NotFound),
    ] {
        let request = ConnectRequest { target: target.clone(), endpoint: EndpointSpec::default(), define: None };
        assert_eq!(fixture.engine.connect("n", &request).unwrap_err().kind(), kind, "{target:?}");
    }
    assert_eq!(fixture.connect("nosuch", "c1", EndpointSpec::default()).unwrap_err().kind(), Kind::NotFound);
    assert_eq!((fixture.process.kernel.steps(), fixture.keys()), before);
}

#[test]
fn duplicate_sandbox_mac_or_name_is_rejected() {
    let fixture = with_network(&[]);
    fixture.sandbox("c1");
    fixture.sandbox("c2");
    let named =
        EndpointSpec { name: "web".into(), mac_address: Some("02:00:00:00:00:01".into()), ..EndpointSpec::default() };
    fixture.connect("n", "c1", named.clone()).unwrap();
    assert_error(
        &fixture.connect("n", "c1", EndpointSpec::default()).unwrap_err(),
        ErrorCode::EndpointExists,
        &["network n"],
    );
    let error = fixture.connect("n", "c2", named.clone()).unwrap_err();
    assert_error(&error, ErrorCode::MacInUse, &["02:00:00:00:00:01"]);
    let error = fixture.connect("n", "c2", EndpointSpec { mac_address: None, ..named }).unwrap_err();
    assert_error(&error, ErrorCode::EndpointExists, &["web", "network n"]);
}

#[test]
fn ipvlan_l3_rejects_mac_and_sends_no_announcements() {
    let fixture = with_network(&[("ipvlan_mode", "l3")]);
    fixture.sandbox("c1");
    let mac = EndpointSpec { mac_address: Some("02:00:00:00:00:01".into()), ..EndpointSpec::default() };
    let error = fixture.connect("n", "c1", mac).unwrap_err();
    assert_error(&error, ErrorCode::Unsupported, &["--mac-address"]);
    assert_eq!(fixture.connect("n", "c1", EndpointSpec::default()).unwrap().mac, None);
    assert_eq!(fixture.kernel().announced(), []);
}

#[test]
fn passthru_allows_only_one_endpoint() {
    let fixture = with_network(&[("macvlan_mode", "passthru")]);
    fixture.sandbox("c1");
    fixture.sandbox("c2");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(fixture.connect("n", "c2", EndpointSpec::default()).unwrap_err().kind(), Kind::Conflict);
    fixture.disconnect("n", "c1").unwrap();
    fixture.connect("n", "c2", EndpointSpec::default()).unwrap();
}

#[test]
fn released_address_is_not_reused_first() {
    let fixture = with_network(&[]);
    for name in ["c1", "c2", "c3"] {
        fixture.sandbox(name);
    }
    let first = fixture.connect("n", "c1", EndpointSpec::default()).unwrap().addresses;
    fixture.disconnect("n", "c1").unwrap();
    let second = fixture.connect("n", "c2", EndpointSpec::default()).unwrap().addresses;
    assert_ne!(first, second);
    fixture.connect("n", "c3", ip("192.168.1.2")).unwrap();
}

#[test]
fn restart_leaves_kernel_unchanged() {
    let mut fixture = with_network(&[("host_access", "true")]);
    let sandbox = fixture.sandbox("c1");
    let before = fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    let steps = fixture.kernel().counts().ops;
    fixture.reopen();
    assert_eq!(fixture.kernel().counts().ops, steps);
    assert_eq!(fixture.engine.endpoints(), [before]);
    assert_eq!((fixture.links_in(&sandbox), fixture.findings()), (vec!["eth0".to_owned()], vec![]));
}

#[test]
fn deleted_link_is_recreated() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.kernel().remove_link(&sandbox.id, "eth0");
    until!("the link is re-created", fixture.links_in(&sandbox) == ["eth0"]);
    until!("check reports no findings", fixture.findings().is_empty());
}

/// Simulates the CNI `tuning` plugin changing the MTU and a VPN client removing the address.
#[test]
fn changes_inside_sandbox_are_reported_but_not_reverted() {
    let mut fixture = with_network(&[("mtu", "1500")]);
    let sandbox = fixture.sandbox("c1");
    let endpoint = fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    let at = Netns::Sandbox(sandbox);
    let tag = LinkTag::of(endpoint.id.as_str());
    let address = plan::Op::DelAddress(endpoint.addresses[0]);
    fixture.kernel().apply(&at, tag, &[plan::Op::SetMtu(1400), address]).unwrap();
    let steps = fixture.kernel().counts().ops;
    fixture.reopen();
    assert_eq!(fixture.kernel().counts().ops, steps, "a restart must not revert the changes");
    let findings = fixture.findings();
    assert!(findings.len() == 1, "{findings:?}");
    assert!(findings[0].contains("1500"), "{findings:?}");
    assert!(findings[0].contains("[interface_modified]"), "{findings:?}");
}

#[test]
fn endpoint_is_released_when_namespace_is_destroyed() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.kernel().destroy_namespace(&sandbox.id);
    until!("the endpoint is released", fixture.engine.endpoints().is_empty());
    fixture.engine.remove_network("n").unwrap();
    // The record is deleted first, then the link, then the intent, so cleanup may still be in progress.
    until!("all records and intents are removed", fixture.keys().is_empty() && fixture.intents() == 0);
}

/// A container can be re-created before the kernel reports that its previous namespace is gone.
#[test]
fn address_of_destroyed_namespace_is_immediately_reusable() {
    let fixture = with_network(&[]);
    // Networks n and m are on the same LAN and share an address space.
    fixture.create(&spec("macvlan", "m", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
    for network in ["n", "m"].repeat(20) {
        let sandbox = fixture.sandbox("c1");
        let requested = EndpointSpec { ip: Some("192.168.1.50".into()), ..EndpointSpec::default() };
        fixture.connect(network, "c1", requested).unwrap();
        fixture.kernel().destroy_namespace(&sandbox.id);
    }
}

#[test]
fn stale_namespace_event_is_ignored_after_inode_reuse() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    let other = fixture.sandbox("c2");
    let kept = fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.connect("n", "c2", EndpointSpec::default()).unwrap();
    // Emit a stale event for an earlier namespace whose inode c1 has reused.
    fixture.kernel().emit(&kernel::KernelEvent::NamespaceGone(sandbox.id.clone()));
    fixture.kernel().destroy_namespace(&other.id);
    until!("the endpoint of c2 is released", fixture.engine.endpoints().len() == 1);
    assert_eq!(fixture.engine.endpoints(), [kept]);
    assert_eq!((fixture.links_in(&sandbox), fixture.findings()), (vec!["eth0".to_owned()], vec![]));
}

#[test]
fn namespace_with_reused_path_and_inode_inherits_no_endpoints() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    let released = || fixture.engine.endpoints().is_empty() && fixture.intents() == 0;
    fixture.kernel().recreate_namespace(&sandbox);
    until("the endpoint is released", released);
    assert_eq!(fixture.links_in(&sandbox), [""; 0]);
    // An endpoint in the new namespace is also released when that namespace is destroyed.
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.kernel().recreate_namespace(&sandbox);
    until("the endpoint is released", released);
    assert_eq!(fixture.links_in(&sandbox), [""; 0]);
}

#[test]
fn namespace_with_reused_inode_can_attach_immediately() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    for _ in 0..50 {
        fixture.kernel().recreate_namespace(&sandbox);
        fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
        fixture.connect("n", "c1", EndpointSpec::default()).unwrap_err();
    }
    until!("the stale endpoints are released", fixture.engine.endpoints().len() == 1 && fixture.intents() == 0);
    assert_eq!(fixture.links_in(&sandbox), ["eth0"]);
}

#[test]
fn startup_releases_endpoint_of_destroyed_namespace() {
    let mut fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.engine.stop();
    fixture.kernel().destroy_namespace(&sandbox.id);
    // A new namespace at the same path must not be mistaken for the old one.
    let other = fixture.sandbox("c1");
    fixture.reopen();
    assert_eq!(fixture.engine.endpoints(), []);
    assert!(fixture.links_in(&other).is_empty());
}

#[test]
fn host_access_routes_track_endpoints() {
    let fixture = with_network(&[("host_access", "true")]);
    let view = fixture.engine.network("n").unwrap();
    let access_link = format!("tl-{}", view.id.short());
    assert_eq!(view.host_addresses, ["192.168.1.2".parse::<std::net::IpAddr>().unwrap()]);
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    let routes = || {
        let tag = LinkTag::of(&view.id.as_str()[8..]);
        let observed = fixture.process.kernel.inner();
        let observed = kernel::Kernel::observe(observed, &Netns::Host, Some(&[tag])).unwrap();
        observed[0].routes.iter().map(|r| r.destination.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(routes(), ["192.168.1.3/32"]);
    // A manually deleted host-access interface is re-created.
    fixture.kernel().remove_host_link(&access_link);
    until!("the host-access interface is re-created", fixture.host_links().contains(&access_link));
    fixture.disconnect("n", "c1").unwrap();
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"]);
}

/// The host-access address could collide with a container behind a local bridge such as `docker0`.
#[test]
fn host_access_rejects_subnet_of_local_bridge() {
    let fixture = TestEngine::new();
    fixture.kernel().add_host_link("docker0", ObservedKind::Bridge);
    fixture.kernel().add_host_address("docker0", "172.17.0.1/16".parse().unwrap());
    let options = [("parent", "eth0"), ("host_access", "true")];
    let definition = |subnet| spec("macvlan", "n", &[subnet], &options);
    let error = fixture.create(&definition("172.17.0.0/24")).unwrap_err();
    assert_error(&error, ErrorCode::SubnetOverlap, &["172.17.0.0/16", "docker0"]);
    // A bridge with a physical port is part of the LAN, so its subnet is allowed.
    let bridge = fixture.kernel().add_host_link("br0", ObservedKind::Bridge);
    fixture.kernel().change_host_link("eth1", |port| port.master = Some(bridge));
    fixture.kernel().add_host_address("br0", "192.168.1.5/24".parse().unwrap());
    fixture.create(&definition("192.168.1.0/24")).unwrap();
}

#[test]
fn host_access_teardown_succeeds_without_parent() {
    let fixture = TestEngine::new();
    let options = [("parent", "eth1"), ("host_access", "true")];
    fixture.create(&spec("macvlan", "n", &["10.9.0.0/24"], &options)).unwrap();
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.kernel().remove_host_link("eth1");
    until("the network is degraded", || fixture.engine.network("n").unwrap().health != Health::Ready);
    fixture.disconnect("n", "c1").unwrap();
    assert_eq!((fixture.engine.endpoints().len(), fixture.intents(), fixture.findings().len()), (0, 0, 1));
    fixture.engine.remove_network("n").unwrap();
    fixture.kernel().add_physical("eth1");
    fixture.engine.gc(false).unwrap();
    assert_eq!(
        (fixture.host_links(), fixture.keys(), fixture.findings()),
        (vec!["eth0".into(), "eth1".into(), "lo".into()], vec![], vec![])
    );
}

#[test]
fn gc_keeps_endpoint_when_kernel_query_fails() {
    let fixture = with_network(&[]);
    let sandbox = fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    fixture.process.kernel.kill();
    fixture.engine.gc(false).unwrap_err();
    fixture.process.kernel.revive();
    assert_eq!((fixture.engine.endpoints().len(), fixture.links_in(&sandbox)), (1, vec!["eth0".into()]));
}

#[test]
fn sandbox_holds_name_and_endpoints_until_exit() {
    let fixture = with_network(&[]);
    let pid = std::process::id();
    let local = format!("/proc/{pid}/ns/net");
    let netns = fixture.kernel().add_namespace(Path::new(&local));
    let endpoints = vec![EndpointSpec { network: "n".into(), ..EndpointSpec::default() }];
    let request =
        SandboxRequest { name: "web".into(), pid, endpoints, command: vec!["sh".into()], ..SandboxRequest::default() };
    let view = fixture.engine.create_sandbox(Caller::ROOT, &request).unwrap();
    assert_eq!((view.status.clone(), view.endpoints.len()), (SandboxStatus::Running, 1));
    assert_eq!(view.endpoints[0].sandbox.as_deref(), Some("web"));
    assert_error(
        &fixture.engine.create_sandbox(Caller::ROOT, &request).unwrap_err(),
        ErrorCode::SandboxExists,
        &["web"],
    );
    assert_eq!(fixture.engine.remove_sandbox(Caller::ROOT, "web").unwrap_err().kind(), Kind::Conflict);
    let ended = fixture.engine.sandbox_exited(Caller::ROOT, "web", &ExitReport { code: 3 }).unwrap();
    assert!(matches!(ended.status, SandboxStatus::Exited { code: Some(3), .. }));
    assert_eq!((fixture.engine.endpoints().len(), fixture.links_in(&netns).len()), (0, 0));
}

#[test]
fn sandbox_creation_rolls_back_when_any_attach_fails() {
    let fixture = with_network(&[]);
    let pid = std::process::id();
    let netns = fixture.kernel().add_namespace(Path::new(&format!("/proc/{pid}/ns/net")));
    let on = |network: &str| EndpointSpec { network: network.into(), ..EndpointSpec::default() };
    let request = SandboxRequest { pid, endpoints: vec![on("n"), on("nosuch")], ..SandboxRequest::default() };
    let keys = fixture.keys();
    assert_eq!(fixture.engine.create_sandbox(Caller::ROOT, &request).unwrap_err().kind(), Kind::NotFound);
    assert_eq!((fixture.keys(), fixture.intents(), fixture.links_in(&netns)), (keys, 0, vec![]));
    assert_eq!((fixture.engine.sandboxes().len(), fixture.engine.endpoints().len()), (0, 0));
}

#[test]
fn check_and_gc_detect_namespace_replaced_without_event() {
    let fixture = with_network(&[]);
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec::default()).unwrap();
    // Point the path at a different namespace without emitting an event.
    let other = fixture.sandbox("c1");
    assert_eq!(fixture.findings().len(), 1);
    assert_eq!((fixture.engine.gc(true).unwrap().len(), fixture.engine.endpoints().len()), (1, 1));
    assert_eq!((fixture.engine.gc(false).unwrap().len(), fixture.engine.endpoints().len()), (1, 0));
    assert!(fixture.links_in(&other).is_empty());
    assert!(fixture.findings().is_empty());
    assert_eq!(fixture.disconnect("n", "c1").unwrap_err().kind(), Kind::NotFound);
    assert!(path("c1").is_absolute());
}

/// A runtime may attach one container to a network twice, or detach after the namespace is gone. It identifies an
/// endpoint only by container ID and interface name.
#[test]
fn runtime_endpoints_are_identified_by_owner() {
    let fixture = with_network(&[]);
    fixture.sandbox("c1");
    let owner = |ifname: &str| Owner { runtime: Runtime::Cni, container: "3f9a02c1".into(), ifname: ifname.to_owned() };
    let of = |ifname: &str, name: &str| EndpointSpec {
        name: name.into(),
        owner: Some(owner(ifname)),
        ..EndpointSpec::default()
    };
    let first = fixture.connect("n", "c1", of("eth0", "a")).unwrap();
    assert_eq!(first.owner, Some(owner("eth0")));
    let again = fixture.connect("n", "c1", of("eth0", "b")).unwrap_err();
    assert_error(&again, ErrorCode::EndpointExists, &["cni 3f9a02c1 eth0", "network n"]);
    let second = fixture.connect("n", "c1", of("eth1", "b")).unwrap();
    assert_ne!(first.addresses, second.addresses);
    assert!(fixture.connect("n", "c1", EndpointSpec { name: "c".into(), ..EndpointSpec::default() }).is_err());
    assert_eq!(fixture.engine.disconnect("n", &Target::Owner(owner("eth0"))).unwrap().id, first.id);
    let gone = fixture.engine.disconnect("n", &Target::Owner(owner("eth0"))).unwrap_err();
    assert_eq!(gone.kind(), Kind::NotFound, "{gone}");
    assert_eq!(fixture.engine.endpoints().len(), 1);
}

/// A runtime may re-create a container without detaching it, before the kernel reports that the old namespace is gone.
#[test]
fn recreated_container_reattaches_without_detach() {
    let fixture = with_network(&[]);
    let owner = Owner { runtime: Runtime::Cni, container: "alloc".into(), ifname: "eth0".into() };
    let requested = || EndpointSpec {
        name: "alloc".into(),
        owner: Some(owner.clone()),
        mac_address: Some("02:42:c0:a8:01:07".into()),
        ..ip("192.168.1.7")
    };
    let mut last = fixture.sandbox("c0");
    fixture.connect("n", "c0", requested()).unwrap();
    for n in 1..50 {
        let name = format!("c{n}");
        let next = fixture.sandbox(&format!("c{n}"));
        if n % 10 == 0 {
            fixture.connect("n", &name, requested()).unwrap_err();
            assert_eq!(fixture.links_in(&last).len(), 1, "the running container should keep its link");
        }
        fixture.kernel().destroy_namespace(&last.id);
        fixture.connect("n", &name, requested()).unwrap_or_else(|error| panic!("{n}: {error}"));
        last = next;
    }
    until!("the stale endpoints are released", fixture.engine.endpoints().len() == 1 && fixture.intents() == 0);
    assert_eq!(fixture.links_in(&last), ["eth0"]);
}

/// Macvlan interfaces on the same parent cannot share a MAC address, even across networks.
#[test]
fn mac_address_is_unique_per_parent() {
    let fixture = with_network(&[]);
    for (name, subnet, parent) in [("sibling", "10.7.0.0/24", "eth0"), ("elsewhere", "10.8.0.0/24", "eth1")] {
        fixture.create(&spec("macvlan", name, &[subnet], &[("parent", parent)])).unwrap();
    }
    for name in &["c1", "c2", "c3", "c4"] {
        drop(fixture.sandbox(name));
    }
    // This is the MAC address that would be derived from 10.7.0.9.
    let mac = || EndpointSpec { mac_address: Some("02:42:0a:07:00:09".into()), ..EndpointSpec::default() };
    let first = fixture.connect("n", "c1", EndpointSpec { name: "first".into(), ..mac() }).unwrap();
    let error = fixture.connect("sibling", "c2", mac()).unwrap_err();
    assert_error(&error, ErrorCode::MacInUse, &["02:42:0a:07:00:09", "container first", "network n"]);
    assert_eq!(fixture.connect("elsewhere", "c3", mac()).unwrap().mac, first.mac, "other parents may reuse the MAC");
    let other = fixture.connect("sibling", "c4", ip("10.7.0.9")).unwrap();
    assert_ne!(other.mac, first.mac);
    assert_eq!(fixture.findings(), [""; 0]);
}

/// The fixture never audits, so only the engine's own retries can reserve the port.
#[test]
fn published_port_is_reserved_again_without_an_audit() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("overlay", "n", &["10.9.0.0/24"], &[])).unwrap();
    fixture.sandbox("a");
    let publishing = EndpointSpec { publish: vec!["8080:80".parse().unwrap()], ..EndpointSpec::default() };
    fixture.connect("n", "a", publishing).unwrap();

    fixture.process.taken_ports.lock().unwrap().insert(8080);
    fixture.reopen();
    let findings = fixture.findings();
    assert!(findings.iter().any(|finding| finding.contains("8080")), "{findings:?}");

    fixture.process.taken_ports.lock().unwrap().clear();
    until!(fixture.findings().is_empty());
}

//! Endpoints: addresses, refusals, repair, and the end of sandboxes.

use crate::assert_error;
use crate::rig::{Rig, path, spec};
use kernel::{Kernel as _, Place};
use lab::until;
use model::request::{ConnectRequest, EndpointSpec, ExitReport, SandboxRequest, Target};
use model::view::Health;
use model::{EngineKind, ErrorCode, MacAddr, Owner, SandboxStatus};
use plan::{LinkTag, SeenKind};
use std::path::Path;
use trunkline_engine::{Caller, Kind};

fn with_network(options: &[(&str, &str)]) -> Rig {
    let rig = Rig::new();
    let mut all = vec![("parent", "eth0")];
    all.extend(options);
    let driver = if options.iter().any(|(k, _)| k.starts_with("ipvlan")) { "ipvlan" } else { "macvlan" };
    let mut request = spec(driver, "n", &["192.168.1.0/24"], &all);
    request.gateways = vec!["192.168.1.1".into()];
    rig.create(&request).unwrap();
    rig
}

fn ip(address: &str) -> EndpointSpec {
    EndpointSpec { ip: Some(address.into()), ..EndpointSpec::default() }
}

#[test]
fn addresses_and_macs_are_the_documents() {
    let rig = with_network(&[]);
    rig.sandbox("c1");
    rig.sandbox("c2");
    let view = rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(view.addresses, ["192.168.1.2/24".parse().unwrap()]);
    assert_eq!(view.mac, Some("02:42:c0:a8:01:02".parse().unwrap()));
    assert_eq!(view.link.as_deref(), Some("eth0"));
    let view = rig.connect("n", "c2", ip("192.168.1.20")).unwrap();
    assert_eq!(view.mac.map(|m: MacAddr| m.to_string()).as_deref(), Some("02:42:c0:a8:01:14"));
    let announced = rig.kernel().announced();
    assert_eq!((announced.len(), announced[0].count, announced[0].interval.as_millis()), (2, 3, 1000));
}

#[test]
fn random_macs_are_local_and_unicast() {
    let rig = with_network(&[("mac", "random")]);
    rig.sandbox("c1");
    let mac = rig.connect("n", "c1", EndpointSpec::default()).unwrap().mac.unwrap();
    assert_eq!(mac.0[0] & 3, 2);
    assert_ne!(mac.0[..2], [0x02, 0x42]);
}

#[test]
fn what_an_endpoint_cannot_have() {
    let rig = with_network(&[]);
    let before = (rig.process.kernel.steps(), rig.keys());
    rig.sandbox("c1");
    let mac = |m: &str| EndpointSpec { mac_address: Some(m.into()), ..EndpointSpec::default() };
    let ip6 = EndpointSpec { ip6: Some("fd00::1".into()), ..EndpointSpec::default() };
    let ifname = EndpointSpec { ifname: Some("a/b".into()), ..EndpointSpec::default() };
    for (wish, kind, code) in [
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
        let error = rig.connect("n", "c1", wish.clone()).unwrap_err();
        assert_eq!(error.kind(), kind, "{wish:?}: {error}");
        assert_eq!(error.code(), code, "{wish:?}: {error}");
    }
    for (target, kind) in [
        (Target::Path("/etc/passwd".into()), Kind::Invalid),
        (Target::Path("relative".into()), Kind::Invalid),
        (Target::Path("/proc/thread-self/ns/net".into()), Kind::Invalid),
        (Target::Pid(u32::MAX), Kind::NotFound),
        (Target::Sandbox("nobody".into()), Kind::NotFound),
    ] {
        let request = ConnectRequest { target: target.clone(), endpoint: EndpointSpec::default(), define: None };
        assert_eq!(rig.engine.connect("n", &request).unwrap_err().kind(), kind, "{target:?}");
    }
    assert_eq!(rig.connect("nosuch", "c1", EndpointSpec::default()).unwrap_err().kind(), Kind::NotFound);
    assert_eq!((rig.process.kernel.steps(), rig.keys()), before);
}

#[test]
fn one_endpoint_a_network_and_sandbox() {
    let rig = with_network(&[]);
    rig.sandbox("c1");
    rig.sandbox("c2");
    let named =
        EndpointSpec { name: "web".into(), mac_address: Some("02:00:00:00:00:01".into()), ..EndpointSpec::default() };
    rig.connect("n", "c1", named.clone()).unwrap();
    assert_error(
        &rig.connect("n", "c1", EndpointSpec::default()).unwrap_err(),
        ErrorCode::EndpointExists,
        &["network n"],
    );
    let error = rig.connect("n", "c2", named.clone()).unwrap_err();
    assert_error(&error, ErrorCode::MacInUse, &["02:00:00:00:00:01"]);
    let error = rig.connect("n", "c2", EndpointSpec { mac_address: None, ..named }).unwrap_err();
    assert_error(&error, ErrorCode::EndpointExists, &["web", "network n"]);
}

#[test]
fn ipvlan_takes_no_mac_and_l3_is_silent() {
    let rig = with_network(&[("ipvlan_mode", "l3")]);
    rig.sandbox("c1");
    let mac = EndpointSpec { mac_address: Some("02:00:00:00:00:01".into()), ..EndpointSpec::default() };
    let error = rig.connect("n", "c1", mac).unwrap_err();
    assert_error(&error, ErrorCode::Unsupported, &["--mac-address"]);
    assert_eq!(rig.connect("n", "c1", EndpointSpec::default()).unwrap().mac, None);
    assert_eq!(rig.kernel().announced(), []);
}

#[test]
fn passthru_has_one_endpoint() {
    let rig = with_network(&[("macvlan_mode", "passthru")]);
    rig.sandbox("c1");
    rig.sandbox("c2");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    assert_eq!(rig.connect("n", "c2", EndpointSpec::default()).unwrap_err().kind(), Kind::Conflict);
    rig.disconnect("n", "c1").unwrap();
    rig.connect("n", "c2", EndpointSpec::default()).unwrap();
}

#[test]
fn freed_addresses_come_last() {
    let rig = with_network(&[]);
    for name in ["c1", "c2", "c3"] {
        rig.sandbox(name);
    }
    let first = rig.connect("n", "c1", EndpointSpec::default()).unwrap().addresses;
    rig.disconnect("n", "c1").unwrap();
    let second = rig.connect("n", "c2", EndpointSpec::default()).unwrap().addresses;
    assert_ne!(first, second);
    rig.connect("n", "c3", ip("192.168.1.2")).unwrap();
}

#[test]
fn a_restart_touches_nothing() {
    let mut rig = with_network(&[("host_access", "true")]);
    let sandbox = rig.sandbox("c1");
    let before = rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    let steps = rig.kernel().counts().ops;
    rig.reopen();
    assert_eq!(rig.kernel().counts().ops, steps);
    assert_eq!(rig.engine.endpoints(), [before]);
    assert_eq!((rig.links_in(&sandbox), rig.findings()), (vec!["eth0".to_owned()], vec![]));
}

#[test]
fn a_deleted_link_comes_back() {
    let rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.kernel().remove_link(&sandbox.id, "eth0");
    until("the link is back", || rig.links_in(&sandbox) == ["eth0"]);
    until("nothing is amiss", || rig.findings().is_empty());
}

/// What `tuning` set, and what a VPN took away.
#[test]
fn what_is_changed_inside_a_sandbox_stays_and_is_told() {
    let mut rig = with_network(&[("mtu", "1500")]);
    let sandbox = rig.sandbox("c1");
    let endpoint = rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    let (at, tag) = (Place::Sandbox(sandbox), LinkTag::of(endpoint.id.as_str()));
    let address = plan::Op::DelAddress(endpoint.addresses[0]);
    rig.kernel().apply(&at, tag, &[plan::Op::SetMtu(1400), address]).unwrap();
    let steps = rig.kernel().counts().ops;
    rig.reopen();
    assert_eq!(rig.kernel().counts().ops, steps, "after a restart");
    let told = rig.findings();
    assert!(told.len() == 1 && told[0].contains("1500") && told[0].contains("[interface_modified]"), "{told:?}");
}

#[test]
fn a_sandbox_that_ends_gives_its_addresses_back() {
    let rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.kernel().end_namespace(&sandbox.id);
    until("the endpoint is released", || rig.engine.endpoints().is_empty());
    rig.engine.remove_network("n").unwrap();
    // The endpoint's record goes before its link, the intent to take the link away after it.
    until("nothing is left", || rig.keys().is_empty() && rig.intents() == 0);
}

/// A container that is made anew at once is quicker than the kernel's word of the earlier one's end.
#[test]
fn the_address_of_a_sandbox_that_ended_is_free_at_once() {
    let rig = with_network(&[]);
    // Both have the addresses of one LAN.
    rig.create(&spec("macvlan", "m", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
    for network in ["n", "m"].repeat(20) {
        let sandbox = rig.sandbox("c1");
        let wish = EndpointSpec { ip: Some("192.168.1.50".into()), ..EndpointSpec::default() };
        rig.connect(network, "c1", wish).unwrap();
        rig.kernel().end_namespace(&sandbox.id);
    }
}

#[test]
fn a_late_end_takes_nothing_from_the_namespace_with_the_same_inode() {
    let rig = with_network(&[]);
    let (sandbox, other) = (rig.sandbox("c1"), rig.sandbox("c2"));
    let kept = rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.connect("n", "c2", EndpointSpec::default()).unwrap();
    // Of an earlier namespace, whose inode c1's has.
    rig.kernel().emit(&kernel::KernelEvent::NamespaceGone(sandbox.id.clone()));
    rig.kernel().end_namespace(&other.id);
    until("the later end was heard", || rig.engine.endpoints().len() == 1);
    assert_eq!(rig.engine.endpoints(), [kept]);
    assert_eq!((rig.links_in(&sandbox), rig.findings()), (vec!["eth0".to_owned()], vec![]));
}

#[test]
fn a_namespace_with_the_path_and_the_inode_of_one_that_ended_inherits_nothing() {
    let rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    let released = || rig.engine.endpoints().is_empty() && rig.intents() == 0;
    rig.kernel().renew_namespace(&sandbox);
    until("the endpoint is released", released);
    assert_eq!(rig.links_in(&sandbox), [""; 0]);
    // Its own endpoint is watched like any other's.
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.kernel().renew_namespace(&sandbox);
    until("the endpoint is released", released);
    assert_eq!(rig.links_in(&sandbox), [""; 0]);
}

#[test]
fn a_namespace_with_the_inode_of_one_that_just_ended_is_attached_at_once() {
    let rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    for _ in 0..50 {
        rig.kernel().renew_namespace(&sandbox);
        rig.connect("n", "c1", EndpointSpec::default()).unwrap();
        rig.connect("n", "c1", EndpointSpec::default()).unwrap_err();
    }
    until("the ends were heard", || rig.engine.endpoints().len() == 1 && rig.intents() == 0);
    assert_eq!(rig.links_in(&sandbox), ["eth0"]);
}

#[test]
fn a_sandbox_that_ended_while_the_daemon_was_away() {
    let mut rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.engine.stop();
    rig.kernel().end_namespace(&sandbox.id);
    // Somebody else's namespace at the same path must not be taken for it.
    let other = rig.sandbox("c1");
    rig.reopen();
    assert_eq!(rig.engine.endpoints(), []);
    assert!(rig.links_in(&other).is_empty());
}

#[test]
fn host_access_follows_the_endpoints() {
    let rig = with_network(&[("host_access", "true")]);
    let view = rig.engine.network("n").unwrap();
    let shim = format!("tl-{}", view.id.short());
    assert_eq!(view.host_addresses, ["192.168.1.2".parse::<std::net::IpAddr>().unwrap()]);
    rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    let routes = || {
        let tag = LinkTag::of(&view.id.as_str()[8..]);
        let seen = rig.process.kernel.inner();
        let seen = kernel::Kernel::observe(seen, &Place::Host, Some(&[tag])).unwrap();
        seen[0].routes.iter().map(|r| r.destination.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(routes(), ["192.168.1.3/32"]);
    rig.disconnect("n", "c1").unwrap();
    assert_eq!(routes(), [""; 0]);
    // Somebody deletes the shim: it comes back.
    rig.kernel().remove_host_link(&shim);
    until("the shim is back", || rig.host_links().contains(&shim));
    rig.engine.remove_network("n").unwrap();
    assert_eq!(rig.host_links(), ["eth0", "eth1", "lo"]);
}

/// A detach needs no parent, and leaves no shim for a network that goes before the parent is back.
/// Docker's containers are behind a bridge, and one of them has the address that the host would take.
#[test]
fn host_access_leaves_the_subnets_of_bridges_alone() {
    let rig = Rig::new();
    rig.kernel().add_host_link("docker0", SeenKind::Bridge);
    rig.kernel().add_host_address("docker0", "172.17.0.1/16".parse().unwrap());
    let options = [("parent", "eth0"), ("host_access", "true")];
    let definition = |subnet| spec("macvlan", "n", &[subnet], &options);
    let refused = rig.create(&definition("172.17.0.0/24")).unwrap_err();
    assert_error(&refused, ErrorCode::SubnetOverlap, &["172.17.0.0/16", "docker0"]);
    // One that has a card in it is on the LAN.
    let bridge = rig.kernel().add_host_link("br0", SeenKind::Bridge);
    rig.kernel().change_host_link("eth1", |port| port.master = Some(bridge));
    rig.kernel().add_host_address("br0", "192.168.1.5/24".parse().unwrap());
    rig.create(&definition("192.168.1.0/24")).unwrap();
}

#[test]
fn host_access_ends_without_its_parent() {
    let rig = Rig::new();
    let options = [("parent", "eth1"), ("host_access", "true")];
    rig.create(&spec("macvlan", "n", &["10.9.0.0/24"], &options)).unwrap();
    rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.kernel().remove_host_link("eth1");
    until("the network is degraded", || rig.engine.network("n").unwrap().health != Health::Ready);
    rig.disconnect("n", "c1").unwrap();
    assert_eq!((rig.engine.endpoints().len(), rig.intents(), rig.findings().len()), (0, 0, 2));
    rig.engine.remove_network("n").unwrap();
    rig.kernel().add_physical("eth1");
    rig.engine.gc(false).unwrap();
    assert_eq!(
        (rig.host_links(), rig.keys(), rig.findings()),
        (vec!["eth0".into(), "eth1".into(), "lo".into()], vec![], vec![])
    );
}

#[test]
fn what_cannot_be_told_is_no_end() {
    let rig = with_network(&[]);
    let sandbox = rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    rig.process.kernel.kill();
    rig.engine.gc(false).unwrap_err();
    rig.process.kernel.revive();
    assert_eq!((rig.engine.endpoints().len(), rig.links_in(&sandbox)), (1, vec!["eth0".into()]));
}

#[test]
fn a_process_is_known_by_name_till_it_ends() {
    let rig = with_network(&[]);
    let pid = std::process::id();
    let own = format!("/proc/{pid}/ns/net");
    let place = rig.kernel().add_namespace(Path::new(&own));
    let endpoints = vec![EndpointSpec { network: "n".into(), ..EndpointSpec::default() }];
    let request =
        SandboxRequest { name: "web".into(), pid, endpoints, command: vec!["sh".into()], ..SandboxRequest::default() };
    let view = rig.engine.create_sandbox(Caller::ROOT, &request).unwrap();
    assert_eq!((view.status.clone(), view.endpoints.len()), (SandboxStatus::Running, 1));
    assert_eq!(view.endpoints[0].sandbox.as_deref(), Some("web"));
    assert_error(&rig.engine.create_sandbox(Caller::ROOT, &request).unwrap_err(), ErrorCode::SandboxExists, &["web"]);
    assert_eq!(rig.engine.remove_sandbox(Caller::ROOT, "web").unwrap_err().kind(), Kind::Conflict);
    let ended = rig.engine.sandbox_exited(Caller::ROOT, "web", &ExitReport { code: 3 }).unwrap();
    assert!(matches!(ended.status, SandboxStatus::Exited { code: Some(3), .. }));
    assert_eq!((rig.engine.endpoints().len(), rig.links_in(&place).len()), (0, 0));
}

#[test]
fn a_sandbox_is_attached_to_all_of_its_networks_or_none() {
    let rig = with_network(&[]);
    let pid = std::process::id();
    let place = rig.kernel().add_namespace(Path::new(&format!("/proc/{pid}/ns/net")));
    let on = |network: &str| EndpointSpec { network: network.into(), ..EndpointSpec::default() };
    let request = SandboxRequest { pid, endpoints: vec![on("n"), on("nosuch")], ..SandboxRequest::default() };
    let keys = rig.keys();
    assert_eq!(rig.engine.create_sandbox(Caller::ROOT, &request).unwrap_err().kind(), Kind::NotFound);
    assert_eq!((rig.keys(), rig.intents(), rig.links_in(&place)), (keys, 0, vec![]));
    assert_eq!((rig.engine.sandboxes().len(), rig.engine.endpoints().len()), (0, 0));
}

#[test]
fn gc_and_check_on_a_namespace_nobody_told_of() {
    let rig = with_network(&[]);
    rig.sandbox("c1");
    rig.connect("n", "c1", EndpointSpec::default()).unwrap();
    // The path leads elsewhere now, and no event came.
    let other = rig.sandbox("c1");
    assert_eq!(rig.findings().len(), 1);
    assert_eq!((rig.engine.gc(true).unwrap().len(), rig.engine.endpoints().len()), (1, 1));
    assert_eq!((rig.engine.gc(false).unwrap().len(), rig.engine.endpoints().len()), (1, 0));
    assert!(rig.links_in(&other).is_empty() && rig.findings().is_empty());
    assert_eq!(rig.disconnect("n", "c1").unwrap_err().kind(), Kind::NotFound);
    assert!(path("c1").is_absolute());
}

/// Runtimes may ask for a second link of the same network in one container, and come back for one after its namespace
/// is gone: they know their own names for things and no others.
#[test]
fn an_engine_s_endpoints_are_found_by_their_owner() {
    let rig = with_network(&[]);
    rig.sandbox("c1");
    let owner =
        |ifname: &str| Owner { engine: EngineKind::Cni, container: "3f9a02c1".into(), ifname: ifname.to_owned() };
    let of = |ifname: &str, name: &str| EndpointSpec {
        name: name.into(),
        owner: Some(owner(ifname)),
        ..EndpointSpec::default()
    };
    let first = rig.connect("n", "c1", of("eth0", "a")).unwrap();
    assert_eq!(first.owner, Some(owner("eth0")));
    let again = rig.connect("n", "c1", of("eth0", "b")).unwrap_err();
    assert_error(&again, ErrorCode::EndpointExists, &["cni 3f9a02c1 eth0", "network n"]);
    let second = rig.connect("n", "c1", of("eth1", "b")).unwrap();
    assert_ne!(first.addresses, second.addresses);
    assert!(rig.connect("n", "c1", EndpointSpec { name: "c".into(), ..EndpointSpec::default() }).is_err());
    assert_eq!(rig.engine.disconnect("n", &Target::Owner(owner("eth0"))).unwrap().id, first.id);
    let gone = rig.engine.disconnect("n", &Target::Owner(owner("eth0"))).unwrap_err();
    assert_eq!(gone.kind(), Kind::NotFound, "{gone}");
    assert_eq!(rig.engine.endpoints().len(), 1);
}

/// A runtime makes a container anew before the kernel has told of the earlier one's end, and need not detach that one.
#[test]
fn what_an_ended_namespace_had_can_be_attached_again_at_once() {
    let rig = with_network(&[]);
    let owner = Owner { engine: EngineKind::Cni, container: "alloc".into(), ifname: "eth0".into() };
    let wish = || EndpointSpec {
        name: "alloc".into(),
        owner: Some(owner.clone()),
        mac_address: Some("02:42:c0:a8:01:07".into()),
        ..ip("192.168.1.7")
    };
    let mut last = rig.sandbox("c0");
    rig.connect("n", "c0", wish()).unwrap();
    for n in 1..50 {
        let (name, next) = (format!("c{n}"), rig.sandbox(&format!("c{n}")));
        if n % 10 == 0 {
            rig.connect("n", &name, wish()).unwrap_err();
            assert_eq!(rig.links_in(&last).len(), 1, "the earlier one lives");
        }
        rig.kernel().end_namespace(&last.id);
        rig.connect("n", &name, wish()).unwrap_or_else(|error| panic!("{n}: {error}"));
        last = next;
    }
    until("the ends were heard", || rig.engine.endpoints().len() == 1 && rig.intents() == 0);
    assert_eq!(rig.links_in(&last), ["eth0"]);
}

/// Macvlans of one parent can't have one MAC address, whichever networks they are of.
#[test]
fn a_mac_address_is_unique_on_its_parent() {
    let rig = with_network(&[]);
    for (name, subnet, parent) in [("beside", "10.7.0.0/24", "eth0"), ("elsewhere", "10.8.0.0/24", "eth1")] {
        rig.create(&spec("macvlan", name, &[subnet], &[("parent", parent)])).unwrap();
    }
    ["c1", "c2", "c3", "c4"].iter().for_each(|name| drop(rig.sandbox(name)));
    // What an endpoint with 10.7.0.9 would have.
    let mac = || EndpointSpec { mac_address: Some("02:42:0a:07:00:09".into()), ..EndpointSpec::default() };
    let first = rig.connect("n", "c1", EndpointSpec { name: "first".into(), ..mac() }).unwrap();
    let error = rig.connect("beside", "c2", mac()).unwrap_err();
    assert_error(&error, ErrorCode::MacInUse, &["02:42:0a:07:00:09", "endpoint first", "network n"]);
    assert_eq!(rig.connect("elsewhere", "c3", mac()).unwrap().mac, first.mac, "another LAN");
    let other = rig.connect("beside", "c4", ip("10.7.0.9")).unwrap();
    assert_ne!(other.mac, first.mac);
    assert_eq!(rig.findings(), [""; 0]);
}

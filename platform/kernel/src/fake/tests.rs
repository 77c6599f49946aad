use std::path::Path;

use model::{IpvlanFlag, IpvlanMode, LinkName, MacAddr, MacvlanMode, VlanProtocol, VlanTag};
use plan::{Link, LinkKind, LinkNameSpec, LinkTag, ObservedKind, Op, PeerEntry, PeerOp, Route, VethPeer, Vxlan};

use super::FakeKernel;
use crate::{Error, Kernel, KernelEvent, LinkRef, MissTarget, Netns, RouteTo, SandboxPath};

const BRIDGE: LinkKind = LinkKind::Macvlan(MacvlanMode::Bridge);

fn link(tag: u32, kind: LinkKind, lower: Option<&str>) -> Link {
    Link {
        name: LinkNameSpec::Numbered("eth".into()),
        kind,
        lower: lower.map(|name| name.parse().unwrap()),
        mac: None,
        mtu: None,
        broadcast_queue: None,
        origin: None,
        tag: LinkTag(tag),
        alias: "test".into(),
    }
}

fn host() -> FakeKernel {
    let kernel = FakeKernel::new();
    kernel.add_physical("eth0");
    kernel
}

fn add(kernel: &FakeKernel, netns: &Netns, link: Link) -> Result<LinkRef, Error> {
    let tag = link.tag;
    kernel.apply(netns, tag, &[Op::AddLink(link)]).map(Option::unwrap)
}

fn errno(result: Result<LinkRef, Error>) -> i32 {
    result.unwrap_err().errno().unwrap()
}

#[test]
fn parent_rejects_mixed_drivers_and_shared_passthru() {
    let kernel = host();
    let netns = Netns::Sandbox(kernel.add_namespace(Path::new("/a")));
    let ipvlan = LinkKind::Ipvlan(IpvlanMode::L2, IpvlanFlag::Bridge);
    let passthru = LinkKind::Macvlan(MacvlanMode::Passthru);
    add(&kernel, &netns, link(1, BRIDGE, Some("eth0"))).unwrap();
    assert_eq!(errno(add(&kernel, &netns, link(2, ipvlan, Some("eth0")))), libc::EBUSY);
    assert_eq!(errno(add(&kernel, &netns, link(2, passthru.clone(), Some("eth0")))), libc::EINVAL);
    kernel.apply(&netns, LinkTag(1), &[Op::DelLink]).unwrap();
    add(&kernel, &netns, link(2, passthru, Some("eth0"))).unwrap();
    assert_eq!(errno(add(&kernel, &netns, link(1, BRIDGE, Some("eth0")))), libc::EINVAL);
    assert_eq!(errno(add(&kernel, &netns, link(1, BRIDGE, Some("eth7")))), libc::ENODEV);
    assert_eq!(errno(add(&kernel, &netns, link(1, BRIDGE, Some("lo")))), libc::EINVAL);
    kernel.add_physical("port");
    kernel.change_host_link("port", |link| link.master = Some(99));
    assert_eq!(errno(add(&kernel, &netns, link(1, BRIDGE, Some("port")))), libc::EBUSY);
    assert_eq!((kernel.counts().links_added, kernel.counts().links_deleted), (2, 1));
}

#[test]
fn new_ipvlan_link_changes_mode_of_existing_links() {
    let kernel = host();
    let netns = Netns::Sandbox(kernel.add_namespace(Path::new("/a")));
    let kind = |mode| LinkKind::Ipvlan(mode, IpvlanFlag::Bridge);
    let mut first = link(1, kind(IpvlanMode::L2), Some("eth0"));
    first.mac = Some(MacAddr([2, 0, 0, 0, 0, 9]));
    let created = add(&kernel, &netns, first).unwrap();
    let eth0 = kernel.host_link(&"eth0".parse().unwrap()).unwrap().unwrap();
    assert_eq!(created.mac, eth0.mac);
    add(&kernel, &netns, link(2, kind(IpvlanMode::L3), Some("eth0"))).unwrap();
    let observed = kernel.observe(&netns, Some(&[LinkTag(1)])).unwrap();
    assert_eq!(observed[0].info.kind, ObservedKind::Ipvlan(IpvlanMode::L3, IpvlanFlag::Bridge));
    let address = [Op::AddAddress { address: "10.0.0.2/24".parse().unwrap(), dad: false }];
    kernel.apply(&netns, LinkTag(1), &address).unwrap();
    let error = kernel.apply(&netns, LinkTag(2), &address).unwrap_err();
    assert_eq!(error.errno(), Some(libc::EADDRINUSE));
}

#[test]
fn duplicate_names_vlans_and_macs_are_rejected() {
    let kernel = host();
    let tag = VlanTag { id: 215.try_into().unwrap(), protocol: VlanProtocol::Dot1Q };
    let named = |tag_number, name: &str, kind, lower| {
        let mut link = link(tag_number, kind, lower);
        link.name = LinkNameSpec::Exact(name.parse().unwrap());
        link
    };
    add(&kernel, &Netns::Host, named(1, "eth0.215", LinkKind::Vlan(tag), Some("eth0"))).unwrap();
    assert_eq!(errno(add(&kernel, &Netns::Host, named(2, "eth0", LinkKind::Dummy, None))), libc::EEXIST);
    let again = add(&kernel, &Netns::Host, named(2, "other", LinkKind::Vlan(tag), Some("eth0"))).unwrap_err();
    assert!(again.to_string().ends_with("File exists: VLAN device already exists"), "{again}");

    let a = kernel.add_namespace(Path::new("/a"));
    let b = kernel.add_namespace(Path::new("/b"));
    for (netns, good) in [(Netns::Sandbox(a), true), (Netns::Sandbox(b), false)] {
        let mut new = link(5, BRIDGE, Some("eth0"));
        new.mac = Some(MacAddr([2, 0, 0, 0, 0, 9]));
        let ops = [Op::AddLink(new), Op::SetUp { alias: "x".into() }];
        let result = kernel.apply(&netns, LinkTag(5), &ops);
        assert_eq!(result.is_ok(), good, "{result:?}");
    }
}

#[test]
fn deleting_link_deletes_its_upper_links() {
    let kernel = host();
    let sandbox = kernel.add_namespace(Path::new("/a"));
    kernel.watch_sandbox(&sandbox).unwrap();
    let netns = Netns::Sandbox(sandbox.clone());
    let tag = VlanTag { id: 5.try_into().unwrap(), protocol: VlanProtocol::Dot1Q };
    let mut vlan = link(1, LinkKind::Vlan(tag), Some("eth0"));
    vlan.name = LinkNameSpec::Exact("eth0.5".parse().unwrap());
    add(&kernel, &Netns::Host, vlan).unwrap();
    add(&kernel, &netns, link(2, BRIDGE, Some("eth0.5"))).unwrap();
    let events = kernel.events().unwrap();
    kernel.remove_host_link("eth0");
    assert_eq!(kernel.observe(&netns, None).unwrap().len(), 1);
    assert_eq!(kernel.host_links().unwrap().len(), 1);
    let reported: Vec<_> = events.try_iter().collect();
    let gone = KernelEvent::SandboxLinkGone { namespace: sandbox.id.clone(), name: "eth0".into() };
    assert!(reported.contains(&gone), "{reported:?}");
    kernel.destroy_namespace(&sandbox.id);
    assert_eq!(events.try_iter().next(), Some(KernelEvent::NamespaceGone(sandbox.id.clone())));
    assert!(kernel.observe(&netns, None).unwrap_err().is_namespace_gone());
    assert_eq!(kernel.apply(&netns, LinkTag(2), &[Op::DelLink]), Ok(None));
}

#[test]
fn route_requires_up_link_and_reachable_gateway() {
    let kernel = host();
    let netns = Netns::Sandbox(kernel.add_namespace(Path::new("/a")));
    add(&kernel, &netns, link(1, BRIDGE, Some("eth0"))).unwrap();
    let apply = |op: Op| kernel.apply(&netns, LinkTag(1), &[op]).map_err(|error| error.errno());
    let route = |via: &str| Op::AddRoute(Route::new("0.0.0.0/0".parse().unwrap(), via.parse().ok()));
    let direct = Op::AddRoute(Route::new("10.7.0.0/16".parse().unwrap(), None));
    assert_eq!(apply(direct), Err(Some(libc::ENETDOWN)));
    apply(Op::SetUp { alias: "x".into() }).unwrap();
    assert_eq!(apply(route("10.0.0.1")), Err(Some(libc::ENETUNREACH)));
    let address = || Op::AddAddress { address: "10.0.0.2/24".parse().unwrap(), dad: false };
    for _ in 0..2 {
        apply(address()).unwrap();
        apply(route("10.0.0.1")).unwrap();
    }
    assert_eq!(apply(route("10.0.0.9")), Err(Some(libc::EEXIST)));
}

fn overlay(kernel: &FakeKernel) -> SandboxPath {
    let path = Path::new("/run/netns/ov");
    let id = kernel.create_namespace(path, true).unwrap();
    assert_eq!(kernel.create_namespace(path, true).unwrap(), id);
    SandboxPath { path: path.to_owned(), id }
}

fn vxlan(tag: u32) -> Link {
    let vxlan = Vxlan {
        vni: 256.try_into().unwrap(),
        port: 4789,
        local: Some([192, 168, 56, 1].into()),
        remote: None,
        learning: false,
        proxy: true,
        misses: true,
    };
    Link { name: LinkNameSpec::Exact("vxlan0".parse().unwrap()), ..link(tag, LinkKind::Vxlan(vxlan), None) }
}

fn entries() -> [PeerEntry; 2] {
    let link: LinkName = "vxlan0".parse().unwrap();
    let mac = MacAddr([2, 0, 0, 0, 0, 9]);
    let neighbor = PeerEntry::Neighbor { link: link.clone(), address: [10, 0, 0, 9].into(), mac };
    [PeerEntry::Fdb { link, mac, vtep: [192, 168, 56, 2].into() }, neighbor]
}

#[test]
fn peer_entries_are_validated_and_emit_events_when_watched() {
    let kernel = host();
    let ov = overlay(&kernel);
    let events = kernel.events().unwrap();
    let puts = entries().map(PeerOp::Put);
    let error = kernel.program(&ov, &puts).unwrap_err();
    assert_eq!((error.step(), error.errno()), (Some(0), Some(libc::ENODEV)));
    add(&kernel, &Netns::Overlay(ov.clone()), vxlan(1)).unwrap();
    kernel.program(&ov, &puts).unwrap();
    assert_eq!(kernel.peer_entries(&ov).unwrap(), entries().into());
    assert_eq!(events.try_iter().next(), None, "the overlay is not watched yet");
    kernel.watch_overlay(&ov).unwrap();

    let [fdb, neighbor] = entries();
    let PeerEntry::Fdb { link, mac, .. } = fdb.clone() else { panic!("{fdb:?}") };
    let moved = PeerEntry::Fdb { link: link.clone(), mac, vtep: [192, 168, 56, 3].into() };
    kernel.program(&ov, &[PeerOp::Put(moved.clone()), PeerOp::Put(moved.clone()), PeerOp::Delete(fdb)]).unwrap();
    assert_eq!(kernel.peer_entries(&ov).unwrap(), [moved.clone(), neighbor.clone()].into());
    kernel.remove_peer_entry(&ov.id, &neighbor.to_key());
    kernel.remove_peer_entry(&ov.id, &neighbor.to_key());
    kernel.miss(&ov.id, &link, MissTarget::Address([10, 0, 0, 9].into()));
    let namespace = ov.id.clone();
    let reported = [
        KernelEvent::PeerEntryChanged { namespace: namespace.clone(), entry: moved.clone() },
        KernelEvent::PeerEntryGone { namespace: namespace.clone(), key: neighbor.to_key() },
        KernelEvent::Miss { namespace, link, target: MissTarget::Address([10, 0, 0, 9].into()) },
    ];
    assert_eq!(events.try_iter().collect::<Vec<_>>(), reported);

    let wrong = PeerEntry::Fdb { link: "vxlan0".parse().unwrap(), mac, vtep: "fd00::1".parse().unwrap() };
    let error = kernel.program(&ov, &[PeerOp::Put(wrong), PeerOp::Put(neighbor)]).unwrap_err();
    assert_eq!((error.step(), error.errno()), (Some(0), Some(libc::EAFNOSUPPORT)));
    assert_eq!(kernel.peer_entries(&ov).unwrap().len(), 2);
    kernel.apply(&Netns::Overlay(ov.clone()), LinkTag(1), &[Op::DelLink]).unwrap();
    assert!(kernel.peer_entries(&ov).unwrap().is_empty());
}

#[test]
fn veth_pair_is_deleted_with_either_end_or_its_namespace() {
    let kernel = host();
    let ov = overlay(&kernel);
    let sandbox = kernel.add_namespace(Path::new("/a"));
    let there = Netns::Overlay(ov.clone());
    let here = Netns::Sandbox(sandbox.clone());
    let peer = VethPeer {
        netns: Some((ov.path.clone(), ov.id.clone())),
        name: LinkNameSpec::Numbered("veth".into()),
        tag: LinkTag(9),
        mac: None,
    };
    let pair = || link(8, LinkKind::Veth(Some(peer.clone())), None);
    let ends = || [&there, &here].map(|netns| kernel.observe(netns, None).map_or(0, |observed| observed.len() - 1));
    for delete in [(&there, 9), (&here, 8)] {
        add(&kernel, &here, pair()).unwrap();
        assert_eq!(ends(), [1, 1]);
        kernel.apply(delete.0, LinkTag(delete.1), &[Op::DelLink]).unwrap();
        assert_eq!(ends(), [0, 0]);
    }
    add(&kernel, &here, pair()).unwrap();
    kernel.watch_overlay(&ov).unwrap();
    let events = kernel.events().unwrap();
    kernel.destroy_namespace(&sandbox.id);
    let gone = KernelEvent::OverlayLinkGone { namespace: ov.id.clone(), name: "veth0".into() };
    assert_eq!(events.try_iter().next(), Some(gone));
    assert_eq!(ends()[0], 0);

    assert_eq!(kernel.namespaces(Path::new("/run/netns")).unwrap(), std::slice::from_ref(&ov.path));
    for _ in 0..2 {
        kernel.remove_namespace(&ov.path).unwrap();
    }
    assert!(kernel.namespaces(Path::new("/run/netns")).unwrap().is_empty());
    let error = add(&kernel, &Netns::Host, pair()).unwrap_err();
    assert!(error.is_namespace_gone(), "{error}");
    assert_eq!(kernel.host_links().unwrap().len(), 2);
}

#[test]
fn route_probe_and_nat_results_are_configurable() {
    let kernel = host();
    let peer = [192, 168, 56, 2].into();
    assert_eq!(kernel.route_to(peer).unwrap(), None);
    kernel.add_host_address("eth0", "192.168.56.1/24".parse().unwrap());
    let route = kernel.route_to(peer).unwrap().unwrap();
    assert_eq!(
        (route.name.as_str(), route.source, route.mtu, route.is_local),
        ("eth0", Some([192, 168, 56, 1].into()), 1500, false)
    );
    assert!(kernel.route_to([192, 168, 56, 1].into()).unwrap().unwrap().is_local);
    let other = RouteTo { mtu: 9000, ..route };
    kernel.set_route_to(peer, other.clone());
    assert_eq!(kernel.route_to(peer).unwrap(), Some(other));
    let probe = || kernel.probe(peer, std::time::Duration::ZERO).unwrap();
    assert!(!probe());
    kernel.set_answering(peer, true);
    assert!(probe());
}

//! Tests network setup, repair and teardown on hosts that share a store.

use kernel::{Kernel, Netns};
use model::request::EndpointSpec;
use model::{ErrorCode, FindingCode, VlanProtocol, VlanTag};
use plan::ObservedKind;
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::Cluster;
use crate::fixture::spec;

const NET: &[&str] = &["10.9.0.0/24"];

fn overlay_links(host: &crate::fixture::cluster::TestHost, network: &str) -> Vec<plan::ObservedLink> {
    host.kernel.observe(&Netns::Overlay(host.overlay_netns(network).unwrap()), None).unwrap()
}

#[test]
fn overlay_peers_are_programmed_before_any_traffic() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("demonet", NET, &[]);
    assert_eq!(b.engine().network("demonet").unwrap().vni.map(|v| v.to_string()).as_deref(), Some("256"));
    assert!((a.namespaces(), b.namespaces()) == (0, 0), "no namespace should exist before the first attach");
    let c0 = a.attach("demonet", "c0").unwrap();
    until!("host b observes c0", b.engine().endpoints().len() == 1);
    assert!(b.peers("demonet").is_none(), "a host without an endpoint has no namespace");
    let d0 = b.attach("demonet", "d0").unwrap();
    assert!(b.has_peer("demonet", &c0), "attach should program existing peers");
    until("a has d0's entries", || a.has_peer("demonet", &d0));
    cluster.converge("demonet");
    for host in [a, b] {
        let links = overlay_links(host, "demonet");
        let names: Vec<_> = links.iter().map(|l| l.info.name.as_str()).collect();
        assert_eq!(names, ["lo", "br0", "vxlan0", "veth0"], "{}", host.name);
        let ObservedKind::Vxlan(vxlan) = &links[2].info.kind else { panic!("{:?}", links[2]) };
        assert_eq!((vxlan.vni.to_string().as_str(), vxlan.port, vxlan.local), ("256", 4789, Some(host.vtep)));
        assert!(vxlan.proxy);
        assert!(!vxlan.learning);
        assert!(!vxlan.misses);
        assert!(links[2..4].iter().all(|l| l.master.as_deref() == Some("br0")));
        assert!(links[1..4].iter().all(|l| l.info.mtu == 1450 && l.info.up));
        assert_eq!(links[1].addresses, ["10.9.0.1/24", "169.254.53.53/32"].map(|text| text.parse().unwrap()));
        assert_eq!(host.links_in(if host.name == "host1" { "c0" } else { "d0" }), ["eth0", "eth1"]);
        assert_eq!(host.findings(), [""; 0]);
        let before = host.kernel.counts();
        host.engine().gc(false).unwrap();
        assert_eq!(host.kernel.counts().ops, before.ops, "reconciliation should be idempotent");
    }
    b.detach("demonet", "d0").unwrap();
    assert_eq!(b.namespaces(), 0, "the last detach should delete the namespace");
    until!("a's tables are empty", a.peers("demonet").unwrap().is_empty());
    let error = b.engine().remove_network("demonet").unwrap_err();
    assert_error(&error, ErrorCode::NetworkInUse, &[]);
    a.detach("demonet", "c0").unwrap();
    until!("host b observes the change", b.engine().endpoints().is_empty());
    b.engine().remove_network("demonet").unwrap();
    until("host a observes the change", || !a.has_network("demonet"));
    cluster.assert_no_leaks();
}

#[test]
fn overlay_subnets_and_options_apply_on_every_host() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let options = [("com.docker.network.driver.overlay.vxlanid_list", "4242"), ("mtu", "1400"), ("vxlan_port", "8472")];
    cluster.overlay("six", &["10.9.0.0/24", "10.10.0.0/24", "fd00:9::/64"], &options);
    let c0 = a.attach("six", "c0").unwrap();
    until!("host b observes the change", b.engine().endpoints().len() == 1);
    let second = EndpointSpec { ip: Some("10.10.0.77".into()), ..EndpointSpec::default() };
    let d0 = b.attach_as("six", "d0", second).unwrap();
    assert_eq!((c0.addresses.len(), d0.addresses.len()), (2, 2));
    assert_eq!(d0.addresses[0].to_string(), "10.10.0.77/24");
    cluster.converge("six");
    for host in [a, b] {
        let links = overlay_links(host, "six");
        let ObservedKind::Vxlan(vxlan) = &links[2].info.kind else { panic!("{:?}", links[2]) };
        assert_eq!((vxlan.vni.to_string().as_str(), vxlan.port), ("4242", 8472));
        assert!(links[1..4].iter().all(|l| l.info.mtu == 1400));
        assert_eq!(links[1].addresses.len(), 4, "the bridge should have each subnet's gateway and the DNS address");
        assert_eq!(host.peers("six").unwrap().len(), 3);
        assert_eq!(host.findings(), [""; 0]);
    }
}

#[test]
fn egress_exists_only_while_non_internal_overlay_has_endpoints() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("open", NET, &[]);
    let mut closed = spec("overlay", "closed", &["10.10.0.0/24"], &[]);
    closed.internal = true;
    a.engine().create_network(&closed).unwrap();
    a.attach("closed", "c1").unwrap();
    assert_eq!((a.links_in("c1").len(), a.kernel.host_rules("trunkline-egress")), (1, None));
    a.attach("open", "c0").unwrap();
    a.attach("open", "c2").unwrap();
    assert_eq!(a.links_in("c0"), ["eth0", "eth1"]);
    assert_eq!(a.host_links(), ["eth0", "lo", "tl-gw0", "tl-gw1", "trunkline-gw"]);
    let rules = a.kernel.host_rules("trunkline-egress").unwrap();
    // All well-known store ports are blocked, not only the one that this host uses.
    assert!([2379, 2380, 8500].iter().all(|port| rules.contains(&format!("172.31.5.5 . {port}"))), "{rules}");
    assert_eq!(a.findings(), [""; 0]);
    // A manually deleted egress bridge is re-created with its ports.
    a.kernel.remove_host_link("trunkline-gw");
    until("egress is repaired", || {
        a.host_links() == ["eth0", "lo", "tl-gw0", "tl-gw1", "trunkline-gw"] && a.findings().is_empty()
    });
    // Manual changes to the egress links are reverted too.
    a.kernel.flush_host_addresses("trunkline-gw");
    until!("the bridge has its addresses again", a.findings().is_empty());
    a.kernel.change_host_link("tl-gw0", |link| link.master = None);
    until!("the bridge port is reattached", a.findings().is_empty());
    a.kernel.change_host_link("trunkline-gw", |link| link.up = false);
    until!("the bridge is up again", a.findings().is_empty());
    assert!(rules.contains("dport { 4789"), "{rules}");
    let bridge = a.kernel.host_link(&"trunkline-gw".parse().unwrap()).unwrap().unwrap();
    let store_ip: std::net::IpAddr = [172, 31, 5, 5].into();
    let addresses = a.kernel.host_addresses(Some(bridge.index)).unwrap();
    assert!(!addresses.iter().any(|it| it.address.contains(&store_ip)), "egress must not shadow the store address");
    a.detach("open", "c0").unwrap();
    assert!(a.kernel.host_rules("trunkline-egress").is_some());
    a.detach("open", "c2").unwrap();
    a.detach("closed", "c1").unwrap();
    for name in ["open", "closed"] {
        a.engine().remove_network(name).unwrap();
    }
    cluster.assert_no_leaks();
}

#[test]
fn flushed_rules_are_restored_and_blocked_egress_is_reported() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("open", NET, &[]);
    a.attach("open", "c0").unwrap();
    for _ in 0..10 {
        a.kernel.flush_rules();
        until("the rules are restored", || a.kernel.host_rules("trunkline-egress").is_some());
    }
    let degraded = || audit(&a.engine()).iter().map(|f| f.code).collect::<Vec<_>>();
    assert_eq!((a.findings(), degraded()), (vec![], vec![]));
    a.kernel.block_forwarding(&["dropped by a foreign chain"]);
    until!("check reports blocked egress", degraded() == [FindingCode::EgressBlocked]);
    assert_eq!(a.findings(), [format!("host {}: dropped by a foreign chain [egress_blocked]", a.name)]);
    a.kernel.block_forwarding(&[]);
    until!("check passes", degraded().is_empty());
    a.detach("open", "c0").unwrap();
    a.kernel.block_forwarding(&["dropped by a foreign chain"]);
    assert_eq!((a.findings(), degraded()), (vec![], vec![]));
    a.kernel.block_forwarding(&[]);
    a.engine().remove_network("open").unwrap();
    cluster.assert_no_leaks();
}

#[test]
fn remote_and_group_overlays_need_no_peers() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    let vni = "com.docker.network.driver.overlay.vxlanid_list";
    let options = [("remote", "192.168.56.99"), (vni, "300")];
    a.engine().create_network(&spec("overlay", "p2p", NET, &options)).unwrap();
    let options = [("group", "239.1.1.1"), ("parent", "eth0"), (vni, "301")];
    a.engine().create_network(&spec("overlay", "mc", &["10.10.0.0/24"], &options)).unwrap();
    for (name, sandbox, remote) in [("p2p", "c0", "192.168.56.99"), ("mc", "c1", "239.1.1.1")] {
        a.attach(name, sandbox).unwrap();
        let links = overlay_links(a, name);
        let ObservedKind::Vxlan(vxlan) = &links[2].info.kind else { panic!("{:?}", links[2]) };
        assert_eq!(vxlan.remote, Some(remote.parse().unwrap()));
        assert!(vxlan.learning);
        assert!(!vxlan.proxy);
        assert!(links[1].addresses.is_empty());
    }
    assert_eq!(a.findings(), [""; 0]);
    a.detach("p2p", "c0").unwrap();
    a.detach("mc", "c1").unwrap();
    a.engine().remove_network("p2p").unwrap();
    a.engine().remove_network("mc").unwrap();
    cluster.assert_no_leaks();
}

#[test]
fn overlay_is_repaired_after_manual_changes() {
    let (cluster, d0) = Cluster::with_two_endpoints();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    let overlay_netns = a.overlay_netns("n").unwrap();
    a.kernel.remove_peer_entry(&overlay_netns.id, &crate::fixture::cluster::neighbor_key(&d0));
    cluster.converge("n");
    let mut other = crate::fixture::cluster::entries(&d0)[1].clone();
    if let plan::PeerEntry::Fdb { vtep, .. } = &mut other {
        *vtep = [1, 2, 3, 4].into();
    }
    a.kernel.put_peer_entry(&overlay_netns.id, other);
    cluster.converge("n");
    let stray = plan::PeerEntry::Neighbor {
        link: "vxlan0".parse().unwrap(),
        address: [10, 9, 0, 200].into(),
        mac: d0.mac.unwrap(),
    };
    a.kernel.put_peer_entry(&overlay_netns.id, stray);
    cluster.converge("n");
    for link in ["vxlan0", "br0", "veth0"] {
        a.kernel.remove_link(&overlay_netns.id, link);
        until!("the link is re-created", a.findings().is_empty());
        cluster.converge("n");
    }
    // Deleting the entire overlay namespace also triggers a repair.
    a.kernel.destroy_namespace(&overlay_netns.id);
    until!("the namespace is re-created", a.namespaces() == 1 && a.findings().is_empty());
    cluster.converge("n");
    assert_eq!(a.links_in("c0").len(), 2);
}

#[test]
fn macvlan_shares_address_space_and_creates_parent_on_each_host() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    a.engine().create_network(&spec("macvlan", "lan", &["192.168.9.0/24"], &[("parent", "eth0.30")])).unwrap();
    cluster.await_network("lan");
    assert_eq!(b.host_links(), ["eth0", "lo"]);
    let c0 = a.attach("lan", "c0").unwrap();
    until!("host b observes the change", b.engine().endpoints().len() == 1);
    let d0 = b.attach("lan", "d0").unwrap();
    assert_ne!(c0.addresses, d0.addresses);
    assert_eq!(b.host_links(), ["eth0", "eth0.30", "lo"]);
    assert_eq!((a.findings(), b.findings()), (vec![], vec![]));
    a.detach("lan", "c0").unwrap();
    b.detach("lan", "d0").unwrap();
    until!("host a observes the change", a.engine().endpoints().is_empty());
    a.engine().remove_network("lan").unwrap();
    until!("b's parent is gone", b.host_links() == ["eth0", "lo"]);
    cluster.assert_no_leaks();
}

/// Stopped containers have no endpoint records, so other hosts rely on the runtime's network binding to know that the
/// network is in use.
#[test]
fn prune_keeps_network_bound_by_remote_runtime() {
    let cluster = Cluster::new(2);
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    cluster.await_network("n");
    let a = cluster.hosts[0].engine();
    let b = cluster.hosts[1].engine();
    let id = "d".repeat(64);
    let network = spec("overlay", "", &["10.9.0.0/24"], &[]);
    let binding = RuntimeNetwork { id: id.clone(), existing: Some("n".into()), spec: network, creation: None };
    b.runtimes().bind_network(&binding).unwrap();
    let pruned = a.prune_networks().unwrap();
    assert!(pruned.removed.is_empty(), "{pruned:?}");
    assert!(pruned.kept[0].contains("Docker network on host host"), "{pruned:?}");
    assert_error(&a.remove_network("n").unwrap_err(), ErrorCode::NetworkInUse, &["--force"]);
    b.runtimes().unbind_network(&id).unwrap();
    assert_eq!(a.prune_networks().unwrap().removed, ["n"]);
}

/// Docker creates an endpoint and requests its link in separate calls. The parent can disappear between them.
#[test]
fn join_recreates_deleted_parent() {
    let cluster = Cluster::new(2);
    let a = cluster.hosts[0].engine();
    let b = &cluster.hosts[1];
    a.create_network(&spec("macvlan", "n", &["10.9.0.0/24"], &[("parent", "eth0.20")])).unwrap();
    cluster.await_network("n");
    // On host b, the VLAN interface was created manually.
    let tag = VlanTag { id: 20.try_into().unwrap(), protocol: VlanProtocol::Dot1Q };
    b.kernel.add_host_link("eth0.20", ObservedKind::Vlan(tag));
    let binding = RuntimeNetwork {
        id: "d".repeat(64),
        existing: Some("n".into()),
        spec: spec("macvlan", "", &[], &[]),
        creation: None,
    };
    let engine = b.engine();
    engine.runtimes().bind_network(&binding).unwrap();
    let endpoint = "e".repeat(64);
    engine.runtimes().create_endpoint(&binding.id, &endpoint, &RuntimeEndpoint::default()).unwrap();
    b.kernel.remove_host_link("eth0.20");
    engine.runtimes().join_endpoint(&endpoint, "/run/netns/absent".as_ref()).unwrap();
    assert!(b.host_links().iter().any(|link| link == "eth0.20"));
}

#[test]
fn floating_ips_are_reported_if_the_kernel_forbids_rewriting_packets() {
    let cluster = Cluster::new(2);
    cluster.hosts[0].kernel.set_unsupported("packet rewriting");
    cluster.overlay("n", &["10.9.0.0/24"], &[("floating_ips", "10.9.0.200")]);
    for host in &cluster.hosts {
        host.attach("n", &host.name).unwrap();
    }

    until!(cluster.hosts[0].findings().concat().contains("[floating_ip_unsupported]"));
    until!(cluster.hosts[1].findings().is_empty());
}

//! Tests of overlays between two simulated hosts on the real kernel. Requires root.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use kernel::{Kernel, KernelEvent, MissTarget, Netns, Rtnl};
use model::MacAddr;
use plan::{PeerEntry, PeerOp};

use crate::fixture;
use crate::fixture::overlay::{
    MAC_ONE, MAC_TWO, Overlay, await_event, inside, name, sandboxes_reach_each_other, with_two_hosts,
};
use crate::fixture::{capture, ip};

const UNDERLAY: &str = "192.168.56.0/24";

#[test]
fn sandboxes_on_two_hosts_reach_each_other_over_ipv4() {
    sandboxes_reach_each_other(UNDERLAY);
}

#[test]
fn sandboxes_on_two_hosts_reach_each_other_over_ipv6() {
    sandboxes_reach_each_other("fd56::/64");
}

#[test]
fn overlay_link_names_may_duplicate_host_link_names() {
    fixture::overlay::check_duplicate_link_names();
}

/// Returns the inner EtherType and payload of a VXLAN-over-IPv4 frame.
fn inner(frame: &[u8]) -> Option<(u16, &[u8])> {
    let at = |location: usize| Some(u16::from_be_bytes([*frame.get(location)?, *frame.get(location + 1)?]));
    // Header lengths in bytes: Ethernet 14, IPv4 20, UDP 8, VXLAN 8, inner Ethernet 14.
    let is_vxlan = at(12)? == packet::ethertype::IPV4 && frame.get(23) == Some(&17) && at(36)? == 4789;
    is_vxlan.then_some((at(62)?, frame.get(64..)?))
}

#[test]
fn arp_and_ndp_do_not_cross_the_underlay() {
    with_two_hosts(UNDERLAY, |one, two| {
        let [here, there] = [one, two].map(|host| host.overlay("ov", 256, &["10.9.0.1/24", "fd09::1/64"]));
        let a = one.sandbox();
        let b = two.sandbox();
        let local = ["10.9.0.2/24", "fd09::2/64"];
        let remote = ["10.9.0.3/24", "fd09::3/64"];
        let index = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
        assert!(index.contains("p1"), "{index}");
        let port: u32 = ip("-o link show dev p1").split(':').next().unwrap().trim().parse().unwrap();
        let wire = capture(port);
        here.attach(&a, MAC_ONE, &local);
        there.attach(&b, MAC_TWO, &remote);
        here.program(&here.entries(MAC_TWO, &remote, two.vtep));
        there.program(&there.entries(MAC_ONE, &local, one.vtep));
        for address in ["10.9.0.3", "fd09::3"] {
            a.run_ok(&format!("ping -c 2 -i 0.01 -W 5 {address}"));
        }
        let mut echoes = 0;
        let mut bytes = [0; 2048];
        while let Ok((length, _)) = rustix::net::recv(&wire, &mut bytes, rustix::net::RecvFlags::DONTWAIT) {
            let Some((kind, payload)) = inner(&bytes[..length]) else { continue };
            // Expect only ICMP (protocol 1) and ICMPv6 (58) echoes. The ICMP type follows the 20- or 40-byte IP header.
            match kind {
                packet::ethertype::IPV4 if payload[9] == 1 && matches!(payload[20], 0 | 8) => echoes += 1,
                packet::ethertype::IPV6 if payload[6] == 58 && matches!(payload[40], 128 | 129) => echoes += 1,
                kind => panic!("{kind:#x} {payload:02x?}"),
            }
        }
        assert_eq!(echoes, 8);
    });
}

fn address(text: &str) -> MissTarget {
    MissTarget::Address(text.parse().unwrap())
}

#[test]
fn vxlan_misses_are_reported() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        let a = one.sandbox();
        let events = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        here.attach(&a, MAC_ONE, &["10.9.0.2/24", "fd09::2/64"]);
        let miss = |target| KernelEvent::Miss { namespace: here.id(), link: name("vxlan0"), target };
        for wanted in ["10.9.0.3", "fd09::3"] {
            a.run(&format!("ping -c 1 -W 0.01 {wanted}"));
            await_event(&events, |event| *event == miss(address(wanted)));
        }
        // Add the neighbor entry but not the FDB entry, so that the next packet causes an l2miss.
        let entries = here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep);
        here.program(&entries[1..]);
        // Flush the failed neighbor entry so that the sandbox retries immediately.
        a.ip("neigh flush all");
        a.run("ping -c 1 -W 0.01 10.9.0.3");
        await_event(&events, |event| *event == miss(MissTarget::Mac(MAC_TWO)));
    });
}

#[test]
fn miss_flood_does_not_displace_other_events() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        let a = one.sandbox();
        here.attach(&a, MAC_ONE, &["10.9.0.2/24"]);
        here.program(&here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep)[1..]);
        let events = one.kernel.events().unwrap();
        let witness = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        // Each packet of this flood causes a miss.
        inside(&a.path, || {
            let socket = std::net::UdpSocket::bind("10.9.0.2:0").unwrap();
            for _ in 0..100_000 {
                socket.send_to(b"payload", "10.9.0.3:9").unwrap();
            }
        });
        here.run_ok("ip neigh del 10.9.0.3 dev vxlan0");
        // Wait on a second subscription, because reading `events` early would let another miss be queued.
        await_event(&witness, |event| matches!(event, KernelEvent::PeerEntryGone { .. }));
        let mut misses = 0;
        for event in events.iter() {
            assert!(!matches!(event, KernelEvent::OverlayOverrun(_)), "misses displaced other events");
            match event {
                KernelEvent::Miss { target: MissTarget::Mac(MAC_TWO), .. } => misses += 1,
                KernelEvent::PeerEntryGone { .. } => break,
                _ => {}
            }
        }
        assert_eq!(misses, 1, "unread misses must be coalesced");
    });
}

#[test]
fn external_entry_and_link_changes_are_reported() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        let entries = here.entries(MAC_TWO, &["10.9.0.3/24", "fd09::3/64"], two.vtep);
        let events = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        here.program(&entries);
        let namespace = here.id();
        for entry in &entries {
            let expected = KernelEvent::PeerEntryChanged { namespace: namespace.clone(), entry: entry.clone() };
            await_event(&events, |event| *event == expected);
        }
        here.run_ok("ip neigh del 10.9.0.3 dev vxlan0");
        here.run_ok("ip neigh del fd09::3 dev vxlan0");
        here.run_ok(&format!("bridge fdb del {MAC_TWO} dev vxlan0 self"));
        for entry in [&entries[1], &entries[2], &entries[0]] {
            let expected = KernelEvent::PeerEntryGone { namespace: namespace.clone(), key: entry.to_key() };
            await_event(&events, |event| *event == expected);
        }
        assert!(one.kernel.peer_entries(&here.path).unwrap().is_empty());

        here.program(&entries);
        here.run_ok(&format!("bridge fdb replace {MAC_TWO} dev vxlan0 dst 192.168.56.99 self permanent"));
        let vtep = "192.168.56.99".parse().unwrap();
        let entry = PeerEntry::Fdb { link: name("vxlan0"), mac: MAC_TWO, vtep };
        let expected = KernelEvent::PeerEntryChanged { namespace: namespace.clone(), entry };
        await_event(&events, |event| *event == expected);

        for change in ["nomaster", "down", "mtu 1000"] {
            here.run_ok(&format!("ip link set vxlan0 {change}"));
            let expected = KernelEvent::OverlayLinkChanged { namespace: namespace.clone(), name: "vxlan0".into() };
            await_event(&events, |event| *event == expected);
        }

        here.run_ok("ip link del vxlan0");
        let expected = KernelEvent::OverlayLinkGone { namespace, name: "vxlan0".into() };
        await_event(&events, |event| *event == expected);
    });
}

#[test]
fn lost_notifications_are_reported_as_overrun() {
    with_two_hosts(UNDERLAY, |one, _| {
        let here = one.overlay("ov", 256, &[]);
        let events = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        let flap = |mac: MacAddr| -> Vec<_> {
            let entry = |number: u32| PeerEntry::Neighbor {
                link: name("vxlan0"),
                address: std::net::Ipv4Addr::from(0x0a09_0000 + number).into(),
                mac,
            };
            (0..20_000).map(entry).map(PeerOp::Put).collect()
        };
        let flaps = [flap(MAC_ONE), flap(MAC_TWO)];
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            // Generate changes on two threads, faster than the watcher can read them.
            for _ in 0..2 {
                scope.spawn(|| {
                    while !done.load(Ordering::Relaxed) {
                        for ops in &flaps {
                            one.kernel.program(&here.path, ops).unwrap();
                        }
                    }
                });
            }
            await_event(&events, |event| *event == KernelEvent::OverlayOverrun(here.id()));
            done.store(true, Ordering::Relaxed);
        });
    });
}

#[test]
fn permanent_entries_replace_dynamic_entries() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        // Create an incomplete neighbor, a reachable neighbor and a dynamic FDB entry.
        here.run_ok("ip neigh add 10.9.0.3 dev vxlan0 nud incomplete");
        here.run_ok("ip neigh add 10.9.0.4 lladdr 02:00:00:00:00:99 dev vxlan0 nud reachable");
        here.run_ok(&format!("bridge fdb add {MAC_TWO} dev vxlan0 dst 192.168.56.99 self dynamic"));
        let entries = here.entries(MAC_TWO, &["10.9.0.3/24", "10.9.0.4/24"], two.vtep);
        here.program(&entries);
        assert_eq!(one.kernel.peer_entries(&here.path).unwrap(), entries.iter().cloned().collect());
        // A deletion with a different VTEP must not remove the entry.
        let other = PeerEntry::Fdb { link: name("vxlan0"), mac: MAC_TWO, vtep: "192.168.56.99".parse().unwrap() };
        one.kernel.program(&here.path, &[PeerOp::Delete(other)]).unwrap();
        assert_eq!(one.kernel.peer_entries(&here.path).unwrap().len(), 3);
        let delete: Vec<_> = entries.into_iter().map(PeerOp::Delete).collect();
        for _ in 0..2 {
            one.kernel.program(&here.path, &delete).unwrap();
            assert!(one.kernel.peer_entries(&here.path).unwrap().is_empty());
        }
    });
}

#[test]
fn peer_batch_continues_after_failed_entry() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        let good = here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep);
        let elsewhere = PeerEntry::Neighbor { link: name("vxlan7"), address: [10, 9, 0, 9].into(), mac: MAC_TWO };
        let wrong = PeerEntry::Fdb { link: name("vxlan0"), mac: MAC_ONE, vtep: "fd56::1".parse().unwrap() };
        let gone = PeerOp::Delete(elsewhere.clone());
        let mut ops: Vec<_> = [wrong, elsewhere].into_iter().map(PeerOp::Put).collect();
        ops.extend(good.iter().cloned().map(PeerOp::Put));
        let error = one.kernel.program(&here.path, &ops).unwrap_err();
        assert_eq!(
            error.to_string(),
            "fdb replace 02:42:0a:09:00:02 dev vxlan0 dst fd56::1: Address family not supported by protocol"
        );
        assert_eq!(error.step(), Some(0));
        let error = one.kernel.program(&here.path, &ops[1..]).unwrap_err();
        assert_eq!(error.to_string(), "neigh replace 10.9.0.9 lladdr 02:42:0a:09:00:03 dev vxlan7: No such device");
        assert_eq!(one.kernel.peer_entries(&here.path).unwrap(), good.into_iter().collect());
        one.kernel.program(&here.path, &[gone]).unwrap();
    });
}

#[test]
fn moved_endpoint_is_reachable_immediately() {
    with_two_hosts(UNDERLAY, |one, two| {
        let [here, there] = [one, two].map(|host| host.overlay("ov", 256, &[]));
        let a = one.sandbox();
        let b = two.sandbox();
        here.attach(&a, MAC_ONE, &["10.9.0.2/24"]);
        let (moving, port) = there.attach(&b, MAC_TWO, &["10.9.0.3/24"]);
        let of_b = here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep);
        here.program(&of_b);
        there.program(&there.entries(MAC_ONE, &["10.9.0.2/24"], one.vtep));
        a.run_ok("ping -c 1 -W 5 10.9.0.3");
        let entry = format!("{MAC_TWO} dev vxlan0 master br0 static");
        assert!(here.run_ok("bridge fdb show br br0").contains(&entry));

        // Move the endpoint to the first host. It must be reachable without sending anything first.
        two.kernel.apply(&there.netns(), port.link.tag, &[plan::Op::DelLink]).unwrap();
        assert!(two.kernel.observe(&b.netns(), Some(&[moving.link.tag])).unwrap().is_empty());
        let delete: Vec<_> = of_b.into_iter().map(PeerOp::Delete).collect();
        // The local port takes over the bridge's entry, and keeps it when the remote entries are deleted late.
        let c = one.sandbox();
        here.attach(&c, MAC_TWO, &["10.9.0.3/24"]);
        one.kernel.program(&here.path, &delete).unwrap();
        a.run_ok("ping -c 1 -W 5 10.9.0.3");
    });
}

#[test]
fn namespace_creation_and_removal_are_idempotent() {
    with_two_hosts(UNDERLAY, |one, _| {
        let kernel = &one.kernel;
        let path = one.directory.join("ov");
        assert!(kernel.namespaces(&one.directory).unwrap().is_empty());
        kernel.remove_namespace(&path).unwrap();
        let id = kernel.create_namespace(&path, true).unwrap();
        assert_eq!(kernel.create_namespace(&path, true).unwrap(), id);
        assert_eq!(kernel.namespace(&path).unwrap(), id);
        let overlay = Overlay { host: one, path: kernel::SandboxPath { path: path.clone(), id }, vni: 1 };
        assert!(overlay.run_ok("ip link show dev lo").contains("LOOPBACK,UP"));
        for (key, value) in [
            ("net/ipv4/ip_forward", "1"),
            ("net/ipv4/conf/all/rp_filter", "0"),
            ("net/ipv4/conf/default/rp_filter", "0"),
            ("net/ipv4/conf/all/send_redirects", "0"),
            ("net/ipv4/conf/default/send_redirects", "0"),
            ("net/ipv6/conf/all/forwarding", "1"),
        ] {
            assert_eq!(overlay.run_ok(&format!("cat /proc/sys/{key}")).trim(), value, "{key}");
        }
        // These exist only while br_netfilter is loaded.
        let filters =
            overlay.run_ok("sysctl -e net.bridge.bridge-nf-call-iptables net.bridge.bridge-nf-call-ip6tables");
        assert!(!filters.contains("= 1"), "{filters}");
        // The calling thread is still in its original namespace.
        assert!(ip("-o link show dev sw").contains("sw"));
        assert_eq!(kernel.namespaces(&one.directory).unwrap(), std::slice::from_ref(&path));

        // After a reboot, only an empty file remains of a namespace mount.
        let stale = one.directory.join("stale");
        fs::write(&stale, "").unwrap();
        assert_eq!(kernel.namespaces(&one.directory).unwrap(), std::slice::from_ref(&path));
        let fresh = kernel.create_namespace(&stale, true).unwrap();
        assert_ne!(fresh, overlay.id());
        for path in kernel.namespaces(&one.directory).unwrap() {
            kernel.remove_namespace(&path).unwrap();
            kernel.remove_namespace(&path).unwrap();
        }
        assert_eq!(fs::read_dir(&one.directory).unwrap().count(), 0);
        assert!(kernel.observe(&overlay.netns(), None).unwrap_err().is_namespace_gone());
        assert!(kernel.program(&overlay.path, &[]).unwrap_err().is_namespace_gone());
        let error = kernel.create_namespace(std::path::Path::new("/proc/self/nosuch/ov"), true).unwrap_err();
        assert_eq!(error.to_string(), "create directory /proc/self/nosuch: No such file or directory");
    });
}

#[test]
fn overlay_removal_releases_links_vni_and_port() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &["10.9.0.1/24"]);
        let a = one.sandbox();
        let (inner, _) = here.attach(&a, MAC_ONE, &["10.9.0.2/24"]);
        here.program(&here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep));
        let events = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        // Watch the nsid to verify that nothing keeps the namespace alive.
        one.kernel.watch_sandbox(&here.path).unwrap();
        let ports = || one.netns.run_ok("cat /proc/thread-self/net/udp").matches(":12B5 ").count();
        assert_eq!(ports(), 1);
        here.remove();
        assert!(!here.path.path.exists());
        // The veth peer is deleted and the VNI is reusable immediately.
        assert!(one.kernel.observe(&a.netns(), Some(&[inner.link.tag])).unwrap().is_empty());
        let again = one.overlay("again", 256, &["10.9.0.1/24"]);
        await_event(&events, |event| *event == KernelEvent::NamespaceGone(here.id()));
        again.remove();
        assert_eq!(ports(), 0);
        one.kernel.remove_namespace(&here.path.path).unwrap();
    });
}

#[test]
fn namespace_is_released_when_unmounted_externally() {
    with_two_hosts(UNDERLAY, |one, two| {
        let here = one.overlay("ov", 256, &[]);
        here.program(&here.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep));
        let events = one.kernel.events().unwrap();
        one.kernel.watch_overlay(&here.path).unwrap();
        one.kernel.watch_sandbox(&here.path).unwrap();
        rustix::mount::unmount(&here.path.path, rustix::mount::UnmountFlags::DETACH).unwrap();
        assert!(one.kernel.peer_entries(&here.path).unwrap_err().is_namespace_gone());
        await_event(&events, |event| *event == KernelEvent::NamespaceGone(here.id()));

        // An unmounted namespace is also released when a new one replaces it at the same path.
        let there = one.overlay("ov", 257, &[]);
        there.program(&there.entries(MAC_TWO, &["10.9.0.3/24"], two.vtep));
        one.kernel.watch_overlay(&there.path).unwrap();
        one.kernel.watch_sandbox(&there.path).unwrap();
        rustix::mount::unmount(&there.path.path, rustix::mount::UnmountFlags::DETACH).unwrap();
        assert_ne!(one.kernel.create_namespace(&there.path.path, true).unwrap(), there.id());
        await_event(&events, |event| *event == KernelEvent::NamespaceGone(there.id()));
    });
}

#[test]
fn removing_mount_of_host_namespace_keeps_host_links() {
    with_two_hosts(UNDERLAY, |one, _| {
        let path = one.directory.join("odd");
        let other = one.kernel.create_namespace(&one.directory.join("ov"), true).unwrap();
        fs::write(&path, "").unwrap();
        inside(&one.netns.path, || rustix::mount::mount_bind("/proc/thread-self/ns/net", &path).unwrap());
        assert_ne!(one.kernel.namespace(&path).unwrap(), other);
        one.kernel.remove_namespace(&path).unwrap();
        assert!(one.kernel.host_link(&name("eth0")).unwrap().is_some());
        assert!(!path.exists());
    });
}

#[test]
fn route_lookup_returns_link_gateway_source_and_mtu() {
    with_two_hosts(UNDERLAY, |one, two| {
        let kernel: &Rtnl = &one.kernel;
        let eth0 = kernel.host_link(&name("eth0")).unwrap().unwrap();
        let route = kernel.route_to(two.vtep).unwrap().unwrap();
        assert_eq!((route.link, route.name.as_str(), route.mtu, route.via), (eth0.index, "eth0", 1500, None));
        assert_eq!((route.source, route.is_local), (Some(one.vtep), false));
        assert!(kernel.route_to(one.vtep).unwrap().unwrap().is_local);
        assert_eq!(kernel.route_to("198.51.100.1".parse().unwrap()).unwrap(), None);
        assert_eq!(kernel.route_to("2001:db8::1".parse().unwrap()).unwrap(), None);
        one.netns.ip("route add 198.51.100.0/24 via 192.168.56.2 mtu 1380");
        let route = kernel.route_to("198.51.100.1".parse().unwrap()).unwrap().unwrap();
        assert_eq!((route.via, route.mtu), (Some(two.vtep), 1380));
        one.netns.ip("route add unreachable 203.0.113.0/24");
        assert_eq!(kernel.route_to("203.0.113.1".parse().unwrap()).unwrap(), None);
        one.netns.ip("address add fd56::1/64 dev eth0 nodad");
        let route = kernel.route_to("fd56::2".parse().unwrap()).unwrap().unwrap();
        assert_eq!((route.name.as_str(), route.mtu, route.source), ("eth0", 1500, "fd56::1".parse().ok()));
        assert_eq!(crate::fixture::link_names(kernel, &Netns::Host).len(), 2);
    });
}

#[test]
fn icmp_probe_succeeds_only_for_reachable_addresses() {
    with_two_hosts(UNDERLAY, |one, two| {
        use std::time::Duration;
        let probe = |address: &str, timeout| one.kernel.probe(address.parse().unwrap(), timeout).unwrap();
        let long = Duration::from_secs(60);
        let short = Duration::from_millis(50);
        assert!(probe("192.168.56.2", long));
        assert!(!probe("192.168.56.77", short));
        assert!(!probe("198.51.100.1", long));
        assert!(!probe("2001:db8::1", long));
        one.netns.ip("address add fd56::1/64 dev eth0 nodad");
        two.netns.ip("address add fd56::2/64 dev eth0 nodad");
        assert!(probe("fd56::2", long));
        // Concurrent probes must all receive a reply.
        std::thread::scope(|scope| {
            let all: Vec<_> = (0..20).map(|_| scope.spawn(|| probe("192.168.56.2", long))).collect();
            assert!(all.into_iter().all(|one| one.join().unwrap()));
        });
        two.netns.ip("link set eth0 down");
        assert!(!probe("192.168.56.2", short));
    });
}

/// Every attach changes set elements, and a report would make the engine list the whole ruleset.
#[test]
fn own_rule_changes_are_not_reported() {
    with_two_hosts(UNDERLAY, |one, _| {
        let mut policy = plan::nft::vxlan::VxlanPolicy { ports: [4789].into(), ..Default::default() };
        one.install(&Netns::Host, &policy.table());
        let events = one.kernel.events().unwrap();
        policy.members.insert(one.vtep);
        let table = policy.table();
        let changes = table.delta(&one.kernel.read_table(&Netns::Host, &table).unwrap().unwrap());
        assert!(!changes.is_empty());
        one.kernel.update_sets(&Netns::Host, &table, &changes).unwrap();
        // The second of these events is sent after the watcher has read the earlier notifications.
        for last in [1, 2] {
            one.netns.ip(&format!("address add 10.77.0.{last}/32 dev eth0"));
            await_event(&events, |event| {
                assert_ne!(*event, KernelEvent::RulesChanged);
                *event == KernelEvent::AddressesChanged
            });
        }
        one.netns.run_ok("nft add table ip other");
        await_event(&events, |event| *event == KernelEvent::RulesChanged);
    });
}

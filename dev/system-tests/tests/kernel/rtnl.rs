//! Tests of `Rtnl` that need only macvlan on veth. Requires root.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use kernel::{Announcement, Error, Events, HostAddress, Kernel, KernelEvent, LanInterface, Netns, Rtnl, SandboxPath};
use model::{MacAddr, MacvlanMode};
use plan::{LinkKind, LinkNameSpec, LinkTag, ObservedKind, Op, Route, Sysctl, SysctlFamily};
use testkit::until;

use crate::fixture::{Sandbox, attachment, capture, ip, link, link_names, with_host};

pub(crate) const BRIDGE: LinkKind = LinkKind::Macvlan(MacvlanMode::Bridge);

/// Creates a veth named `name` with the peer `{name}p`, and brings both up.
pub(crate) fn parent(name: &str) {
    ip(&format!("link add {name} type veth peer name {name}p"));
    ip(&format!("link set {name} up"));
    ip(&format!("link set {name}p up"));
}

#[test]
fn exported_routes_leave_other_routes_alone() {
    with_host(|kernel| {
        parent("eth9");
        let link = kernel.host_link(&"eth9".parse().unwrap()).unwrap().unwrap().index;
        for (family, address, table) in [("-4", "10.30.0.1", 242), ("-6", "fd00:30::1", 70_000)] {
            let route = kernel::ExportedRoute { address: address.parse().unwrap(), link, table };
            assert!(!kernel.set_exported(route, false).unwrap());
            for other in ["dev eth9", "dev eth9 proto 242 metric 5", "dev eth9p proto static metric 4242"] {
                ip(&format!("route add {address} {other} table {table}"));
            }
            let show = || ip(&format!("{family} route show table {table}")).replace(" linkdown", "");
            let others = show();
            for is_exported in [true, false] {
                assert_eq!([(); 2].map(|()| kernel.set_exported(route, is_exported).unwrap()), [true, false]);
                assert_eq!(kernel.exported_routes().unwrap(), is_exported.then_some(route).into_iter().collect());
            }
            assert_eq!(show(), others);
        }
    });
}

#[test]
fn link_is_created_and_configured_in_sandbox() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let mut new = link(7, BRIDGE, Some("eth9"));
        new.mac = Some(MacAddr([0x02, 0x42, 10, 0, 0, 2]));
        new.mtu = Some(1400);
        let mut ops = attachment(new, "10.0.0.2/24", Some("10.0.0.1"));
        let setting =
            |family, key: &str, value: &str| Op::SetSysctl(Sysctl { family, key: key.into(), value: value.into() });
        ops.insert(1, setting(SysctlFamily::Ipv6, "accept_ra", "0"));
        ops.insert(2, setting(SysctlFamily::Ipv4, "arp_notify", "1"));
        ops.push(Op::AddAddress { address: "fd00::2/64".parse().unwrap(), dad: false });
        let created = kernel.apply(&sandbox.netns(), LinkTag(7), &ops).unwrap().unwrap();
        assert_eq!(created.name, "eth0");

        let observed = kernel.observe(&sandbox.netns(), Some(&[LinkTag(7)])).unwrap();
        assert_eq!(observed.len(), 1);
        let info = &observed[0].info;
        assert_eq!((info.kind.clone(), info.mtu, info.up), (ObservedKind::Macvlan(MacvlanMode::Bridge), 1400, true));
        assert_eq!(info.mac, Some(MacAddr([0x02, 0x42, 10, 0, 0, 2])));
        assert_eq!(info.alias.as_deref(), Some("trunkline test 7"));
        assert!(info.lower.is_some());
        assert!(info.lower_elsewhere);
        assert_eq!(observed[0].addresses, ["10.0.0.2/24".parse().unwrap(), "fd00::2/64".parse().unwrap()]);
        let default = Route {
            destination: "0.0.0.0/0".parse().unwrap(),
            via: "10.0.0.1".parse().ok(),
            source: None,
            metric: None,
            settings: Default::default(),
        };
        assert_eq!(observed[0].routes, [default]);

        let shown = sandbox.ip("address show dev eth0");
        assert!(shown.contains("brd 10.0.0.255"), "{shown}");
        let ours = shown.lines().find(|line| line.contains("fd00::2/64")).unwrap();
        assert!(!ours.contains("tentative"), "{shown}");
        // The sysctls were written in the sandbox, not on the host.
        assert_eq!(read_inside(&sandbox, "net/ipv4/conf/eth0/arp_notify"), "1");
        assert_eq!(read_inside(&sandbox, "net/ipv6/conf/eth0/accept_ra"), "0");
        assert!(!ip("-o link").contains(": eth0"));
        // The sandbox contains only `lo` and the new link.
        assert_eq!(link_names(kernel, &sandbox.netns()).len(), 2);
        assert!(kernel.observe(&Netns::Host, Some(&[LinkTag(7)])).unwrap().is_empty());
    });
}

#[test]
fn watched_sandboxes_are_found_by_mount_or_process() {
    with_host(|kernel| {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("of a file");
        let mounted = kernel.create_namespace(&path, true).unwrap();
        let mut process = testkit::command("unshare").args(["--net", "sleep", "600"]).spawn().unwrap();
        let at = format!("/proc/{}/ns/net", process.id());
        let host = kernel.namespace(Path::new("/proc/thread-self/ns/net")).unwrap();
        let local = kernel.namespace(Path::new("/proc/self/ns/net")).unwrap();
        let running = loop {
            match kernel.namespace(Path::new(&at)) {
                Ok(id) if id != host && id != local => break id,
                _ => std::thread::sleep(Duration::from_millis(1)),
            }
        };
        // An unwatched namespace, such as another daemon's, must not be listed.
        let unwatched_path = directory.path().join("unwatched");
        let unwatched = kernel.create_namespace(&unwatched_path, true).unwrap();
        for (path, id) in [(&path, &mounted), (&Path::new(&at).to_owned(), &running)] {
            kernel.watch_sandbox(&SandboxPath { path: path.clone(), id: id.clone() }).unwrap();
        }
        let found = kernel.sandboxes().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
        assert!(found.iter().any(|s| s.id == mounted && s.path == path), "{found:?}");
        assert!(found.iter().any(|s| s.id == running && s.path == Path::new(&at)), "{found:?}");
        assert!(found.iter().all(|s| s.id != host && s.id != unwatched), "{found:?}");
        kernel.remove_namespace(&path).unwrap();
        kernel.remove_namespace(&unwatched_path).unwrap();
    });
}

/// The kernel strips VLAN tags before a packet socket on a trunk sees the frames.
#[test]
fn dhcp_socket_ignores_other_vlans() {
    with_host(|kernel| {
        parent("eth9");
        let open = |parent: &str, use_macvlan| {
            let interface =
                LanInterface { parent: parent.parse().unwrap(), use_macvlan, mac: MacAddr([2, 0, 0, 0, 0, 9]) };
            kernel.open_dhcp_socket(&interface).unwrap()
        };
        let reply = |text| packet::udp_broadcast(MacAddr([2, 0, 0, 0, 0, 1]), [10, 0, 0, 1].into(), [67, 68], text);
        let tagged = |id: u8, frame: Vec<u8>| [&frame[..12], &[0x81, 0, 0, id], &frame[12..]].concat();
        for use_macvlan in [false, true] {
            let client = open("eth9", use_macvlan);
            let server = open("eth9p", false);
            let mut received = None;
            testkit::until("a reply arrives", || {
                server.send(&tagged(30, reply(b"other VLAN")));
                server.send(&tagged(0, reply(b"priority tag")));
                received = client.receive(Duration::from_millis(100)).unwrap();
                received.is_some()
            });
            assert_eq!(received, Some(reply(b"priority tag")));
        }
    });
}

/// The prober finds both external devices and local containers, and leaves no link on the parent.
#[test]
fn lan_prober_finds_address_owners() {
    with_host(|kernel| {
        parent("eth9");
        let container = Sandbox::new(kernel);
        let machine = Sandbox::new(kernel);
        let mut new = link(7, BRIDGE, Some("eth9"));
        let mac = MacAddr([0x02, 0x42, 10, 0, 0, 2]);
        new.mac = Some(mac);
        kernel.apply(&container.netns(), LinkTag(7), &attachment(new, "10.0.0.2/24", None)).unwrap();
        let six = Op::AddAddress { address: "fd00::2/64".parse().unwrap(), dad: false };
        kernel.apply(&container.netns(), LinkTag(7), &[six]).unwrap();
        // The path has the form /proc/self/task/TID/ns/net.
        let thread = machine.path.path.iter().nth(4).unwrap().to_str().unwrap();
        ip(&format!("link set eth9p address 02:00:00:00:00:03 netns {thread}"));
        machine.ip("link set eth9p up");
        machine.ip("address add 10.0.0.3/24 dev eth9p");
        let open = |use_macvlan: bool| {
            let interface =
                LanInterface { parent: "eth9".parse().unwrap(), use_macvlan, mac: MacAddr([2, 0, 0, 0, 0, 9]) };
            kernel.probe_lan(&interface).unwrap()
        };
        let probe = |use_macvlan: bool| {
            // Concurrent probers share a link, because a parent allows each MAC address only once.
            let _first = open(use_macvlan);
            let prober = open(use_macvlan);
            for address in ["10.0.0.2", "10.0.0.3", "10.0.0.4", "fd00::2"] {
                prober.probe(address.parse().unwrap());
            }
            prober.wait(Duration::from_millis(500));
            let mut owners: Vec<_> =
                prober.take_claims().iter().map(|by| format!("{} {}", by.address, by.mac)).collect();
            owners.sort();
            owners
        };
        let wire = "10.0.0.3 02:00:00:00:00:03";
        assert_eq!(probe(true), ["10.0.0.2 02:42:0a:00:00:02", wire, "fd00::2 02:42:0a:00:00:02"]);
        std::thread::scope(|scope| {
            // The container's outgoing ARP requests must not be reported as coming from the LAN.
            scope.spawn(|| container.run("ping -c 1 -W 1 10.0.0.99"));
            assert_eq!(probe(false), [wire], "frames sent by the parent must not reach its macvlan links");
        });
        // The probes left no neighbor cache entry.
        assert!(!machine.ip("neigh").contains("02:00:00:00:00:09"));
        kernel.apply(&container.netns(), LinkTag(7), &[Op::DelLink]).unwrap();
        kernel.await_temp_links(&"eth9".parse().unwrap());
        // Creating a passthru link succeeds only if the parent has no other macvlan links.
        ip("link add link eth9 name alone type macvlan mode passthru");
    });
}

/// Reads a sysctl from inside a sandbox.
fn read_inside(sandbox: &Sandbox, key: &str) -> String {
    let file = fs::File::open(&sandbox.path.path).unwrap();
    let read = || {
        let kind = Some(rustix::thread::LinkNameSpaceType::Network);
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&file), kind).unwrap();
        fs::read_to_string(Path::new("/proc/sys").join(key)).unwrap().trim().to_owned()
    };
    std::thread::scope(|scope| scope.spawn(read).join().unwrap())
}

/// The process whose PID identifies the sandbox exits, while a descriptor keeps the namespace alive.
#[test]
fn link_is_deleted_when_namespace_outlives_its_path() {
    with_host(|kernel| {
        parent("eth9");
        // This unrelated sandbox must keep its link.
        let bystander = Sandbox::new(kernel);
        let attach = |sandbox: &Sandbox, tag| {
            let ops = attachment(link(tag, BRIDGE, Some("eth9")), &format!("10.0.0.{tag}/24"), None);
            kernel.apply(&sandbox.netns(), LinkTag(tag), &ops).unwrap();
            kernel.watch_sandbox(&sandbox.path).unwrap();
        };
        attach(&bystander, 6);
        // Test with the handle that watches the sandbox, and with a new handle as after a daemon restart.
        for (tag, later) in [(7, None), (8, Some(Rtnl::open().unwrap()))] {
            let sandbox = Sandbox::new(kernel);
            attach(&sandbox, tag);
            let kept = fs::File::open(&sandbox.path.path).unwrap();
            let netns = sandbox.netns();
            let id = sandbox.id();
            drop(sandbox);
            let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&kept)).into();
            let open = Netns::Sandbox(kernel::SandboxPath { path, id });
            let left = || kernel.observe(&open, Some(&[LinkTag(tag)])).unwrap().len();
            assert_eq!(left(), 1);
            let Netns::Sandbox(gone) = &netns else { unreachable!() };
            assert!(!kernel.sandbox_exists(gone).unwrap());
            let kernel = later.as_ref().unwrap_or(kernel);
            assert_eq!(kernel.apply(&netns, LinkTag(tag), &[Op::DelLink]).unwrap(), None);
            assert_eq!(left(), 0);
            assert_eq!(kernel.apply(&netns, LinkTag(tag), &[Op::DelLink]).unwrap(), None);
        }
        assert_eq!(kernel.observe(&bystander.netns(), Some(&[LinkTag(6)])).unwrap().len(), 1);
    });
}

/// Networks that use different names for the same parent must resolve to the same link.
#[test]
fn altname_lookup_returns_primary_name() {
    with_host(|kernel| {
        parent("ens18");
        ip("link property add dev ens18 altname enp0s18");
        let found = kernel.host_link(&"enp0s18".parse().unwrap()).unwrap().unwrap();
        assert_eq!(found.name, "ens18");
    });
}

#[test]
fn sandbox_link_is_named_eth0_when_host_has_eth0() {
    with_host(|kernel| {
        parent("eth0");
        for title in [LinkNameSpec::Numbered("eth".into()), LinkNameSpec::Exact("eth0".parse().unwrap())] {
            let sandbox = Sandbox::new(kernel);
            let mut new = link(5, BRIDGE, Some("eth0"));
            new.name = title;
            let created = kernel.apply(&sandbox.netns(), LinkTag(5), &[Op::AddLink(new)]).unwrap().unwrap();
            assert_eq!(created.name, "eth0");
            assert!(sandbox.ip("-o link").contains("eth0@"));
        }
        let eth0 = kernel.host_link(&"eth0".parse().unwrap()).unwrap().unwrap();
        assert_eq!(eth0.kind, ObservedKind::Veth);
    });
}

#[test]
fn duplicate_link_name_in_sandbox_is_rejected() {
    with_host(|kernel| {
        parent("eth0");
        let sandbox = Sandbox::new(kernel);
        let exact = |tag| {
            let mut new = link(tag, BRIDGE, Some("eth0"));
            new.name = LinkNameSpec::Exact("eth0".parse().unwrap());
            kernel.apply(&sandbox.netns(), LinkTag(tag), &[Op::AddLink(new)])
        };
        exact(5).unwrap();
        let error = exact(6).unwrap_err();
        assert_eq!(error.errno(), Some(libc::EEXIST), "{error}");
        assert!(error.is_busy());
        assert_eq!(link_names(kernel, &sandbox.netns()).len(), 2);
    });
}

/// Docker renames an interface right after it has moved it, which is when the daemon writes its sysctls.
#[test]
fn sysctl_is_not_lost_in_silence_if_its_link_is_renamed() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let netns = sandbox.netns();
        kernel.apply(&netns, LinkTag(5), &[Op::AddLink(link(5, BRIDGE, Some("eth9")))]).unwrap();
        let accept_ra = |value: &str| {
            Op::SetSysctl(Sysctl { family: SysctlFamily::Ipv6, key: "accept_ra".into(), value: value.into() })
        };
        // These writes last long enough for the rename to come before the one that matters.
        let ops = [vec![accept_ra("1"); 10_000], vec![accept_ra("0")]].concat();

        std::thread::scope(|scope| {
            scope.spawn(|| sandbox.ip("link set eth0 name other"));
            until!(kernel.apply(&netns, LinkTag(5), &ops).is_ok());
        });
        assert_eq!(sandbox.run_ok("cat /proc/sys/net/ipv6/conf/other/accept_ra").trim(), "0");
    });
}

#[test]
fn duplicate_link_tag_is_rejected() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let add = [Op::AddLink(link(5, BRIDGE, Some("eth9")))];
        kernel.apply(&sandbox.netns(), LinkTag(5), &add).unwrap();
        let error = kernel.apply(&sandbox.netns(), LinkTag(5), &add).unwrap_err();
        assert_eq!(
            error.to_string(),
            "link add eth%d (macvlan on eth9): File exists: interface already exists as eth0"
        );
        assert_eq!(kernel.observe(&sandbox.netns(), Some(&[LinkTag(5)])).unwrap().len(), 1);
    });
}

#[test]
fn managed_link_is_found_when_container_copies_its_tag() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        // The container creates its own links first, including a macvlan, and later copies the tag to them.
        sandbox.ip("link add own type veth peer name ownp");
        sandbox.ip("link add fake link own type macvlan mode bridge");
        kernel.apply(&sandbox.netns(), LinkTag(7), &[Op::AddLink(link(7, BRIDGE, Some("eth9")))]).unwrap();
        for name in ["own", "fake"] {
            sandbox.ip(&format!("link set {name} group 7 alias trunkline"));
        }
        let found = kernel.apply(&sandbox.netns(), LinkTag(7), &[Op::SetMtu(1400)]).unwrap().unwrap();
        assert_eq!(found.name, "eth0");
        kernel.apply(&sandbox.netns(), LinkTag(7), &[Op::DelLink]).unwrap();
        let left = sandbox.ip("-o link");
        assert!(left.contains("own"), "{left}");
        assert!(left.contains("fake"), "{left}");
        assert!(!left.contains("eth0"), "{left}");
    });
}

#[test]
fn link_operations_are_idempotent() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let netns = sandbox.netns();
        let mut ops = attachment(link(3, BRIDGE, Some("eth9")), "10.0.0.2/24", Some("10.0.0.1"));
        ops.push(Op::AddAddress { address: "fd00::2/64".parse().unwrap(), dad: false });
        ops.push(Op::AddRoute(Route {
            destination: "::/0".parse().unwrap(),
            via: "fd00::1".parse().ok(),
            source: None,
            metric: None,
            settings: Default::default(),
        }));
        ops.push(Op::AddRoute(Route {
            destination: "10.7.0.0/16".parse().unwrap(),
            via: None,
            source: None,
            metric: None,
            settings: Default::default(),
        }));
        kernel.apply(&netns, LinkTag(3), &ops).unwrap();
        let before = kernel.observe(&netns, None).unwrap();
        kernel.apply(&netns, LinkTag(3), &ops[1..]).unwrap();
        assert_eq!(kernel.observe(&netns, None).unwrap(), before);

        // A route to the same destination through a different gateway is a conflict.
        let other = Route {
            destination: "0.0.0.0/0".parse().unwrap(),
            via: "10.0.0.9".parse().ok(),
            source: None,
            metric: None,
            settings: Default::default(),
        };
        let error = kernel.apply(&netns, LinkTag(3), &[Op::AddRoute(other)]).unwrap_err();
        assert_eq!(error.errno(), Some(libc::EEXIST), "{error}");

        let undo = ops.iter().rev().filter_map(|op| match op {
            Op::AddAddress { address, .. } => Some(Op::DelAddress(*address)),
            Op::AddRoute(route) => Some(Op::DelRoute(route.clone())),
            _ => None,
        });
        let undo: Vec<_> = undo.collect();
        for _ in 0..2 {
            kernel.apply(&netns, LinkTag(3), &undo).unwrap();
            let left = kernel.observe(&netns, Some(&[LinkTag(3)])).unwrap();
            assert!(left[0].addresses.is_empty(), "{left:?}");
            assert!(left[0].routes.is_empty(), "{left:?}");
        }
        for _ in 0..2 {
            assert_eq!(kernel.apply(&netns, LinkTag(3), &[Op::DelLink]).unwrap(), None);
        }
    });
}

#[test]
fn parent_is_free_when_deletion_returns() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let netns = sandbox.netns();
        let passthru = |tag| [Op::AddLink(link(tag, LinkKind::Macvlan(MacvlanMode::Passthru), Some("eth9")))];
        // Passthru needs exclusive use of the parent, so a lingering link would fail the next iteration.
        for tag in 1..20 {
            kernel.apply(&netns, LinkTag(tag), &passthru(tag)).unwrap();
            kernel.apply(&netns, LinkTag(tag), &[Op::DelLink]).unwrap();
            assert!(kernel.observe(&netns, Some(&[LinkTag(tag)])).unwrap().is_empty());
        }
    });
}

#[test]
fn concurrent_link_deletions_succeed() {
    with_host(|kernel| {
        parent("eth9");
        let sandboxes: Vec<_> = (0..100).map(|_| Sandbox::new(kernel)).collect();
        for (sandbox, tag) in sandboxes.iter().zip(1..) {
            kernel.apply(&sandbox.netns(), LinkTag(tag), &[Op::AddLink(link(tag, BRIDGE, Some("eth9")))]).unwrap();
        }
        std::thread::scope(|scope| {
            for (sandbox, tag) in sandboxes.iter().zip(1..) {
                scope.spawn(move || kernel.apply(&sandbox.netns(), LinkTag(tag), &[Op::DelLink]).unwrap());
            }
        });
        for sandbox in &sandboxes {
            assert_eq!(link_names(kernel, &sandbox.netns()).len(), 1);
        }
    });
}

/// Waits for a matching event, discarding earlier ones.
fn await_event(events: &Events, wanted: impl Fn(&KernelEvent) -> bool) {
    for event in events.iter() {
        if wanted(&event) {
            return;
        }
    }
    panic!("the event stream closed");
}

#[test]
fn sandbox_destruction_is_reported() {
    with_host(|kernel| {
        parent("eth9");
        let events = kernel.events().unwrap();
        let sandbox = Sandbox::new(kernel);
        let other = Sandbox::new(kernel);
        let add = |tag| [Op::AddLink(link(tag, BRIDGE, Some("eth9")))];
        kernel.watch_sandbox(&sandbox.path).unwrap();
        kernel.watch_sandbox(&sandbox.path).unwrap();
        kernel.watch_sandbox(&other.path).unwrap();
        kernel.apply(&sandbox.netns(), LinkTag(1), &add(1)).unwrap();
        kernel.apply(&other.netns(), LinkTag(2), &add(2)).unwrap();

        sandbox.ip("link del eth0");
        let gone = KernelEvent::SandboxLinkGone { namespace: sandbox.id(), name: "eth0".into() };
        await_event(&events, |event| *event == gone);

        let id = sandbox.id();
        let path = sandbox.path.clone();
        drop(sandbox);
        await_event(&events, |event| *event == KernelEvent::NamespaceGone(id.clone()));
        let netns = Netns::Sandbox(path);
        let error = kernel.observe(&netns, None).unwrap_err();
        assert!(error.is_namespace_gone(), "{error}");
        assert!(kernel.apply(&netns, LinkTag(1), &add(1)).unwrap_err().is_namespace_gone());
        assert_eq!(kernel.apply(&netns, LinkTag(1), &[Op::DelLink]).unwrap(), None);
        drop(other);
    });
}

#[test]
fn sandbox_destruction_is_reported_when_inodes_are_reused() {
    with_host(|kernel| {
        parent("eth9");
        let events = kernel.events().unwrap();
        let mut awaited: BTreeMap<_, usize> = BTreeMap::new();
        // Make the kernel assign some nsids itself, by creating veth peers in other namespaces.
        let others: Vec<_> = (0..5).map(|_| Sandbox::new(kernel)).collect();
        for (number, other) in others.iter().enumerate() {
            let task = other.path.path.iter().nth(4).unwrap().to_str().unwrap();
            ip(&format!("link add far{number} type veth peer name near netns {task}"));
        }
        // The kernel usually reuses a namespace's inode quickly, possibly before its destruction has been processed.
        for tag in 1..=40 {
            let sandbox = Sandbox::new(kernel);
            kernel.apply(&sandbox.netns(), LinkTag(tag), &[Op::AddLink(link(tag, BRIDGE, Some("eth9")))]).unwrap();
            kernel.watch_sandbox(&sandbox.path).unwrap();
            *awaited.entry(sandbox.id()).or_default() += 1;
        }
        while !awaited.is_empty() {
            let event =
                events.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("missing events: {awaited:?}"));
            let KernelEvent::NamespaceGone(id) = event else { continue };
            let left = awaited.get_mut(&id).unwrap_or_else(|| panic!("unexpected destruction event for {id}"));
            *left -= 1;
            if *left == 0 {
                awaited.remove(&id);
            }
        }
    });
}

#[test]
fn host_link_changes_are_reported() {
    with_host(|kernel| {
        let events = kernel.events().unwrap();
        parent("eth9");
        let named = |name: &'static str| move |link: &plan::LinkInfo| link.name == name;
        await_event(
            &events,
            |event| matches!(event, KernelEvent::LinkChanged(link) if named("eth9")(link) && link.carrier),
        );
        ip("address add 192.0.2.1/24 dev eth9");
        let index = kernel.host_link(&"eth9".parse().unwrap()).unwrap().unwrap().index;
        ip("address add 198.51.100.1/24 valid_lft 600 preferred_lft 600 dev eth9");
        for (address, leased) in [("192.0.2.1/24", false), ("198.51.100.1/24", true)] {
            let there = HostAddress {
                link: index,
                address: address.parse().unwrap(),
                leased,
                temporary: false,
                tentative: false,
            };
            assert!(kernel.host_addresses(None).unwrap().contains(&there));
        }
        let routes = kernel.host_routes(None).unwrap();
        assert!(
            routes
                .iter()
                .any(|observed| observed.link == index && observed.route.destination.to_string() == "192.0.2.0/24")
        );
        ip("link del eth9");
        await_event(&events, |event| *event == KernelEvent::LinkGone { index, name: "eth9".into() });
    });
}

/// Counts this process's open descriptors by target.
fn descriptors() -> BTreeMap<String, usize> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir("/proc/self/fd").unwrap() {
        // Skip descriptors that were closed after the directory was read.
        let Ok(target) = fs::read_link(entry.unwrap().path()) else { continue };
        let target = target.to_string_lossy().into_owned();
        *found.entry(target).or_default() += 1;
    }
    found
}

/// Checks for descriptor leaks. Runs in a separate process so that other tests do not affect the counts.
fn check_descriptor_leaks(kernel: &Rtnl) {
    parent("eth9");
    let sandbox = Sandbox::new(kernel);
    let netns = sandbox.netns();
    let ns_file = format!("net:[{}]", sandbox.id().inode);
    let before = descriptors();
    let check = |step: &str, watcher: usize| {
        let after = descriptors();
        assert!(!after.contains_key(&ns_file), "{step}: the namespace is open");
        let sockets = |all: &BTreeMap<String, usize>| all.keys().filter(|key| key.starts_with("socket:")).count();
        assert_eq!(sockets(&after), sockets(&before) + watcher, "{step}: sockets");
    };
    let mut ops = attachment(link(3, BRIDGE, Some("eth9")), "10.0.0.2/24", Some("10.0.0.1"));
    let setting = Sysctl { family: SysctlFamily::Ipv4, key: "arp_notify".into(), value: "1".into() };
    ops.insert(1, Op::SetSysctl(setting));
    kernel.apply(&netns, LinkTag(3), &ops).unwrap();
    check("attach", 0);
    kernel.observe(&netns, None).unwrap();
    check("observe", 0);
    kernel.namespace(&sandbox.path.path).unwrap();
    check("identify", 0);
    // The duplicate link is rolled back, and its deletion holds a socket for one RCU grace period.
    assert!(kernel.apply(&netns, LinkTag(3), &ops).is_err());
    let sockets = |all: &BTreeMap<String, usize>| all.keys().filter(|key| key.starts_with("socket:")).count();
    while sockets(&descriptors()) > sockets(&before) {
        std::thread::yield_now();
    }
    check("delete", 0);
    // The watcher opens four sockets: host links, host addresses, sandbox links and nftables.
    kernel.watch_sandbox(&sandbox.path).unwrap();
    check("watch", 4);

    // The kernel handle must not keep the namespace alive after its last process exits.
    let events = kernel.events().unwrap();
    let id = sandbox.id();
    drop(sandbox);
    await_event(&events, |event| *event == KernelEvent::NamespaceGone(id.clone()));
}

#[test]
fn sandbox_operations_leak_no_descriptors() {
    const CHILD: &str = "TRUNKLINE_TEST_ALONE";
    if std::env::var_os(CHILD).is_some() {
        return with_host(check_descriptor_leaks);
    }
    let executable = std::env::current_exe().unwrap();
    let status = testkit::command(executable)
        .args(["--exact", "rtnl::sandbox_operations_leak_no_descriptors", "--nocapture"])
        .env(CHILD, "1")
        .status()
        .unwrap();
    assert!(status.success());
}

#[test]
fn invalid_namespace_paths_are_rejected() {
    with_host(|kernel| {
        for (path, reason) in [
            ("/proc/self/ns/mnt", "wrong namespace type"),
            ("/dev/null", "wrong file type"),
            ("/nosuch", "No such file or directory (os error 2)"),
        ] {
            let error = kernel.namespace(Path::new(path)).unwrap_err();
            assert_eq!(error.to_string(), format!("{path} is not a network namespace: {reason}"));
        }
        // Simulate a path that now refers to a different namespace.
        let sandbox = Sandbox::new(kernel);
        let other = Sandbox::new(kernel);
        let mut path = sandbox.path.clone();
        path.id = other.id();
        assert!(matches!(kernel.observe(&Netns::Sandbox(path), None), Err(Error::NamespaceGone { .. })));
    });
}

#[test]
fn address_announcements_reach_the_lan() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let mut new = link(3, BRIDGE, Some("eth9"));
        let mac = MacAddr([0x02, 0x42, 10, 0, 0, 2]);
        new.mac = Some(mac);
        let created = kernel.apply(&sandbox.netns(), LinkTag(3), &attachment(new, "10.0.0.2/24", None)).unwrap();
        let index = created.unwrap().index;
        let peer = kernel.host_link(&"eth9p".parse().unwrap()).unwrap().unwrap();
        let capture = capture(peer.index);
        let addresses = vec!["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        let parent = kernel.host_link(&"eth9".parse().unwrap()).unwrap().unwrap();
        for repeat_from in [None, Some(parent.index)] {
            kernel.announce(Announcement {
                sandbox: sandbox.path.clone(),
                link: "eth0".into(),
                index,
                addresses: addresses.clone(),
                count: 3,
                interval: Duration::from_millis(20),
                repeat_from,
            });
            let mut counts = [0; 2];
            while counts != [3, 3] {
                let mut bytes = [0; 2048];
                let (length, _) = rustix::net::recv(&capture, &mut bytes, rustix::net::RecvFlags::empty()).unwrap();
                let Some(frame) = packet::Frame::parse(&bytes[..length]) else { continue };
                for (count, address) in counts.iter_mut().zip(&addresses) {
                    *count += usize::from(
                        frame.to_string()
                            == packet::Frame::parse(&packet::announcement(mac, *address)).unwrap().to_string(),
                    );
                }
            }
        }
        // Announcing in a destroyed sandbox does nothing.
        let path = sandbox.path.clone();
        drop(sandbox);
        kernel.announce(Announcement {
            sandbox: path,
            link: "eth0".into(),
            index,
            addresses,
            count: 1,
            interval: Duration::ZERO,
            repeat_from: None,
        });
    });
}

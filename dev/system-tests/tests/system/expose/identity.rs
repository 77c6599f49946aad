//! Tests that a service keeps its name and its lease, and takes those of no other.

use testkit::{until, until_eq};

use super::{LAPTOP, Server};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::mdns::{self, Avahi};

#[test]
fn service_keeps_its_lease_between_expose_and_lan() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    server.run("web", "-p 8096:8096");
    server.node.ok("expose --all");

    let identity = |is_exposed: bool| match &server.node.endpoints()[..] {
        [only] if only["exposed"].is_object() == is_exposed => format!("{} {}", only["mac"], only["addresses"]),
        _ => String::new(),
    };
    let first = identity(true);
    assert!(first.contains("192.168.1."), "{first}");

    for (flags, is_exposed) in [("--network lan", false), ("-p 8096:8096", true)] {
        server.node.docker("rm -f web");
        server.run("web", flags);
        until_eq(flags, &first, || identity(is_exposed));
    }
    for (command, is_exposed) in [("connect", false), ("disconnect", true)] {
        server.node.docker(&format!("network {command} lan web"));
        until_eq(command, &first, || identity(is_exposed));
    }
    assert_eq!(lan.dhcp.leases().matches(" 192.168.1.").count(), 1, "{}", lan.dhcp.leases());
}

#[test]
fn service_does_not_wait_for_a_name_that_was_taken() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let devices =
        [(&lan.router, "early"), (&lan.neighbor, "late")].map(|(host, name)| Avahi::start(&host.path(), name));

    server.run("early", "-p 8001:80");
    assert!(server.node.ok("expose --all --dry-run").contains("http://early-h0.local"));
    let printed = server.node.ok("expose --all");
    assert!(printed.contains("taken by the device at 192.168.1.1, so early gets early-h0.local."), "{printed}");
    assert!(server.node.daemon.cli(["expose", "early", "--name", "late"]).unwrap().stderr.contains("192.168.1.11"));
    server.run("late", "-p 8002:80");
    let address = server.resolve("late-h0");
    for device in devices {
        device.assert_undisturbed();
    }

    server.node.docker("rm -f late");
    until!(server.node.ok("expose").contains("no container"));
    server.run("late", "-p 8002:80");
    assert!(server.node.ok("expose --all").contains("http://late-h0.local"));
    assert_eq!(server.resolve("late-h0"), address);
    assert!(mdns::ask(&lan.laptop, LAPTOP, "late").is_empty());

    server.add_lan_to_docker();
    server.node.docker("rm -f late");
    server.run("late", "--network lan");
    let names_on_lan = || {
        let own = server.node.endpoints().into_iter().find(|endpoint| !endpoint["exposed"].is_object());
        own.map(|endpoint| endpoint["mdns_names"].to_string()).unwrap_or_default()
    };
    until!(names_on_lan() == r#"["late-h0.local"]"#);
    assert_eq!(server.resolve("late-h0"), address);
    server.node.ok("expose --undo late");
    until!(names_on_lan() == r#"["late.local"]"#);
}

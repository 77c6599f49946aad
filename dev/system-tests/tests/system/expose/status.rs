//! Tests the list of services in `trunkline status`.

use std::net::TcpListener;

use testkit::{until, until_eq};

use super::{PORTS, Server};
use crate::fixtures::dual_stack::DualStackLan;

#[test]
fn status_lists_services_until_they_are_removed() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let expect = |name: &str, expected: &str| {
        until_eq(name, &expected.to_owned(), || {
            let status = server.node.ok("status");
            let row = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            // The third cell is the address, which the router chooses.
            let cells = row.split_whitespace();
            Vec::from_iter(cells.clone().take(2).chain(cells.skip(3))).join(" ")
        });
    };

    server.run("web", PORTS);
    server.node.ok("expose web");
    expect("web", "http://web.local running LAN: 80, 8096, 18096, 7000/udp, 17000/udp");

    server.node.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o network=lan lan");
    let dns = server.run("dns", "--network lan -p 127.0.0.1:3000:3000");
    let listeners = ["127.0.0.1:80", "0.0.0.0:3000", "0.0.0.0:8080"]
        .map(|address| dns.netns.enter(|| TcpListener::bind(address)).unwrap().unwrap());
    expect("dns", "http://dns.local:8080 running LAN: all but 3000; project: 3000");
    drop((listeners, dns));

    server.node.docker("stop -t 0 web dns");
    expect("web", "http://web.local stopped");
    expect("dns", "- stopped");

    server.node.docker("rm web dns");
    expect("web", "");
    expect("dns", "");

    server.run("web", "-p 8096:8096 --label trunkline.port=81");
    server.run("dns", "--network lan --label trunkline.port=http");
    expect("web", "- problem");
    for code in ["expose_failed", "invalid_label"] {
        until!(server.node.daemon.cli(["check"]).unwrap().stdout.contains(code));
    }
}

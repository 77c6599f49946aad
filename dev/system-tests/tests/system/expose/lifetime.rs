//! Tests that an exposed address stays with its service, and never leads to another.

use std::net::{SocketAddr, TcpListener, TcpStream};

use testkit::{DnsServer, TestDaemon, until};

use super::{HOST, PORTS, Server, at, create_lan};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{ATTEMPT, tcp};
use crate::fixtures::setup;

#[test]
fn address_outlasts_its_container_and_the_daemon() {
    let lan = DualStackLan::new();
    let mut server = Server::start(&lan, "macvlan");
    server.run("web", PORTS);
    server.node.ok("expose web");
    let url = SocketAddr::new(server.resolve("web"), 80);
    let endpoint = server.node.ok("endpoint ls --quiet");

    server.node.docker("rm -f web");
    until!(server.node.ok("expose").contains("no container"));
    server.node.daemon.kill9().unwrap();
    let web = server.run("web", PORTS);
    assert_eq!(server.resolve("web"), url.ip());
    until!(tcp(&server.laptop, url, &web.netns, 8096).is_some());
    server.node.daemon.launch().unwrap();

    // Another container takes the port, and then a program on the host does.
    server.node.docker("stop -t 0 web");
    let other = server.run("other", "-p 18096:80");
    until!(tcp(&server.laptop, at(HOST, 18096), &other.netns, 80).is_some());
    until!(tcp(&server.laptop, url, &other.netns, 80).is_none());
    server.node.docker("rm -f other");
    until!(server.node.endpoints()[0]["published"].to_string().contains("18096"));
    let listener = lan.host.enter(|| TcpListener::bind("0.0.0.0:18096")).unwrap().unwrap();
    until!(!server.node.endpoints()[0]["published"].to_string().contains("18096"));
    until!(server.laptop.enter(|| TcpStream::connect_timeout(&url, ATTEMPT)).unwrap().is_err());
    drop(listener);

    server.node.docker("rm web");
    let web = server.run("web", &format!("-p {HOST}:28096:8096"));
    until!(tcp(&server.laptop, url, &web.netns, 8096).is_some());
    assert_eq!(server.node.ok("endpoint ls --quiet"), endpoint);

    // Without a port, it loses its endpoint, but not its lease.
    let has_lease = || lan.dhcp.leases().contains(&format!(" {} ", url.ip()));
    server.node.docker("rm -f web");
    server.run("web", "");
    until!(server.node.endpoints().is_empty());
    server.node.docker("rm -f web");
    assert!(has_lease());
    server.node.ok("expose --undo web");
    until!(!has_lease());
}

#[test]
fn full_pool_is_named_and_left_to_other_devices() {
    let (host, router) = setup::home();
    let _server = testkit::DhcpServer::home_router(&router, &["--dhcp-range=192.168.1.100,192.168.1.100,1h"]).unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let _dns = DnsServer::start(&daemon, &[]).unwrap();
    create_lan(&daemon, "macvlan");
    let run = |line: &str| daemon.cli(line.split(' ')).unwrap();

    assert!(run("expose --name first --port 1001").success());
    let refused = run("expose --name second --port 1002");
    assert!(refused.stderr.contains("pool seems to be full"), "{refused}");

    assert!(run("expose --undo first").success());
    assert!(run("expose").stderr.contains("has stopped taking addresses"));
    assert!(run("expose second").success());
}

#[test]
fn network_can_be_replaced_while_its_services_are_stopped() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.run("web", PORTS);
    server.node.ok("expose web --name films");
    let address = server.resolve("films");
    assert!(server.node.daemon.cli(["network", "rm", "lan"]).unwrap().stderr.contains("network_in_use"));

    server.node.docker("stop -t 0 web");
    server.node.ok("network rm lan");
    create_lan(&server.node.daemon, "macvlan");
    server.node.docker("start web");
    assert_eq!(server.resolve("films"), address);
}

//! Tests that what Trunkline closes to a container stays closed at an exposed address, or that `check` warns.

use std::net::SocketAddr;

use testkit::until;

use super::{HOST, Server, at, shell};
use crate::fixtures::advice;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::{tcp, udp};

#[test]
fn container_without_host_access_opens_neither_url() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", "-p 8096:80");
    server.node.ok("expose web");
    let url = SocketAddr::new(server.resolve("web"), 80);

    let create = "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 --subnet 192.168.1.0/24";
    for flags in ["-o guard=true", "--internal"] {
        server.node.docker(&format!("{create} --ip-range 192.168.1.240/29 {flags} other"));
        let bot = server.run("bot", "--network other");
        server.node.ping("bot", &url.ip().to_string());
        assert_eq!(tcp(&bot.netns, at(HOST, 8096), &web.netns, 80), None, "{flags}");
        assert_eq!(tcp(&bot.netns, url, &web.netns, 80), None, "{flags}");
        server.node.docker("rm -f bot");
        server.node.docker("network rm other");
    }

    server.add_lan_to_docker();
    let proxy = server.run("proxy", "--network lan");
    until!(tcp(&proxy.netns, url, &web.netns, 80).is_some());
    server.node.ok("network update lan -o host_access=false");
    assert_eq!(tcp(&proxy.netns, url, &web.netns, 80), None);

    let report = server.explain(&format!("proxy {url}"));
    assert_eq!(report["cause"], "isolated", "{report:#}");
    advice::follow(&server.node.daemon, report["fix"].as_str().unwrap());
    until!(tcp(&proxy.netns, url, &web.netns, 80).is_some());
}

#[test]
fn device_cannot_pose_as_a_container_on_the_lan() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let web = server.run("web", "-p 8096:80 -p 7000:7000/udp");
    server.node.ok("expose web");
    server.add_lan_to_docker();
    let proxy = server.run("proxy", "--network lan");
    let exposed = server.resolve("web");
    let url = SocketAddr::new(exposed, 80);
    let trusted = server.resolve("proxy");

    shell(&lan.host, &format!("iptables -I DOCKER-USER -o docker0 ! -s {trusted} -j DROP"));
    until!(tcp(&proxy.netns, url, &web.netns, 80).is_some());
    server.shell(&proxy, "ip link set eth0 address 02:00:00:00:77:01");
    until!(tcp(&proxy.netns, url, &web.netns, 80).is_some());

    // The laptop's ARP request for the exposed address announces the stolen one.
    shell(&lan.laptop, &format!("ip address add {trusted}/32 dev lo; ip route add {exposed} dev eth0 src {trusted}"));
    shell(&lan.laptop, "ip neighbor flush dev eth0");
    assert_eq!(tcp(&server.laptop, url, &web.netns, 80), None);
    assert_eq!(udp(&server.laptop, SocketAddr::new(exposed, 7000), &web.netns, 7000), None);

    // Once the container is gone, its address can be any device's.
    server.node.docker("rm -f proxy");
    until!(tcp(&server.laptop, url, &web.netns, 80).is_some());
}

#[test]
fn check_warns_about_an_egress_rule_that_allows_only_the_new_url() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.serve("web", "-p 8096:80", 80);
    server.node.ok("expose web");
    server.add_lan_to_docker();
    server.node.docker("network create -d trunkline-overlay --ipam-driver trunkline jail");
    server.run("bot", "--network jail");
    server.run("camera", "--network lan");

    let check = || advice::finished_check(&server.node.daemon, "").stdout;
    for (network, rule, warns) in [
        ("jail", "{ports: [{port: 80}, {port: 8096}]}", false),
        ("jail", "{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.168.1.0/24]}}], ports: [{port: 80}]}", false),
        ("lan", "{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [192.168.1.10/32]}}]}", true),
        ("jail", "{ports: [{port: 80}]}", true),
    ] {
        let spec = format!("{{networks: [{network}], policyTypes: [Egress], egress: [{rule}]}}");
        let policy =
            format!("{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: out}}, spec: {spec}}}");
        assert!(server.node.daemon.shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap().success());
        let output = check();
        assert_eq!(output.contains("policy_allows_exposed"), warns, "{spec}: {output}");
    }

    let report = server.explain(&format!("bot {}:80", server.resolve("web")));
    assert_eq!(report["verdict"], "reachable", "{report:#}");
    advice::run(&server.node.daemon, &check(), "--undo");
    assert!(!check().contains("policy_allows_exposed"));
}

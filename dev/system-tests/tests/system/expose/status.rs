//! Tests the list of services in `trunkline status`.

use std::net::TcpListener;

use testkit::{until, until_eq};

use super::{PORTS, Server};
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::exchange::tcp;

#[test]
fn status_lists_services_while_they_have_an_address() {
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

    server.add_lan_to_docker();
    let dns = server.run("dns", "--network lan -p 127.0.0.1:3000:3000");
    let listeners = ["127.0.0.1:80", "0.0.0.0:3000", "0.0.0.0:8080"]
        .map(|address| dns.netns.enter(|| TcpListener::bind(address)).unwrap().unwrap());
    expect("dns", "http://dns.local:8080 running LAN: all but 3000; project: 3000");
    drop((listeners, dns));

    // Only one port of a range has a listener, and the port that looks most like a web server's has none.
    let nas = server.run("nas", "--network lan -p 5000-5001:5000-5001 -p 80:80 -p 8096:8096");
    let listener = nas.netns.enter(|| TcpListener::bind("0.0.0.0:5000")).unwrap().unwrap();
    until!(server.node.ok("status").contains("http://nas.local:5000 "));
    let expanded = server.node.ok("status --all");
    assert_eq!(expanded.matches("http://nas.local").count(), expanded.matches("http://nas.local:5000").count());
    drop((listener, nas));
    server.node.docker("rm -f nas");

    server.node.docker("stop -t 0 web dns");
    expect("web", "http://web.local stopped");
    expect("dns", "- stopped");

    server.node.docker("rm web dns");
    until!(server.node.ok("expose").contains("no container"));
    expect("dns", "");
    expect("web", "http://web.local stopped");
    let expanded = server.node.ok("status --all");
    assert!(expanded.lines().all(|line| !line.contains("web.local") || line.contains("stopped")), "{expanded}");

    server.run("web", "-p 8096:8096 --label trunkline.port=81");
    server.run("dns", "--network lan --label trunkline.port=http");
    expect("web", "- problem");
    for code in ["expose_failed", "invalid_label"] {
        until!(server.node.daemon.cli(["check"]).unwrap().stdout.contains(code));
    }
}

#[test]
fn container_without_a_local_name_has_the_url_of_its_address() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.node.ok("network update lan -o mdns=false");
    server.add_lan_to_docker();

    let _listeners = [("grafana", 3000), ("db", 5432)].map(|(name, port)| {
        let container = server.run(name, "--network lan");
        container.netns.enter(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap()
    });
    let address = server.node.docker("inspect -f {{.NetworkSettings.Networks.lan.IPAddress}} grafana");
    until!(server.node.ok("status").contains(&format!("http://{address}:3000 ")));
    let status = server.node.ok("status");
    assert_eq!(status.matches("http://").count(), 1, "{status}");
    assert!(!status.contains("no name"), "{status}");
}

#[test]
fn services_have_the_state_and_the_bindings_that_docker_reports() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    let shows = |text: &str| until(text, || server.node.ok("status").contains(text));

    server.node.docker("network create -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 back");
    let db = server.run("db", "--network back -p 5432:5432");
    server.node.docker("network connect lan db");
    shows("LAN: all but 5432");
    let address = server.resolve("db");
    until!(tcp(&server.laptop, (address, 80).into(), &db.netns, 80).is_some());
    assert_eq!(tcp(&server.laptop, (address, 5432).into(), &db.netns, 5432), None);

    server.node.docker("pause db");
    shows("paused");
    server.node.docker("unpause db");
    server.node.ok("expose --all");
    server.node.docker("run -d --restart always --name exposed -p 8080:80 busybox false");
    server.node.docker("run -d --restart always --name attached --network lan busybox false");
    shows("Health:      2 services restarting");
}

#[test]
fn crash_loop_is_reported_while_its_container_runs() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.node.ok("expose --all");

    let script = "echo >>/starts; [ $(wc -l </starts) -gt 3 ] && exec sleep 9999";
    let line = "run -d --restart always --stop-timeout 0 --name web -p 8080:80 busybox sh -c";
    assert!(server.node.dockerd.docker(line.split(' ').chain([script])).unwrap().success());
    until!(server.node.docker("inspect -f {{.RestartCount}},{{.State.Status}} web") == "3,running");
    server.resolve("web");

    until!(server.node.ok("status").contains("1 service restarting"));
    let report = server.node.ok("check");
    assert!(report.contains("keeps exiting"), "{report}");
    assert!(!report.contains("may still be starting"), "{report}");
}

#[test]
fn crashed_service_is_reported_with_its_url() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    let script = "trap 'exit 3' USR1; sleep 9999 & wait";
    let line = "run -d --name web -p 8080:80 busybox sh -c";
    assert!(server.node.dockerd.docker(line.split(' ').chain([script])).unwrap().success());
    server.node.ok("expose --all");

    server.node.docker("kill --signal USR1 web");
    until!(server.node.ok("status").contains("1 service exited"));
    let report = server.node.ok("check");
    assert!(report.contains("http://web.local does not open"), "{report}");
}

#[test]
fn failed_start_is_reported_for_a_service_but_not_for_its_one_off_container() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    for (name, is_one_off) in [("notes-1", "False"), ("notes-run", "True")] {
        let labels = ["project=office", "service=notes", "config-hash=1", &format!("oneoff={is_one_off}")];
        let labels = labels.map(|label| format!("--label com.docker.compose.{label}")).join(" ");
        let line = format!("run -d --name {name} --network lan {labels} --entrypoint /missing busybox");
        assert!(!server.node.dockerd.docker(line.split(' ')).unwrap().success());
    }

    let report = server.node.daemon.cli(["check"]).unwrap().stdout;
    assert!(report.contains("notes-1"), "{report}");
    assert!(!report.contains("notes-run"), "{report}");
}

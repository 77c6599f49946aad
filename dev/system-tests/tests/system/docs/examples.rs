//! Runs the Compose, Quadlet and configuration examples, using the copies that the package installs.

use std::net::IpAddr;

use testkit::{EtcdCluster, EtcdOptions, Host, Lan, Machine, ServerLocation, TestCa, until, wait_for};

use super::lan::Node;
use crate::fixtures::advice;

const DOC_DIR: &str = "/usr/share/doc/trunkline";

fn copy(node: &Node<'_>, example: &str, destination: &str) {
    node.ok(&format!("install -D -m 644 {DOC_DIR}/{example} {destination}"));
}

fn configure(node: &Node<'_>, example: &str) {
    copy(node, example, "/etc/trunkline/trunkline.toml");
    node.ok("systemctl restart trunkline");
}

fn compose_up(node: &Node<'_>, example: &str) {
    copy(node, example, "compose.yaml");
    node.ok("docker compose up -d");
}

fn assert_serves_page(client: &Host, address: &str) {
    let args = ["--max-time", "5", address];
    let page = wait_for(&format!("a response from {address}"), || client.run("curl", args).ok());
    assert_eq!(page.stdout, "Hello from the LAN\n");
}

#[test]
fn compose_lan_examples_are_reachable() {
    let lan = Lan::new().unwrap();
    run_compose_lan_examples(&lan, &Node::with_package(&lan.host1));
}

#[test]
fn compose_lan_examples_work_with_debians_compose() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    host.ok(&format!("rm -f {}", Machine::CURRENT_COMPOSE));
    assert!(host.ok("docker compose version --short").starts_with("2."));
    run_compose_lan_examples(&lan, &host);
}

fn run_compose_lan_examples(lan: &Lan, host: &Node<'_>) {
    host.start_docker();

    compose_up(host, "examples/compose/dhcp.yaml");
    let address = host.ok("docker compose exec web hostname -i");
    assert_serves_page(&lan.laptop, &address);
    host.ok("docker compose down && docker compose up -d");
    assert_serves_page(&lan.laptop, &address);
    host.ok("docker compose down");

    compose_up(host, "examples/compose/static-ip.yaml");
    assert_serves_page(&lan.laptop, "192.168.1.210");
    assert_serves_page(&lan.host1, "192.168.1.210");
    host.ok("trunkline check");
}

#[test]
fn compose_overlay_service_resolves_from_containers_and_the_lan() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    host.start_docker();
    configure(&host, "examples/config/dns.toml");
    compose_up(&host, "examples/compose/overlay.yaml");

    let address = host.ok("docker compose exec web hostname -i");
    let query = ["+short", "@192.168.1.10", "web.app.internal"];
    until!(lan.laptop.run("dig", query).is_ok_and(|answer| answer.stdout.trim() == address));
    assert_eq!(host.ok("docker compose run --rm web wget -qO- http://web.app.internal"), "Hello from the overlay");
    host.ok("trunkline check");
}

#[test]
fn quadlet_example_is_reachable_with_a_custom_plugin_path() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    host.machine.import_busybox("podman").unwrap();
    copy(&host, "examples/config/containers.conf", "/etc/containers/containers.conf.d/plugins.conf");
    copy(&host, "examples/quadlet/lan.network", "/etc/containers/systemd/lan.network");
    copy(&host, "examples/quadlet/web.container", "/etc/containers/systemd/web.container");
    // The router is unreachable at first, as it is after a power outage.
    lan.router.run("ip", ["link", "set", "eth0", "down"]).unwrap();
    host.ok("systemctl daemon-reload && systemctl start --no-block web");
    testkit::until!(host.ok("systemctl show lan-network -P ActiveState") == "active");
    lan.router.run("ip", ["link", "set", "eth0", "up"]).unwrap();
    testkit::until!(host.ok("systemctl show web -P ActiveState") == "active");
    assert_serves_page(&lan.laptop, &host.ok("podman exec web hostname -i"));
    assert!(host.ok("trunkline endpoint ls").contains("02:00:00:00:00:90"));
    host.ok("trunkline check");
    assert_eq!(host.ok("systemctl stop web && systemctl show web -P ActiveState"), "inactive");
}

#[test]
fn quadlet_counts_as_restarting_only_while_systemd_restarts_it() {
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    host.machine.import_busybox("podman").unwrap();
    copy(&host, "examples/quadlet/lan.network", "/etc/containers/systemd/lan.network");
    for (name, command, service) in [
        ("shop", "sh -c 'echo no database; exit 1'", "Restart=on-failure\nRestartSec=5"),
        ("web", "sleep 3600", "Restart=always"),
        ("job", "true", "Type=oneshot\nRestart=on-failure"),
    ] {
        let container = format!("ContainerName={name}\nImage=docker.io/library/busybox\nExec={command}\nStopTimeout=0");
        let unit = format!("[Container]\n{container}\nNetwork=lan.network\n[Service]\n{service}\n");
        host.write(
            &format!("/etc/containers/systemd/{name}.container"),
            &format!("[Unit]\nStartLimitBurst=99\n{unit}"),
        );
    }
    let metrics = || host.ok("curl -s --unix-socket /run/trunkline/trunkline.sock http://localhost/metrics");

    host.ok("systemctl daemon-reload && for _ in 1 2 3 4; do systemctl restart web && systemctl start job; done");
    let report = host.ok("trunkline check");
    assert!(!report.contains("keeps exiting"), "{report}");
    assert!(metrics().contains("trunkline_services{state=\"restarting\"} 0"));

    host.ok("systemctl start --no-block shop");
    until!(host.ok("systemctl show shop -P NRestarts").parse::<u32>().unwrap() > 3);
    until!(host.ok("systemctl show shop -P SubState") == "auto-restart");
    let report = crate::fixtures::host::unwrapped(&host.ok("trunkline check"));
    assert!(report.contains("shop: the container keeps exiting"), "{report}");
    assert!(host.ok(&advice::command(&report, "journalctl")).contains("no database"));
    until!(host.ok("trunkline status").contains("1 service restarting"));
    until!(metrics().contains("trunkline_services{state=\"restarting\"} 1"));

    host.ok("systemctl stop shop");
    until!(metrics().contains("trunkline_services{state=\"restarting\"} 0"));
    until!(!host.ok("trunkline check").contains("keeps exiting"));
}

#[test]
fn cluster_config_connects_to_etcd_with_mutual_tls() {
    let lan = Lan::new().unwrap();
    let addresses = [5, 6, 7].map(|octet| IpAddr::from([192, 168, 1, octet]));
    for address in addresses {
        lan.router.add_address("eth0", &format!("{address}/24")).unwrap();
    }
    let ca = TestCa::new().unwrap();
    let tls = Some(ca.sign("etcd", &addresses).unwrap());
    let options = EtcdOptions { tls, client_ca: Some(ca.path()), ..EtcdOptions::default() };
    let _etcd =
        EtcdCluster::start_with(&addresses.map(|address| ServerLocation::on(&lan.router, address)), &options).unwrap();

    let host = Node::with_package(&lan.host1);
    let client = ca.sign("host1", &[IpAddr::from([192, 168, 1, 10])]).unwrap();
    for (file, name) in [(ca.path(), "ca.pem"), (client.cert, "host.pem"), (client.key, "host.key")] {
        host.machine.put(&file, &format!("/etc/trunkline/{name}")).unwrap();
    }
    configure(&host, "examples/config/cluster.toml");
    until!(host.shell("trunkline host ls").stdout.contains("alive"));
    host.ok("trunkline network create -d overlay --subnet 10.10.0.0/24 app");
    assert!(host.ok("trunkline status --verbose").contains("etcds://"));
}

//! Runs the recipe that joins a Docker host and a Podman host, and checks what its text promises.

use serde_json::{Value, json};
use testkit::{DhcpServer, Error, Host, Lan, until, until_eq};

use super::lan::Node;
use super::read;
use super::runner::run_page;

/// The lines that the guide to DNS adds to a router's dnsmasq.
const FORWARDING: [&str; 2] = ["server=/internal/192.168.1.10", "rebind-domain-ok=/internal/"];

const QUADLET: &str = "/etc/containers/systemd/wiki.container";

/// The files that a user keeps of the Podman host.
const SAVED_FILES: [&str; 3] = ["/etc/trunkline/trunkline.toml", "/etc/containers/systemd/overlay.network", QUADLET];

fn start_router(router: &Host) -> Result<DhcpServer, Error> {
    let guide = read("docs/guides/dns.md");
    assert!(FORWARDING.iter().all(|line| guide.contains(line)), "the guide configures the router differently");
    let [server, rebind] = FORWARDING.map(|line| format!("--{line}"));
    let range = "--dhcp-range=192.168.1.100,192.168.1.199";
    DhcpServer::home_router(router, &[range, "--stop-dns-rebind", &server, &rebind])
}

fn docker_host(host: &Host) -> Node<'_> {
    let node = Node::boot(host);
    node.ok("dpkg --purge podman");
    node.install_package();
    node.start_docker();
    node
}

fn podman_host(host: &Host) -> Node<'_> {
    let node = Node::boot(host);
    node.ok("dpkg --remove docker.io docker-cli docker-compose");
    node.install_package();
    node.machine.import_busybox("podman").unwrap();
    node
}

fn join(node: &Node<'_>, member: &Node<'_>) {
    node.ok(&format!("trunkline cluster join {}", member.ok("trunkline cluster token --quiet")));
}

/// Starts Prometheus with the shipped rules. Only the intervals differ from the guide to monitoring.
fn start_prometheus(node: &Node<'_>) {
    let targets = json!([{ "targets": ["192.168.1.10:9477", "192.168.1.11:9477"] }]);
    let config = json!({
        "global": { "scrape_interval": "10s", "evaluation_interval": "5s" },
        "rule_files": ["/usr/share/trunkline/monitoring/alerts.yml"],
        "scrape_configs": [{ "job_name": "trunkline", "static_configs": targets }],
    });
    node.write("prometheus.yml", &config.to_string());
    node.machine.put(&testkit::cached("prometheus-2/prometheus"), "/usr/bin/prometheus").unwrap();
    node.ok("systemd-run --same-dir prometheus --config.file prometheus.yml --storage.tsdb.path metrics");
}

/// Returns the value of `label` in each series of `query`, or `None` while Prometheus is starting.
fn labels(node: &Node<'_>, query: &str, label: &str) -> Option<Vec<String>> {
    let response = node.shell(&format!("curl -s --data-urlencode 'query={query}' http://127.0.0.1:9090/api/v1/query"));
    let response: Value = serde_json::from_str(&response.stdout).ok()?;
    let series = response["data"]["result"].as_array()?;
    series.iter().map(|one| one["metric"][label].as_str().map(str::to_owned)).collect()
}

/// Waits until Prometheus reads both hosts, and none of its alerts is even pending.
fn assert_no_alerts(node: &Node<'_>) {
    until_eq("the number of hosts that are up", &Some(2), || labels(node, "up == 1", "instance").map(|up| up.len()));

    // The absence of alerts means nothing until each group of rules has been evaluated with the data of those hosts.
    let evaluated = || {
        let response = node.ok("curl -s http://127.0.0.1:9090/metrics");
        let is_time = |line: &&str| line.starts_with("prometheus_rule_group_last_evaluation_timestamp_seconds{");
        response.lines().filter(is_time).map(str::to_owned).collect::<Vec<_>>()
    };
    for _ in 0..2 {
        let before = evaluated();
        assert!(!before.is_empty(), "Prometheus has no rules");
        until!(evaluated().iter().all(|group| !before.contains(group)));
    }
    until_eq("the alerts", &Some(Vec::new()), || labels(node, "ALERTS", "alertname"));
}

fn assert_policy_holds(node: &Node<'_>, runtime: &str, application: &str) {
    until!(node.shell(&format!("{runtime} exec {application} wget -T 3 -qO- http://db:5432")).stdout == "42 orders\n");
    let stranger =
        |url| node.shell(&format!("{runtime} run --rm --network office_default busybox wget -T 3 -O- {url}"));
    until!(stranger("http://shop").success());
    let denied = stranger("http://db:5432");
    assert!(denied.stderr.contains("timed out"), "{denied}");
}

#[test]
fn office_has_a_policy_names_and_alerts_and_survives_a_replaced_host() {
    let lan = Lan::with_dhcp(start_router).unwrap();
    // This computer has no multicast DNS.
    let laptop = Node::boot(&lan.laptop);
    let host1 = docker_host(&lan.host1);
    let mut host2 = podman_host(&lan.host2);
    host1.ok("trunkline cluster init");
    join(&host2, &host1);

    run_page("docs/recipes/docker-and-podman.md", &[&host1, &host2, &laptop]);
    start_prometheus(&host1);
    assert_policy_holds(&host1, "docker", "office-shop-1");
    assert_policy_holds(&host2, "podman", "wiki");
    assert_no_alerts(&host1);

    // These are the steps of "Replace a host".
    let saved = SAVED_FILES.map(|path| (path, host2.ok(&format!("cat {path}"))));
    host2.machine.cut_power().unwrap();
    drop(host2);
    host1.ok("trunkline cluster remove --force host2");
    let host2 = podman_host(&lan.host2);
    for (path, content) in saved {
        host2.write(path, &content);
    }
    host2.ok("systemctl restart trunkline");
    join(&host2, &host1);
    host2.ok("trunkline setup; systemctl daemon-reload; systemctl start wiki");

    until!(laptop.shell("curl -m 5 http://wiki.lan.internal").stdout == "Wiki\n");
    assert_policy_holds(&host2, "podman", "wiki");
    assert_no_alerts(&host1);

    // The tests of the rule cover how long it is pending before it fires.
    host2.ok(&format!("sed -i 's/^Exec=.*/Exec=false/' {QUADLET}; systemctl daemon-reload"));
    host2.ok("systemctl restart --no-block wiki");
    until_eq("the hosts with a failed service", &Some(vec!["192.168.1.11:9477".to_owned()]), || {
        labels(&host1, r#"ALERTS{alertname="TrunklineServiceFailed"}"#, "instance")
    });
}

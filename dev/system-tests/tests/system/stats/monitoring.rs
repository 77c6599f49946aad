//! Tests the alert rules, the dashboard and the metrics reference with promtool and a real Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{DhcpServer, DnsServer, Host, until};

use super::scrape;
use crate::fixtures::cluster::{Cluster, Underlay};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn file(name: &str) -> PathBuf {
    PathBuf::from(ROOT).join("packaging/monitoring").join(name)
}

fn promtool(arguments: &[&str], input: &str) {
    let mut command = testkit::command(testkit::cached("prometheus-2/promtool"));
    command.args(arguments).current_dir(file("")).stdin(Stdio::piped());
    let mut child = command.spawn().expect("promtool is missing; run `cargo xtask setup`");
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success(), "promtool {arguments:?} failed");
}

/// Returns the first group of every match.
fn captures(pattern: &str, text: &str) -> BTreeSet<String> {
    Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// Returns the values of `key` at any depth.
fn strings<'a>(value: &'a Value, key: &str) -> Vec<&'a str> {
    match value {
        Value::Object(object) => object.values().flat_map(|v| strings(v, key)).chain(value[key].as_str()).collect(),
        Value::Array(items) => items.iter().flat_map(|item| strings(item, key)).collect(),
        _ => Vec::new(),
    }
}

/// A Prometheus server that scrapes the daemon on its host. Only the scrape interval differs from the defaults.
struct Prometheus<'h> {
    host: &'h Host,
    process: Child,
    _directory: TempDir,
}

impl<'h> Prometheus<'h> {
    fn start(host: &'h Host) -> Self {
        let directory = TempDir::new().unwrap();
        let targets = json!([{"targets": ["127.0.0.1:9477"]}]);
        // A shorter interval would also shorten the scrape timeout, which a loaded machine then exceeds.
        let job = json!({"job_name": "trunkline", "scrape_interval": "10s", "static_configs": targets});
        let config = json!({"rule_files": [file("alerts.yml")], "scrape_configs": [job]});
        let path = |name| directory.path().join(name).display().to_string();
        fs::write(path("prometheus.yml"), config.to_string()).unwrap();
        let flags = ["--config.file", &path("prometheus.yml"), "--storage.tsdb.path", &path("data")];
        let command = host.command(testkit::cached("prometheus-2/prometheus").to_str().unwrap(), flags);
        Self { host, process: host.spawn(command).unwrap(), _directory: directory }
    }

    /// Returns the `data` of an API response, or null if the server is not ready or rejects the request.
    fn get(&self, path: &str) -> Value {
        let mut response = String::new();
        if let Ok(mut stream) = self.host.enter(|| TcpStream::connect("127.0.0.1:9090")).unwrap() {
            write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut response).unwrap();
        }
        let body = response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Value>(body).ok());
        body.unwrap_or_default()["data"].take()
    }

    fn has_data(&self, query: &str) -> bool {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.get(&format!("query?query={encoded}"));
        data["result"].as_array().is_some_and(|series| series.iter().any(|one| one["value"][1] != "NaN"))
    }
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the queries of all panels and variables, with every host and network selected.
fn dashboard_queries() -> BTreeSet<String> {
    let text = fs::read_to_string(file("dashboard.json")).unwrap();
    let text = text.replace("$instance", ".*").replace("$network", ".*").replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let variables = strings(&dashboard["templating"], "query").into_iter().filter_map(|query| {
        let (selector, label) = query.strip_prefix("label_values(")?.strip_suffix(')')?.rsplit_once(", ")?;
        Some(format!("count by ({label}) ({selector}) unless on ({label}) vector(1)"))
    });
    strings(&dashboard["panels"], "expr").into_iter().map(String::from).chain(variables).collect()
}

/// Returns the selectors in the loaded alert rules, and one for each finding code that they mention.
fn alert_selectors(rules: &Value) -> BTreeSet<String> {
    let expressions = strings(rules, "query").join("\n");
    let mut selectors = captures(r"\b((?:trunkline_\w+|up)(?:\{[^}]*\})?)", &expressions);
    for codes in captures(r#"code[=!]~"([^"]*)""#, &expressions) {
        selectors.extend(codes.split('|').map(|code| format!(r#"trunkline_findings{{code="{code}"}}"#)));
    }
    selectors
}

/// Compares the name, type and labels of every metric with the tables of the reference.
fn assert_documented(metrics: &str) {
    let mut exported: BTreeMap<&str, (&str, BTreeSet<String>)> = BTreeMap::new();
    for family in metrics.split("# HELP ").skip(1) {
        let (name, kind) = family.lines().nth(1).unwrap().strip_prefix("# TYPE ").unwrap().split_once(' ').unwrap();
        let mut labels = captures(r#"[{,](\w+)=""#, family);
        labels.remove("le");
        exported.insert(name, (kind, labels));
    }
    let page = fs::read_to_string(format!("{ROOT}/docs/reference/metrics.md")).unwrap();
    let rows = page.lines().flat_map(|line| match line.split(" | ").collect::<Vec<_>>()[..] {
        [names, kind, labels, _] if names.starts_with("| `") => {
            let names = names.split('`').skip(1).step_by(2);
            names.map(|name| (name, (kind, captures(r"(\w+)", labels)))).collect()
        }
        _ => Vec::new(),
    });
    let documented: BTreeMap<_, _> = rows.collect();
    let names = exported.keys().chain(documented.keys());
    let wrong: BTreeSet<_> = names.filter(|name| exported.get(*name) != documented.get(*name)).collect();
    assert!(wrong.is_empty(), "docs/reference/metrics.md is out of date for {wrong:?}:\n{metrics}");
}

#[test]
fn every_alert_passes_its_unit_test() {
    let read = |name| fs::read_to_string(file(name)).unwrap();
    let tested = captures(r"alertname: (\w+)\s+eval_time: \w+\s+exp_alerts:\s+- ", &read("alerts.test.yml"));
    assert_eq!(captures(r"- alert: (\w+)", &read("alerts.yml")), tested);
    promtool(&["test", "rules", "alerts.test.yml"], "");
}

#[test]
fn prometheus_has_data_for_the_dashboard_and_the_alerts() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let host = &underlay.hosts[0];
    let _dhcp = DhcpServer::dnsmasq_with_defaults(&underlay.store, "192.168.56.100,192.168.56.110,1h").unwrap();
    let flags = |_| "--advertise eth0 --metrics 127.0.0.1:9477 --metrics-endpoints 10".into();
    let cluster = Cluster::start_with(&underlay, &etcd, flags);
    let _dns = DnsServer::start(&cluster.daemons[0], &["--server", "192.168.56.5"]).unwrap();
    let prometheus = Prometheus::start(host);
    host.wire("eth1", &underlay.store, "eth1").unwrap();
    for line in [
        "network create -d macvlan -o parent=eth0 -o dhcp=true -o dns=true lan",
        "network create -d overlay --subnet 10.9.0.0/24 -o floating_ips=10.9.0.100 app",
        "network create -d macvlan -o parent=eth1 --subnet 10.8.0.0/24 broken",
        "run -d --net lan --name web --egress-rate 1gbit sleep 3600",
        "run -d --net app --name db sleep 3600",
        "run -d --net broken --name cache sleep 3600",
    ] {
        cluster.ok(0, line);
    }
    // The dashboard lists findings.
    host.set_down("eth1").unwrap();

    until!(prometheus.has_data("up == 1"));
    let dashboard = dashboard_queries();
    let alerts = alert_selectors(&prometheus.get("rules"));
    assert!(dashboard.len() > 30, "{dashboard:?} {alerts:?}");
    assert!(alerts.len() > 30, "{dashboard:?} {alerts:?}");
    let mut empty = &dashboard | &alerts;
    let deadline = Instant::now() + Duration::from_secs(300);
    while !empty.is_empty() {
        assert!(Instant::now() < deadline, "no data for {empty:#?}");
        // Quantiles need events between two scrapes.
        cluster.ok(0, "run --rm --net app true");
        cluster.ok(0, "exec web dig +tries=1 @169.254.53.53 web localhost");
        std::thread::sleep(Duration::from_secs(5));
        empty.retain(|query| !prometheus.has_data(query));
    }
    for query in [
        r#"trunkline_dns_queries_total{source="local", outcome="answer"} > 0"#,
        r#"sum(trunkline_dns_queries_total{source="upstream"}) == scalar(trunkline_dns_upstream_queries_total) > 0"#,
        r#"trunkline_dhcp_leases{network="lan", state="bound"} == 1"#,
        "trunkline_dhcp_next_expiry_timestamp_seconds - time() > 3000 < 3601",
        r#"trunkline_findings{code="parent_down"} == 1"#,
    ] {
        until(query, || prometheus.has_data(query));
    }

    let metrics = scrape(&cluster.daemons[0]);
    promtool(&["check", "metrics"], &metrics);
    assert_documented(&metrics);
    // The unit tests of the daemon bound the other series.
    let is_fixed = |line: &&str| !["#", "network=", "parent="].iter().any(|part| line.contains(part));
    assert!(metrics.lines().filter(is_fixed).count() < 400, "{metrics}");
}

//! Compares `explain` with the containers' own connections, on the cluster of `cargo xtask demo --web`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde_json::Value;
use testkit::{Host, until};

use crate::fixtures::web_demo::WebDemo;

/// The port on which each container serves.
const PORTS: [(&str, u16); 11] = [
    ("api-1", 8080),
    ("api-2", 8080),
    ("grafana", 3000),
    ("minio", 9000),
    ("nginx", 80),
    ("postgres", 5432),
    ("prometheus", 9090),
    ("redis", 6379),
    ("shop-1", 3000),
    ("shop-2", 3000),
    ("worker", 9100),
];

/// The sources whose route to the destination leads through another network, and that network.
const OTHER_NETWORK: [(&str, &str, &str); 4] = [
    ("nginx.lan", "shop-1:3000", "frontend"),
    ("nginx.frontend", "grafana:3000", "lan"),
    ("api-1.frontend", "postgres:5432", "backend"),
    ("api-1.backend", "shop-1:3000", "frontend"),
];

/// The sample has one of this many rows. It is a prime, so that the sample does not keep to one way of naming.
const STRIDE: usize = 97;
/// The number of rows that are tested at once. Most of a failing row is spent waiting.
const THREADS: usize = 4;

/// One way to name a container.
struct Naming {
    container: String,
    host: String,
    port: u16,
    networks: Vec<String>,
    /// What the user enters.
    text: String,
    /// What an application would connect to. It cannot use an ID.
    target: String,
    /// The forms that belong together, such as the addresses of both ends. The plain name has none.
    form: Option<usize>,
}

fn namings(demo: &WebDemo<'_>) -> Vec<Naming> {
    let listing = demo.cli("node1", "endpoint ls --format json");
    let mut endpoints: Vec<Value> = serde_json::from_slice(&listing.stdout).unwrap();
    endpoints.sort_by_key(|endpoint| endpoint["network"].to_string());

    let mut all = Vec::new();
    for (container, port) in PORTS {
        let own = Vec::from_iter(endpoints.iter().filter(|endpoint| endpoint["name"] == container));
        let host = own[0]["host_name"].as_str().unwrap();
        let networks: Vec<String> = own.iter().map(|endpoint| endpoint["network"].as_str().unwrap().into()).collect();
        let naming = |text: &str, target: &str, form| Naming {
            container: container.into(),
            host: host.into(),
            port,
            networks: networks.clone(),
            text: text.into(),
            target: target.into(),
            form,
        };

        all.push(naming(container, container, None));
        for endpoint in own {
            let qualified = format!("{container}.{}", endpoint["network"].as_str().unwrap());
            let listed = endpoint["addresses"][0].as_str().unwrap();
            let (address, _) = listed.split_once('/').unwrap();
            let id = &endpoint["id"].as_str().unwrap()[..12];
            let forms = [(&*qualified, &*qualified), (address, address), (id, address), (listed, address)];
            for (form, (text, target)) in forms.into_iter().enumerate() {
                all.push(naming(text, target, Some(form)));
            }
        }
    }
    all
}

/// Returns every pair of containers in each form, which is used at either end and at both.
fn rows(namings: &[Naming]) -> Vec<(&Naming, &Naming)> {
    let mut rows = Vec::new();
    for source in namings {
        for destination in namings.iter().filter(|other| other.container != source.container) {
            if source.form.is_none() || destination.form.is_none() || source.form == destination.form {
                rows.push((source, destination));
            }
        }
    }
    rows
}

/// Returns whether the container of `source` can download a file from `authority` within some `seconds`.
fn connects(demo: &WebDemo<'_>, source: &Naming, authority: &str, seconds: u32) -> bool {
    let fetch = format!("busybox timeout {seconds} busybox wget -q -O /dev/null http://{authority}/0");
    demo.cli(&source.host, &format!("exec {} {fetch}", source.container)).status.success()
}

/// Returns a report for which every host has answered. A busy one can miss a deadline, which the report then states.
fn complete_report(demo: &WebDemo<'_>, source: &str, destination: &str) -> Value {
    testkit::wait_for(&format!("a complete report from {source} to {destination}"), || {
        // The page sends the same request, but its server does not run as many at once.
        let output = demo.cli("node1", &format!("explain --format json {source} {destination}"));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        (report["partial"] == false).then_some(report)
    })
}

/// Returns how `explain` contradicts the real connection, if it does.
fn contradiction(demo: &WebDemo<'_>, source: &Naming, destination: &Naming) -> Option<String> {
    let port = destination.port;
    let report = complete_report(demo, &source.text, &format!("{}:{port}", destination.text));
    // Only a connection that is expected to fail is given up on quickly.
    let seconds = if report["verdict"] == "reachable" { 30 } else { 3 };
    let works = connects(demo, source, &format!("{}:{port}", destination.target), seconds);

    let expected = if works { "reachable" } else { "unreachable" };
    let path = format!("{} ({}) to {} ({})", source.text, source.container, destination.text, destination.container);
    if report["verdict"] != expected || (works && !report["fix"].is_null()) {
        return Some(format!("{path} is {expected}, but explain says {}: {}", report["verdict"], report["summary"]));
    }

    // No network needs to change for two containers that share one, and the name in the advice must work.
    let shares_network = source.networks.iter().any(|network| destination.networks.contains(network));
    if works || !shares_network || report["cause"] == "policy_drop" {
        return None;
    }
    let fix = report["fix"].as_str().unwrap();
    let advised = fix.strip_prefix("Use ").filter(|_| fix.ends_with("both are on")).and_then(|it| it.split(' ').next());
    match advised {
        Some(target) if complete_report(demo, &source.text, target)["cause"] == "policy_drop" => None,
        Some(target) if connects(demo, source, target, 30) => None,
        _ => Some(format!("{path} share a network, but the advice is: {fix}")),
    }
}

fn assert_agreement(demo: &WebDemo<'_>, rows: Vec<(&Naming, &Naming)>) {
    let count = rows.len();
    let pending = Mutex::new(rows);
    let take = || pending.lock().pop();
    let contradictions = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((source, destination)) = take() {
                    let found = contradiction(demo, source, destination);
                    contradictions.lock().extend(found);
                }
            });
        }
    });

    let contradictions = contradictions.into_inner();
    assert!(contradictions.is_empty(), "{} of {count} rows:\n{}", contradictions.len(), contradictions.join("\n"));
}

/// Starts the demo, and waits until each host's containers can use the others'.
fn start(desktop: &Host) -> (WebDemo<'_>, Vec<Naming>) {
    let demo = WebDemo::start(desktop);
    let namings = namings(&demo);
    for (source, authority) in [("nginx", "shop-2:3000"), ("api-1", "postgres:5432"), ("api-2", "redis:6379")] {
        let source = namings.iter().find(|naming| naming.text == source).unwrap();
        until!(connects(&demo, source, authority, 3));
    }
    (demo, namings)
}

fn assert_other_network_is_named(demo: &WebDemo<'_>) {
    for (source, destination, network) in OTHER_NETWORK {
        let report = complete_report(demo, source, destination);
        assert_eq!(report["verdict"], "reachable", "{report:#}");
        assert!(report["summary"].as_str().unwrap().contains(&format!("uses network {network}, not")), "{report:#}");
        assert_eq!(report["source"]["network"], network, "{report:#}");
    }
    let direct = complete_report(demo, "nginx.frontend", "shop-1:3000");
    assert!(!direct["summary"].as_str().unwrap().contains("network"), "{direct:#}");
}

fn assert_typos_are_named(demo: &WebDemo<'_>) {
    // The network of worker is internal, that of shop-1 is an overlay with egress, and grafana is on the LAN.
    let mut typos = vec![("worker", "10.20.0.60"), ("host", "redsi")];
    for source in ["worker", "shop-1", "grafana"] {
        typos.extend(["redsi", "redsi.backend", "redis.bakend"].map(|name| (source, name)));
    }
    let mut misses = BTreeMap::new();
    for (source, name) in typos {
        let report = complete_report(demo, source, &format!("{name}:6379"));
        let is_first = report["summary"].as_str().unwrap().starts_with("No container has");
        if !is_first || report.to_string().contains("upstream") {
            misses.insert((source, name), format!("{} {}", report["summary"], report["fix"]));
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");

    let public = complete_report(demo, "worker", "www.example.com:80");
    assert!(public["summary"].as_str().unwrap().contains("internal"), "{public:#}");
    assert!(!public.to_string().contains("upstream"), "{public:#}");
    // This container exists, but is on another network.
    let hidden = complete_report(demo, "worker", "shop-1.frontend.internal:3000");
    assert!(!hidden.to_string().contains("No container has"), "{hidden:#}");

    let error = String::from_utf8(demo.cli("node1", "explain wroker redis:6379").stderr).unwrap();
    assert!(error.lines().next().unwrap().contains("no container or host has that name"), "{error}");
    let error = String::from_utf8(demo.cli("node1", "explain worker 10.20.0.300:6379").stderr).unwrap();
    assert!(error.contains("10.20.0.300 is not a valid IP address"), "{error}");
    for host in demo.sockets.keys() {
        let status = String::from_utf8(demo.cli(host, "status").stdout).unwrap();
        assert!(!status.contains("DNS server"), "{status}");
    }
}

#[test]
fn sample_of_verdicts_agrees_with_real_connections() {
    let desktop = Host::new("desktop").unwrap();
    let (demo, namings) = start(&desktop);

    // The most likely mistakes are those about a source that has several networks.
    let mut sample = Vec::from_iter(rows(&namings).into_iter().step_by(STRIDE));
    let shop = namings.iter().find(|naming| naming.text == "shop-1").unwrap();
    sample.extend(namings.iter().filter(|naming| naming.container == "api-1").map(|source| (source, shop)));
    // The same goes for a destination that has several, of which the source is on only one.
    for (source, destination) in [("worker", "api-1"), ("shop-1", "nginx")] {
        let source = namings.iter().find(|naming| naming.text == source).unwrap();
        sample.extend(namings.iter().filter(|naming| naming.container == destination).map(|naming| (source, naming)));
    }
    assert_agreement(&demo, sample);

    assert_other_network_is_named(&demo);
    assert_typos_are_named(&demo);
}

#[test]
fn every_verdict_agrees_with_the_real_connection() {
    let desktop = Host::new("desktop").unwrap();
    let (demo, namings) = start(&desktop);
    assert_agreement(&demo, rows(&namings));
}

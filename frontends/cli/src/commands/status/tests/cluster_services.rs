//! Tests the table of services in a cluster.

use super::*;

/// Returns a cluster whose `hosts` all have services with the same `names`.
fn cluster(hosts: usize, names: &[impl AsRef<str>]) -> Value {
    let mut endpoints = Vec::new();
    let mut services = Vec::new();
    for (index, name) in names.iter().map(AsRef::as_ref).enumerate() {
        for host in 1..=hosts {
            let address = format!("10.9.{host}.{}", index + 1);
            let mut endpoint = endpoint(name, host, 1, &format!("{address}/16"));
            endpoint["id"] = json!(id(endpoints.len()));
            services.push(json!({"name": name, "host": id(host), "endpoint": endpoint["id"], "state": "running",
                "url": format!("http://{address}"), "address": address, "open": [{"to": "lan", "ports": "80"}]}));
            endpoints.push(endpoint);
        }
    }

    let users: Vec<_> = (1..=hosts).map(|host| (host, "eth0")).collect();
    let networks = vec![network(1, "lan", "10.9.0.0/16", 60_000, &users)];
    let mut all = topology((1..=hosts).map(host).collect(), networks, endpoints);
    all["services"] = json!(services);
    all
}

fn numbered(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("s{number}")).collect()
}

fn set_state(all: &mut Value, host: usize, state: &str) {
    for service in all["services"].as_array_mut().unwrap().iter_mut().filter(|service| service["host"] == id(host)) {
        service["state"] = json!(state);
    }
}

/// Returns the table, from its headings to its notes.
fn table(text: &str) -> Vec<&str> {
    text.lines().skip_while(|line| !line.starts_with("SERVICE ")).take_while(|line| !line.is_empty()).collect()
}

fn rows_of(text: &str, host: &str) -> usize {
    table(text).iter().filter(|row| row.split_whitespace().nth(3) == Some(host)).count()
}

fn on_terminal(all: &Value, selection: &Selection, columns: usize) -> String {
    let topology = serde_json::from_str(&all.to_string()).unwrap();
    Terminal { color: false, width: None }.render(&render(&status(), Some(&topology), selection, false, Some(columns)))
}

#[test]
fn table_names_the_hosts_and_the_tree_keeps_only_the_namesake_with_a_problem() {
    let mut all = cluster(2, &["web"]);
    set_state(&mut all, 2, "problem");
    all["endpoints"][1]["findings"] = json!([finding("interface_missing", "endpoint", "web", "it is missing", 2)]);

    let text = show(&all, &Selection::default());
    assert_eq!(
        table(&text),
        [
            "SERVICE  URL              STATE    HOST  ADDRESS   OPEN TO",
            "web      http://10.9.1.1  running  h1    10.9.1.1  LAN: 80",
            "web      http://10.9.2.1  problem  h2    10.9.2.1  LAN: 80",
        ]
    );
    assert!(text.contains("─ web  10.9.2.1"), "{text}");
    assert!(!text.contains("─ web  10.9.1.1"), "{text}");
}

#[test]
fn host_flag_selects_rows() {
    let only = |name: &str| Selection { host: Some(name.into()), ..Selection::default() };
    let mut all = cluster(2, &["web"]);
    let text = show(&all, &only("h2"));
    assert_eq!((rows_of(&text, "h1"), rows_of(&text, "h2")), (0, 1), "{text}");

    all["services"].as_array_mut().unwrap().pop();
    assert_eq!(table(&show(&all, &only("h2"))), [""; 0]);
}

#[test]
fn large_table_is_folded_around_its_problems_and_silent_hosts() {
    let mut all = cluster(100, &numbered(10));
    all["services"][978]["state"] = json!("unhealthy");
    set_state(&mut all, 90, "unknown");
    all["hosts"][89]["unavailable"] = json!("request timed out");

    let text = show(&all, &Selection::default());
    assert_eq!(["h1", "h2", "h50", "h79", "h90"].map(|host| rows_of(&text, host)), [5, 5, 0, 1, 5], "{text}");
    assert_eq!(table(&text).last(), Some(&"Add --all to see 940 more."));
    assert!(text.contains("1 service unhealthy, 10 services unknown"), "{text}");
    // The tree still counts the containers that it leaves to the table.
    assert!(text.contains("10.0.0.2  10 containers"), "{text}");
    assert!(text.contains("… 89 more hosts with 890 containers"), "{text}");

    assert_eq!(table(&show(&all, &Selection { all: true, ..Selection::default() })).len(), 1001);
    assert_eq!(rows_of(&show(&all, &Selection { host: Some("h50".into()), ..Selection::default() }), "h50"), 10);
}

#[test]
fn folding_shares_the_rows_between_hosts_but_never_hides_a_problem() {
    let mut all = cluster(2, &numbered(70));
    set_state(&mut all, 2, "unknown");
    let text = show(&all, &Selection::default());
    assert_eq!((rows_of(&text, "h1"), rows_of(&text, "h2")), (30, 30), "{text}");

    set_state(&mut all, 2, "exited");
    assert_eq!(rows_of(&show(&all, &Selection::default()), "h2"), 70);
}

#[test]
fn narrow_terminal_keeps_the_hosts_apart() {
    let mut all = cluster(2, &["paperless-webserver-1"]);
    all["hosts"][0]["name"] = json!("attic.servers.home.example.com");
    all["hosts"][1]["name"] = json!("cellar.servers.home.example.com");
    assert_eq!(
        table(&on_terminal(&all, &Selection::default(), 60)),
        [
            "SERVICE     URL              STATE    HOST",
            "paperless…  http://10.9.1.1  running  attic.servers.home.ex…",
            "paperless…  http://10.9.2.1  running  cellar.servers.home.e…",
            "Add --all to see the addresses and open ports.",
        ]
    );
    let expanded = on_terminal(&all, &Selection { all: true, ..Selection::default() }, 60);
    assert!(expanded.contains("\n  10.9.2.1; LAN: 80\n"), "{expanded}");

    all["hosts"][0]["name"] = json!("server-in-the-rack-in-the-cellar-1");
    all["hosts"][1]["name"] = json!("server-in-the-rack-in-the-cellar-2");
    assert_eq!(rows_of(&on_terminal(&all, &Selection::default(), 60), "server-in-the-rack-in-the-cellar-2"), 1);
}

#[test]
fn unprivileged_user_finds_the_containers_of_other_hosts_in_the_tree() {
    let mut all = cluster(2, &["web"]);
    all["redacted"] = json!(true);
    all["services"].as_array_mut().unwrap().pop();

    let text = show(&all, &Selection::default());
    assert_eq!(table(&text).last(), Some(&"Run with sudo to see the services of other hosts."));
    assert!(text.contains("─ web  10.9.2.1"), "{text}");
}

//! Multi-host operations: settings, listings, underlay checks, metrics and store migration.

use std::fs;
use std::path::Path;

use testkit::{ConsulOptions, ConsulServer, Host, Ping, StoreServer, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss, gossips_with};
use crate::fixtures::host::unwrapped;

fn lines(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split("   ").map(str::trim).filter(|cell| !cell.is_empty()).collect()).collect()
}

fn rows_with(text: &str, args: &[&str]) -> usize {
    lines(text).iter().filter(|row| args.iter().all(|word| row.iter().any(|cell| cell == word))).count()
}

#[test]
fn listings_show_cluster_state() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(1, "exec c1 ping -c 1 10.9.0.10");

    let hosts = cluster.ok(0, "host ls");
    assert!(hosts.starts_with("NAME      ID             STATUS    ADDRESS"), "{hosts}");
    assert_eq!(rows_with(&hosts, &["h0 *", "alive", "192.168.56.11", "1"]), 1, "{hosts}");
    assert_eq!(rows_with(&hosts, &["h1", "alive", "192.168.56.12", "1"]), 1, "{hosts}");
    let peers = cluster.ok(0, "peers --check net");
    let mac = "02:42:0a:09:00:0b";
    assert_eq!(rows_with(&peers, &["c1", "h1", "10.9.0.11", mac, "192.168.56.12"]), 1, "{peers}");
    assert_eq!(lines(&peers).len(), 2, "{peers}");
    let endpoints = cluster.ok(0, "endpoint ls --filter host=h1");
    assert_eq!(rows_with(&endpoints, &["c1", "net", "10.9.0.11/24", "h1"]), 1, "{endpoints}");
    assert_eq!(rows_with(&cluster.ok(1, "network ls"), &["net", "overlay", "global"]), 1);
    let shown = |field: &str| cluster.ok(0, &format!("network inspect -f {{{{.{field}}}}} net"));
    assert_eq!((shown("vni"), shown("vtep"), shown("peers")), ("256".into(), "192.168.56.11".into(), "1".into()));
    assert!(Path::new(&shown("netns")).exists());
    let status = cluster.ok(0, "status --verbose");
    for part in
        ["etcd://192.168.56.5:2379 (reachable since ", "VTEP 192.168.56.11", "veth, vxlan ready", "c1  10.9.0.11"]
    {
        assert!(status.contains(part), "{part} in:\n{status}");
    }
    assert!(status.contains("✓ h1  192.168.56.12\n"), "{status}");

    // Active hosts cannot be removed, and unknown names are rejected.
    cluster.assert_fails(0, "host rm h0", &["[host_active]", "h0", "local host"]);
    cluster.assert_fails(0, "host rm h1", &["[host_active]", "h1", "alive"]);
    cluster.assert_fails(0, "host rm nobody", &["[host_not_found]", "nobody", "host ls"]);
    cluster.assert_fails(0, "peers nothing", &["[network_not_found]", "nothing"]);

    // A host without containers can be switched off without alarming anyone.
    cluster.ok(1, "rm -f c1");
    cluster.daemons[1].stop().unwrap();
    until!(cluster.host_status(0, 1) == "stopped");
    cluster.ok(0, "check");
    let status = cluster.ok(0, "status");
    assert!(status.contains("· h1  192.168.56.12  shut down"), "{status}");
    assert!(!status.contains("partial"), "{status}");
}

#[test]
fn peer_check_detects_blocked_ports_and_small_mtu() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    until!(cluster.host_status(0, 1) == "alive");
    let good = cluster.ok(0, "check --peers");
    assert!(good.contains("underlay (h1)"), "{good}");

    let filter = |rules: &str| {
        let table = format!("table ip f {{ chain c {{ type filter hook input priority 0; {rules}; }}; }}");
        underlay.hosts[1].run("nft", [table]).unwrap();
    };
    let is_blocked = |text: &str, port| text.lines().any(|line| line.contains("vxlan_blocked") && line.contains(port));
    filter("udp dport 4789 drop");
    let output = cluster.cli(0, "check --peers");
    assert_eq!(output.code(), Some(1), "{output}");
    assert!(is_blocked(&output.stdout, "4789"), "{output}");
    assert!(output.stderr.contains("found 1 problem"), "{output}");
    // No overlay uses the port yet.
    cluster.ok(0, "check");
    underlay.hosts[1].run("nft", ["delete table ip f"]).unwrap();

    // Dropping VXLAN packets that carry IPv4 TCP simulates a NIC that corrupts their checksums.
    let rules = [
        ("udp dport 4789 @th,224,16 0x0800 @th,312,8 6 drop", "vxlan_transfer_failed"),
        ("tcp dport 7947 reject with tcp reset", "peer_query_failed"),
    ];
    for (rule, code) in rules {
        filter(rule);
        assert_eq!(cluster.cli(0, "check --peers --format {{.Code}}").stdout.trim(), code);
        underlay.hosts[1].run("nft", ["delete table ip f"]).unwrap();
    }

    // Each VXLAN port in use is checked separately.
    for (name, port) in [("usual", 4789), ("moved", 4790)] {
        cluster.ok(0, &format!("network create -d overlay -o vxlan_port={port} {name}"));
    }
    // The other host has 16 slots for tests, so each test must free its slot when it ends.
    for _ in 0..17 {
        drop(cluster.ok(0, "check --peers"));
    }
    filter("udp dport 4790 drop");
    let output = cluster.cli(0, "check --peers");
    assert!(is_blocked(&output.stdout, "4790"), "{output}");
    assert!(output.stderr.contains("found 1 problem"), "{output}");
    underlay.hosts[1].run("nft", ["delete table ip f"]).unwrap();
    cluster.ok(0, "network rm moved");

    // Longer packets are batches of segments that fit, and dropping them would stall the transfer test.
    filter("udp dport 4789 ip length 1401-1500 drop");
    let output = cluster.cli(0, "check --peers");
    assert!(output.stdout.contains("path_mtu_too_small"), "{output}");
    advice::run(&cluster.daemons[0], &output.stdout.replace("NETWORK", "usual"), "-o mtu=1350");
    cluster.ok(0, "check --peers");
    cluster.ok(0, "network create -d overlay -o encrypted secure");
    let output = cluster.cli(0, "check --peers");
    assert!(output.stdout.contains("path_mtu_too_small"), "the encrypted overlay needs the full size: {output}");
    cluster.ok(0, "network rm usual");

    // An encrypted overlay has no tunnel before its first containers.
    cluster.ok(0, "check --peers");
    filter("udp dport 4799 drop");
    let output = cluster.cli(0, "check --peers");
    assert_eq!(rows_with(&output.stdout, &["h1", "wireguard_peer_unreachable"]), 1, "{output}");
}

/// Simulates a DHCP renewal that changes the host's address while the daemon and containers keep running.
#[test]
fn overlay_recovers_after_host_address_change() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let address = |verb: &str, address: &str| {
        underlay.hosts[1].run("ip", ["address", verb, address, "dev", "eth0"]).unwrap();
    };
    address("del", "192.168.56.12/24");
    address("add", "192.168.56.22/24");
    until!(cluster.cli(0, "exec c0 ping -c 1 -W 1 10.9.0.11").success());
    until!(cluster.cli(1, "exec c1 ping -c 1 -W 1 10.9.0.10").success());
    assert!(cluster.ok(0, "host ls").contains("192.168.56.22"));
    // Serf lets the other hosts accept the new address only a minute later, once they have forgotten the old one.
    until!(gossips_with(&cluster.daemons[1], "192.168.56.22") && gossips_with(&cluster.daemons[1], "192.168.56.11"));
}

#[test]
fn metrics_are_served_on_unix_socket_and_tcp() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let store = etcd.url();
    let host = Host::new("h9").unwrap();
    host.plug(&underlay.switch, "eth0", &testkit::Port::Plain).unwrap();
    host.add_address("eth0", "192.168.56.99/24").unwrap();
    let arguments = ["--store", &store, "--host-name", "h9", "--metrics", "192.168.56.99:9100"];
    let daemon = TestDaemon::start_with(&host, &arguments).unwrap();
    let get = |url: &str| underlay.hosts[0].run("curl", ["-fsS", url]).unwrap().stdout;
    until!(get("http://192.168.56.99:9100/metrics").contains("trunkline_hosts{state=\"alive\"} 3\n"));
    for sample in ["store_state{state=\"reachable\"} 1", "store_state{state=\"full\"} 0", "store_epoch 1"] {
        until!(get("http://192.168.56.99:9100/metrics").contains(&format!("trunkline_{sample}\n")));
    }
    let other = underlay.hosts[0].output("curl", ["-fsS", "http://192.168.56.99:9100/v1/status"]).unwrap();
    assert!(!other.success(), "the metrics port exposes the API: {other}");
    let socket = cluster.daemons[0].socket().display().to_string();
    let local = ["-fsS", "--unix-socket", &socket, "http://trunkline/metrics"];
    let text = underlay.hosts[0].run("curl", local).unwrap().stdout;
    for line in [
        "trunkline_networks 1",
        "trunkline_endpoints 1",
        "trunkline_remote_endpoints 1",
        "trunkline_peers 1",
        "trunkline_overlays 1",
        "trunkline_store_reachable 1",
        "trunkline_attach_seconds_count 1",
        "trunkline_events_total{object=\"endpoint\",action=\"connect\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in:\n{text}");
    }
    for name in ["trunkline_gossip_members", "process_resident_memory_bytes", "process_cpu_seconds_total"] {
        assert!(text.contains(&format!("# TYPE {name} ")), "{name} in:\n{text}");
        assert!(text.lines().any(|line| line.starts_with(name)), "{name} in:\n{text}");
    }
    // Each metric family is declared only once.
    let mut families: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    let all = families.len();
    families.sort_unstable();
    families.dedup();
    assert_eq!(families.len(), all);
    drop(daemon);
}

#[test]
fn migration_to_etcd_loses_no_packets() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    migrate_to(&underlay, &etcd.url());
}

#[test]
fn migration_to_consul_loses_no_packets() {
    let underlay = Underlay::new(2);
    let consul = ConsulServer::start_with(underlay.site(0), ConsulOptions::default()).unwrap();
    migrate_to(&underlay, &consul.url());
}

/// Migrates a host from its embedded store to `store`, adds a second host, and migrates back.
fn migrate_to(underlay: &Underlay, store: &str) {
    let host = &underlay.hosts[0];
    let directory = tempfile::tempdir().unwrap();
    let settings = directory.path().join("trunkline.toml");
    fs::write(&settings, "host_name = 'h0'\nadvertise = 'eth0'\n").unwrap();
    let mut daemon = TestDaemon::start_with(host, &["--config", &settings.display().to_string()]).unwrap();
    let ok = |daemon: &TestDaemon<'_>, line: &str| daemon.ok(line.split_whitespace()).unwrap();
    ok(&daemon, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    ok(
        &daemon,
        "network create -d macvlan --subnet 192.168.56.0/24 --ip-range 192.168.56.128/25 -o parent=eth0 -o \
         host_access=true lan",
    );
    ok(&daemon, "run -d --net net --net lan --ip 10.9.0.10 --name a sleep 3600");
    ok(&daemon, "run -d --net net --name b sleep 3600");
    let lan = ok(&daemon, "endpoint ls --filter name=a --filter network=lan --format {{.addresses}}");
    let before = ok(&daemon, "endpoint ls --format json");
    let args = ["exec", "b", "ping"].map(str::to_owned).into_iter().chain(Ping::arguments("10.9.0.10", 120));
    let mut ping = Ping::start_command(host, daemon.cli_command(args)).unwrap();
    assert!(ping.wait_for(5));

    let file = directory.path().join("records").display().to_string();
    ok(&daemon, &format!("store export {file}"));
    let rejected = daemon.cli(["store", "export", &file]).unwrap();
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("already exists"), "{rejected}");
    let written = ok(&daemon, &format!("store import --store {store} {file}"));
    assert!(written.contains("records written, 0 unchanged"), "{written}");
    // Importing is idempotent.
    assert!(ok(&daemon, &format!("store import --store {store} {file}")).starts_with("0 records written"));
    fs::write(&settings, format!("host_name = 'h0'\nadvertise = 'eth0'\nstore = '{store}'\n")).unwrap();
    daemon.restart().unwrap();
    assert!(ping.wait_for(20));
    assert!(unwrapped(&ok(&daemon, "status --verbose")).contains(&format!("{store} (reachable")));
    assert_eq!(ok(&daemon, "endpoint ls --format json"), before);
    assert_eq!(ok(&daemon, "check --format json"), "[]");
    assert_no_packet_loss(ping);

    // A second host can now join the migrated network.
    let arguments = ["--store", store, "--advertise", "eth0", "--host-name", "h1"];
    let other = TestDaemon::start_with(&underlay.hosts[1], &arguments).unwrap();
    until!(other.cli(["network", "inspect", "net"]).unwrap().success());
    ok(&other, "run -d --net net --name c sleep 3600");
    ok(&other, "exec c ping -c 1 10.9.0.10");
    let taken = other.cli("run -d --net net --ip 10.9.0.10 --name d sleep 3600".split(' ')).unwrap();
    assert!(!taken.success(), "{taken}");
    assert!(taken.stderr.contains("10.9.0.10"), "{taken}");
    assert!(lan.contains("192.168.56."), "{lan}");
    ok(&daemon, "rm -f a");
    until!(other.cli("run -d --net net --ip 10.9.0.10 --name d sleep 3600".split(' ')).unwrap().success());

    // Migrate back to the embedded store, which still has stale records for `a`.
    let file = format!("{file}-back");
    let own = format!("redb:{}/trunkline.redb", daemon.state_dir().display());
    ok(&daemon, &format!("store export {file}"));
    let rejected = daemon.cli(["store", "import", "--replace", "--store", store, &file]).unwrap();
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("in use by running hosts"), "{rejected}");
    daemon.stop().unwrap();
    let rejected = daemon.cli(["store", "import", "--merge", "--store", &own, &file]).unwrap();
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("conflicting records"), "{rejected}");
    ok(&daemon, &format!("store import --replace --store {own} {file}"));
    fs::write(&settings, "host_name = 'h0'\nadvertise = 'eth0'\n").unwrap();
    daemon.launch().unwrap();
    assert_eq!(ok(&daemon, "endpoint ls --format {{.name}}"), "b");
    assert_eq!(ok(&daemon, "check --format json"), "[]");
    // Importing can also create a new store file.
    ok(&daemon, &format!("store import --store redb:{}/new.redb {file}", directory.path().display()));
}

#[test]
fn daemon_starts_during_store_outage() {
    let underlay = Underlay::new(1);
    let mut etcd = underlay.etcd(1);
    etcd.members[0].stop().unwrap();
    let cluster = Cluster::start(&underlay, &etcd);
    assert!(cluster.ok(0, "status").contains("unreachable since "));
    assert!(cluster.ok(0, "parent ls").contains("eth0"));
    assert_eq!(cluster.ok(0, "network ls -q"), "");
    cluster.assert_fails(0, "network create -d overlay net", &["[store_unreachable]", "net"]);
    etcd.members[0].launch().unwrap();
    until!(cluster.ok(0, "status --verbose").contains("(reachable since ") && cluster.host_status(0, 0) == "alive");
    until!(cluster.cli(0, "network create -d overlay --internal net").success());
}

#[test]
fn daemon_rejects_invalid_settings() {
    let underlay = Underlay::new(1);
    let host = &underlay.hosts[0];
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("state");
    let program = testkit::program().unwrap().display().to_string();
    for (flags, parts) in [
        ("--store zookeeper://h:1", vec!["setting store in the command line", "etcd://HOST:PORT"]),
        ("--store etcd://me:secret@192.168.56.5", vec!["--store-password-file"]),
        ("--store etcd://192.168.56.5 --store-ca /no/ca.pem", vec!["setting store_ca", "/no/ca.pem", "No such file"]),
        ("--store etcd://192.168.56.5 --store-ca /etc/hosts", vec!["/etc/hosts"]),
        ("--store etcd://192.168.56.5 --advertise eth7", vec!["setting advertise", "eth7 not found"]),
        ("--store etcd://192.168.56.5 --advertise lo", vec!["setting advertise", "lo has no routable"]),
        ("--store etcd://192.168.56.5 --advertise 192.168.56.99", vec!["not assigned to this host"]),
        ("--store etcd://10.77.0.1", vec!["setting advertise", "set --advertise"]),
        ("--store etcd://192.168.56.5 --bind 192.168.56.11:70000", vec!["setting bind", "IP:PORT"]),
        ("--store etcd://192.168.56.5 --bind 192.168.56.99", vec!["setting bind", "192.168.56.99 is not assigned"]),
        ("--store etcd://192.168.56.5 --keyring /no/keys", vec!["setting keyring", "/no/keys"]),
        ("--store etcd://192.168.56.5 --keyring /etc/passwd", vec!["setting keyring", "JSON array"]),
        ("--metrics 10.0.0.1:9100", vec!["setting metrics", "10.0.0.1:9100"]),
        ("--host-name a/b", vec!["setting host_name"]),
    ] {
        // A daemon that accepts the settings would never exit.
        let args = ["60", &program, "daemon", "--run-dir", "RUN", "--state-dir", "STATE"];
        let args = args.into_iter().chain(flags.split(' ')).map(|word| match word {
            "RUN" => directory.path().join("run").display().to_string(),
            "STATE" => state.display().to_string(),
            word => word.to_owned(),
        });
        let output = host.output("timeout", args).unwrap();
        assert_eq!(output.code(), Some(1), "{output}");
        let line = output.messages().pop().unwrap_or_default();
        assert!(line.starts_with("trunkline: "), "{parts:?} in {output}");
        assert!(parts.iter().all(|part| line.contains(part)), "{parts:?} in {output}");
        assert!(!output.stderr.contains("secret"), "{output}");
        assert!(!flags.contains("--metrics") || !state.exists(), "{output}");
        assert!(!directory.path().join("run/trunkline.sock").exists(), "{output}");
    }
}

#[test]
fn user_who_takes_its_ports_does_not_keep_the_daemon_down() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start_with(&underlay, &etcd, |_| "--metrics 127.0.0.1:9555".into());
    let host = &underlay.hosts[0];
    cluster.daemons[0].stop().unwrap();
    let gossip = host.enter(|| std::net::UdpSocket::bind("192.168.56.11:7946").unwrap()).unwrap();
    let metrics = host.enter(|| std::net::TcpListener::bind("127.0.0.1:9555").unwrap()).unwrap();

    cluster.daemons[0].launch().unwrap();
    until!(cluster.cli(0, "network create -d overlay --internal net").success());
    cluster.ok(0, "run --rm --net net true");
    let found = cluster.ok(0, "check");
    assert!(found.contains("failed to listen for gossip"), "{found}");
    assert!(found.contains("192.168.56.11:7946 (UDP)"), "{found}");

    drop((gossip, metrics));
    until!(gossips_with(&cluster.daemons[0], "192.168.56.12"));
    until!(cluster.cli(0, "check --peers").success());
    assert!(!cluster.ok(0, "check").contains("gossip"));
    until!(host.output("curl", ["-sf", "http://127.0.0.1:9555/metrics"]).unwrap().success());
}

#[test]
fn each_host_reaches_its_own_containers() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let options = "-d macvlan -o parent=eth0 -o host_access=true --subnet 192.168.77.0/24";
    cluster.ok(0, &format!("network create {options} lan"));
    cluster.wait_for_network(1, "lan");
    // Host access to a remotely created network needs local approval. Otherwise, anyone with write access to the store
    // could redirect this host's traffic.
    let rejected = cluster.cli(1, "run -d --net lan --name c1 sleep 3600");
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains("--host-access 192.168.77.0/24"), "{rejected}");
    underlay.hosts[1].run("ip", ["address", "add", "192.168.77.201/24", "dev", "eth0"]).unwrap();
    let own = |host: usize| {
        let shown: serde_json::Value = serde_json::from_str(&cluster.ok(host, "network inspect lan")).unwrap();
        shown[0]["host_addresses"].clone()
    };
    assert_eq!(own(0).as_array().map(Vec::len), Some(0));
    for host in [0, 1] {
        cluster.ok(host, &format!("run -d --net lan --ip 192.168.77.{} --name c{host} sleep 3600", 10 + host));
    }
    assert_ne!(own(0), own(1));
    for host in [0, 1] {
        let address = own(host)[0].as_str().unwrap().to_owned();
        underlay.hosts[host].run("ping", ["-c", "1", &format!("192.168.77.{}", 10 + host)]).unwrap();
        cluster.ok(host, &format!("exec c{host} ping -c 1 {address}"));
        until!(cluster.cli(host, "check").success());
    }
    cluster.ok(0, "exec c0 ping -c 1 192.168.77.11");
    for host in [0, 1] {
        cluster.ok(host, &format!("rm -f c{host}"));
    }
    until!(cluster.cli(0, "network rm lan").success());
    for host in &underlay.hosts {
        until!(host.links().unwrap() == ["lo", "eth0"]);
    }
}

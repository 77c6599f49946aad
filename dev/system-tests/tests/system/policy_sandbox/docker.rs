//! Docker's labels, its egress interface on `docker_gwbridge`, and the interfaces of its other drivers.

use std::net::IpAddr;

use serde_json::{Value, json};
use testkit::until;

use super::{
    ALLOWED, DENIED, LAN, OVERLAY, POLICY, apply, count_leaks, create_network, findings, is_answered, leaks, reaches,
    run_in, try_apply,
};
use crate::fixtures::testbed::{Container, EXTERNAL_NAME, HOST_ADDRESS, INTERNET, Runtime, Testbed};

fn start(bed: &Testbed<'_>, name: &str, network: &str, flags: &str) -> Container {
    bed.runtime.start(name, network, &[flags.to_owned()]).unwrap();
    bed.runtime.container(name)
}

fn view(bed: &Testbed<'_>, filter: &str) -> Value {
    let listed = bed.trunkline(&format!("endpoint ls --format json --filter {filter}")).unwrap();
    serde_json::from_str::<Value>(&listed).unwrap()[0].clone()
}

/// Returns the name and the address of the interface that has the default route.
fn egress(container: &Container) -> (String, IpAddr) {
    let route = container.ip(&format!("route get {}", INTERNET[0])).remove(0);
    (route["dev"].as_str().unwrap().to_owned(), route["prefsrc"].as_str().unwrap().parse().unwrap())
}

fn assert_isolated(bed: &Testbed<'_>, container: &Container) {
    until!(reaches(container, INTERNET[0], ALLOWED));
    assert!(!reaches(container, INTERNET[0], DENIED));
    assert_eq!(leaks(bed), 0);
}

#[test]
fn docker_egress_interface_is_covered_from_outside() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "app", "overlay", OVERLAY);
        let ports = format!("--publish={ALLOWED}:{ALLOWED} --publish={DENIED}:{DENIED}");
        let db = start(bed, "db", "app", &format!("--label=app=db --label=db.password=hunter2 {ports}"));
        let other = start(bed, "other", "app", "");
        until!(view(bed, "name=db")["labels"] == json!({ "app": "db", "db.password": "<omitted>" }));
        // Docker blocks traffic between the bridge's ports by default, but a user can allow it.
        bed.host.run("iptables", ["-I", "FORWARD", "-i", "docker_gwbridge", "-j", "ACCEPT"]).unwrap();
        let (link, address) = egress(&db);
        let (_, other_address) = egress(&other);
        let from_lan = |port| bed.router.enter(|| is_answered(HOST_ADDRESS, port)).unwrap();
        let from_host = |port| bed.host.enter(|| is_answered(address, port)).unwrap();
        assert!(!reaches(&other, address, DENIED));
        let paths: [(&str, &dyn Fn() -> bool); 3] = [
            ("published port", &|| from_lan(DENIED)),
            ("from the host", &|| from_host(DENIED)),
            ("to the host", &|| reaches(&db, HOST_ADDRESS, 9)),
        ];
        for (name, is_open) in &paths {
            testkit::until(name, is_open);
        }

        apply(bed, POLICY);
        count_leaks(bed);
        until!(from_lan(ALLOWED) && from_host(ALLOWED));
        for (name, is_open) in &paths {
            assert!(!is_open(), "{name}");
        }
        assert_isolated(bed, &db);
        bed.trunkline("check").unwrap();

        // Only containers' names resolve. The mark gets a query past the redirect, as if the DNS server were down.
        until!(!db.resolve("other").is_empty() && !other.resolve(EXTERNAL_NAME).is_empty());
        assert!(db.resolve(EXTERNAL_NAME).is_empty());
        run_in(&db, "nft 'table ip t { chain c { type filter hook output priority -400; meta mark set 53; }; }'");
        let dig = format!("for t in notcp tcp; do dig +$t +tries=1 @127.0.0.11 {EXTERNAL_NAME} || :; done");
        assert!(!run_in(&db, &dig).contains(INTERNET[0]));
        run_in(&db, "nft delete table ip t");

        // A firewall reload opens nothing, even before the daemon restores its table.
        let signal =
            |name| bed.host.run("busybox", ["kill", name, bed.daemon.pid().unwrap().to_string().as_str()]).unwrap();
        signal("-STOP");
        let tables = ["bridge trunkline-docker-ports", "inet trunkline-docker-ports"];
        bed.host.run("nft", [tables.map(|table| format!("delete table {table};")).concat()]).unwrap();
        let open = Vec::from_iter(paths.iter().filter(|(_, is_open)| is_open()).map(|(name, _)| name));
        let leaked = reaches(&db, INTERNET[0], DENIED);
        let reached_neighbor = reaches(&db, other_address, DENIED) || reaches(&other, address, DENIED);
        signal("-CONT");
        assert!(open.is_empty(), "{open:?}");
        assert!(!reached_neighbor);
        assert!(!leaked, "{open:?}");
        assert_isolated(bed, &db);

        // The container cannot divert its neighbor's traffic with a forged ARP request or source MAC address.
        until!(reaches(&other, INTERNET[0], ALLOWED));
        let mac = |container: &Container| {
            let interface = container.interfaces().into_iter().find(|it| it.name == egress(container).0).unwrap();
            interface.mac.parse::<model::MacAddr>().unwrap()
        };
        let entries = || {
            let line = format!("ip neighbor show {other_address} | cut -d' ' -f5; bridge fdb | grep {}", mac(&other));
            bed.host.run("sh", ["-c", line.as_str()]).unwrap().stdout
        };
        let before = entries();
        db.netns.send(&link, &packet::announcement(mac(&db), other_address)).unwrap();
        db.netns.send(&link, &packet::announcement(mac(&other), address)).unwrap();
        until!(reaches(&db, INTERNET[0], ALLOWED));
        assert_eq!(entries(), before);

        // A policy for an internal network leaves the egress of the container's other overlay alone.
        create_network(bed, "back", "overlay", "--subnet=10.8.0.0/24 --internal");
        let on_back = POLICY.replace("{name: db}", "{name: back}").replace("{matchLabels: {app: db}}", "{}");
        apply(bed, &format!("{on_back}  networks: [back]\n"));
        bed.runtime.connect("other", "back").unwrap();
        bed.trunkline("check").unwrap();
        bed.trunkline("policy rm back").unwrap();

        // CAP_NET_ADMIN helps neither by removing rules nor by changing the address.
        let gateway = db.ip("route show default")[0]["gateway"].as_str().unwrap().to_owned();
        let spare = format!("{}200", gateway.strip_suffix('1').unwrap());
        run_in(
            &db,
            &format!("ip address add {spare}/16 dev {link}; ip route replace default via {gateway} src {spare}"),
        );
        assert!(!reaches(&db, INTERNET[0], DENIED));
        assert!(leaks(bed) == 0);

        // Docker replaces the interface while the container is on a network with a gateway.
        bed.runtime.connect("db", "bridge").unwrap();
        until!(findings(bed).contains("interface_unprotected"));
        assert_eq!(view(bed, "name=db")["policy"]["unprotected"], json!([egress(&db).0]));
        apply(bed, &format!("{POLICY}  networks: [app]\n"));
        assert!(!findings(bed).contains("interface_unprotected"));
        assert!(try_apply(bed, POLICY).unwrap_err().0.contains("spec.networks"));
        let late = start(bed, "late", "app", "");
        until!(reaches(&other, INTERNET[0], ALLOWED) && reaches(&late, INTERNET[0], ALLOWED));
        bed.runtime.disconnect("db", "bridge").unwrap();
        assert_isolated(bed, &db);
        // The next interface would be blocked even if the daemon were down.
        assert!(
            bed.host
                .run("nft", ["list set inet trunkline-docker-ports held_bridges"])
                .unwrap()
                .stdout
                .contains("docker_gwbridge")
        );
        bed.trunkline("check").unwrap();

        // Administrators save the ruleset, and load it when the interfaces no longer exist.
        let saved = tables.map(|table| bed.host.run("nft", [format!("list table {table}")]).unwrap().stdout);
        testkit::Host::new("rebooted").unwrap().run("nft", [saved.concat()]).unwrap();

        bed.host.run("nft", ["delete table bridge trunkline-docker-ports"]).unwrap();
        until!(bed.host.run("nft", ["list ruleset"]).unwrap().stdout.contains("bridge trunkline-docker-ports"));
        bed.trunkline("policy rm db").unwrap();
        until!(reaches(&db, INTERNET[0], DENIED) && !db.resolve(EXTERNAL_NAME).is_empty());
    });
}

/// Checks the egress of a container that is on the overlays `app` and `second`.
fn assert_shared_port_has_both_policies(bed: &Testbed<'_>, container: &Container) {
    for (network, port) in [("app", 7002), ("second", 7003)] {
        let spec = format!("{{networks: [{network}], policyTypes: [Egress], egress: [{{ports: [{{port: {port}}}]}}]}}");
        apply(
            bed,
            &format!("apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {{name: {network}}}\nspec: {spec}"),
        );
        // An overlay without a policy must not report the other one's as a fault.
        bed.trunkline("check").unwrap();
    }

    until!(reaches(container, INTERNET[0], 7002) && reaches(container, INTERNET[0], 7003));
    assert!(!reaches(container, INTERNET[0], DENIED));
    bed.trunkline("policy rm app second").unwrap();
}

#[test]
fn dual_stack_overlay_has_ipv6_egress_that_obeys_policies() {
    Testbed::run(Runtime::Docker, |bed| {
        bed.host.add_address("eth0", "fd00:1::250/64").unwrap();
        bed.host.add_route("::/0", "fd00:1::1").unwrap();
        create_network(bed, "app", "overlay", &format!("{OVERLAY} --subnet=fd00:9::/64"));
        create_network(bed, "second", "overlay", "--subnet=10.8.0.0/24 --subnet=fd00:8::/64 --opt=egress_rate=100mbit");
        let db = start(bed, "db", "app", &format!("--label=app=db --publish={ALLOWED}:{ALLOWED}"));
        let assert_connected = || {
            until!(INTERNET.iter().all(|address| reaches(&db, address, ALLOWED)));
            until!(bed.router.enter(|| is_answered(HOST_ADDRESS, ALLOWED)).unwrap());
            bed.trunkline("check").unwrap();
        };
        assert_connected();
        bed.runtime.connect("db", "second").unwrap();
        assert_connected();
        assert_shared_port_has_both_policies(bed, &db);
        bed.runtime.disconnect("db", "app").unwrap();
        assert_connected();

        assert!(reaches(&db, INTERNET[1], DENIED));
        apply(bed, POLICY);
        until!(!reaches(&db, INTERNET[1], DENIED));
        assert_connected();

        bed.runtime.remove("db").unwrap();
        until!(!bed.host.has_link("trunkline-gw").unwrap());
        bed.trunkline("check").unwrap();
    });
}

#[test]
fn docker_container_is_cut_off_until_its_identity_is_known() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", "macvlan", LAN);
        count_leaks(bed);
        apply(bed, POLICY);
        let rename = |from: &str, to: &str| bed.host.run("mv", [from, to]).unwrap();
        rename("/run/docker.sock", "/run/hidden.sock");
        let web = start(bed, "web", "lan", "--label=app=web --ip=192.168.1.60");
        assert_eq!(view(bed, "ip=192.168.1.60")["identity_unknown"], true);
        assert!(findings(bed).contains("policy_identity_unknown"), "{}", findings(bed));
        assert!(!reaches(&web, INTERNET[0], ALLOWED));
        // Driver options take the place of Docker's API.
        assert_isolated(bed, &start(bed, "db", "lan", "--network=name=lan,driver-opt=label.app=db"));

        rename("/run/hidden.sock", "/run/docker.sock");
        until!(reaches(&web, INTERNET[0], DENIED));
        until!(bed.trunkline("check").is_ok());
    });
}

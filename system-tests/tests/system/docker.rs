//! Docker Engine drives Trunkline: macvlan on one host.

use crate::fixtures::docker::{PLUGINS, Pair, lan};
use lab::{DhcpServer, Dockerd, NameServer, TestDaemon, until};

const MACVLAN: &str = "network create -d trunkline-macvlan --ipam-driver trunkline";

#[test]
fn containers_on_the_lan() {
    let (host, router) = lan();
    let pair = Pair::start(&host);
    pair.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 -o name=mcv mcv"));
    pair.sleeper("--net mcv", "c0");
    pair.sleeper("--net mcv --ip 192.168.1.40 --mac-address 02:11:22:33:44:55", "c1");
    assert_eq!(pair.endpoints().len(), 2);
    assert!(pair.inside("c1", "ip address show eth0").contains("02:11:22:33:44:55"));
    assert!(pair.inside("c1", "ip address show eth0").contains("192.168.1.40/24"));
    assert!(pair.inside("c0", "ip route").contains("default via 192.168.1.254 dev eth0"));
    assert!(pair.inside("c0", "ip address show eth0").contains("02:42:c0:a8:01:"));
    pair.ping("c0", "192.168.1.40");
    pair.ping("c0", "192.168.1.254");
    router.run("ping", ["-c", "1", "192.168.1.40"]).unwrap();
    pair.check();
    pair.refuse("run --rm --net mcv --ip 192.168.1.40 busybox true", &["192.168.1.40", "[address_in_use]"]);
    pair.docker("rm -f c0 c1");
    assert_eq!(pair.endpoints().len(), 0);
    pair.docker("network rm mcv");
    assert_eq!(pair.ok("network ls -q"), "");
    assert!(pair.waiting_links().is_empty());
    pair.check();
}

#[test]
fn both_families_internal_and_live() {
    let (host, _router) = lan();
    let pair = Pair::start(&host);
    pair.docker(&format!(
        "{MACVLAN} --subnet 192.168.1.0/24 --ip-range 192.168.1.128/25 --gateway 192.168.1.254 --aux-address \
         printer=192.168.1.128 --ipv6 --subnet fd00:1::/64 --gateway fd00:1::254 -o parent=eth0 dual"
    ));
    // A network of Docker's own name is called after Docker's identifier.
    let id = pair.docker("network inspect -f {{.Id}} dual");
    let network = pair.json("network ls")[0].clone();
    assert_eq!(network["name"], format!("docker-{}", &id[..12]));
    assert_eq!(network["labels"]["docker.network"], id.as_str());
    pair.sleeper("--net dual --ip6 fd00:1::77", "c0");
    let addresses = pair.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.129/24") && addresses.contains("fd00:1::77/64"), "{addresses}");
    assert!(pair.inside("c0", "ip -6 route").contains("default via fd00:1::254 dev eth0"));
    pair.ping("c0", "fd00:1::254");

    pair.docker(&format!("{MACVLAN} --internal --subnet 10.7.0.0/24 -o parent=eth0 inner"));
    pair.docker("network connect --ip 10.7.0.9 inner c0");
    pair.sleeper("--net inner", "c1");
    pair.ping("c1", "10.7.0.9");
    assert!(!pair.inside("c1", "ip route").contains("default"));
    assert!(pair.inside("c0", "ip route").contains("default via 192.168.1.254"));
    assert_eq!(pair.inside("c1", "ls /sys/class/net").split_whitespace().collect::<Vec<_>>(), ["eth0", "lo"]);
    // Published ports are the LAN's already: said, as Docker's own driver says it.
    pair.docker("run --rm --net dual -p 8080:80 busybox true");
    assert!(pair.daemon.log().contains("macvlan driver does not support port mappings"), "{}", pair.daemon.log());
    pair.check();
    pair.docker("network disconnect inner c0");
    pair.no_ping("c1", "10.7.0.9");
    // What it had is free again.
    pair.docker("network connect --ip 10.7.0.9 inner c0");
    pair.ping("c1", "10.7.0.9");
    pair.docker("restart -t 0 c0");
    pair.ping("c1", "10.7.0.9");
    pair.ping("c0", "fd00:1::254");
    pair.docker("rm -f c0 c1");
    pair.docker("network rm dual inner");
    assert_eq!((pair.ok("network ls -q"), pair.endpoints().len()), (String::new(), 0));
    pair.check();
}

#[test]
fn what_is_refused_says_why() {
    let (host, _router) = lan();
    let pair = Pair::start(&host);
    pair.refuse(
        &format!("{MACVLAN} --subnet 10.8.0.0/24 -o parnt=eth0 n"),
        &["[unknown_option]", "did you mean parent?"],
    );
    pair.refuse(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o macvlan_mode=l2 n"), &["macvlan_mode", "passthru"]);
    pair.refuse(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth7 n"), &["eth7"]);
    pair.refuse(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o network=absent n"), &["[network_not_found]", "absent"]);
    pair.refuse(&format!("{MACVLAN} --ipam-opt network=absent n"), &["[network_not_found]", "absent"]);
    assert_eq!(pair.ok("network ls -q"), "");
    // A pool whose network was refused is free again.
    pair.docker(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth0 one"));
    pair.refuse(
        &format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth0 two"),
        &["[subnet_overlap]", "--ipam-opt network="],
    );
    // With ranges of their own they share it.
    pair.docker(&format!(
        "{MACVLAN} --subnet 10.8.0.0/24 --ip-range 10.8.0.64/26 --gateway 10.8.0.126 -o parent=eth0 two"
    ));
    pair.sleeper("--net two", "c2");
    assert!(
        pair.inside("c2", "ip address show eth0").contains("10.8.0.65/24")
            || pair.inside("c2", "ip address show eth0").contains("10.8.0.64/24")
    );
    pair.refuse("run --rm --net one --ip 10.8.0.126 busybox true", &["[address_in_use]", "gateway"]);
    pair.refuse("run --rm --net one --ip 10.9.0.126 busybox true", &["10.9.0.126"]);
    pair.docker("rm -f c2");
    pair.docker("network rm one two");
    pair.check();
}

#[test]
fn dockers_own_addresses_and_networks_that_exist() {
    let (host, _router) = lan();
    let pair = Pair::start(&host);
    // Docker's own address plan, our driver.
    pair.docker(
        "network create -d trunkline-macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 \
                 -o name=own own",
    );
    pair.sleeper("--net own", "c0");
    pair.ping("c0", "192.168.1.254");
    // What it gives out is claimed in ours.
    let address = pair.docker("inspect -f {{.NetworkSettings.Networks.own.IPAddress}} c0");
    pair.refuse(&format!("run --rm --net own --ip {address} busybox true"), &["already in use"]);
    let sandbox = lab::Host::new("sandbox").unwrap();
    let path = sandbox.path().display().to_string();
    let taken = pair.daemon.cli(["network", "connect", "--ip", &address, "own", &path]).unwrap();
    assert!(!taken.success() && taken.stderr.contains("[address_in_use]"), "{taken}");
    // A network of ours, by Docker's null driver and by our address plan; both stand for it, and leave it.
    pair.ok("network create -d macvlan --subnet 10.6.0.0/24 --gateway 10.6.0.254 -o parent=eth0 lan");
    pair.docker("network create -d trunkline-macvlan --ipam-driver null -o network=lan null");
    pair.docker(&format!("{MACVLAN} --ipam-opt network=lan -o network=lan ours"));
    pair.refuse(
        "network create -d trunkline-ipvlan --ipam-driver trunkline --ipam-opt network=lan -o network=lan no",
        &["macvlan"],
    );
    pair.sleeper("--net null", "c1");
    pair.sleeper("--net ours", "c2");
    pair.ok(&format!("network connect lan {path}"));
    let mut addresses: Vec<_> = pair.inspect("lan")["endpoints"].as_array().unwrap().clone();
    addresses.iter_mut().for_each(|endpoint| *endpoint = endpoint["addresses"][0].take());
    addresses.sort_by_key(ToString::to_string);
    assert_eq!(addresses, ["10.6.0.1/24", "10.6.0.2/24", "10.6.0.3/24"]);
    pair.ping("c1", "10.6.0.2");
    pair.ping("c2", "10.6.0.3");
    assert!(pair.inside("c2", "ip route").contains("default via 10.6.0.254"));
    pair.docker("rm -f c0 c1 c2");
    pair.docker("network rm own null ours");
    assert_eq!(pair.ok("network ls").lines().count(), 2, "the one that was there before stays");
    pair.check();
}

/// What Docker's stopped containers stand on is not ours to remove.
#[test]
fn networks_of_stopped_containers_stay() {
    let (host, _router) = lan();
    let pair = Pair::start(&host);
    pair.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 mcv"));
    pair.ok("network create --subnet 10.6.0.0/24 -o parent=eth0 lan");
    pair.ok("network create --subnet 10.7.0.0/24 -o parent=eth0 idle");
    pair.docker(&format!("{MACVLAN} --ipam-opt network=lan -o network=lan lan"));
    pair.sleeper("--net mcv --ip 192.168.1.40", "c0");
    pair.sleeper("--net lan", "c1");
    pair.docker("stop -t 0 c0 c1");
    let pruned = pair.daemon.cli(["network", "prune"]).unwrap();
    assert_eq!((pruned.success(), &*pruned.stdout), (true, "Deleted Networks:\nidle\n"), "{pruned}");
    assert!(pruned.stderr.contains("network lan is in use by docker"), "{pruned}");
    let refused = pair.daemon.cli(["network", "rm", "lan"]).unwrap();
    assert!(!refused.success() && refused.stderr.contains("docker network rm"), "{refused}");
    pair.docker("start c0 c1");
    pair.ping("c0", "192.168.1.254");
    pair.docker("rm -f c0 c1");
    pair.docker("network rm lan");
    pair.ok("network rm lan");
    // Docker was taken off this host without a word.
    let own = pair.json("network ls")[0]["name"].as_str().unwrap().to_owned();
    pair.ok(&format!("network rm --force {own}"));
    assert_eq!(pair.ok("network ls -q"), "");
}

/// packaging/docker/move-network, with a container that runs, one with an address of its own, and one that is stopped.
#[test]
fn a_network_of_dockers_own_driver_is_moved() {
    let (host, router) = lan();
    let pair = Pair::start(&host);
    pair.docker(
        "network create -d macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.254 --aux-address nas=192.168.1.9 \
         -o parent=eth0 lan",
    );
    pair.sleeper("--net lan", "dynamic");
    pair.sleeper("--net lan --ip 192.168.1.40 --network-alias db", "fixed");
    let made = "create --name stopped --net lan --ip 192.168.1.41 --mac-address 02:00:00:00:77:41 busybox sleep 100000";
    pair.docker(made);
    pair.sleeper("--net lan --mac-address 02:00:00:00:77:42", "known");
    let address = |name: &str| {
        let shown = pair.inside(name, "ip -o -4 address show scope global");
        shown.split_whitespace().nth(3).unwrap_or_default().to_owned()
    };
    let before = ["dynamic", "fixed", "known"].map(address);
    let has_mac = |name: &str, mac: &str| pair.inside(name, "ip link").contains(mac);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/docker/move-network");
    let programs = crate::fixtures::bin_dir().display().to_string();
    let mut command = host.command("sh", [script, "lan"]);
    command.env("PATH", format!("{programs}:/usr/bin:/bin:/usr/sbin:/sbin"));
    command.env("DOCKER_HOST", format!("unix://{}", pair.dockerd.socket().display()));
    command.env("TRUNKLINE_SOCKET", pair.daemon.socket());
    // Where Trunkline cannot have it, everything stays as it is.
    pair.ok("network create --subnet 192.168.1.0/24 -o parent=eth0 in-the-way");
    let refused = command.output().unwrap();
    assert!(!refused.status.success(), "{refused:?}");
    assert_eq!(pair.docker("network inspect -f {{.Driver}} lan"), "macvlan");
    pair.ping("dynamic", "192.168.1.254");
    pair.ok("network rm in-the-way");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(pair.docker("network inspect -f {{.Driver}} lan"), "trunkline-macvlan");
    assert_eq!(["dynamic", "fixed", "known"].map(address), before);
    assert!(has_mac("known", "02:00:00:00:77:42"));
    router.run("ping", ["-c", "1", "-W", "5", "192.168.1.40"]).unwrap();
    pair.docker("start stopped");
    assert_eq!(address("stopped"), "192.168.1.41/24");
    assert!(has_mac("stopped", "02:00:00:00:77:41"));
    // And so after a restart.
    pair.docker("restart -t 0 dynamic fixed known");
    assert_eq!(["dynamic", "fixed", "known"].map(address), before);
    assert!(has_mac("known", "02:00:00:00:77:42"));
    assert_eq!(pair.endpoints().len(), 4);
    pair.check();
}

/// What a compose file had for a bridge, and names of links.
#[test]
fn options_of_other_drivers_and_names_of_links() {
    let (host, _router) = lan();
    let pair = Pair::start(&host);
    pair.docker(&format!(
        "{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 -o \
         com.docker.network.bridge.name=mv0 mcv"
    ));
    assert!(pair.daemon.log().contains("com.docker.network.bridge.name"), "{}", pair.daemon.log());
    pair.refuse(&format!("{MACVLAN} --subnet 10.7.0.0/24 -o parnet=eth0 no"), &["did you mean parent?"]);
    pair.docker("create --name c0 --net none busybox sleep 100000");
    pair.docker("network disconnect none c0");
    pair.docker("network connect --driver-opt com.docker.network.endpoint.ifname=lan0 mcv c0");
    pair.docker("start c0");
    assert!(pair.inside("c0", "ip address show lan0").contains("192.168.1."));
    // Who looks after his addresses himself gets none.
    pair.docker("network create -d trunkline-macvlan --ipam-driver null -o parent=eth0 bare");
    assert_eq!(pair.docker("run --rm --net bare busybox ip -o -4 address show eth0"), "");
    pair.ping("c0", "192.168.1.254");
    pair.check();
}

/// Docker wants a pool that no route and no name server of its host lies in, and asks until it gets one.
#[test]
fn a_network_is_joined_by_its_name_where_the_host_is_on_that_lan() {
    let (host, _router) = lan();
    for address in ["192.168.1.250/24", "fd00:1::250/64"] {
        host.add_address("eth0", address).unwrap();
    }
    let file = std::env::temp_dir().join(format!("trunkline-{}-resolv.conf", std::process::id()));
    std::fs::write(&file, "nameserver 192.168.1.254\nnameserver fd00:1::254\n").unwrap();
    host.run("mount", ["--bind", &file.display().to_string(), "/etc/resolv.conf"]).unwrap();
    let pair = Pair::start(&host);
    std::fs::remove_file(&file).unwrap();
    pair.ok(
        "network create -d macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.254 --subnet fd00:1::/64 --gateway \
         fd00:1::254 -o parent=eth0 lan",
    );
    pair.docker(&format!("{MACVLAN} --ipv6 --ipam-opt network=lan -o network=lan lan"));
    pair.sleeper("--net lan", "c0");
    let addresses = pair.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.1/24") && addresses.contains("fd00:1::1/64"), "{addresses}");
    assert!(pair.inside("c0", "ip route").contains("default via 192.168.1.254"));
    pair.ping("c0", "192.168.1.254");
    pair.ping("c0", "fd00:1::254");
    pair.docker("rm -f c0");
    pair.docker("network rm lan");
    pair.ok("network rm lan");
    // Docker has every subnet have a gateway inside. The host's own IPv6 router has a link-local address.
    host.run("ip", ["-6", "route", "add", "default", "via", "fe80::1", "dev", "eth0"]).unwrap();
    pair.docker(&format!("{MACVLAN} --ipv6 --subnet 192.168.1.0/24 --subnet fd00:1::/64 -o parent=eth0 led"));
    pair.sleeper("--net led", "c1");
    assert!(pair.inside("c1", "ip -6 route").contains("default via fe80::1"));
    pair.docker("rm -f c1");
    pair.check();
}

#[test]
fn restarts_of_either() {
    let (host, _router) = lan();
    let mut pair = Pair::start(&host);
    pair.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 mcv"));
    pair.sleeper("--net mcv --ip 192.168.1.40", "c0");
    // Ours: traffic does not notice, and the endpoint is still known as the engine's.
    for kill in [false, true] {
        if kill {
            pair.daemon.kill9().unwrap();
            pair.daemon.launch().unwrap();
        } else {
            pair.daemon.restart().unwrap();
        }
        pair.ping("c0", "192.168.1.254");
        pair.sleeper("--net mcv", "c1");
        pair.ping("c1", "192.168.1.40");
        pair.check();
        pair.docker("rm -f c1");
    }
    // Docker's, in peace: its containers end with it, and their endpoints.
    pair.dockerd.restart().unwrap();
    assert_eq!(pair.endpoints().len(), 0, "{:?}", pair.endpoints());
    pair.docker("start c0");
    pair.ping("c0", "192.168.1.254");
    assert!(pair.inside("c0", "ip address show eth0").contains("192.168.1.40/24"));
    // Killed: it finds its container, ends it, and cleans up after itself.
    pair.dockerd.kill9().unwrap();
    pair.dockerd.launch().unwrap();
    pair.docker("start c0");
    pair.ping("c0", "192.168.1.254");
    assert_eq!(pair.endpoints().len(), 1);
    pair.check();
    // Both at once, and neither sees the other go.
    pair.dockerd.kill9().unwrap();
    pair.daemon.kill9().unwrap();
    pair.daemon.launch().unwrap();
    pair.dockerd.launch().unwrap();
    pair.docker("start c0");
    pair.ping("c0", "192.168.1.254");
    pair.docker("rm -f c0");
    pair.docker("network rm mcv");
    assert_eq!((pair.ok("network ls -q"), pair.endpoints().len()), (String::new(), 0));
    assert!(pair.waiting_links().is_empty());
    pair.check();
}

/// Docker is asked what its containers are called, which it tells its plugins too late or not at all.
#[test]
fn containers_by_their_names() {
    let (host, _router) = lan();
    let socket = "/run/docker.sock";
    let arguments = [&PLUGINS[..], &["--docker-socket", socket]].concat();
    let daemon = TestDaemon::start_with(&host, &arguments).unwrap();
    let dockerd = Dockerd::start_with(&host, &["--host", &format!("unix://{socket}")]).unwrap();
    let pair = Pair { host: &host, daemon, dockerd };
    let _server = NameServer::start(&pair.daemon, &[]).unwrap();
    pair.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan"));
    pair.ok("network create -o parent=eth0 -o dns=true --subnet 10.9.0.0/24 back");
    pair.sleeper("--net lan --ip 192.168.1.40 --network-alias db --network-alias postgres", "project-db-1");
    pair.sleeper("--net lan --dns 169.254.53.53", "web");
    let asks = |name: &str| pair.try_docker(&format!("exec web ping -c 1 -W 1 {name}")).success();
    for name in ["db", "project-db-1", "postgres", "db.lan"] {
        until(&format!("{name} answers"), || asks(name));
    }
    until("both are listed by name", || pair.endpoints().iter().all(|endpoint| endpoint["aliases"].is_array()));
    // It is called so after a restart of either, too.
    pair.docker("restart -t 0 project-db-1");
    until("it is known again", || asks("db"));
    pair.docker("rm -f project-db-1 web");
    names_with_ipv6_alone(&pair);
    pair.check();
}

/// Docker has such networks from version 28 on: before, it does not know the flag.
fn names_with_ipv6_alone(pair: &Pair<'_>) {
    let create = format!("{MACVLAN} --ipv4=false --ipv6 --subnet fd00:1::/64 -o parent=eth0 -o dns=true lan6");
    if !pair.docker("network create --help").contains("--ipv4") {
        return pair.refuse(&create, &["unknown flag: --ipv4"]);
    }
    pair.docker(&create);
    pair.sleeper("--net lan6 --ip6 fd00:1::40", "db");
    pair.sleeper("--net lan6 --dns fd53:6e61:6d65::53", "web");
    until("db answers", || pair.try_docker("exec web ping -6 -c 1 -W 1 db").success());
    pair.docker("rm -f db web");
    pair.docker("network rm lan6");
}

#[test]
fn addresses_from_a_dhcp_server() {
    let (host, router) = lan();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    let pair = Pair::start(&host);
    let create = "network create -d trunkline-macvlan -o parent=eth0 -o dhcp=true";
    pair.refuse(&format!("{create} --subnet 192.168.1.0/24 no"), &["--ipam-driver null"]);
    pair.docker(&format!("{create} --ipam-driver null leased"));
    pair.sleeper("--net leased --mac-address 02:11:22:33:44:55", "c0");
    let addresses = pair.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.1") && addresses.contains("02:11:22:33:44:55"), "{addresses}");
    assert!(pair.inside("c0", "ip route").contains("default via 192.168.1.254"));
    assert!(server.leases().contains("02:11:22:33:44:55"));
    pair.ping("c0", "192.168.1.254");
    pair.docker("restart -t 0 c0");
    pair.ping("c0", "192.168.1.254");
    pair.check();
    // It has no pool of its own that would keep Docker from making another network there. The router is chosen as
    // gateway, and may be named as one to be left out, too.
    let beside = "--subnet 192.168.1.0/24 --aux-address router=192.168.1.254 -o parent=eth0 beside";
    pair.docker(&format!("{MACVLAN} {beside}"));
    pair.sleeper("--net beside --ip 192.168.1.60", "c1");
    pair.ping("c1", "192.168.1.254");
    pair.docker("rm -f c1");
    pair.docker("network rm beside");
    pair.docker("rm -f c0");
    until("the address is given back", || server.leases().is_empty());
    pair.docker("network rm leased");
}

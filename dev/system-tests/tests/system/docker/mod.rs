//! Tests of the Docker plugin with macvlan networks on a single host.

mod bad_disk;
mod bridges;
mod choices;
mod evidence;
mod health;
mod host_access;
mod identity;
mod interrupted;
mod leases;
mod migrate;
mod mistakes;
mod outage;
mod ports;
mod ranges;

use testkit::{DhcpServer, DnsServer, until};

use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const MACVLAN: &str = "network create -d trunkline-macvlan --ipam-driver trunkline";

#[test]
fn docker_networks_need_a_subnet_and_follow_updates() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let node = DockerHost::start(&host);
    let default_ipam = "network create -d trunkline-macvlan";
    for create in [MACVLAN, default_ipam] {
        node.assert_fails(&format!("{create} -o parent=eth0 no"), &["[invalid_subnet]", "--subnet 192.168.1.0/24"]);
    }
    let lan = "--subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.16/32";
    node.docker(&format!("{MACVLAN} {lan} -o parent=eth0 -o name=mcv mcv"));
    node.start_container("--net mcv", "c0");
    let update = "network update --gateway 192.168.1.254 --ip-range 192.168.1.16/28 -o host_access=true mcv";
    let updated = node.daemon.cli(update.split(' ')).unwrap();
    assert!(updated.success() && updated.stderr.contains("Compose"), "{updated}");
    node.start_container("--net mcv", "c1");
    for container in ["c0", "c1"] {
        assert!(node.inside(container, "ip route").contains("default via 192.168.1.254"));
    }
    host.run("ping", ["-c", "1", "-W", "5", "192.168.1.16"]).unwrap();
    node.check();
    node.docker("rm -f c0 c1");
    node.docker("network rm mcv");

    node.docker(&format!("{default_ipam} {lan} -o parent=eth0 -o name=own own"));
    let rejected = node.daemon.cli("network update --ip-range 192.168.1.16/28 own".split(' ')).unwrap();
    assert!(rejected.stderr.contains("[update_rejected]"), "{rejected}");
}

#[test]
fn running_container_joins_dual_stack_and_internal_networks() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!(
        "{MACVLAN} --subnet 192.168.1.0/24 --ip-range 192.168.1.128/25 --gateway 192.168.1.254 --aux-address \
         printer=192.168.1.128 --ipv6 --subnet fd00:1::/64 --gateway fd00:1::254 -o parent=eth0 dual"
    ));
    // Without `-o name`, the network takes its name from Docker.
    let id = node.docker("network inspect -f {{.Id}} dual");
    until!("the network is named", node.json("network ls")[0]["name"] == "dual");
    let network = node.inspect("dual");
    assert_eq!(network["labels"]["docker.network"], id.as_str());
    node.start_container("--net dual --ip6 fd00:1::77", "c0");
    let addresses = node.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.129/24"), "{addresses}");
    assert!(addresses.contains("fd00:1::77/64"), "{addresses}");
    assert!(node.inside("c0", "ip -6 route").contains("default via fd00:1::254 dev eth0"));
    node.ping("c0", "fd00:1::254");

    node.docker(&format!("{MACVLAN} --internal --subnet 10.7.0.0/24 -o parent=eth0 inner"));
    node.docker("network connect --ip 10.7.0.9 inner c0");
    node.start_container("--net inner", "c1");
    node.ping("c1", "10.7.0.9");
    assert!(!node.inside("c1", "ip route").contains("default"));
    assert!(node.inside("c0", "ip route").contains("default via 192.168.1.254"));
    assert_eq!(testkit::own_links(node.inside("c1", "ls /sys/class/net").split_whitespace()), ["eth0", "lo"]);
    node.check();
    node.docker("network disconnect inner c0");
    node.no_ping("c1", "10.7.0.9");
    // Disconnecting released the address.
    node.docker("network connect --ip 10.7.0.9 inner c0");
    node.ping("c1", "10.7.0.9");
    node.docker("restart -t 0 c0");
    node.ping("c1", "10.7.0.9");
    node.ping("c0", "fd00:1::254");
    node.docker("rm -f c0 c1");
    node.docker("network rm dual inner");
    assert_eq!((node.ok("network ls -q"), node.endpoints().len()), (String::new(), 0));
    node.check();
}

#[test]
fn invalid_requests_report_cause() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.assert_fails(
        &format!("{MACVLAN} --subnet 10.8.0.0/24 -o parnt=eth0 n"),
        &["[unknown_option]", "did you mean parent?"],
    );
    node.assert_fails(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o macvlan_mode=l2 n"), &["macvlan_mode", "passthru"]);
    node.assert_fails(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth7 n"), &["eth7"]);
    node.assert_fails(
        &format!("{MACVLAN} --subnet 10.8.0.0/24 -o network=absent n"),
        &["[network_not_found]", "absent"],
    );
    node.assert_fails(&format!("{MACVLAN} --ipam-opt network=absent n"), &["[network_not_found]", "absent"]);
    assert_eq!(node.ok("network ls -q"), "");
    // The failed commands released their address pool.
    node.docker(&format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth0 one"));
    node.assert_fails(
        &format!("{MACVLAN} --subnet 10.8.0.0/24 -o parent=eth0 two"),
        &["[subnet_overlap]", "-o network="],
    );
    // Networks with different IP ranges can share a subnet.
    node.docker(&format!(
        "{MACVLAN} --subnet 10.8.0.0/24 --ip-range 10.8.0.64/26 --gateway 10.8.0.126 -o parent=eth0 two"
    ));
    node.start_container("--net two", "c2");
    assert!(
        node.inside("c2", "ip address show eth0").contains("10.8.0.65/24")
            || node.inside("c2", "ip address show eth0").contains("10.8.0.64/24")
    );
    node.assert_fails("run --rm --net one --ip 10.8.0.126 busybox true", &["[address_in_use]", "gateway"]);
    node.assert_fails("run --rm --net one --ip 10.9.0.126 busybox true", &["10.9.0.126"]);
    node.docker("rm -f c2");
    node.docker("network rm one two");
    node.check();
}

#[test]
fn driver_supports_other_ipam_drivers_and_existing_networks() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    // Use Docker's default IPAM driver with Trunkline's network driver.
    node.docker(
        "network create -d trunkline-macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 \
                 -o name=own own",
    );
    node.start_container("--net own", "c0");
    node.ping("c0", "192.168.1.254");
    // Addresses that Docker allocates are also claimed in Trunkline's IPAM.
    let address = node.docker("inspect -f {{.NetworkSettings.Networks.own.IPAddress}} c0");
    node.assert_fails(&format!("run --rm --net own --ip {address} busybox true"), &["already in use"]);
    let sandbox = testkit::Host::new("sandbox").unwrap();
    let path = sandbox.path().display().to_string();
    let taken = node.daemon.cli(["network", "connect", "--ip", &address, "own", &path]).unwrap();
    assert!(!taken.success(), "{taken}");
    assert!(taken.stderr.contains("[address_in_use]"), "{taken}");
    // Bind two Docker networks to one existing network, using the null and the Trunkline IPAM drivers.
    node.ok("network create -d macvlan --subnet 10.6.0.0/24 --gateway 10.6.0.254 -o parent=eth0 lan");
    node.docker("network create -d trunkline-macvlan --ipam-driver null -o network=lan null");
    node.docker(&format!("{MACVLAN} --ipam-opt network=lan -o network=lan ours"));
    node.assert_fails(
        "network create -d trunkline-ipvlan --ipam-driver trunkline --ipam-opt network=lan -o network=lan no",
        &["macvlan"],
    );
    node.assert_fails(
        "network create -d trunkline-macvlan --ipam-driver null -o network=lan -o parent=eth0 -o mtu=1400 no",
        &["[network_mismatch]", "omit -o mtu"],
    );
    node.start_container("--net null", "c1");
    node.start_container("--net ours", "c2");
    node.ok(&format!("network connect lan {path}"));
    let mut addresses: Vec<_> = node.inspect("lan")["endpoints"].as_array().unwrap().clone();
    for endpoint in &mut addresses {
        *endpoint = endpoint["addresses"][0].take();
    }
    addresses.sort_by_key(ToString::to_string);
    assert_eq!(addresses, ["10.6.0.1/24", "10.6.0.2/24", "10.6.0.3/24"]);
    node.ping("c1", "10.6.0.2");
    node.ping("c2", "10.6.0.3");
    assert!(node.inside("c2", "ip route").contains("default via 10.6.0.254"));
    node.docker("rm -f c0 c1 c2");
    node.docker("network rm own null ours");
    assert_eq!(node.ok("network ls").lines().count(), 2, "the preexisting network must remain");
    node.check();
}

/// Docker's DNS forwards queries only for containers that have a gateway.
#[test]
fn containers_get_gateway_and_ipv6_settings_with_either_ipam_driver() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let accept_ra = "cat /proc/sys/net/ipv6/conf/eth0/accept_ra";
    for ipam in ["default", "trunkline"] {
        node.docker(&format!(
            "network create -d trunkline-macvlan --ipam-driver {ipam} --subnet 192.168.1.0/24 --ipv6 --subnet \
             fd00:2::/64 -o parent=eth0 -o gateway=fd00:1::254 -o onlink=true -o accept_ra=false lan"
        ));
        node.start_container("--net lan", "c0");
        assert!(node.inside("c0", "ip route").contains("default via 192.168.1.1 "), "{ipam}");
        assert!(node.inside("c0", "ip -6 route").contains("default via fd00:1::254 "), "{ipam}");
        until!("advertisements are ignored", node.inside("c0", accept_ra) == "0");
        node.docker("rm -f c0");
        node.docker("network rm lan");
    }
    node.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 -o parent=eth0 -o accept_ra=true lan"));
    node.start_container("--net lan", "c0");
    until!("IPv6 is enabled", node.inside("c0", "ip address show eth0").contains("fe80::"));
}

#[test]
fn prune_keeps_networks_of_stopped_containers() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 mcv"));
    node.ok("network create --subnet 10.6.0.0/24 -o parent=eth0 lan");
    node.ok("network create --subnet 10.7.0.0/24 -o parent=eth0 idle");
    node.docker(&format!("{MACVLAN} --ipam-opt network=lan -o network=lan lan"));
    node.start_container("--net mcv --ip 192.168.1.40", "c0");
    node.start_container("--net lan", "c1");
    node.docker("stop -t 0 c0 c1");
    let pruned = node.daemon.cli(["network", "prune"]).unwrap();
    assert_eq!((pruned.success(), &*pruned.stdout), (true, "Deleted Networks:\nidle\n"), "{pruned}");
    assert!(pruned.stderr.contains("network lan is in use by Docker"), "{pruned}");
    let rejected = node.daemon.cli(["network", "rm", "lan"]).unwrap();
    assert!(!rejected.success(), "{rejected}");
    node.docker("start c0 c1");
    node.ping("c0", "192.168.1.254");
    node.docker("rm -f c0 c1");
    node.docker(&advice::arguments(&rejected.stderr, "docker network rm"));
    node.ok("network rm lan");
    // `--force` handles the case where Docker was uninstalled without removing its networks.
    let own = node.json("network ls")[0]["name"].as_str().unwrap().to_owned();
    let rejected = node.daemon.cli(["network", "rm", &own]).unwrap();
    advice::run(&node.daemon, &rejected.stderr, "--force");
    assert_eq!(node.ok("network ls -q"), "");
}

/// Compose files often contain leftover bridge driver options, which must only cause a warning.
#[test]
fn driver_accepts_bridge_options_and_custom_ifname() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker(&format!(
        "{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 -o \
         com.docker.network.bridge.name=mv0 mcv"
    ));
    assert!(node.daemon.log().contains("com.docker.network.bridge.name"), "{}", node.daemon.log());
    node.assert_fails(&format!("{MACVLAN} --subnet 10.7.0.0/24 -o parnet=eth0 no"), &["did you mean parent?"]);
    node.docker("create --name c0 --net none busybox sleep 100000");
    node.docker("network disconnect none c0");
    node.assert_fails("run --network name=mcv,driver-opt=egres_rate=1m busybox true", &["did you mean egress_rate?"]);
    node.docker("network connect --driver-opt com.docker.network.endpoint.ifname=lan0 mcv c0");
    node.docker("start c0");
    assert!(node.inside("c0", "ip address show lan0").contains("192.168.1."));
    node.assert_fails("network create -d trunkline-macvlan --ipam-driver null -o parent=eth0 no", &["-o dhcp=true"]);
    node.ping("c0", "192.168.1.254");
    node.check();
}

/// Docker keeps requesting pools until it gets one that overlaps none of the host's routes or DNS servers.
#[test]
fn bound_network_can_overlap_host_subnet() {
    let (host, _router) = lan();
    for address in ["192.168.1.250/24", "fd00:1::250/64"] {
        host.add_address("eth0", address).unwrap();
    }
    host.configure("resolv.conf", "nameserver 192.168.1.254\nnameserver fd00:1::254").unwrap();
    let node = DockerHost::start(&host);
    node.ok(
        "network create -d macvlan --subnet 192.168.1.0/24 --gateway 192.168.1.254 --subnet fd00:1::/64 --gateway \
         fd00:1::254 -o parent=eth0 lan",
    );
    node.docker(&format!("{MACVLAN} --ipv6 --ipam-opt network=lan -o network=lan lan"));
    node.start_container("--net lan", "c0");
    let addresses = node.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.1/24"), "{addresses}");
    assert!(addresses.contains("fd00:1::1/64"), "{addresses}");
    assert!(node.inside("c0", "ip route").contains("default via 192.168.1.254"));
    node.ping("c0", "192.168.1.254");
    node.ping("c0", "fd00:1::254");
    node.docker("rm -f c0");
    node.docker("network rm lan");
    node.ok("network rm lan");
    // Docker assigns a gateway inside every subnet, but the container must use the host's link-local IPv6 router.
    host.run("ip", ["-6", "route", "add", "default", "via", "fe80::1", "dev", "eth0"]).unwrap();
    node.docker(&format!("{MACVLAN} --ipv6 --subnet 192.168.1.0/24 --subnet fd00:1::/64 -o parent=eth0 led"));
    node.start_container("--net led", "c1");
    assert!(node.inside("c1", "ip -6 route").contains("default via fe80::1"));
    node.docker("rm -f c1");
    node.check();
}

#[test]
fn state_stays_consistent_when_either_daemon_restarts() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 mcv"));
    node.start_container("--net mcv --ip 192.168.1.40", "c0");
    // Restarting Trunkline affects neither traffic nor Docker's ownership of the endpoint.
    for kill in [false, true] {
        if kill {
            node.daemon.kill9().unwrap();
            node.daemon.launch().unwrap();
        } else {
            node.daemon.restart().unwrap();
        }
        node.ping("c0", "192.168.1.254");
        node.start_container("--net mcv", "c1");
        node.ping("c1", "192.168.1.40");
        node.check();
        node.docker("rm -f c1");
    }
    // A graceful dockerd restart stops its containers and removes their endpoints.
    node.dockerd.restart().unwrap();
    assert_eq!(node.endpoints().len(), 0, "{:?}", node.endpoints());
    node.docker("start c0");
    node.ping("c0", "192.168.1.254");
    assert!(node.inside("c0", "ip address show eth0").contains("192.168.1.40/24"));
    // After being killed, dockerd stops the leftover container and removes its endpoint on startup.
    node.dockerd.kill9().unwrap();
    node.dockerd.launch().unwrap();
    node.docker("start c0");
    node.ping("c0", "192.168.1.254");
    assert_eq!(node.endpoints().len(), 1);
    node.check();
    // Kill both daemons, so that neither observes the other's exit.
    node.dockerd.kill9().unwrap();
    node.daemon.kill9().unwrap();
    node.daemon.launch().unwrap();
    node.dockerd.launch().unwrap();
    node.docker("start c0");
    node.ping("c0", "192.168.1.254");
    node.docker("rm -f c0");
    node.docker("network rm mcv");
    assert_eq!((node.ok("network ls -q"), node.endpoints().len()), (String::new(), 0));
    assert!(node.pending_links().is_empty());
    node.check();
}

/// The daemon gets container names from the Docker API, because plugin calls supply them too late or not at all.
#[test]
fn container_names_and_aliases_resolve() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(&format!("{MACVLAN} --subnet 192.168.1.0/24 -o parent=eth0 -o dns=true lan"));
    node.ok("network create -o parent=eth0 -o dns=true --subnet 10.9.0.0/24 back");
    node.start_container("--net lan --ip 192.168.1.40 --network-alias db --network-alias postgres", "project-db-1");
    node.start_container("--net lan", "web");
    let resolves = |name: &str| node.try_docker(&format!("exec web ping -c 1 -W 1 {name}")).success();
    for name in ["db", "project-db-1", "postgres", "db.lan"] {
        until(&format!("{name} answers"), || resolves(name));
    }
    until("both are listed by name", || node.endpoints().iter().all(|endpoint| endpoint["aliases"].is_array()));
    // The name still resolves after the container restarts.
    node.docker("restart -t 0 project-db-1");
    until("the name resolves again", || resolves("db"));
    node.docker("rm -f project-db-1 web");
    check_ipv6_only_dns(&node);
    node.check();
}

/// Checks DNS on an IPv6-only network. Docker versions before 28 must reject `--ipv4=false` instead.
fn check_ipv6_only_dns(node: &DockerHost<'_>) {
    let create = format!("{MACVLAN} --ipv4=false --ipv6 --subnet fd00:1::/64 -o parent=eth0 -o dns=true lan6");
    if !node.docker("network create --help").contains("--ipv4") {
        return node.assert_fails(&create, &["unknown flag: --ipv4"]);
    }
    node.docker(&create);
    node.start_container("--net lan6 --ip6 fd00:1::40", "db");
    node.start_container("--net lan6 --dns fd53:6e61:6d65::53", "web");
    until("db answers", || node.try_docker("exec web ping -6 -c 1 -W 1 db").success());
    node.docker("rm -f db web");
    node.docker("network rm lan6");
}

#[test]
fn dhcp_routes_yield_to_other_networks_of_container() {
    let (host, router) = lan();
    let routes = ["--dhcp-option=121,10.9.0.128/25,192.168.1.254,198.51.100.0/24,0.0.0.0"];
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &routes).unwrap();
    let node = DockerHost::start(&host);
    node.docker("network create -d trunkline-overlay --ipam-driver trunkline --internal --subnet 10.9.0.0/24 back");
    node.docker("network create -d trunkline-macvlan -o parent=eth0 -o dhcp=true --ipam-driver null leased");
    node.start_container("--net leased", "c0");
    let has_route = |route: &str| node.inside("c0", "ip route").contains(route);
    assert!(has_route("198.51.100.0/24 dev eth0"));
    assert!(has_route("default via 192.168.1.254"));
    // The route is withheld until the daemon knows that the container is not on the overlay.
    until!(has_route("10.9.0.128/25"));
    node.docker("network connect back c0");
    until!(!has_route("10.9.0.128/25"));
    assert!(has_route("198.51.100.0/24"));
    node.docker("rm -f c0");
}

#[test]
fn dhcp_network_leases_and_releases_address() {
    let (host, router) = lan();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &["--no-ping"]).unwrap();
    let node = DockerHost::start(&host);
    let create = "network create -d trunkline-macvlan -o parent=eth0 -o dhcp=true";
    node.assert_fails(&format!("{create} --subnet 192.168.1.0/24 no"), &["--ipam-driver trunkline"]);
    node.docker(&format!("{create} --ipam-driver null -o name=leased leased"));
    // Further Docker networks share the leases, even if they have the same subnet.
    let subnet = "--subnet 192.168.1.0/24";
    for (n, flags) in ["", "--ipam-opt network=leased", subnet, subnet].iter().enumerate() {
        node.docker(&format!("{MACVLAN} -o network=leased {flags} joined{n}"));
        let shown = node.docker(&format!("run --rm --name job --net joined{n} busybox ip address show eth0"));
        assert!(shown.contains("inet 192.168.1.1"), "{flags}: {shown}");
    }
    let request = "name=joined3,ip=192.168.1.105,driver-opt=ip=192.168.1.105";
    node.start_container(&format!("--net {request} --mac-address 02:11:22:33:44:66"), "pinned");
    until!(server.leases().contains("02:11:22:33:44:66 192.168.1.105 "));
    node.docker("network rm joined0 joined1 joined2");
    node.start_container("--net leased --mac-address 02:11:22:33:44:55", "c0");
    let addresses = node.inside("c0", "ip address show eth0");
    assert!(addresses.contains("192.168.1.1"), "{addresses}");
    assert!(addresses.contains("02:11:22:33:44:55"), "{addresses}");
    assert!(node.inside("c0", "ip route").contains("default via 192.168.1.254"));
    until!(server.leases().contains("02:11:22:33:44:55") && server.leases().contains(" c0 "));
    node.ping("c0", "192.168.1.254");
    node.docker("restart -t 0 c0");
    node.ping("c0", "192.168.1.254");
    node.check();
    // A DHCP network reserves no pool, so Docker can create another network on the same subnet. The router becomes the
    // gateway even though it is also listed as an auxiliary address.
    let second_network = "--subnet 192.168.1.0/24 --aux-address router=192.168.1.254 -o parent=eth0 second";
    node.docker(&format!("{MACVLAN} {second_network}"));
    node.start_container("--net second --ip 192.168.1.60", "c1");
    node.ping("c1", "192.168.1.254");
    node.docker("rm -f c1");
    node.docker("network rm second");
    // Removed containers may be recreated, unless they ran with `--rm`.
    node.docker("rm -f c0 pinned");
    node.docker("run --rm --net leased --mac-address 02:11:22:33:44:77 busybox sleep 1");
    until!("the job's address is released", !server.leases().contains("02:11:22:33:44:77"));
    node.docker("network rm leased joined3");
    assert_eq!(server.leases().matches(" 02:11:22:33:44:").count(), 2, "{}", server.leases());
}

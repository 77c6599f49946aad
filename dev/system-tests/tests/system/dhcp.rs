//! DHCP client tests against dnsmasq, Kea, ISC dhcpd and BusyBox udhcpd.

use serde_json::{Value, json};
use testkit::{DhcpServer, Host, Port, Switch, until, wait_for};

use crate::fixtures::host::{TestHost, ip, ping, ping_both};

const NETWORK: &str = "-o parent=eth0 -o dhcp=true lan";

/// Connects `host` to a new switch with a router at 192.168.1.1.
fn lan(host: &Host) -> (Switch, Host) {
    let switch = Switch::plain().unwrap();
    let router = Host::new("router").unwrap();
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    router.plug(&switch, "eth0", &Port::Plain).unwrap();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    (switch, router)
}

fn endpoint(fixture: &TestHost<'_>, name: &str) -> Value {
    let all = fixture.json("endpoint ls --format json");
    all.as_array().unwrap().iter().find(|e| e["name"] == name).unwrap_or_else(|| panic!("{all}")).clone()
}

#[test]
fn dnsmasq_lease_configures_container() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let options =
        ["--dhcp-option=option:mtu,1400", "--dhcp-option=option:dns-server,192.168.1.53", "--domain=home.arpa"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &options).unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    let subnets = fixture.json("network inspect lan")[0]["subnets"].clone();
    assert_eq!((&subnets[0]["prefix"], &subnets[0]["gateway"]), (&json!("192.168.1.0/24"), &json!("192.168.1.1")));
    fixture.ok("run -d --net lan --name web sleep 600");
    let first = endpoint(&fixture, "web");
    let address = first["addresses"][0].as_str().unwrap().trim_end_matches("/24").to_owned();
    let known = server.leases();
    assert!(known.contains(&address), "{known}");
    assert!(known.contains(" web "), "{known}");
    ping(&router, &address);
    assert_eq!(first["mtu"], 1400);
    let lease = &first["lease"];
    assert_eq!(
        (&lease["dns"], &lease["search"], &lease["seconds"]),
        (&json!(["192.168.1.53"]), &json!(["home.arpa"]), &json!(3600))
    );

    // The lease survives a daemon restart without being renewed.
    fixture.daemon.restart().unwrap();
    assert_eq!(endpoint(&fixture, "web")["lease"], *lease);
    // Only a container that cannot return gives up its lease. The server has handled any earlier message by then.
    fixture.ok("rm -f web");
    let job = fixture.ok("run --rm --net lan ip -4 address show eth0");
    assert!(job.contains("inet 192.168.1.1") && !job.contains(&address), "{job}");
    until!("the job's address is released", server.leases().lines().count() == 1);
    assert!(server.leases().contains(" web "), "{}", server.leases());
    // A recreated container has the same DHCP identity, so it gets the same address.
    fixture.ok("run -d --net lan --name web sleep 600");
    assert_eq!(endpoint(&fixture, "web")["addresses"], first["addresses"]);
    fixture.check();
    fixture.ok("rm -f web");
    fixture.ok("network rm lan");
}

/// dnsmasq checks one address at a time, and handles no messages meanwhile.
#[test]
fn burst_of_containers_gets_leases_once_link_comes_up() {
    let host = Host::new("host").unwrap();
    let router = Host::new("router").unwrap();
    host.wire("eth0", &router, "eth0").unwrap();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199,1h", &[]).unwrap();
    router.run("ip", ["link", "set", "eth0", "down"]).unwrap();
    let fixture = TestHost::start(&host);
    fixture.ok(&format!("network create --subnet 192.168.1.0/24 {NETWORK}"));
    let names: Vec<String> = (0..8).map(|n| format!("c{n}")).collect();
    std::thread::scope(|scope| {
        for name in &names {
            scope.spawn(|| fixture.ok(&format!("run -d --net lan --name {} sleep 600", *name)));
        }
        std::thread::sleep(std::time::Duration::from_secs(2));
        router.run("ip", ["link", "set", "eth0", "up"]).unwrap();
    });
    until!(server.leases().lines().count() == names.len());
    fixture.ok(&format!("rm -f {}", names.join(" ")));
}

/// The host has no address and keeps its carrier, so only the silent gateway reveals the change.
#[test]
fn running_container_follows_a_new_router() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.100,24h", &["--no-ping"]).unwrap();
    let fixture = TestHost::start(&host);
    fixture.ok(&format!("network create {NETWORK}"));
    let web = fixture.attach("lan", "");
    fixture.ok("run -d --net lan --ip 192.168.1.53 --name fixed sleep 600");

    drop(server);
    ip(&router, "address flush dev eth0");
    router.add_address("eth0", "192.168.178.1/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.178.100,192.168.178.100,24h", &["--no-ping"]).unwrap();
    until!(ip(&web, "route").contains("default via 192.168.178.1"));
    ping(&web, "192.168.178.1");

    let report =
        wait_for("the finding", || Some(fixture.cli("check").stdout).filter(|it| it.contains("address_outside_lan")));
    assert!(!report.contains("gateway"), "{report}");
    fixture.ok("rm -f fixed");
    until!(fixture.cli("check").success());
}

/// The returning server has no leases, and the container would answer its ping check.
#[test]
fn container_starts_during_outage_and_keeps_address_afterward() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let start_server = || DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199,1h", &[]).unwrap();
    let server = start_server();
    let fixture = TestHost::start(&host);
    fixture.ok(&format!("network create --subnet 192.168.1.0/24 -o dhcp_timeout=10 {NETWORK}"));
    fixture.ok("run -d --net lan --name web sleep 600");
    let first = endpoint(&fixture, "web")["addresses"].clone();
    drop(server);
    fixture.ok("rm -f web");
    fixture.ok("run -d --net lan --name web sleep 600");
    assert!(fixture.cli("check").stdout.contains("dhcp_server_unreachable"));
    let server = start_server();
    until!(server.leases().contains(" web ") && fixture.cli("check").success());
    assert_eq!(endpoint(&fixture, "web")["addresses"], first);
    fixture.ok("rm -f web");
}

#[test]
fn error_explains_why_server_on_parent_is_unreachable() {
    let host = Host::new("host").unwrap();
    let (_switch, _router) = lan(&host);
    host.add_address("eth0", "192.168.1.2/24").unwrap();
    let _server = DhcpServer::dnsmasq(&host, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    let error = TestHost::start(&host).cli(&format!("network create -o dhcp_timeout=1 {NETWORK}")).stderr;
    assert!(error.contains("a DHCP server runs on this host"), "{error}");
}

/// Addresses and routes that the user added to the container must survive the renumbering.
#[test]
fn revoked_lease_renumbers_running_container() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    // Only an authoritative server revokes a lease that it does not know.
    let renewed_soon = ["--dhcp-option=option:T1,10", "--dhcp-authoritative"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &renewed_soon).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    fixture.ok("run -d --net lan --name web sleep 600");
    let address = || endpoint(&fixture, "web")["addresses"][0].as_str().unwrap().trim_end_matches("/24").to_owned();
    let first = address();
    fixture.ok("exec web ip address add 192.168.1.77/24 dev eth0");
    fixture.ok("exec web ip route add 10.8.0.0/16 via 192.168.1.1");
    drop(server);
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.150,192.168.1.160,2m", &renewed_soon).unwrap();
    until("the address is changed", || address() != first);
    let second = address();
    assert!(second.starts_with("192.168.1.15") || second.ends_with(".160"), "{second}");
    let has = fixture.ok("exec web ip -4 -o address show dev eth0");
    assert!(has.contains(&second), "{has}");
    assert!(has.contains("192.168.1.77/24"), "{has}");
    assert!(!has.contains(&first), "{has}");
    let routes = fixture.ok("exec web ip route");
    assert!(routes.contains("default via 192.168.1.1"), "{routes}");
    assert!(routes.contains("10.8.0.0/16"), "{routes}");
    ping(&router, &second);
    fixture.check();
    fixture.ok("rm -f web");
    fixture.ok("network rm lan");
}

/// The host and the container reach each other with each `rp_filter`, after every change that moves or breaks the path.
#[test]
fn host_access_follows_renumbering_and_is_repaired() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    host.add_address("eth0", "192.168.1.2/24").unwrap();
    host.sysctl("net/ipv4/conf/all/arp_ignore", "1").unwrap();
    let options = ["--dhcp-option=option:T1,10", "--dhcp-authoritative", "--no-ping"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.100,2m", &options).unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.create_with_warning(&format!("-o host_access=true {NETWORK}"));
    let web = fixture.attach("lan", "");
    let assert_paths = |own: &str, container: &str| {
        until!(host.output("ping", ["-c1", "-W1", container]).unwrap().success());
        for rp_filter in 0..=2 {
            host.set_rp_filter(rp_filter).unwrap();
            ip(&web, "neigh flush all");
            ip(&router, "neigh flush all");
            ping(&router, own);
            ping_both((&web, container), (&host, own));
            assert!(ip(&router, &format!("neigh show {own}")).contains(&host.mac("eth0").unwrap().to_string()));
        }
    };
    assert_paths("192.168.1.2", "192.168.1.100");
    drop(server);
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.150,192.168.1.150,2m", &options).unwrap();
    ip(&host, "address flush dev eth0");
    until!(fixture.cli("check").stdout.contains("host_access_unavailable"));
    host.add_address("eth0", "192.168.1.3/24").unwrap();
    assert_paths("192.168.1.3", "192.168.1.150");
    assert!(!ip(&host, "route").contains("192.168.1.100"));

    // Without its neighbor entry, the interface must not announce the host's address to the LAN.
    let link = host.links().unwrap().into_iter().find(|link| link.starts_with("tl-")).unwrap();
    ip(&host, &format!("neigh flush dev {link} nud all"));
    assert!(!host.output("ping", ["-c1", "-W1", "192.168.1.150"]).unwrap().success());
    ping(&router, "192.168.1.3");
    host.sysctl(&format!("net/ipv4/conf/{link}/arp_ignore"), "0").unwrap();
    let report = fixture.cli("check").stdout;
    assert!(report.contains("arp_ignore"), "{report}");
    assert!(report.contains("192.168.1.150"), "{report}");
    fixture.daemon.restart().unwrap();
    assert_paths("192.168.1.3", "192.168.1.150");
    host.delete(&link).unwrap();
    assert_paths("192.168.1.3", "192.168.1.150");
    fixture.check();
    fixture.ok("network update -o host_access=false lan");
    assert!(!fixture.has_link(&link));
}

/// Both running and new containers must get addresses in the new subnet.
#[test]
fn subnet_change_renumbers_network() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    // Only an authoritative server revokes a lease that it does not know.
    let renewed_soon = ["--dhcp-option=option:T1,10", "--dhcp-authoritative"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &renewed_soon).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    fixture.ok("run -d --net lan --name web sleep 600");
    drop(server);
    router.run("ip", ["address", "flush", "dev", "eth0"]).unwrap();
    router.add_address("eth0", "192.168.2.1/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.2.100,192.168.2.110,2m", &renewed_soon).unwrap();
    let address = |name: &str| endpoint(&fixture, name)["addresses"][0].as_str().unwrap().to_owned();
    until("the address is changed", || address("web").starts_with("192.168.2."));
    fixture.ok("run -d --net lan --name db sleep 600");
    assert!(address("db").starts_with("192.168.2."), "{}", address("db"));
    ping(&router, address("web").trim_end_matches("/24"));
    let routes = fixture.ok("exec web ip route");
    assert!(routes.contains("default via 192.168.2.1"), "{routes}");
    assert!(!routes.contains("192.168.1."), "{routes}");
    fixture.check();
    fixture.ok("rm -f web db");
    fixture.ok("network rm lan");
}

#[test]
fn container_gets_slaac_and_dhcpv6_addresses() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    router.add_address("eth0", "fd00:1::1/64").unwrap();
    let options = ["--enable-ra", "--dhcp-range=fd00:1::100,fd00:1::1ff,slaac,64,1h"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &options).unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.create_with_warning(&format!("-o accept_ra=true {NETWORK}"));
    fixture.ok("run -d --net lan --name web sleep 600");
    until("the DHCPv6 server gives an address", || endpoint(&fixture, "web")["lease6"].is_object());
    let leased = endpoint(&fixture, "web")["lease6"].clone();
    let address = leased["address"].as_str().unwrap().to_owned();
    assert!(server.leases().contains(&address), "{}", server.leases());
    until!("SLAAC assigns an address", endpoint(&fixture, "web")["advertised"].as_array().unwrap().len() == 2);
    for assigned in endpoint(&fixture, "web")["advertised"].as_array().unwrap() {
        let assigned = assigned.as_str().unwrap().split('/').next().unwrap().to_owned();
        until("the address is reachable", || {
            router.output("ping", ["-c", "1", "-W", "1", &assigned]).unwrap().success()
        });
        assert!(fixture.ok("endpoint ls").contains(&assigned));
    }
    fixture.daemon.restart().unwrap();
    assert_eq!(endpoint(&fixture, "web")["lease6"], leased);
    fixture.check();

    // The DHCPv6 lease is kept with the other one, and released with it.
    fixture.ok("rm -f web");
    fixture.ok("run -d --net lan --name web sleep 600");
    until!("the address returns", endpoint(&fixture, "web")["lease6"]["address"] == leased["address"]);
    fixture.ok("rm -f web");
    fixture.ok("run -d --net lan --name web --ip 192.168.1.50 sleep 600");
    until("the address is released", || !server.leases().contains(leased["address"].as_str().unwrap()));
    fixture.ok("rm -f web");
    fixture.ok("network rm lan");
}

/// radvd sends the router advertisements, and Kea assigns and renews the addresses.
#[test]
fn kea_dhcpv6_lease_is_renewed_and_released() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    router.add_address("eth0", "fd00:1::1/64").unwrap();
    let _ipv4 = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    let _radvd = DhcpServer::radvd(&router).unwrap();
    let pool = json!({ "pool": "fd00:1::200 - fd00:1::200" });
    let subnet = json!({ "subnet": "fd00:1::/64", "id": 1, "interface": "eth0", "pools": [pool] });
    let _kea = DhcpServer::kea6(&router, 20, &json!([subnet]).to_string()).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(&format!("-o accept_ra=true {NETWORK}"));
    for name in ["web", "db"] {
        fixture.ok(&format!("run -d --net lan --name {name} sleep 600"));
        until!("Kea assigns its only address", endpoint(&fixture, name)["lease6"]["address"] == "fd00:1::200");
        assert_eq!(endpoint(&fixture, name)["advertised"], json!(["fd00:1::200/128"]));
        let assigned = endpoint(&fixture, name)["lease6"]["since"].clone();
        until("the lease is renewed", || endpoint(&fixture, name)["lease6"]["since"] != assigned);
        fixture.check();
        fixture.ok(&format!("rm -f {name}"));
    }
}

/// A client socket on the parent could not reach this server, because macvlan isolates a parent from its children.
#[test]
fn server_in_container_on_same_parent_is_reachable() {
    let host = Host::new("host").unwrap();
    let (_switch, _router) = lan(&host);
    let container = Host::new("container").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("-o parent=eth0 --subnet 192.168.1.0/24 fixed");
    fixture.ok(&format!("network connect --ip 192.168.1.2 fixed {}", container.path().display()));
    let _server = DhcpServer::dnsmasq(&container, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    fixture.create_with_warning(NETWORK);
    fixture.ok("run -d --net lan --name web sleep 600");
    assert_eq!(endpoint(&fixture, "web")["lease"]["server"], "192.168.1.2");
    ping(&container, endpoint(&fixture, "web")["addresses"][0].as_str().unwrap().trim_end_matches("/24"));
    fixture.ok("rm -f web");
}

#[test]
fn kea_lease_is_renewed_and_released() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    // The pool has one address, so the second container starts only if the first released it.
    let pool = json!({ "pool": "192.168.1.200 - 192.168.1.200" });
    let router_option = json!({ "name": "routers", "data": "192.168.1.1" });
    let subnet = json!({ "id": 1, "subnet": "192.168.1.0/24", "pools": [pool], "option-data": [router_option] });
    let _server = DhcpServer::kea(&router, 20, &json!([subnet]).to_string()).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    for name in ["web", "db"] {
        fixture.ok(&format!("run -d --net lan --name {name} sleep 600"));
        assert_eq!(endpoint(&fixture, name)["addresses"], json!(["192.168.1.200/24"]));
        // The router has the first container's MAC address until the second one's announcement, 20 ms after the attach.
        until("the router reaches it", || router.output("ping", ["-c1", "-W1", "192.168.1.200"]).unwrap().success());
        fixture.ok(&format!("rm -f {name}"));
    }
    // Kea sends the renewal reply to the container's MAC address, which now belongs to the container's interface.
    fixture.ok("run -d --net lan --name web sleep 600");
    let assigned = endpoint(&fixture, "web")["lease"]["since"].clone();
    until("the lease is renewed", || endpoint(&fixture, "web")["lease"]["since"] != assigned);
    fixture.check();
    fixture.ok("rm -f web");
}

#[test]
fn server_behind_relay_is_reachable() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let office = Host::new("office").unwrap();
    router.wire("eth1", &office, "eth0").unwrap();
    router.add_address("eth1", "10.0.0.1/24").unwrap();
    office.add_address("eth0", "10.0.0.2/24").unwrap();
    office.run("ip", ["route", "add", "default", "via", "10.0.0.1"]).unwrap();
    router.run("sysctl", ["-w", "net.ipv4.ip_forward=1"]).unwrap();
    let server = DhcpServer::dnsmasq(&office, "192.168.1.100,192.168.1.110,255.255.255.0,1h", &[]).unwrap();
    let _relay = DhcpServer::relay(&router, "192.168.1.1", "10.0.0.2").unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    fixture.ok("run -d --net lan --name web sleep 600");
    fixture.ok("exec web ping -c 1 10.0.0.2");
    assert!(server.leases().contains(" web "), "{}", server.leases());
    fixture.check();
    fixture.ok("run --rm --net lan ping -c 1 10.0.0.2");
    until!("the job's address is released", server.leases().lines().count() == 1);
    fixture.ok("rm -f web");
    fixture.ok("network rm lan");
}

#[test]
fn isc_dhcpd_leases_renews_and_recovers() {
    leases_renews_and_recovers(DhcpServer::isc);
}

#[test]
fn udhcpd_leases_renews_and_recovers() {
    leases_renews_and_recovers(DhcpServer::udhcpd);
}

/// Runs the client against a server with default settings, except for a short lease time.
fn leases_renews_and_recovers(start: fn(&Host, u32) -> Result<DhcpServer, testkit::Error>) {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let server = start(&router, 20).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create_with_warning(NETWORK);
    let run = |name: &str, flags: &str| {
        fixture.ok(&format!("run -d --net lan --name {name} {flags} sleep 600"));
        endpoint(&fixture, name)["addresses"].clone()
    };
    let first = run("web", "");
    fixture.ok("exec web ping -c 1 192.168.1.1");
    fixture.ok("rm -f web");
    assert_eq!(run("web", ""), first);
    assert_eq!(run("dns", "--ip 192.168.1.53"), json!(["192.168.1.53/24"]));
    run("db", "--vendor-class camera");
    let assert_renewed = || {
        for before in ["web", "db"].map(|name| endpoint(&fixture, name)) {
            let current = || endpoint(&fixture, before["name"].as_str().unwrap());
            until("the lease is renewed", || current()["lease"]["since"] != before["lease"]["since"]);
            assert_eq!(current()["addresses"], before["addresses"]);
        }
    };
    assert_renewed();
    // The new server has no leases, and the containers answer its ping check.
    drop(server);
    let _server = start(&router, 20).unwrap();
    assert_renewed();
    until!(fixture.cli("check").success());
    fixture.ok("rm -f web db dns");
}

#[test]
fn debug_log_has_each_message_but_no_vendor_option_or_library() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let options = ["--no-ping", "--dhcp-option-force=224,hunter2"];
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,1h", &options).unwrap();
    let mut fixture = TestHost::start(&host);
    fixture.daemon.stop().unwrap();
    fixture.daemon.launch_with_env(&[("TRUNKLINE_LOG", "debug")]).unwrap();

    fixture.create_with_warning(NETWORK);
    fixture.ok("run --rm --net lan true");
    until!(fixture.daemon.log().contains("DHCPRELEASE"));
    fixture.ok("network update -o dhcp_servers=192.168.1.2 -o dhcp_timeout=2 lan");
    assert!(!fixture.cli("run --rm --net lan true").success());

    let log = fixture.daemon.log();
    for parts in [
        ["sent", "DHCPDISCOVER", "eth0"],
        ["accepted", "DHCPOFFER", "224"],
        ["sent", "DHCPREQUEST", "server=192.168.1.1"],
        ["accepted", "DHCPACK", "lease=3600s"],
        ["ignored", "DHCPOFFER", "dhcp_servers"],
    ] {
        assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?}: {log}");
    }
    assert!(!log.contains("hunter2"), "{log}");
    assert!(log.lines().all(|line| !line.contains("DEBUG") || line.contains("DEBUG trunkline")), "{log}");
}

#[test]
fn address_that_a_container_takes_from_the_router_by_itself_is_listed() {
    let (_switch, host, router) = crate::fixtures::host::lan();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    router.add_address("eth0", "2001:db8:1::1/64").unwrap();
    let options = ["--enable-ra", "--ra-param=eth0,4", "--dhcp-range=2001:db8:1::,ra-only"];
    let _router = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199", &options).unwrap();
    let fixture = TestHost::start(&host);
    fixture.create("--no-subnet -o parent=eth0 frames");

    let container = fixture.attach("frames", "");
    container.sysctl("net/ipv6/conf/eth0/autoconf", "1").unwrap();
    container.sysctl("net/ipv6/conf/eth0/accept_ra", "1").unwrap();
    until!(fixture.json("endpoint ls --format json")[0]["advertised"].to_string().contains("2001:db8:1:"));
}

//! Addresses from real DHCP servers: dnsmasq and Kea, on the wire and in a container on the same card.

use crate::fixtures::site::{Site, ping};
use lab::{DhcpServer, Host, Port, Switch, until};
use serde_json::{Value, json};

const NETWORK: &str = "-o parent=eth0 -o dhcp=true lan";

/// A host and a router on a switch.
fn lan(host: &Host) -> (Switch, Host) {
    let (switch, router) = (Switch::plain().unwrap(), Host::new("router").unwrap());
    host.plug(&switch, "eth0", &Port::Plain).unwrap();
    router.plug(&switch, "eth0", &Port::Plain).unwrap();
    router.add_address("eth0", "192.168.1.1/24").unwrap();
    (switch, router)
}

fn endpoint(site: &Site<'_>, name: &str) -> Value {
    let all = site.json("endpoint ls --format json");
    all.as_array().unwrap().iter().find(|e| e["name"] == name).unwrap_or_else(|| panic!("{all}")).clone()
}

#[test]
fn dnsmasq_gives_a_container_its_address() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let options =
        ["--dhcp-option=option:mtu,1400", "--dhcp-option=option:dns-server,192.168.1.53", "--domain=home.arpa"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let mut site = Site::start(&host);
    site.create_warned(NETWORK);
    let subnets = site.json("network inspect lan")[0]["subnets"].clone();
    assert_eq!((&subnets[0]["prefix"], &subnets[0]["gateway"]), (&json!("192.168.1.0/24"), &json!("192.168.1.1")));
    site.ok("run -d --net lan --name web sleep 600");
    let first = endpoint(&site, "web");
    let address = first["addresses"][0].as_str().unwrap().trim_end_matches("/24").to_owned();
    let known = server.leases();
    assert!(known.contains(&address) && known.contains(" web "), "{known}");
    ping(&router, &address);
    assert_eq!(first["mtu"], 1400);
    let lease = &first["lease"];
    assert_eq!(
        (&lease["dns"], &lease["search"], &lease["seconds"]),
        (&json!(["192.168.1.53"]), &json!(["home.arpa"]), &json!(120))
    );

    // The daemon is away for a while, and the lease goes on: nobody asks the server.
    site.daemon.restart().unwrap();
    assert_eq!(endpoint(&site, "web")["lease"], *lease);
    site.ok("rm -f web");
    until("the address is given back", || server.leases().is_empty());
    // The container is made anew, and is the same to the server.
    site.ok("run -d --net lan --name web sleep 600");
    assert_eq!(endpoint(&site, "web")["addresses"], first["addresses"]);
    site.check();
    site.ok("rm -f web");
    site.ok("network rm lan");
}

/// The range of the server is another one after its restart. The container gets a new address while it runs, and what
/// its owner has set up besides stays.
#[test]
fn an_address_that_the_server_takes_back_is_changed() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let renewed_soon = ["--dhcp-option=option:T1,10"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &renewed_soon).unwrap();
    let site = Site::start(&host);
    site.create_warned(NETWORK);
    site.ok("run -d --net lan --name web sleep 600");
    let address = || endpoint(&site, "web")["addresses"][0].as_str().unwrap().trim_end_matches("/24").to_owned();
    let first = address();
    site.ok("exec web ip address add 192.168.1.77/24 dev eth0");
    site.ok("exec web ip route add 10.8.0.0/16 via 192.168.1.1");
    drop(server);
    let _server = DhcpServer::dnsmasq(&router, "192.168.1.150,192.168.1.160,2m", &renewed_soon).unwrap();
    until("the address is changed", || address() != first);
    let second = address();
    assert!(second.starts_with("192.168.1.15") || second.ends_with(".160"), "{second}");
    let has = site.ok("exec web ip -4 -o address show dev eth0");
    assert!(has.contains(&second) && has.contains("192.168.1.77/24") && !has.contains(&first), "{has}");
    let routes = site.ok("exec web ip route");
    assert!(routes.contains("default via 192.168.1.1") && routes.contains("10.8.0.0/16"), "{routes}");
    ping(&router, &second);
    site.check();
    site.ok("rm -f web");
    site.ok("network rm lan");
}

/// What runs gets an address of the new subnet, and so does what comes.
#[test]
fn a_lan_that_is_renumbered_is_followed() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let renewed_soon = ["--dhcp-option=option:T1,10"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &renewed_soon).unwrap();
    let site = Site::start(&host);
    site.create_warned(NETWORK);
    site.ok("run -d --net lan --name web sleep 600");
    drop(server);
    router.run("ip", ["address", "flush", "dev", "eth0"]).unwrap();
    router.add_address("eth0", "192.168.2.1/24").unwrap();
    let _server = DhcpServer::dnsmasq(&router, "192.168.2.100,192.168.2.110,2m", &renewed_soon).unwrap();
    let address = |name: &str| endpoint(&site, name)["addresses"][0].as_str().unwrap().to_owned();
    until("the address is changed", || address("web").starts_with("192.168.2."));
    site.ok("run -d --net lan --name db sleep 600");
    assert!(address("db").starts_with("192.168.2."), "{}", address("db"));
    ping(&router, address("web").trim_end_matches("/24"));
    let routes = site.ok("exec web ip route");
    assert!(routes.contains("default via 192.168.2.1") && !routes.contains("192.168.1."), "{routes}");
    site.check();
    site.ok("rm -f web db");
    site.ok("network rm lan");
}

/// The router advertises a prefix, and says that a DHCPv6 server has addresses: the container gets one of each.
#[test]
fn a_router_gives_ipv6_addresses() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    router.add_address("eth0", "fd00:1::1/64").unwrap();
    let options = ["--enable-ra", "--dhcp-range=fd00:1::100,fd00:1::1ff,slaac,64,2m"];
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &options).unwrap();
    let mut site = Site::start(&host);
    site.create_warned(&format!("-o accept_ra=true {NETWORK}"));
    site.ok("run -d --net lan --name web sleep 600");
    until("the DHCPv6 server gives an address", || endpoint(&site, "web")["lease6"].is_object());
    let leased = endpoint(&site, "web")["lease6"].clone();
    let address = leased["address"].as_str().unwrap().to_owned();
    assert!(server.leases().contains(&address), "{}", server.leases());
    until("the kernel has made one", || endpoint(&site, "web")["advertised"].as_array().unwrap().len() == 2);
    for given in endpoint(&site, "web")["advertised"].as_array().unwrap() {
        let given = given.as_str().unwrap().split('/').next().unwrap().to_owned();
        until("it is reached", || router.output("ping", ["-c", "1", "-W", "1", &given]).unwrap().success());
        assert!(site.ok("endpoint ls").contains(&given));
    }
    site.daemon.restart().unwrap();
    assert_eq!(endpoint(&site, "web")["lease6"], leased);
    site.check();
    site.ok("rm -f web");
    until("the address is given back", || !server.leases().contains(&address));
    site.ok("network rm lan");
}

/// One advertises, another one has the addresses, and renews them.
#[test]
fn radvd_sends_a_container_to_kea() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    router.add_address("eth0", "fd00:1::1/64").unwrap();
    let _ipv4 = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    let _radvd = DhcpServer::radvd(&router).unwrap();
    let pool = json!({ "pool": "fd00:1::200 - fd00:1::200" });
    let subnet = json!({ "subnet": "fd00:1::/64", "id": 1, "interface": "eth0", "pools": [pool] });
    let _kea = DhcpServer::kea6(&router, 20, &json!([subnet]).to_string()).unwrap();
    let site = Site::start(&host);
    site.create_warned(&format!("-o accept_ra=true {NETWORK}"));
    for name in ["web", "db"] {
        site.ok(&format!("run -d --net lan --name {name} sleep 600"));
        until("Kea gives the one address", || endpoint(&site, name)["lease6"]["address"] == "fd00:1::200");
        assert_eq!(endpoint(&site, name)["advertised"], json!(["fd00:1::200/128"]));
        let given = endpoint(&site, name)["lease6"]["since"].clone();
        until("the lease is renewed", || endpoint(&site, name)["lease6"]["since"] != given);
        site.check();
        site.ok(&format!("rm -f {name}"));
    }
}

/// What a parent's own socket would not reach: a macvlan link hears nothing of the link that it stands on.
#[test]
fn a_server_in_a_container_on_the_same_card_is_reached() {
    let host = Host::new("host").unwrap();
    let (_switch, _router) = lan(&host);
    let container = Host::new("container").unwrap();
    let site = Site::start(&host);
    site.create("-o parent=eth0 --subnet 192.168.1.0/24 fixed");
    site.ok(&format!("network connect --ip 192.168.1.2 fixed {}", container.path().display()));
    let _server = DhcpServer::dnsmasq(&container, "192.168.1.100,192.168.1.110,2m", &[]).unwrap();
    site.create_warned(NETWORK);
    site.ok("run -d --net lan --name web sleep 600");
    assert_eq!(endpoint(&site, "web")["lease"]["server"], "192.168.1.2");
    ping(&container, endpoint(&site, "web")["addresses"][0].as_str().unwrap().trim_end_matches("/24"));
    site.ok("rm -f web");
}

#[test]
fn kea_gives_an_address_and_takes_it_back() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    // One address: it is free again, or nobody gets any.
    let pool = json!({ "pool": "192.168.1.200 - 192.168.1.200" });
    let router_option = json!({ "name": "routers", "data": "192.168.1.1" });
    let subnet = json!({ "subnet": "192.168.1.0/24", "pools": [pool], "option-data": [router_option] });
    let _server = DhcpServer::kea(&router, 20, &json!([subnet]).to_string()).unwrap();
    let site = Site::start(&host);
    site.create_warned(NETWORK);
    for name in ["web", "db"] {
        site.ok(&format!("run -d --net lan --name {name} sleep 600"));
        assert_eq!(endpoint(&site, name)["addresses"], json!(["192.168.1.200/24"]));
        // The router has the first container's MAC address until the second one's announcement, 20 ms after the attach.
        until("the router reaches it", || router.output("ping", ["-c1", "-W1", "192.168.1.200"]).unwrap().success());
        site.ok(&format!("rm -f {name}"));
    }
    // Kea answers to the container's own MAC address, which has its link by now.
    site.ok("run -d --net lan --name web sleep 600");
    let given = endpoint(&site, "web")["lease"]["since"].clone();
    until("the lease is renewed", || endpoint(&site, "web")["lease"]["since"] != given);
    site.check();
    site.ok("rm -f web");
}

/// The server is in another network, and hears and answers by way of the router.
#[test]
fn a_server_behind_a_relay() {
    let host = Host::new("host").unwrap();
    let (_switch, router) = lan(&host);
    let office = Host::new("office").unwrap();
    router.wire("eth1", &office, "eth0").unwrap();
    router.add_address("eth1", "10.0.0.1/24").unwrap();
    office.add_address("eth0", "10.0.0.2/24").unwrap();
    office.run("ip", ["route", "add", "default", "via", "10.0.0.1"]).unwrap();
    router.run("sysctl", ["-w", "net.ipv4.ip_forward=1"]).unwrap();
    let server = DhcpServer::dnsmasq(&office, "192.168.1.100,192.168.1.110,255.255.255.0,2m", &[]).unwrap();
    let _relay = DhcpServer::relay(&router, "192.168.1.1", "10.0.0.2").unwrap();
    let site = Site::start(&host);
    site.create_warned(NETWORK);
    site.ok("run -d --net lan --name web sleep 600");
    site.ok("exec web ping -c 1 10.0.0.2");
    assert!(server.leases().contains(" web "), "{}", server.leases());
    site.check();
    site.ok("rm -f web");
    until("the address is given back", || server.leases().is_empty());
    site.ok("network rm lan");
}

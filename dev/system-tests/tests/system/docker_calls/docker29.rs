//! Replays the requests of Docker 29.7 for a DHCP network, while Docker's API is not served, as at boot.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use testkit::{DhcpServer, until};

use super::{IPAM, MACVLAN, NID, Plugins};
use crate::fixtures::docker::lan;

const MAC: &str = "02:00:00:00:00:77";

/// Creates the network `lan` without a subnet, and returns its pool ID.
fn create_network(plugins: &mut Plugins<'_>) -> Value {
    let options = json!({ "com.docker.network.enable_ipv4": true, "com.docker.network.enable_ipv6": false,
        "com.docker.network.generic": { "parent": "eth0", "dhcp": "true", "name": "lan" } });
    plugins.call(MACVLAN, "NetworkDriver.GwAllocCheck", json!({ "Options": options }));
    let pool = json!({ "AddressSpace": "trunkline", "Pool": "", "SubPool": "", "Options": {}, "V6": false });
    let pool = plugins.call(IPAM, "IpamDriver.RequestPool", pool);
    assert_eq!(pool["Pool"], "0.0.0.0/0", "Docker accepts --ip only inside the pool");
    let gateway = &pool["Data"]["com.docker.network.gateway"];
    let network = json!({ "NetworkID": NID, "Options": options, "IPv6Data": [],
        "IPv4Data": [{ "AddressSpace": "trunkline", "Pool": pool["Pool"], "Gateway": gateway }] });
    plugins.call(MACVLAN, "NetworkDriver.CreateNetwork", network);
    pool["PoolID"].clone()
}

/// Saves a container in Docker's data directory.
fn save_container(root: &Path, name: &str, mac: &str) {
    let directory = root.join("containers").join(name);
    fs::create_dir_all(&directory).unwrap();
    let network = json!({ "IPAMConfig": null, "Aliases": null, "DriverOpts": null, "NetworkID": NID, "EndpointID": "",
        "MacAddress": "", "DesiredMacAddress": mac });
    let config = json!({ "State": { "Running": false, "Error": "", "Health": null }, "ID": format!("id-{name}"),
        "Name": format!("/{name}"), "Config": { "Hostname": format!("{name}-host"), "Labels": {} },
        "NetworkSettings": { "Networks": { "lan": network } } });
    fs::write(directory.join("config.v2.json"), config.to_string()).unwrap();
}

fn request_address(plugins: &mut Plugins<'_>, pool: &Value, name: &str, ip: &str) -> String {
    let request = json!({ "PoolID": pool, "Address": ip, "Options": { "com.docker.network.endpoint.name": name } });
    plugins.call(IPAM, "IpamDriver.RequestAddress", request)["Address"].as_str().unwrap().to_owned()
}

/// Returns the IP address of a new endpoint, and the MAC address unless Docker has one.
fn start(plugins: &mut Plugins<'_>, pool: &Value, (name, ip, mac): (&str, &str, &str)) -> (String, Value) {
    let address = request_address(plugins, pool, name, ip);
    let endpoint = json!({ "NetworkID": NID, "EndpointID": name,
        "Interface": { "Address": address, "AddressIPv6": "", "MacAddress": mac },
        "Options": { "com.docker.network.endpoint.exposedports": [], "com.docker.network.portmap": [] } });
    (address, plugins.call(MACVLAN, "NetworkDriver.CreateEndpoint", endpoint)["Interface"]["MacAddress"].take())
}

#[test]
fn containers_get_their_own_leases_in_any_order() {
    let (host, router) = lan();
    let reservation = format!("--dhcp-host={MAC},192.168.1.77");
    let server = DhcpServer::dnsmasq(&router, "192.168.1.100,192.168.1.199,1h", &["--no-ping", &reservation]).unwrap();
    let mut plugins = Plugins::start(&host, false);
    let root = tempfile::tempdir().unwrap();
    fs::write(plugins.daemon.state_dir().join("docker-root"), root.path().to_str().unwrap()).unwrap();
    let pool = create_network(&mut plugins);
    let mut containers = [("static", "192.168.1.53", ""), ("reserved", "", MAC), ("web", "", ""), ("db", "", "")];
    // The files are not a stable interface, so `db` has none.
    for (name, _, mac) in &containers[..3] {
        save_container(root.path(), name, mac);
    }
    let mut before = containers.map(|container| start(&mut plugins, &pool, container));
    assert_eq!([&before[0].0, &before[1].0], ["192.168.1.53/24", "192.168.1.77/24"]);
    until!(server.leases().contains(" web-host ") && server.leases().contains(" db "));

    for ((name, ..), (address, _)) in containers.iter().zip(&before) {
        plugins.call(MACVLAN, "NetworkDriver.DeleteEndpoint", json!({ "NetworkID": NID, "EndpointID": name }));
        plugins.call(IPAM, "IpamDriver.ReleaseAddress", json!({ "PoolID": pool, "Address": address }));
    }
    request_address(&mut plugins, &pool, "abandoned", "");
    plugins.daemon.kill9().unwrap();
    plugins.daemon.launch().unwrap();
    containers.reverse();
    before.reverse();
    assert_eq!(containers.map(|container| start(&mut plugins, &pool, container)), before);
    until!(server.leases().lines().count() == containers.len() - 1);
    let report = plugins.daemon.ok(["check"]).unwrap();
    assert!(report.starts_with("No problems found on this host"), "{report}");
    assert!(report.lines().nth(1).unwrap().starts_with("Tested: "), "{report}");
}

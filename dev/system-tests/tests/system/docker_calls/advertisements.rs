//! Tests a router advertisement that arrives after Docker has brought an interface up, but before a busy daemon has
//! written the interface's sysctls.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use testkit::{DhcpServer, Host, until};

use super::{EID, IPAM, MACVLAN, NID, Plugins, host};

const OWN_PREFIX: &str = "fd00:1::/64";
const OWN_ROUTE: &str = "default via fd00:1::1";
const PUBLIC_PREFIX: &str = "2001:db8:1::/64";

/// What a container has from the router.
#[derive(Debug, PartialEq)]
enum Taken {
    Nothing,
    Route,
    AddressAndRoute,
}

/// Starts a container on a network with `options`, in the way that Docker does, while the router advertises `prefix`.
fn start_with_late_daemon(plugin: &str, mut options: Value, sysctls: &[&str], prefix: &str) -> Taken {
    let (host, router) = host();
    let sandbox = Host::new("sandbox").unwrap();
    let _radvd = DhcpServer::radvd_with_prefix(&router, prefix).unwrap();
    let mut plugins = Plugins::start(&host, false);

    for (pool, address) in [("10.1.0.0/24", "10.1.0.7"), (OWN_PREFIX, "fd00:1::7")] {
        let pool = plugins.call(IPAM, "IpamDriver.RequestPool", json!({ "Pool": pool, "V6": pool == OWN_PREFIX }));
        plugins.call(IPAM, "IpamDriver.RequestAddress", json!({ "PoolID": pool["PoolID"], "Address": address }));
    }
    options["parent"] = "eth0".into();
    let is_internal = options.get("via").is_some();
    let network = json!({ "NetworkID": NID,
        "Options": { "com.docker.network.enable_ipv6": true, "com.docker.network.internal": is_internal,
            "com.docker.network.generic": options },
        "IPv4Data": [{ "AddressSpace": "trunkline", "Pool": "10.1.0.0/24", "Gateway": "10.1.0.1/24" }],
        "IPv6Data": [{ "AddressSpace": "trunkline", "Pool": OWN_PREFIX, "Gateway": "fd00:1::1/64" }] });
    plugins.call(plugin, "NetworkDriver.CreateNetwork", network);
    let list = Vec::from_iter(sysctls.iter().map(|sysctl| format!("net.ipv6.conf.IFNAME.{sysctl}"))).join(",");
    let endpoint = json!({ "NetworkID": NID, "EndpointID": EID,
        "Options": { "com.docker.network.endpoint.sysctls": list },
        "Interface": { "Address": "10.1.0.7/24", "AddressIPv6": "fd00:1::7/64" } });
    plugins.call(plugin, "NetworkDriver.CreateEndpoint", endpoint);
    let join = json!({ "NetworkID": NID, "EndpointID": EID, "SandboxKey": sandbox.path(), "Options": {} });
    let join = plugins.call(plugin, "NetworkDriver.Join", join);
    let link = join["InterfaceName"]["SrcName"].as_str().unwrap();

    let daemon = Pid::from_raw(plugins.daemon.pid().unwrap().try_into().unwrap()).unwrap();
    kill_process(daemon, Signal::STOP).unwrap();
    sandbox.sysctl("net/ipv6/conf/default/accept_ra", "1").unwrap();
    host.run("ip", ["link", "set", link, "netns", &sandbox.path().display().to_string(), "name", "eth0"]).unwrap();
    for (key, value) in sysctls.iter().filter_map(|sysctl| sysctl.split_once('=')) {
        sandbox.sysctl(&format!("net/ipv6/conf/eth0/{key}"), value).unwrap();
    }
    sandbox.add_address("eth0", "10.1.0.7/24").unwrap();
    sandbox.add_address("eth0", "fd00:1::7/64").unwrap();
    sandbox.set_up("eth0").unwrap();
    let ip = |line: &str| sandbox.run("ip", line.split(' ')).unwrap().stdout;
    until!(ip("-6 route show").contains("proto ra"));
    ip(&format!("-6 route append {OWN_ROUTE}"));
    kill_process(daemon, Signal::CONT).unwrap();
    until!(plugins.json("endpoint ls")[0]["path"] == json!(sandbox.path()));

    let routes = ip("-6 route show");
    assert!(routes.contains(OWN_PREFIX) && routes.contains(OWN_ROUTE), "{routes}");
    assert!(ip("-6 address show").contains("fd00:1::7/64"));
    match (ip("-6 address show dynamic").contains("inet6"), routes.contains("proto ra")) {
        (true, true) => Taken::AddressAndRoute,
        (false, true) => Taken::Route,
        (false, false) if !routes.contains(PUBLIC_PREFIX) => Taken::Nothing,
        _ => panic!("the container has a part of the advertisement:\n{routes}{}", ip("-6 address show")),
    }
}

#[test]
fn network_that_ignores_the_router_keeps_nothing_from_an_early_advertisement() {
    for (plugin, options, prefix) in [
        (MACVLAN, json!({ "accept_ra": "false" }), PUBLIC_PREFIX),
        (MACVLAN, json!({ "accept_ra": "false" }), OWN_PREFIX),
        (MACVLAN, json!({ "accept_ra": "false", "guard": "true" }), PUBLIC_PREFIX),
        (MACVLAN, json!({ "via": "10.1.0.9" }), PUBLIC_PREFIX),
    ] {
        assert_eq!(start_with_late_daemon(plugin, options.clone(), &[], prefix), Taken::Nothing, "{options} {prefix}");
    }
}

#[test]
fn container_keeps_only_what_it_may_take_from_an_early_advertisement() {
    let closed = || json!({ "accept_ra": "false" });
    for (options, sysctls, expected) in [
        (json!({}), &[][..], Taken::AddressAndRoute),
        (closed(), &["autoconf=0"], Taken::Nothing),
        (closed(), &["accept_ra=2"], Taken::Route),
        (closed(), &["accept_ra=2", "autoconf=1"], Taken::AddressAndRoute),
    ] {
        assert_eq!(start_with_late_daemon(MACVLAN, options, sysctls, PUBLIC_PREFIX), expected, "{sysctls:?}");
    }
}

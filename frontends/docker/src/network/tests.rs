use engine::JoinedLink;
use plan::Route;
use serde_json::json;

use super::*;
use crate::endpoint::join_response;

fn parse_network(body: Value) -> Result<RuntimeNetwork, Error> {
    network(DriverKind::Macvlan, serde_json::from_value(body).unwrap())
}

#[test]
fn create_network_request_converts_to_spec() {
    // This request is in the format of Docker 20.10, with a shortened network ID.
    let body = json!({
        "NetworkID": "f0e1",
        "Options": {
            "com.docker.network.enable_ipv6": true,
            "com.docker.network.internal": true,
            "com.docker.network.generic": { "parent": "eth0.215", "macvlan_mode": "bridge", "name": "mcv" },
        },
        "IPv4Data": [
            { "AddressSpace": "trunkline", "Pool": "192.168.215.0/24", "Gateway": "192.168.215.1/24",
              "AuxAddresses": { "router": "192.168.215.2/24" } },
            { "AddressSpace": "trunkline", "Pool": "192.168.217.0/24", "Gateway": "192.168.217.0/24" },
        ],
        "IPv6Data": [{ "AddressSpace": "", "Pool": "fd00:215::/64" }],
    });
    let network = parse_network(body).unwrap();
    assert_eq!((network.id.as_str(), network.existing, network.spec.name.as_str()), ("f0e1", None, "mcv"));
    assert_eq!(network.spec.subnets, ["192.168.215.0/24", "192.168.217.0/24", "fd00:215::/64"]);
    // A subnet's own address means that it has no gateway.
    assert_eq!(network.spec.gateways, ["192.168.215.1", "192.168.217.0"]);
    assert_eq!(network.spec.aux_addresses["router"], "192.168.215.2");
    assert!(network.spec.ipv6);
    assert!(network.spec.internal);
    assert_eq!(network.spec.options.keys().collect::<Vec<_>>(), ["macvlan_mode", "parent"]);
}

#[test]
fn create_network_accepts_nulls_and_rejects_invalid_values() {
    let network = parse_network(json!({
        "NetworkID": "f0e1", "Options": { "com.docker.network.generic": null },
        "IPv4Data": [{ "Pool": "0.0.0.0/0", "AuxAddresses": null }], "IPv6Data": null,
    }));
    assert_eq!(network.unwrap().spec.subnets, Vec::<String>::new());
    let ipam_only = json!({ "IPv4Data": [{ "AddressSpace": "trunkline", "Pool": "0.0.0.0/0" }] });
    assert!(parse_network(ipam_only).unwrap_err().to_string().contains("add -o network=NAME"));
    let error = parse_network(json!({ "IPv4Data": [{ "Pool": "10.1.0.0" }] })).unwrap_err();
    assert_eq!(error.to_string(), "Pool: \"10.1.0.0\" is not a valid IP address in CIDR notation");
    let error = parse_network(json!({ "Options": { "com.docker.network.generic": { "parent": [] } } })).unwrap_err();
    assert_eq!(error.to_string(), "option parent must be a string");
}

#[test]
fn ipv6_gateway_without_ipv6_names_dockers_flag() {
    let options = json!({ "com.docker.network.generic": { "parent": "eth0", "gateway": "fe80::1" } });
    let error = parse_network(json!({ "Options": options, "IPv4Data": [{ "Pool": "10.1.0.0/24" }] })).unwrap_err();
    assert!(error.to_string().contains("add --ipv6"), "{error}");
}

fn route(destination: &str, via: Option<&str>) -> Route {
    let via = via.map(|v| v.parse().unwrap());
    Route { destination: destination.parse().unwrap(), via, source: None, metric: None, settings: Default::default() }
}

fn join_json(routes: Vec<Route>, allows_runtime_gateway: bool) -> Value {
    serde_json::to_value(join_response(JoinedLink {
        link: "tl0".into(),
        ifname: None,
        routes,
        allows_runtime_gateway,
        may_use_bridge: None,
    }))
    .unwrap()
}

#[test]
fn join_response_separates_gateways_from_static_routes() {
    let lan = join_json(vec![route("0.0.0.0/0", Some("10.1.0.1")), route("::/0", Some("fd00::1"))], false);
    assert_eq!((&lan["Gateway"], &lan["GatewayIPv6"]), (&json!("10.1.0.1"), &json!("fd00::1")));
    assert_eq!((&lan["StaticRoutes"], &lan["DisableGatewayService"]), (&json!([]), &json!(false)));
    let routed = join_json(vec![route("0.0.0.0/0", None)], false);
    assert_eq!(routed["StaticRoutes"], json!([{ "Destination": "0.0.0.0/0", "RouteType": 1 }]));
    assert_eq!((&routed["Gateway"], &routed["DisableGatewayService"]), (&json!(""), &json!(true)));
    let overlay = join_json(vec![route("10.2.0.0/24", Some("10.1.0.1"))], true);
    let other = json!([{ "Destination": "10.2.0.0/24", "RouteType": 0, "NextHop": "10.1.0.1" }]);
    assert_eq!((&overlay["StaticRoutes"], &overlay["DisableGatewayService"]), (&other, &json!(false)));
}

#[test]
fn join_response_uses_requested_interface_name() {
    let named = |name: &str| {
        let ifname = name.parse().ok();
        serde_json::to_value(join_response(JoinedLink {
            link: "tl0".into(),
            ifname,
            routes: Vec::new(),
            allows_runtime_gateway: false,
            may_use_bridge: None,
        }))
        .unwrap()
    };
    assert_eq!(named("lan7")["InterfaceName"], json!({ "SrcName": "tl0", "DstPrefix": "lan", "DstName": "lan7" }));
    assert_eq!(named("")["InterfaceName"], json!({ "SrcName": "tl0", "DstPrefix": "eth" }));
}

fn request(options: Value, pool: &str, gateway: &str) -> Value {
    let data = if pool.contains(':') { "IPv6Data" } else { "IPv4Data" };
    json!({ "Options": { "com.docker.network.generic": options }, data: [{ "Pool": pool, "Gateway": gateway }] })
}

#[test]
fn create_network_selects_gateway() {
    for (options, pool, reserved, expected) in [
        (json!({}), "192.0.2.0/24", "192.0.2.1/24", &["192.0.2.1"][..]),
        (json!({}), "192.0.2.0/24", "192.0.2.0/24", &["192.0.2.0"]),
        (json!({}), "192.0.2.0/31", "192.0.2.0/31", &["192.0.2.0"]),
        (json!({}), "2001:db8::/127", "2001:db8::/127", &["2001:db8::"]),
        (json!({ "gateway": "fe80::1" }), "2001:db8::/64", "2001:db8::1/64", &["fe80::1"]),
        (json!({ "gateway": "192.0.2.1" }), "192.0.2.64/26", "192.0.2.65/26", &["192.0.2.1"]),
    ] {
        assert_eq!(parse_network(request(options, pool, reserved)).unwrap().spec.gateways, expected, "{pool}");
    }

    let mut dual_stack = request(json!({ "gateway": "fe80::1" }), "192.0.2.0/24", "192.0.2.1/24");
    dual_stack["IPv6Data"] = json!([{ "Pool": "2001:db8::/64", "Gateway": "2001:db8::1/64" }]);
    assert_eq!(parse_network(dual_stack).unwrap().spec.gateways, ["192.0.2.1", "fe80::1"]);
}

#[test]
fn create_network_rejects_definitions_that_cannot_work() {
    for (options, pool, expected) in [
        (json!({ "parent": "eth0" }), "0.0.0.0/0", "add -o dhcp=true"),
        (json!({ "parent": "eth0", "dad": "true" }), "2001:db8::/64", "omit -o dad"),
        (json!({ "network": "lan", "gateway": "fe80::1" }), "2001:db8::/64", "omit -o gateway"),
        (json!({ "gateway": "router" }), "192.0.2.0/24", "not a valid IP address"),
    ] {
        let error = parse_network(request(options, pool, "")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn pool_request_ignores_host_bits() {
    let body = json!({ "Pool": "10.4.0.1/24", "SubPool": "10.4.0.225/27" });
    let request = crate::ipam::pool_request(serde_json::from_value(body).unwrap());
    assert_eq!((request.subnet.as_deref(), request.range.as_deref()), (Some("10.4.0.0/24"), Some("10.4.0.224/27")));
}
